//! Watches: streams of changes to volumes and nodes, and of events.
//!
//! A watcher gets the newest state of whatever has changed since its last message
//! (`controlplane/member/src/view/published.rs`), as soon as its buffer has room. Each watcher has a bounded buffer and
//! a task of its own; one that does not read for a while is disconnected, without effect on others. `local.rs` and
//! `region.rs` find the member that serves a watch; the members in between pass messages on.

use crate::admission::{CallAdmission, CallTurn};
use crate::errors::api_error;
use crate::machine::MemberHandle;
use crate::member::{MemberInput, PublishedZone, Revisioned};
use crate::methods::direct::DirectCall;
use ashlar_env::task::spawn_named;
use ashlar_proto::reason::ApiError;
use ashlar_proto::rpc::Rpc;
use ashlar_proto::v1;
use ashlar_tls::Principal;
use ashlar_types::project::project_of;
use ashlar_types::{NodeId, VolumeId, ZoneId};
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt};
use tokio_util::sync::CancellationToken;
use tonic::{Status, Streaming};

/// Capacity of one watcher's buffer, in messages.
const BUFFER: usize = 16;
/// A watcher that reads nothing for so long is disconnected.
const SLOW_AFTER: Duration = Duration::from_secs(10);
/// A watcher gets its position (a bookmark) at least this often.
const BOOKMARK_EVERY: Duration = Duration::from_secs(2);
/// How long a leader may take to reach the revision from which a watcher resumes.
const CAUGHT_UP_WITHIN: Duration = Duration::from_secs(5);
/// Volumes in one message.
const PER_MESSAGE: usize = 500;
/// Most watches of a project at one member. Through nine members they still leave room at a leader.
const PROJECT_WATCHES_MAX: usize = 24;

/// What a watcher is sent.
pub(crate) type WatchMessage<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// The position up to which a watcher has received everything.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WatchPosition {
    /// Number of the last published state; 0 if none from this leader.
    published: u64,
    /// The log entry.
    revision: u64,
}

/// The project of each watch that a client of one has open at this member.
#[derive(Clone, Debug, Default)]
pub(crate) struct ProjectWatches(Arc<Mutex<Vec<Weak<str>>>>);

/// One of them, until it is dropped.
#[derive(Debug, Default)]
pub(crate) struct ProjectWatch {
    project: Arc<str>,
    /// The ids of the volumes that it was sent, or has named.
    known: BTreeSet<String>,
    is_of_one_volume: bool,
    /// 0 once it has caught up.
    resumes_from: u64,
}

impl ProjectWatches {
    /// Admits a watch; `None` if the watcher has no project.
    pub(crate) fn open(
        &self,
        watcher: &Principal,
        watch: &mut impl WatchRequest,
    ) -> Result<Option<ProjectWatch>, ApiError> {
        let Some(project) = watcher.project().map(Arc::<str>::from) else { return Ok(None) };
        let mut open = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        open.retain(|watch| watch.strong_count() > 0);
        let own = open.iter().filter_map(Weak::upgrade).filter(|other| *other == project);
        if own.count() >= PROJECT_WATCHES_MAX {
            let why = format!(
                "project {project} has {PROJECT_WATCHES_MAX} watches at this member; close one"
            );
            return Err(api_error::jittered(api_error::throttled(&why)));
        }
        open.push(Arc::downgrade(&project));
        let known = BTreeSet::from_iter(watch.volume().cloned());
        let (is_of_one_volume, resumes_from) = (!known.is_empty(), watch.begins_at());
        Ok(Some(ProjectWatch { project, known, is_of_one_volume, resumes_from }))
    }
}

/// The request message of a watch.
pub(crate) trait WatchRequest:
    Rpc<Reply = Streaming<Self::WatchMessage>> + DirectCall
{
    /// The response message.
    type WatchMessage: Send + 'static;

    /// Removes what is not in the watcher's project.
    fn confine(
        _message: &mut Self::WatchMessage,
        _watcher: &mut ProjectWatch,
    ) -> Result<(), ApiError> {
        Ok(())
    }

    /// The zone; empty: that of the member asked.
    fn zone(&self) -> &str;

    /// The id or name of the only volume to watch, if there is one.
    fn volume(&mut self) -> Option<&mut String> {
        None
    }

    /// The revision to resume from; 0 starts with the whole state.
    fn begins_at(&self) -> u64;

    /// A watcher cannot resume from before this revision, because the member has dropped changes that it would need.
    fn forgotten(&self, published: &PublishedZone) -> u64 {
        published.deleted_after
    }

    /// What has changed in a published state, oldest first. The last message has the revision.
    /// Empty if nothing has changed and no bookmark is `due`.
    fn news(
        &self,
        published: &PublishedZone,
        position: WatchPosition,
        due: bool,
    ) -> Vec<Self::WatchMessage>;
}

fn bookmark(zone: ZoneId, published: &PublishedZone) -> Option<v1::Revision> {
    let zone = zone.to_string();
    Some(v1::Revision { zone, index: published.revision, behind_millis: None })
}

/// The values that have changed.
fn changed<'a, T: Clone + 'a>(
    values: impl Iterator<Item = &'a Arc<Revisioned<T>>>,
    position: WatchPosition,
) -> Vec<T> {
    values
        .filter(|shown| shown.since > position.published)
        .map(|shown| shown.value.clone())
        .collect()
}

impl WatchRequest for v1::WatchVolumesRequest {
    type WatchMessage = v1::WatchVolumesResponse;

    fn confine(
        message: &mut Self::WatchMessage,
        watcher: &mut ProjectWatch,
    ) -> Result<(), ApiError> {
        message.volumes.retain(|volume| project_of(&volume.name) == Some(&watcher.project));
        watcher.known.extend(message.volumes.iter().map(|volume| volume.id.clone()));
        let deleted = message.deleted_volume_ids.len();
        message.deleted_volume_ids.retain(|id| watcher.known.remove(id));
        // Nobody knows whose volumes were deleted while the watcher was away, so it must begin anew.
        if let Some(revision) = &message.revision
            && let from @ 1.. = std::mem::take(&mut watcher.resumes_from)
            && message.deleted_volume_ids.len() < deleted
            && !watcher.is_of_one_volume
        {
            return Err(api_error::compacted(from, revision.index));
        }
        Ok(())
    }

    fn volume(&mut self) -> Option<&mut String> {
        Some(&mut self.volume).filter(|volume| !volume.is_empty())
    }

    fn zone(&self) -> &str {
        &self.zone
    }

    fn begins_at(&self) -> u64 {
        self.from_revision
    }

    fn news(
        &self,
        published: &PublishedZone,
        position: WatchPosition,
        due: bool,
    ) -> Vec<Self::WatchMessage> {
        let only: Option<VolumeId> = self.volume.parse().ok();
        let is_meant = |id: &VolumeId| only.is_none_or(|only| only == *id);
        let volumes =
            published.volumes.iter().filter(|(id, _)| is_meant(id)).map(|(_, shown)| shown);
        let volumes = changed(volumes, position);
        let deleted = published
            .deleted
            .iter()
            .filter(|(index, id)| *index > position.revision && is_meant(id));
        let deleted_volume_ids: Vec<String> = deleted.map(|(_, id)| id.to_string()).collect();
        if volumes.is_empty() && deleted_volume_ids.is_empty() && !due {
            return Vec::new();
        }
        let page = |volumes: &[v1::Volume]| v1::WatchVolumesResponse {
            volumes: volumes.to_vec(),
            ..Default::default()
        };
        let mut news: Vec<Self::WatchMessage> = volumes.chunks(PER_MESSAGE).map(page).collect();
        let mut last = news.pop().unwrap_or_default();
        last.deleted_volume_ids = deleted_volume_ids;
        last.revision = bookmark(published.zone, published);
        news.push(last);
        news
    }
}

impl WatchRequest for v1::WatchNodesRequest {
    type WatchMessage = v1::WatchNodesResponse;

    fn zone(&self) -> &str {
        &self.zone
    }

    fn begins_at(&self) -> u64 {
        self.from_revision
    }

    fn news(
        &self,
        published: &PublishedZone,
        position: WatchPosition,
        due: bool,
    ) -> Vec<Self::WatchMessage> {
        let nodes = changed(published.nodes.values(), position);
        // Another node may have reused the number.
        let is_gone = |(index, id): &&(u64, NodeId)| {
            *index > position.revision && !published.nodes.contains_key(&id.0)
        };
        let removed_nodes: Vec<u32> =
            published.removed.iter().filter(is_gone).map(|(_, id)| id.0).collect();
        if nodes.is_empty() && removed_nodes.is_empty() && !due {
            return Vec::new();
        }
        let revision = bookmark(published.zone, published);
        vec![v1::WatchNodesResponse { nodes, revision, removed_nodes }]
    }
}

impl WatchRequest for v1::WatchEventsRequest {
    type WatchMessage = v1::WatchEventsResponse;

    fn zone(&self) -> &str {
        &self.zone
    }

    fn begins_at(&self) -> u64 {
        self.from_revision
    }

    /// Dropped events cannot be recovered, so the remaining ones are still worth sending.
    fn forgotten(&self, _published: &PublishedZone) -> u64 {
        0
    }

    fn news(
        &self,
        published: &PublishedZone,
        position: WatchPosition,
        due: bool,
    ) -> Vec<Self::WatchMessage> {
        let is_new = |event: &&Arc<Revisioned<v1::Event>>| {
            (event.since > position.published || event.value.revision > position.revision)
                && event.value.revision >= self.from_revision
        };
        let events: Vec<_> =
            published.events.iter().filter(is_new).map(|event| event.value.clone()).collect();
        if events.is_empty() && !due {
            return Vec::new();
        }
        let revision = bookmark(published.zone, published);
        vec![v1::WatchEventsResponse { events, revision }]
    }
}

/// Proxies another member's stream. If that member is gone, the watcher gets a typed error.
pub(crate) fn proxy_stream<T: Send + 'static>(news: Streaming<T>) -> WatchMessage<T> {
    Box::pin(news.map(|message| {
        message.map_err(|status| match ApiError::from_status(&status) {
            Some(_) => status,
            None => api_error::watch_interrupted().into(),
        })
    }))
}

/// Ends the stream with an error when this member shuts down: otherwise it would last as long as
/// the member that serves it.
pub(crate) fn until_stopped<T: Send + 'static>(
    news: WatchMessage<T>,
    stop: CancellationToken,
) -> WatchMessage<T> {
    let last_word = futures::stream::once(async { Err(api_error::watch_interrupted().into()) });
    Box::pin(futures::StreamExt::take_until(news, stop.cancelled_owned()).chain(last_word))
}

/// Serves a watch from this member, which is the leader. Its `turn` ends with the first messages.
pub(crate) fn serve<W: WatchRequest>(
    watch: W,
    member: &MemberHandle,
    admission: &CallAdmission,
    turn: Option<CallTurn>,
) -> Result<WatchMessage<W::WatchMessage>, Status> {
    let place = admission.watch().map_err(api_error::jittered)?;
    let (sender, news) = mpsc::channel(BUFFER);
    // Reserves room for the final error, however full the buffer is by then.
    let last_word = sender.clone().try_reserve_owned();
    let last_word =
        last_word.map_err(|_| Status::internal("a new watch buffer is already full"))?;
    let member = member.clone();
    let streaming = async move {
        if let Err(WatchEnd::Failed(error)) = follow(&watch, &member, &Buffer(sender), turn).await {
            last_word.send(Err(error.into()));
        }
        drop(place);
    };
    drop(spawn_named("watcher", streaming));
    Ok(Box::pin(ReceiverStream::new(news)))
}

/// Why a watch ends.
#[derive(Debug, PartialEq)]
enum WatchEnd {
    /// It has gone.
    Gone,
    /// The watcher is sent this error.
    Failed(ApiError),
}

/// The buffer of one watcher.
struct Buffer<T>(mpsc::Sender<Result<T, Status>>);

impl<T> Buffer<T> {
    /// Adds a message when there is room.
    async fn put(&self, message: T, slow_after: Duration) -> Result<(), WatchEnd> {
        match timeout(slow_after, self.0.send(Ok(message))).await {
            Ok(sent) => sent.map_err(|_| WatchEnd::Gone),
            Err(_elapsed) => Err(WatchEnd::Failed(api_error::slow_watcher())),
        }
    }
}

/// Sends changes to a watcher until it leaves or is too slow, or this member is no longer the
/// leader.
async fn follow<W: WatchRequest>(
    watch: &W,
    member: &MemberHandle,
    buffer: &Buffer<W::WatchMessage>,
    mut turn: Option<CallTurn>,
) -> Result<Infallible, WatchEnd> {
    let mut published_zones = member.published_zones();
    let (began, from) = (Instant::now(), watch.begins_at());
    let (mut position, mut heard, mut renewed): (Option<WatchPosition>, _, _) = (None, began, None);
    loop {
        if renewed.is_none_or(|at: Instant| at.elapsed() >= BOOKMARK_EVERY) {
            renewed = member.input(MemberInput::Watched).then(Instant::now);
        }
        let published = published_zones.borrow_and_update().clone();
        if published.is_none() && !member.leadership().borrow().serving {
            return Err(WatchEnd::Failed(api_error::watch_interrupted()));
        }
        if let Some(published) = published.filter(|published| published.revision >= from) {
            let so_far = match position {
                Some(position) => position,
                None if from > 0 && from < watch.forgotten(&published) => {
                    let forgotten = watch.forgotten(&published);
                    return Err(WatchEnd::Failed(api_error::compacted(from, forgotten)));
                }
                // A new watcher needs no earlier deletions.
                None if from == 0 => WatchPosition { published: 0, revision: published.revision },
                None => WatchPosition { published: 0, revision: from },
            };
            let due = position.is_none() || heard.elapsed() >= BOOKMARK_EVERY;
            for message in watch.news(&published, so_far, due) {
                buffer.put(message, SLOW_AFTER).await?;
                heard = Instant::now();
            }
            position =
                Some(WatchPosition { published: published.number, revision: published.revision });
        } else if position.is_none() && began.elapsed() >= CAUGHT_UP_WITHIN {
            return Err(WatchEnd::Failed(api_error::revision_not_reached(from)));
        }
        // A watcher that waits for a revision uses nothing meanwhile.
        turn.take_if(|_| position.is_some() || from > 0);
        tokio::select! {
            changed = published_zones.changed() => if changed.is_err() {
                return Err(WatchEnd::Failed(api_error::watch_interrupted()));
            },
            () = tokio::time::sleep(BOOKMARK_EVERY) => {}
            () = buffer.0.closed() => return Err(WatchEnd::Gone),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_proto::reason::Reason;
    use std::collections::{BTreeMap, VecDeque};

    fn id(uuid: u128) -> VolumeId {
        VolumeId { zone: "a".parse().unwrap(), uuid }
    }

    fn published(number: u64, volumes: &[(u128, u64)], deleted: &[(u64, u128)]) -> PublishedZone {
        let shown = |(uuid, since): &(u128, u64)| {
            let value = v1::Volume { id: id(*uuid).to_string(), ..Default::default() };
            (id(*uuid), Arc::new(Revisioned { since: *since, value }))
        };
        PublishedZone {
            zone: "a".parse().unwrap(),
            number,
            revision: 100 + number,
            volumes: volumes.iter().map(shown).collect(),
            nodes: BTreeMap::new(),
            deleted_after: 0,
            deleted: deleted.iter().map(|(at, uuid)| (*at, id(*uuid))).collect::<VecDeque<_>>(),
            removed: [(103, NodeId(4)), (106, NodeId(5))].into(),
            events: VecDeque::new(),
        }
    }

    #[tokio::test]
    async fn a_watcher_that_takes_nothing_is_cut_and_told_why() {
        let (sender, mut news) = mpsc::channel::<Result<u8, Status>>(2);
        let last_word = sender.clone().try_reserve_owned().unwrap();
        let buffer = Buffer(sender);
        buffer.put(1, SLOW_AFTER).await.unwrap();
        let Err(WatchEnd::Failed(error)) = buffer.put(2, Duration::from_millis(20)).await else {
            panic!("there was room")
        };
        assert_eq!(error.reason, Reason::Throttled);
        last_word.send(Err(error.into()));
        assert_eq!(news.recv().await.unwrap().unwrap(), 1);
        assert!(news.recv().await.unwrap().is_err());
        drop(news);
        assert_eq!(buffer.put(3, SLOW_AFTER).await, Err(WatchEnd::Gone));
    }

    #[test]
    fn a_watcher_is_told_the_newest_state_of_what_has_changed_since_and_nothing_twice() {
        let all = v1::WatchVolumesRequest::default();
        let names = |news: &[v1::WatchVolumesResponse]| -> Vec<String> {
            news.iter().flat_map(|n| &n.volumes).map(|volume| volume.id.clone()).collect()
        };
        // States 2 to 6 were published while the watcher was busy.
        let now = published(7, &[(1, 3), (2, 1), (3, 7)], &[(101, 4), (105, 5)]);
        let position = WatchPosition { published: 1, revision: 101 };
        let news = all.news(&now, position, false);
        assert_eq!(names(&news), [id(1).to_string(), id(3).to_string()]);
        assert_eq!(news[0].deleted_volume_ids, [id(5).to_string()]);
        assert_eq!(news[0].revision.as_ref().unwrap().index, 107);
        let position = WatchPosition { published: 7, revision: 107 };
        assert!(all.news(&now, position, false).is_empty());
        assert_eq!(all.news(&now, position, true).len(), 1, "a bookmark");
        let only = v1::WatchVolumesRequest { volume: id(2).to_string(), ..all };
        let news = only.news(&now, WatchPosition { published: 0, revision: 0 }, false);
        assert_eq!((names(&news), news[0].deleted_volume_ids.len()), (vec![id(2).to_string()], 0));
    }

    #[test]
    fn a_project_is_told_of_the_deletion_of_its_own_volumes_and_misses_none() {
        let volume =
            |name: &str| v1::Volume { id: name.into(), name: name.into(), ..Default::default() };
        let told = |resumes_from| {
            let mut watcher =
                ProjectWatch { project: "shop".into(), resumes_from, ..Default::default() };
            let mut message = v1::WatchVolumesResponse {
                volumes: vec![volume("shop.db"), volume("bank.db")],
                deleted_volume_ids: vec!["shop.db".into(), "bank.db".into()],
                revision: Some(Default::default()),
            };
            let confined = v1::WatchVolumesRequest::confine(&mut message, &mut watcher);
            confined.ok().map(|()| (message.volumes, message.deleted_volume_ids))
        };
        assert_eq!(told(0), Some((vec![volume("shop.db")], vec!["shop.db".to_owned()])));
        assert_eq!(told(7), None);
    }

    #[test]
    fn a_watcher_is_told_of_nodes_that_were_removed_since() {
        let watch = v1::WatchNodesRequest::default();
        let mut now = published(7, &[], &[]);
        let position = |revision| WatchPosition { published: 7, revision };
        let removed = |now: &PublishedZone, revision| {
            let news = watch.news(now, position(revision), false);
            news.into_iter().flat_map(|message| message.removed_nodes).collect::<Vec<u32>>()
        };
        assert_eq!((removed(&now, 102), removed(&now, 103)), (vec![4, 5], vec![5]));
        assert!(watch.news(&now, position(106), false).is_empty());
        let again = Revisioned { since: 7, value: v1::Node { id: 5, ..Default::default() } };
        now.nodes.insert(5, Arc::new(again));
        assert!(removed(&now, 103).is_empty(), "another one has the number");
    }

    #[test]
    fn a_watcher_gets_each_event_once_and_after_an_interruption_those_since_its_revision() {
        let mut now = published(7, &[], &[]);
        let event = |(since, revision)| {
            Arc::new(Revisioned { since, value: v1::Event { revision, ..Default::default() } })
        };
        now.events = [(2, 101), (5, 104), (7, 104), (7, 106)].map(event).into();
        let revisions = |from_revision, published| {
            let watch = v1::WatchEventsRequest { from_revision, ..Default::default() };
            let news = watch.news(&now, WatchPosition { published, revision: 106 }, false);
            let events = news.into_iter().flat_map(|message| message.events);
            events.map(|event| event.revision).collect::<Vec<u64>>()
        };
        assert_eq!(revisions(0, 0), [101, 104, 104, 106]);
        assert_eq!(revisions(0, 5), [104, 106]);
        assert_eq!(revisions(104, 0), [104, 104, 106]);
        assert!(revisions(0, 7).is_empty());
        let behind = WatchPosition { published: 7, revision: 104 };
        assert_eq!(
            v1::WatchEventsRequest::default().news(&now, behind, false)[0].events.len(),
            1,
            "a recorded one"
        );
    }

    #[test]
    fn many_volumes_come_in_several_messages_and_the_last_says_how_far_they_go() {
        let volumes: Vec<(u128, u64)> = (1..=1_001).map(|uuid| (uuid, 1)).collect();
        let all = v1::WatchVolumesRequest::default();
        let news = all.news(
            &published(1, &volumes, &[]),
            WatchPosition { published: 0, revision: 0 },
            true,
        );
        assert_eq!(news.iter().map(|n| n.volumes.len()).collect::<Vec<_>>(), [500, 500, 1]);
        let marks: Vec<bool> = news.iter().map(|n| n.revision.is_some()).collect();
        assert_eq!(marks, [false, false, true]);
    }
}

//! What the node says to the control plane, while the stream has no room for it.
//!
//! A control plane that is slow for a while is no reason to open the stream anew: that makes it look at everything
//! again. So what waits is kept as the newest state: one heartbeat, one report for each replica, one proposal for each
//! chunk (and one to follow). It is bounded by what the node holds, not by how often that changes, and nothing is said
//! twice. Everything has its turn, however often the rest changes meanwhile.

use ashlar_proto::v1;
use ashlar_types::message::cluster::{
    Change, ControlUp, Heartbeat, HeldConfig, Proposal, Relayed, ReplicaReport,
};
use ashlar_types::{ChunkId, NodeId, ReplicaId, StartNumber, StoreId, VolumeId};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;

/// Reports, proposals or volumes with notes in one message.
const TOLD_AT_ONCE_MAX: usize = 1_024;

/// The node's end of the stream.
#[derive(Debug, Default)]
pub(super) struct ToControl {
    stream: Option<mpsc::Sender<v1::NodeUp>>,
    waiting: PendingReports,
}

impl ToControl {
    /// A stream is open. What waited for the one before is said anew.
    pub(super) fn open(&mut self, stream: mpsc::Sender<v1::NodeUp>) {
        *self = Self { stream: Some(stream), waiting: PendingReports::default() };
    }

    /// The stream has ended.
    pub(super) fn close(&mut self) {
        *self = Self::default();
    }

    /// Says something, now or once there is room. Without a stream it is dropped: the core repeats everything after
    /// the next opening.
    pub(super) fn say(&mut self, up: ControlUp) {
        if self.stream.is_some() {
            self.waiting.put(up);
            self.flush();
        }
    }

    /// Returns once something that waits can be said; never, if nothing waits.
    pub(super) async fn room(&self) {
        match &self.stream {
            Some(stream) if !self.waiting.is_empty() => drop(stream.reserve().await),
            Some(_) | None => std::future::pending().await,
        }
    }

    /// Says what waits, as far as there is room.
    pub(super) fn flush(&mut self) {
        while let Some(stream) = &self.stream {
            if self.waiting.is_empty() {
                return;
            }
            match stream.try_reserve() {
                Ok(room) => {
                    if let Some(up) = self.waiting.take() {
                        room.send(v1::NodeUp::from(&up));
                    }
                }
                Err(TrySendError::Full(())) => return,
                Err(TrySendError::Closed(())) => break,
            }
        }
        self.close();
    }
}

/// The newest of everything that waits.
#[derive(Debug, Default)]
struct PendingReports {
    heartbeat: Option<Heartbeat>,
    /// None at all is said, too: then the node has no replica.
    reports: Option<BTreeMap<(ChunkId, ReplicaId), ReplicaReport>>,
    /// By chunk, and whether the primary is to follow: that was asked for, and is proposed beside everything else.
    proposals: BTreeMap<(ChunkId, bool), Proposal>,
    /// The answer to the last question.
    configs: Option<Vec<HeldConfig>>,
    /// The same of nodes without a stream, with one of their stores.
    relayed: BTreeMap<NodeId, (StoreId, Option<StartNumber>, Self)>,
    /// The last message was a heartbeat.
    has_beaten: bool,
    /// The last message but heartbeats was the node's own.
    has_told: bool,
    /// The last one of these had proposals.
    has_proposed: bool,
    /// The node for which something was said last.
    last_relayed: Option<NodeId>,
}

impl PendingReports {
    fn is_empty(&self) -> bool {
        self.heartbeat.is_none() && self.has_only_beats()
    }

    fn has_only_beats(&self) -> bool {
        self.reports.is_none()
            && self.proposals.is_empty()
            && self.configs.is_none()
            && self.relayed.is_empty()
    }

    fn put(&mut self, up: ControlUp) {
        match up {
            ControlUp::Heartbeat(mut beat) => {
                if let Some(before) = self.heartbeat.take() {
                    keep_noted(&mut beat, before);
                }
                self.heartbeat = Some(beat);
            }
            ControlUp::Replicas(reports) => {
                let named =
                    reports.into_iter().map(|report| ((report.chunk, report.replica), report));
                self.reports.get_or_insert_default().extend(named);
            }
            ControlUp::Propose(proposals) => {
                for one in proposals {
                    let key = (one.chunk, one.change == Change::Follow);
                    if self.proposals.get(&key).is_none_or(|known| known.epoch <= one.epoch) {
                        self.proposals.insert(key, one);
                    }
                }
            }
            ControlUp::Configs(held) => self.configs = Some(held),
            ControlUp::Relayed(Relayed { node, store, start, message }) => {
                let (known, process, waiting) = self.relayed.entry(node).or_default();
                if start.is_some() && start != *process {
                    // What the process before said must not pass as this one's.
                    *waiting = Self::default();
                }
                (*known, *process) = (store, start.or(*process));
                waiting.put(*message);
            }
        }
    }

    /// The next message. No heartbeat follows another one while anything else waits.
    fn take(&mut self) -> Option<ControlUp> {
        if (!self.has_beaten || self.has_only_beats())
            && let Some(beat) = self.heartbeat.take()
        {
            self.has_beaten = true;
            return Some(ControlUp::Heartbeat(beat));
        }
        self.has_beaten = false;
        let own = if self.has_told && !self.relayed.is_empty() { None } else { self.take_own() };
        self.has_told = own.is_some();
        own.or_else(|| self.take_relayed())
    }

    /// Proposals and the rest take turns: somebody may wait for either, and proposals are repeated. Reports come before
    /// answers: an answer says that all replicas were reported.
    fn take_own(&mut self) -> Option<ControlUp> {
        let others_wait = self.has_proposed && (self.reports.is_some() || self.configs.is_some());
        if !others_wait && !self.proposals.is_empty() {
            self.has_proposed = true;
            return Some(ControlUp::Propose(first_of(&mut self.proposals)));
        }
        self.has_proposed = false;
        if let Some(reports) = &mut self.reports {
            let first = first_of(reports);
            if reports.is_empty() {
                self.reports = None;
            }
            return Some(ControlUp::Replicas(first));
        }
        self.configs.take().map(ControlUp::Configs)
    }

    /// Something of the next node.
    fn take_relayed(&mut self) -> Option<ControlUp> {
        let after = self.last_relayed.map_or(Bound::Unbounded, Bound::Excluded);
        let mut later = self.relayed.range((after, Bound::Unbounded));
        let node = *later.next().or_else(|| self.relayed.first_key_value())?.0;
        self.last_relayed = Some(node);
        let (store, start, waiting) = self.relayed.get_mut(&node)?;
        let (store, start, message) = (*store, *start, waiting.take());
        if waiting.is_empty() {
            self.relayed.remove(&node);
        }
        Some(ControlUp::Relayed(Relayed { node, store, start, message: Box::new(message?) }))
    }
}

/// The volumes that a heartbeat names are named once a minute only, so the one that replaces it names them too.
fn keep_noted(beat: &mut Heartbeat, before: Heartbeat) {
    let named: BTreeSet<VolumeId> = beat.noted.iter().map(|noted| noted.volume).collect();
    let others = before.noted.into_iter().filter(|noted| !named.contains(&noted.volume));
    beat.noted.extend(others);
    beat.noted.truncate(TOLD_AT_ONCE_MAX);
}

/// Takes out as many as one message has.
fn first_of<K: Ord, V>(all: &mut BTreeMap<K, V>) -> Vec<V> {
    std::iter::from_fn(|| all.pop_first()).take(TOLD_AT_ONCE_MAX).map(|(_, value)| value).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::UP_MAX;
    use ashlar_proto::convert::NodeMessage;
    use ashlar_types::message::cluster::{NotedVolume, ReplicaState};
    use ashlar_types::{ChunkIndex, Epoch, Generation};
    use std::time::Duration;
    use tokio::time::timeout;

    fn chunk(index: u32) -> ChunkId {
        let volume = VolumeId { zone: "t".parse().unwrap(), uuid: 1 };
        ChunkId { volume, index: ChunkIndex(index) }
    }

    fn report(index: u32, epoch: u64) -> ControlUp {
        ControlUp::Replicas(vec![ReplicaReport {
            chunk: chunk(index),
            replica: ReplicaId { node: NodeId(1), ..ReplicaId::default() },
            adopted: Epoch(epoch),
            generation: Generation(1),
            state: ReplicaState::Serving,
        }])
    }

    fn proposal(epoch: u64) -> ControlUp {
        let (chunk, proposer) = (chunk(0), ReplicaId { node: NodeId(1), ..ReplicaId::default() });
        let change = Change::SeekLearner;
        ControlUp::Propose(vec![Proposal { chunk, epoch: Epoch(epoch), proposer, change }])
    }

    /// Reads everything that there is, and lets what waits follow.
    fn read(control: &mut ToControl, stream: &mut mpsc::Receiver<v1::NodeUp>) -> Vec<ControlUp> {
        let mut read = Vec::new();
        while let Ok(wire) = stream.try_recv() {
            match NodeMessage::try_from(&wire).unwrap() {
                NodeMessage::Up(up) => read.push(up),
                NodeMessage::Registration(_) => unreachable!("nobody registers"),
            }
            control.flush();
        }
        read
    }

    #[test]
    fn a_slow_control_plane_gets_the_newest_state_once_on_the_same_stream() {
        let (stream, mut messages) = mpsc::channel(2);
        let mut control = ToControl::default();
        control.open(stream);
        for epoch in 1..=5_000 {
            (0..3).for_each(|index| control.say(report(index, epoch)));
            control.say(ControlUp::Heartbeat(Heartbeat::default()));
            control.say(proposal(epoch));
            let message = Box::new(report(7, epoch));
            control.say(ControlUp::Relayed(Relayed {
                node: NodeId(2),
                store: StoreId(2),
                start: None,
                message,
            }));
        }
        assert!(control.stream.is_some(), "slowness alone ends no stream");
        let read = read(&mut control, &mut messages);
        // Two were on their way before anything waited.
        let newest = ControlUp::Replicas(
            (0..3)
                .flat_map(|index| match report(index, 5_000) {
                    ControlUp::Replicas(reports) => reports,
                    _other => vec![],
                })
                .collect(),
        );
        let of_peer = Relayed {
            node: NodeId(2),
            store: StoreId(2),
            start: None,
            message: Box::new(report(7, 5_000)),
        };
        let expected = [
            ControlUp::Heartbeat(Heartbeat::default()),
            ControlUp::Relayed(of_peer),
            proposal(5_000),
            newest,
        ];
        assert_eq!(read[2..], expected);
        assert!(control.waiting.is_empty());
    }

    fn relayed(node: u32, up: ControlUp) -> ControlUp {
        let (node, store) = (NodeId(node), StoreId(u128::from(node)));
        ControlUp::Relayed(Relayed { node, store, start: None, message: Box::new(up) })
    }

    #[test]
    fn everything_has_its_turn_while_the_rest_goes_on_changing() {
        let mut waiting = PendingReports::default();
        let mut said = vec![];
        for epoch in 1..=24 {
            waiting.put(ControlUp::Heartbeat(Heartbeat::default()));
            waiting.put(report(1, epoch));
            waiting.put(proposal(epoch));
            for node in 2..=4 {
                waiting.put(relayed(node, ControlUp::Heartbeat(Heartbeat::default())));
                waiting.put(relayed(node, report(1, epoch)));
            }
            said.push(waiting.take().unwrap());
        }
        let count = |wanted: fn(&ControlUp) -> bool| said.iter().filter(|up| wanted(up)).count();
        assert_eq!(count(|up| matches!(up, ControlUp::Heartbeat(_))), 12);
        assert_eq!(count(|up| matches!(up, ControlUp::Replicas(_))), 3);
        assert_eq!(count(|up| matches!(up, ControlUp::Propose(_))), 3);
        for node in 2..=4 {
            let of_node = said.iter().filter_map(|up| match up {
                ControlUp::Relayed(relayed) if relayed.node == NodeId(node) => {
                    Some(matches!(*relayed.message, ControlUp::Heartbeat(_)))
                }
                _other => None,
            });
            assert_eq!(of_node.collect::<Vec<_>>(), [true, false], "node {node}");
        }
    }

    #[test]
    fn what_was_asked_for_and_the_newest_proposal_of_a_chunk_both_wait() {
        let mut waiting = PendingReports::default();
        let follow = |epoch| match proposal(epoch) {
            ControlUp::Propose(mut proposals) => {
                proposals[0].change = Change::Follow;
                ControlUp::Propose(proposals)
            }
            other => other,
        };
        for up in [follow(3), proposal(3), proposal(2), follow(2)] {
            waiting.put(up);
        }
        let Some(ControlUp::Propose(said)) = waiting.take() else { panic!("no proposal") };
        let said: Vec<_> = said.into_iter().map(|one| (one.epoch, one.change)).collect();
        assert_eq!(said, [(Epoch(3), Change::SeekLearner), (Epoch(3), Change::Follow)]);
    }

    #[test]
    fn a_heartbeat_names_the_volumes_of_the_one_that_it_replaces() {
        let mut waiting = PendingReports::default();
        let noted = |index, upto| {
            let volume = VolumeId { uuid: index, ..chunk(0).volume };
            NotedVolume { volume, upto: Epoch(upto) }
        };
        for noted in [vec![noted(1, 1), noted(2, 1)], vec![noted(2, 5)], vec![]] {
            waiting.put(ControlUp::Heartbeat(Heartbeat { noted, ..Heartbeat::default() }));
        }
        let Some(ControlUp::Heartbeat(beat)) = waiting.take() else { panic!("no heartbeat") };
        assert_eq!(beat.noted, [noted(2, 5), noted(1, 1)]);
    }

    #[test]
    fn a_node_without_replicas_says_so() {
        let (stream, mut messages) = mpsc::channel(1);
        let mut control = ToControl::default();
        control.say(report(1, 1));
        control.open(stream);
        control.say(ControlUp::Heartbeat(Heartbeat::default()));
        control.say(ControlUp::Replicas(vec![]));
        control.say(ControlUp::Configs(vec![]));
        let said = read(&mut control, &mut messages);
        assert_eq!(said[1..], [ControlUp::Replicas(vec![]), ControlUp::Configs(vec![])]);
    }

    /// The leader of a zone takes a hundredth of a second for each message, and there are many nodes.
    #[test]
    fn a_heartbeat_waits_behind_few_reports_however_many_there_are() {
        let (stream, mut messages) = mpsc::channel(UP_MAX);
        let mut control = ToControl::default();
        control.open(stream);
        (0..20_000).for_each(|index| control.say(report(index, 1)));
        control.say(ControlUp::Heartbeat(Heartbeat::default()));
        let said = read(&mut control, &mut messages);
        let at = said.iter().position(|up| matches!(up, ControlUp::Heartbeat(_)));
        assert_eq!(at, Some(2));
    }

    #[tokio::test]
    async fn what_waits_follows_as_soon_as_there_is_room() {
        let (stream, mut messages) = mpsc::channel(1);
        let mut control = ToControl::default();
        control.open(stream);
        (1..=2).for_each(|index| control.say(report(index, 1)));
        let soon = Duration::ZERO;
        assert!(timeout(soon, control.room()).await.is_err(), "the stream is full");
        assert!(messages.try_recv().is_ok());
        control.room().await;
        control.flush();
        assert!(messages.try_recv().is_ok());
        assert!(timeout(soon, control.room()).await.is_err(), "nothing waits");
    }

    #[test]
    fn many_reports_are_cut_into_messages() {
        let (stream, mut messages) = mpsc::channel(1);
        let mut control = ToControl::default();
        control.open(stream);
        control.say(ControlUp::Heartbeat(Heartbeat::default()));
        (0..2_500).for_each(|index| control.say(report(index, 1)));
        let sizes = read(&mut control, &mut messages).into_iter().filter_map(|up| match up {
            ControlUp::Replicas(reports) => Some(reports.len()),
            _other => None,
        });
        assert_eq!(sizes.collect::<Vec<_>>(), [1_024, 1_024, 452]);
    }
}

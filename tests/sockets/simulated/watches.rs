//! Watchers that fail over between members.

use super::calls::create;
use crate::zone::ZoneCalls;
use crate::zone::simulated::{SimulatedZone, ZoneLayout, member, simulate};
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;
use futures::future::{Either, select};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// A watcher gets a message at least every 2 s. After this much silence it switches members.
const SILENT_AFTER: Duration = Duration::from_secs(5);

/// A watcher and the state that it has received.
#[derive(Debug, Default)]
struct Watcher {
    alive: BTreeSet<String>,
    deleted: BTreeSet<String>,
    /// It has received every change up to this revision.
    revision: u64,
}

impl Watcher {
    /// Watches one member after the other, for ever.
    async fn watch(watcher: &RefCell<Self>, zone: &SimulatedZone) {
        for id in zone.members().collect::<Vec<_>>().into_iter().cycle() {
            let from_revision = watcher.borrow().revision;
            let ask = v1::WatchVolumesRequest { from_revision, ..Default::default() };
            let Ok(news) = zone.volumes(id).watch_volumes(ask).await else { continue };
            let mut news = news.into_inner();
            while let Ok(told) = timeout(SILENT_AFTER, news.message()).await {
                match told {
                    Ok(Some(message)) => watcher.borrow_mut().receive(message),
                    Ok(None) => panic!("member {id} ended the watch without a status"),
                    Err(status) => {
                        let typed = ApiError::from_status(&status);
                        // The member may have been killed.
                        let broken = status.code() == tonic::Code::Unknown
                            || status.code() == tonic::Code::Unavailable;
                        assert!(typed.is_some() || broken, "{status:?}");
                        break;
                    }
                }
            }
        }
    }

    fn receive(&mut self, message: v1::WatchVolumesResponse) {
        for volume in message.volumes {
            assert!(!self.deleted.contains(&volume.id), "{} is back", volume.id);
            self.alive.insert(volume.id);
        }
        for id in message.deleted_volume_ids {
            self.alive.remove(&id);
            assert!(self.deleted.insert(id), "a deletion was told twice");
        }
        if let Some(revision) = message.revision {
            assert!(revision.index >= self.revision, "{revision:?} after {}", self.revision);
            self.revision = revision.index;
        }
    }
}

#[test]
fn a_watcher_misses_nothing_and_hears_no_deletion_twice_over_changes_of_leaders() {
    simulate(ZoneLayout::ZONE, async |zone| {
        zone.ready().await;
        let watcher = RefCell::new(Watcher::default());
        let changes = async {
            let (mut alive, mut deleted) = (BTreeSet::new(), BTreeSet::new());
            for number in 0..24 {
                let token = format!("volume-{number}");
                let made = async || create(&zone, number % 3 + 1, &token).await.ok();
                let made = zone.until("a volume is made", made).await;
                if number % 3 == 0 {
                    delete(&zone, &made).await;
                    deleted.insert(made);
                } else {
                    alive.insert(made);
                }
                if number % 8 == 4 {
                    let leader = zone.status().await.leader;
                    zone.kill(member(leader)).await;
                    sleep(Duration::from_millis(u64::from(number % 16 == 4) * 1_500)).await;
                    zone.start(member(leader)).await;
                }
            }
            let all = zone.status().await.applied_index;
            let told = async || (watcher.borrow().revision >= all).then_some(());
            zone.until("the watcher is told everything", told).await;
            (alive, deleted)
        };
        let (alive, deleted) = {
            let watching = pin!(Watcher::watch(&watcher, &zone));
            match select(watching, pin!(changes)).await {
                Either::Left(((), _)) => panic!("it watches for ever"),
                Either::Right((changed, _)) => changed,
            }
        };
        let Watcher { alive: told, deleted: told_deleted, .. } = watcher.into_inner();
        assert_eq!((told, told_deleted), (alive, deleted));
    });
}

async fn delete(zone: &SimulatedZone, volume: &str) {
    let ask = v1::DeleteVolumeRequest {
        volume: volume.to_owned(),
        client_token: format!("no-more-{volume}"),
        ..Default::default()
    };
    let gone = async || zone.volumes(1).delete_volume(ask.clone()).await.ok().map(drop);
    zone.until("a volume is deleted", gone).await;
}

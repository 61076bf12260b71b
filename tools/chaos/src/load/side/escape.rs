//! A writer that leaves its zone whenever its volume is stuck, as users tried to in April 2011.
//!
//! It calls only the other zone, for a snapshot and a restore, and then looks there for every acknowledged write.

use std::time::Duration;

use anyhow::{Context, ensure};
use ashlar_client::{Bytes, Volume};
use ashlar_proto::v1;
use tokio::time::{sleep, timeout};

use super::SideLoadProgress;
use crate::load::context::END_WITHIN;
use crate::region::api::{ZoneApi, client};
use crate::scenario::Observed;

/// A write that takes this long counts as stuck.
const STUCK_AFTER: Duration = Duration::from_secs(2);
const PACE: Duration = Duration::from_millis(20);
/// Write n goes to block n modulo this.
const BLOCKS: u64 = 64;

fn block(number: u64) -> Vec<u8> {
    number.to_le_bytes().repeat(512)
}

/// All blocks after the first `writes`.
fn content_after(writes: u64) -> Vec<u8> {
    let last = |place| (1..=writes).rev().find(|number| number % BLOCKS == place).unwrap_or(0);
    (0..BLOCKS).flat_map(|place| block(last(place))).collect()
}

/// Writes until stopped; returns the number of writes. Restored volumes are named `name`, in the zone `other`.
pub(super) async fn run(
    (volume, id): (Volume, String),
    mut other: (ZoneApi, String),
    name: String,
    progress: SideLoadProgress,
) -> anyhow::Result<u64> {
    let mut writes = 0;
    while !progress.is_ending() {
        let number = writes + 1;
        let mut write = Box::pin(volume.write(number % BLOCKS * 4096, block(number).into()));
        match timeout(STUCK_AFTER, &mut write).await {
            Ok(written) => written?,
            Err(_) => {
                let found = escape(&id, &mut other, &name).await?;
                let is_whole =
                    [writes, number].into_iter().any(|last| found == content_after(last));
                ensure!(is_whole, "the restored volume is not as after write {writes} or the next");
                progress.answered();
                match timeout(PACE, &mut write).await {
                    Ok(written) => written?,
                    Err(_) => {
                        progress.count(Observed::Escapes, 1);
                        write.await?;
                    }
                }
            }
        }
        progress.answered();
        writes = number;
        sleep(PACE).await;
    }
    volume.detach(END_WITHIN).await?;
    Ok(writes)
}

/// Returns what the restored volume holds, and leaves nothing behind.
async fn escape(
    id: &str,
    (api, zone): &mut (ZoneApi, String),
    name: &str,
) -> anyhow::Result<Bytes> {
    let take = v1::CreateSnapshotRequest {
        volumes: vec![id.to_owned()],
        from_any_committed: true,
        ..Default::default()
    };
    let taken = api.admin().snapshot(take).await?.pop();
    let snapshot = taken.context("no snapshot was taken")?.id;
    // A silent replica leaves it unproven. The caller checks its content.
    let restore = v1::RestoreSnapshotRequest {
        snapshot: snapshot.clone(),
        zone: zone.clone(),
        name: name.to_owned(),
        accept_doubts: true,
        ..Default::default()
    };
    let restored = api.admin().restore(restore).await;
    api.ask(&v1::DeleteSnapshotRequest { snapshot, purge: true, force: false }).await?;
    let restored = restored?.id;
    let volume = Volume::attach(api.endpoints(), &restored, client(false)).await?;
    let found = volume.read(0, u32::try_from(BLOCKS * 4096)?).await?;
    volume.detach(END_WITHIN).await?;
    api.delete_volume(&restored).await?;
    Ok(found)
}

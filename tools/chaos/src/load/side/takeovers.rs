//! Successive clients take over a growing volume, as when a virtual machine moves to another host.
//!
//! Two in three take it by force from a client that keeps running, whose next write must be rejected. Each new client
//! must find what its predecessor wrote.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use ashlar_client::device::IoError;
use ashlar_client::{Volume, VolumeOptions};
use tokio::time::sleep;

use super::{SideLoadProgress, compare};
use crate::history::stamp::{self, BLOCK_BYTES};
use crate::load::context::END_WITHIN;
use crate::load::workload::{CHUNK_BYTES, content};
use crate::region::api::{ZoneApi, client};

/// Size of the volume when it is created.
pub(super) const FIRST_BYTES: u64 = CHUNK_BYTES;

/// Growth per round: every eighth round adds a chunk.
const GROWTH_BYTES: u64 = CHUNK_BYTES / 8;

/// The final size, which fits into any region.
const LAST_BYTES: u64 = 32 * CHUNK_BYTES;

/// Pause between two clients. Each makes mutating calls, of which a zone allows a limited number per day.
const PAUSE: Duration = Duration::from_millis(200);

/// Runs successive clients until stopped; returns their number.
pub(super) async fn run(
    mut api: ZoneApi,
    id: String,
    progress: SideLoadProgress,
) -> anyhow::Result<u64> {
    let (mut former, mut rounds) = (None, 0);
    while !progress.is_ending() {
        rounds += 1;
        let next = take(&mut api, &id, former, rounds).await;
        former = Some(next.with_context(|| format!("client {rounds}"))?);
        progress.answered();
        sleep(PAUSE).await;
    }
    compare(api.endpoints(), &id).await?;
    if let Some(last) = former {
        last.detach(END_WITHIN).await?;
    }
    Ok(rounds)
}

/// Size of the volume in a round.
fn size(round: u64) -> u64 {
    (FIRST_BYTES + round * GROWTH_BYTES).min(LAST_BYTES)
}

/// Where the client of a round writes its number: in the last block.
fn place(round: u64) -> u64 {
    size(round) - BLOCK_BYTES as u64
}

async fn take(
    api: &mut ZoneApi,
    id: &str,
    mut former: Option<Volume>,
    round: u64,
) -> anyhow::Result<Volume> {
    if size(round) > size(round - 1) {
        api.admin().grow(id, size(round)).await?;
    }
    if let Some(former) = former.take_if(|_| round.is_multiple_of(3)) {
        former.detach(END_WITHIN).await.context("detach the previous client")?;
    }
    let options = VolumeOptions { force: former.is_some(), ..client(false) };
    let volume = Volume::attach(api.endpoints(), id, options).await.context("attach")?;
    find(&volume, round - 1).await?;
    if let Some(former) = former {
        match former.write(place(round - 1), content(0, u64::from(u32::MAX))).await {
            Err(IoError::Fenced(_)) => {}
            Err(error) => bail!("the previous client was not told that it is fenced: {error}"),
            Ok(()) => bail!("a write of the previous client was acknowledged"),
        }
        find(&volume, round - 1).await.context("after a write of the previous client")?;
    }
    volume.write(place(round), content(0, round)).await.context("write")?;
    Ok(volume)
}

/// Fails unless the volume has what was written in a round.
async fn find(volume: &Volume, round: u64) -> anyhow::Result<()> {
    let read = volume.read(place(round), u32::try_from(BLOCK_BYTES)?).await.context("read")?;
    let found = stamp::version_of(&read, 0)?;
    ensure!(found == round, "read version {found}, not that of client {round}");
    Ok(())
}

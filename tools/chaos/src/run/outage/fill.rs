//! Creates the volumes that fill a zone, and writes the idle ones.

use std::time::Duration;

use anyhow::Context;
use ashlar_client::Volume;
use ashlar_proto::v1;
use bytes::Bytes;
use tokio::time::timeout;

use crate::history::stamp::{self, BLOCK_BYTES};
use crate::load::concurrent::at_once;
use crate::region::api::{ZoneApi, client};
use crate::region::faults::Faults;

/// Size of all chunks: small, so that a small zone has many.
pub(super) const CHUNK_BYTES: u64 = 4 << 20;

/// Blocks of a chunk.
pub(super) const CHUNK_BLOCKS: u64 = CHUNK_BYTES / BLOCK_BYTES as u64;

/// Chunks of a volume that is in use.
pub(super) const CHUNKS_IN_USE: u64 = 2;

/// Replicas of each chunk.
const COPIES: u64 = 3;

/// Maximum bytes written to fill a zone, including all replicas: about ten seconds of work.
const FILLED_BYTES_MAX: u64 = 6 << 30;

/// Blocks per request: the maximum request size.
const REQUEST_BLOCKS: usize = 256;

/// Time allowed for a volume to be written, read or detached.
const DONE_WITHIN: Duration = Duration::from_secs(60);

/// A volume to create.
#[derive(Clone, Debug)]
pub(super) struct VolumeSpec {
    pub(super) name: String,
    pub(super) zone: String,
    /// Addresses of the zone's control plane.
    pub(super) endpoints: Vec<String>,
    pub(super) chunks: u64,
}

/// A fully written, idle volume of one chunk.
#[derive(Clone, Debug)]
pub(super) struct IdleVolume {
    pub(super) id: String,
    /// Addresses of the zone's control plane.
    pub(super) endpoints: Vec<String>,
    /// Version of all its blocks; unique per volume.
    pub(super) version: u64,
}

/// Percentage of a zone's capacity that is allocated to volumes.
pub(super) fn promised_percent(status: &v1::GetStatusResponse) -> f64 {
    let (capacity, promised) = room(status);
    if capacity == 0 { 0.0 } else { promised as f64 * 100.0 / capacity as f64 }
}

/// A zone's capacity and the space allocated to volumes, in bytes.
fn room(status: &v1::GetStatusResponse) -> (u64, u64) {
    let sum = |of: fn(&v1::Node) -> u64| status.nodes.iter().map(of).sum::<u64>();
    (sum(|node| node.capacity_bytes), sum(|node| node.promised_bytes))
}

/// Number of one-chunk volumes needed to reach the fill level, in addition to those in use.
///
/// # Errors
/// If the zone cannot be filled.
pub(super) fn missing(
    status: &v1::GetStatusResponse,
    percent: u8,
    in_use: u64,
) -> Result<u64, String> {
    let (capacity, promised) = room(status);
    let wanted = capacity / 100 * u64::from(percent);
    if wanted > FILLED_BYTES_MAX {
        return Err(format!("its stores hold {} GiB, too much to fill", capacity >> 30));
    }
    let taken = promised + in_use * CHUNKS_IN_USE * CHUNK_BYTES * COPIES;
    Ok(wanted.saturating_sub(taken) / (CHUNK_BYTES * COPIES))
}

/// Creates volumes. Returns, in order, each one's id or the reason for its rejection.
///
/// # Errors
/// If the undo log cannot be written.
pub(super) async fn make(
    faults: &Faults,
    wanted: Vec<VolumeSpec>,
) -> anyhow::Result<Vec<anyhow::Result<String>>> {
    let numbered: Vec<(usize, VolumeSpec)> = wanted.into_iter().enumerate().collect();
    let mut made = at_once(numbered, |(number, wanted)| make_one(faults, number, wanted)).await?;
    made.sort_by_key(|(number, _)| *number);
    Ok(made.into_iter().map(|(_, made)| made).collect())
}

/// Creates one volume, and returns its number with its id or the reason for its rejection.
async fn make_one(
    faults: &Faults,
    number: usize,
    wanted: VolumeSpec,
) -> anyhow::Result<(usize, anyhow::Result<String>)> {
    let VolumeSpec { name, zone, endpoints, chunks } = wanted;
    faults.record(|undo| undo.volume(&name))?;
    let mut api = ZoneApi::new(&zone, endpoints)?;
    let made = api.create_volume(&name, chunks * CHUNK_BYTES, CHUNK_BYTES).await;
    let id = match made.with_context(|| format!("create the volume {name}")) {
        Ok(id) => id,
        Err(error) => return Ok((number, Err(error))),
    };
    faults.record(|undo| undo.created(&name, &id))?;
    let served = api.await_volume(&id).await;
    Ok((number, served.with_context(|| format!("create the volume {name}")).map(|()| id)))
}

/// Writes all blocks of the idle volumes.
///
/// # Errors
/// If a volume cannot be written.
pub(super) async fn write_all(idle: &[IdleVolume]) -> anyhow::Result<()> {
    at_once(idle.to_vec(), write).await.map(drop)
}

async fn write(one: IdleVolume) -> anyhow::Result<()> {
    let volume = attach(&one, false).await?;
    for first in (0..CHUNK_BLOCKS).step_by(REQUEST_BLOCKS) {
        let written = volume.write(first * BLOCK_BYTES as u64, content(first, one.version));
        timeout(DONE_WITHIN, written).await?.with_context(|| format!("write {}", one.id))?;
    }
    volume.detach(DONE_WITHIN).await.with_context(|| format!("detach {}", one.id))
}

/// Reads them all back. Returns the problems of each volume with wrong content.
///
/// # Errors
/// If this process stops.
pub(super) async fn read_all(idle: &[IdleVolume]) -> anyhow::Result<Vec<String>> {
    Ok(at_once(idle.to_vec(), check).await?.into_iter().flatten().collect())
}

async fn check(one: IdleVolume) -> anyhow::Result<Option<String>> {
    let problem = match timeout(DONE_WITHIN, read(&one)).await {
        Ok(Ok(problem)) => problem,
        Ok(Err(error)) => Some(format!("{error:#}")),
        Err(_) => Some("reading it timed out".to_owned()),
    };
    Ok(problem.map(|problem| format!("volume {}: {problem}", one.id)))
}

/// Problems with the content of a volume; empty if there are none.
async fn read(one: &IdleVolume) -> anyhow::Result<Option<String>> {
    let volume = attach(one, true).await?;
    let length = u32::try_from(REQUEST_BLOCKS * BLOCK_BYTES)?;
    for first in (0..CHUNK_BLOCKS).step_by(REQUEST_BLOCKS) {
        let bytes = volume.read(first * BLOCK_BYTES as u64, length).await?;
        for (block, bytes) in (first..).zip(bytes.chunks(BLOCK_BYTES)) {
            match stamp::version_of(bytes, block) {
                Ok(version) if version == one.version => {}
                Ok(version) => return Ok(Some(format!("block {block} holds version {version}"))),
                Err(damage) => return Ok(Some(damage.to_string())),
            }
        }
    }
    Ok(None)
}

async fn attach(one: &IdleVolume, reader: bool) -> anyhow::Result<Volume> {
    let volume = Volume::attach(&one.endpoints, &one.id, client(reader)).await;
    volume.with_context(|| format!("attach the volume {}", one.id))
}

/// Content of the blocks of one request.
fn content(first: u64, version: u64) -> Bytes {
    let mut bytes = vec![0; REQUEST_BLOCKS * BLOCK_BYTES];
    for (block, place) in (first..).zip(bytes.chunks_mut(BLOCK_BYTES)) {
        stamp::fill(place, block, version);
    }
    Bytes::from(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn zone(nodes: u64, capacity_bytes: u64, promised_bytes: u64) -> v1::GetStatusResponse {
        let node = v1::Node { capacity_bytes, promised_bytes, ..Default::default() };
        v1::GetStatusResponse {
            nodes: (0..nodes).map(|_| node.clone()).collect(),
            ..Default::default()
        }
    }

    #[test]
    fn a_zone_is_filled_to_the_part_that_is_wanted() {
        let small = zone(12, 128 << 20, 0);
        let missing_there = missing(&small, 85, 12).unwrap();
        let promised = (missing_there + 12 * CHUNKS_IN_USE) * COPIES * CHUNK_BYTES;
        let full = zone(12, 128 << 20, promised / 12);
        assert!((84.0..=85.0).contains(&promised_percent(&full)), "{}", promised_percent(&full));
        assert_eq!(missing(&full, 85, 0).unwrap(), 0);
        let large = missing(&zone(4, 16 << 30, 0), 85, 12).unwrap_err();
        assert_eq!(large, "its stores hold 64 GiB, too much to fill");
        assert_eq!(promised_percent(&zone(0, 0, 0)), 0.0);
    }

    #[test]
    fn every_block_of_a_request_says_which_it_is() {
        let bytes = content(256, 9);
        for (block, bytes) in (256..).zip(bytes.chunks(BLOCK_BYTES)) {
            assert_eq!(stamp::version_of(bytes, block), Ok(9));
        }
        assert!(CHUNK_BLOCKS.is_multiple_of(REQUEST_BLOCKS as u64));
    }
}

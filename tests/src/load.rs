//! A library client that keeps many requests in flight, times each of them, and tracks the expected content of every
//! block that it has touched.
//!
//! A block holds its number and a version, so lost, stale and misplaced blocks all show. Overlapping requests must not
//! be in flight together, because their order would be unknown.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use ashlar_client::{Volume, VolumeOptions};
use futures::StreamExt;
use tokio::runtime::{Builder, Runtime};

use crate::cluster::Cluster;

/// Bytes of a block.
pub const BLOCK: u64 = 4096;
/// Bytes of the largest write, and of a slot in a store.
pub const MIB: u64 = 1 << 20;

/// A request that takes longer is considered hung, however busy the host is.
const HANG: Duration = Duration::from_secs(120);
/// Reads in flight when content is checked.
const READS: usize = 8;

/// The version of each block in one MiB; 0 stands for zeroes.
type BlockVersions = [u8; 256];

/// An attached volume.
#[derive(Debug)]
pub struct VolumeLoad {
    volume: Volume,
    runtime: Runtime,
    /// Keyed by MiB index.
    expected: Mutex<BTreeMap<u64, BlockVersions>>,
    written: AtomicU64,
}

impl VolumeLoad {
    /// Attaches a volume of the cluster.
    #[must_use]
    pub fn attach(cluster: &Cluster, volume: &str) -> Self {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let members = cluster.members();
        let attached = Volume::attach(&members, volume, VolumeOptions::default());
        let volume = runtime.block_on(attached).expect("attach the volume");
        Self { volume, runtime, expected: Mutex::default(), written: AtomicU64::new(0) }
    }

    /// Number of acknowledged writes so far.
    #[must_use]
    pub fn written(&self) -> u64 {
        self.written.load(Ordering::Relaxed)
    }

    /// Number of requests that the client has accepted but not completed.
    #[must_use]
    pub fn in_progress(&self) -> u64 {
        self.runtime.block_on(self.volume.status()).requests as u64
    }

    /// The MiB that acknowledged writes have touched.
    #[must_use]
    pub fn written_mibs(&self) -> Vec<u64> {
        self.expected.lock().unwrap().keys().copied().collect()
    }

    /// Writes a version (from 1) to whole blocks, `depth` ranges at a time; returns the time of the longest write.
    pub fn write(
        &self,
        ranges: impl Iterator<Item = Range<u64>>,
        depth: usize,
        version: u8,
    ) -> Duration {
        let write = async |range: Range<u64>| {
            let blocks = range.start / BLOCK..range.end / BLOCK;
            let mut data = Vec::with_capacity(usize::try_from(range.end - range.start).unwrap());
            blocks.clone().for_each(|block| data.extend_from_slice(&content(block, version)));
            let began = Instant::now();
            answered("write", &range, self.volume.write(range.start, data.into())).await;
            let took = began.elapsed();
            self.expect(blocks, version);
            self.written.fetch_add(1, Ordering::Relaxed);
            took
        };
        let times = futures::stream::iter(ranges).map(write).buffer_unordered(depth);
        self.runtime.block_on(times.fold(Duration::ZERO, async |longest, took| longest.max(took)))
    }

    /// Discards these MiB with one request.
    pub fn discard(&self, mibs: Range<u64>) {
        let range = mibs.start * MIB..mibs.end * MIB;
        let discard = self.volume.discard(range.start, range.end - range.start);
        self.runtime.block_on(answered("discard", &range, discard));
        self.expect_zeroes(mibs);
    }

    /// Records that these MiB were discarded after all writes to them.
    pub fn expect_zeroes(&self, mibs: Range<u64>) {
        self.expected.lock().unwrap().range_mut(mibs).for_each(|(_, versions)| versions.fill(0));
    }

    /// Reads each MiB that was ever written to, and panics unless every byte is right.
    pub fn assert_content(&self) {
        self.assert_content_of(0..u64::MAX);
    }

    /// The same for only these MiB.
    pub fn assert_content_of(&self, mibs: Range<u64>) {
        let check = async |(mib, versions): (u64, BlockVersions)| {
            let range = mib * MIB..(mib + 1) * MIB;
            let read = self.volume.read(range.start, u32::try_from(MIB).unwrap());
            let data = answered("read", &range, read).await;
            let found = data.chunks(usize::try_from(BLOCK).unwrap());
            assert_eq!(found.len(), versions.len(), "blocks in {range:?}");
            for ((block, version), found) in (range.start / BLOCK..).zip(versions).zip(found) {
                let is_right = found == content(block, version);
                assert!(is_right, "block {block} is not version {version}: {:?}", &found[..8]);
            }
        };
        let expected: Vec<_> = self
            .expected
            .lock()
            .unwrap()
            .range(mibs)
            .map(|(mib, versions)| (*mib, *versions))
            .collect();
        self.runtime.block_on(futures::stream::iter(expected).for_each_concurrent(READS, check));
    }

    fn expect(&self, blocks: Range<u64>, version: u8) {
        let mut expected = self.expected.lock().unwrap();
        for block in blocks {
            let versions = expected.entry(block * BLOCK / MIB).or_insert([0; _]);
            versions[usize::try_from(block % (MIB / BLOCK)).unwrap()] = version;
        }
    }
}

/// Each of these MiB as a whole.
pub fn whole(mibs: Range<u64>) -> impl Iterator<Item = Range<u64>> {
    mibs.map(|mib| mib * MIB..(mib + 1) * MIB)
}

/// The last block of each of these MiB.
pub fn last_blocks(mibs: impl Iterator<Item = u64>) -> impl Iterator<Item = Range<u64>> {
    mibs.map(|mib| (mib + 1) * MIB - BLOCK..(mib + 1) * MIB)
}

fn content(block: u64, version: u8) -> Vec<u8> {
    let word = if version == 0 { 0 } else { block << 8 | u64::from(version) };
    word.to_le_bytes().repeat(usize::try_from(BLOCK).unwrap() / size_of::<u64>())
}

async fn answered<T, E: std::fmt::Display>(
    what: &str,
    range: &Range<u64>,
    request: impl Future<Output = Result<T, E>>,
) -> T {
    let answer = tokio::time::timeout(HANG, request).await;
    let answer = answer.unwrap_or_else(|_| panic!("the {what} of {range:?} hangs"));
    answer.unwrap_or_else(|error| panic!("the {what} of {range:?}: {error}"))
}

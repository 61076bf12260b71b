//! Bit flips at rest under running nodes: each is detected by a read or within one scrub cycle, repaired, and never
//! served. In the end all replicas are equal and correct, and none is suspect.
//!
//! Sixteen flips; a thousand with `ASHLAR_NIGHTLY` set.
#![allow(clippy::cast_possible_truncation, reason = "small numbers")]

use crate::wait::{TIMEOUT, until};
use crate::zone::scripted_client::filled;
use crate::zone::{BLOCKS, Zone, chunk};
use ashlar_env::rng::{Rng, SeededRng};
use ashlar_node::store::{OpenedStore, Owner, ReadRequest, Store, StoreEvent, StoreOptions};
use ashlar_types::{BLOCK_SIZE, BlockData, BlockRange, NodeId};
use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::channel;

/// A one-second scrub cycle, at a rate that needs only a small part of that second.
const SCRUB: &str = "scrub_cycle_seconds = 1\nscrub_bytes_per_second = 67108864";

/// Blocks with content: some of each slot, so that there are holes too.
fn written(block: u32) -> bool {
    block % 7 != 3
}

fn mark(block: u32) -> u8 {
    (block % 251) as u8 + 1
}

fn flips() -> u64 {
    ashlar_tests::sized(16, 1_000)
}

fn open(folder: &Path, name: &str) -> File {
    OpenOptions::new().read(true).write(true).open(folder.join(name)).unwrap()
}

fn byte(file: &File, at: u64) -> u8 {
    let mut byte = [0];
    file.read_exact_at(&mut byte, at).unwrap();
    byte[0]
}

/// Number of the last complete checkpoint, from the newer superblock; 0 while both are being written.
fn checkpoint(folder: &Path) -> u64 {
    let file = open(folder, "super");
    let copy = |at: u64| {
        let mut page = vec![0; 4096];
        file.read_exact_at(&mut page, at).unwrap();
        let stored = u32::from_le_bytes(page[8..12].try_into().unwrap());
        page[8..12].fill(0);
        let number = u64::from_le_bytes(page[88..96].try_into().unwrap());
        if crc32c::crc32c(&page) == stored { number } else { 0 }
    };
    copy(0).max(copy(4096))
}

/// Two verifications of each of these stores have completed since, so any earlier damage was seen.
fn wait_verified(folders: &[PathBuf]) {
    let last = |folder: &PathBuf| {
        until("a superblock", || Some(checkpoint(folder)).filter(|number| *number > 0))
    };
    let before: Vec<u64> = folders.iter().map(last).collect();
    for (folder, before) in folders.iter().zip(before) {
        until("two checkpoints", || (checkpoint(folder) >= before + 2).then_some(()));
    }
}

/// Offsets in the data file that hold blocks, and their content.
fn live_blocks(folder: &Path) -> Vec<u64> {
    let file = open(folder, "data");
    let blocks = file.metadata().unwrap().len() / BLOCK_SIZE as u64;
    let mut found = Vec::new();
    let mut block = vec![0; BLOCK_SIZE];
    for nth in 0..blocks.min(u64::from(BLOCKS)) {
        file.read_exact_at(&mut block, nth * BLOCK_SIZE as u64).unwrap();
        if block[0] != 0 {
            found.push(nth * BLOCK_SIZE as u64);
        }
    }
    found
}

fn serving() -> Zone {
    let zone = Zone::under_script_with(3, SCRUB);
    zone.configure(&zone.in_sync(0, 1, &[1, 2, 3]));
    let mut client = zone.client(1);
    for block in (0..BLOCKS).filter(|block| written(*block)) {
        client.must_write(1, filled(block, 1, mark(block)));
    }
    wait_verified(&[1, 2, 3].map(|node| zone.store(node)));
    zone
}

/// The content of a stopped node's disk.
fn read_offline(folder: &Path, node: u32) -> (bool, BTreeMap<u32, u8>) {
    let (tx, events) = channel();
    let owner = Owner { zone: "t".parse().unwrap(), node: NodeId(node) };
    let sink = Arc::new(move |event| drop(tx.send(event)));
    let options = StoreOptions { journal_bytes: 16 << 20, ..StoreOptions::default() };
    let mut rng = SeededRng::new(1);
    let OpenedStore { store, state, .. } =
        Store::open_folder(folder, options, owner, &mut rng, sink).unwrap();
    let suspect = state.has_gaps() || state.iter().any(|(_, replica)| replica.suspect);
    let mut content = BTreeMap::new();
    for first in (0..BLOCKS).step_by(64) {
        let range = BlockRange::new(first, 64);
        let mut done =
            store.read(vec![ReadRequest { ticket: 1, chunk: chunk(0), range, status_only: false }]);
        while done.is_empty() {
            if let StoreEvent::Read(read) = events.recv_timeout(TIMEOUT).unwrap() {
                done = read;
            }
        }
        let data: BlockData = done.remove(0).result.unwrap();
        for (block, bytes) in data.iter() {
            if let Some((_, bytes)) = bytes {
                content.insert(block, bytes[0]);
            }
        }
    }
    (suspect, content)
}

fn check(zone: &Zone) {
    for node in 1..=3 {
        zone.stop_node(node);
    }
    for node in 1..=3 {
        let (suspect, content) = read_offline(&zone.store(node), node);
        assert!(!suspect, "node {node} does not believe its store");
        for block in 0..BLOCKS {
            let expected = written(block).then(|| mark(block));
            assert_eq!(content.get(&block).copied(), expected, "node {node}, block {block}");
        }
    }
}

#[test]
#[ignore = "slow"]
fn every_bit_that_flips_in_one_replica_is_found_and_repaired() {
    let zone = serving();
    let mut rng = SeededRng::system();
    let mut client = zone.client(1);
    // A handful at a time in one node, the primary or a secondary.
    for round in 0..flips().div_ceil(8) {
        let folder = zone.store(1 + (round % 3) as u32);
        let data = open(&folder, "data");
        let live = live_blocks(&folder);
        let mut flipped = BTreeMap::new();
        while flipped.len() < 8 {
            let at = live[rng.below(live.len() as u64) as usize] + rng.below(4096);
            let was = byte(&data, at);
            data.write_all_at(&[was ^ (1 << rng.below(8))], at).unwrap();
            flipped.entry(at).or_insert(was);
        }
        // A concurrent read never returns a wrong byte.
        let block = rng.below(u64::from(BLOCKS)) as u32;
        let expected = if written(block) { mark(block) } else { 0 };
        assert_eq!(client.must_read(1, BlockRange::new(block, 1)), [expected]);
        for (at, was) in flipped {
            until("a repaired byte", || (byte(&data, at) == was).then_some(()));
        }
    }
    check(&zone);
}

#[test]
#[ignore = "slow"]
fn what_a_store_keeps_for_itself_is_written_anew_when_it_rots() {
    let zone = serving();
    let mut rng = SeededRng::system();
    for _ in 0..flips() / 8 {
        let folder = zone.store(1 + rng.below(3) as u32);
        // Map pages of the slots in use, both superblocks, the journal's first megabytes.
        let (name, size) = match rng.below(3) {
            0 => ("map", 4 * 2 * 4096),
            1 => ("super", 2 * 4096),
            _ => ("journal", 4 << 20),
        };
        let file = open(&folder, name);
        let at = rng.below(size);
        file.write_all_at(&[byte(&file, at) ^ (1 << rng.below(8))], at).unwrap();
        wait_verified(&[folder]);
    }
    check(&zone);
}

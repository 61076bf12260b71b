//! A node's store.

use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::channel;

use ashlar_env::disk::{Disk, EngineChoice};
use ashlar_env::rng::SeededRng;
use ashlar_node::store::{
    Events, OpenedStore, Owner, ReadRequest, Store, StoreEvent, StoreOptions,
};
use ashlar_node_core::record::{JournalSeq, Record};
use ashlar_types::{
    BLOCK_SIZE, BlockChecksums, BlockData, BlockRange, ChunkId, ChunkIndex, NodeId, VolumeId,
};

use super::{TIMEOUT, acknowledge, check, controls, sized};

/// Blocks that the store's writer cycles through.
const BLOCKS: u64 = 1500;

/// Blocks in its large writes, which bypass the journal; every fourth write is large.
const LARGE_BLOCKS: u32 = 64;

#[test]
fn the_store_keeps_what_was_reported_durable() {
    check("store", sized(10, 750));
}

fn open_store(disk: Arc<dyn Disk>, events: Events) -> Result<OpenedStore, String> {
    let owner = Owner { zone: "a".parse().unwrap(), node: NodeId(1) };
    let options = StoreOptions {
        journal_bytes: 16 << 20,
        capacity_bytes: 32 << 20,
        engine: EngineChoice::Auto,
        ..StoreOptions::default()
    };
    let mut rng = SeededRng::new(1);
    Store::open(disk, options, owner, &mut rng, events).map_err(|error| error.to_string())
}

fn chunk() -> ChunkId {
    let volume = VolumeId { zone: "a".parse().unwrap(), uuid: 1 };
    ChunkId { volume, index: ChunkIndex(0) }
}

/// Which blocks write `n` goes to.
fn range_of(n: u64) -> BlockRange {
    let block = u32::try_from(n * 7919 % BLOCKS).unwrap();
    if n.is_multiple_of(4) {
        BlockRange::new(block / 32 * 32, LARGE_BLOCKS)
    } else {
        BlockRange::new(block, 1)
    }
}

fn covers(n: u64, block: u32) -> bool {
    range_of(n).blocks().any(|b| b == block)
}

pub(super) fn write_store(subject: &str, folder: &Path) {
    let (tx, events) = channel();
    let sink: Events = Arc::new(move |event| drop(tx.send(event)));
    let opened = open_store(controls::store_disk(subject, folder), sink).unwrap();
    if controls::leaves_out_a_sync(subject) {
        controls::settle(folder);
    }
    let (mut n, mut durable) = (0u64, 0);
    loop {
        let mut records = Vec::new();
        while n < durable + 8 {
            n += 1;
            let mut bytes = n.to_le_bytes().to_vec();
            bytes.resize(BLOCK_SIZE, 7);
            let range = range_of(n);
            let count = range.blocks().count();
            let sums = BlockChecksums::Full(vec![crc32c::crc32c(&bytes); count].into());
            let bytes = bytes.repeat(count);
            let data = BlockData { range, sums, data: bytes.into() };
            records.push((JournalSeq(n), Record::Fill { chunk: chunk(), data }));
        }
        // The data file grows at the first write.
        while let Err(full) = opened.store.append(&mut records) {
            assert_eq!(full, ashlar_node::store::NoSpace::Soon);
            std::thread::yield_now();
        }
        match events.recv().unwrap() {
            StoreEvent::Durable(seq) => {
                durable = seq.0;
                acknowledge(durable);
            }
            StoreEvent::Failed(e) => panic!("{e}"),
            StoreEvent::Read(_) | StoreEvent::Space(_) => {}
        }
    }
}

pub(super) fn find_in_store(folder: &Path, acknowledged: u64) -> Result<(), String> {
    let (tx, events) = channel();
    let sink: Events = Arc::new(move |event| drop(tx.send(event)));
    let opened = open_store(controls::store_disk("store", folder), sink)?;
    let mut all = Vec::new();
    for block in 0..u32::try_from(BLOCKS).unwrap() {
        let range = BlockRange::new(block, 1);
        let request = ReadRequest { ticket: 1, chunk: chunk(), range, status_only: false };
        let mut done = opened.store.read(vec![request]);
        while done.is_empty() {
            if let StoreEvent::Read(read) = events.recv_timeout(TIMEOUT).unwrap() {
                done = read;
            }
        }
        let data = done.remove(0).result.map_err(|e| e.to_string())?.data;
        let found = data.first_chunk().map_or(0, |n| u64::from_le_bytes(*n));
        let expected = (1..=acknowledged).rev().find(|n| covers(*n, block)).unwrap_or(0);
        let fits = found == expected || (found > acknowledged && covers(found, block));
        if !fits {
            return Err(format!("block {block} has write {found}, not {expected} or later"));
        }
        all.push((block, found));
    }
    // Writes are atomic, even unacknowledged ones: if one block of a write is there, all others are too, or were
    // overwritten later.
    let newest = all.iter().map(|(_, found)| *found).max().unwrap_or(0);
    let torn = all.iter().find(|(block, found)| {
        (found + 1..=newest).any(|n| covers(n, *block) && all.iter().any(|(_, f)| *f == n))
    });
    match torn {
        Some((block, found)) => {
            Err(format!("block {block} has {found}, others a later write of it"))
        }
        None => Ok(()),
    }
}

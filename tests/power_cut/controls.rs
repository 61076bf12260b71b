//! Negative controls: writers that skip one sync, or a wrapper. Each must lose acknowledged data; otherwise the harness
//! proves nothing about that sync.
//!
//! Their files use the page cache, as on a file system that refuses O_DIRECT, because direct writes reach the image at
//! once, synced or not. With all its syncs, the same store must lose nothing in this mode either.

use super::log::open_log_on;
use super::{TIMEOUT, acknowledge, check, checked, sized, value};
use ashlar_env::disk::{Disk, RealDisk, Unsynced};
use ashlar_env::rng::SeededRng;
use ashlar_log::Log;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::channel;

/// Cuts within which a missing sync must show. Nearly all show at the first cut; a sync that matters only at
/// checkpoints needs a cut after one.
const CUTS_MAX: usize = 12;

/// Cuts power until something is lost.
fn must_lose(subject: &str) {
    must_lose_within(subject, CUTS_MAX);
}

fn must_lose_within(subject: &str, cuts: usize) {
    let mut rng = SeededRng::system();
    for cut in 0..cuts {
        let Some(outcome) = checked(subject, cut, &mut rng) else { return };
        if let Err(lost) = outcome {
            eprintln!("as it must, at cut {}: {lost}", cut + 1);
            return;
        }
    }
    panic!("{subject}: {cuts} cuts, and nothing is lost");
}

#[test]
fn the_store_keeps_as_much_through_the_page_cache() {
    check("store through the page cache", sized(4, 30));
}

#[test]
fn a_store_without_the_sync_of_its_journal_loses_something() {
    must_lose("store without journal");
}

#[test]
fn a_store_without_the_sync_of_its_data_loses_something() {
    must_lose("store without data");
}

#[test]
fn a_store_without_the_sync_of_its_summaries_loses_something() {
    must_lose("store without summary");
}

#[test]
fn a_store_without_the_sync_of_its_table_loses_something() {
    must_lose("store without table");
}

#[test]
fn a_store_without_the_sync_of_its_superblock_loses_something() {
    must_lose("store without super");
}

#[test]
fn a_log_without_the_sync_of_its_segments_loses_something() {
    must_lose("log without a sync");
}

#[test]
fn a_member_whose_log_goes_through_the_page_cache_keeps_as_much() {
    check("member through the page cache", 6);
}

#[test]
fn a_member_without_the_sync_of_its_log_loses_something() {
    must_lose_within("member without log", 6);
}

#[test]
fn sled_as_it_is_loses_something() {
    must_lose("sled as it is");
}

/// The disk that a store's writer works on.
pub(super) fn store_disk(subject: &str, folder: &Path) -> Arc<dyn Disk> {
    let disk = Arc::new(RealDisk::open(&folder.join("store")).unwrap());
    match subject {
        "store" => disk,
        "store through the page cache" => Arc::new(Unsynced::none(disk)),
        without => Arc::new(Unsynced::files(disk, without.strip_prefix("store without ").unwrap())),
    }
}

pub(super) fn leaves_out_a_sync(subject: &str) -> bool {
    subject.starts_with("store without ")
}

/// Makes everything so far durable: the test is about losing writes, not the creation of files.
pub(super) fn settle(folder: &Path) {
    nix::unistd::syncfs(std::fs::File::open(folder).unwrap()).unwrap();
}

pub(super) fn open_unsynced_log(folder: &Path) -> Log {
    let disk = Arc::new(RealDisk::open(&folder.join("log")).unwrap());
    let log = open_log_on(Arc::new(Unsynced::files(disk, ""))).unwrap();
    settle(folder);
    log
}

fn open_raw_sled(folder: &Path) -> sled::Db {
    sled::Config::new().path(folder.join("meta")).flush_every_ms(None).open().unwrap()
}

/// Writes like the metadata store but without its extra syncs, trusting sled's own flush.
pub(super) fn write_raw_sled(folder: &Path) {
    let db = open_raw_sled(folder);
    settle(folder);
    for n in 1..u64::MAX {
        db.insert(format!("key {n:08}"), value(n)).unwrap();
        db.flush().unwrap();
        acknowledge(n);
    }
}

pub(super) fn find_in_raw_sled(folder: &Path, acknowledged: u64) -> Result<(), String> {
    // Damaged files make sled panic or hang.
    let (tx, found) = channel();
    let folder = folder.to_owned();
    std::thread::spawn(move || {
        let db = open_raw_sled(&folder);
        let missing = (1..=acknowledged)
            .find(|n| db.get(format!("key {n:08}")).unwrap().as_deref() != Some(&value(*n)[..]));
        tx.send(missing).unwrap();
    });
    match found.recv_timeout(TIMEOUT) {
        Ok(None) => Ok(()),
        Ok(Some(n)) => Err(format!("key {n} of {acknowledged} is missing")),
        Err(ended) => Err(format!("sled cannot open what it has flushed: {ended}")),
    }
}

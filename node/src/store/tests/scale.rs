//! Memory, start and writes of large stores, at two sizes ten times apart.
//!
//! A sparse file stands in for the data, so each block is zeros. Everything else is real. Adjacent slots belong to
//! different chunks, and each has a hole, which is the costliest case.

use ashlar_env::disk::RealDisk;
use ashlar_env::rng::Rng;

use super::super::apply::write_superblock;
use super::super::journal_bypass::Bits;
use super::super::map::SlotChange;
use super::super::plan::SlotWork;
use super::super::table::SegmentSize;
use super::*;

fn open_in(disk: &Arc<dyn Disk>, slots: u32) -> Rig {
    let options = StoreOptions {
        capacity_bytes: u64::from(slots) << 20,
        journal_bytes: 64 << 20,
        engine: EngineChoice::Inline,
        allows_table: false,
        ..StoreOptions::default()
    };
    let (reporter, mut rng) = (Reporter(Arc::new(drop)), SeededRng::new(1));
    let parts = open::open(disk, &options, owner(), &mut rng, &reporter).unwrap();
    Rig { parts, events: Arc::default(), next: 1, waiting: None, publishing: None }
}

/// A number from a file of `/proc`.
fn counter(file: &str, name: &str) -> u64 {
    let text = std::fs::read_to_string(format!("/proc/{file}")).unwrap();
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next());
    value.unwrap().parse().unwrap()
}

fn memory() -> u64 {
    ashlar_env::memory::release_free_pages();
    counter("self/status", "RssAnon:") << 10
}

/// Fills a store, then overwrites random blocks for more than a round. Only the table's part of the checkpoints runs.
fn make_full(disk: &Arc<dyn Disk>, slots: u32, below: &mut impl FnMut(u32) -> u32) {
    let mut rig = open_in(disk, slots);
    let shared = rig.parts.shared.clone();
    shared.data.truncate(u64::from(slots + 256) << 20).unwrap();
    shared.lock().table.size = SegmentSize::MAX;
    rig.convert().unwrap();
    shared.lock().map.set_grown(slots);
    let (applier, sums) = (&mut rig.parts.applier, [crc32c::crc32c(&[0; BLOCK_SIZE]); 255]);
    let mut apply = |writes: BTreeMap<u32, BlockRange>| {
        let work = writes.into_iter().map(|(slot, range)| {
            let part = (chunk(slot % (slots / 1024)), slot / (slots / 1024));
            let before = shared.lock().map.content(slot).map_or(Bits::default(), |(_, bits)| bits);
            let mut change = SlotChange::new(part, slot, before);
            change.put(range, sums[..range.count as usize].into());
            SlotWork { change, writes: Vec::new() }
        });
        let (work, sb) = (work.collect::<Vec<_>>(), &mut applier.superblock);
        sb.slots_used = shared.lock().map.used();
        let table = applier.table.as_mut().unwrap();
        sb.table = table.write(&shared, (sb.store, sb.slots_used), &work, &|_, _| ()).unwrap();
        work.iter().for_each(|work| assert!(!shared.lock().map.install(&work.change)));
    };
    for _ in 0..slots / 1024 {
        let take = |_| (shared.lock().map.take((chunk(0), 0)).unwrap(), BlockRange::new(0, 255));
        apply((0..1024).map(take).collect());
    }
    for _ in 0..slots / 1024 {
        apply((0..6_000).map(|_| (below(slots), BlockRange::new(below(255), 1))).collect());
    }
    write_superblock(&*applier.super_file, &applier.superblock).unwrap();
}

/// The bytes that a start reads, and the memory with a full cache.
fn measure(gibibytes: u32) -> [u64; 2] {
    let (slots, folder, mut rng) =
        (gibibytes << 10, tempfile::tempdir().unwrap(), SeededRng::new(1));
    let mut below = |end: u32| u32::try_from(rng.below(end.into())).unwrap();
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::open(folder.path()).unwrap());
    let io = |name| counter("thread-self/io", name);
    let empty = memory();
    make_full(&disk, slots, &mut below);
    let (before, began) = (io("rchar:"), std::time::Instant::now());
    let mut rig = open_in(&disk, slots);
    let (read, took, cold) =
        (io("rchar:") - before, began.elapsed(), memory().saturating_sub(empty));
    let mut any = || (below(gibibytes), below(1024) * 256 + below(255));
    for (n, block) in (0..slots / 16).map(|_| any()) {
        assert_eq!(rig.read(n, block, 1).unwrap().data_blocks(), 1);
    }
    let (warm, before) = (memory().saturating_sub(empty), io("syscw:"));
    for _ in 0..400 {
        rig.append([(); 32].map(|()| any()).map(|(n, block)| fill(n, block, 1, 2))).unwrap();
        rig.settle().unwrap();
    }
    rig.checkpoint().unwrap();
    let writes = 3 * (io("syscw:") - before) * 100 / (400 * 32);
    println!(
        "{gibibytes} GiB: a start reads {} MiB in {took:.2?}; memory {} MiB, with a full cache {} MiB; {writes} disk \
         writes for 100 writes to three replicas",
        read >> 20,
        cold >> 20,
        warm >> 20
    );
    assert!((300..=350).contains(&writes));
    [read, warm]
}

#[test]
#[ignore = "slow"]
fn a_tebibyte_takes_256_mebibytes_of_memory_and_200_at_a_start() {
    // It counts the memory of its process.
    if std::env::args().all(|argument| argument != "--exact") {
        let mut alone = std::process::Command::new(std::env::current_exe().unwrap());
        alone.args(["--exact", "--ignored", "--nocapture"]).args(std::thread::current().name());
        return assert!(alone.status().unwrap().success());
    }
    let ([small_read, small_memory], [read, memory]) = (measure(200), measure(2_000));
    let per_tebibyte = |small: u64, large: u64| ((large - small) * 1024 / 1_800) >> 20;
    assert!(per_tebibyte(small_read, read) <= 200);
    assert!(per_tebibyte(small_memory, memory) <= 256);
}

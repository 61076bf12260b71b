//! The conversion to the checksum table. `points.rs` cuts the power during it, under writes.

use ashlar_env::disk::mem::FaultOn;

use super::stored::version;
use super::*;

type Rig = RigOf<false>;

const OLD: [&str; 4] = ["data", "journal", "map", "super"];
const NEW: [&str; 6] = ["data", "journal", "summary-0", "summary-1", "super", "table"];

#[test]
fn a_store_converts_itself_only_when_allowed_in_steps_and_without_touching_its_data() {
    let disk = MemDisk::new();
    let mut rig = Rig::with_twelve_slots(&disk);
    assert_eq!((rig.tend_table(), version(&disk)), (Ok(false), 4));
    assert_eq!(disk.list().unwrap(), OLD);
    [FaultOn::Read, FaultOn::Write].into_iter().for_each(|on| disk.fail(on, "data", 0, libc::EIO));
    rig.parts.shared.lock().allow_table();
    let mut steps = Vec::new();
    while rig.tend_table().unwrap() {
        steps.push((rig.parts.shared.lock().table_status().percent.unwrap(), version(&disk)));
    }
    assert_eq!(steps, [(20, 4), (40, 4), (100, 6)]);
    assert_eq!(disk.list().unwrap(), NEW);
    for copy in 0..2 {
        let disk = disk.fork();
        disk.flip("super", copy * 4096 + 60).unwrap();
        assert_eq!(Rig::open(&disk).blocks().unwrap().len(), 12, "a superblock needs the map");
    }
}

#[test]
fn an_interrupted_conversion_is_completed_after_the_next_start() {
    for stop in 1.. {
        let disk = MemDisk::new();
        let mut rig = Rig::with_twelve_slots(&disk);
        disk.stop_after(stop);
        let is_done = rig.convert().is_ok();
        disk.crash(&mut SeededRng::new(stop));
        Rig::open(&disk).convert().unwrap();
        assert_eq!(disk.list().unwrap(), NEW, "change {stop}");
        assert_eq!(Rig::open(&disk).blocks().unwrap().len(), 12, "change {stop}");
        if is_done {
            return assert!(stop > 20, "only {stop} changes");
        }
    }
}

#[test]
fn a_store_without_room_stays_as_it_is_until_there_is_some() {
    let disk = MemDisk::new();
    let mut rig = Rig::with_twelve_slots(&disk);
    // The table fits, but not its summaries.
    disk.set_capacity(Some(table::size_of_files(&disk) + (160 << 10)));
    rig.convert().unwrap();
    let awaited = rig.parts.shared.lock().table_status().awaited_bytes;
    assert_eq!(disk.list().unwrap(), OLD);
    rig.append([fill(0, 1, 1, 2)]).unwrap();
    rig.checkpoint().unwrap();
    assert_eq!(version(&disk), 4);
    disk.set_capacity(Some(table::size_of_files(&disk) + awaited));
    rig.convert().unwrap();
    assert_eq!((version(&disk), Rig::open(&disk).blocks().unwrap().len()), (6, 13));
}

//! Stores written by earlier versions, byte for byte: they are opened, written to, and opened
//! again.
//!
//! `stored/version-N.zst` contains the files of a store after [`applied`], a checkpoint and
//! [`journalled`], written by the code of that version. For each file: the length of its name (1
//! byte), the name, its size (8 bytes), the number of its non-zero pages (4 bytes), and those
//! pages, each preceded by its offset (8 bytes). Numbers are little-endian, and everything is
//! compressed with zstd. Supported versions stay in this list, and every new one is added. Versions
//! 4 and 5 are both written: 5 if the state of the replicas has outgrown the journal. Each exists
//! without and with tags in its groups. Version 6 has the checksum table.

use super::super::format::{Superblock, VERSION, VERSION_DEFAULT, VERSION_OUTGROWN};
use super::*;
use ashlar_env::disk::{Disk, DiskOpenOptions};

const PAGE: usize = 4096;

const STORED: [(u32, &[u8]); 5] = [
    (4, include_bytes!("stored/version-4.zst")),
    (5, include_bytes!("stored/version-5.zst")),
    (4, include_bytes!("stored/version-4-tagged.zst")),
    (5, include_bytes!("stored/version-5-tagged.zst")),
    (6, include_bytes!("stored/version-6.zst")),
];

fn applied() -> Vec<Record> {
    vec![
        adopt(0, 1, 1),
        adopt(1, 1, 2),
        adopt(2, 2, 3),
        fill(0, 0, 3, 1),
        fill(0, 300, 2, 2),
        fill(1, 5, 4, 3),
        zero(0, 1, 1),
        fill(2, 0, 1, 4),
        Record::Erase { chunk: chunk(2) },
    ]
}

fn journalled() -> Vec<Record> {
    vec![fill(0, 2, 2, 5), fill(1, 700, 1, 6), zero(1, 6, 1), adopt(0, 3, 1), fill(1, 256, 40, 7)]
}

fn expected() -> Model {
    let mut model = Model::default();
    applied().iter().chain(&journalled()).for_each(|record| model.apply(record));
    model
}

/// Takes this many bytes from the front.
fn taken<const N: usize>(from: &mut &[u8]) -> [u8; N] {
    let (front, rest) = from.split_first_chunk().unwrap();
    *from = rest;
    *front
}

pub(super) fn disk_of(packed: &[u8]) -> MemDisk {
    let bytes = zstd::decode_all(packed).unwrap();
    let (disk, mut left) = (MemDisk::new(), bytes.as_slice());
    while !left.is_empty() {
        let [length] = taken::<1>(&mut left);
        let (name, rest) = left.split_at(usize::from(length));
        left = rest;
        let file = disk.open(std::str::from_utf8(name).unwrap(), DiskOpenOptions::CREATE).unwrap();
        file.truncate(u64::from_le_bytes(taken(&mut left))).unwrap();
        for _ in 0..u32::from_le_bytes(taken(&mut left)) {
            let at = u64::from_le_bytes(taken(&mut left));
            file.write_at(&taken::<PAGE>(&mut left), at).unwrap();
        }
        file.sync_data().unwrap();
    }
    disk.sync_dir().unwrap();
    disk
}

/// The version in the superblock of a store.
pub(super) fn version(disk: &MemDisk) -> u32 {
    let newest = |at| {
        let mut page = vec![0; PAGE];
        disk.open("super", DiskOpenOptions::EXISTING).unwrap().read_at(&mut page, at).unwrap();
        Superblock::decode(&page).ok().map(|block| (block.sequence, page))
    };
    let pages = [newest(0), newest(PAGE as u64)];
    let (_, page) = pages.into_iter().flatten().max_by_key(|(sequence, _)| *sequence).unwrap();
    u32::from_le_bytes(*page[12..].first_chunk().unwrap())
}

#[test]
fn stores_of_all_versions_are_read_and_written_on() {
    for (number, packed) in STORED {
        let disk = disk_of(packed);
        assert_eq!(version(&disk), number);
        let mut rig = Rig::open(&disk);
        let mut model = expected();
        assert!(rig.parts.state.iter().eq(model.state.iter()), "version {number}");
        let erased = rig.parts.state.erased().count();
        assert_eq!(erased, 1, "version {number}");
        assert_eq!(rig.blocks().unwrap(), model.blocks, "version {number}");
        rig.check_slots();
        for record in [fill(0, 301, 1, 8), zero(1, 256, 20), fill(1, 9, 1, 9)] {
            model.apply(&record);
            rig.append([record]).unwrap();
        }
        rig.checkpoint().unwrap();
        drop(rig);
        let mut rig = Rig::open(&disk);
        assert!(rig.parts.state.iter().eq(model.state.iter()), "version {number}, written on");
        assert_eq!(rig.blocks().unwrap(), model.blocks, "version {number}, written on");
        assert_eq!(version(&disk), if number == VERSION { VERSION } else { VERSION_DEFAULT });
        rig.convert().unwrap();
        assert_eq!(Rig::open(&disk).blocks().unwrap(), model.blocks, "version {number}, converted");
        assert_eq!(version(&disk), VERSION);
    }
}

/// Writes the files of the current versions to the folder `$ASHLAR_STORED`, uncompressed, for use
/// when they have become old ones, and compares them with the saved ones: later releases must be
/// able to read what this one writes.
#[test]
fn todays_versions_are_kept() {
    for number in [VERSION_DEFAULT, VERSION_OUTGROWN, VERSION] {
        let disk = MemDisk::new();
        let journal_bytes = if number == VERSION { 1 << 20 } else { SMALL.journal_bytes };
        let mut rig =
            RigOf::<false>::try_open(&disk, &StoreOptions { journal_bytes, ..SMALL }).unwrap();
        if number == VERSION_OUTGROWN {
            rig.outgrow_at(0);
        }
        if number == VERSION {
            // Segments of the real size, and summaries with every kind of entry.
            rig.parts.shared.lock().table.size = super::super::table::SegmentSize::MAX;
            rig.convert().unwrap();
            rig.append([adopt(0, 1, 1), adopt(1, 1, 2), fill(0, 0, 2, 9)]).unwrap();
            for first in (0..256).step_by(8) {
                rig.append([fill(2, first, 8, 9)]).unwrap();
                rig.settle().unwrap();
            }
            rig.checkpoint().unwrap();
        }
        rig.append(applied()).unwrap();
        rig.checkpoint().unwrap();
        rig.append(journalled()).unwrap();
        rig.settle().unwrap();
        drop(rig);
        let bytes = packed(&disk);
        if let Some(folder) = std::env::var_os("ASHLAR_STORED") {
            let path = std::path::Path::new(&folder).join(format!("version-{number}"));
            std::fs::write(path, &bytes).unwrap();
        }
        let kept = STORED.iter().rfind(|(stored, _)| *stored == number);
        let (_, kept) = kept.expect("a saved store of the current version");
        assert!(
            packed(&disk_of(kept)) == bytes,
            "the bytes of version {number} have changed: raise the version, or save the new bytes \
             if the format is the same"
        );
    }
}

fn packed(disk: &MemDisk) -> Vec<u8> {
    let mut out = Vec::new();
    for name in disk.list().unwrap() {
        let file = disk.open(&name, DiskOpenOptions::EXISTING).unwrap();
        let size = file.size().unwrap();
        let mut pages = Vec::new();
        for at in (0..size).step_by(PAGE) {
            let mut page = vec![0; PAGE];
            file.read_at(&mut page, at).unwrap();
            if page.iter().any(|byte| *byte != 0) {
                pages.push((at, page));
            }
        }
        out.push(u8::try_from(name.len()).unwrap());
        out.extend(name.bytes());
        out.extend(size.to_le_bytes());
        out.extend(u32::try_from(pages.len()).unwrap().to_le_bytes());
        for (at, page) in pages {
            out.extend(at.to_le_bytes());
            out.extend(page);
        }
    }
    out
}

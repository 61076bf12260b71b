//! Tables as partitioning programs write them, and broken ones.

use super::*;

const MIB: u64 = 1 << 20;

fn disk(size_bytes: u64, parts: &[(u64, Vec<u8>)]) -> io::Result<Vec<Partition>> {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("disk");
    let file = File::create(&path).unwrap();
    file.set_len(size_bytes).unwrap();
    for (at, bytes) in parts {
        file.write_all_at(bytes, *at).unwrap();
    }
    read(&path)
}

/// A sector with a table of type, start and length.
fn mbr(entries: &[(u8, u32, u32)]) -> Vec<u8> {
    let mut sector = vec![0; 512];
    for (entry, (kind, start, len)) in sector[446..].as_chunks_mut::<16>().0.iter_mut().zip(entries)
    {
        entry[4] = *kind;
        entry[8..12].copy_from_slice(&start.to_le_bytes());
        entry[12..16].copy_from_slice(&len.to_le_bytes());
    }
    sector[510..].copy_from_slice(b"\x55\xaa");
    sector
}

fn gpt_header(table: u64, count: u32, entry_bytes: u32) -> Vec<u8> {
    let mut header = vec![0; 512];
    header[..8].copy_from_slice(b"EFI PART");
    header[72..80].copy_from_slice(&table.to_le_bytes());
    header[80..84].copy_from_slice(&count.to_le_bytes());
    header[84..88].copy_from_slice(&entry_bytes.to_le_bytes());
    header
}

fn gpt_entry(kind: &str, first: u64, last: u64) -> Vec<u8> {
    let mut entry = vec![0; 128];
    entry[..16].copy_from_slice(&kind.parse::<Uuid>().unwrap().to_bytes_le());
    entry[32..40].copy_from_slice(&first.to_le_bytes());
    entry[40..48].copy_from_slice(&last.to_le_bytes());
    entry
}

const LINUX: &str = "0fc63daf-8483-4772-8e79-3d69d8477de4";
const EFI: &str = "c12a7328-f81f-11d2-ba4b-00a0c93ec93b";

#[test]
fn partitions_of_a_gpt_are_found_with_both_sizes_of_sectors() {
    for sector in [512, 4096] {
        let (first, second) = (MIB / sector, 3 * MIB / sector);
        let third = gpt_entry(LINUX, second, 8 * MIB / sector - 1);
        let parts = [
            (0, mbr(&[(PROTECTIVE, 1, u32::MAX)])),
            (sector, gpt_header(2, 128, 128)),
            (2 * sector, gpt_entry(EFI, first, second - 1)),
            // The second entry is empty: numbers are those of the entries.
            (2 * sector + 256, third),
        ];
        let found = disk(9 * MIB, &parts).unwrap();
        let places: Vec<_> =
            found.iter().map(|part| (part.number, part.start_bytes, part.size_bytes)).collect();
        assert_eq!(places, [(1, MIB, 2 * MIB), (3, 3 * MIB, 5 * MIB)]);
        assert_eq!(list(&found), "1: 2 MiB, EFI system; 3: 5 MiB, Linux");
    }
}

#[test]
fn partitions_of_an_mbr_are_found_with_logical_ones() {
    let parts = [
        (0, mbr(&[(0x83, 63, 1985), (0, 0, 0), (0x0f, 4096, 8192)])),
        (4096 * 512, mbr(&[(0x83, 2048, 1024), (0x05, 4096, 2048)])),
        (8192 * 512, mbr(&[(0x42, 1, 1024)])),
    ];
    let found = disk(9 * MIB, &parts).unwrap();
    let places: Vec<_> = found.iter().map(|part| (part.number, part.start_bytes / 512)).collect();
    assert_eq!(places, [(1, 63), (5, 6144), (6, 8193)]);
    assert_eq!(list(&found), "1: 992 KiB, Linux; 5: 512 KiB, Linux; 6: 512 KiB, type 0x42");
}

#[test]
fn broken_tables_end_the_search() {
    let circle = [(0, mbr(&[(0x05, 8, 100)])), (8 * 512, mbr(&[(0x83, 1, 1), (0x05, 0, 100)]))];
    assert_eq!(disk(MIB, &circle).unwrap().len(), LOGICAL_MAX);
    let far = [(0, mbr(&[(0x83, u32::MAX, u32::MAX), (0x05, u32::MAX, 1)]))];
    assert!(disk(MIB, &far).unwrap().is_empty());
    let protective = || (0, mbr(&[(PROTECTIVE, 1, u32::MAX)]));
    for header in [
        gpt_header(u64::MAX, 128, 128),
        gpt_header(2, u32::MAX, u32::MAX),
        gpt_header(2, 128, 0),
        gpt_header(2000, 128, 128),
    ] {
        assert!(disk(MIB, &[protective(), (512, header)]).unwrap().is_empty());
    }
    let ends =
        [gpt_entry(LINUX, 0, u64::MAX), gpt_entry(LINUX, 9, 8), gpt_entry(LINUX, 9, 1 << 40)];
    let table = (1024, ends.concat());
    assert!(disk(MIB, &[protective(), (512, gpt_header(2, 3, 128)), table]).unwrap().is_empty());
    // The boot sector of a file system without partitions; no disk at all.
    let mut boot = mbr(&[]);
    boot[446..510].fill(0x90);
    assert!(disk(MIB, &[(0, boot)]).unwrap().is_empty());
    assert!(disk(100, &[]).unwrap().is_empty());
    let many: Vec<_> = (1..=20)
        .map(|number| Partition { number, start_bytes: 1, size_bytes: MIB, kind: "x".into() })
        .collect();
    assert!(list(&many).ends_with("16: 1 MiB, x; and 4 more"));
}

#[test]
fn an_mbr_counts_in_the_sectors_with_which_its_partitions_have_content() {
    let start = |content_at: &[u64]| {
        let mut parts = vec![(0, mbr(&[(0x83, 256, 1024)]))];
        parts.extend(content_at.iter().map(|at| (*at, b"XFSB".to_vec())));
        disk(8 * MIB, &parts).unwrap()[0].start_bytes
    };
    assert_eq!(start(&[256 * 4096]), 256 * 4096);
    assert_eq!([start(&[]), start(&[256 * 512]), start(&[256 * 512, 256 * 4096])], [256 * 512; 3]);
}

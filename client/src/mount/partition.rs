//! Partitions of a volume that holds a whole-disk image: GPT and MBR, including logical partitions.
//!
//! Tables come from untrusted images: their values are bounded, and a partition that does not fit on the disk is
//! skipped. Checksums are not verified; a partition's content is checked when it is mounted.

use super::superblock::{self, DeviceContent, number_at};
use std::fmt;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use uuid::Uuid;

/// Usual unit of an MBR, and size of the part of the first sector that it takes.
const SECTOR_BYTES: u64 = 512;
/// Sector sizes of disks, in which their tables count.
const DISK_SECTOR_BYTES: [u64; 2] = [512, 4096];
/// Maximum number of GPT entries read; the usual number is 128.
const GPT_ENTRIES_MAX: u64 = 1024;
/// Sizes of an entry that are accepted; the usual one is 128.
const GPT_ENTRY_BYTES: std::ops::RangeInclusive<u64> = 128..=4096;
/// Maximum number of links followed in the chain of logical partitions, which may be cyclic.
const LOGICAL_MAX: usize = 100;
/// Number of the first logical partition.
const FIRST_LOGICAL: u32 = 5;
/// Type in an MBR that marks a disk with a GPT.
const PROTECTIVE: u8 = 0xee;
/// Maximum number of partitions listed in a message.
const SHOWN_MAX: usize = 16;

/// A partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Partition {
    /// Its number, as Linux counts.
    pub number: u32,
    /// Its first byte on the disk.
    pub start_bytes: u64,
    /// Its size.
    pub size_bytes: u64,
    /// What it is for, according to the table.
    pub kind: String,
}

impl fmt::Display for Partition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { number, size_bytes, kind, .. } = self;
        match size_bytes >> 20 {
            0 => write!(f, "{number}: {} KiB, {kind}", size_bytes >> 10),
            mib => write!(f, "{number}: {mib} MiB, {kind}"),
        }
    }
}

/// Formats the partitions for use in a sentence.
pub(super) fn list(partitions: &[Partition]) -> String {
    if partitions.is_empty() {
        return "none".to_owned();
    }
    let mut shown: Vec<_> = partitions.iter().take(SHOWN_MAX).map(ToString::to_string).collect();
    if partitions.len() > SHOWN_MAX {
        shown.push(format!("and {} more", partitions.len() - SHOWN_MAX));
    }
    shown.join("; ")
}

/// Reads the partition table of a disk. Empty if there is none.
pub(super) fn read(path: &Path) -> io::Result<Vec<Partition>> {
    let file = File::open(path)?;
    let disk = PartitionReader { size_bytes: file.metadata()?.len(), file };
    if disk.size_bytes < SECTOR_BYTES {
        return Ok(Vec::new());
    }
    let Some(table) = entries(&disk.read(0, SECTOR_BYTES)?) else { return Ok(Vec::new()) };
    if !table.iter().any(|entry| entry.kind == PROTECTIVE) {
        // An MBR does not record its sector size: use the size with which a partition has recognisable content.
        for sector_bytes in DISK_SECTOR_BYTES {
            let found = disk.by_mbr(&table, sector_bytes)?;
            for partition in &found {
                if superblock::probe(path, partition.start_bytes)? != DeviceContent::Nothing {
                    return Ok(found);
                }
            }
        }
        return disk.by_mbr(&table, SECTOR_BYTES);
    }
    for sector_bytes in DISK_SECTOR_BYTES {
        if let Some(found) = disk.by_gpt(sector_bytes)? {
            return Ok(found);
        }
    }
    Ok(Vec::new())
}

struct PartitionReader {
    file: File,
    size_bytes: u64,
}

impl PartitionReader {
    /// Reads a range that must lie on the disk.
    fn read(&self, at: u64, len: u64) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; usize::try_from(len).unwrap_or(0)];
        self.file.read_exact_at(&mut bytes, at)?;
        Ok(bytes)
    }

    fn has(&self, at: u64, len: u64) -> bool {
        at.checked_add(len).is_some_and(|end| end <= self.size_bytes)
    }

    /// A partition, if it fits on the disk. Its start and length are in sectors.
    fn partition(
        &self,
        (number, kind): (u32, String),
        sector_bytes: u64,
        (start, len): (u64, u64),
    ) -> Option<Partition> {
        let start_bytes = start.checked_mul(sector_bytes)?;
        let size_bytes = len.checked_mul(sector_bytes)?;
        let is_there = start_bytes > 0 && size_bytes > 0 && self.has(start_bytes, size_bytes);
        is_there.then_some(Partition { number, start_bytes, size_bytes, kind })
    }

    /// UEFI Specification 2.10, section 5.3: the header is in the second sector.
    fn by_gpt(&self, sector_bytes: u64) -> io::Result<Option<Vec<Partition>>> {
        if !self.has(sector_bytes, SECTOR_BYTES) {
            return Ok(None);
        }
        let header = self.read(sector_bytes, SECTOR_BYTES)?;
        if !header.starts_with(b"EFI PART") {
            return Ok(None);
        }
        let (Some(table), Some(count), Some(entry_bytes)) =
            (long(&header, 72), word(&header, 80), word(&header, 84))
        else {
            return Ok(None);
        };
        let bytes = count.min(GPT_ENTRIES_MAX) * entry_bytes;
        let at = table.saturating_mul(sector_bytes);
        if !GPT_ENTRY_BYTES.contains(&entry_bytes) || !self.has(at, bytes) {
            return Ok(None);
        }
        let table = self.read(at, bytes)?;
        let entries = table.chunks_exact(usize::try_from(entry_bytes).unwrap_or(usize::MAX));
        let found = (1..).zip(entries).filter_map(|(number, entry)| {
            let kind = Uuid::from_slice_le(entry.get(..16)?).ok().filter(|kind| !kind.is_nil())?;
            let (first, last) = (long(entry, 32)?, long(entry, 40)?);
            let len = last.checked_sub(first)?.checked_add(1)?;
            self.partition((number, gpt_kind(kind)), sector_bytes, (first, len))
        });
        Ok(Some(found.collect()))
    }

    fn by_mbr(&self, table: &[MbrEntry], sector_bytes: u64) -> io::Result<Vec<Partition>> {
        let mut found = Vec::new();
        for (number, entry) in (1..).zip(table).filter(|(_, entry)| !entry.is_extended()) {
            found.extend(self.of_entry(number, entry, 0, sector_bytes));
        }
        let mut number = FIRST_LOGICAL;
        for extended in table.iter().filter(|entry| entry.is_extended()) {
            // Each logical partition has its own table, with its start relative to that table, and the next table's
            // position relative to the extended partition.
            let mut at = extended.start;
            for _ in 0..LOGICAL_MAX {
                if !self.has(at * sector_bytes, SECTOR_BYTES) {
                    break;
                }
                let Some(table) = entries(&self.read(at * sector_bytes, SECTOR_BYTES)?) else {
                    break;
                };
                for entry in table.iter().filter(|entry| !entry.is_extended() && entry.len > 0) {
                    found.extend(self.of_entry(number, entry, at, sector_bytes));
                    number += 1;
                }
                let Some(next) = table.iter().find(|entry| entry.is_extended()) else { break };
                at = extended.start + next.start;
            }
        }
        Ok(found)
    }

    fn of_entry(
        &self,
        number: u32,
        entry: &MbrEntry,
        from: u64,
        sector_bytes: u64,
    ) -> Option<Partition> {
        let place = (from + entry.start, entry.len);
        let is_used = entry.kind != 0;
        self.partition((number, mbr_kind(entry.kind)), sector_bytes, place).filter(|_| is_used)
    }
}

/// An MBR entry; positions are in sectors.
#[derive(Clone, Copy, Debug)]
struct MbrEntry {
    kind: u8,
    start: u64,
    len: u64,
}

impl MbrEntry {
    /// Whether it contains logical partitions: the types of DOS, Windows and Linux for that.
    fn is_extended(&self) -> bool {
        matches!(self.kind, 0x05 | 0x0f | 0x85)
    }
}

/// The four entries of the table in a sector (UEFI Specification 2.10, section 5.2.1). None for other sectors: a FAT or
/// NTFS boot sector has the same last bytes, but code instead of the table.
fn entries(sector: &[u8]) -> Option<Vec<MbrEntry>> {
    if sector.get(510..512)? != b"\x55\xaa" {
        return None;
    }
    let entries = sector.get(446..510)?.as_chunks::<16>().0.iter().map(|entry| {
        let is_valid = matches!(*entry.first()?, 0 | 0x80);
        let (kind, start, len) = (*entry.get(4)?, word(entry, 8)?, word(entry, 12)?);
        is_valid.then_some(MbrEntry { kind, start, len })
    });
    entries.collect()
}

/// The 32-bit number at this offset.
fn word(bytes: &[u8], at: usize) -> Option<u64> {
    number_at(bytes, at).map(u32::from_le_bytes).map(u64::from)
}

/// The 64-bit number at this offset.
fn long(bytes: &[u8], at: usize) -> Option<u64> {
    number_at(bytes, at).map(u64::from_le_bytes)
}

/// Names of the partition types common in OS installations (UEFI Specification; Discoverable Partitions Specification).
fn gpt_kind(kind: Uuid) -> String {
    let kind = kind.to_string();
    let name = match kind.as_str() {
        "c12a7328-f81f-11d2-ba4b-00a0c93ec93b" => "EFI system",
        "21686148-6449-6e6f-744e-656564454649" => "BIOS boot",
        "0fc63daf-8483-4772-8e79-3d69d8477de4" => "Linux",
        "4f68bce3-e8cd-4db1-96e7-fbcaf984b709" => "Linux root (x86-64)",
        "b921b045-1df0-41c3-af44-4c6f280d3fae" => "Linux root (ARM64)",
        "bc13c2ff-59e6-4262-a352-b275fd6f7172" => "Linux boot",
        "0657fd6d-a4ab-43c4-84e5-0933c84b4f4f" => "Linux swap",
        "e6d6d379-f507-44c2-a23c-238f2a3df928" => "Linux LVM",
        "a19d880f-05fc-4d3b-a006-743f0f84911e" => "Linux RAID",
        "e3c9e316-0b5c-4db8-817d-f92df00215ae" => "Microsoft reserved",
        "ebd0a0a2-b9e5-4433-87c0-68b6b72699c7" => "Microsoft basic data",
        _ => return format!("type {kind}"),
    };
    name.to_owned()
}

/// The same for an MBR.
fn mbr_kind(kind: u8) -> String {
    let name = match kind {
        0x04 | 0x06 | 0x0b | 0x0c | 0x0e => "FAT",
        0x07 => "NTFS or exFAT",
        0x82 => "Linux swap",
        0x83 => "Linux",
        0x8e => "Linux LVM",
        0xef => "EFI system",
        0xfd => "Linux RAID",
        _ => return format!("type {kind:#04x}"),
    };
    name.to_owned()
}

#[cfg(test)]
mod tests;

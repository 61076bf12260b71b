//! Recognises what a volume or a partition contains by its first bytes.

use super::FileSystem;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// What the first bytes of a device show.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DeviceContent {
    Nothing,
    Mountable(FileSystem),
    /// Content that this program does not mount, and the offset of its magic number.
    Other {
        what: &'static str,
        at: u64,
    },
}

/// Bytes that are read: the superblock of btrfs is the farthest.
const PROBE_BYTES: usize = 68 << 10;

/// Largest sectors of a loop device: those of a volume's blocks.
const SECTOR_BYTES_MAX: u32 = 4096;
/// Smallest sectors of any device.
const SECTOR_BYTES_MIN: u32 = 512;

/// `s_log_block_size` of the superblock: the size of a block is 1024 shifted by it.
const EXT4_LOG_BLOCK_SIZE: usize = 1048;
/// `s_blocks_count_lo`, `s_blocks_count_hi` and `s_state`.
const EXT4_BLOCKS_LOW: usize = 1028;
const EXT4_BLOCKS_HIGH: usize = 1360;
const EXT4_STATE: usize = 1082;
/// `s_blocks_per_group`, `s_reserved_gdt_blocks` and `s_desc_size`.
const EXT4_GROUP_BLOCKS: usize = 1056;
const EXT4_RESERVED_DESCRIPTORS: usize = 1230;
const EXT4_DESCRIPTOR_SIZE: usize = 1278;
/// `s_feature_incompat`.
const EXT4_FEATURES: usize = 1120;
/// `sb_blocksize` and `sb_dblocks`.
const XFS_BLOCK_SIZE: usize = 4;
const XFS_BLOCKS: usize = 8;
/// `sb_sectsize` of the superblock, in big endian.
const XFS_SECTOR_SIZE: usize = 102;

/// Looks for the magic numbers of file systems and partition tables, from `offset` on.
pub(super) fn probe(path: &Path, offset: u64) -> io::Result<DeviceContent> {
    Ok(recognise(&read(path, offset)?))
}

/// The largest sector size allowed for the device of the file system at `offset`. The kernel does not mount a file
/// system whose own units are smaller than a sector, as in images made for other disks.
pub(super) fn sector_bytes(path: &Path, offset: u64) -> io::Result<u32> {
    Ok(sector_bytes_of(&read(path, offset)?))
}

/// Whether the ext4 at `offset` is marked as damaged.
pub(super) fn has_errors(path: &Path, offset: u64) -> io::Result<bool> {
    Ok(read(path, offset)?.get(EXT4_STATE).is_some_and(|state| state & 2 != 0))
}

/// Whether the ext4 at the start of a volume has a journal to replay.
pub(super) fn needs_recovery(path: &Path) -> io::Result<bool> {
    Ok(read(path, 0)?.get(EXT4_FEATURES).is_some_and(|features| features & 4 != 0))
}

/// The size of the file system at the start of a volume.
pub(super) fn size_bytes(path: &Path, kind: FileSystem) -> Option<u64> {
    let start = read(path, 0).ok()?;
    let little = |at| number_at(&start, at).map(u32::from_le_bytes);
    let (blocks, block_bytes) = match kind {
        FileSystem::Ext4 => (
            u64::from(little(EXT4_BLOCKS_HIGH)?) << 32 | u64::from(little(EXT4_BLOCKS_LOW)?),
            1024_u32.checked_shl(little(EXT4_LOG_BLOCK_SIZE)?)?,
        ),
        FileSystem::Xfs => (
            u64::from_be_bytes(number_at(&start, XFS_BLOCKS)?),
            u32::from_be_bytes(number_at(&start, XFS_BLOCK_SIZE)?),
        ),
    };
    blocks.checked_mul(block_bytes.into())
}

/// The size for which the ext4 at the start of a volume has reserved group descriptors.
pub(super) fn reserved_size_bytes(path: &Path) -> Option<u64> {
    let start = read(path, 0).ok()?;
    let short = |at| number_at(&start, at).map(|it| u64::from(u16::from_le_bytes(it)));
    let long = |at| number_at(&start, at).map(u32::from_le_bytes);
    let block = u64::from(1024_u32.checked_shl(long(EXT4_LOG_BLOCK_SIZE)?)?);
    let group = block * u64::from(long(EXT4_GROUP_BLOCKS)?);
    // What one block of descriptors describes.
    let span = group.checked_mul(block / short(EXT4_DESCRIPTOR_SIZE)?.max(32))?;
    let described = size_bytes(path, FileSystem::Ext4)?.checked_next_multiple_of(span)?;
    described.checked_add(span.checked_mul(short(EXT4_RESERVED_DESCRIPTORS)?)?)
}

fn sector_bytes_of(start: &[u8]) -> u32 {
    let unit = match recognise(start) {
        DeviceContent::Mountable(FileSystem::Ext4) => {
            let power = number_at(start, EXT4_LOG_BLOCK_SIZE).map(u32::from_le_bytes);
            power.and_then(|power| 1024_u32.checked_shl(power))
        }
        DeviceContent::Mountable(FileSystem::Xfs) => {
            number_at(start, XFS_SECTOR_SIZE).map(u16::from_be_bytes).map(u32::from)
        }
        DeviceContent::Nothing | DeviceContent::Other { .. } => None,
    };
    let unit = unit.filter(|unit| unit.is_power_of_two() && *unit >= SECTOR_BYTES_MIN);
    unit.unwrap_or(SECTOR_BYTES_MAX).min(SECTOR_BYTES_MAX)
}

/// The bytes of a number.
pub(super) fn number_at<const LEN: usize>(bytes: &[u8], at: usize) -> Option<[u8; LEN]> {
    bytes.get(at..)?.first_chunk().copied()
}

fn read(path: &Path, offset: u64) -> io::Result<Vec<u8>> {
    let file = File::open(path)?;
    let mut start = vec![0; PROBE_BYTES];
    let mut filled = 0;
    while let Some(rest) = start.get_mut(filled..).filter(|rest| !rest.is_empty()) {
        match file.read_at(rest, offset.saturating_add(filled as u64))? {
            0 => break,
            count => filled += count,
        }
    }
    Ok(start)
}

/// Offsets, magic numbers and names of other content. Only for messages: `content.rs` decides whether a volume is
/// empty.
const MARKS: [(usize, &[u8], &str); 21] = [
    (65_600, b"_BHRfS_M", "btrfs"),
    (0, b"LUKS\xba\xbe", "LUKS"),
    (4086, b"SWAPSPACE2", "swap"),
    (512, b"LABELONE", "an LVM physical volume"),
    (4096, b"\xfc\x4e\x2b\xa9", "a RAID member"),
    (32, b"NXSB", "APFS"),
    (1024, b"H+", "HFS+"),
    (1024, b"HX", "HFS+"),
    (3, b"NTFS    ", "NTFS"),
    (3, b"EXFAT   ", "exFAT"),
    (32_769, b"CD001", "ISO 9660"),
    (0, b"hsqs", "SquashFS"),
    (1024, b"\xe2\xe1\xf5\xe0", "EROFS"),
    (1024, b"\x10\x20\xf5\xf2", "F2FS"),
    (54, b"FAT1", "FAT"),
    (82, b"FAT32", "FAT"),
    (0, b"QFI\xfb", "a qcow2 image"),
    (0, b"KDMV", "a VMDK image"),
    (4096, b"EFI PART", "a GUID partition table"),
    (512, b"EFI PART", "a GUID partition table"),
    (510, b"\x55\xaa", "a partition table"),
];

/// `sb_inprogress` of the superblock: set until `mkfs.xfs` is done.
const XFS_IN_PROGRESS: usize = 126;

fn recognise(start: &[u8]) -> DeviceContent {
    let is_there = |at: usize, mark: &[u8]| start.get(at..at + mark.len()) == Some(mark);
    let ours = [FileSystem::Xfs, FileSystem::Ext4].into_iter();
    let mut ours = ours.filter(|kind| is_there(kind.mark().0, kind.mark().1));
    match ours.next() {
        Some(FileSystem::Xfs) if start.get(XFS_IN_PROGRESS).is_some_and(|byte| *byte != 0) => {
            return DeviceContent::Other { what: "an incompletely formatted XFS", at: 0 };
        }
        Some(kind) => return DeviceContent::Mountable(kind),
        None => {}
    }
    let mut others = MARKS.into_iter().filter(|(at, mark, _)| is_there(*at, mark));
    others.next().map_or(DeviceContent::Nothing, |(at, _, what)| DeviceContent::Other {
        what,
        at: at as u64,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sectors_of_a_device_are_no_larger_than_its_file_system_can_have() {
        let mut start = vec![0; PROBE_BYTES];
        assert_eq!(sector_bytes_of(&start), 4096);
        start[1080..1082].copy_from_slice(b"\x53\xef");
        for (power, bytes) in [(0, 1024), (1, 2048), (2, 4096), (6, 4096), (31, 4096), (99, 4096)] {
            start[EXT4_LOG_BLOCK_SIZE] = power;
            assert_eq!(sector_bytes_of(&start), bytes);
        }
        start[..4].copy_from_slice(b"XFSB");
        for (size, bytes) in [(512_u16, 512), (4096, 4096), (700, 4096), (2, 4096), (32_768, 4096)]
        {
            start[XFS_SECTOR_SIZE..][..2].copy_from_slice(&size.to_be_bytes());
            assert_eq!(sector_bytes_of(&start), bytes);
        }
    }

    #[test]
    fn marks_of_what_must_not_be_overwritten_are_seen() {
        let mut start = vec![0; PROBE_BYTES];
        assert_eq!(recognise(&start), DeviceContent::Nothing);
        assert_eq!(recognise(&[]), DeviceContent::Nothing);
        start[65_600..65_608].copy_from_slice(b"_BHRfS_M");
        assert_eq!(recognise(&start), DeviceContent::Other { what: "btrfs", at: 65_600 });
        start[1080] = 0x53;
        start[1081] = 0xef;
        assert_eq!(recognise(&start), DeviceContent::Mountable(FileSystem::Ext4));
        start[..4].copy_from_slice(b"XFSB");
        assert_eq!(recognise(&start), DeviceContent::Mountable(FileSystem::Xfs));
        start[XFS_IN_PROGRESS] = 1;
        assert!(
            matches!(recognise(&start), DeviceContent::Other { at: 0, .. }),
            "it cannot be mounted"
        );
    }

    #[test]
    fn the_boot_sector_of_a_fat_is_no_partition_table() {
        for (at, mark) in [(54, b"FAT12   "), (54, b"FAT16   "), (82, b"FAT32   ")] {
            let mut start = vec![0; PROBE_BYTES];
            start[510..512].copy_from_slice(b"\x55\xaa");
            start[at..at + 8].copy_from_slice(mark);
            assert_eq!(recognise(&start), DeviceContent::Other { what: "FAT", at: at as u64 });
        }
    }
}

//! Recognises files that are not raw disks: VM images, compressed files and archives.
//!
//! Imported unchanged, they would not be a usable disk for a guest. All formats except `zstd` are left to external
//! tools; the error names the command to run.

use std::path::Path;

use ashlar_admin::internal::quoted;
use ashlar_admin::{Failure, FailureKind};

use super::FileFormat;

/// Leading bytes needed to recognise a format.
pub(super) const HEAD_BYTES: usize = 512;

/// Trailing bytes needed; a footer takes one sector.
pub(super) const TAIL_BYTES: usize = 512;

/// Whether these are the first bytes of a frame of zstd (RFC 8878, section 3.1.1), or of a skippable one (section
/// 3.1.2), with which `pzstd` begins.
pub(super) fn is_zstd(head: &[u8]) -> bool {
    matches!(head, [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..])
}

/// The format of a file that is not a raw disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ForeignFormat {
    /// A VM image: its common name, and its `qemu-img` format name.
    Image(&'static str, &'static str),
    /// A compressed file, and the command that writes its content to standard output.
    Packed(&'static str, &'static str),
    /// An archive of disks: its description, and the parts of the unpack command before and after the file name.
    Archive(&'static str, &'static str, &'static str),
    /// Another format often mistaken for a disk: its description, and how to get the disk.
    Other(&'static str, &'static str),
}

use ForeignFormat::{Archive, Image, Other, Packed};

const TAR: ForeignFormat = Archive("a tar archive (such as an OVA)", "tar -xvf", "");
const WEB_PAGE: ForeignFormat =
    Other("a web page", "download the image again, using a direct link to the file");
const OF_CEPH: ForeignFormat = Other(
    "a Ceph stream with snapshots or diffs",
    "restore it in Ceph, and import what `rbd export --export-format 1` writes",
);

/// Offsets and values at the beginning of a file.
const AT_THE_BEGINNING: [(usize, &[u8], ForeignFormat); 37] = [
    // docs/interop/qcow2.rst of QEMU: magic number and version. Version 1 is a format of its own.
    (0, b"QFI\xfb\0\0\0\x01", Image("qcow", "qcow")),
    (0, b"QFI\xfb", Image("qcow2", "qcow2")),
    // docs/interop/qed_spec.rst of QEMU.
    (0, b"QED\0", Image("QED", "qed")),
    // Virtual Disk Format 5.0 of VMware: sparse extents of hosted products and of ESX, descriptor.
    (0, b"KDMV", Image("VMDK", "vmdk")),
    (0, b"COWD", Image("VMDK", "vmdk")),
    (0, b"# Disk DescriptorFile", Image("VMDK", "vmdk")),
    // Microsoft's Virtual Hard Disk Image Format Specification: dynamic images start with a copy of the footer.
    (0, b"conectix", Image("VHD", "vpc")),
    // [MS-VHDX] of Microsoft, section 2.2.1.
    (0, b"vhdxfile", Image("VHDX", "vhdx")),
    // VDICore.h of VirtualBox: VDI_IMAGE_SIGNATURE, after 64 bytes of text.
    (64, b"\x7f\x10\xda\xbe", Image("VDI", "vdi")),
    // docs/interop/parallels.rst of QEMU, both versions.
    (0, b"WithoutFreeSpace", Image("Parallels", "parallels")),
    (0, b"WithouFreSpacExt", Image("Parallels", "parallels")),
    // `block/bochs.c` of QEMU.
    (0, b"Bochs Virtual HD Image", Image("Bochs", "bochs")),
    // RFC 1952, section 2.3.1: magic number, and the only method, deflate.
    (0, b"\x1f\x8b\x08", Packed("gzip", "gzip -dc")),
    // The .xz File Format 1.2.1, section 2.1.1.1.
    (0, b"\xfd7zXZ\0", Packed("xz", "xz -dc")),
    // No official specification; the file and block magic numbers in bzip2's `compress.c`, with the level between them.
    (4, b"1AY&SY", Packed("bzip2", "bzip2 -dc")),
    // LZ4 Frame Format Description 1.6, with its legacy frame.
    (0, b"\x04\x22\x4d\x18", Packed("lz4", "lz4 -dc")),
    (0, b"\x02\x21\x4c\x18", Packed("lz4", "lz4 -dc")),
    // lzma has no magic number, so match the usual properties and a dictionary size that is a multiple of 64 KiB. These
    // bytes make no sense as boot sector code.
    (0, b"\x5d\0\0", Packed("lzma", "xz -dc")),
    (0, b"LZIP\x01", Packed("lzip", "lzip -dc")),
    // With codes of up to 16 bits, in blocks.
    (0, b"\x1f\x9d\x90", Packed("compress", "gzip -dc")),
    // PKWARE's APPNOTE.TXT 6.3, section 4.3.7. Do not suggest a pipe, which would concatenate all files.
    (0, b"PK\x03\x04", Archive("a zip archive", "unzip", "")),
    // 7zFormat.txt of 7-Zip.
    (0, b"7z\xbc\xaf\x27\x1c", Archive("a 7z archive", "7z x", "")),
    (0, b"Rar!\x1a\x07", Archive("a RAR archive", "unrar x", "")),
    // No official specification; the first bytes that `lzop` writes.
    (0, b"\x89LZO\0\r\n\x1a\n", Packed("lzop", "lzop -dc")),
    // POSIX.1-2017, pax, "ustar Interchange Format".
    (257, b"ustar", TAR),
    // The first bytes of what `vzdump` of Proxmox VE writes for a virtual machine.
    (0, b"VMA\0", Archive("a Proxmox VE backup", "vma extract", " FOLDER")),
    // Used blocks of a file system, as Clonezilla and Android keep them.
    (0, b"partclone-image", Archive("a Partclone image", "partclone.restore -W -s", " -o DISK")),
    (0, b"\0ntfsclone-image", Archive("an ntfsclone image", "ntfsclone -r -o DISK", "")),
    (0, b"\x3a\xff\x26\xed", Archive("an Android sparse image", "simg2img", " DISK")),
    (0, b"EVF\t\r\n\xff\0", Archive("an EWF image", "ewfexport -f raw", "")),
    (0, b"rbd image v2\n", OF_CEPH),
    (0, b"rbd diff v", OF_CEPH),
    // A web page downloaded instead of the image.
    (0, b"<!DOCTYPE html", WEB_PAGE),
    (0, b"<!doctype html", WEB_PAGE),
    (0, b"<!DOCTYPE HTML", WEB_PAGE),
    (0, b"<html", WEB_PAGE),
    (0, b"version https://git-lfs", Other("a Git LFS pointer", "git lfs pull, then import it")),
];

/// Offsets and values in the last sector.
const AT_THE_END: [(usize, &[u8], ForeignFormat); 3] = [
    // The specification of VHD: the footer, which is one byte shorter in old files.
    (0, b"conectix", Image("VHD", "vpc")),
    (1, b"conectix", Image("VHD", "vpc")),
    // No specification from Apple; QEMU's `block/dmg.c` detects images by this trailer.
    (0, b"koly", Image("DMG", "dmg")),
];

fn find(table: &[(usize, &[u8], ForeignFormat)], bytes: &[u8]) -> Option<ForeignFormat> {
    let is_there = |at: usize, mark: &[u8]| bytes.get(at..at + mark.len()) == Some(mark);
    table.iter().find(|(at, mark, _)| is_there(*at, mark)).map(|(_, _, found)| *found)
}

/// Recognises a file by its first [`HEAD_BYTES`].
pub(super) fn by_head(head: &[u8]) -> Option<ForeignFormat> {
    find(&AT_THE_BEGINNING, head).or_else(|| is_old_tar(head).then_some(TAR))
}

/// Version 7 tar has no magic number, only the header checksum that later formats also have: the sum of the header
/// bytes in octal, with the checksum field counted as spaces.
fn is_old_tar(head: &[u8]) -> bool {
    let (Some(header), Some(field)) = (head.get(..512), head.get(148..156)) else { return false };
    let sum = |bytes: &[u8]| bytes.iter().copied().map(u32::from).sum::<u32>();
    let digits = String::from_utf8_lossy(field);
    let named = u32::from_str_radix(digits.trim_matches([' ', '\0']), 8);
    named == Ok(sum(header) - sum(field) + sum(b"        "))
}

/// Recognises a file by its last [`TAIL_BYTES`]: some formats have nothing but a footer.
pub(super) fn by_tail(tail: &[u8]) -> Option<ForeignFormat> {
    find(&AT_THE_END, tail)
}

impl ForeignFormat {
    /// Rejects an import, and suggests the command that extracts the disk. `file` is `None` if the format was found
    /// inside a pipe or a compressed file; `form` is the input's format.
    pub(super) fn refuse(
        self,
        what: &str,
        (file, form): (Option<&Path>, FileFormat),
        volume: &str,
    ) -> Failure {
        let volume = quoted(volume);
        let path = file.map_or_else(|| "FILE".to_owned(), |file| quoted(&file.to_string_lossy()));
        let subject = match file {
            Some(file) => file.display().to_string(),
            None => "the content".to_owned(),
        };
        let (why, next) = match self {
            Image(name, format) => {
                let raw = match file {
                    Some(file) => quoted(&format!("{}.raw", file.to_string_lossy())),
                    None => "FILE.raw".to_owned(),
                };
                (
                    format!("{subject} is an image in the format {name}, not a raw disk"),
                    format!(
                        "qemu-img convert -f {format} -O raw {path} {raw} && ashlar volume import \
                         {raw} --name {volume}"
                    ),
                )
            }
            Packed(name, unpack) => (
                format!("{subject} is compressed with {name}"),
                format!("{unpack} {path} | ashlar volume import - --name {volume}"),
            ),
            Archive(name, unpack, to) => (
                format!("{subject} is {name}, not a disk"),
                format!("{unpack} {path}{to}, then import the disk that was in it"),
            ),
            Other(name, next) => (format!("{subject} is {name}, not a disk"), next.to_owned()),
        };
        let next = match (file, self) {
            (Some(_), _) | (None, Other(..)) => next,
            (None, Image(..) | Packed(..) | Archive(..)) => format!("save it as FILE, then {next}"),
        };
        let as_it_is = match form {
            FileFormat::Raw => "--raw, to import the bytes as they are",
            FileFormat::Zstd => "--form zstd, to import the unpacked content as it is",
        };
        Failure::new(FailureKind::Usage, what)
            .because(why)
            .try_next(format!("{next} (or {as_it_is})"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(at: usize, mark: &[u8]) -> Vec<u8> {
        let mut bytes = vec![0; HEAD_BYTES];
        bytes[at..at + mark.len()].copy_from_slice(mark);
        bytes
    }

    #[test]
    fn every_format_is_found_and_a_raw_disk_is_none() {
        for (at, mark, format) in AT_THE_BEGINNING {
            assert_eq!(by_head(&with(at, mark)), Some(format));
        }
        for (at, mark, format) in AT_THE_END {
            assert_eq!(by_tail(&with(at, mark)), Some(format));
        }
        // A disk with a partition table, an ISO 9660, an empty and a short file.
        for raw in [with(510, b"\x55\xaa"), with(0, b""), Vec::new(), b"QF".to_vec()] {
            assert_eq!((by_head(&raw), by_tail(&raw)), (None, None));
        }
    }

    #[test]
    fn a_refusal_names_the_command_that_works() {
        let text = |found: Option<ForeignFormat>, file: Option<&str>| {
            found.unwrap().refuse("import", (file.map(Path::new), FileFormat::Raw), "v").to_string()
        };
        let image = text(by_head(&with(0, b"QFI\xfb\0\0\0\x03")), Some("my disk.qcow2"));
        assert!(image.contains("qemu-img convert -f qcow2 -O raw 'my disk.qcow2' "), "{image}");
        assert!(image.contains("'my disk.qcow2.raw' --name v"), "{image}");
        let packed = text(by_head(&with(0, b"\xfd7zXZ\0")), Some("d.xz"));
        assert!(packed.contains("xz -dc d.xz | ashlar volume import - --name v"), "{packed}");
        let backup = text(by_head(&with(0, b"VMA\0")), Some("vm.vma"));
        assert!(backup.contains("vma extract vm.vma FOLDER, then import the disk"), "{backup}");
        let piped = text(by_head(&with(257, b"ustar")), None);
        assert!(piped.contains("save it as FILE, then tar -xvf FILE"), "{piped}");
        assert!(piped.contains("--raw"), "{piped}");
        assert_eq!(quoted("it's"), r"'it'\''s'");
    }

    #[test]
    fn a_tar_without_a_magic_number_is_known_by_its_checksum() {
        let mut header = with(148, b"000541\0 ");
        assert_eq!(by_head(&header), None);
        // 8 blanks and an `a` add up to 353.
        header[0] = b'a';
        assert_eq!(by_head(&header), Some(TAR));
    }

    #[test]
    fn what_packers_and_failed_downloads_write_is_no_raw_disk() {
        for (head, words) in [
            (&b"\x02\x21\x4c\x18\x9e\x84"[..], "lz4 -dc d |"),
            (b"\x5d\0\0\x80\0\xff\xff", "xz -dc d |"),
            (b"\x1f\x9d\x90\0\x02", "gzip -dc d |"),
            (b"<!DOCTYPE html><html>", "a web page"),
            (b"version https://git-lfs.github.com/spec/v1\n", "git lfs pull"),
            // A pipe would join a README to the disk.
            (b"PK\x03\x04\x0a\0", "unzip d, then import the disk"),
            (b"7z\xbc\xaf\x27\x1c\0\x04", "7z x d, then import the disk"),
        ] {
            let place = (Some(Path::new("d")), FileFormat::Raw);
            let said = by_head(head).unwrap().refuse("import", place, "v").to_string();
            assert!(said.contains(words), "{said}");
        }
    }
}

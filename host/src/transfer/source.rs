//! The source of an import: a file, a block device, or a stream that can be read only once.

use std::fs::{File, OpenOptions};
use std::io::{self, IsTerminal, Read, Seek, SeekFrom};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileExt, FileTypeExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::image::{self, ForeignFormat};
use super::pieces::{PieceReader, next_data};
use super::{FileFormat, SharedObserver, StageMeter, is_pipe};

/// Paths that refer to open descriptors; no state file can be written next to them.
const DESCRIPTORS: [&str; 3] = ["/dev/stdin", "/dev/fd", "/proc"];

/// Stores take space in parts of this size, however little of a part is written.
const PART_BYTES: u64 = 1 << 20;

/// An open source.
#[derive(Debug)]
pub(super) struct Source {
    /// Format of the file; its decoded content becomes the volume.
    pub(super) form: FileFormat,
    /// Whether it is a file with a real path, so that a state file can be written next to it.
    pub(super) has_place: bool,
    input: SourceInput,
}

#[derive(Debug)]
enum SourceInput {
    /// A file or a block device, and its length.
    Whole(File, u64),
    /// None once it is being read.
    Stream(Option<PieceReader>),
}

/// The size of a content, and its last bytes.
#[derive(Debug)]
pub(super) struct SourceInfo {
    pub(super) len: u64,
    pub(super) tail: Bytes,
}

impl Source {
    /// Opens the file, or standard input. If no format is given, detects it from the first bytes, then from the name.
    pub(super) fn open(path: &Path, given: Option<FileFormat>) -> io::Result<Self> {
        // The path of standard input cannot be opened if that is a socket.
        let mut file = if is_pipe(path) || path == Path::new("/dev/stdin") {
            File::from(io::stdin().as_fd().try_clone_to_owned()?)
        } else {
            File::open(path)?
        };
        let kind = file.metadata()?.file_type();
        if kind.is_dir() {
            return Err(io::ErrorKind::IsADirectory.into());
        }
        if file.is_terminal() {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "it is a terminal"));
        }
        // If standard input is partly consumed, import only the rest.
        let is_whole = (kind.is_file() || kind.is_block_device()) && file.stream_position()? == 0;
        let mut head = Vec::new();
        (&file).take(image::HEAD_BYTES as u64).read_to_end(&mut head)?;
        let by_content = image::is_zstd(&head).then_some(FileFormat::Zstd);
        let form = given.or(by_content).unwrap_or_else(|| FileFormat::of(None, path));
        // Not taken for raw unasked: it may be a zstd file with a damaged beginning.
        if form == FileFormat::Zstd && by_content.is_none() && !head.is_empty() {
            let why = "it does not begin like a zstd file; if it is a raw image, add --raw";
            return Err(io::Error::new(io::ErrorKind::InvalidData, why));
        }
        let input = if is_whole {
            // Metadata has no length for a block device.
            let len = file.seek(SeekFrom::End(0))?;
            SourceInput::Whole(file, len)
        } else {
            let stream = io::Cursor::new(head).chain(file);
            SourceInput::Stream(Some(PieceReader::of_stream(stream, form)?))
        };
        let is_descriptor = DESCRIPTORS.iter().any(|folder| path.starts_with(folder));
        let has_place = kind.is_file() && !is_pipe(path) && !is_descriptor;
        Ok(Self { form, has_place, input })
    }

    /// Whether it can be read only once and has no known length.
    pub(super) fn is_stream(&self) -> bool {
        matches!(self.input, SourceInput::Stream(_))
    }

    /// Reads the content from its beginning.
    pub(super) fn pieces(&mut self) -> io::Result<PieceReader> {
        match &mut self.input {
            SourceInput::Whole(file, len) => {
                // Both descriptors share one file offset.
                let mut file = file.try_clone()?;
                file.rewind()?;
                PieceReader::of_open_file(file, *len, self.form)
            }
            SourceInput::Stream(pieces) => {
                pieces.take().ok_or_else(|| io::Error::other("a stream cannot be read again"))
            }
        }
    }

    /// The format detected from the first bytes, if it is not a raw disk.
    pub(super) fn foreign(&mut self) -> io::Result<Option<ForeignFormat>> {
        let head = match &mut self.input {
            SourceInput::Stream(Some(pieces)) => pieces.head()?,
            SourceInput::Whole(..) | SourceInput::Stream(None) => self.pieces()?.head()?,
        };
        Ok(image::by_head(&head))
    }

    /// Whether it is a stream that has ended before its first byte.
    pub(super) fn is_empty_stream(&mut self) -> io::Result<bool> {
        match &mut self.input {
            SourceInput::Stream(Some(pieces)) => pieces.is_at_end(),
            SourceInput::Whole(..) | SourceInput::Stream(None) => Ok(false),
        }
    }

    /// Spools a stream to an unnamed temporary file: the volume size must be known before creation, and some formats
    /// can be recognised only by their footer.
    pub(super) fn keep(&mut self) -> io::Result<()> {
        let folder = temporary_folder();
        let mut pieces = self.pieces()?;
        let failed = |error: io::Error| {
            let folder = folder.display();
            let why = format!("cannot copy it to {folder} (--size SIZE avoids this): {error}");
            io::Error::new(error.kind(), why)
        };
        let file = nameless(&folder).map_err(failed)?;
        let mut len = 0;
        while let Some(piece) = pieces.next()? {
            for (offset, data) in &piece.parts {
                file.write_all_at(data, len + offset).map_err(failed)?;
            }
            len += piece.len;
        }
        file.set_len(len).map_err(failed)?;
        *self =
            Self { form: FileFormat::Raw, has_place: false, input: SourceInput::Whole(file, len) };
        Ok(())
    }

    /// The most that the content takes of a volume of this size, found without reading it. 0 for a stream, whose size
    /// is not known.
    pub(super) fn data_bytes_max(&self, volume_bytes: u64) -> io::Result<u64> {
        match (&self.input, self.form) {
            (SourceInput::Stream(_), _) => Ok(0),
            (SourceInput::Whole(..), FileFormat::Zstd) => Ok(volume_bytes),
            (SourceInput::Whole(file, len), FileFormat::Raw) => {
                let (mut at, mut bytes) = (0, 0);
                while let Some(data) = next_data(file, at)?.filter(|data| data < len) {
                    (at, bytes) = ((data + 1).next_multiple_of(PART_BYTES), bytes + PART_BYTES);
                }
                Ok(bytes)
            }
        }
    }

    /// Reads the content, and returns the size of the parts that have anything but zeros.
    pub(super) fn count_data(&mut self, observer: &SharedObserver) -> io::Result<u64> {
        let mut meter = StageMeter::new(0, "counting", observer);
        let (mut pieces, mut at, mut counted_to, mut bytes) = (self.pieces()?, 0, 0, 0);
        while let Some(piece) = pieces.next()? {
            for (offset, data) in &piece.parts {
                let start = ((at + offset) / PART_BYTES * PART_BYTES).max(counted_to);
                counted_to = (at + offset + data.len() as u64).next_multiple_of(PART_BYTES);
                bytes += counted_to - start;
            }
            at += piece.len;
            meter.add(piece.len);
        }
        Ok(bytes)
    }

    /// Determines the size of the content, for which a compressed file has to be read.
    pub(super) fn measure(&mut self, observer: &SharedObserver) -> io::Result<SourceInfo> {
        if let (SourceInput::Whole(file, len), FileFormat::Raw) = (&self.input, self.form) {
            let from = len.saturating_sub(image::TAIL_BYTES as u64);
            let mut tail = vec![0; usize::try_from(len - from).unwrap_or(0)];
            file.read_exact_at(&mut tail, from)?;
            return Ok(SourceInfo { len: *len, tail: tail.into() });
        }
        let mut meter = StageMeter::new(0, "counting", observer);
        let mut measured = SourceInfo { len: 0, tail: Bytes::new() };
        let mut pieces = self.pieces()?;
        while let Some(piece) = pieces.next()? {
            measured.len += piece.len;
            measured.tail = piece.tail(image::TAIL_BYTES);
            meter.add(piece.len);
        }
        Ok(measured)
    }
}

/// Folder for temporary files.
pub(super) fn temporary_folder() -> PathBuf {
    std::env::var_os("TMPDIR").map_or_else(|| "/var/tmp".into(), PathBuf::from)
}

/// Creates an unnamed file that only this process can read, and that disappears when it exits.
pub(super) fn nameless(folder: &Path) -> io::Result<File> {
    let path = folder.join(crate::connect::client_token());
    let mut options = OpenOptions::new();
    let file = options.read(true).write(true).create_new(true).mode(0o600).open(&path)?;
    std::fs::remove_file(&path)?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transfer::progress::unobserved;

    fn all(source: &mut Source) -> Vec<u8> {
        let mut pieces = source.pieces().unwrap();
        let pieces = std::iter::from_fn(|| pieces.next().unwrap());
        pieces.flat_map(|piece| piece.to_vec()).collect()
    }

    #[test]
    fn a_pipe_is_read_whole_after_a_look_at_its_beginning() {
        let folder = tempfile::tempdir().unwrap();
        let pipe = folder.path().join("pipe");
        nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::S_IRWXU).unwrap();
        let content: Vec<u8> = (0..10_000u32).flat_map(u32::to_le_bytes).collect();
        let (writer, written) = (pipe.clone(), content.clone());
        let writer = std::thread::spawn(move || std::fs::write(writer, written));
        let mut source = Source::open(&pipe, None).unwrap();
        assert!(source.is_stream() && !source.has_place);
        assert_eq!(source.foreign().unwrap(), None);
        source.keep().unwrap();
        writer.join().unwrap().unwrap();
        assert!(!source.is_stream());
        let measured = source.measure(&unobserved()).unwrap();
        assert_eq!(measured.len, content.len() as u64);
        assert_eq!(measured.tail, content[content.len() - image::TAIL_BYTES..]);
        assert!(all(&mut source) == content && all(&mut source) == content);
    }

    #[test]
    fn zstd_is_unpacked_whatever_its_name_and_an_image_in_it_is_found() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("disk.img");
        let mut content = vec![0; 5000];
        content[..4].copy_from_slice(b"KDMV");
        content[4488..4496].copy_from_slice(b"conectix");
        std::fs::write(&file, zstd::bulk::compress(&content, 1).unwrap()).unwrap();
        let mut source = Source::open(&file, None).unwrap();
        assert_eq!((source.form, source.has_place), (FileFormat::Zstd, true));
        assert_eq!(source.foreign().unwrap(), Some(ForeignFormat::Image("VMDK", "vmdk")));
        let measured = source.measure(&unobserved()).unwrap();
        assert_eq!(measured.len, 5000);
        assert_eq!(image::by_tail(&measured.tail), Some(ForeignFormat::Image("VHD", "vpc")));
        assert!(all(&mut source) == content);
        let as_it_is = Source::open(&file, Some(FileFormat::Raw)).unwrap();
        assert_eq!(as_it_is.form, FileFormat::Raw);
        assert!(Source::open(folder.path(), None).is_err(), "it is a folder");
    }

    #[test]
    fn zstd_is_unpacked_behind_a_skippable_frame_and_with_the_largest_window() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("disk.img");
        // As `pzstd` begins; then a frame with a window of 2 GiB (`zstd --long=31`) and one raw block.
        let skipped = b"\x50\x2a\x4d\x18\x04\0\0\0size";
        let frame = b"\x28\xb5\x2f\xfd\0\xa8\x21\0\0disk";
        std::fs::write(&file, [&skipped[..], &frame[..]].concat()).unwrap();
        assert_eq!(all(&mut Source::open(&file, None).unwrap()), b"disk");
    }
}

//! Reads a file or pipe piece by piece: raw content with its holes, or a zstd stream.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;

use bytes::Bytes;
use nix::errno::Errno;
use nix::unistd::{Whence, lseek};

use super::piece::TransferPiece;
use super::{FileFormat, PIECE_BYTES};

/// Log2 of the largest window that `zstd --long` produces. Only files that use it need that much memory.
const ZSTD_WINDOW_LOG_MAX: u32 = 31;

/// The source of the pieces.
pub(super) struct PieceReader {
    input: PieceInput,
    /// Number of bytes read so far.
    at: u64,
    /// The next piece, if it was peeked at.
    ahead: Option<TransferPiece>,
}

enum PieceInput {
    /// Holes are found without reading them.
    File {
        file: File,
        len: u64,
    },
    Stream(Box<dyn Read>),
}

impl std::fmt::Debug for PieceReader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Pieces").field("at", &self.at).finish_non_exhaustive()
    }
}

impl PieceReader {
    /// Reads the file, or its first `end` bytes.
    pub(super) fn of_file(path: &Path, form: FileFormat, end: Option<u64>) -> io::Result<Self> {
        let file = File::open(path)?;
        let len = file.metadata()?.len().min(end.unwrap_or(u64::MAX));
        Self::of_open_file(file, len, form)
    }

    /// Reads a file or a block device of this length, whose position is 0.
    pub(super) fn of_open_file(file: File, len: u64, form: FileFormat) -> io::Result<Self> {
        match form {
            FileFormat::Raw => {
                Ok(Self { input: PieceInput::File { file, len }, at: 0, ahead: None })
            }
            FileFormat::Zstd => Self::of_stream(file.take(len), form),
        }
    }

    /// Reads a stream that cannot be rewound.
    pub(super) fn of_stream(stream: impl Read + 'static, form: FileFormat) -> io::Result<Self> {
        let stream: Box<dyn Read> = match form {
            FileFormat::Raw => Box::new(stream),
            FileFormat::Zstd => {
                let mut decoder = zstd::stream::read::Decoder::new(stream)?;
                decoder.window_log_max(ZSTD_WINDOW_LOG_MAX)?;
                Box::new(decoder)
            }
        };
        Ok(Self { input: PieceInput::Stream(stream), at: 0, ahead: None })
    }

    /// Peeks at the first bytes of the next piece; empty if they are zero.
    pub(super) fn head(&mut self) -> io::Result<Bytes> {
        if self.ahead.is_none() {
            self.ahead = self.read()?;
        }
        Ok(self.ahead.as_ref().map(TransferPiece::head).unwrap_or_default())
    }

    /// Whether there is no next piece.
    pub(super) fn is_at_end(&mut self) -> io::Result<bool> {
        self.head().map(|_| self.ahead.is_none())
    }

    /// The next piece; only the last one may be shorter. `None` at the end.
    pub(super) fn next(&mut self) -> io::Result<Option<TransferPiece>> {
        match self.ahead.take() {
            Some(piece) => Ok(Some(piece)),
            None => self.read(),
        }
    }

    fn read(&mut self) -> io::Result<Option<TransferPiece>> {
        let piece = match &mut self.input {
            PieceInput::File { file, len } => from_file(file, self.at, *len)?,
            PieceInput::Stream(stream) => {
                let mut data = Vec::with_capacity(usize::try_from(PIECE_BYTES).unwrap_or(0));
                stream.take(PIECE_BYTES).read_to_end(&mut data)?;
                let len = data.len() as u64;
                TransferPiece::of(&Bytes::from(data), len)
            }
        };
        self.at += piece.len;
        Ok((piece.len > 0).then_some(piece))
    }
}

fn from_file(file: &mut File, at: u64, len: u64) -> io::Result<TransferPiece> {
    let wanted = len.saturating_sub(at).min(PIECE_BYTES);
    if wanted == 0 || !has_data(file, at, wanted)? {
        return Ok(TransferPiece { len: wanted, parts: Vec::new() });
    }
    file.seek(SeekFrom::Start(at))?;
    let mut data = vec![0; usize::try_from(wanted).unwrap_or(0)];
    file.read_exact(&mut data)?;
    Ok(TransferPiece::of(&Bytes::from(data), wanted))
}

/// Whether any data begins in the range. Always true on file systems without support for holes.
fn has_data(file: &File, at: u64, len: u64) -> io::Result<bool> {
    Ok(next_data(file, at)?.is_some_and(|data| data < at + len))
}

/// Where the first data from this offset on begins. The offset itself on file systems without support for holes.
pub(super) fn next_data(file: &File, at: u64) -> io::Result<Option<u64>> {
    let from = i64::try_from(at).map_err(|_| io::Error::from(io::ErrorKind::FileTooLarge))?;
    match lseek(file, from, Whence::SeekData) {
        Ok(data) => Ok(Some(u64::try_from(data).unwrap_or(0).max(at))),
        Err(Errno::ENXIO) => Ok(None),
        Err(Errno::EINVAL | Errno::ESPIPE) => Ok(Some(at)),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::FileExt;

    fn all(mut pieces: PieceReader) -> Vec<TransferPiece> {
        std::iter::from_fn(|| pieces.next().unwrap()).collect()
    }

    #[test]
    fn a_sparse_file_and_its_zstd_stream_give_the_same_pieces() {
        let folder = tempfile::tempdir().unwrap();
        let raw = folder.path().join("raw");
        let file = File::create(&raw).unwrap();
        file.set_len(3 * PIECE_BYTES + 5000).unwrap();
        file.write_all_at(b"in the third piece", 2 * PIECE_BYTES + 9000).unwrap();
        let pieces = all(PieceReader::of_file(&raw, FileFormat::Raw, None).unwrap());
        let lens: Vec<u64> = pieces.iter().map(|piece| piece.len).collect();
        assert_eq!(lens, [PIECE_BYTES, PIECE_BYTES, PIECE_BYTES, 5000]);
        let data: Vec<u64> = pieces.iter().map(TransferPiece::data_bytes).collect();
        assert_eq!(data, [0, 0, 4096, 0]);

        let packed = folder.path().join("packed");
        let content = std::fs::read(&raw).unwrap();
        std::fs::write(&packed, zstd::bulk::compress(&content, 1).unwrap()).unwrap();
        assert_eq!(all(PieceReader::of_file(&packed, FileFormat::Zstd, None).unwrap()), pieces);
        let first = all(PieceReader::of_file(&raw, FileFormat::Raw, Some(PIECE_BYTES)).unwrap());
        assert_eq!(first, pieces[..1]);
    }

    #[test]
    fn a_look_at_the_beginning_takes_nothing_away() {
        let mut pieces = PieceReader::of_stream(&b"begin and end"[..], FileFormat::Raw).unwrap();
        assert_eq!(pieces.head().unwrap(), "begin and end");
        assert_eq!(pieces.head().unwrap(), "begin and end");
        assert_eq!(pieces.next().unwrap().unwrap().to_vec(), b"begin and end");
        assert_eq!((pieces.next().unwrap(), pieces.head().unwrap()), (None, Bytes::new()));
        assert!(pieces.is_at_end().unwrap());
        let mut zeros = PieceReader::of_stream(&[0_u8; 512][..], FileFormat::Raw).unwrap();
        assert!(!zeros.is_at_end().unwrap() && zeros.next().unwrap().is_some());
    }
}

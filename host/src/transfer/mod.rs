//! Export and import: copy a volume's content to or from a file or pipe.
//!
//! Content is copied in pieces of 4 MiB, each with a CRC32C. Known holes are neither read, sent nor
//! written: raw files stay sparse, and a hole takes some hundred bytes in a zstd file. A state file
//! next to the file records every finished piece. Running the same command again continues where
//! the last run ended, after comparing the existing data with the checksums. At the end everything
//! written is read back and compared: the file after an export, the volume after an import.
//!
//! If the reader of the pipe closes it, the command fails instead of being killed by a signal, so
//! that it can still detach the volume. While a transfer runs, its attachment keeps other clients
//! out. Between two runs no other client may have attached the volume (`ownership.rs`), because the
//! pieces might then come from different versions of the content.
//!
//! An export of a volume that this host has attached goes another way, through its attach daemon:
//! `live.rs`.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use ashlar_admin::{Failure, FailureKind};
use ashlar_client::Volume;
use ashlar_client::device::IoError;

use progress::{SharedObserver, StageMeter};

pub(crate) mod export;
mod image;
pub(crate) mod import;
mod live;
mod ownership;
mod part;
mod piece;
mod pieces;
pub(crate) mod progress;
mod source;
mod state;
pub(crate) mod target;

/// Unit of copying, checksums and progress records. Smaller pieces mean more records; larger ones
/// mean more repeated work after an interruption.
const PIECE_BYTES: u64 = 4 << 20;

/// Pieces in flight: enough to hide the latency of the nodes; 32 MiB of memory.
const PIECES_UNDER_WAY: usize = 8;

/// Time limit for detaching the volume.
const DETACH_WITHIN: Duration = Duration::from_secs(10);

/// Format of the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum FileFormat {
    /// Raw content.
    Raw,
    /// Compressed; decompress with `zstd -d`.
    Zstd,
}

impl FileFormat {
    /// The given format, or the one that matches the file's name.
    fn of(given: Option<FileFormat>, file: &Path) -> FileFormat {
        let by_name = match file.extension() {
            Some(extension) if extension == "zst" || extension == "zstd" => FileFormat::Zstd,
            _ => FileFormat::Raw,
        };
        given.unwrap_or(by_name)
    }

    fn name(self) -> &'static str {
        match self {
            FileFormat::Raw => "raw",
            FileFormat::Zstd => "zstd",
        }
    }
}

/// Whether the argument stands for standard input or output.
fn is_pipe(file: &Path) -> bool {
    file.as_os_str() == "-"
}

/// Appends `ending` to the path: `disk.img` becomes `disk.img.ashlar-export`.
fn beside(file: &Path, ending: &str) -> PathBuf {
    let mut name = file.as_os_str().to_owned();
    name.push(ending);
    PathBuf::from(name)
}

/// CRC32C of `len` zero bytes.
fn zero_crc(len: u64) -> u32 {
    static PIECE: OnceLock<u32> = OnceLock::new();
    let sum = |len: u64| {
        let zeros = [0; 16 << 10];
        let mut left = len;
        let mut crc = 0;
        while left > 0 {
            let now = usize::try_from(left).unwrap_or(usize::MAX).min(zeros.len());
            crc = crc32c::crc32c_append(crc, zeros.get(..now).unwrap_or_default());
            left -= now as u64;
        }
        crc
    };
    if len == PIECE_BYTES { *PIECE.get_or_init(|| sum(PIECE_BYTES)) } else { sum(len) }
}

/// Size of this piece, in a content of `total` bytes.
fn piece_len(number: u64, total: u64) -> u64 {
    total.saturating_sub(number.saturating_mul(PIECE_BYTES)).min(PIECE_BYTES)
}

/// Number of pieces in a content of `total` bytes.
fn piece_count(total: u64) -> u64 {
    total.div_ceil(PIECE_BYTES)
}

/// CRC32C of the whole content, combined from those of its pieces.
fn whole_crc(pieces: &[u32], total: u64) -> u32 {
    (0..).zip(pieces).fold(0, |whole, (number, crc)| {
        let len = usize::try_from(piece_len(number, total)).unwrap_or(usize::MAX);
        crc32c::crc32c_combine(whole, *crc, len)
    })
}

/// A runtime with several threads: file access and compression block the main task, and the volume
/// must be served meanwhile.
fn runtime() -> Result<tokio::runtime::Runtime, Failure> {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .map_err(|error| Failure::new(FailureKind::Error, "start a runtime").because(error))
}

/// Runs `work` on an attached volume until it ends or is interrupted, and detaches the volume in
/// any case.
async fn with_attached<T>(
    what: &str,
    volume: Volume,
    observer: &SharedObserver,
    work: impl AsyncFnOnce(&Volume) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let interrupted = observer.interruption()?;
    let outcome = tokio::select! {
        outcome = work(&volume) => outcome,
        () = interrupted => Err(Failure::new(FailureKind::Error, what.to_owned())
            .because("interrupted")
            .try_next("run the same command again to continue")),
    };
    let detached = volume.detach(DETACH_WITHIN).await;
    let outcome = outcome?;
    detached.map_err(|error| crate::connect::from_control(what, &error))?;
    Ok(outcome)
}

/// Whether the control plane rejected a call. After any other failure the call may have been executed, and a later run
/// needs the state file to find out.
fn is_refusal(failure: &Failure) -> bool {
    matches!(
        failure.kind(),
        FailureKind::Usage | FailureKind::NotFound | FailureKind::Conflict | FailureKind::Throttled
    )
}

/// Converts the error of a volume.
fn from_volume(what: &str, error: IoError) -> Failure {
    let kind = match error {
        IoError::Fenced(_) => FailureKind::Conflict,
        IoError::OutOfRange
        | IoError::ReadOnly
        | IoError::Damaged
        | IoError::TimedOut
        | IoError::Closed
        | IoError::GivenUp
        | IoError::Internal => FailureKind::Error,
    };
    Failure::new(kind, what.to_owned())
        .because(error)
        .try_next("run the same command again to continue")
}

/// Converts the error of a file.
fn from_file(what: &str, file: &Path, error: &io::Error) -> Failure {
    let kind = match error.kind() {
        io::ErrorKind::NotFound => FailureKind::NotFound,
        io::ErrorKind::AlreadyExists => FailureKind::Conflict,
        _ => FailureKind::Error,
    };
    Failure::new(kind, what.to_owned()).because(format!("{}: {error}", file.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sum_of_the_whole_is_that_of_its_pieces() {
        let total = PIECE_BYTES * 2 + 4096;
        let content: Vec<u8> = (0..total).map(|at| u8::try_from(at % 251).unwrap()).collect();
        let piece = usize::try_from(PIECE_BYTES).unwrap();
        let pieces: Vec<u32> = content.chunks(piece).map(crc32c::crc32c).collect();
        assert_eq!(piece_count(total), 3);
        assert_eq!(whole_crc(&pieces, total), crc32c::crc32c(&content));
        for len in [0, 4096, PIECE_BYTES] {
            let zeros = vec![0; usize::try_from(len).unwrap()];
            assert_eq!(zero_crc(len), crc32c::crc32c(&zeros));
        }
    }

    #[test]
    fn the_form_follows_the_files_name_unless_it_is_said() {
        assert_eq!(FileFormat::of(None, Path::new("a.img")), FileFormat::Raw);
        assert_eq!(FileFormat::of(None, Path::new("a.img.zst")), FileFormat::Zstd);
        assert_eq!(FileFormat::of(None, Path::new("-")), FileFormat::Raw);
        assert_eq!(FileFormat::of(Some(FileFormat::Raw), Path::new("a.zst")), FileFormat::Raw);
    }
}

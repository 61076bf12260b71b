//! The state file of a transfer, which allows the same command to resume it.
//!
//! It has one line of JSON per fact, appended when it becomes true: what is transferred, the volume
//! created for it, each attachment, each finished piece. An incomplete last line is ignored. The
//! lines need not be durable: before a line is used, it is compared with the actual data.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, BufRead, BufReader, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use ashlar_admin::internal::warn;
use ashlar_admin::{Failure, FailureKind};
use ashlar_client::origin::{Provenance, StateOrigin};
use serde::{Deserialize, Serialize};

/// Version of the file; any other is refused.
const VERSION: u32 = 1;

/// One line of the file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum StateLine {
    /// Repeated when the origin changes. Earlier releases ignore the repetition and the origin.
    Begun {
        version: u32,
        token: String,
        what: Vec<String>,
        origin: Option<StateOrigin>,
    },
    Volume(String),
    Attached(u64),
    Piece {
        crc32c: u32,
        end: u64,
    },
}

/// A finished piece.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FinishedPiece {
    pub(super) crc: u32,
    /// Length of the file after the piece, if that does not follow from its number.
    pub(super) end: u64,
}

/// The open state file of a transfer; locked while this value lives.
#[derive(Debug)]
pub(super) struct TransferState {
    path: PathBuf,
    file: File,
    origin: StateOrigin,
    /// Where the last run that attached the volume was.
    last_origin: Option<StateOrigin>,
    /// Client token of the transfer, the same in all runs.
    pub(super) token: String,
    /// The volume created for the transfer.
    pub(super) volume: Option<String>,
    /// Generation of the last recorded attachment.
    pub(super) generation: Option<u64>,
    /// The finished pieces, from the first on.
    pub(super) done: Vec<FinishedPiece>,
}

impl TransferState {
    /// Whether the state file can be written at `path`; not in a folder that is read-only.
    pub(super) fn can_be_at(path: &Path) -> bool {
        let opened = OpenOptions::new().read(true).append(true).create(true).open(path);
        !opened.is_err_and(|error| {
            matches!(
                error.kind(),
                io::ErrorKind::ReadOnlyFilesystem | io::ErrorKind::PermissionDenied
            )
        })
    }

    /// What identifies the transfer whose state file is at `path`, if there is one.
    pub(super) fn subject_at(path: &Path) -> Option<Vec<String>> {
        let mut first = Vec::new();
        BufReader::new(io::Read::take(File::open(path).ok()?, LINE_BYTES_MAX))
            .read_until(b'\n', &mut first)
            .ok()?;
        match serde_json::from_slice(&first).ok()? {
            StateLine::Begun { what, .. } => Some(what),
            StateLine::Volume(_) | StateLine::Attached(_) | StateLine::Piece { .. } => None,
        }
    }

    /// Opens the state file at `path`, or creates one for this transfer.
    ///
    /// # Errors
    /// A conflict if the file belongs to another transfer, or another process is using it.
    pub(super) fn open(path: &Path, what: Vec<String>, new_token: String) -> Result<Self, Failure> {
        let doing = || format!("use {}", path.display());
        let failed = |error: io::Error| Failure::new(FailureKind::Error, doing()).because(error);
        let open = OpenOptions::new().read(true).append(true).create(true).open(path);
        let mut file = open.map_err(failed)?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                return Err(Failure::new(FailureKind::Conflict, doing())
                    .because("another process is using it")
                    .try_next("wait until that process has finished"));
            }
            Err(TryLockError::Error(error)) => return Err(failed(error)),
        }
        let lines = read(&mut file).map_err(failed)?;
        let mut state = Self {
            path: path.to_path_buf(),
            origin: StateOrigin::of(&file).map_err(failed)?,
            last_origin: None,
            file,
            token: new_token,
            volume: None,
            generation: None,
            done: Vec::new(),
        };
        let Some(first) = lines.first() else {
            state.last_origin = Some(state.origin.clone());
            state.begin(what).map_err(failed)?;
            return Ok(state);
        };
        let conflict = |why: String| {
            Failure::new(FailureKind::Conflict, doing()).because(why).try_next(format!(
                "run the command that started it, or delete {} and start again",
                path.display()
            ))
        };
        match first {
            StateLine::Begun { version, token, what: kept, .. } if *version == VERSION => {
                if *kept != what {
                    return Err(conflict(format!(
                        "it belongs to another transfer: {}, not {}",
                        kept.join(", "),
                        what.join(", ")
                    )));
                }
                state.token.clone_from(token);
            }
            StateLine::Begun { version, .. } => {
                return Err(conflict(format!(
                    "it has version {version}; this release supports version {VERSION}"
                )));
            }
            StateLine::Volume(_) | StateLine::Attached(_) | StateLine::Piece { .. } => {
                return Err(conflict("its first line is missing".to_owned()));
            }
        }
        for line in &lines {
            match line {
                StateLine::Begun { origin, .. } => state.last_origin.clone_from(origin),
                StateLine::Volume(volume) => state.volume = Some(volume.clone()),
                StateLine::Attached(generation) => state.generation = Some(*generation),
                StateLine::Piece { crc32c, end } => {
                    state.done.push(FinishedPiece { crc: *crc32c, end: *end });
                }
            }
        }
        Ok(state)
    }

    fn begin(&mut self, what: Vec<String>) -> io::Result<()> {
        // Remove an incomplete first line.
        self.file.set_len(0)?;
        self.note_begun(what)?;
        // The token must survive if the volume does: a new one would create a second volume.
        self.file.sync_all()
    }

    fn note_begun(&mut self, what: Vec<String>) -> io::Result<()> {
        let (token, origin) = (self.token.clone(), self.last_origin.clone());
        self.note(&StateLine::Begun { version: VERSION, token, what, origin })
    }

    /// How this run relates to the last one.
    pub(super) fn provenance(&self) -> Provenance {
        self.origin.provenance(self.last_origin.as_ref())
    }

    fn note(&mut self, line: &StateLine) -> io::Result<()> {
        let mut text = serde_json::to_string(line).map_err(io::Error::other)?;
        text.push('\n');
        self.file.write_all(text.as_bytes())
    }

    /// Records the volume.
    pub(super) fn note_volume(&mut self, volume: &str) -> io::Result<()> {
        self.volume = Some(volume.to_owned());
        self.note(&StateLine::Volume(volume.to_owned()))
    }

    /// Records an attachment.
    pub(super) fn note_attached(&mut self, generation: u64) -> io::Result<()> {
        if self.last_origin.replace(self.origin.clone()).as_ref() != Some(&self.origin) {
            self.note_begun(Vec::new())?;
        }
        self.generation = Some(generation);
        self.note(&StateLine::Attached(generation))
    }

    /// Records the next finished piece.
    pub(super) fn note_piece(&mut self, done: FinishedPiece) -> io::Result<()> {
        self.done.push(done);
        self.note(&StateLine::Piece { crc32c: done.crc, end: done.end })
    }

    /// Keeps only the first `count` pieces, which match the actual data.
    pub(super) fn keep(&mut self, count: usize, what: Vec<String>) -> io::Result<()> {
        if count >= self.done.len() {
            return Ok(());
        }
        self.done.truncate(count);
        let lines =
            [self.volume.clone().map(StateLine::Volume), self.generation.map(StateLine::Attached)];
        let pieces: Vec<StateLine> = self
            .done
            .iter()
            .map(|done| StateLine::Piece { crc32c: done.crc, end: done.end })
            .collect();
        self.begin(what)?;
        lines.into_iter().flatten().chain(pieces).try_for_each(|line| self.note(&line))
    }

    /// Deletes the file, because the transfer is complete.
    pub(super) fn finish(self) -> io::Result<()> {
        std::fs::remove_file(&self.path)
    }

    /// Deletes the state file of a rejected transfer. The rejection is the error to report, so a failure here is only a
    /// warning.
    pub(super) fn forget(self) {
        let path = self.path.clone();
        if let Err(error) = self.finish() {
            warn(&format!("cannot delete {}: {error}", path.display()));
        }
    }
}

/// Removes the output of an export that copied nothing, because it would look like a backup. Also removes the state
/// file, unless a later run may need it to reclaim the attachment.
pub(super) fn discard(file: &Path, state: Option<TransferState>, with_notes: bool) {
    let Some(state) = state.filter(|state| state.done.is_empty()) else { return };
    if let Err(error) = std::fs::remove_file(file)
        && error.kind() != io::ErrorKind::NotFound
    {
        warn(&format!("{} has no content but cannot be removed: {error}", file.display()));
    }
    if with_notes {
        state.forget();
    }
}

/// A longer line is invalid.
const LINE_BYTES_MAX: u64 = 1 << 20;

/// Reads complete lines up to the first invalid one, and truncates the file there.
fn read(file: &mut File) -> io::Result<Vec<StateLine>> {
    file.seek(SeekFrom::Start(0))?;
    let mut lines = Vec::new();
    let mut whole = 0;
    let mut reader = BufReader::new(&mut *file);
    let mut text = Vec::new();
    loop {
        text.clear();
        let len = io::Read::take(&mut reader, LINE_BYTES_MAX).read_until(b'\n', &mut text)?;
        match serde_json::from_slice(&text) {
            Ok(line) if text.ends_with(b"\n") => lines.push(line),
            _ => break,
        }
        whole += len as u64;
    }
    drop(reader);
    // A crash leaves the beginning of the first line, or zeroes.
    let is_torn = text.iter().zip(br#"{"begun":"#).all(|(found, ours)| found == ours)
        || text.iter().all(|byte| *byte == 0);
    if lines.is_empty() && !is_torn {
        return Err(io::Error::other("it exists and is not the state file of a transfer"));
    }
    file.set_len(whole)?;
    Ok(lines)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn what() -> Vec<String> {
        vec!["export".to_owned(), "vol-a-1".to_owned()]
    }

    #[test]
    fn notes_are_found_again_without_a_line_that_was_cut_off() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("notes");
        let mut state = TransferState::open(&path, what(), "first".to_owned()).unwrap();
        state.note_volume("vol-a-1").unwrap();
        state.note_attached(3).unwrap();
        state.note_piece(FinishedPiece { crc: 7, end: 70 }).unwrap();
        state.note_piece(FinishedPiece { crc: 8, end: 80 }).unwrap();
        drop(state);
        let mut text = std::fs::read(&path).unwrap();
        text.truncate(text.len() - 3);
        std::fs::write(&path, text).unwrap();
        let mut again = TransferState::open(&path, what(), "second".to_owned()).unwrap();
        assert_eq!((again.token.as_str(), again.generation), ("first", Some(3)));
        assert_eq!(again.done, [FinishedPiece { crc: 7, end: 70 }]);
        again.note_piece(FinishedPiece { crc: 9, end: 90 }).unwrap();
        again.keep(1, what()).unwrap();
        drop(again);
        let last = TransferState::open(&path, what(), "third".to_owned()).unwrap();
        assert_eq!(last.done, [FinishedPiece { crc: 7, end: 70 }]);
        assert_eq!((last.volume.as_deref(), last.generation), (Some("vol-a-1"), Some(3)));
        last.finish().unwrap();
        assert!(!path.exists());
    }

    #[test]
    fn an_export_that_was_refused_leaves_nothing_unless_pieces_are_done() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("disk");
        let notes = folder.path().join("notes");
        let begin = || {
            std::fs::write(&file, [0; 4096]).unwrap();
            TransferState::open(&notes, vec!["export".to_owned()], "t".to_owned()).unwrap()
        };
        discard(&file, Some(begin()), true);
        assert!(!file.exists() && !notes.exists());
        discard(&file, Some(begin()), false);
        assert!(!file.exists() && notes.exists(), "the volume may still be attached to it");
        let mut state = begin();
        state.note_piece(FinishedPiece { crc: 1, end: 4096 }).unwrap();
        discard(&file, Some(state), true);
        assert!(file.exists() && notes.exists(), "it can be resumed");
        discard(&file, None, true);
        assert!(file.exists());
    }

    #[test]
    fn a_place_that_cannot_be_written_is_no_place_for_notes() {
        let folder = tempfile::tempdir().unwrap();
        assert!(TransferState::can_be_at(&folder.path().join("notes")));
        // Even root cannot create a file there.
        assert!(!TransferState::can_be_at(Path::new("/sys/kernel/notes-of-a-test")));
    }

    #[test]
    fn notes_of_something_else_or_in_use_are_refused() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("notes");
        let held = TransferState::open(&path, what(), "t".to_owned()).unwrap();
        assert_eq!(
            TransferState::open(&path, what(), "t".to_owned()).unwrap_err().kind(),
            FailureKind::Conflict
        );
        drop(held);
        let other = vec!["import".to_owned()];
        let refused = TransferState::open(&path, other, "t".to_owned()).unwrap_err();
        assert!(refused.to_string().contains("another transfer"), "{refused}");
        let newer = "{\"begun\":{\"version\":2,\"token\":\"t\",\"what\":[]}}\n";
        std::fs::write(&path, newer).unwrap();
        let refused = TransferState::open(&path, what(), "t".to_owned()).unwrap_err();
        assert!(refused.to_string().contains("version 2"), "{refused}");
    }
}

//! Writes a volume's content to a file or to standard output.

use std::fs::{File, OpenOptions};
use std::io::{self, IsTerminal, Write};
use std::os::unix::fs::FileExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ashlar_admin::internal::{quoted, warn};
use ashlar_admin::{Failure, FailureKind};
use ashlar_client::Volume;
use ashlar_host_base::export_format::ZSTD_LEVEL;
use ashlar_proto::v1;
use futures::{StreamExt, TryStreamExt, stream};
use serde::Serialize;
use zstd::bulk::Compressor;
use zstd::zstd_safe::CParameter;

use super::live::{self, LiveExport};
use super::piece::TransferPiece;
use super::pieces::PieceReader;
use super::progress::TransferObserver;
use super::state::{FinishedPiece, TransferState, discard};
use super::{
    FileFormat, PIECE_BYTES, PIECES_UNDER_WAY, SharedObserver, StageMeter, beside, from_file,
    from_volume, is_pipe, is_refusal, ownership, piece_count, piece_len, runtime, target,
    whole_crc,
};
use crate::Host;
use crate::connect::{ZoneClient, client_token};

/// Suffix of the state file.
const NOTES: &str = ".ashlar-export";

/// How to export a volume.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ExportOptions {
    volume: String,
    file: PathBuf,
    /// Format of the file. `None`: zstd if the name ends in `.zst`, otherwise raw.
    pub form: Option<FileFormat>,
}

impl ExportOptions {
    /// The defaults for the volume with this id or name. The file `-` is standard output.
    pub fn new(volume: impl Into<String>, file: impl Into<PathBuf>) -> Self {
        Self { volume: volume.into(), file: file.into(), form: None }
    }
}

impl Host {
    /// Exports a volume that is detached or attached to this host. Resumes an interrupted export of a detached one.
    ///
    /// # Errors
    /// If the control plane, the volume or the host refuses, or the file does not match what was written. A conflict
    /// if the file exists, as after a finished export.
    pub fn export(
        &self,
        arguments: &ExportOptions,
        observer: impl TransferObserver,
    ) -> Result<Exported, Failure> {
        let zone = &self.zone()?;
        let what = format!("export volume {}", arguments.volume);
        let file = target::check(&what, &arguments.volume, &arguments.file)?;
        if is_pipe(&file) && io::stdout().is_terminal() {
            return Err(Failure::new(FailureKind::Usage, what)
                .because("standard output is a terminal")
                .try_next("choose a file, or use a pipe"));
        }
        if let Some(warning) = target::misleading_name(&file, arguments.form) {
            warn(&warning);
        }
        let runtime = runtime()?;
        let observer: SharedObserver = Arc::new(observer);
        let view = runtime.block_on(export((arguments, &file), zone, &self.attachments, &observer));
        // If it was interrupted, a thread may be writing to a pipe that nobody reads.
        runtime.shutdown_background();
        view
    }
}

/// A finished export.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct Exported {
    /// Id of the volume.
    pub volume: String,
    /// The file, or `-` for standard output.
    pub file: PathBuf,
    /// `raw` or `zstd`.
    pub form: &'static str,
    /// Size of the volume.
    pub size_bytes: u64,
    /// Bytes that are not holes.
    pub data_bytes: u64,
    /// Checksum of the whole content, with holes as zeros.
    pub crc32c: String,
    /// Number of pieces that an earlier run had completed.
    pub resumed_pieces: u64,
    /// Whether the file was read back and compared; not possible for a pipe.
    pub verified: bool,
    /// Whether the volume was attached: the content is that of the moment when the export began.
    pub attached: bool,
}

async fn export(
    (arguments, file): (&ExportOptions, &Path),
    zone: &ZoneClient,
    attachments: &Path,
    observer: &SharedObserver,
) -> Result<Exported, Failure> {
    let volume = &arguments.volume;
    let what = format!("export volume {volume}");
    let found = ownership::find(zone, &what, volume).await?;
    let form = FileFormat::of(arguments.form, file);
    // A state file belongs to an export that attached the volume itself.
    if is_pipe(file) || !beside(file, NOTES).exists() {
        let there = format!("ashlar volume export {volume} {}", quoted(&file.to_string_lossy()));
        if let Some(attached) = live::find(&what, attachments, &found, &there)? {
            let written = LiveExport::new((&what, file), (form, observer), attached).run().await?;
            return Ok(Exported {
                volume: found.id,
                file: file.to_owned(),
                form: form.name(),
                size_bytes: written.size_bytes,
                data_bytes: written.data_bytes,
                crc32c: format!("{:08x}", written.crc),
                resumed_pieces: 0,
                verified: !is_pipe(file),
                attached: true,
            });
        }
    }
    export_detached(&what, (file, form), &found, zone, observer).await
}

async fn export_detached(
    what: &str,
    (file, form): (&Path, FileFormat),
    found: &v1::Volume,
    zone: &ZoneClient,
    observer: &SharedObserver,
) -> Result<Exported, Failure> {
    let total = found.geometry.unwrap_or_default().size_bytes;
    let to_pipe = is_pipe(file);
    let subject = || {
        let place = std::path::absolute(file).unwrap_or_else(|_| file.to_owned());
        vec![
            "export".to_owned(),
            found.id.clone(),
            total.to_string(),
            form.name().to_owned(),
            place.display().to_string(),
        ]
    };
    let mut state = if to_pipe { None } else { Some(open_notes(what, file, subject())?) };
    let failed = |error: io::Error| from_file(what, file, &error);
    let resumed = match &mut state {
        Some(state) => keep_matching_pieces(what, state, (file, form), found, subject())?,
        None => 0,
    };
    let end = state.as_ref().and_then(|state| state.done.last()).map_or(0, |done| done.end);
    let mut sink = match PieceSink::open(file, form, total, end) {
        Ok(sink) => sink,
        Err(error) => {
            let has_attached = state.as_ref().is_some_and(|state| state.generation.is_some());
            discard(file, state, !has_attached);
            return Err(failed(error));
        }
    };
    let token = state.as_ref().map_or_else(client_token, |state| state.token.clone());
    let taken = ownership::take(zone, (what, "export"), found, &token, state.as_mut()).await;
    let volume = match taken {
        Ok(volume) => volume,
        Err(failure) => {
            discard(file, state, is_refusal(&failure));
            return Err(failure);
        }
    };
    let copying = Exporter { what, total, observer, file };
    let copied = super::with_attached(what, volume, observer, async |volume| {
        copying.run(volume, resumed, &mut sink, state.as_mut()).await
    });
    let copied = copied.await;
    if copied.is_err() {
        // Keep the state file: if the detach failed, it identifies the attachment as ours.
        discard(file, state.take(), false);
    }
    let crcs = copied?;
    let data_bytes = sink.finish().map_err(failed)?;
    let data_bytes = match data_bytes {
        Some(bytes) => bytes,
        None => verify(what, file, form, &crcs, observer)?,
    };
    if let Some(state) = state {
        state.finish().map_err(failed)?;
    }
    Ok(Exported {
        volume: found.id.clone(),
        file: file.to_owned(),
        form: form.name(),
        size_bytes: total,
        data_bytes,
        crc32c: format!("{:08x}", whole_crc(&crcs, total)),
        resumed_pieces: resumed,
        verified: !to_pipe,
        attached: false,
    })
}

/// The error for an output file that already exists.
pub(super) fn exists_already(what: &str, file: &Path) -> Failure {
    Failure::new(FailureKind::Conflict, what)
        .because(format!("{} already exists", file.display()))
        .try_next("choose another file, or delete this one")
}

/// Opens the state file next to the output file. An output file without one cannot be resumed.
fn open_notes(what: &str, file: &Path, subject: Vec<String>) -> Result<TransferState, Failure> {
    let notes = beside(file, NOTES);
    if file.symlink_metadata().is_ok() && !(file.is_file() && notes.exists()) {
        return Err(exists_already(what, file));
    }
    TransferState::open(&notes, subject, client_token())
}

/// Forgets the recorded pieces that the file lacks; returns the number of the others.
fn keep_matching_pieces(
    what: &str,
    state: &mut TransferState,
    (file, form): (&Path, FileFormat),
    volume: &v1::Volume,
    subject: Vec<String>,
) -> Result<u64, Failure> {
    let failed = |error: io::Error| from_file(what, file, &error);
    let matching = matching_pieces(state, file, form).map_err(failed)?;
    if matching == 0 && has_foreign_content(file, state, volume) {
        return Err(exists_already(what, file));
    }
    state.keep(matching, subject).map_err(failed)?;
    Ok(matching as u64)
}

/// Whether a file in which no recorded piece was found has content that is not this export's. A state file may outlive
/// its output. Only a run that was killed in its first piece leaves content without a record.
fn has_foreign_content(file: &Path, state: &TransferState, volume: &v1::Volume) -> bool {
    let was_killed =
        state.done.is_empty() && ownership::is_attached_by(volume, "export", &state.token);
    !was_killed && file.metadata().is_ok_and(|found| found.blocks() > 0)
}

/// Compares the file with the recorded checksums; returns the number of pieces that match.
fn matching_pieces(state: &TransferState, file: &Path, form: FileFormat) -> io::Result<usize> {
    let mut matching = 0;
    if let Some(last) = state.done.last()
        && file.exists()
    {
        let mut pieces = PieceReader::of_file(file, form, Some(last.end))?;
        for done in &state.done {
            // An unreadable piece does not match: its frame may be truncated or damaged.
            match pieces.next() {
                Ok(Some(piece)) if piece.crc() == done.crc => matching += 1,
                _ => break,
            }
        }
    }
    Ok(matching)
}

/// Reads pieces from the volume in order, several at a time, and passes them to the sink.
struct Exporter<'a> {
    what: &'a str,
    total: u64,
    observer: &'a SharedObserver,
    file: &'a Path,
}

impl Exporter<'_> {
    async fn run(
        &self,
        volume: &Volume,
        from: u64,
        sink: &mut PieceSink,
        mut state: Option<&mut TransferState>,
    ) -> Result<Vec<u32>, Failure> {
        let known = state.as_ref().map(|state| state.done.iter().map(|done| done.crc).collect());
        let mut crcs: Vec<u32> = known.unwrap_or_default();
        let mut meter = StageMeter::new(self.total, "exporting", self.observer);
        meter.add(from * PIECE_BYTES);
        let reads = (from..piece_count(self.total))
            .map(|number| TransferPiece::read(volume, number, piece_len(number, self.total)));
        let mut pieces = stream::iter(reads).buffered(PIECES_UNDER_WAY);
        while let Some(piece) =
            pieces.try_next().await.map_err(|error| from_volume(self.what, error))?
        {
            let failed = |error: io::Error| from_file(self.what, self.file, &error);
            let end = sink.put(&piece).map_err(failed)?;
            let crc = piece.crc();
            crcs.push(crc);
            if let Some(state) = &mut state {
                state.note_piece(FinishedPiece { crc, end }).map_err(failed)?;
            }
            meter.add(piece.len);
        }
        Ok(crcs)
    }
}

/// Receives the pieces in order.
pub(super) struct PieceSink {
    out: Out,
    /// Set if the content is compressed.
    compressor: Option<Compressor<'static>>,
    /// Cached compressed form of an all-zero piece; most pieces of a large volume are holes.
    hole: Vec<u8>,
    /// Bytes written so far, after compression.
    end: u64,
    data_bytes: u64,
}

enum Out {
    File(File),
    Pipe(io::Stdout),
}

impl PieceSink {
    /// Opens the file to continue at `end`; truncates what follows.
    pub(super) fn open(path: &Path, form: FileFormat, total: u64, end: u64) -> io::Result<Self> {
        let out = if is_pipe(path) {
            Out::Pipe(io::stdout())
        } else {
            let file = OpenOptions::new().create(true).write(true).truncate(false).open(path)?;
            file.set_len(end)?;
            if form == FileFormat::Raw {
                file.set_len(total)?;
            }
            Out::File(file)
        };
        let compressor = match form {
            FileFormat::Raw => None,
            FileFormat::Zstd => {
                let mut compressor = Compressor::new(ZSTD_LEVEL)?;
                compressor.set_parameter(CParameter::ChecksumFlag(true))?;
                Some(compressor)
            }
        };
        Ok(Self { out, compressor, hole: Vec::new(), end, data_bytes: 0 })
    }

    /// Compresses the piece into its own frame, so that the file can be truncated after any piece.
    fn packed(&mut self, piece: &TransferPiece) -> io::Result<Option<Vec<u8>>> {
        let Some(compressor) = &mut self.compressor else { return Ok(None) };
        let is_hole = piece.parts.is_empty() && piece.len == PIECE_BYTES;
        if is_hole && !self.hole.is_empty() {
            return Ok(Some(self.hole.clone()));
        }
        let packed = compressor.compress(&piece.to_vec())?;
        if is_hole {
            self.hole.clone_from(&packed);
        }
        Ok(Some(packed))
    }

    /// Writes the next piece; returns the number of bytes written so far.
    pub(super) fn put(&mut self, piece: &TransferPiece) -> io::Result<u64> {
        self.data_bytes += piece.data_bytes();
        let packed = self.packed(piece)?;
        match (&mut self.out, packed) {
            (Out::File(file), Some(packed)) => {
                file.write_all_at(&packed, self.end)?;
                self.end += packed.len() as u64;
            }
            (Out::File(file), None) => {
                for (offset, data) in &piece.parts {
                    file.write_all_at(data, self.end + offset)?;
                }
                self.end += piece.len;
            }
            (Out::Pipe(pipe), packed) => {
                let bytes = packed.unwrap_or_else(|| piece.to_vec());
                pipe.write_all(&bytes)?;
                self.end += bytes.len() as u64;
            }
        }
        Ok(self.end)
    }

    /// Syncs the file; or flushes the pipe, and returns how much of the content was data.
    pub(super) fn finish(&mut self) -> io::Result<Option<u64>> {
        match &mut self.out {
            Out::File(file) => file.sync_all().map(|()| None),
            Out::Pipe(pipe) => pipe.flush().map(|()| Some(self.data_bytes)),
        }
    }
}

/// Reads the file back and compares every piece; returns how much of it is data.
pub(super) fn verify(
    what: &str,
    file: &Path,
    form: FileFormat,
    crcs: &[u32],
    observer: &SharedObserver,
) -> Result<u64, Failure> {
    let failed = |error: io::Error| from_file(what, file, &error);
    let mut meter = StageMeter::new(crcs.len() as u64 * PIECE_BYTES, "comparing", observer);
    let mut pieces = PieceReader::of_file(file, form, None).map_err(failed)?;
    let mut data_bytes = 0;
    for (number, crc) in (0u64..).zip(crcs) {
        let piece = pieces.next().map_err(failed)?.unwrap_or_default();
        if piece.crc() != *crc {
            return Err(Failure::new(FailureKind::Error, what.to_owned())
                .because(format!(
                    "{} does not match the written data, starting at byte {} of the content",
                    file.display(),
                    number * PIECE_BYTES
                ))
                .try_next("check the disk; run the same command again to rewrite the rest"));
        }
        data_bytes += piece.data_bytes();
        meter.add(PIECE_BYTES);
    }
    Ok(data_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transfer::progress::unobserved;

    #[test]
    fn a_file_that_does_not_hold_what_was_written_is_refused_with_the_place() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("disk");
        let total = 2 * PIECE_BYTES + 4096;
        let file = File::create(&path).unwrap();
        file.set_len(total).unwrap();
        file.write_all_at(&[7; 4096], PIECE_BYTES).unwrap();
        let mut pieces = PieceReader::of_file(&path, FileFormat::Raw, None).unwrap();
        let crcs: Vec<u32> =
            std::iter::from_fn(|| pieces.next().unwrap()).map(|piece| piece.crc()).collect();
        let verified = || verify("export", &path, FileFormat::Raw, &crcs, &unobserved());
        assert_eq!(verified().unwrap(), 4096);
        file.write_all_at(&[8], PIECE_BYTES + 5).unwrap();
        let refused = verified().unwrap_err();
        assert!(refused.to_string().contains(&format!("byte {PIECE_BYTES} ")), "{refused}");
        file.write_all_at(&[7], PIECE_BYTES + 5).unwrap();
        file.set_len(PIECE_BYTES).unwrap();
        assert!(verified().is_err(), "it was cut off");
    }

    #[test]
    fn holes_between_data_are_unpacked_where_they_were() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("disk.zst");
        let hole = || TransferPiece { len: PIECE_BYTES, parts: Vec::new() };
        let data = TransferPiece { parts: vec![(4096, "data".into())], ..hole() };
        let pieces = [hole(), data, hole(), hole(), TransferPiece { len: 5000, parts: Vec::new() }];
        let total = pieces.iter().map(|piece| piece.len).sum();
        let mut sink = PieceSink::open(&path, FileFormat::Zstd, total, 0).unwrap();
        for piece in &pieces {
            sink.put(piece).unwrap();
        }
        let mut unpacked = PieceReader::of_file(&path, FileFormat::Zstd, None).unwrap();
        for piece in &pieces {
            let again = unpacked.next().unwrap().unwrap();
            assert_eq!((again.len, again.crc()), (piece.len, piece.crc()));
        }
        assert_eq!(unpacked.next().unwrap(), None);
    }
}

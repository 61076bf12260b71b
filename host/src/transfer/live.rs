//! Exports a point-in-time image of a volume attached to this host, while programs keep writing.
//!
//! The attach daemon sends the content region by region, starting with regions about to be overwritten
//! (`client/src/daemon/copy.rs`). A raw file accepts them in any order. For a compressed file or a pipe, they pass
//! through an unnamed temporary file, which retains only regions that arrived early.
//!
//! The output gets its final name only when complete and verified. An interrupted export cannot be resumed, because
//! that point in time is gone.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

use ashlar_admin::internal::warn;
use ashlar_admin::{Failure, FailureKind};
use ashlar_client::daemon::{self, CopiedRegion, DaemonStatus, VolumeCopy};
use ashlar_client::mount;
use ashlar_env::task::spawn_thread;
use ashlar_host_base::daemons::unserved;
use ashlar_host_base::failures::from_daemon;
use ashlar_proto::v1;
use nix::fcntl::{FallocateFlags, fallocate};

use super::export::{PieceSink, verify};
use super::part::{self, PartFile, folder_of};
use super::piece::TransferPiece;
use super::pieces::PieceReader;
use super::source::{nameless, temporary_folder};
use super::{
    FileFormat, PIECE_BYTES, PIECES_UNDER_WAY, SharedObserver, StageMeter, from_file, is_pipe,
    piece_count, piece_len, whole_crc,
};

/// Unit in which the daemon sends: a part of a piece.
const REGION_BYTES: u64 = VolumeCopy::REGION_BYTES;

const _: () = assert!(PIECE_BYTES / REGION_BYTES * REGION_BYTES == PIECE_BYTES);

/// An export of a volume that this host has attached.
#[derive(Clone)]
pub(super) struct LiveExport {
    what: String,
    file: PathBuf,
    form: FileFormat,
    observer: SharedObserver,
    /// Set when the caller no longer waits: the threads then stop, and leave the output alone.
    is_over: Arc<AtomicBool>,
    /// Folder of the attachment.
    folder: PathBuf,
    status: Arc<DaemonStatus>,
}

/// What was written.
#[derive(Debug)]
pub(super) struct WriteTotals {
    pub(super) size_bytes: u64,
    pub(super) data_bytes: u64,
    pub(super) crc: u32,
}

/// An attachment on this host: its folder and its daemon's status.
pub(super) type AttachedHere = (PathBuf, Arc<DaemonStatus>);

/// Finds the volume's attachment on this host. `None` if the volume is detached, or attached by an earlier transfer.
///
/// # Errors
/// If it is attached to another host, where `command` would export it, or its daemon does not respond.
pub(super) fn find(
    what: &str,
    attachments: &Path,
    found: &v1::Volume,
    command: &str,
) -> Result<Option<AttachedHere>, Failure> {
    let Some(attachment) = &found.attachment else { return Ok(None) };
    let refused = |why: String| Failure::new(FailureKind::Conflict, what).because(why);
    if let Some(folder) = daemon::find(attachments, &found.id) {
        match daemon::status(&folder) {
            // The daemon of a reader or a fenced client does not own the current attachment.
            Ok(status) if status.generation != attachment.generation => {}
            Ok(status) => return Ok(Some((folder, Arc::new(status)))),
            Err(error) => {
                return Err(refused(format!("it is attached here: {}", unserved(&folder, &error)))
                    .try_next(format!("ashlar attach {}, then export again", found.id)));
            }
        }
    }
    if super::ownership::is_of_transfer(attachment) {
        return Ok(None);
    }
    Err(refused(format!("it is attached to {}", attachment.client_name))
        .try_next(format!("on that host, as the user that attached it: {command}")))
}

impl LiveExport {
    pub(super) fn new(
        (what, file): (&str, &Path),
        (form, observer): (FileFormat, &SharedObserver),
        (folder, status): AttachedHere,
    ) -> Self {
        Self {
            what: what.to_owned(),
            file: file.to_owned(),
            form,
            observer: observer.clone(),
            is_over: Arc::default(),
            folder,
            status,
        }
    }

    /// Exports until done or interrupted. After an interruption, a thread may still be writing to a pipe.
    ///
    /// # Errors
    /// On a daemon error, a file error or an interruption. No output file is left.
    pub(super) async fn run(self) -> Result<WriteTotals, Failure> {
        let (interrupted, is_over) = (self.observer.interruption()?, self.is_over.clone());
        let (what, part) = (self.what.clone(), PartFile::path_of(&self.file));
        let is_pipe = is_pipe(&self.file);
        let writing = tokio::task::spawn_blocking(move || self.write());
        tokio::select! {
            written = writing => {
                is_over.store(true, Ordering::SeqCst);
                written.map_err(|error| Failure::new(FailureKind::Error, what).because(error))?
            }
            () = interrupted => {
                is_over.store(true, Ordering::SeqCst);
                if !is_pipe {
                    part::remove(&part);
                }
                let why = "interrupted; an export of an attached volume cannot be resumed";
                Err(Failure::new(FailureKind::Error, what).because(why).try_next("run it again"))
            }
        }
    }

    fn write(&self) -> Result<WriteTotals, Failure> {
        if is_pipe(&self.file) {
            return self.write_to(&self.file);
        }
        let part = PartFile::open(&self.what, &self.file)?;
        let written = self.write_to(part.path());
        if self.is_over.load(Ordering::SeqCst) {
            // The path may be that of the next export by now.
            return written;
        }
        let written = written.inspect_err(|_| part::remove(part.path()))?;
        part.publish(&self.what, &self.file)?;
        Ok(written)
    }

    /// Writes the content to `path`, and verifies it.
    fn write_to(&self, path: &Path) -> Result<WriteTotals, Failure> {
        let failed = |error: io::Error| from_file(&self.what, &self.file, &error);
        let is_in_order = is_pipe(path) || self.form != FileFormat::Raw;
        let store = if is_in_order {
            let folder = if is_pipe(path) { temporary_folder() } else { folder_of(path) };
            nameless(&folder).map_err(|error| from_file(&self.what, &folder, &error))?
        } else {
            OpenOptions::new().read(true).write(true).open(path).map_err(failed)?
        };
        self.check_place(&store)?;
        self.write_out();
        let copy = VolumeCopy::begin(&self.folder).map_err(|e| from_daemon(&self.what, &e))?;
        let total = copy.size_bytes();
        store.set_len(total).map_err(failed)?;
        let sink = is_in_order.then(|| PieceSink::open(path, self.form, total, 0));
        let mut sink = sink.transpose().map_err(failed)?;
        let crcs = self.copy(copy, &store, sink.as_mut())?;
        let data_bytes = match &mut sink {
            Some(sink) => sink.finish().map_err(failed)?,
            None => store.sync_all().map(|()| None).map_err(failed)?,
        };
        let data_bytes = match data_bytes {
            Some(bytes) => bytes,
            None => verify(&self.what, path, self.form, &crcs, &self.observer)?,
        };
        Ok(WriteTotals { size_bytes: total, data_bytes, crc: whole_crc(&crcs, total) })
    }

    /// Rejects an output file on the volume itself: its writes would wait for the export.
    fn check_place(&self, store: &File) -> Result<(), Failure> {
        let store = store.metadata().map_err(|error| from_file(&self.what, &self.file, &error))?;
        let is_on = |dir: &&PathBuf| std::fs::metadata(dir).is_ok_and(|d| d.dev() == store.dev());
        match self.status.mounts.iter().find(is_on) {
            None => Ok(()),
            Some(dir) => Err(Failure::new(FailureKind::Conflict, &self.what)
                .because(format!("it would be written to the volume itself, on {}", dir.display()))
                .try_next("choose a file elsewhere; for a pipe, set TMPDIR to a folder elsewhere")),
        }
    }

    /// Syncs mounted file systems, so that the export includes their cached writes.
    fn write_out(&self) {
        if let Some(file) = &self.status.fuse_file
            && let Err(error) = mount::try_flush(file)
        {
            warn(&format!("the export may lack the latest writes: {error}"));
        }
    }

    /// Receives regions on another thread, and emits the pieces in order. Returns their checksums.
    fn copy(
        &self,
        copy: VolumeCopy,
        store: &File,
        mut sink: Option<&mut PieceSink>,
    ) -> Result<Vec<u32>, Failure> {
        let failed = |error: io::Error| from_file(&self.what, &self.file, &error);
        let total = copy.size_bytes();
        let mut grants = copy.grants().map_err(failed)?;
        let arrivals = Arc::new(ReceivedRegions::of(total));
        let receiver = Receiver {
            export: self.clone(),
            store: store.try_clone().map_err(failed)?,
            arrivals: arrivals.clone(),
        };
        // Not joined: the thread finishes by itself, at the latest with the first region after the export is over.
        let thread = spawn_thread("export-regions", move || receiver.run(copy));
        drop(thread.map_err(failed)?);
        let stored = store.try_clone().map_err(failed)?;
        let mut pieces =
            PieceReader::of_open_file(stored, total, FileFormat::Raw).map_err(failed)?;
        let mut meter = StageMeter::new(total, "exporting", &self.observer);
        let mut crcs = Vec::new();
        for number in 0..piece_count(total) {
            // An error means that the daemon is gone; the other thread knows why.
            drop(grants.until((number + PIECES_UNDER_WAY as u64) * PIECE_BYTES));
            crcs.push(arrivals.wait(number, total)?);
            let len = piece_len(number, total);
            if let Some(sink) = &mut sink {
                let put = pieces.next().and_then(|piece| sink.put(&piece.unwrap_or_default()));
                // Otherwise the other thread would wait for ever, and keep the daemon's copy open.
                put.inspect_err(|_| drop(grants.until(total))).map_err(failed)?;
                punch_hole(store, number * PIECE_BYTES, len);
            }
            meter.add(len);
        }
        Ok(crcs)
    }
}

/// Punches a hole over content already emitted. Without hole support, the space stays in use until the end.
fn punch_hole(store: &File, at: u64, len: u64) {
    let flags = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
    if let (Ok(at), Ok(len)) = (i64::try_from(at), i64::try_from(len))
        && let Err(error) = fallocate(store, flags, at, len)
    {
        tracing::debug!(%error, "cannot punch a hole");
    }
}

/// Receives regions from the daemon.
struct Receiver {
    export: LiveExport,
    store: File,
    arrivals: Arc<ReceivedRegions>,
}

impl Receiver {
    fn run(self, mut copy: VolumeCopy) {
        let mut hole_crc = None;
        let failure = loop {
            match copy.next_region() {
                _ if self.export.is_over.load(Ordering::SeqCst) => {
                    break self.failed("interrupted");
                }
                Ok(Some(region)) => {
                    if let Err(error) = self.keep(region, &mut hole_crc) {
                        break from_file(&self.export.what, &self.export.file, &error);
                    }
                }
                // Reported only if a region turns out to be missing.
                Ok(None) => break self.failed("the attach daemon did not send everything"),
                Err(error) => break self.failed(&error.to_string()),
            }
        };
        self.arrivals.end(failure);
    }

    fn failed(&self, why: &str) -> Failure {
        Failure::new(FailureKind::Error, &self.export.what)
            .because(why)
            .try_next("run it again; an export of an attached volume starts over")
    }

    fn keep(&self, region: CopiedRegion, hole_crc: &mut Option<u32>) -> io::Result<()> {
        let piece = TransferPiece::of_content(region.content);
        for (offset, data) in &piece.parts {
            self.store.write_all_at(data, region.offset + offset)?;
        }
        let is_hole = piece.parts.is_empty() && piece.len == REGION_BYTES;
        let crc = if is_hole { *hole_crc.get_or_insert_with(|| piece.crc()) } else { piece.crc() };
        self.arrivals.add(region.offset / REGION_BYTES, crc);
        Ok(())
    }
}

/// The regions received so far.
#[derive(Debug)]
struct ReceivedRegions {
    regions: Mutex<Regions>,
    changed: Condvar,
}

#[derive(Debug)]
struct Regions {
    /// Checksum of each region that is in the store.
    crcs: Vec<Option<u32>>,
    /// Why no more regions will arrive.
    end: Option<Failure>,
}

impl ReceivedRegions {
    fn of(total: u64) -> Self {
        let count = usize::try_from(total.div_ceil(REGION_BYTES)).unwrap_or(usize::MAX);
        let regions = Regions { crcs: vec![None; count], end: None };
        Self { regions: Mutex::new(regions), changed: Condvar::new() }
    }

    fn lock(&self) -> MutexGuard<'_, Regions> {
        self.regions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn add(&self, region: u64, crc: u32) {
        let mut regions = self.lock();
        if let Ok(at) = usize::try_from(region)
            && let Some(place) = regions.crcs.get_mut(at)
        {
            *place = Some(crc);
        }
        self.changed.notify_all();
    }

    fn end(&self, failure: Failure) {
        self.lock().end = Some(failure);
        self.changed.notify_all();
    }

    /// Waits for all regions of a piece; returns its checksum.
    fn wait(&self, piece: u64, total: u64) -> Result<u32, Failure> {
        let len = piece_len(piece, total);
        let first = piece * PIECE_BYTES / REGION_BYTES;
        let mut regions = self.lock();
        loop {
            if let Some(crc) = regions.crc(first, len) {
                return Ok(crc);
            }
            if let Some(failure) = regions.end.take() {
                return Err(failure);
            }
            regions = self.changed.wait(regions).unwrap_or_else(PoisonError::into_inner);
        }
    }
}

impl Regions {
    /// Checksum of `len` bytes starting at region `first`, if all have arrived.
    fn crc(&self, first: u64, len: u64) -> Option<u32> {
        let mut whole = 0;
        for number in 0..len.div_ceil(REGION_BYTES) {
            let crc = *self.crcs.get(usize::try_from(first + number).ok()?)?;
            let of_region = (len - number * REGION_BYTES).min(REGION_BYTES);
            whole = crc32c::crc32c_combine(whole, crc?, usize::try_from(of_region).ok()?);
        }
        Some(whole)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn volume(client: Option<&str>) -> v1::Volume {
        let attachment = client.map(|name| v1::Attachment {
            client_name: name.to_owned(),
            generation: 3,
            ..Default::default()
        });
        v1::Volume { id: "vol-a-1".to_owned(), attachment, ..Default::default() }
    }

    #[test]
    fn a_volume_that_is_attached_elsewhere_is_refused_with_the_command_to_run_there() {
        let none = tempfile::tempdir().unwrap();
        let find = |client| {
            find("export it", none.path(), &volume(client), "ashlar volume export it file")
        };
        assert!(find(None).unwrap().is_none());
        assert!(find(Some("ashlar volume export, token")).unwrap().is_none());
        let refused = find(Some("host-7, process 8")).unwrap_err().to_string();
        assert!(refused.contains("host-7, process 8"), "{refused}");
        assert!(refused.contains("ashlar volume export it file"), "{refused}");
    }

    #[test]
    fn a_piece_is_there_when_its_regions_are_in_whatever_order_they_come() {
        let total = PIECE_BYTES + REGION_BYTES + 4096;
        let content: Vec<u8> = (0..total).map(|at| u8::try_from(at % 253).unwrap()).collect();
        let arrivals = ReceivedRegions::of(total);
        let regions = content.chunks(usize::try_from(REGION_BYTES).unwrap());
        let crcs: Vec<u32> = regions.map(crc32c::crc32c).collect();
        for region in [5, 4, 2, 0, 3] {
            arrivals.add(region, crcs[usize::try_from(region).unwrap()]);
        }
        let (first, second) = content.split_at(usize::try_from(PIECE_BYTES).unwrap());
        assert_eq!(arrivals.wait(1, total).unwrap(), crc32c::crc32c(second));
        assert_eq!(arrivals.lock().crc(0, PIECE_BYTES), None, "region 1 is missing");
        arrivals.end(Failure::new(FailureKind::Error, "too slow"));
        assert!(arrivals.wait(0, total).is_err());
        arrivals.add(1, crcs[1]);
        assert_eq!(arrivals.wait(0, total).unwrap(), crc32c::crc32c(first));
    }
}

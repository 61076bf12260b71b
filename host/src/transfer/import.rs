//! Creates a volume with the content of a file, a disk or a pipe.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ashlar_admin::internal::warn;
use ashlar_admin::{Failure, FailureKind};
use ashlar_client::Volume;
use ashlar_proto::reason::Reason;
use ashlar_proto::v1;
use futures::{StreamExt, TryStreamExt, stream};
use serde::Serialize;

use super::image::{self, ForeignFormat};
use super::piece::TransferPiece;
use super::pieces::PieceReader;
use super::progress::TransferObserver;
use super::source::{Source, SourceInfo};
use super::state::{FinishedPiece, TransferState};
use super::{
    FileFormat, PIECE_BYTES, PIECES_UNDER_WAY, SharedObserver, StageMeter, beside, from_file,
    from_volume, is_refusal, ownership, piece_count, piece_len, runtime, whole_crc,
};
use crate::Host;
use crate::connect::{ZoneClient, client_token};

/// Sizes of volumes are multiples of this.
const BLOCK_BYTES: u64 = 4096;

/// Suffix of the state file.
const NOTES: &str = ".ashlar-import";

/// Index of the volume name in an import's subject.
const NAME_IN_SUBJECT: usize = 1;

/// Index of the format in the subject.
const FORM_IN_SUBJECT: usize = 5;

/// How to import a volume.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ImportOptions {
    file: PathBuf,
    name: String,
    /// Zone of the new volume. `None`: that of the first member to respond.
    pub zone: Option<String>,
    /// Its size in bytes. `None`: that of the content, rounded up to 4 KiB.
    pub size: Option<u64>,
    /// Number of replicas. 0: the zone's default.
    pub copies: u32,
    /// Class of its drives. `None`: any.
    pub class: Option<String>,
    /// Format of the file. `None`: detected, and images in other formats are refused.
    pub form: Option<FileFormat>,
    /// Encrypt the volume, with a key that the master key of this process wraps.
    pub encrypted: bool,
}

impl ImportOptions {
    /// The defaults for a new volume with this name and three replicas. The file `-` is standard input.
    pub fn new(file: impl Into<PathBuf>, name: impl Into<String>) -> Self {
        Self {
            file: file.into(),
            name: name.into(),
            zone: None,
            size: None,
            copies: 0,
            class: None,
            form: None,
            encrypted: false,
        }
    }
}

impl Host {
    /// Creates a volume with the content of a file. Resumes an interrupted import.
    ///
    /// # Errors
    /// If the control plane, the volume or the host refuses, or the volume does not match what was written. A conflict
    /// if the name is taken, as after a finished import.
    pub fn import(
        &self,
        arguments: &ImportOptions,
        observer: impl TransferObserver,
    ) -> Result<Imported, Failure> {
        let zone = &self.zone()?;
        let observer: SharedObserver = Arc::new(observer);
        // This call needs its own runtime, so make it before that of the transfer is started.
        let in_zone = zone.meant(arguments.zone.clone())?;
        runtime()?.block_on(import(arguments, zone, in_zone, &observer))
    }
}

/// A finished import.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct Imported {
    /// Id of the new volume.
    pub volume: String,
    /// Its name.
    pub name: String,
    /// Its size.
    pub size_bytes: u64,
    /// Bytes that are not holes.
    pub data_bytes: u64,
    /// Checksum of the whole content, with holes as zeros.
    pub crc32c: String,
    /// Number of pieces that an earlier run had completed.
    pub resumed_pieces: u64,
}

/// Properties that are the same in every run of an import.
struct ImportPlan<'a> {
    what: String,
    arguments: &'a ImportOptions,
    in_zone: String,
    form: FileFormat,
    total: u64,
    observer: &'a SharedObserver,
}

async fn import(
    arguments: &ImportOptions,
    zone: &ZoneClient,
    in_zone: String,
    observer: &SharedObserver,
) -> Result<Imported, Failure> {
    let what = format!("import volume {}", arguments.name);
    forget_deleted(zone, &what, arguments).await;
    let (mut source, total) = prepare(&what, arguments, observer)?;
    let plan = ImportPlan { what, arguments, in_zone, form: source.form, total, observer };
    let failed = |error: io::Error| from_file(&plan.what, &arguments.file, &error);
    let mut state = plan.notes(&source)?;
    let token = state.as_ref().map_or_else(client_token, |state| state.token.clone());
    let made = match state.as_ref().and_then(|state| state.volume.clone()) {
        Some(volume) => volume,
        None => match plan.create(zone, &token, &mut source).await {
            Ok(volume) => volume,
            Err(failure) => {
                if let Some(state) = state
                    && is_refusal(&failure)
                {
                    state.forget();
                }
                return Err(failure);
            }
        },
    };
    if let Some(state) = state.as_mut().filter(|state| state.volume.is_none()) {
        state.note_volume(&made).map_err(failed)?;
    }
    let found = ownership::find(zone, &plan.what, &made).await?;
    if found.name != arguments.name {
        let (old, new) = (&arguments.name, &found.name);
        return Err(Failure::new(FailureKind::Conflict, &plan.what)
            .because(format!("the volume of the interrupted import has been renamed from {old} to {new}"))
            .try_next(format!(
                "`ashlar volume rename {made} {old}` lets the import resume; after `ashlar volume delete {made}` it starts again"
            )));
    }
    let resumed = state.as_ref().map_or(0, |state| state.done.len() as u64);
    let volume =
        ownership::take(zone, (&plan.what, "import"), &found, &token, state.as_mut()).await?;
    let copied = super::with_attached(&plan.what, volume, observer, async |volume| {
        let pieces = source.pieces().map_err(failed)?;
        let (crcs, data_bytes) = plan.copy(volume, pieces, state.as_mut()).await?;
        plan.verify(volume, &crcs).await?;
        Ok((crcs, data_bytes))
    });
    let copied = copied.await;
    let (crcs, data_bytes) = match copied {
        Err(failure) if state.is_none() && failure.kind() != FailureKind::Usage => {
            let next = format!("ashlar volume delete {made}, then rerun the command");
            return Err(failure.try_next(next));
        }
        copied => copied?,
    };
    if let Some(state) = state {
        state.finish().map_err(failed)?;
    }
    Ok(Imported {
        volume: made,
        name: arguments.name.clone(),
        size_bytes: total,
        data_bytes,
        crc32c: format!("{:08x}", whole_crc(&crcs, total)),
        resumed_pieces: resumed,
    })
}

/// Removes the state file of an earlier import under the same name if its volume has been deleted: there is nothing to
/// resume.
async fn forget_deleted(zone: &ZoneClient, what: &str, arguments: &ImportOptions) {
    let notes = beside(&arguments.file, NOTES);
    let is_same = |subject: &Vec<String>| subject.get(NAME_IN_SUBJECT) == Some(&arguments.name);
    let Some(subject) = TransferState::subject_at(&notes).filter(is_same) else { return };
    // Errors are reported later, when the import opens the state file.
    let Ok(state) = TransferState::open(&notes, subject, client_token()) else { return };
    if let Some(volume) = &state.volume
        && let Err(failure) = ownership::find(zone, what, volume).await
        && failure.has_reason(Reason::VolumeNotFound)
    {
        warn(&format!(
            "starting again: {volume} of the interrupted import was deleted, or is in another installation"
        ));
        state.forget();
    }
}

/// Opens the source and determines the volume size. Rejects content that is not a raw disk.
fn prepare(
    what: &str,
    arguments: &ImportOptions,
    observer: &SharedObserver,
) -> Result<(Source, u64), Failure> {
    let ImportOptions { file, name, size, form, .. } = arguments;
    let failed = |error: io::Error| from_file(what, file, &error);
    let usage =
        |why: &str, next: &str| Failure::new(FailureKind::Usage, what).because(why).try_next(next);
    let round = |bytes: u64| bytes.div_ceil(BLOCK_BYTES).saturating_mul(BLOCK_BYTES);
    // An explicit format overrides detection, and a resumed import keeps its original format.
    let given = form.or_else(|| noted_form(file));
    let wanted = size.map(round);
    let mut source = Source::open(file, given).map_err(failed)?;
    // An image found inside a pipe or a compressed file has no path of its own.
    let place = (source.has_place && source.form == FileFormat::Raw).then_some(file.as_path());
    // Spooling a stream also decompresses it.
    let form = source.form;
    let check = |found: Option<ForeignFormat>| match found.filter(|_| given.is_none()) {
        Some(foreign) => Err(foreign.refuse(what, (place, form), name)),
        None => Ok(()),
    };
    check(source.foreign().map_err(failed)?)?;
    match wanted {
        // If the content is larger, the import fails while reading it.
        Some(wanted) if source.is_stream() || source.form == FileFormat::Zstd => {
            if source.is_empty_stream().map_err(failed)? {
                return Err(usage("the input is empty", "check the command that writes the pipe"));
            }
            return Ok((source, wanted));
        }
        None if source.is_stream() => source.keep().map_err(failed)?,
        _ => {}
    }
    let SourceInfo { len, tail } = source.measure(observer).map_err(failed)?;
    check(image::by_tail(&tail))?;
    match wanted {
        _ if len == 0 => Err(usage(
            "the input is empty",
            "choose a file with content, or `ashlar volume create --size SIZE` for an empty volume",
        )),
        Some(wanted) if wanted < len => {
            Err(usage(&format!("the file has {len} bytes"), "a --size at least that large"))
        }
        Some(wanted) => Ok((source, wanted)),
        None => Ok((source, round(len))),
    }
}

/// The format of an interrupted import. Older releases chose it by file name only.
fn noted_form(file: &Path) -> Option<FileFormat> {
    let subject = TransferState::subject_at(&beside(file, NOTES))?;
    let name = subject.get(FORM_IN_SUBJECT)?;
    [FileFormat::Raw, FileFormat::Zstd].into_iter().find(|form| form.name() == name)
}

impl ImportPlan<'_> {
    /// Opens the state file next to the input. Pipes, devices and files in read-only folders have none, so their import
    /// cannot be resumed.
    fn notes(&self, source: &Source) -> Result<Option<TransferState>, Failure> {
        let file = &self.arguments.file;
        if !source.has_place {
            return Ok(None);
        }
        let notes = beside(file, NOTES);
        if !TransferState::can_be_at(&notes) {
            warn(&format!(
                "{} cannot be written, so this import cannot be resumed if it is interrupted",
                notes.display()
            ));
            return Ok(None);
        }
        let subject = self.subject().map_err(|error| from_file(&self.what, file, &error))?;
        TransferState::open(&notes, subject, client_token()).map(Some)
    }

    /// Identifies the import: a state file is used only if this matches.
    fn subject(&self) -> io::Result<Vec<String>> {
        let ImportOptions { file, name, copies, .. } = self.arguments;
        // Earlier releases wrote the default as 3, and their imports must resume.
        let copies = if *copies == 0 { 3 } else { *copies };
        let metadata = std::fs::metadata(file)?;
        Ok(vec![
            "import".to_owned(),
            name.clone(),
            self.in_zone.clone(),
            self.total.to_string(),
            format!("{copies}{}", if self.arguments.encrypted { " encrypted" } else { "" }),
            self.form.name().to_owned(),
            format!("{} bytes of {}.{}", metadata.len(), metadata.mtime(), metadata.mtime_nsec()),
        ])
    }

    /// Creates the volume. With the same token, repeated calls create only one.
    async fn create(
        &self,
        zone: &ZoneClient,
        token: &str,
        source: &mut Source,
    ) -> Result<String, Failure> {
        let request = v1::CreateVolumeRequest {
            name: self.arguments.name.clone(),
            size_bytes: self.total,
            copies: self.arguments.copies,
            chunk_bytes: 0,
            drive_class: self.arguments.class.clone().unwrap_or_default(),
            client_token: token.to_owned(),
            dry_run: false,
            zone: self.in_zone.clone(),
            error_after_millis: 0,
            limits: None,
            restore_source: String::new(),
            ..Default::default()
        };
        let request = if self.arguments.encrypted {
            zone.encrypted(&self.what, request).await?
        } else {
            request
        };
        let failed = |error: io::Error| from_file(&self.what, &self.arguments.file, &error);
        let create = async |data_bytes| {
            let request = v1::CreateVolumeRequest { data_bytes, ..request.clone() };
            zone.call(&self.what, zone.within(), &request).await
        };
        let is_too_much = |failure: &Failure| {
            failure.refusal().is_some_and(|refusal| refusal.metadata.contains_key("data_bytes"))
        };
        // The file is read one more time only if the zone has no room for the most that it can hold.
        let made = match create(source.data_bytes_max(self.total).map_err(failed)?).await {
            Err(failure) if is_too_much(&failure) => {
                create(source.count_data(self.observer).map_err(failed)?).await
            }
            made => made,
        };
        let made = made?.volume.unwrap_or_default();
        ashlar_admin::internal::check_class(&request.drive_class, &made)?;
        Ok(made.id)
    }

    /// Reads every piece of the source, and writes those that are not done yet. Returns the
    /// checksums of all pieces.
    async fn copy(
        &self,
        volume: &Volume,
        mut source: PieceReader,
        mut state: Option<&mut TransferState>,
    ) -> Result<(Vec<u32>, u64), Failure> {
        let file = &self.arguments.file;
        let failed = |error: io::Error| from_file(&self.what, file, &error);
        let done: Vec<FinishedPiece> =
            state.as_ref().map_or_else(Vec::new, |state| state.done.clone());
        let mut meter = StageMeter::new(self.total, "importing", self.observer);
        let mut crcs = Vec::new();
        let mut data_bytes = 0;
        let reads = (0..piece_count(self.total)).map(|number| {
            let read = source.next().map(Option::unwrap_or_default);
            let wanted = piece_len(number, self.total);
            let piece = read.map_err(failed).and_then(|piece| {
                if piece.len > wanted {
                    return Err(self.content_too_large());
                }
                Ok(TransferPiece { len: wanted, ..piece })
            });
            let known = usize::try_from(number).ok().and_then(|at| done.get(at));
            async move {
                let piece = piece?;
                let crc = piece.crc();
                match known {
                    Some(known) if known.crc != crc => {
                        Err(Failure::new(FailureKind::Conflict, &self.what)
                            .because(format!("{} has changed since the last run", file.display()))
                            .try_next("delete the volume and FILE.ashlar-import, and start again"))
                    }
                    Some(_) => Ok((piece, crc, false)),
                    None => match piece.write(volume, number).await {
                        Ok(()) => Ok((piece, crc, true)),
                        Err(error) => Err(from_volume(&self.what, error)),
                    },
                }
            }
        });
        let mut pieces = stream::iter(reads).buffered(PIECES_UNDER_WAY);
        while let Some((piece, crc, is_new)) = pieces.try_next().await? {
            crcs.push(crc);
            data_bytes += piece.data_bytes();
            if let Some(state) = state.as_mut().filter(|_| is_new) {
                state.note_piece(FinishedPiece { crc, end: 0 }).map_err(failed)?;
            }
            meter.add(piece.len);
        }
        drop(pieces);
        if source.next().map_err(failed)?.is_some() {
            return Err(self.content_too_large());
        }
        Ok((crcs, data_bytes))
    }

    fn content_too_large(&self) -> Failure {
        Failure::new(FailureKind::Usage, &self.what)
            .because(format!("the content is larger than {} bytes", self.total))
            .try_next("delete the volume, and import with a larger --size")
    }

    /// Reads the volume back and compares every piece.
    async fn verify(&self, volume: &Volume, crcs: &[u32]) -> Result<(), Failure> {
        volume.flush().await.map_err(|error| from_volume(&self.what, error))?;
        let mut meter = StageMeter::new(self.total, "comparing", self.observer);
        let reads = (0..piece_count(self.total))
            .map(|number| TransferPiece::read(volume, number, piece_len(number, self.total)));
        let mut pieces = stream::iter(reads).buffered(PIECES_UNDER_WAY);
        let mut expected = (0u64..).zip(crcs);
        while let Some(piece) =
            pieces.try_next().await.map_err(|error| from_volume(&self.what, error))?
        {
            let Some((number, crc)) = expected.next() else { break };
            if piece.crc() != *crc {
                return Err(Failure::new(FailureKind::Error, &self.what)
                    .because(format!(
                        "the volume does not match the written data at byte {}",
                        number * PIECE_BYTES
                    ))
                    .try_next("delete the volume, run `ashlar doctor`, and import again"));
            }
            meter.add(piece.len);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transfer::progress::unobserved;

    /// The format in which a file would be imported, or the error.
    fn prepared(file: &Path, form: Option<FileFormat>) -> Result<FileFormat, String> {
        let arguments = ImportOptions { form, ..ImportOptions::new(file, "v") };
        let prepared = prepare("import", &arguments, &unobserved());
        prepared.map(|(source, _)| source.form).map_err(|refused| refused.to_string())
    }

    /// Writes the file that exporting a volume with this content would produce.
    fn backup(file: &Path, begin: &[u8]) {
        let mut content = begin.to_vec();
        content.resize(8192, 0);
        std::fs::write(file, zstd::bulk::compress(&content, 1).unwrap()).unwrap();
    }

    #[test]
    fn a_packed_backup_with_any_content_is_imported_if_its_form_is_said() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("backup.zst");
        backup(&file, b"QFI\xfb\0\0\0\x03");
        let refused = prepared(&file, None).unwrap_err();
        assert!(refused.contains("--form zstd") && !refused.contains("--raw"), "{refused}");
        assert_eq!(prepared(&file, Some(FileFormat::Zstd)), Ok(FileFormat::Zstd));
    }

    #[test]
    fn an_import_that_an_earlier_release_began_goes_on_in_the_same_form() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("disk.img");
        backup(&file, b"");
        assert_eq!(prepared(&file, None), Ok(FileFormat::Zstd), "by its content");
        let subject = ["import", "v", "a", "4096", "3", "raw", "4096 bytes of 1.2"];
        let subject = subject.map(str::to_owned).to_vec();
        TransferState::open(&beside(&file, NOTES), subject, "token".to_owned()).unwrap();
        assert_eq!(prepared(&file, None), Ok(FileFormat::Raw));
    }
}

//! `ashlar snapshot export`: a snapshot of either kind as an image, in a new file or on standard output.

use std::fs::File;
use std::io::{self, IsTerminal, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use ashlar_admin::{Failure, FailureKind};
use ashlar_cli_base::render::{Renderer, Show};
use ashlar_cli_base::size;
use ashlar_client::encryption::Keyring;
use ashlar_client::snapshot_name::SnapshotUse;
use ashlar_host::process::StopSignals;
use ashlar_host_base::export_format::{compressing, implies_other_format};
use ashlar_proto::v1;
use futures::{StreamExt, TryStreamExt, stream};
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use serde::Serialize;

use super::calls::SnapshotCalls;
use super::content::{PART_BYTES, READS_AT_ONCE, SnapshotContent};
use super::used::UsedSnapshot;
use crate::commands::transfer::{self, FormArg};
use crate::output::failure;

#[derive(Debug, clap::Args)]
pub(crate) struct SnapshotExportArgs {
    /// Snapshot: its id, VOLUME@NAME or VOLUME@latest.
    snapshot: String,
    /// A file that does not exist yet, or - for standard output.
    file: PathBuf,
    /// Export a snapshot that is not proven consistent.
    #[arg(long)]
    accept_doubts: bool,
    /// Format of the image (default: raw, whatever the file is named).
    #[arg(long, value_enum)]
    form: Option<FormArg>,
}

#[derive(Debug, Serialize)]
struct SnapshotExportView {
    snapshot: String,
    file: String,
    size_bytes: u64,
    taken_unix_millis: u64,
}

impl Show for SnapshotExportView {
    fn table(&self) -> String {
        format!("exported {} to {}: {}", self.snapshot, self.file, size::show(self.size_bytes))
    }
}

pub(super) async fn run(
    calls: &SnapshotCalls,
    arguments: SnapshotExportArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    let (what, path) = (&format!("export {}", arguments.snapshot), arguments.file.as_path());
    let snapshot = calls.resolve(what, &arguments.snapshot, SnapshotUse::Read).await?;
    UsedSnapshot::from(&snapshot).note(output);
    if snapshot.grade() != v1::SnapshotGrade::Consistent && !arguments.accept_doubts {
        return Err(Failure::new(FailureKind::Conflict, what)
            .because("it is not proven consistent")
            .try_next(format!("ashlar snapshot show {}, then add --accept-doubts", snapshot.id)));
    }
    let failed = |error: io::Error| {
        Failure::new(FailureKind::Error, what).because(format!("{}: {error}", path.display()))
    };
    let form = arguments.form.unwrap_or(FormArg::Raw);
    if path == Path::new("-") {
        if io::stdout().is_terminal() {
            return Err(
                Failure::new(FailureKind::Usage, what).because("standard output is a terminal")
            );
        }
        return to_stream(calls, what, &snapshot, output, (io::stdout().lock(), form), &failed)
            .await;
    }
    if path.symlink_metadata().is_ok() {
        return Err(Failure::new(FailureKind::Conflict, what)
            .because(format!("{} exists", path.display()))
            .try_next("delete it, or choose another file"));
    }
    // Scripts of earlier releases rely on a raw image, so the name does not choose the format.
    if arguments.form.is_none() && implies_other_format(path) {
        failure::warn(&format!(
            "{} will contain a raw image, regardless of its extension; `--form zstd` compresses it, and `-` writes it to a pipe",
            path.display()
        ));
    }
    // The image gets its name only when it is whole.
    let folder =
        path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let draft =
        tempfile::Builder::new().prefix(".ashlar-export-").tempfile_in(folder).map_err(failed)?;
    let file = draft.as_file();
    let mut signals = StopSignals::new()?;
    let work = async {
        if form == FormArg::Zstd {
            return to_stream(calls, what, &snapshot, output, (file, form), &failed).await;
        }
        file.set_len(snapshot.size_bytes).map_err(failed)?;
        let mut write = |offset, data: &[u8]| {
            write_sparse(file, offset, data).map_err(failed)?;
            begin_writeback(file, offset);
            Ok(())
        };
        read(calls, what, &snapshot, output, &mut write).await
    };
    tokio::select! {
        outcome = Box::pin(work) => outcome?,
        () = signals.wait() => return Err(Failure::new(FailureKind::Error, what).because("interrupted")),
    }
    file.sync_all().map_err(failed)?;
    draft.persist_noclobber(path).map_err(|error| failed(error.error))?;
    File::open(folder).and_then(|folder| folder.sync_all()).map_err(failed)?;
    output.show(&SnapshotExportView {
        snapshot: snapshot.id,
        file: path.display().to_string(),
        size_bytes: snapshot.size_bytes,
        taken_unix_millis: snapshot.taken_unix_millis,
    })
}

/// Writes all of the image in order, with zeros for its holes.
async fn to_stream(
    calls: &SnapshotCalls,
    what: &str,
    snapshot: &v1::Snapshot,
    output: &Renderer,
    (mut out, form): (impl Write, FormArg),
    failed: &dyn Fn(io::Error) -> Failure,
) -> Result<(), Failure> {
    let fill = async |out: &mut dyn Write| {
        let mut written = 0;
        let mut write = |offset: u64, data: &[u8]| {
            io::copy(&mut io::repeat(0).take(offset - written), out).map_err(failed)?;
            written = offset + data.len() as u64;
            out.write_all(data).map_err(failed)
        };
        read(calls, what, snapshot, output, &mut write).await?;
        write(snapshot.size_bytes, &[])
    };
    match form {
        FormArg::Raw => fill(&mut out).await?,
        FormArg::Zstd => {
            let mut compressed = compressing(&mut out).map_err(failed)?;
            fill(&mut compressed).await?;
            compressed.finish().map_err(failed)?;
        }
    }
    out.flush().map_err(failed)
}

/// Lets the disk work during the next reads, instead of at the final sync. That sync reports any failure.
fn begin_writeback(file: &File, from: u64) {
    let length = PART_BYTES.cast_signed();
    posix_fadvise(file, from.cast_signed(), length, PosixFadviseAdvice::POSIX_FADV_DONTNEED).ok();
}

fn write_sparse(file: &File, mut offset: u64, data: &[u8]) -> io::Result<()> {
    const BLOCK: usize = ashlar_types::BLOCK_SIZE;
    let holes: Vec<bool> = data.chunks(BLOCK).map(|block| block == [0; BLOCK]).collect();
    let mut rest = data;
    for run in holes.chunk_by(bool::eq) {
        let part = rest.split_off(..run.len() * BLOCK).unwrap_or_default();
        if run.first() == Some(&false) {
            file.write_all_at(part, offset)?;
        }
        offset += part.len() as u64;
    }
    Ok(())
}

/// Passes the content to `write` in order, without most holes.
async fn read(
    calls: &SnapshotCalls,
    what: &str,
    snapshot: &v1::Snapshot,
    output: &Renderer,
    write: &mut impl FnMut(u64, &[u8]) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let cipher = (!snapshot.encryption_key.is_empty())
        .then(|| Keyring::default().cipher(&snapshot.encryption_key, &snapshot.master_key));
    let cipher =
        cipher.transpose().map_err(|error| ashlar_cli_base::connect::from_control(what, &error))?;
    let bar = transfer::bar(snapshot.size_bytes, "export", output.format());
    let content = &Box::pin(SnapshotContent::open(calls, what, snapshot)).await?;
    let mut next = Some(0);
    while let Some(start) = next {
        let (offsets, rest) = content.written_parts(start).await?;
        let fetch = |offset| async move { Ok::<_, Failure>((offset, content.read(offset).await?)) };
        let mut reads = stream::iter(offsets).map(fetch).buffered(READS_AT_ONCE);
        while let Some((offset, data)) = reads.try_next().await? {
            write(
                offset,
                &cipher.as_ref().map(|cipher| cipher.decrypt(offset, &data)).unwrap_or(data),
            )?;
            bar.set_position(offset);
        }
        next = rest;
    }
    bar.finish_and_clear();
    Ok(())
}

//! `ashlar snapshot export`: a snapshot as a raw image, in a new sparse file or on standard output.

use std::fs::File;
use std::io::{self, IsTerminal, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Instant;

use ashlar_admin::{Failure, FailureKind};
use ashlar_cli_base::render::{Renderer, Show};
use ashlar_cli_base::size;
use ashlar_client::encryption::Keyring;
use ashlar_host::internal::implies_other_format;
use ashlar_host::process::StopSignals;
use ashlar_proto::v1;
use futures::{StreamExt, TryStreamExt, stream};
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use serde::Serialize;

use super::calls::SnapshotCalls;
use crate::commands::transfer;
use crate::output::failure;

const READ_BYTES: u64 = 1 << 20;
const READS_AT_ONCE: usize = 8;

#[derive(Debug, clap::Args)]
pub(crate) struct SnapshotExportArgs {
    /// Snapshot: its id, VOLUME@NAME or VOLUME@latest.
    snapshot: String,
    /// A file that does not exist yet, or - for standard output.
    file: PathBuf,
    /// Export a snapshot that is not proven consistent.
    #[arg(long)]
    accept_doubts: bool,
}

#[derive(Debug, Serialize)]
struct SnapshotExportView {
    snapshot: String,
    file: String,
    size_bytes: u64,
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
    let snapshot = calls.snapshot(what, &arguments.snapshot).await?;
    if snapshot.grade() != v1::SnapshotGrade::Consistent && !arguments.accept_doubts {
        return Err(Failure::new(FailureKind::Conflict, what)
            .because("it is not proven consistent")
            .try_next(format!("ashlar snapshot show {}, then add --accept-doubts", snapshot.id)));
    }
    let failed = |error: io::Error| {
        Failure::new(FailureKind::Error, what).because(format!("{}: {error}", path.display()))
    };
    if path == Path::new("-") {
        if io::stdout().is_terminal() {
            return Err(
                Failure::new(FailureKind::Usage, what).because("standard output is a terminal")
            );
        }
        let (mut pipe, mut written) = (io::stdout().lock(), 0);
        let mut write = |offset: u64, data: &[u8]| {
            io::copy(&mut io::repeat(0).take(offset - written), &mut pipe).map_err(failed)?;
            written = offset + data.len() as u64;
            pipe.write_all(data).and_then(|()| pipe.flush()).map_err(failed)
        };
        read(calls, what, &snapshot, output, &mut write).await?;
        return write(snapshot.size_bytes, &[]);
    }
    if path.symlink_metadata().is_ok() {
        return Err(Failure::new(FailureKind::Conflict, what)
            .because(format!("{} exists", path.display()))
            .try_next("delete it, or choose another file"));
    }
    if implies_other_format(path) {
        failure::warn(&format!(
            "{} will contain a raw image, regardless of its extension; `-` writes it to a pipe, for `zstd` and the like",
            path.display()
        ));
    }
    // The image gets its name only when it is whole.
    let folder =
        path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let draft =
        tempfile::Builder::new().prefix(".ashlar-export-").tempfile_in(folder).map_err(failed)?;
    let file = draft.as_file();
    file.set_len(snapshot.size_bytes).map_err(failed)?;
    let mut signals = StopSignals::new()?;
    let mut write = |offset, data: &[u8]| {
        write_sparse(file, offset, data).map_err(failed)?;
        begin_writeback(file, offset);
        Ok(())
    };
    tokio::select! {
        outcome = read(calls, what, &snapshot, output, &mut write) => outcome?,
        () = signals.wait() => return Err(Failure::new(FailureKind::Error, what).because("interrupted")),
    }
    file.sync_all().map_err(failed)?;
    draft.persist_noclobber(path).map_err(|error| failed(error.error))?;
    File::open(folder).and_then(|folder| folder.sync_all()).map_err(failed)?;
    output.show(&SnapshotExportView {
        snapshot: snapshot.id,
        file: path.display().to_string(),
        size_bytes: snapshot.size_bytes,
    })
}

/// Lets the disk work during the next reads, instead of at the final sync. That sync reports any failure.
fn begin_writeback(file: &File, from: u64) {
    let length = READ_BYTES.cast_signed();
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
    let mut request =
        v1::DiffSnapshotsRequest { snapshot: snapshot.id.clone(), ..Default::default() };
    let began = Instant::now();
    loop {
        let page = calls.ask_patiently(what, request.clone(), began).await?;
        let parts = page.ranges.iter().flat_map(|range| {
            range.offset / READ_BYTES..(range.offset + range.length).div_ceil(READ_BYTES)
        });
        let mut offsets: Vec<u64> = parts.map(|part| part * READ_BYTES).collect();
        offsets.dedup();
        let fetch = |offset: u64| async move {
            let length = READ_BYTES.min(snapshot.size_bytes - offset);
            let request = v1::ReadSnapshotRequest { snapshot: snapshot.id.clone(), offset, length };
            let read = calls.ask_patiently(what, request, began).await?;
            Ok::<_, Failure>((offset, read.data))
        };
        let mut reads = stream::iter(offsets).map(fetch).buffered(READS_AT_ONCE);
        while let Some((offset, data)) = reads.try_next().await? {
            write(
                offset,
                &cipher.as_ref().map(|cipher| cipher.decrypt(offset, &data)).unwrap_or(data),
            )?;
            bar.set_position(offset);
        }
        if page.next_offset == 0 {
            bar.finish_and_clear();
            return Ok(());
        }
        request.offset = page.next_offset;
    }
}

//! The scratch file of one store: blocks that snapshots' views have saved from being overwritten.
//!
//! It is unlinked and never synced, so it ends with the process. It has a thread of its own, started on first use. A
//! failure costs views, never the store, and the file does not grow into space that the store may need.

use crate::store_events::StoreEvents;
use ashlar_env::task::spawn_thread;
use ashlar_node_core::{ReadTicket, ScratchBlock, ScratchJob};
use ashlar_types::BLOCK_SIZE;
use ashlar_types::limit::SPARE_BYTES_MAX;
use bytes::Bytes;
use nix::sys::statvfs::fstatvfs;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};

/// The file's name while it is created.
const NAME: &str = "scratch";
/// The file grows only while its file system has this much free: twice the store's reserve.
const FREE_BYTES_MIN: u64 = 2 * SPARE_BYTES_MAX;
/// Free space is checked each time that the file has grown by this much.
const GROWTH_BYTES: u64 = 4 << 20;
/// More than the core lets wait.
const JOBS_MAX: usize = 32_768;

/// The handle of a scratch file.
#[derive(Debug)]
pub(crate) struct Scratch {
    folder: PathBuf,
    /// Where outcomes go, and the index of the store there.
    events: (Arc<StoreEvents>, usize),
    jobs: Option<mpsc::SyncSender<ScratchJob>>,
}

const fn ticket_of(job: &ScratchJob) -> Option<ReadTicket> {
    match job {
        ScratchJob::Save { ticket, .. } | ScratchJob::Load { ticket, .. } => Some(*ticket),
        ScratchJob::Clear => None,
    }
}

/// Pauses before it waits, so that a run of small writes wakes this thread once, and not for each.
fn next_job(queued: &mpsc::Receiver<ScratchJob>) -> Option<ScratchJob> {
    queued.try_recv().ok().or_else(|| {
        std::thread::sleep(std::time::Duration::from_millis(2));
        queued.recv().ok()
    })
}

impl Scratch {
    pub(crate) const fn new(folder: PathBuf, events: (Arc<StoreEvents>, usize)) -> Self {
        Self { folder, events, jobs: None }
    }

    /// Starts a job. Never waits for the disk.
    pub(crate) fn submit(&mut self, job: ScratchJob) {
        if self.jobs.is_none() {
            let (jobs, queued) = mpsc::sync_channel(JOBS_MAX);
            let (folder, (events, store)) = (self.folder.clone(), self.events.clone());
            let thread = spawn_thread("store-scratch", move || {
                let mut file = ScratchFile::default();
                while let Some(job) = next_job(&queued) {
                    let outcome = file.run(&folder, &job).inspect_err(|error| {
                        tracing::debug!(%error, "cannot use the scratch file of snapshots");
                    });
                    ticket_of(&job).into_iter().for_each(|ticket| {
                        events.put_scratch(store, ticket, outcome.as_ref().ok().cloned())
                    });
                }
            });
            self.jobs = thread.is_ok().then_some(jobs);
        }
        let (ticket, (events, store)) = (ticket_of(&job), &self.events);
        if self.jobs.as_ref().is_none_or(|jobs| jobs.try_send(job).is_err()) {
            ticket.into_iter().for_each(|ticket| events.put_scratch(*store, ticket, None));
        }
    }
}

#[derive(Debug, Default)]
struct ScratchFile {
    file: Option<File>,
    /// The length up to which free space has been checked.
    allowed_bytes: u64,
}

fn offset_of(slot: u32) -> u64 {
    u64::from(slot) * BLOCK_SIZE as u64
}

impl ScratchFile {
    fn run(&mut self, folder: &Path, job: &ScratchJob) -> io::Result<Bytes> {
        match job {
            ScratchJob::Save { slots, data, .. } => self.save(folder, slots, data)?,
            ScratchJob::Load { blocks, .. } => return self.load(blocks),
            ScratchJob::Clear => *self = Self::default(),
        }
        Ok(Bytes::new())
    }

    fn save(&mut self, folder: &Path, slots: &[u32], mut data: &[u8]) -> io::Result<()> {
        let file = match &mut self.file {
            Some(file) => file,
            none => {
                let path = folder.join(NAME);
                let file = File::options()
                    .read(true)
                    .write(true)
                    .create(true)
                    .truncate(true)
                    .open(&path)?;
                fs::remove_file(path)?;
                none.insert(file)
            }
        };
        let end = slots.iter().max().map_or(0, |slot| offset_of(slot + 1));
        if end > self.allowed_bytes {
            let space = fstatvfs(&*file)?;
            if space.blocks_available().saturating_mul(space.fragment_size()) < FREE_BYTES_MIN {
                return Err(io::ErrorKind::StorageFull.into());
            }
            self.allowed_bytes = end + GROWTH_BYTES;
        }
        for run in slots.chunk_by(|slot, next| slot + 1 == *next) {
            let (Some(slot), Some(bytes)) = (run.first(), data.split_off(..run.len() * BLOCK_SIZE))
            else {
                unreachable!("a save has more slots than blocks")
            };
            file.write_all_at(bytes, offset_of(*slot))?;
        }
        Ok(())
    }

    fn load(&self, blocks: &[ScratchBlock]) -> io::Result<Bytes> {
        let file = self.file.as_ref().ok_or(io::ErrorKind::NotFound)?;
        let mut data = vec![0; blocks.len() * BLOCK_SIZE];
        for (block, bytes) in blocks.iter().zip(data.chunks_mut(BLOCK_SIZE)) {
            file.read_exact_at(bytes, offset_of(block.slot))?;
            if crc32c::crc32c(bytes) != block.sum {
                return Err(io::ErrorKind::InvalidData.into());
            }
        }
        Ok(data.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn saved_blocks_return_only_with_their_checksums_and_leave_no_file() {
        let (folder, mut file) = (tempfile::tempdir().unwrap(), ScratchFile::default());
        let block = |fill: u8| vec![fill; BLOCK_SIZE];
        let saved = |slot, fill| ScratchBlock { slot, sum: crc32c::crc32c(&block(fill)) };
        file.save(folder.path(), &[3, 4, 0], &[block(1), block(2), block(3)].concat()).unwrap();
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
        assert_eq!(file.load(&[saved(0, 3), saved(4, 2)]).unwrap(), [block(3), block(2)].concat());
        assert!(file.load(&[saved(3, 2)]).is_err());
        file.run(folder.path(), &ScratchJob::Clear).unwrap();
        assert!(file.load(&[saved(0, 3)]).is_err());
    }
}

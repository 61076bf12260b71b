//! Records everything that is done to in-memory disks, and reconstructs what a power cut at any
//! moment could have left: numbered crash points.
//!
//! The workload runs once. Every changing call (create, remove, rename, write, change of size, sync
//! of a file or folder) on every watched disk becomes one numbered **operation**, in the order in
//! which they happened across all disks. [`CrashReplay`] then repeats the operations one by one on
//! copies, and at each of them provides the disks as the next process could find them. The
//! operation at the crash point is in progress: what it writes may survive, and what it would sync
//! is not synced yet.
//!
//! The workload notes between operations what has been promised to its clients
//! ([`Recorder::note`]), so that a test knows what each image must contain.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::{FolderChange, MemDisk, Survivors};
use crate::rng::SeededRng;

/// One changing call. Files are identified by their number on the disk.
#[derive(Clone, Debug)]
pub(super) enum DiskOperation {
    Folder(FolderChange),
    SyncFolder,
    Write { file: u64, offset: u64, bytes: Arc<[u8]> },
    Size { file: u64, size: u64 },
    Sync { file: u64 },
}

/// Connects a watched disk to its recorder.
#[derive(Clone, Debug)]
pub(super) struct Tap {
    recorder: Recorder,
    disk: usize,
}

impl Tap {
    pub(super) fn note(&self, operation: DiskOperation) {
        self.recorder.lock().operations.push((self.disk, operation));
    }
}

/// Records the operations of the disks that it watches. Clones share one recording.
#[derive(Clone, Debug, Default)]
pub struct Recorder {
    shared: Arc<Mutex<RecordedOps>>,
}

#[derive(Debug, Default)]
struct RecordedOps {
    /// Copies of the disks, taken when watching began.
    before: Vec<MemDisk>,
    operations: Vec<(usize, DiskOperation)>,
    /// Notes, each with the number of the operation that followed it.
    notes: Vec<(usize, u64)>,
}

impl Recorder {
    /// A recorder that watches no disk yet.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    fn lock(&self) -> MutexGuard<'_, RecordedOps> {
        // Plain lists: they stay consistent if another thread panics with the lock held.
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts to record the operations of `disk`. Images list the disks in the order of these
    /// calls.
    pub fn watch(&self, disk: &MemDisk) {
        let before = disk.fork();
        let mut recorded = self.lock();
        let nth = recorded.before.len();
        recorded.before.push(before);
        drop(recorded);
        disk.lock().tap = Some(Tap { recorder: self.clone(), disk: nth });
    }

    /// Notes that `value` has now been promised to a client. The last note before a crash tells
    /// what the next process has to provide.
    pub fn note(&self, value: u64) {
        let mut recorded = self.lock();
        let next = recorded.operations.len();
        recorded.notes.push((next, value));
    }

    /// Number of operations so far.
    #[must_use]
    pub fn operations(&self) -> usize {
        self.lock().operations.len()
    }

    /// Prepares the recording so far for a replay.
    #[must_use]
    pub fn replay(&self) -> CrashReplay {
        let recorded = self.lock();
        CrashReplay {
            disks: recorded.before.iter().map(MemDisk::fork).collect(),
            operations: recorded.operations.clone(),
            notes: recorded.notes.clone(),
            at: 0,
            late: None,
        }
    }
}

/// Steps through a recording; see the module.
#[derive(Debug)]
pub struct CrashReplay {
    disks: Vec<MemDisk>,
    operations: Vec<(usize, DiskOperation)>,
    notes: Vec<(usize, u64)>,
    at: usize,
    /// The sync in progress at the last crash point, not applied yet.
    late: Option<(usize, DiskOperation)>,
}

/// A crash point: one operation is in progress.
#[derive(Debug)]
pub struct CrashPoint<'r> {
    /// Number of the operation, from 1. After the last operation comes one more point.
    pub number: usize,
    /// Description of the operation.
    pub what: String,
    /// Value of the last note before it; 0 if there is none.
    pub noted: u64,
    disks: &'r [MemDisk],
}

impl CrashReplay {
    /// The next crash point; the last one follows all operations.
    #[must_use]
    pub fn next_point(&mut self) -> Option<CrashPoint<'_>> {
        if let Some((disk, operation)) = self.late.take() {
            self.redo(disk, &operation);
        }
        if self.at > self.operations.len() {
            return None;
        }
        let mut what = "after the last operation".to_owned();
        if let Some((disk, operation)) = self.operations.get(self.at).cloned() {
            what = self
                .disks
                .get(disk)
                .map_or_else(String::new, |d| describe_operation(&operation, d));
            match operation {
                DiskOperation::Sync { .. } | DiskOperation::SyncFolder => {
                    self.late = Some((disk, operation));
                }
                DiskOperation::Folder(_)
                | DiskOperation::Write { .. }
                | DiskOperation::Size { .. } => {
                    self.redo(disk, &operation);
                }
            }
        }
        let noted = self.notes.partition_point(|(next, _)| *next <= self.at);
        let noted = noted.checked_sub(1).and_then(|last| self.notes.get(last));
        let noted = noted.map_or(0, |(_, value)| *value);
        self.at += 1;
        Some(CrashPoint { number: self.at, what, noted, disks: &self.disks })
    }

    fn redo(&self, disk: usize, operation: &DiskOperation) {
        let Some(disk) = self.disks.get(disk) else { return };
        let mut disk = disk.lock();
        match operation {
            DiskOperation::Folder(FolderChange::Create(name, _)) => disk.create(name),
            DiskOperation::Folder(change) => disk.change_names(change.clone()),
            DiskOperation::SyncFolder => disk.sync_directory(),
            DiskOperation::Write { file, offset, bytes } => disk.write(*file, *offset, bytes),
            DiskOperation::Size { file, size } => disk.set_size(*file, *size),
            DiskOperation::Sync { file } => disk.sync(*file),
        }
    }
}

fn describe_operation(operation: &DiskOperation, disk: &MemDisk) -> String {
    let named = |id: u64| {
        let shared = disk.lock();
        let found = shared.names.iter().find(|(_, file)| **file == id);
        found.map_or_else(|| format!("file {id}"), |(name, _)| name.clone())
    };
    match operation {
        DiskOperation::Folder(change) => format!("{change:?}"),
        DiskOperation::SyncFolder => "sync of the folder".to_owned(),
        DiskOperation::Write { file, offset, bytes } => {
            format!("write of {} bytes at {offset} of {}", bytes.len(), named(*file))
        }
        DiskOperation::Size { file, size } => format!("size {size} of {}", named(*file)),
        DiskOperation::Sync { file } => format!("sync of {}", named(*file)),
    }
}

impl CrashPoint<'_> {
    /// The outcomes to test here: nothing, everything and a torn sector once each, and `subsets`
    /// random subsets. Only one if everything is synced.
    #[must_use]
    pub fn fates(&self, subsets: u64) -> Vec<(Survivors, u64)> {
        if !self.disks.iter().any(MemDisk::is_unsynced) {
            return vec![(Survivors::Nothing, 0)];
        }
        let once = [Survivors::Nothing, Survivors::Everything, Survivors::Torn];
        let any = (0..subsets).map(|nth| (Survivors::Any, nth));
        once.into_iter().map(|fate| (fate, 0)).chain(any).collect()
    }

    /// The disks after a power cut at this point. The same point, outcome and seed give the same
    /// disks.
    #[must_use]
    pub fn after_power_cut(&self, (fate, seed): (Survivors, u64)) -> Vec<MemDisk> {
        let number = u64::try_from(self.number).unwrap_or(0);
        let mut rng = SeededRng::new(number.wrapping_mul(1_000_003).wrapping_add(seed));
        let images: Vec<_> = self.disks.iter().map(MemDisk::fork).collect();
        images.iter().for_each(|disk| disk.crash_with(fate, &mut rng));
        images
    }

    /// The disks after only the process was killed at this point: all content is there, but not yet
    /// durable.
    #[must_use]
    pub fn after_kill(&self) -> Vec<MemDisk> {
        self.disks.iter().map(MemDisk::fork).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{Disk, DiskOpenOptions};

    fn content(disk: &MemDisk, name: &str) -> Option<Vec<u8>> {
        let file = disk.open(name, DiskOpenOptions::EXISTING).ok()?;
        let mut bytes = vec![0; usize::try_from(file.size().unwrap()).unwrap()];
        file.read_at(&mut bytes, 0).unwrap();
        Some(bytes)
    }

    /// A file that is created, written, synced, written again and renamed.
    fn recorded() -> (Recorder, MemDisk) {
        let (recorder, disk) = (Recorder::new(), MemDisk::new());
        recorder.watch(&disk);
        let file = disk.open("f", DiskOpenOptions::CREATE).unwrap();
        disk.sync_dir().unwrap();
        file.write_at(&[1; 1024], 0).unwrap();
        file.sync_data().unwrap();
        recorder.note(7);
        file.write_at(&[2; 1024], 0).unwrap();
        disk.rename("f", "g").unwrap();
        (recorder, disk)
    }

    #[test]
    fn each_operation_is_a_point_and_what_was_noted_before_it_is_known() {
        let (recorder, _) = recorded();
        assert_eq!(recorder.operations(), 6);
        let mut replay = recorder.replay();
        let mut noted = Vec::new();
        while let Some(point) = replay.next_point() {
            assert_eq!(point.number, noted.len() + 1);
            noted.push(point.noted);
        }
        assert_eq!(noted, [0, 0, 0, 0, 7, 7, 7]);
    }

    #[test]
    fn an_image_holds_what_its_fate_says() {
        let (recorder, disk) = recorded();
        let mut replay = recorder.replay();
        let mut at = |number: usize, fate: Survivors, name: &str| loop {
            let point = replay.next_point().unwrap();
            if point.number == number {
                break content(&point.after_power_cut((fate, 0))[0], name);
            }
        };
        // The first write, and the sync of it, which the power cut interrupts.
        assert_eq!(at(3, Survivors::Nothing, "f"), Some(vec![]));
        assert_eq!(at(4, Survivors::Nothing, "f"), Some(vec![]));
        // The second write, over content that is durable by now.
        assert_eq!(at(5, Survivors::Nothing, "f"), Some(vec![1; 1024]));
        assert_eq!(at(6, Survivors::Everything, "g"), Some(vec![2; 1024]));
        let mut replay = recorder.replay();
        let fates = |point: &CrashPoint<'_>| point.fates(8).len();
        let all: Vec<usize> =
            std::iter::from_fn(|| replay.next_point().map(|point| fates(&point))).collect();
        assert_eq!(all, [11, 11, 11, 11, 11, 11, 11]);
        // The recorded disk itself is not affected.
        assert_eq!(content(&disk, "g"), Some(vec![2; 1024]));
    }

    #[test]
    fn torn_is_the_last_sector_of_the_last_write_in_its_middle() {
        let (recorder, _) = recorded();
        let mut replay = recorder.replay();
        while let Some(point) = replay.next_point() {
            if point.number == 5 {
                let image = &point.after_power_cut((Survivors::Torn, 0))[0];
                let torn = content(image, "f").unwrap();
                assert!(torn[..768].iter().all(|b| *b == 2) && torn[768..].iter().all(|b| *b == 1));
                let killed = &point.after_kill()[0];
                assert_eq!(content(killed, "f"), Some(vec![2; 1024]));
                killed.crash_with(Survivors::Nothing, &mut SeededRng::new(0));
                assert_eq!(content(killed, "f"), Some(vec![1; 1024]));
                return;
            }
        }
        panic!("there is no fifth operation");
    }

    #[test]
    fn subsets_differ_and_are_the_same_again() {
        let (recorder, _) = recorded();
        let mut replay = recorder.replay();
        let mut seen = std::collections::BTreeSet::new();
        while let Some(point) = replay.next_point() {
            if point.number != 5 {
                continue;
            }
            for seed in 0..8 {
                let image =
                    || content(&point.after_power_cut((Survivors::Any, seed))[0], "f").unwrap();
                assert_eq!(image(), image());
                seen.insert(image());
            }
        }
        assert!(seen.len() > 2, "{} different images", seen.len());
    }
}

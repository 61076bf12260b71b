//! Keeps the replica state in separate files once it has outgrown the journal.
//!
//! Usually a checkpoint writes this state to the journal (`commit.rs`). A state that exceeds its share there goes to
//! one of two files instead: first a full snapshot, then a delta appended by each later checkpoint. When the deltas are
//! as large as the snapshot, the next checkpoint writes a new snapshot to the other file. A checkpoint therefore costs
//! about as much as the records that it replaces, however many replicas there are.
//!
//! The files consist of groups like the journal's. Content that the superblock refers to is never overwritten: deltas
//! are appended after it, and the next snapshot goes to the other file. Anything that a crash leaves there is ignored
//! until a superblock refers to it, and is durable before one does.

use std::sync::Arc;

use ashlar_env::disk::{AlignedBuf, Disk, DiskError, DiskFile, DiskOpenOptions};
use ashlar_node_core::durable::DurableState;
use ashlar_types::codec::{Reader, Wire};
use ashlar_types::{StartNumber, StoreId};

use super::OpenError;
use super::format::{GroupHead, GroupKind, PAGE, StateEnd, Superblock, as_u64, as_usize};
use super::journal::{Cursor, GROUP_BYTES, Journal};

/// The two files. They exist only in stores that need them, or will soon.
pub(crate) const STATE: [&str; 2] = ["state-0", "state-1"];

/// The files that hold the replica state outside the journal.
#[derive(Debug)]
pub(crate) struct StateFiles {
    disk: Arc<dyn Disk>,
    store: StoreId,
    start: StartNumber,
    files: [Option<Arc<dyn DiskFile>>; 2],
    /// The position recorded in the superblock, and the state at that position.
    known: Option<(StateEnd, DurableState)>,
    /// Size preallocated in both files, so that a smaller state always fits.
    pub(crate) reserved: u64,
    /// The current file may be corrupt: write the next state as a full snapshot to the other one.
    pub(crate) renew: bool,
}

impl StateFiles {
    /// `known`: the state in the files, if the superblock refers to one.
    pub(crate) fn new(disk: Arc<dyn Disk>, sb: &Superblock, known: Option<DurableState>) -> Self {
        let known = sb.state.zip(known);
        let (store, start) = (sb.store, sb.start);
        Self { disk, store, start, files: [None, None], known, reserved: 0, renew: false }
    }

    /// Writes the state durably, and returns the position for the next superblock. Can be retried after an error that
    /// [`DiskError::is_shortage`]. Calls `progress` with the number of bytes written.
    pub(crate) fn write(
        &mut self,
        state: &DurableState,
        progress: &dyn Fn(u64),
    ) -> Result<StateEnd, DiskError> {
        let fresh = |copy| StateEnd { copy, whole: 0, end: 0, number: 1, chain: 0 };
        let from = match &self.known {
            None => fresh(0),
            Some((known, _)) if self.renew || known.end >= 2 * known.whole => fresh(known.copy ^ 1),
            Some((known, _)) => *known,
        };
        let file = self.file(from.copy)?;
        if let Some((_, before)) = self.known.as_ref().filter(|_| from.whole > 0) {
            let appended = self.append(&file, from, state.encode_since(before), progress);
            if !matches!(appended, Err(DiskError::NoSpace { .. })) {
                return appended;
            }
            // The other file has space for a full snapshot, which was preallocated.
            self.renew = true;
            let written = self.write(state, progress);
            self.renew = written.is_ok();
            return written;
        }
        let end = self.append(&file, from, state.encode(), progress)?;
        Ok(StateEnd { whole: end.end, ..end })
    }

    /// Records what the superblock now refers to; `None`: the state is in the journal.
    pub(crate) fn named(&mut self, end: Option<StateEnd>, state: Option<&DurableState>) {
        let copy = |known: &(StateEnd, DurableState)| known.0.copy;
        self.renew &= end.is_some_and(|end| self.known.as_ref().map(copy) == Some(end.copy));
        self.known = end.zip(state.cloned());
    }

    /// Preallocates space for a state of `bytes` and its deltas, because the file system may be full later. If there is
    /// no space, the next checkpoint retries.
    pub(crate) fn reserve(&mut self, bytes: u64) -> Result<(), DiskError> {
        let bytes = bytes.saturating_mul(2).next_multiple_of(as_u64(GROUP_BYTES));
        if bytes <= self.reserved {
            return Ok(());
        }
        for copy in [0, 1] {
            match self.file(copy).and_then(|file| file.preallocate(bytes)) {
                Err(error) if error.is_shortage() => return Ok(()),
                other => other?,
            }
        }
        self.reserved = bytes;
        Ok(())
    }

    /// One of the files; creates it if necessary.
    fn file(&mut self, copy: u8) -> Result<Arc<dyn DiskFile>, DiskError> {
        let at = usize::from(copy & 1);
        if let Some(Some(file)) = self.files.get(at) {
            return Ok(file.clone());
        }
        let [first, second] = STATE;
        let name = if at == 0 { first } else { second };
        let file = match self.disk.open(name, DiskOpenOptions::EXISTING.direct()) {
            Err(DiskError::NotFound { .. }) => {
                let file = self.disk.open(name, DiskOpenOptions::CREATE.direct())?;
                self.disk.sync_dir()?;
                file
            }
            other => other?,
        };
        if let Some(known) = self.files.get_mut(at) {
            *known = Some(file.clone());
        }
        Ok(file)
    }

    /// Appends entries in groups after `from`.
    fn append(
        &self,
        file: &Arc<dyn DiskFile>,
        from: StateEnd,
        entries: impl Iterator<Item = Vec<u8>>,
        progress: &dyn Fn(u64),
    ) -> Result<StateEnd, DiskError> {
        let cursor = Cursor { end: from.end, number: from.number, chain: from.chain };
        // A ring that never wraps around. It is never searched for groups, so they need no tag.
        let mut to = Journal::new(file.clone(), u64::MAX, (self.store, 0), self.start, cursor, 0);
        let (mut group, mut bytes) = (Vec::new(), 0);
        let mut entries = entries.peekable();
        while let Some(entry) = entries.next() {
            bytes += entry.len();
            group.push(entry);
            if bytes < GROUP_BYTES && entries.peek().is_some() {
                continue;
            }
            let staged = to.stage_checkpoint(&group, GroupKind::Checkpoint { part: 0, parts: 1 });
            if staged.end() > file.size()? {
                file.preallocate(staged.end().next_multiple_of(as_u64(GROUP_BYTES)))?;
            }
            to.write(&staged)?;
            progress(staged.end() - from.end);
            group.clear();
            bytes = 0;
        }
        let Cursor { end, number, chain } = to.cursor();
        Ok(StateEnd { end, number, chain, ..from })
    }
}

/// Reads the state that the superblock refers to.
pub(crate) fn read_state(
    disk: &dyn Disk,
    store: StoreId,
    named: StateEnd,
) -> Result<DurableState, OpenError> {
    let [first, second] = STATE;
    let what = if named.copy == 0 { first } else { second };
    let damaged = |at, why| OpenError::Damaged { what, at, why };
    let file = match disk.open(what, DiskOpenOptions::EXISTING.direct()) {
        Err(DiskError::NotFound { .. }) => return Err(damaged(0, "the file is missing")),
        other => other?,
    };
    if file.size()? < named.end {
        return Err(damaged(file.size()?, "the file is truncated"));
    }
    let mut state = DurableState::default();
    let mut cursor = Cursor { end: 0, number: 1, chain: 0 };
    let mut group = AlignedBuf::zeroed(2 * GROUP_BYTES);
    while cursor.end < named.end {
        let why = "the replica state is damaged";
        let invalid = || damaged(cursor.end, why);
        let len = read_group(&*file, cursor.end, named.end, &mut group)?.ok_or_else(invalid)?;
        let found = GroupHead::open(group.get(..len).unwrap_or_default(), store);
        let (head, entries, crc) = found.ok_or_else(invalid)?;
        let continues = head.position == cursor.end
            && head.number == cursor.number
            && head.previous_crc == cursor.chain;
        if !continues || load(&mut state, entries, head.entries).is_none() {
            return Err(invalid());
        }
        cursor = Cursor { end: cursor.end + as_u64(len), number: cursor.number + 1, chain: crc };
    }
    let (end, number, chain) = (cursor.end, cursor.number, cursor.chain);
    if (end, number, chain) != (named.end, named.number, named.chain) {
        return Err(damaged(end, "the superblock refers to a different replica state"));
    }
    Ok(state)
}

/// Reads the group at `at` into the buffer, and returns its length; `None` if no group there ends before `end`.
fn read_group(
    file: &dyn DiskFile,
    at: u64,
    end: u64,
    group: &mut AlignedBuf,
) -> Result<Option<usize>, DiskError> {
    let Some(first) = group.get_mut(..PAGE) else { return Ok(None) };
    file.read_at(first, at)?;
    let bytes = first.get(12..16).and_then(|bytes| u32::get(&mut Reader::new(bytes)).ok());
    let len = u64::from(bytes.unwrap_or(0)).next_multiple_of(as_u64(PAGE));
    if len == 0 || len > end - at {
        return Ok(None);
    }
    let len = as_usize(len);
    if group.len() < len {
        *group = AlignedBuf::zeroed(len);
    }
    let Some(whole) = group.get_mut(..len) else { return Ok(None) };
    file.read_at(whole, at)?;
    Ok(Some(len))
}

/// Applies the entries of one group; `None` if one of them is invalid.
fn load(state: &mut DurableState, entries: &[u8], count: u32) -> Option<()> {
    let mut from = Reader::new(entries);
    for _ in 0..count {
        let len = u32::get(&mut from).ok()?;
        let _blocks = u32::get(&mut from).ok()?;
        state.load(from.take(as_usize(u64::from(len))).ok()?).ok()?;
    }
    from.finish().ok()
}

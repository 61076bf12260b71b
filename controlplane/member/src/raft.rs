//! Raft, shared by the member and the Raft thread behind a lock that is held for one step at a time.
//!
//! Heartbeats and votes must not wait for the member's work: full state scans, large replies, snapshots, commands over
//! thousands of chunks. So a dedicated thread (`raft_thread.rs`) ticks, receives and sends, through
//! [`SharedRaft::serve`]. Output for the member is buffered here until the member collects it. Without that thread
//! (simulation, tests), the member does all this itself in [`SharedRaft::settle`].
//!
//! The member sees its role as of its last [`RaftBatch`], together with that turn's entries. Its proposals are accepted
//! only if it still leads in the same term.

pub(crate) mod keep_alive;
pub(crate) mod storage;

use crate::fatal::MemberError;
use ashlar_controlplane_core::state::raft_snapshot::SnapshotParts;
use ashlar_env::disk::DiskError;
use ashlar_env::task::spawn_thread;
use ashlar_types::Time;
use ashlar_zone_raft::{
    ChangeError, CommittedEntry, Compaction, Driver, DriverError, EncodedMessage, MessageError,
    ProposeError, RaftOutbox, RaftStatus, ReadIndex, StorageError,
};
use bytes::Bytes;
use keep_alive::KeepAlives;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;

/// Ticks after which a leader steps down if its member has stopped collecting entries, and so decides nothing. With 50
/// ms ticks, 10 s.
const STALL_TICKS_MAX: u32 = 200;

/// Input from other members.
#[derive(Debug)]
pub enum RaftInput {
    /// A message, and its arrival time: it may be queued for seconds while the disk is slow.
    Message {
        /// The sender.
        peer: u64,
        /// What.
        bytes: Bytes,
        /// When it arrived.
        came: Time,
    },
    /// The connection to a member is interrupted.
    Unreachable {
        /// The member.
        peer: u64,
    },
}

/// What the serving thread does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RaftOutput {
    /// Wait for the next input.
    Quiet,
    /// Wake the member, then wait for the next input.
    News,
    /// Exit: the member has stopped.
    Stop,
}

/// This member's role as of its last turn.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RaftRole {
    pub(crate) leader: Option<u64>,
    pub(crate) term: u64,
    pub(crate) leads: bool,
}

/// Raft's output since the last turn.
#[derive(Debug)]
pub(crate) struct RaftBatch {
    pub(crate) role: RaftRole,
    /// For other members; none, if another thread sends them.
    pub(crate) messages: Vec<(u64, EncodedMessage)>,
    pub(crate) snapshot: Option<(u64, Bytes)>,
    pub(crate) committed: Vec<CommittedEntry>,
    pub(crate) confirmed: Option<ReadIndex>,
    /// When the leader was last heard from, and the commit index that it had then.
    pub(crate) leader_contact: Option<(Time, u64)>,
    pub(crate) log: LogSize,
}

/// How long the log is.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LogSize {
    pub(crate) entries: usize,
    pub(crate) bytes: usize,
    /// Another member waits for a snapshot.
    pub(crate) snapshot_wanted: bool,
}

type Send = Box<dyn Fn(u64, EncodedMessage) + std::marker::Send>;

/// What the lock guards.
struct LockedRaft {
    driver: Driver,
    /// Output that the member has not collected. Its entries are also in the log, which is compacted only behind the
    /// member.
    out: RaftOutbox,
    /// Where messages go, if another thread serves Raft.
    send: Option<Send>,
    keep_alives: KeepAlives,
    /// The role that the member knows.
    known: RaftRole,
    /// Ticks since the member's last turn.
    awaited: u32,
    /// The member is halted, and another should lead.
    is_passive: bool,
    /// By member, when it was last heard from.
    heard: BTreeMap<u64, Time>,
    leader_contact: Option<(Time, u64)>,
    /// Removed members. Their messages are ignored, however late they arrive.
    removed: BTreeSet<u64>,
    /// Why this member has to stop.
    failed: Option<DriverError>,
    /// Writes a snapshot.
    writer: Option<JoinHandle<()>>,
    stopped: bool,
}

impl LockedRaft {
    fn step(&mut self, now: Time, peer: u64, bytes: Bytes) -> Result<(), MessageError> {
        if self.removed.contains(&peer) {
            tracing::debug!(peer, "ignored a Raft message from a removed member");
            return Ok(());
        }
        self.driver.step(peer, bytes)?;
        self.heard.insert(peer, now);
        let committed = self.driver.told_committed();
        if self.driver.leader() == Some(peer) && committed > 0 {
            self.leader_contact = Some((now, committed));
        }
        Ok(())
    }

    fn role(&self) -> RaftRole {
        let driver = &self.driver;
        RaftRole { leader: driver.leader(), term: driver.term(), leads: driver.is_leader() }
    }

    /// Persists, then sends, if that is not left to the member.
    fn settle(&mut self) -> Result<(), DriverError> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        if self.send.is_some() {
            self.keep_alives.prepare(self.driver.keep_alives());
        }
        self.driver.settle(&mut self.out)?;
        if let Some(send) = &self.send {
            self.out.messages.drain(..).for_each(|(to, message)| send(to, message));
        }
        Ok(())
    }

    /// One Raft tick. A stalled member still votes, so that another can be elected, but does not lead.
    fn tick(&mut self) {
        self.awaited = self.awaited.saturating_add(1);
        if self.awaited < STALL_TICKS_MAX && !self.is_passive {
            self.driver.tick();
        } else {
            if self.driver.is_leader() {
                tracing::error!("this member is stalled; stepping down as leader");
            }
            self.driver.tick_without_campaigning();
        }
    }

    fn has_news(&self) -> bool {
        let RaftOutbox { messages: _, snapshot, committed, confirmed } = &self.out;
        snapshot.is_some()
            || !committed.is_empty()
            || confirmed.is_some()
            || self.known != self.role()
    }

    /// Begins a compaction, unless one is under way.
    fn begin_compaction(&mut self, index: u64, keep: u64) -> Option<Compaction> {
        self.writer.take_if(|writer| writer.is_finished());
        if self.writer.is_some() { None } else { self.driver.begin_compaction(index, keep) }
    }

    /// The driver, if it still leads in the term in which the member decided.
    fn leading(&mut self) -> Result<&mut Driver, ProposeError> {
        let same = self.driver.is_leader() && self.driver.term() == self.known.term;
        if same { Ok(&mut self.driver) } else { Err(ProposeError::NotLeader) }
    }
}

/// A handle to the Raft node and its lock.
#[derive(Clone)]
pub struct SharedRaft(Arc<FairLock>);

/// A fair lock: a waiting thread gets it next.
struct FairLock {
    /// Held by the next thread in line. Otherwise a busy member could keep reacquiring the lock before the waiting
    /// thread runs.
    next: Mutex<()>,
    raft: Mutex<LockedRaft>,
    /// The member's turn count. Kept outside the lock, which stays held while a disk hangs.
    taken: Arc<AtomicU64>,
}

impl fmt::Debug for SharedRaft {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SharedRaft").field(&self.lock().driver).finish()
    }
}

impl SharedRaft {
    pub(crate) fn new(driver: Driver) -> Self {
        let raft = Mutex::new(LockedRaft {
            driver,
            out: RaftOutbox::default(),
            send: None,
            keep_alives: KeepAlives::default(),
            known: RaftRole::default(),
            awaited: 0,
            is_passive: false,
            heard: BTreeMap::new(),
            leader_contact: None,
            removed: BTreeSet::new(),
            failed: None,
            writer: None,
            stopped: false,
        });
        Self(Arc::new(FairLock { next: Mutex::new(()), raft, taken: Arc::default() }))
    }

    fn lock(&self) -> MutexGuard<'_, LockedRaft> {
        // A panic ends the process.
        let _next = self.0.next.lock().unwrap_or_else(PoisonError::into_inner);
        self.0.raft.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The member's turn count, for stall detection.
    pub fn turns(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.0.taken)
    }

    /// From now on, another thread calls [`Self::serve`], and messages are sent through the given callback.
    pub fn serve_on_other_thread(
        &self,
        send: impl Fn(u64, EncodedMessage) + std::marker::Send + 'static,
    ) {
        self.lock().send = Some(Box::new(send));
    }

    /// The keep-alives to send while the lock holder is blocked on the disk.
    pub fn keep_alives(&self) -> KeepAlives {
        self.lock().keep_alives.clone()
    }

    /// Steps the messages from other members, and ticks.
    pub fn serve(&self, inputs: impl IntoIterator<Item = RaftInput>, tick: bool) -> RaftOutput {
        let mut raft = self.lock();
        if raft.stopped || raft.failed.is_some() {
            return RaftOutput::Stop;
        }
        for input in inputs {
            match input {
                RaftInput::Unreachable { peer } => raft.driver.report_unreachable(peer),
                RaftInput::Message { peer, bytes, came } => {
                    if let Err(error) = raft.step(came, peer, bytes) {
                        tracing::warn!(peer, %error, "malformed Raft message");
                    }
                }
            }
        }
        if tick {
            raft.tick();
        }
        if let Err(error) = raft.settle() {
            raft.failed = Some(error);
            return RaftOutput::News;
        }
        if raft.has_news() { RaftOutput::News } else { RaftOutput::Quiet }
    }

    /// Makes [`Self::serve`] stop, since the member has stopped. Waits for a snapshot that is being written.
    pub fn stop(&self) {
        let writer = {
            let mut raft = self.lock();
            raft.stopped = true;
            raft.writer.take()
        };
        if writer.is_some_and(|writer| writer.join().is_err()) {
            tracing::error!("the snapshot writer thread has exited");
        }
    }

    /// Steps one message, for a member that drives Raft itself.
    pub(crate) fn step(&self, now: Time, peer: u64, bytes: Bytes) -> Result<(), MessageError> {
        self.lock().step(now, peer, bytes)
    }

    /// Ticks, unless another thread serves Raft.
    pub(crate) fn tick(&self) {
        let mut raft = self.lock();
        if raft.send.is_none() {
            raft.driver.tick();
        }
    }

    pub(crate) fn report_unreachable(&self, peer: u64) {
        self.lock().driver.report_unreachable(peer);
    }

    /// Persists proposals, and returns Raft's output since the last turn.
    pub(crate) fn settle(&self) -> Result<RaftBatch, DriverError> {
        let mut raft = self.lock();
        raft.settle()?;
        let RaftOutbox { messages, snapshot, committed, confirmed } = std::mem::take(&mut raft.out);
        raft.awaited = 0;
        raft.known = raft.role();
        let (role, leader_contact) = (raft.known, raft.leader_contact);
        let log = LogSize {
            entries: raft.driver.entry_count(),
            bytes: raft.driver.entry_bytes(),
            snapshot_wanted: raft.driver.snapshot_wanted(),
        };
        self.0.taken.fetch_add(1, Ordering::Relaxed);
        Ok(RaftBatch { role, messages, snapshot, committed, confirmed, leader_contact, log })
    }

    /// A passive member votes, but does not lead.
    pub(crate) fn set_passive(&self, is_passive: bool) {
        self.lock().is_passive = is_passive;
    }

    /// Ignores messages from these members from now on.
    pub(crate) fn refuse(&self, removed: BTreeSet<u64>) {
        self.lock().removed = removed;
    }

    /// When each voter was last heard from; no time for this member itself. Returns no voters if the member's view of
    /// its leadership is outdated, since the messages may then be from its successor.
    pub(crate) fn voters_heard(&self) -> Vec<(u64, Option<Time>)> {
        let mut raft = self.lock();
        if raft.leading().is_err() {
            return Vec::new();
        }
        let heard = |id: &u64| (*id, raft.heard.get(id).copied());
        raft.driver.voters().iter().map(heard).collect()
    }

    pub(crate) fn status(&self) -> RaftStatus {
        self.lock().driver.status()
    }

    /// See [`Driver::all_read`].
    pub(crate) fn all_read(&self, version: u32) -> bool {
        self.lock().driver.all_read(version)
    }

    /// See [`Driver::confirm_leadership`]. `None` if no longer the leader.
    pub(crate) fn confirm_leadership(&self) -> Option<u64> {
        self.lock().leading().ok().map(Driver::confirm_leadership)
    }

    pub(crate) fn propose(&self, data: Vec<u8>) -> Result<u64, ProposeError> {
        self.lock().leading()?.propose(data).map(|(index, _)| index)
    }

    pub(crate) fn propose_urgent(&self, data: Vec<u8>) -> Result<u64, ProposeError> {
        self.lock().leading()?.propose_urgent(data).map(|(index, _)| index)
    }

    pub(crate) fn propose_add(
        &self,
        data: impl FnOnce(u64) -> Vec<u8>,
    ) -> Result<u64, ChangeError> {
        self.lock().leading()?.propose_add(data).map(|(_, index, _)| index)
    }

    pub(crate) fn propose_remove(
        &self,
        member: u64,
        force: bool,
        data: Vec<u8>,
    ) -> Result<u64, ChangeError> {
        self.lock().leading()?.propose_remove(member, force, data).map(|(index, _)| index)
    }

    pub(crate) fn check_remove(&self, member: u64, force: bool) -> Result<(), ChangeError> {
        self.lock().driver.check_remove(member, force)
    }

    /// See [`Driver::hand_over`]. Notifies the successor at once, because the Raft thread exits with the member.
    pub(crate) fn hand_over(&self) -> bool {
        let mut raft = self.lock();
        let has_successor = raft.driver.hand_over();
        if let Err(error) = raft.settle() {
            raft.failed = Some(error);
        }
        has_successor
    }

    pub(crate) fn transfer_to(&self, member: u64) {
        self.lock().leading().into_iter().for_each(|driver| driver.transfer_to(member));
    }

    /// Whether [`Self::compact`] would do anything now.
    pub(crate) fn may_compact(&self, index: u64, keep: u64) -> bool {
        self.lock().begin_compaction(index, keep).is_some()
    }

    /// Stores a snapshot of the member's state at `index` and drops older log entries except the last `keep`. The state
    /// is encoded and written without the lock; if another thread serves Raft, a third thread writes it.
    pub(crate) fn compact(
        &self,
        index: u64,
        keep: u64,
        state: impl FnOnce() -> Result<SnapshotParts, MemberError>,
    ) -> Result<(), MemberError> {
        let (compaction, apart) = {
            let mut raft = self.lock();
            let Some(compaction) = raft.begin_compaction(index, keep) else { return Ok(()) };
            (compaction, raft.send.is_some())
        };
        let state = state()?;
        if !apart {
            return Ok(self.write(compaction, state)?);
        }
        let raft = self.clone();
        let writer = spawn_thread("zone-snapshot", move || {
            if let Err(error) = raft.write(compaction, state) {
                raft.lock().failed = Some(error);
            }
        });
        self.lock().writer = Some(writer.map_err(MemberError::Thread)?);
        Ok(())
    }

    fn write(&self, compaction: Compaction, state: SnapshotParts) -> Result<(), DriverError> {
        match compaction.write(state.into_bytes()) {
            // Not fatal: all members would exit at about the same entry, and again after each restart.
            Err(error @ StorageError::Disk(DiskError::NoSpace { .. })) => {
                tracing::warn!(%error, "no space for a snapshot: the log grows until space is freed");
                self.lock().driver.postpone_compaction();
                Ok(())
            }
            written => {
                let written = written?;
                self.lock().driver.finish_compaction(written)
            }
        }
    }
}

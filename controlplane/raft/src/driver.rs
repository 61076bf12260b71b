//! Drives raft-rs synchronously: input, then [`Driver::settle`], then output.
//!
//! - **Persist before send**: Raft's state is synced before any message or committed entry of the same step is
//!   released. A leader could send earlier, but the microseconds saved do not justify a second order of events to
//!   reason about.
//! - **Random numbers**: raft-rs draws election timeouts itself. Its range is set so wide that it never draws a value
//!   in ours. A value outside our range means that Raft has reset its timer, and is replaced by one from our RNG.
//! - **No forwarding**: a follower rejects proposals; the caller must go to the leader.
//! - **Reads**: a deposed leader may not know it yet, so it answers a read only after a quorum has confirmed its
//!   leadership, in a round that began after the request.
//! - **Stuck snapshots**: Raft waits for a status report on each snapshot that it sends. If none arrives, the driver
//!   reports a failure, and Raft resends the snapshot.

use crate::compaction::{Compaction, WrittenSnapshot};
pub use crate::error::{ChangeError, DriverError, ProposeError};
use crate::keep_alive::keep_alives;
use crate::logger::logger;
use crate::message::{
    self, EncodedMessage, MemberChange, MessageError, SenderStatus, WireSnapshot,
};
use crate::persistent::PersistentState;
use crate::storage::{RaftStorage, StartMode, StorageError};
use ashlar_env::rng::Rng;
use ashlar_log::LogOptions;
use bytes::Bytes;
use raft::prelude::{Entry, EntryType, Message, MessageType};
use raft::{Config, ProgressState, RawNode, ReadState, SnapshotStatus, StateRole, Storage};
use std::collections::{BTreeMap, BTreeSet};

/// Most bytes of entries in one message.
const MESSAGE_BYTES_MAX: u64 = 1 << 20;
/// Maximum append messages in flight to one member.
const MESSAGES_IN_FLIGHT_MAX: usize = 64;
/// Maximum bytes of uncommitted proposals; further ones are rejected.
const UNCOMMITTED_BYTES_MAX: usize = 32 << 20;
/// Above this, only urgent proposals are accepted.
const URGENT_BYTES_FROM: usize = 28 << 20;
const _: () = assert!(URGENT_BYTES_FROM + 2 * ENTRY_BYTES_MAX <= UNCOMMITTED_BYTES_MAX);
/// Minimum expected snapshot transfer rate, in bytes per tick. A snapshot is resent in full only after the time that
/// this implies. With 50 ms ticks, 5 MB/s.
const BYTES_PER_TICK: usize = 256 << 10;
/// Upper end of the range from which raft-rs draws election timeouts (see the module docs): one draw in 2^40 would be
/// mistaken for ours.
const ELECTION_TICKS_MAX: usize = 1 << 40;
/// With ticks of 50 ms, 10 s.
const COMPACTION_POSTPONED_TICKS: usize = 200;
/// Maximum entry size. Creating the largest volume takes about a third of it.
pub const ENTRY_BYTES_MAX: usize = 2 << 20;

/// A member's Raft options.
#[derive(Clone, Debug)]
pub struct RaftOptions {
    /// This member's number, from 1.
    pub id: u64,
    /// All members' numbers; used only when the zone is new.
    pub voters: Vec<u64>,
    /// Whether an empty log is expected, and why.
    pub start: StartMode,
    /// Ticks between a leader's heartbeats.
    pub heartbeat_ticks: usize,
    /// Minimum election timeout in ticks; the maximum is twice this, minus one.
    pub election_ticks: usize,
    /// Sizes of the log.
    pub log: LogOptions,
}

/// Added members get numbers above this, so that they never collide with an initial member's.
const ADDED_ABOVE: u64 = 100;

/// A committed entry. Empty ones, which new leaders commit, are passed on too, for their index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommittedEntry {
    /// Its position.
    pub index: u64,
    /// Term of the leader that proposed it.
    pub term: u64,
    /// What was proposed.
    pub data: Bytes,
}

impl From<Entry> for CommittedEntry {
    /// A membership change is already applied to Raft; the caller's accompanying data is not.
    fn from(entry: Entry) -> Self {
        let plain = entry.get_entry_type() == EntryType::EntryNormal;
        let data = if plain {
            entry.data
        } else {
            match MemberChange::decode(&entry.context) {
                Ok((_, data)) => data,
                Err(error) => {
                    unreachable!("entry {} was validated on receipt: {error}", entry.index)
                }
            }
        };
        Self { index: entry.index, term: entry.term, data }
    }
}

/// The outputs of a step. All may be sent: the state that they depend on is persisted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RaftOutbox {
    /// For other members, in order.
    pub messages: Vec<(u64, EncodedMessage)>,
    /// A snapshot that replaces the caller's state, with its index. Comes before `committed`.
    pub snapshot: Option<(u64, Bytes)>,
    /// To be applied, in order.
    pub committed: Vec<CommittedEntry>,
    /// The newest round in which a quorum confirmed leadership.
    pub confirmed: Option<ReadIndex>,
}

/// Proof that this member was the leader when the round began, and so knows everything committed by then.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadIndex {
    /// As returned by [`Driver::confirm_leadership`].
    pub round: u64,
    /// The index that has to be applied before the state is read.
    pub index: u64,
}

/// A member's Raft status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftStatus {
    /// This member.
    pub id: u64,
    /// Raft's term.
    pub term: u64,
    /// The leader, as far as known.
    pub leader: Option<u64>,
    /// This member leads.
    pub is_leader: bool,
    /// Last committed entry.
    pub committed: u64,
    /// Last entry stored here.
    pub last: u64,
    /// Members that vote.
    pub voters: Vec<u64>,
    /// Non-voting members that are catching up.
    pub learners: Vec<u64>,
    /// On a leader: each member's match index, and whether it was heard from within the last election timeout.
    pub members: BTreeMap<u64, (u64, bool)>,
    /// For a leader: members that lost entries which they had acknowledged to it.
    pub lost_log: Vec<u64>,
}

/// One member.
pub struct Driver {
    node: RawNode<RaftStorage>,
    rng: Box<dyn Rng>,
    election_ticks: usize,
    /// By member: ticks since an unacknowledged snapshot was sent to it.
    snapshot_waits: BTreeMap<u64, usize>,
    ticks: usize,
    /// By member: the tick at which it was last heard.
    heard: BTreeMap<u64, usize>,
    /// No compaction begins before this tick.
    compacts_from: usize,
    /// A tick has passed, so the last sync should be sealed.
    seal_due: bool,
    /// A pending report to the leader that this member lost acknowledged entries.
    lost_log_report: Option<Message>,
    /// On a leader: the members that reported such a loss.
    lost_log: BTreeSet<u64>,
    /// Number of the last leadership confirmation round.
    round: u64,
    /// Commit index that the leader reported last.
    told_committed: u64,
    /// Newest proposal format version that the caller can read.
    reads: u32,
    /// The version that each other member last advertised.
    others_read: BTreeMap<u64, u32>,
}

impl core::fmt::Debug for Driver {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("Driver").field("status", &self.status()).finish_non_exhaustive()
    }
}

impl Driver {
    /// Starts a member from its storage. `applied` is the last index that the caller's state includes; later entries
    /// are replayed. It must not be below [`PersistentState::base_index`].
    ///
    /// # Errors
    /// Invalid options, or a state that does not match the storage.
    pub fn start(
        options: &RaftOptions,
        state: PersistentState,
        applied: u64,
        rng: Box<dyn Rng>,
    ) -> Result<Self, DriverError> {
        let mut storage = state.storage;
        storage.check_applied(applied)?;
        let config = Config {
            id: options.id,
            election_tick: options.election_ticks,
            min_election_tick: options.election_ticks,
            max_election_tick: ELECTION_TICKS_MAX,
            heartbeat_tick: options.heartbeat_ticks,
            applied,
            max_size_per_msg: MESSAGE_BYTES_MAX,
            max_inflight_msgs: MESSAGES_IN_FLIGHT_MAX,
            check_quorum: true,
            pre_vote: true,
            max_uncommitted_size: UNCOMMITTED_BYTES_MAX as u64,
            max_committed_size_per_ready: 4 * MESSAGE_BYTES_MAX,
            ..Config::default()
        };
        let node = RawNode::new(&config, storage, &logger())
            .map_err(|error| DriverError::Raft(error.to_string()))?;
        let election_ticks = options.election_ticks;
        let mut driver = Self {
            node,
            rng,
            election_ticks,
            snapshot_waits: BTreeMap::new(),
            ticks: 0,
            heard: BTreeMap::new(),
            compacts_from: 0,
            seal_due: false,
            lost_log_report: None,
            lost_log: BTreeSet::new(),
            round: 0,
            told_committed: 0,
            reads: 0,
            others_read: BTreeMap::new(),
        };
        driver.reset_election_timeout();
        if driver.voters() == [options.id] {
            // A single voter need not wait for the election timeout.
            driver.node.campaign().map_err(|error| DriverError::Raft(error.to_string()))?;
            driver.reset_election_timeout();
        }
        Ok(driver)
    }

    /// Replaces the election time-out whenever raft-rs has drawn a new one.
    fn reset_election_timeout(&mut self) {
        let raft = &mut self.node.raft;
        if raft.randomized_election_timeout() >= 2 * self.election_ticks {
            let range = u64::try_from(self.election_ticks).unwrap_or(1);
            let extra = usize::try_from(self.rng.below(range)).unwrap_or(0);
            raft.set_randomized_election_timeout(self.election_ticks + extra);
        }
    }

    /// Advances time by one tick. Call [`Self::settle`] afterwards.
    pub fn tick(&mut self) {
        self.ticks += 1;
        self.seal_due = true;
        self.node.mut_store().on_tick();
        self.node.tick();
        self.reset_election_timeout();
        self.retry_snapshots();
        self.promote_caught_up_learner();
    }

    /// A tick for a stalled member: it votes, but neither leads nor campaigns.
    pub fn tick_without_campaigning(&mut self) {
        if self.is_leader() {
            self.resign();
        }
        self.node.raft.set_randomized_election_timeout(ELECTION_TICKS_MAX - 1);
        self.tick();
    }

    fn retry_snapshots(&mut self) {
        let waiting: Vec<u64> = if self.is_leader() {
            let members = self.node.raft.prs().iter();
            members
                .filter(|(_, progress)| progress.state == ProgressState::Snapshot)
                .map(|(id, _)| *id)
                .collect()
        } else {
            Vec::new()
        };
        self.snapshot_waits.retain(|id, _| waiting.contains(id));
        let timeout_ticks =
            4 * self.election_ticks + self.node.store().given_bytes() / BYTES_PER_TICK;
        for id in waiting {
            let ticks = self.snapshot_waits.entry(id).or_default();
            *ticks += 1;
            if *ticks > timeout_ticks {
                *ticks = 0;
                self.node.report_snapshot(id, SnapshotStatus::Failure);
            }
        }
    }

    /// Handles a message from `peer`. Call [`Self::settle`] after it, or after several of them.
    ///
    /// # Errors
    /// A malformed message, or one for another member. Nothing has changed then.
    pub fn step(&mut self, peer: u64, bytes: Bytes) -> Result<(), MessageError> {
        let (mut message, note) = message::decode(self.node.raft.id, peer, bytes)?;
        self.heard.insert(peer, self.ticks);
        self.others_read.insert(peer, note.reads);
        // raft-rs panics on a commit index beyond the log.
        let known = self.node.raft.raft_log.last_index() + message.entries.len() as u64;
        let beyond = message.get_msg_type() == MessageType::MsgHeartbeat && message.commit > known;
        let (term, counted_on) = (message.term, message.commit);
        if beyond {
            message.commit = self.node.raft.raft_log.committed;
        }
        self.note_lost_log(&message);
        if let Err(error) = self.node.step(message) {
            tracing::debug!(%error, peer, "Raft ignored a message");
        }
        if beyond {
            self.report_lost_log(peer, term, counted_on);
        }
        if self.node.raft.leader_id == peer && self.node.raft.term == term {
            self.told_committed = note.committed;
        }
        self.reset_election_timeout();
        Ok(())
    }

    /// If the leader relies on entries beyond the end of this log, this member acknowledged and then lost them: its log
    /// is truncated but looks intact. Reports this to the leader, as if rejecting an append at that index.
    fn report_lost_log(&mut self, leader: u64, term: u64, counted_on: u64) {
        let raft = &self.node.raft;
        if term != raft.term || leader != raft.leader_id {
            return;
        }
        let last = raft.raft_log.last_index();
        tracing::error!(
            last,
            counted_on,
            "Raft log entries were lost; reporting this to the leader"
        );
        let mut answer = Message::default();
        answer.set_msg_type(MessageType::MsgAppendResponse);
        (answer.from, answer.to, answer.term) = (raft.id, leader, term);
        (answer.index, answer.reject, answer.reject_hint) = (counted_on, true, last);
        answer.log_term = raft.raft_log.term(last).unwrap_or(0);
        self.lost_log_report = Some(answer);
    }

    /// A member that rejects an entry below what it acknowledged in this term has lost entries. Raft would treat the
    /// rejection as stale and wait forever, so reset the member's progress and resend the entries.
    fn note_lost_log(&mut self, message: &Message) {
        let refused = message.get_msg_type() == MessageType::MsgAppendResponse && message.reject;
        if !refused || !self.is_leader() || message.term != self.node.raft.term {
            return;
        }
        let Some(progress) = self.node.raft.mut_prs().get_mut(message.from) else { return };
        let (has, acknowledged) = (message.reject_hint, progress.matched);
        if has < acknowledged {
            tracing::error!(
                member = message.from,
                has,
                acknowledged,
                "a member lost acknowledged log entries; resending them"
            );
            progress.matched = has;
            progress.become_probe();
            self.lost_log.insert(message.from);
        }
    }

    /// The connection to a member is interrupted.
    pub fn report_unreachable(&mut self, peer: u64) {
        self.node.report_unreachable(peer);
    }

    /// Starts a round to confirm this member's leadership. Returns the round number, which appears in
    /// [`RaftOutbox::confirmed`] once a quorum has confirmed. Heartbeats repeat the request. Only for a leader that has
    /// committed an entry in its term; otherwise, or if it loses leadership, the round is dropped.
    pub fn confirm_leadership(&mut self) -> u64 {
        self.round += 1;
        self.node.read_index(self.round.to_be_bytes().into());
        self.round
    }

    /// See [`crate::keep_alive`].
    #[must_use]
    pub fn keep_alives(&self) -> Vec<(u64, EncodedMessage)> {
        keep_alives(&self.node.raft, self.reads)
    }

    /// Commit index of the leader in its last message; 0 if it did not send one.
    #[must_use]
    pub fn told_committed(&self) -> u64 {
        self.told_committed
    }

    /// Sets the newest proposal format version that this member can read, advertised in every message.
    pub const fn set_readable_version(&mut self, version: u32) {
        self.reads = version;
    }

    /// Whether all other members are reachable and can read proposals of this version. One that cannot would have to
    /// stop.
    #[must_use]
    pub fn all_read(&self, version: u32) -> bool {
        let members = self.voters().iter().chain(self.node.store().learners());
        let mut others = members.filter(|id| **id != self.node.raft.id);
        let reads = |id: &u64| self.others_read.get(id).is_some_and(|reads| *reads >= version);
        others.all(|id| self.is_heard(*id) && reads(id))
    }

    /// Proposes an entry and returns its index and term. It is committed only if [`Self::settle`] yields an entry with
    /// that index **and** term.
    ///
    /// # Errors
    /// Not the leader, too much uncommitted data, or the entry is too large.
    pub fn propose(&mut self, data: Vec<u8>) -> Result<(u64, u64), ProposeError> {
        if self.node.raft.uncommitted_size() + data.len() > URGENT_BYTES_FROM {
            return Err(ProposeError::Busy);
        }
        self.propose_urgent(data)
    }

    /// Proposes an urgent entry, which may use the reserved capacity.
    ///
    /// # Errors
    /// As [`Self::propose`].
    pub fn propose_urgent(&mut self, data: Vec<u8>) -> Result<(u64, u64), ProposeError> {
        if data.len() > ENTRY_BYTES_MAX {
            return Err(ProposeError::TooLong(data.len()));
        }
        if !self.is_leader() {
            return Err(ProposeError::NotLeader);
        }
        self.node.propose(Vec::new(), data).map_err(|_| ProposeError::Busy)?;
        self.reset_election_timeout();
        Ok((self.node.raft.raft_log.last_index(), self.node.raft.term))
    }

    /// Proposes a new member, initially a learner. Returns its number, which derives from the entry's index and so is
    /// never reused, and index and term as [`Self::propose`] does. The command that `data` builds from the number is
    /// applied with the change. The member starts with an empty store and [`StartMode::Join`].
    ///
    /// # Errors
    /// Not the leader; another change is pending.
    ///
    /// # Panics
    /// If the entry is not at the expected index. Only a bug can cause this, and a number could then be assigned twice.
    pub fn propose_add(
        &mut self,
        data: impl FnOnce(u64) -> Vec<u8>,
    ) -> Result<(u64, u64, u64), ChangeError> {
        let id = self.next_member();
        let (index, term) = self.propose_change(MemberChange::Add(id), data(id))?;
        assert_eq!(id, ADDED_ABOVE + index, "a member's number must derive from its log index");
        Ok((id, index, term))
    }

    /// The number that a member added now would get.
    #[must_use]
    pub fn next_member(&self) -> u64 {
        ADDED_ABOVE + self.node.raft.raft_log.last_index() + 1
    }

    /// Whether a number belongs to an added member rather than an initial one.
    #[must_use]
    pub const fn is_added(id: u64) -> bool {
        id > ADDED_ABOVE
    }

    /// Promotes a learner that has caught up to voter: it has everything that is committed, and was
    /// heard from lately. One at a time.
    fn promote_caught_up_learner(&mut self) {
        if !self.is_leader() || self.node.raft.has_pending_conf() {
            return;
        }
        let committed = self.node.raft.raft_log.committed;
        let filled = |id: &&u64| {
            let progress = self.node.raft.prs().get(**id);
            progress.is_some_and(|progress| progress.matched >= committed) && self.is_heard(**id)
        };
        let Some(id) = self.node.store().learners().iter().find(filled).copied() else { return };
        if let Err(error) = self.propose_change(MemberChange::Promote(id), Vec::new()) {
            tracing::debug!(member = id, %error, "cannot promote a caught-up learner to voter yet");
        }
    }

    /// Whether a member may be removed, `force` aside: see [`Self::propose_remove`].
    ///
    /// # Errors
    /// As there.
    pub fn check_remove(&self, id: u64, force: bool) -> Result<(), ChangeError> {
        if self.node.store().learners().contains(&id) {
            return Ok(());
        }
        if !self.voters().contains(&id) {
            return Err(ChangeError::Unknown(id));
        }
        let left: Vec<u64> = self.voters().iter().copied().filter(|other| *other != id).collect();
        if left.is_empty() {
            return Err(ChangeError::Last(id));
        }
        let heard = left.iter().filter(|other| self.is_heard(**other)).count();
        if heard * 2 <= left.len() && !force {
            return Err(ChangeError::NoMajority { heard, left: left.len() });
        }
        if id == self.node.raft.id { Err(ChangeError::Leads(id)) } else { Ok(()) }
    }

    /// Proposes to remove a member; `data` is applied with the change.
    ///
    /// # Errors
    /// Not the leader; another change is pending; the member is the leader; the others are not a quorum, unless
    /// `force`; it is the last member.
    pub fn propose_remove(
        &mut self,
        id: u64,
        force: bool,
        data: Vec<u8>,
    ) -> Result<(u64, u64), ChangeError> {
        self.check_remove(id, force)?;
        self.propose_change(MemberChange::Remove(id), data)
    }

    /// Steps down without a successor: the others elect one.
    pub fn resign(&mut self) {
        let term = self.node.raft.term;
        self.node.raft.become_follower(term, raft::INVALID_ID);
        self.reset_election_timeout();
    }

    /// Transfers leadership to the voter with the longest log that was heard from lately. False if
    /// there is none.
    pub fn hand_over(&mut self) -> bool {
        let me = self.node.raft.id;
        let others = self.voters().iter().filter(|id| **id != me && self.is_heard(**id));
        let matched = |id: &u64| self.node.raft.prs().get(*id).map_or(0, |p| p.matched);
        let Some(to) = others.copied().max_by_key(matched) else { return false };
        self.transfer_to(to);
        true
    }

    /// Transfers leadership to this voter. Raft gives that up after an election timeout.
    pub fn transfer_to(&mut self, to: u64) {
        tracing::info!(to, "transferring leadership to another member");
        self.node.transfer_leader(to);
    }

    fn propose_change(
        &mut self,
        change: MemberChange,
        data: Vec<u8>,
    ) -> Result<(u64, u64), ChangeError> {
        if data.len() > ENTRY_BYTES_MAX {
            return Err(ProposeError::TooLong(data.len()).into());
        }
        if !self.is_leader() {
            return Err(ProposeError::NotLeader.into());
        }
        // raft-rs would silently replace it by an empty entry.
        if self.node.raft.has_pending_conf() {
            return Err(ChangeError::Pending);
        }
        self.node
            .propose_conf_change(change.encode(data.into()), change.to_raft())
            .map_err(|_| ProposeError::Busy)?;
        self.reset_election_timeout();
        Ok((self.node.raft.raft_log.last_index(), self.node.raft.term))
    }

    /// Applies the membership changes among committed entries.
    fn change_members(&mut self, committed: &[Entry]) -> Result<(), DriverError> {
        for entry in committed {
            if entry.get_entry_type() != EntryType::EntryConfChange {
                continue;
            }
            let (change, _) = MemberChange::decode(&entry.context)
                .map_err(|cause| StorageError::Entry { index: entry.index, cause })?;
            let members = self
                .node
                .apply_conf_change(&change.to_raft())
                .map_err(|error| DriverError::Raft(error.to_string()))?;
            let (at, voters, learners) = (entry.index, members.voters, members.learners);
            tracing::info!(?change, ?voters, ?learners, "Raft membership changed");
            self.node.mut_store().set_members(at, voters, learners)?;
        }
        Ok(())
    }

    /// Persists, then releases messages and committed entries. Call after every input; spurious
    /// calls are harmless.
    ///
    /// # Errors
    /// The storage failed: the member must stop. No output of this step was released.
    pub fn settle(&mut self, out: &mut RaftOutbox) -> Result<(), DriverError> {
        while self.node.has_ready() {
            let mut ready = self.node.ready();
            out.confirmed =
                ready.take_read_states().iter().filter_map(confirmed).next_back().or(out.confirmed);
            let storage = self.node.mut_store();
            if !ready.snapshot().is_empty() {
                let snapshot = WireSnapshot::from(ready.snapshot().clone());
                storage.install(&snapshot)?;
                out.snapshot = Some((snapshot.index, snapshot.data));
                out.committed.clear();
            }
            storage.append(ready.take_entries())?;
            if let Some(hard) = ready.hs() {
                storage.set_hard_state(hard)?;
            }
            if ready.must_sync() {
                storage.sync()?;
            }
            let mut messages = ready.take_messages();
            messages.extend(ready.take_persisted_messages());
            let mut committed = ready.take_committed_entries();
            let mut light = self.node.advance(ready);
            if let Some(commit) = light.commit_index() {
                self.node.mut_store().set_commit(commit);
            }
            messages.extend(light.take_messages());
            committed.extend(light.take_committed_entries());
            self.change_members(&committed)?;
            self.node.advance_apply();
            self.reset_election_timeout();
            self.release(messages, committed, out);
        }
        if std::mem::take(&mut self.seal_due) {
            self.node.mut_store().seal()?;
        }
        let lost_log_report = self.lost_log_report.take().into_iter().collect();
        self.release(lost_log_report, Vec::new(), out);
        if !self.is_leader() {
            self.lost_log.clear();
        }
        Ok(())
    }

    fn release(&self, messages: Vec<Message>, committed: Vec<Entry>, out: &mut RaftOutbox) {
        let note = SenderStatus { committed: self.node.raft.raft_log.committed, reads: self.reads };
        let encode = |message: Message| (message.to, message::encode(message, note));
        out.messages.extend(messages.into_iter().map(encode));
        out.committed.extend(committed.into_iter().map(CommittedEntry::from));
    }

    /// Stores a snapshot of the caller's state at `index`, which it has applied **and made durable**. Drops older
    /// entries except the last `keep`, which let lagging members catch up without a snapshot.
    ///
    /// # Errors
    /// The storage failed: the member must stop.
    pub fn compact(&mut self, index: u64, state: Vec<u8>, keep: u64) -> Result<(), DriverError> {
        match self.begin_compaction(index, keep) {
            Some(compaction) => self.finish_compaction(compaction.write(state)?),
            None => Ok(()),
        }
    }

    /// The first step of [`Self::compact`]; the result can be written without the driver. `None` if there is nothing to
    /// do now.
    #[must_use]
    pub fn begin_compaction(&self, index: u64, keep: u64) -> Option<Compaction> {
        let compaction =
            self.node.store().begin_compaction(index, (index + 1).saturating_sub(keep));
        compaction.filter(|_| self.ticks >= self.compacts_from)
    }

    /// Delays the next compaction after a snapshot could not be written.
    pub const fn postpone_compaction(&mut self) {
        self.compacts_from = self.ticks + COMPACTION_POSTPONED_TICKS;
    }

    /// The last step of a compaction.
    ///
    /// # Errors
    /// The storage failed: the member must stop.
    pub fn finish_compaction(&mut self, written: WrittenSnapshot) -> Result<(), DriverError> {
        Ok(self.node.mut_store().finish_compaction(written)?)
    }

    /// Position before the first entry held.
    #[must_use]
    pub fn base_index(&self) -> u64 {
        self.node.store().base_index()
    }

    /// Entries held.
    #[must_use]
    pub fn entry_count(&self) -> usize {
        self.node.store().entry_count()
    }

    /// Bytes of the entries held.
    #[must_use]
    pub fn entry_bytes(&self) -> usize {
        self.node.store().entry_bytes()
    }

    /// Whether another member needs a newer snapshot than the current one.
    #[must_use]
    pub fn snapshot_wanted(&self) -> bool {
        self.node.store().snapshot_wanted()
    }

    /// Members that vote.
    #[must_use]
    pub fn voters(&self) -> &[u64] {
        self.node.store().voters()
    }

    /// Whether this member leads.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.node.raft.state == StateRole::Leader
    }

    /// Raft's term.
    #[must_use]
    pub fn term(&self) -> u64 {
        self.node.raft.term
    }

    /// The leader, as far as known.
    #[must_use]
    pub fn leader(&self) -> Option<u64> {
        Some(self.node.raft.leader_id).filter(|id| *id != raft::INVALID_ID)
    }

    /// raft-rs clears its own activity flag at every election timeout, so that flag would flicker.
    fn is_heard(&self, id: u64) -> bool {
        let lately = |tick: &usize| self.ticks - tick <= self.election_ticks;
        id == self.node.raft.id || self.heard.get(&id).is_some_and(lately)
    }

    /// This member's Raft status.
    #[must_use]
    pub fn status(&self) -> RaftStatus {
        let raft = &self.node.raft;
        let members = if self.is_leader() {
            raft.prs()
                .iter()
                .map(|(id, progress)| (*id, (progress.matched, self.is_heard(*id))))
                .collect()
        } else {
            BTreeMap::new()
        };
        RaftStatus {
            voters: self.voters().to_vec(),
            learners: raft.store().learners().to_vec(),
            id: raft.id,
            term: raft.term,
            leader: self.leader(),
            is_leader: self.is_leader(),
            committed: raft.raft_log.committed,
            last: raft.store().last_index().unwrap_or(0),
            members,
            lost_log: self.lost_log.iter().copied().collect(),
        }
    }
}

fn confirmed(state: &ReadState) -> Option<ReadIndex> {
    let round = u64::from_be_bytes(state.request_ctx.as_slice().try_into().ok()?);
    Some(ReadIndex { round, index: state.index })
}

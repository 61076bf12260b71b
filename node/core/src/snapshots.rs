//! What a node keeps for snapshots: cuts with their holds, views, and change marks (design.md section 14).
//!
//! All of it is in memory or in scratch space, and ends with the process. Invariants:
//! - a held replica confirms no write beyond its view;
//! - a view returns the content at its cut, or an error;
//! - no write waits for a view: beyond any bound, the view is lost instead;
//! - a replica's marks since a cut cover every block that it has written since.
//!
//! Whether views form a consistent snapshot is for the worker to judge (`client/core/src/cut.rs`).

mod block_set;
mod marks;
mod pace;
mod reads;
mod scratch;
mod view;

use crate::context::Tickets;
use crate::durable::ReplicaDurable;
use crate::outbox::{Endpoint, NodeEffect, NodeOutbox, ReadTicket};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use ashlar_types::layers::{ChunkLayout, changed_by};
use ashlar_types::message::cut::{CutId, CutMessage, CutRefusal, ViewNeed, ViewState};
use ashlar_types::{BlockData, BlockRange, ChunkConfig, ChunkId, Lsn, StoreId, Time, VolumeId};
use bytes::Bytes;
use marks::ChangeMarks;
use scratch::ScratchSpace;
use view::ReplicaView;

pub(crate) use reads::{ViewRead, ViewReads, reply};
pub use scratch::{ScratchBlock, ScratchJob};

/// Most views of one replica, including lost ones.
const VIEWS_PER_REPLICA_MAX: usize = 8;
/// Most reads of overwritten blocks in progress. A write needs one for each view, a long trim one for each run.
const SAVES_MAX: usize = 16_384;

/// An input that concerns snapshots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnapshotInput {
    /// A message has arrived from a worker, or through a relay.
    Message {
        /// The sender.
        from: Endpoint,
        /// The message.
        message: Box<CutMessage>,
    },
    /// A [`ScratchJob`] has ended.
    Scratch {
        /// The job.
        ticket: ReadTicket,
        /// The blocks of a load, and empty for a save; `None` if it has failed.
        outcome: Option<Bytes>,
    },
}

/// An action for snapshots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnapshotEffect {
    /// Send a message; drop it if the connection is gone.
    Send {
        /// The receiver.
        to: Endpoint,
        /// What.
        message: Box<CutMessage>,
    },
    /// Read from a store.
    Read(StoreId, OrderedRead),
    /// Use the scratch space on a store's disk. Jobs run in order.
    Scratch(StoreId, ScratchJob),
}

/// A read that sees every record before this effect, and none after it. Its results are
/// [`crate::NodeInput::BlocksRead`]: one, or for more than 1 MiB of data several that cover the range together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OrderedRead {
    /// Identifies the results.
    pub ticket: ReadTicket,
    /// The chunk.
    pub chunk: ChunkId,
    /// The blocks.
    pub range: BlockRange,
    /// Report only which blocks have data. The result may end early.
    pub status_only: bool,
}

/// A cut that has not ended.
#[derive(Debug)]
pub(crate) struct OpenCut {
    /// Each with the cut of its parent snapshot.
    pub(crate) volumes: Vec<(VolumeId, Option<CutId>)>,
    /// When a request last named it.
    pub(crate) renewed: Time,
    pub(crate) is_released: bool,
}

/// A replica that was part of a cut.
#[derive(Debug)]
struct TrackedReplica {
    /// The layout of its chunk. Marks are of the blocks that clients see.
    layout: ChunkLayout,
    marks: ChangeMarks,
    views: Vec<ReplicaView>,
}

/// The snapshot state of a node.
#[derive(Debug, Default)]
pub(crate) struct Snapshots {
    pub(crate) cuts: BTreeMap<CutId, OpenCut>,
    /// The cuts whose hold lasts, and until when.
    pub(crate) holds: BTreeMap<CutId, Time>,
    pub(crate) reads: ViewReads,
    replicas: BTreeMap<ChunkId, TrackedReplica>,
    /// The view of each read of overwritten blocks.
    saves: BTreeMap<ReadTicket, (ChunkId, CutId)>,
    scratch: BTreeMap<StoreId, ScratchSpace>,
}

impl Snapshots {
    /// The position up to which a replica may confirm writes. A hold does not apply to another epoch or term, so that
    /// it delays no election.
    pub(crate) fn confirmable(&self, durable: &ReplicaDurable) -> Lsn {
        if self.holds.is_empty() {
            return durable.last;
        }
        let views = self.replicas.get(&durable.config.chunk).into_iter().flat_map(|r| &r.views);
        let held = views.filter(|view| self.holds.contains_key(&view.cut) && view.binds(durable));
        held.map(|view| view.state.last).fold(durable.last, Lsn::min)
    }

    /// Carries a replica's views over to the next epoch if it only changes other replicas, so that a rebuild breaks no
    /// cut. The replica was in sync in all epochs between: to return, it must adopt one in which it is a learner.
    pub(crate) fn before_adoption(&mut self, durable: &ReplicaDurable, next: &ChunkConfig) {
        let Some(replica) = self.replicas.get_mut(&next.chunk) else { return };
        let config = &durable.config;
        let is_same_role = (config.elected, config.generation) == (next.elected, next.generation)
            && config.blocks == next.blocks
            && config.is_in_sync(durable.replica)
            && next.is_in_sync(durable.replica);
        for view in
            replica.views.iter_mut().filter(|view| is_same_role && view.state.epoch == config.epoch)
        {
            view.state.epoch = next.epoch;
        }
    }

    /// Marks blocks that the next record changes, and reads those that a view still needs.
    pub(crate) fn before_write(
        &mut self,
        chunk: ChunkId,
        range: BlockRange,
        tickets: &mut Tickets,
        out: &mut NodeOutbox,
    ) {
        let Some(replica) = self.replicas.get_mut(&chunk) else { return };
        replica.marks.note(changed_by(replica.layout, range));
        self.reads.note_write(range.count);
        let mut overrun = Vec::new();
        for view in replica.views.iter_mut().filter(|view| view.lost.is_none()) {
            let parts = view.overwrite(range, SAVES_MAX - self.saves.len());
            let Some(parts) = parts else {
                overrun.push(view.cut);
                continue;
            };
            for range in parts {
                let ticket = tickets.issue();
                view.saving.insert(ticket, (range, range.count));
                self.saves.insert(ticket, (chunk, view.cut));
                let read = OrderedRead { ticket, chunk, range, status_only: false };
                out.push(NodeEffect::Snapshot(SnapshotEffect::Read(view.store, read)));
            }
        }
        for cut in overrun {
            self.lose(chunk, cut, CutRefusal::Overrun, out);
        }
    }

    /// The store whose overwritten blocks a ticket reads.
    pub(crate) fn store_of_save(&self, ticket: ReadTicket) -> Option<StoreId> {
        let (chunk, cut) = self.saves.get(&ticket)?;
        self.view(*chunk, *cut).ok().map(|view| view.store)
    }

    /// Saves overwritten blocks that have been read. The scratch space may grow to `slots_max` blocks.
    pub(crate) fn on_overwritten_blocks(
        &mut self,
        ticket: ReadTicket,
        content: Option<BlockData>,
        slots_max: u32,
        tickets: &mut Tickets,
        out: &mut NodeOutbox,
    ) {
        let Some(&(chunk, cut)) = self.saves.get(&ticket) else { return };
        let Some(content) = content else {
            return self.lose(chunk, cut, CutRefusal::Unreadable, out);
        };
        let Some(view) = view_mut(&mut self.replicas, chunk, cut) else {
            unreachable!("{chunk}: blocks are saved for a closed view")
        };
        if view.note_read(ticket, content.range) {
            self.saves.remove(&ticket);
        }
        if content.data_blocks() == 0 {
            return;
        }
        let (space, ticket) = (self.scratch.entry(view.store).or_default(), tickets.issue());
        match space.save((ticket, chunk, cut), &content, slots_max, &mut view.saved) {
            Ok(job) => out.push(NodeEffect::Snapshot(SnapshotEffect::Scratch(view.store, job))),
            Err(refusal) => self.lose(chunk, cut, refusal, out),
        }
    }

    /// Completes a job of the scratch space.
    pub(crate) fn on_scratch(
        &mut self,
        ticket: ReadTicket,
        outcome: Option<Bytes>,
        out: &mut NodeOutbox,
    ) {
        match self.scratch.values_mut().find_map(|space| space.on_saved(ticket)) {
            Some(_) if outcome.is_some() => {}
            Some((chunk, cut)) => self.lose(chunk, cut, CutRefusal::NoScratchSpace, out),
            None => self.reads.on_loaded(ticket, outcome),
        }
    }

    /// Whether a replica may have another view.
    pub(crate) fn has_room_for_view(&self, chunk: ChunkId) -> bool {
        self.replicas.get(&chunk).is_none_or(|replica| replica.views.len() < VIEWS_PER_REPLICA_MAX)
    }

    /// Opens a view of a replica as it is now, and begins new marks.
    pub(crate) fn open_view(
        &mut self,
        cut: CutId,
        parent: Option<CutId>,
        durable: &ReplicaDurable,
    ) {
        let layout = durable.config.layout();
        let untracked =
            || TrackedReplica { layout, marks: ChangeMarks::default(), views: Vec::new() };
        let replica = self.replicas.entry(durable.config.chunk).or_insert_with(untracked);
        let view = ReplicaView::new(
            cut,
            durable,
            parent.and_then(|parent| replica.marks.any_since(parent)),
        );
        replica.layout = layout;
        if parent != Some(CutId::UNMARKED) {
            let changed =
                view.state.uncommitted.iter().map(|range| changed_by(replica.layout, *range));
            replica.marks.begin(cut, parent, &changed.collect::<Vec<_>>());
        }
        replica.views.push(view);
    }

    /// Records whether the hold of a replica has been intact until now.
    pub(crate) fn note_release(&mut self, cut: CutId, durable: &ReplicaDurable) {
        if let Some(view) = view_mut(&mut self.replicas, durable.config.chunk, cut) {
            let is_held = self.holds.contains_key(&cut) || durable.last == view.state.last;
            view.state.is_intact = is_held && view.binds(durable);
        }
    }

    /// The replica when its view was opened, even if the view is lost.
    pub(crate) fn state_at(&self, chunk: ChunkId, cut: CutId) -> Option<&ViewState> {
        let views = &self.replicas.get(&chunk)?.views;
        views.iter().find(|view| view.cut == cut).map(|view| &view.state)
    }

    fn view(&self, chunk: ChunkId, cut: CutId) -> Result<&ReplicaView, CutRefusal> {
        view_of(&self.replicas, chunk, cut)
    }

    /// Limits a view to what the worker needs. A view never grows again: the other blocks are no longer preserved.
    pub(crate) fn narrow(
        &mut self,
        (chunk, cut): (ChunkId, CutId),
        parent: Option<CutId>,
        need: &ViewNeed,
        out: &mut NodeOutbox,
    ) {
        let ViewNeed::Changes { also } = need else { return self.close(chunk, cut, out) };
        let Some(TrackedReplica { marks, views, .. }) = self.replicas.get_mut(&chunk) else {
            return;
        };
        if let Some(view) = views.iter_mut().find(|view| view.cut == cut)
            && let Some(changes) = parent.and_then(|parent| marks.between(parent, cut))
        {
            view.narrow(changes, also);
        }
    }

    /// Frees what a view has saved. The view stays, to give the reason.
    fn lose(&mut self, chunk: ChunkId, cut: CutId, reason: CutRefusal, out: &mut NodeOutbox) {
        let Some(view) = view_mut(&mut self.replicas, chunk, cut) else { return };
        let (saving, saved) = view.lose(reason);
        for ticket in saving {
            self.saves.remove(&ticket);
        }
        if let Some(job) = self.scratch.get_mut(&view.store).and_then(|space| space.free(saved)) {
            out.push(NodeEffect::Snapshot(SnapshotEffect::Scratch(view.store, job)));
        }
    }

    pub(crate) fn close(&mut self, chunk: ChunkId, cut: CutId, out: &mut NodeOutbox) {
        self.lose(chunk, cut, CutRefusal::NoView, out);
        if let Some(replica) = self.replicas.get_mut(&chunk) {
            replica.views.retain(|view| view.cut != cut);
            replica.views.shrink_to_fit();
        }
    }

    /// Drops the views and marks of a replica that is erased or replaced.
    pub(crate) fn forget(&mut self, chunk: ChunkId, out: &mut NodeOutbox) {
        while let Some(view) = self.replicas.get(&chunk).and_then(|replica| replica.views.last()) {
            self.close(chunk, view.cut, out);
        }
        self.replicas.remove(&chunk);
    }

    /// Loses the views that use scratch space on a store's disk, because the store needs the space.
    pub(crate) fn give_up_scratch(&mut self, store: StoreId, out: &mut NodeOutbox) {
        let mut users = Vec::new();
        for (chunk, replica) in &self.replicas {
            let views =
                replica.views.iter().filter(|view| view.store == store && !view.saved.is_empty());
            users.extend(views.map(|view| (*chunk, view.cut)));
        }
        for (chunk, cut) in users {
            self.lose(chunk, cut, CutRefusal::NoScratchSpace, out);
        }
    }
}

fn view_of(
    replicas: &BTreeMap<ChunkId, TrackedReplica>,
    chunk: ChunkId,
    cut: CutId,
) -> Result<&ReplicaView, CutRefusal> {
    let view = replicas.get(&chunk).and_then(|r| r.views.iter().find(|view| view.cut == cut));
    view.ok_or(CutRefusal::NoView).and_then(|view| view.lost.map_or(Ok(view), Err))
}

fn view_mut(
    replicas: &mut BTreeMap<ChunkId, TrackedReplica>,
    chunk: ChunkId,
    cut: CutId,
) -> Option<&mut ReplicaView> {
    replicas.get_mut(&chunk)?.views.iter_mut().find(|view| view.cut == cut)
}

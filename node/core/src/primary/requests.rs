//! Client requests: rejected at once, executed, or queued until the chunk can execute them.

use super::Primary;
use super::full_disks::SpaceCheck;
use super::parts::PartAllocation;
use crate::context::{Context, PrimaryRead, ReadPurpose};
use crate::durable::ReplicaDurable;
use crate::layers::{LAYERS, LayerRequest, TRY_AGAIN, is_upkeep};
use crate::outbox::ConnectionId;
use alloc::boxed::Box;
use alloc::vec::Vec;
use ashlar_types::layers::SnapshotSession;
use ashlar_types::limit::{BLOCK_STATUS_BLOCKS_MAX, IO_BLOCKS_MAX};
use ashlar_types::message::data::{DataMessage, NotReady, Refusal, RequestFence};
use ashlar_types::{BlockData, BlockRange, ChunkConfig, RequestId};

/// A client's request that waits for the chunk.
#[derive(Debug)]
pub(super) struct WaitingRequest {
    pub(super) connection: ConnectionId,
    pub(super) id: RequestId,
    pub(super) stamp: RequestFence,
    pub(super) what: ClientRequest,
    /// A write of a table, a mask or a merge.
    is_upkeep: bool,
    /// See [`LayerRequest::below`].
    below: Vec<BlockRange>,
}

impl WaitingRequest {
    /// Why it cannot be executed under a configuration, if so.
    fn refusal_under(&self, config: &ChunkConfig) -> Option<Refusal> {
        let range = match &self.what {
            ClientRequest::Read(range) | ClientRequest::BlockStatus(range) => *range,
            ClientRequest::Write(data) => data.range,
        };
        let stamp = self.stamp;
        let is_former = stamp.generation < config.generation && !stamp.generation.is_readers();
        if is_former {
            Some(Refusal::WrongGeneration { current: config.generation })
        } else if stamp.generation > config.generation || stamp.epoch > config.epoch {
            // The client knows a configuration that has not arrived here yet.
            Some(Refusal::NotReady(NotReady::OpeningTerm))
        } else if stamp.epoch < config.epoch {
            Some(Refusal::WrongEpoch(Box::new(config.clone())))
        } else if range.count == 0 || range.end() > config.blocks || self.what.is_too_long() {
            Some(Refusal::BadRequest)
        } else if self.connection == LAYERS {
            None
        } else if config.layout().lanes().is_some() {
            // It has waited here for the configuration that gave the chunk layers, and would bypass them.
            Some(TRY_AGAIN)
        } else {
            SnapshotSession::decode(stamp).map(|_| Refusal::Unreadable(range))
        }
    }

    /// Rejects the request for lack of room. A client that is fenced, or has an old configuration, must get that error
    /// instead.
    fn reject_overloaded(&self, config: &ChunkConfig, context: &mut Context<'_>) {
        let refusal = self.refusal_under(config).unwrap_or(Refusal::NotReady(NotReady::QueueFull));
        context.reply(self.connection, DataMessage::Refused { id: self.id, refusal });
    }
}

#[derive(Debug)]
pub(super) enum ClientRequest {
    Read(BlockRange),
    BlockStatus(BlockRange),
    Write(BlockData),
}

impl ClientRequest {
    /// Bytes of content that it holds while it waits.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Read(_) | Self::BlockStatus(_) => 0,
            Self::Write(data) => data.data.len(),
        }
    }

    /// Content must fit into one frame.
    /// Only holes may be as long as a chunk: an opening recognises a trim by its length (`divergent_ranges.rs`).
    fn is_too_long(&self) -> bool {
        match self {
            Self::Read(range) => range.count > IO_BLOCKS_MAX,
            Self::BlockStatus(range) => range.count > BLOCK_STATUS_BLOCKS_MAX,
            Self::Write(data) => data.range.count > IO_BLOCKS_MAX && data.data_blocks() > 0,
        }
    }
}

impl Primary {
    /// Handles a client's read or write. Rejects it at once if it can never be executed unchanged.
    pub(crate) fn on_client(
        &mut self,
        connection: ConnectionId,
        message: DataMessage,
        durable: &mut ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        self.on_request(connection, message.into(), durable, context);
    }

    /// Like [`Self::on_client`], but a read may name the places of lower layers.
    pub(crate) fn on_request(
        &mut self,
        connection: ConnectionId,
        LayerRequest { message, below }: LayerRequest,
        durable: &mut ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        let (id, stamp, what) = match message {
            DataMessage::Read { id, stamp, range } => (id, stamp, ClientRequest::Read(range)),
            DataMessage::BlockStatus { id, stamp, range } => {
                (id, stamp, ClientRequest::BlockStatus(range))
            }
            DataMessage::Write { id, stamp, data } => (id, stamp, ClientRequest::Write(data)),
            _other => return,
        };
        // Readers are rejected once the queue is half full, so that there is always room for the attachment.
        let taken = self.waiting.len() + self.reads.len();
        if stamp.generation.is_readers() && taken >= context.timing.waiting_max / 2 {
            let refusal = Refusal::NotReady(NotReady::QueueFull);
            return context.reply(connection, DataMessage::Refused { id, refusal });
        }
        let is_upkeep = connection == LAYERS
            && matches!(&what, ClientRequest::Write(data) if is_upkeep(stamp, data.range, &durable.config));
        let request = WaitingRequest { connection, id, stamp, what, is_upkeep, below };
        // Fast path: most reads find no waiting write, and need not check all stores.
        let is_lone_read =
            self.waiting.is_empty() && !matches!(request.what, ClientRequest::Write(_));
        let space_check =
            if is_lone_read { SpaceCheck::Free } else { self.check_space(durable, context) };
        let held = |request: &WaitingRequest| self.is_held(request, space_check, &durable.config);
        let first = !held(&request) && self.waiting.iter().all(held);
        let space_check = space_check.of(is_upkeep);
        if first && self.may_begin(&request.what, durable, context) {
            self.begin(request, durable, context);
        } else if !self.is_out_of_space(&request.what, space_check)
            && request.refusal_under(&durable.config) != Some(Refusal::BadRequest)
            && !self.is_orphaned()
            && self.waiting.len() < context.timing.waiting_max
            && self.waiting_bytes + request.what.bytes() <= context.timing.chunk_bytes_max
        {
            if space_check == SpaceCheck::Busy && self.lacks_space(&request.what, space_check) {
                self.note_first_writes_wait(true, durable, context);
            }
            self.waiting_bytes += request.what.bytes();
            self.waiting.push_back(request);
        } else {
            request.reject_overloaded(&durable.config, context);
        }
    }

    fn may_begin(
        &self,
        what: &ClientRequest,
        durable: &ReplicaDurable,
        context: &Context<'_>,
    ) -> bool {
        self.is_serving()
            && match what {
                ClientRequest::Read(_) | ClientRequest::BlockStatus(_) => {
                    self.reads.len() < context.timing.waiting_max
                }
                ClientRequest::Write(_) => self.may_assign(durable, context),
            }
    }

    /// Executes a request now; epoch, generation and range are checked at this point.
    fn begin(
        &mut self,
        request: WaitingRequest,
        durable: &mut ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        if let Some(refusal) = request.refusal_under(&durable.config) {
            context.reply(request.connection, DataMessage::Refused { id: request.id, refusal });
            return;
        }
        match request.what {
            ClientRequest::Read(range) => {
                let op = (request.connection, request.id);
                let number = self.reads.add(context.now, op, range, false);
                let chunk = durable.config.chunk;
                if request.below.is_empty() {
                    context.read_as_primary(self.term, chunk, range, PrimaryRead::Client(number));
                } else {
                    self.reads.set_below(number, request.below.clone());
                    let purpose = ReadPurpose::Primary(self.term, PrimaryRead::Topmost(number));
                    context.read_topmost(chunk, (range, request.below), purpose);
                }
            }
            ClientRequest::BlockStatus(range) => {
                let op = (request.connection, request.id);
                let number = self.reads.add(context.now, op, range, true);
                let chunk = durable.config.chunk;
                context.read_as_primary(self.term, chunk, range, PrimaryRead::BlockStatus(number));
            }
            ClientRequest::Write(data) => {
                let is_new = |part: &PartAllocation| *part != PartAllocation::Allocated;
                let new_parts = self.parts.written_by(&data).filter(is_new).count();
                self.assign(data, Some((request.connection, request.id)), durable, context);
                if new_parts > 0 {
                    self.note_first_write(new_parts, durable, context);
                }
            }
        }
    }

    /// Whether a request is blocked by something that does not block other requests.
    fn is_held(
        &self,
        request: &WaitingRequest,
        space_check: SpaceCheck,
        config: &ChunkConfig,
    ) -> bool {
        let WaitingRequest { what, is_upkeep, .. } = request;
        let repaired = matches!(what, ClientRequest::Write(data) if self.repairs.hold(data.range));
        repaired
            || *is_upkeep && !config.may_acknowledge()
            || self.lacks_space(what, space_check.of(*is_upkeep))
    }

    /// Begins waiting requests in order. First writes that wait are skipped, and so are writes over a range that is
    /// being repaired. This is safe, as a client has no two overlapping requests in progress.
    pub(super) fn begin_waiting(
        &mut self,
        durable: &mut ReplicaDurable,
        context: &mut Context<'_>,
    ) {
        let (mut held, mut first_writes_wait) = (0, false);
        let mut known_space = None;
        while let Some(next) = self.waiting.get(held) {
            let space_check = known_space
                .get_or_insert_with(|| self.check_space(durable, context))
                .of(next.is_upkeep);
            let is_refused = self.is_out_of_space(&next.what, space_check);
            if !is_refused && self.is_held(next, space_check, &durable.config) {
                first_writes_wait |=
                    space_check == SpaceCheck::Busy && self.lacks_space(&next.what, space_check);
                held += 1;
                continue;
            }
            if !is_refused && !self.may_begin(&next.what, durable, context) {
                break;
            }
            let Some(request) = self.waiting.remove(held) else {
                unreachable!("the request just inspected is missing from the queue")
            };
            self.waiting_bytes -= request.what.bytes();
            if is_refused {
                request.reject_overloaded(&durable.config, context);
            } else {
                self.begin(request, durable, context);
                known_space = None;
            }
        }
        self.note_first_writes_wait(first_writes_wait, durable, context);
    }

    /// Whether it cannot open because no secondary holds the chunk. A restored disk may have brought it back after its
    /// volume was deleted, and then no configuration will ever end the wait.
    fn is_orphaned(&self) -> bool {
        let mut secondaries = self.followers.iter().filter(|follower| follower.in_sync).peekable();
        !self.is_serving()
            && secondaries.peek().is_some()
            && secondaries.all(|follower| follower.says_gone)
    }

    pub(super) fn reject_waiting_if_orphaned(
        &mut self,
        config: &ChunkConfig,
        context: &mut Context<'_>,
    ) {
        if self.is_orphaned() {
            self.waiting_bytes = 0;
            self.waiting.drain(..).for_each(|request| request.reject_overloaded(config, context));
        }
    }

    /// Drops the pending replies of a disconnected client. Writes that have a position keep it.
    pub(crate) fn forget_client(&mut self, connection: ConnectionId) {
        self.waiting.retain(|request| request.connection != connection);
        self.waiting_bytes = self.waiting.iter().map(|request| request.what.bytes()).sum();
        self.withheld.retain(|(to, _)| *to != connection);
        self.reads.forget_client(connection);
        for write in &mut self.in_flight {
            write.reply = write.reply.filter(|(to, _)| *to != connection);
        }
    }
}

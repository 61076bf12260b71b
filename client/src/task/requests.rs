//! Requests in progress: the submitter of each, and the total data that they hold.
//!
//! Requests arrive in batches, and one batch may exceed the core's capacity. The excess waits here.

use crate::activity::Activity;
use crate::device::{Command, IoError, Sink, Submission};
use ashlar_client_core::{ClientInput, Io, OpId};
use ashlar_types::Time;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// The submitter of a request, and the request's memory cost.
#[derive(Debug)]
struct Submitter {
    sink: Arc<dyn Sink>,
    /// The submitter's id for the request.
    tag: u64,
    bytes: usize,
    /// It is an [`Io::Zero`] that stores zeroes.
    takes_space: bool,
    began: Time,
    /// Its index in `REQUEST_KINDS`.
    kind: usize,
}

/// All requests that the core has not answered yet.
#[derive(Debug, Default)]
pub(super) struct OpenRequests {
    /// The time of the task's turn.
    pub(super) now: Time,
    last: u64,
    open: BTreeMap<OpId, Submitter>,
    bytes: usize,
    /// Requests not yet submitted to the core, in order. No new batch is accepted while there are any.
    waiting: VecDeque<(Command, Arc<dyn Sink>)>,
}

impl OpenRequests {
    /// Accepts a batch; [`Self::begin_next`] returns its requests one by one.
    pub(super) fn accept(&mut self, batch: Submission) {
        let Submission { commands, sink } = batch;
        self.waiting.extend(commands.into_iter().map(|command| (command, sink.clone())));
    }

    /// Whether requests wait for capacity in the core.
    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// The next request for the core, and the id that the core knows it by.
    pub(super) fn begin_next(&mut self) -> Option<(OpId, Io)> {
        let (command, sink) = self.waiting.pop_front()?;
        Some(self.begin(command, sink))
    }

    /// Starts a request, bypassing those that wait.
    pub(super) fn begin(&mut self, command: Command, sink: Arc<dyn Sink>) -> (OpId, Io) {
        let Command { tag, io } = command;
        let (kind, bytes) = match &io {
            Io::Read { len, .. } => (0, *len as usize),
            Io::Write { data, .. } => (1, data.len()),
            Io::Survey { .. } | Io::Zero { .. } | Io::Flush => (2, 0),
        };
        let takes_space = matches!(io, Io::Zero { .. }) && sink.takes_space(tag);
        self.last += 1;
        self.bytes += bytes;
        let op = OpId(self.last);
        self.open.insert(op, Submitter { sink, tag, bytes, takes_space, began: self.now, kind });
        (op, io)
    }

    /// The core input for a started request.
    pub(super) fn input(&self, op: OpId, request: Io) -> ClientInput {
        let takes_space = || self.open.get(&op).is_some_and(|submitter| submitter.takes_space);
        match request {
            Io::Zero { offset, len } if takes_space() => ClientInput::Allocate { op, offset, len },
            request => ClientInput::Submit { op, request },
        }
    }

    /// Removes and counts a request that the core has completed. Returns its sink and the submitter's tag.
    pub(super) fn end(
        &mut self,
        op: OpId,
        error: Option<IoError>,
        activity: &Activity,
    ) -> (Arc<dyn Sink>, u64) {
        let Some(submitter) = self.open.remove(&op) else {
            unreachable!("{op:?} was answered twice, or never submitted")
        };
        self.bytes -= submitter.bytes;
        activity.on_completed(
            (submitter.began, self.now),
            submitter.kind,
            error.map_or(Ok(submitter.bytes), Err),
        );
        (submitter.sink, submitter.tag)
    }

    /// Removes all requests, because the core will not answer them any more.
    pub(super) fn take_all(&mut self) -> Vec<(Arc<dyn Sink>, u64)> {
        self.bytes = 0;
        let open = std::mem::take(&mut self.open).into_values();
        let waiting = std::mem::take(&mut self.waiting).into_iter();
        open.map(|submitter| (submitter.sink, submitter.tag))
            .chain(waiting.map(|(command, sink)| (sink, command.tag)))
            .collect()
    }

    /// Bytes of content that the requests hold, or will hold when they are answered.
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// The number of requests in the core.
    pub(super) fn len(&self) -> usize {
        self.open.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty() && self.waiting.is_empty()
    }
}

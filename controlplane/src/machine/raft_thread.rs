//! The Raft thread: ticks, and messages from and to other members.
//!
//! It shares the driver with the member (`controlplane/member/src/raft.rs`) and does nothing else, so that the member's
//! work never delays a heartbeat or a vote. While it is blocked on the disk, another thread sends keep-alives
//! (`keep_alive.rs`).

use crate::member::{MemberAddresses, RaftInput, RaftOutput, SharedRaft, TICK_MILLIS};
use ashlar_env::clock::{Clock, SystemClock};
use ashlar_env::task::spawn_thread;
use ashlar_proto::drill;
use ashlar_proto::v1::FaultKind;
use ashlar_types::Time;
use ashlar_zone_raft::EncodedMessage;
use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::sync::mpsc;

/// Capacity of the queue to one peer.
const PEER_QUEUE: usize = 512;
/// Capacity of the thread's input queue. Excess messages are dropped, and Raft retransmits them.
const INPUTS_MAX: usize = 1_024;
/// Maximum messages handled before their results are persisted and sent.
const BATCH_MAX: usize = 64;

/// By member: its address, and the queue to it.
type Queues = BTreeMap<u64, (String, mpsc::Sender<EncodedMessage>)>;

/// The queues to the other members.
#[derive(Clone, Debug, Default)]
pub(crate) struct PeerQueues(Arc<Mutex<Queues>>);

impl PeerQueues {
    fn queues(&self) -> MutexGuard<'_, Queues> {
        // Plain data, consistent after each statement.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends to a member. Dropped if its queue is full: Raft retransmits.
    pub(crate) fn send(&self, to: u64, message: EncodedMessage) {
        let is_silent = drill::has(FaultKind::CutPrimary) || drill::has(FaultKind::Pause);
        if let Some((_, queue)) = self.queues().get(&to).filter(|_| !is_silent) {
            queue.try_send(message).ok();
        }
    }

    /// Closes the queues to former members, and opens queues to new ones through `dial`, which returns false on
    /// failure.
    pub(crate) fn follow(
        &self,
        me: u64,
        members: &MemberAddresses,
        dial: impl Fn(u64, &str, mpsc::Receiver<EncodedMessage>) -> bool,
    ) {
        let mut queues = self.queues();
        queues.retain(|peer, (address, _)| members.addresses.get(peer) == Some(address));
        for (peer, address) in &members.addresses {
            if *peer == me || queues.contains_key(peer) {
                continue;
            }
            let (queue, messages) = mpsc::channel(PEER_QUEUE);
            if dial(*peer, address, messages) {
                queues.insert(*peer, (address.clone(), queue));
            }
        }
    }
}

/// The running thread.
#[derive(Debug)]
pub(crate) struct RaftThread {
    raft: SharedRaft,
    thread: JoinHandle<()>,
}

impl RaftThread {
    /// Starts the thread. `wake` is called when there is output for the member.
    pub(crate) fn start(
        raft: SharedRaft,
        queues: PeerQueues,
        wake: impl Fn() + Send + 'static,
    ) -> std::io::Result<(Self, SyncSender<RaftInput>)> {
        let (inputs, inbox) = sync_channel(INPUTS_MAX);
        let send = move |to, message| queues.send(to, message);
        raft.serve_on_other_thread(send.clone());
        let (shared, keep_alives) = (raft.clone(), raft.keep_alives());
        let (runs, stop) = sync_channel(0);
        spawn_thread("zone-keep-alive", move || keep_alives.run(&stop, send))?;
        let thread = spawn_thread("zone-raft", move || {
            run(&shared, &inbox, wake);
            drop(runs);
        })?;
        Ok((Self { raft, thread }, inputs))
    }

    /// Stops the thread. On return, it no longer holds the member's storage.
    pub(crate) fn stop(self) {
        self.raft.stop();
        if self.thread.join().is_err() {
            tracing::error!("the Raft thread has exited");
        }
    }
}

fn run(raft: &SharedRaft, inbox: &Receiver<RaftInput>, wake: impl Fn()) {
    let now = || Time::from_nanos(SystemClock.now_nanos());
    let tick = Duration::from_millis(TICK_MILLIS);
    let mut next_tick = now() + tick;
    let mut inputs = Vec::new();
    loop {
        match inbox.recv_timeout(next_tick.since(now())) {
            Ok(input) => {
                inputs.push(input);
                inputs.extend(inbox.try_iter().take(BATCH_MAX - 1));
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }
        drill::stand_still();
        let now = now();
        let is_due = now >= next_tick;
        if is_due {
            // One tick after a stall, not many.
            next_tick = now + tick;
        }
        match raft.serve(inputs.drain(..), is_due) {
            RaftOutput::Quiet => {}
            RaftOutput::News => wake(),
            RaftOutput::Stop => return,
        }
    }
}

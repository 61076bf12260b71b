//! Records a run event by event: as a digest to compare runs, or as lines of a log.

use crate::client::attached::FIRST;
use crate::control::ControlPlaneEvent;
use crate::net::{SimHost, SimWire};
use crate::state::StateDump;
use crate::world::SimEvent;
use ashlar_node_core::CopyNumber;
use ashlar_types::Time;
use ashlar_types::message::data::{DataMessage, Network, Refusal};
use std::fmt;
use std::time::Duration;

/// Receives the lines of a log, each with its simulated time.
pub(crate) type TraceSink = Box<dyn FnMut(Duration, &str)>;

/// The log of a run.
pub(crate) struct Trace {
    digesting: bool,
    digest: u64,
    sink: Option<TraceSink>,
    /// The state before the current event, if changes are logged.
    before: Option<StateDump>,
}

impl fmt::Debug for Trace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Journal({:016x})", self.digest)
    }
}

impl Trace {
    pub(crate) fn new(digesting: bool) -> Self {
        Self { digesting, digest: 0xcbf2_9ce4_8422_2325, sink: None, before: None }
    }

    /// Logs every event from now on.
    pub(crate) fn log_to(&mut self, sink: TraceSink) {
        self.sink = Some(sink);
    }

    /// Logs what each event changes, too.
    pub(crate) fn enable_change_log(&mut self) {
        self.before = Some(StateDump::default());
    }

    /// Whether [`Self::changes`] is wanted.
    pub(crate) const fn logs_changes(&self) -> bool {
        self.before.is_some()
    }

    /// Logs what an event has changed.
    pub(crate) fn changes(&mut self, at: Time, now: StateDump) {
        let (Some(before), Some(sink)) = (&mut self.before, &mut self.sink) else { return };
        for line in before.changes_to(&now) {
            sink(at.since(Time::ZERO), &format!("    {line}"));
        }
        *before = now;
    }

    /// Digest of every event: equal runs have equal ones.
    pub(crate) const fn digest(&self) -> u64 {
        self.digest
    }

    pub(crate) fn event(&mut self, at: Time, event: &SimEvent) {
        if self.digesting {
            self.mix(&format!("{at} {event:?}"));
        }
        if let Some(sink) = &mut self.sink {
            sink(at.since(Time::ZERO), &format!("{at} {}", TraceLine(event)));
        }
    }

    /// Logs something that is not an event: a violation, a warning, a paused process.
    pub(crate) fn remark(&mut self, at: Time, text: &str) {
        if let Some(sink) = &mut self.sink {
            sink(at.since(Time::ZERO), &format!("{at} ** {text}"));
        }
    }

    fn mix(&mut self, text: &str) {
        for byte in text.bytes() {
            self.digest = (self.digest ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3);
        }
    }
}

impl fmt::Display for SimHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(node) => write!(f, "{node}"),
            Self::Member(member) => write!(f, "member-{member}"),
            Self::Client(FIRST) => f.write_str("client"),
            Self::Client(other) => write!(f, "client-{}", other + 1),
        }
    }
}

impl fmt::Display for SimWire {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let network = match self.network {
            Network::Primary => "",
            Network::Replication => " (replication)",
        };
        write!(f, "{} -> {}{network}", self.from, self.to)
    }
}

/// An event as a line of the log.
struct TraceLine<'a>(&'a SimEvent);

impl fmt::Display for TraceLine<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            SimEvent::NodeTick { node, .. } => write!(f, "{node} ticks"),
            SimEvent::Start { node } => write!(f, "{node} starts, if it is down"),
            SimEvent::Dial { from, to, network, .. } => {
                write!(f, "{from} dials {to} ({network:?})")
            }
            SimEvent::LinkLost { wire, .. } => write!(f, "{wire}: the loss is noticed"),
            SimEvent::Deliver { wire, connection, message } => {
                write!(f, "{wire} #{connection}: {}", MessageSummary(&message.released))
            }
            SimEvent::Arrived { wire, connection, message } => {
                write!(f, "{wire} #{connection}, read late: {}", MessageSummary(&message.released))
            }
            SimEvent::Report { wire, report, .. } => write!(f, "{wire}: {report:?}"),
            SimEvent::Synced { node, store, seq, .. } => {
                write!(f, "{node} journal of {store} durable to {}", seq.0)
            }
            SimEvent::BlocksRead { node, chunk, range, .. } => {
                write!(f, "{node} has read {range:?} of {chunk}")
            }
            SimEvent::ReadLate { node, ticket, .. } => {
                write!(f, "{node} has read {ticket:?}, late")
            }
            SimEvent::ClientDial { client, node, session, .. } => {
                write!(f, "{} dials {node} as session {}", SimHost::Client(*client), session.0)
            }
            SimEvent::ClientLinkLost { client, node, .. } => {
                write!(f, "{} loses {node}", SimHost::Client(*client))
            }
            SimEvent::ClientGone { node, connection, .. } => {
                write!(f, "{node} learns that connection {} ended", connection.0)
            }
            SimEvent::ClientTick { client, .. } => write!(f, "{} ticks", SimHost::Client(*client)),
            SimEvent::Work { client, .. } => write!(f, "{} submits", SimHost::Client(*client)),
            SimEvent::LimitAgain => f.write_str("the operator retries setting a limit"),
            SimEvent::Observe => f.write_str("observer reads"),
            SimEvent::Observed { node, message, .. } => {
                write!(f, "observer -> {node}: {}", MessageSummary(message))
            }
            SimEvent::ObserverTold { message } => {
                write!(f, "observer receives: {}", MessageSummary(message))
            }
            SimEvent::FormerWrites => f.write_str("former client writes"),
            SimEvent::FormerHeard { node, message, .. } => {
                write!(f, "former client -> {node}: {}", MessageSummary(message))
            }
            SimEvent::AttachAgain => f.write_str("the volume is attached elsewhere"),
            SimEvent::SalvageAgain => f.write_str("the operator retries the salvage"),
            SimEvent::PassingAgain { name } => {
                write!(f, "the operator retries the call for {name}")
            }
            SimEvent::RenewAgain => f.write_str("the operator retries reusing a name"),
            SimEvent::DrainAgain { node } => write!(f, "the operator retries draining {node}"),
            SimEvent::GrowAgain => {
                f.write_str("the operator retries the growth, or the client polls the size")
            }
            SimEvent::GivenUp { wire, connection } => {
                write!(f, "{wire} #{connection}: times out if nothing got through")
            }
            SimEvent::Snapshot(event) => write!(f, "snapshot: {event:?}"),
            SimEvent::Control(event) => control(event, f),
            SimEvent::Fault(fault) => write!(f, "!! {fault:?}"),
            SimEvent::Resume { host, .. } => write!(f, "!! {host} resumes"),
        }
    }
}

fn control(event: &ControlPlaneEvent, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    match event {
        ControlPlaneEvent::Raft { from, to, bytes, .. } => {
            write!(f, "member-{from} -> member-{to}: raft, {} bytes", bytes.len())
        }
        ControlPlaneEvent::Tick { member, .. } => write!(f, "member-{member} ticks"),
        other => write!(f, "{other:?}"),
    }
}

/// A message without its bytes.
struct MessageSummary<'a>(&'a DataMessage);

impl fmt::Display for MessageSummary<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            DataMessage::Read { id, stamp, range } => {
                write!(f, "Read {} {range:?} of {} {}", id.0, stamp.chunk, stamp.epoch)
            }
            DataMessage::Write { id, stamp, data } => {
                write!(f, "Write {} {:?} of {} {}", id.0, data.range, stamp.chunk, stamp.epoch)
            }
            DataMessage::ReadDone { id, data } => write!(f, "ReadDone {} {:?}", id.0, data.range),
            DataMessage::Refused {
                id,
                refusal: Refusal::WrongEpoch(config) | Refusal::NotPrimary(config),
            } => {
                let primary = config.primary.node;
                write!(f, "Refused {}: {primary} is primary in {}", id.0, config.epoch)
            }
            DataMessage::Mirror { chunk, epoch, lsn, committed, data } => {
                let range = data.range;
                write!(f, "Mirror {chunk} {epoch} {lsn} {range:?}, committed {committed}")
            }
            DataMessage::Copy { chunk, number, read_at, data, .. } => {
                let number = CopyNumber::decode(*number).count;
                write!(f, "Copy {number} {chunk} {:?} read at {read_at}", data.range)
            }
            DataMessage::Fetched { chunk, term, data } => {
                write!(f, "Fetched {chunk} {term} {:?}", data.range)
            }
            other => write!(f, "{other:?}"),
        }
    }
}

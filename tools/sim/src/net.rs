//! Connections of the simulated networks. As with TCP, messages arrive in order until the connection breaks, which
//! loses what is in flight. So loss, partitions and crashes all end as broken connections; before a cut is
//! noticed, messages vanish silently.

mod by_wire;

use ashlar_env::rng::Rng;
use ashlar_types::message::data::{Lane, Network};
use ashlar_types::{NodeId, Time};
use by_wire::ByWire;
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// One end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SimHost {
    /// A storage node.
    Node(NodeId),
    /// A control-plane member.
    Member(u64),
    /// A client, by its number.
    Client(usize),
}

/// One direction of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SimWire {
    /// Sender.
    pub(crate) from: SimHost,
    /// Receiver.
    pub(crate) to: SimHost,
    /// Over which network (control traffic: primary).
    pub(crate) network: Network,
}

impl SimWire {
    /// A numeric key for fast comparison: each message looks up several wires. Assumes small host numbers.
    fn code(self) -> u64 {
        let host = |host: SimHost| match host {
            SimHost::Node(node) => u64::from(node.0),
            SimHost::Member(member) => 1 << 24 | member,
            SimHost::Client(client) => 2 << 24 | client as u64,
        };
        host(self.from) << 27 | host(self.to) << 1 | u64::from(self.network == Network::Replication)
    }

    /// The other direction.
    pub(crate) const fn back(self) -> Self {
        Self { from: self.to, to: self.from, network: self.network }
    }
}

impl Ord for SimWire {
    fn cmp(&self, other: &Self) -> Ordering {
        self.code().cmp(&other.code())
    }
}

impl PartialOrd for SimWire {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

#[derive(Debug)]
struct Link {
    /// Number of the last connection.
    connection: u64,
    /// It is up.
    up: bool,
    /// It is broken, but what was in flight still reaches the receiver.
    drains: bool,
    /// Nothing gets through any more. The sender will notice.
    dying: bool,
    /// Time of the last scheduled delivery: later messages do not overtake it.
    last_delivery: Time,
    /// The same for beats, which have their own connection that breaks together with this one.
    last_beat: Time,
    /// Beats sent, and their TCP retransmissions.
    beats: (u32, u32),
}

/// Delays and losses of the networks; drawn per seed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NetworkConditions {
    /// Shortest delay of a message.
    pub(crate) delay_min: Duration,
    /// Longest delay of a message.
    pub(crate) delay_max: Duration,
    /// One message in this many is lost, and breaks its connection; 0: never.
    pub(crate) loss_one_in: u64,
    /// Bytes per second that a host can send over the primary network. More is queued.
    pub(crate) bytes_per_second: u64,
    /// Likewise for the replication network.
    pub(crate) replication_bytes_per_second: u64,
}

/// A wire that delivers nothing for a while.
#[derive(Clone, Copy, Debug)]
struct Clog {
    until: Time,
    /// It lasts longer than TCP's timeout, so the connection breaks. Otherwise everything arrives afterwards.
    breaks: bool,
}

/// A wire that is slower or lossier than the rest.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Impairment {
    /// Multiplier for the message delay.
    pub(crate) factor: u32,
    /// Additional delay.
    pub(crate) delay: Duration,
    /// One message in this many is lost; 0: as on other wires.
    pub(crate) loss_one_in: u64,
    /// One message in this many is lost and retransmitted, without breaking the connection; 0: none.
    pub(crate) resent_one_in: u64,
    /// Bytes per second that get through; `None`: as many as the host sends.
    pub(crate) bytes_per_second: Option<u64>,
}

impl Impairment {
    /// Like other wires.
    pub(crate) const NONE: Self = Self {
        factor: 1,
        delay: Duration::ZERO,
        loss_one_in: 0,
        resent_one_in: 0,
        bytes_per_second: None,
    };

    /// Extra delay of a message from TCP retransmissions, and their number. Draws no random numbers on lossless wires.
    fn late_by_loss(self, rng: &mut dyn Rng) -> (Duration, u32) {
        let (mut late, mut wait, mut times) = (Duration::ZERO, RESENT_AFTER, 0);
        while self.resent_one_in > 0
            && wait < CONNECTION_TIMEOUT
            && rng.chance(1, self.resent_one_in)
        {
            late += wait;
            wait *= 2;
            times += 1;
        }
        (late, times)
    }
}

/// TCP's timeout: how long a connection waits for an acknowledgement.
pub(crate) const CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// Initial TCP retransmission timeout; it doubles with each retry.
const RESENT_AFTER: Duration = Duration::from_millis(200);

/// All connections.
#[derive(Debug)]
pub(crate) struct SimNet {
    links: ByWire<Link>,
    /// Cut wires, each with its number of cuts.
    cuts: ByWire<u32>,
    clogs: BTreeMap<SimWire, Clog>,
    /// Wires whose connections a firewall blocks, and until when. Unlike a cut, it spares those of the other direction.
    firewalls: BTreeMap<SimWire, Time>,
    /// Hosts whose machine refuses connections where the wires are cut, and until when.
    turning_away: BTreeMap<SimHost, Time>,
    /// Slow hosts: how many times as long their messages take.
    slow: BTreeMap<SimHost, u32>,
    /// Wires that are slower or lossier than the rest.
    impairments: ByWire<Impairment>,
    /// When a host's send queue on a network will be empty.
    queued: BTreeMap<(SimHost, Network), Time>,
    /// The same for wires that carry less than their host sends.
    queued_on: BTreeMap<SimWire, Time>,
    next_connection: u64,
    pub(crate) conditions: NetworkConditions,
}

/// Transmission time for `bytes`.
fn transfer_time(bytes: usize, per_second: u64) -> Duration {
    Duration::from_nanos((bytes as u64).saturating_mul(1_000_000_000) / per_second)
}

/// The fate of a message.
pub(crate) enum DeliveryOutcome {
    /// Delivered at this time, if the connection is still up then.
    Deliver { at: Time, connection: u64 },
    /// Lost, together with the connection. The sender will notice.
    Broken,
    /// Nothing gets through. The sender's TCP times out at this time.
    Stuck { connection: u64, gives_up: Time },
    /// Dropped: the connection does not exist, or everything on it is lost.
    NoConnection,
}

impl SimNet {
    pub(crate) fn new(conditions: NetworkConditions) -> Self {
        Self {
            links: ByWire::default(),
            cuts: ByWire::default(),
            clogs: BTreeMap::new(),
            firewalls: BTreeMap::new(),
            turning_away: BTreeMap::new(),
            slow: BTreeMap::new(),
            impairments: ByWire::default(),
            queued: BTreeMap::new(),
            queued_on: BTreeMap::new(),
            next_connection: 0,
            conditions,
        }
    }

    /// A delay drawn for one message.
    pub(crate) fn delay(&self, rng: &mut dyn Rng) -> Duration {
        let span = self.conditions.delay_max.saturating_sub(self.conditions.delay_min);
        let nanos = u64::try_from(span.as_nanos()).unwrap_or(u64::MAX);
        // Squared: most messages are fast, a few are slow.
        let share = rng.below(1_000);
        self.conditions.delay_min + Duration::from_nanos(nanos / 1_000 * (share * share / 1_000))
    }

    /// Sets up a connection. Messages on an earlier one are not read any more.
    pub(crate) fn connect(&mut self, now: Time, wire: SimWire) -> u64 {
        self.next_connection += 1;
        let connection = self.next_connection;
        let link = Link {
            connection,
            up: true,
            drains: false,
            dying: false,
            last_delivery: now,
            last_beat: now,
            beats: (0, 0),
        };
        self.links.insert(wire, link);
        connection
    }

    /// The id of the current connection.
    pub(crate) fn connection(&self, wire: SimWire) -> Option<u64> {
        self.links.get(&wire).filter(|link| link.up).map(|link| link.connection)
    }

    /// Beat packets sent over the current connection, and how many of them were retransmitted.
    pub(crate) fn sent_beats(&self, wire: SimWire) -> Option<(u32, u32)> {
        self.links.get(&wire).filter(|link| link.up).map(|link| link.beats)
    }

    /// Whether messages of a connection still reach the receiver's process.
    pub(crate) fn delivers(&self, wire: SimWire, connection: u64) -> bool {
        self.links
            .get(&wire)
            .is_some_and(|link| link.connection == connection && (link.up || link.drains))
    }

    /// Breaks a connection. If it `drains`, messages in flight still arrive until the next connection is set up.
    pub(crate) fn disconnect(&mut self, wire: SimWire, drains: bool) {
        if let Some(link) = self.links.get_mut(&wire) {
            link.drains = drains && (link.up || link.drains);
            link.up = false;
        }
    }

    /// The receiver's process has ended: messages in flight are lost.
    pub(crate) fn lose_all_to(&mut self, host: SimHost) {
        let to_it = self.links.iter_mut().filter(|(wire, _)| wire.to == host);
        to_it.for_each(|(_, link)| link.drains = false);
    }

    /// All connections of a host.
    pub(crate) fn wires_of(&self, host: SimHost) -> Vec<SimWire> {
        let touches = |wire: &SimWire| wire.from == host || wire.to == host;
        let links = self.links.iter().filter(|(wire, link)| link.up && touches(wire));
        let mut wires: Vec<SimWire> = links.map(|(wire, _)| *wire).collect();
        wires.sort_unstable();
        wires
    }

    /// Cuts a wire. It is up again after as many calls of `mend`.
    pub(crate) fn cut(&mut self, wire: SimWire) {
        *self.cuts.entry(wire).or_default() += 1;
    }

    /// Removes one cut of a wire.
    pub(crate) fn heal_wire(&mut self, wire: SimWire) {
        if let Some(count) = self.cuts.get_mut(&wire) {
            *count -= 1;
            if *count == 0 {
                self.cuts.remove(&wire);
            }
        }
    }

    /// Blocks the connections of these wires until then.
    pub(crate) fn block(&mut self, wires: Vec<SimWire>, until: Time) {
        self.firewalls.extend(wires.into_iter().map(|wire| (wire, until)));
    }

    fn is_blocked(&self, now: Time, wire: SimWire) -> bool {
        self.firewalls.get(&wire).is_some_and(|until| *until > now)
    }

    /// Clogs a wire until then.
    pub(crate) fn clog(&mut self, wire: SimWire, until: Time, breaks: bool) {
        self.clogs.insert(wire, Clog { until, breaks });
    }

    /// When a message that is sent now can leave a clogged wire.
    pub(crate) fn unclogged(&self, now: Time, wire: SimWire) -> Time {
        self.clogs.get(&wire).map_or(now, |clog| clog.until.max(now))
    }

    /// Slows a host down by a factor; 1: normal speed.
    pub(crate) fn slow_down(&mut self, host: SimHost, factor: u32) {
        self.slow.insert(host, factor);
    }

    /// Sets the additional delay and loss of a wire.
    pub(crate) fn impair(&mut self, wire: SimWire, impairment: Impairment) {
        self.impairments.insert(wire, impairment);
    }

    /// Heals all network faults.
    pub(crate) fn heal(&mut self) {
        self.impairments.clear();
        self.cuts.clear();
        self.clogs.clear();
        self.firewalls.clear();
        self.turning_away.clear();
        self.slow.clear();
        self.conditions.loss_one_in = 0;
    }

    /// Human-readable list of the current network faults.
    pub(crate) fn describe_network_faults(&self, now: Time) -> [(&'static str, String); 3] {
        let list = |of: &mut dyn Iterator<Item = String>| of.collect::<Vec<_>>().join(", ");
        let cuts: BTreeSet<&SimWire> = self.cuts.keys().collect();
        let cuts = list(&mut cuts.into_iter().map(ToString::to_string));
        let clogged = self.clogs.iter().filter(|(_, clog)| clog.until > now);
        let clogs = list(&mut clogged.map(|(wire, _)| wire.to_string()));
        let slow = self.slow.iter().filter(|(_, factor)| **factor > 1);
        let slow = list(&mut slow.map(|(host, factor)| format!("{host} x{factor}")));
        [("cut", cuts), ("clogged", clogs), ("slow", slow)]
    }

    /// Whether a wire is cut or clogged.
    pub(crate) fn is_cut(&self, wire: SimWire) -> bool {
        self.cuts.contains_key(&wire)
    }

    /// Lets a host's machine refuse connections until then, where wires are cut.
    pub(crate) fn refuse_connections(&mut self, host: SimHost, until: Time) {
        self.turning_away.insert(host, until);
    }

    /// Whether a host refuses connections at once.
    pub(crate) fn refuses_connections(&self, now: Time, host: SimHost) -> bool {
        self.turning_away.get(&host).is_some_and(|until| *until > now)
    }

    /// Whether dialling over a wire gets no answer.
    pub(crate) fn is_dark(&self, now: Time, wire: SimWire) -> bool {
        let is_down = |wire| self.is_cut(wire) || self.unclogged(now, wire) > now;
        self.is_blocked(now, wire) || is_down(wire) || is_down(wire.back())
    }

    /// A delay drawn for a message on a wire.
    pub(crate) fn delay_on(&self, wire: SimWire, rng: &mut dyn Rng) -> Duration {
        let of = |host| self.slow.get(&host).copied().unwrap_or(1);
        let impairment = self.impairments.get(&wire).map_or(1, |impairment| impairment.factor);
        self.delay(rng) * of(wire.from).max(of(wire.to)).max(impairment)
    }

    /// When the last byte of a message has left its host and passed the wire's bandwidth limit, if any.
    fn leaves(&mut self, now: Time, wire: SimWire, bytes: usize) -> Time {
        let queue = self.queued.entry((wire.from, wire.network)).or_default();
        let rate = match wire.network {
            Network::Primary => self.conditions.bytes_per_second,
            Network::Replication => self.conditions.replication_bytes_per_second,
        };
        *queue = (*queue).max(now) + transfer_time(bytes, rate);
        let sent = *queue;
        let Some(narrow) =
            self.impairments.get(&wire).and_then(|impairment| impairment.bytes_per_second)
        else {
            return sent;
        };
        let queue = self.queued_on.entry(wire).or_default();
        *queue = (*queue).max(sent) + transfer_time(bytes, narrow);
        *queue
    }

    /// Decides the fate of a message of this size. Beats do not queue behind data.
    pub(crate) fn send(
        &mut self,
        now: Time,
        wire: SimWire,
        (bytes, lane): (usize, Lane),
        rng: &mut dyn Rng,
    ) -> DeliveryOutcome {
        let impairment = self.impairments.get(&wire).copied().unwrap_or(Impairment::NONE);
        let delay = self.delay_on(wire, rng) + impairment.delay;
        let (late, resent) = impairment.late_by_loss(rng);
        let loss_one_in = if impairment.loss_one_in > 0 {
            impairment.loss_one_in
        } else {
            self.conditions.loss_one_in
        };
        let lost = loss_one_in > 0 && rng.chance(1, loss_one_in);
        let cut = self.is_cut(wire) || self.is_blocked(now, wire);
        let sent = match lane {
            Lane::Data => self.leaves(now, wire, bytes),
            Lane::Beats => now,
        };
        let clog = self.clogs.get(&wire).copied().filter(|clog| clog.until > now);
        let Some(link) = self.links.get_mut(&wire) else { return DeliveryOutcome::NoConnection };
        if !link.up || link.dying {
            return DeliveryOutcome::NoConnection;
        }
        if lost || cut {
            // Messages sent before the lost one still arrive.
            link.up = false;
            link.drains = true;
            return DeliveryOutcome::Broken;
        }
        let connection = link.connection;
        if clog.is_some_and(|clog| clog.breaks && clog.until > now + CONNECTION_TIMEOUT) {
            link.dying = true;
            return DeliveryOutcome::Stuck { connection, gives_up: now + CONNECTION_TIMEOUT };
        }
        let sent = clog.map_or(sent, |clog| clog.until.max(sent));
        let last = match lane {
            Lane::Data => &mut link.last_delivery,
            Lane::Beats => {
                link.beats = (link.beats.0 + 1 + resent, link.beats.1 + resent);
                &mut link.last_beat
            }
        };
        let at = (sent + delay + late).max(*last);
        *last = at;
        DeliveryOutcome::Deliver { at, connection }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_env::rng::SeededRng;

    const WIRE: SimWire = SimWire {
        from: SimHost::Node(NodeId(1)),
        to: SimHost::Node(NodeId(2)),
        network: Network::Primary,
    };

    /// Arrival times of a hundred 1,000-byte messages sent at once over a wire.
    fn arrivals(impairment: Impairment) -> Vec<Time> {
        let delay = Duration::from_millis(1);
        let conditions = NetworkConditions {
            delay_min: delay,
            delay_max: delay,
            loss_one_in: 0,
            bytes_per_second: 1_000_000_000,
            replication_bytes_per_second: 1_000_000_000,
        };
        let (mut net, mut rng) = (SimNet::new(conditions), SeededRng::new(1));
        net.connect(Time::ZERO, WIRE);
        net.impair(WIRE, impairment);
        let mut arrival = || match net.send(Time::ZERO, WIRE, (1_000, Lane::Data), &mut rng) {
            DeliveryOutcome::Deliver { at, .. } => at,
            _lost => panic!("the connection breaks"),
        };
        (0..100).map(|_| arrival()).collect()
    }

    #[test]
    fn what_is_lost_is_sent_again_and_holds_up_all_behind_it() {
        let usual = arrivals(Impairment::NONE);
        assert!(usual.iter().all(|at| *at < Time::from_millis(2)), "{usual:?}");
        let lossy = arrivals(Impairment { resent_one_in: 2, ..Impairment::NONE });
        assert!(lossy.is_sorted() && lossy[99] >= Time::from_millis(200), "{lossy:?}");
    }

    #[test]
    fn a_narrow_wire_takes_its_time() {
        let narrow = arrivals(Impairment { bytes_per_second: Some(100_000), ..Impairment::NONE });
        let last = narrow[99];
        assert!(last >= Time::from_millis(1_000) && last < Time::from_millis(1_100), "{narrow:?}");
    }
}

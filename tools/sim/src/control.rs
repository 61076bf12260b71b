//! The simulated control plane of a zone: three real members and the messages between them.
//!
//! `streams.rs` has the streams of nodes, `calls.rs` the calls of clients and operators.

mod calls;
mod event;
mod flood;
pub(crate) mod lines;
pub(crate) mod member;
pub(crate) mod replace;
mod rescue;
mod streams;

use crate::control::member::{MEMBERS, SimMember};
use crate::control::replace::Replacements;
use crate::faults::processor::member_micros;
use crate::net::{SimHost, SimWire};
use crate::node::SimNode;
use crate::region::REGION_CALLS;
use crate::world::{SimEvent, World};
use ashlar_controlplane::member::{
    CallId, Member, MemberError, MemberInput, MemberOutput, MemberReply, Reply, Request,
    SessionKey, TICK_MILLIS,
};
use ashlar_controlplane_core::liveness::observe::ProbeResult;
use ashlar_controlplane_core::state::ZoneState;
use ashlar_env::rng::{Rng, SeededRng};
use ashlar_node_core as node;
use ashlar_proto::reason::{ApiError, Reason};

use ashlar_types::message::cluster::{ControlDown, Order, SearchBudget};
use ashlar_types::message::data::Network;
use ashlar_types::{ChunkConfig, NodeId, Time, ZoneId};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::time::Duration;

pub(crate) use event::ControlPlaneEvent;

/// Restart delay for a process that exited on its own.
const RESTART: Duration = Duration::from_secs(1);
/// Longest pause before a node dials a member again.
const REDIAL_MAX: Duration = Duration::from_millis(100);

/// A stream of a node to a member.
#[derive(Clone, Copy, Debug)]
struct NodeStream {
    node: NodeId,
    node_life: u64,
    member: u64,
    member_life: u64,
    /// The node uses the stream only after the leader's first message.
    spoken: bool,
}

/// The control plane.
#[derive(Debug)]
pub(crate) struct SimControl {
    seed: u64,
    zone: ZoneId,
    members: BTreeMap<u64, SimMember>,
    sessions: BTreeMap<SessionKey, NodeStream>,
    /// The stream that each node uses now.
    stream_of: BTreeMap<NodeId, SessionKey>,
    /// The member that each node tries next.
    try_next: BTreeMap<NodeId, u64>,
    /// Time of the last delivery in each direction: messages do not overtake each other.
    last_delivery: BTreeMap<(SimHost, SimHost), Time>,
    next_number: u64,
    /// A member has handled an input since this was last reset.
    pub(crate) ran: bool,
    /// Calls of clients and operators in progress, and the member that gets the next one.
    calls: BTreeMap<CallId, Request>,
    client_tries: usize,
    flood: flood::SimFlood,
    /// The members that clients, and each node, know of.
    client_knows: Vec<u64>,
    node_knows: BTreeMap<NodeId, Vec<u64>>,
    pub(crate) replacements: Replacements,
    /// Answers for the set-up of a run, which waits for them outside of events.
    pub(crate) answers: Vec<Result<Reply, ApiError>>,
    /// The call that the set-up waits for: late answers to others are ignored.
    pub(crate) awaited: Option<CallId>,
    /// Answers to calls of the region, and members whose processes have ended (`region.rs`).
    pub(crate) region_answers: Vec<(CallId, Result<Reply, ApiError>)>,
    pub(crate) died: Vec<u64>,
}

impl SimControl {
    pub(crate) fn new(zone: ZoneId, seed: u64) -> Self {
        Self {
            seed,
            zone,
            members: (1..=MEMBERS).map(|id| (id, SimMember::new(zone, id))).collect(),
            sessions: BTreeMap::new(),
            stream_of: BTreeMap::new(),
            try_next: BTreeMap::new(),
            last_delivery: BTreeMap::new(),
            next_number: 0,
            ran: false,
            calls: BTreeMap::new(),
            client_tries: 1,
            flood: flood::SimFlood::default(),
            client_knows: (1..=MEMBERS).collect(),
            node_knows: BTreeMap::new(),
            replacements: Replacements::default(),
            answers: Vec::new(),
            awaited: None,
            region_answers: Vec::new(),
            died: Vec::new(),
        }
    }

    /// All members, by number.
    pub(crate) fn members(&self) -> impl Iterator<Item = (u64, &SimMember)> {
        self.members.iter().map(|(id, member)| (*id, member))
    }

    /// The member that a node's stream is connected to.
    pub(crate) fn stream_to(&self, node: NodeId) -> Option<u64> {
        let session = self.stream_of.get(&node)?;
        self.sessions.get(session).map(|session| session.member)
    }

    fn number(&mut self) -> u64 {
        self.next_number += 1;
        self.next_number
    }

    fn is_up(&self, member: u64, life: u64) -> bool {
        self.members.get(&member).is_some_and(|m| m.process().is_some() && m.life == life)
    }

    /// A member's process counter.
    pub(crate) fn life_of(&self, member: u64) -> u64 {
        self.life(member)
    }

    /// Whether a member's process runs.
    pub(crate) fn is_running(&self, member: u64) -> bool {
        self.is_up(member, self.life(member))
    }

    fn life(&self, member: u64) -> u64 {
        self.members.get(&member).map_or(0, |member| member.life)
    }

    /// The running member that has applied most entries.
    fn newest(&self) -> Option<&Member> {
        self.members.values().filter_map(SimMember::process).max_by_key(|m| m.applied_index())
    }

    /// The committed state, as far as any running member has applied it.
    pub(crate) fn state(&self) -> Option<&ZoneState> {
        self.newest().map(Member::state)
    }

    /// The highest applied index of all running members.
    pub(crate) fn applied(&self) -> u64 {
        self.newest().map_or(0, Member::applied_index)
    }

    /// Sets the error of a member's wall clock.
    pub(crate) fn set_wall_clock(&mut self, member: u64, wrong_seconds: i64) {
        self.member_mut(member).wall_wrong_seconds = wrong_seconds;
    }

    /// All committed configurations, as far as a running member has applied them.
    pub(crate) fn configs(&self) -> impl Iterator<Item = &ChunkConfig> {
        self.state().into_iter().flat_map(ZoneState::configs)
    }

    /// The leader, if there is one.
    pub(crate) fn leader(&self) -> Option<u64> {
        let leads = |m: &&SimMember| m.process().is_some_and(Member::is_serving);
        self.members.iter().find(|(_, member)| leads(member)).map(|(id, _)| *id)
    }

    /// Enables headroom: from now on, new volumes leave space for rebuilding lost replicas.
    pub(crate) fn configure_headroom(&mut self) {
        self.members.values_mut().for_each(SimMember::configure_headroom);
    }

    /// Prepares for thousands of volumes. Must be called before members start.
    pub(crate) fn expect_many_volumes(&mut self) {
        self.members.values_mut().for_each(|member| member.is_large = true);
    }

    /// Corrupts a sector of a member's log; false if the log is empty.
    pub(crate) fn rot_log(&mut self, member: u64) -> bool {
        self.member_mut(member).rot_log()
    }

    /// Sets or clears a disk-full fault on a member.
    pub(crate) fn fill_log(&mut self, member: u64, full: bool) {
        self.member_mut(member).fill_disk(full);
    }

    /// Power fails in the middle of one of the next writes of a member's log.
    pub(crate) fn tear_log(&mut self, member: u64, rng: &mut SeededRng) {
        self.member_mut(member).tear_log(rng);
    }

    /// Sets or clears a fault that keeps a member from opening files.
    pub(crate) fn refuse_files(&mut self, member: u64, refused: bool) {
        self.member_mut(member).refuse_files(refused);
    }

    /// The client's next call goes to the leader, if there is one.
    pub(crate) fn ask_leader(&mut self) {
        if let Some(leader) = self.leader() {
            let at = self.client_knows.iter().position(|known| *known == leader);
            self.client_tries = at.unwrap_or(0);
        }
    }

    /// Likewise, even if clients do not know the leader: in reality any member forwards calls, and clients refresh the
    /// member list every few seconds.
    pub(crate) fn find_leader(&mut self) {
        if let Some(leader) = self.leader() {
            if !self.client_knows.contains(&leader) {
                self.client_knows.push(leader);
            }
            self.ask_leader();
        }
    }

    /// The same, only if clients do not know the leader.
    pub(crate) fn find_unknown_leader(&mut self) {
        if self.leader().is_some_and(|leader| !self.client_knows.contains(&leader)) {
            self.find_leader();
        }
    }

    pub(crate) const fn zone(&self) -> ZoneId {
        self.zone
    }

    /// Members that are not permanently lost.
    pub(crate) fn ids(&self) -> Vec<u64> {
        let lost = |id: &u64| self.replacements.is_lost(*id);
        self.members.keys().copied().filter(|id| !lost(id)).collect()
    }

    /// The member after this one.
    pub(crate) fn after(&self, member: u64) -> u64 {
        let ids = self.ids();
        ids.iter().copied().find(|id| *id > member).or(ids.first().copied()).unwrap_or(1)
    }

    /// A member by number. Members that are lost stay in the list.
    pub(crate) fn member_mut(&mut self, id: u64) -> &mut SimMember {
        let Some(member) = self.members.get_mut(&id) else {
            unreachable!("there is no member {id}")
        };
        member
    }

    pub(crate) fn insert_member(&mut self, member: SimMember) {
        self.members.insert(member.id(), member);
    }

    /// The member that a node tries next after this one, among those that it knows.
    fn next_for(&self, node: NodeId, member: u64) -> u64 {
        match self.node_knows.get(&node) {
            None => member % MEMBERS + 1,
            Some(known) => {
                let later = known.iter().copied().find(|id| *id > member);
                later.or(known.first().copied()).unwrap_or(1)
            }
        }
    }

    /// A node learns the members' addresses.
    pub(crate) fn note_told(&mut self, node: NodeId, message: &ControlDown) {
        if let ControlDown::Members(addresses) = message {
            self.node_knows.insert(node, self.numbers(addresses));
        }
    }

    /// The members at these addresses, in order of number.
    fn numbers(&self, addresses: &[String]) -> Vec<u64> {
        let mut ids: Vec<u64> =
            addresses.iter().filter_map(|at| self.replacements.number_at(at)).collect();
        ids.sort_unstable();
        ids
    }

    /// Human-readable Raft status of each member.
    pub(crate) fn describe(&self) -> String {
        let lines = self.members.iter().map(|(id, member)| match member.process() {
            Some(process) => format!("member {id}: {:?}", process.raft_status()),
            None => format!("member {id}: down"),
        });
        lines.collect::<Vec<_>>().join("; ")
    }
}

impl World {
    /// Starts all members.
    pub(crate) fn begin_control(&mut self) {
        for member in 1..=MEMBERS {
            self.schedule_in(
                Duration::ZERO,
                SimEvent::Control(ControlPlaneEvent::Start { member }),
            );
        }
    }

    fn control_in(&mut self, wait: Duration, event: ControlPlaneEvent) {
        self.schedule_in(wait, SimEvent::Control(event));
    }

    /// The arrival time of a message sent now. Messages between two hosts keep their order.
    fn arrival(&mut self, from: SimHost, to: SimHost) -> Time {
        let wire = SimWire { from, to, network: Network::Primary };
        let sent = self.net.unclogged(self.now, wire);
        let at = sent + self.net.delay_on(wire, &mut self.rng);
        let last = self.control.last_delivery.entry((from, to)).or_default();
        *last = at.max(*last);
        *last
    }

    /// Whether a member's process runs and is not paused.
    pub(crate) fn is_member_serving(&self, member: u64) -> bool {
        self.control.is_running(member) && !self.is_paused(SimHost::Member(member))
    }

    pub(crate) fn is_cut_between(&self, a: SimHost, b: SimHost) -> bool {
        let network = Network::Primary;
        self.net.is_cut(SimWire { from: a, to: b, network })
            || self.net.is_cut(SimWire { from: b, to: a, network })
    }

    pub(crate) fn control_event(&mut self, event: ControlPlaneEvent) {
        match event {
            ControlPlaneEvent::Start { member } => self.start_member(member),
            ControlPlaneEvent::Tick { member, life } => {
                if self.control.is_up(member, life) {
                    self.member_input(member, MemberInput::Tick);
                    self.note_voter(member);
                    let wait = Duration::from_millis(TICK_MILLIS);
                    self.control_in(wait, ControlPlaneEvent::Tick { member, life });
                }
            }
            ControlPlaneEvent::Raft { from, to, life, bytes } => {
                if self.control.is_up(to, life) {
                    self.raft_arrives(from, to, bytes);
                }
            }
            ControlPlaneEvent::Open { node, life } => self.open_stream(node, life),
            ControlPlaneEvent::Up { session, message, .. } => {
                self.node_message_arrives(session, message)
            }
            ControlPlaneEvent::Down { session, order, .. } => self.order_arrives(session, order),
            ControlPlaneEvent::Extra { session, inputs, .. } => self.extra_arrives(session, inputs),
            ControlPlaneEvent::LayerReports { session, member, reports } => {
                self.member_input(member, MemberInput::LayerReports { session, reports })
            }
            ControlPlaneEvent::Close { session, leader } => self.end_session(session, leader),
            ControlPlaneEvent::Gone { session, member, life } => {
                if self.control.is_up(member, life) {
                    self.member_input(member, MemberInput::NodeClosed { session });
                }
            }
            ControlPlaneEvent::Lost { node, life } => {
                // A later stream may be open already.
                let streams =
                    |s: &NodeStream| (s.node, s.node_life, s.spoken) == (node, life, true);
                if self.lives(node, life) && !self.control.sessions.values().any(streams) {
                    self.input(node, node::NodeInput::ControlLost);
                }
            }
            ControlPlaneEvent::Missed { session } if !self.is_missed(session) => {}
            ControlPlaneEvent::Missed { session } => self.end_session(session, None),
            ControlPlaneEvent::Call { call, member, life, request, deadline } => {
                if self.control.is_up(member, life) {
                    let caller = Default::default();
                    let input = MemberInput::Call { call, caller, request, deadline };
                    self.member_input(member, input);
                }
            }
            ControlPlaneEvent::Probed { member, life, node, network } => {
                if self.control.is_up(member, life) {
                    let result = self.probe(member, node, network);
                    self.member_input(member, MemberInput::Probed { node, network, result });
                }
            }
            ControlPlaneEvent::FloodCall { caller } => self.flood_call(caller),
            ControlPlaneEvent::Replace { turn } => self.continue_replacing(turn),
            ControlPlaneEvent::Rescue { left } => self.rescue_control(left),
            ControlPlaneEvent::Resume => self.resume_zone(),
            ControlPlaneEvent::Notified { member, life } if !self.control.is_up(member, life) => {}
            ControlPlaneEvent::Notified { member, .. } => {
                self.member_input(member, MemberInput::ToldRemoved);
            }
            ControlPlaneEvent::CallEnds { call } => {
                if let Some(request) = self.control.calls.remove(&call) {
                    self.call_failed(&request);
                }
            }
            ControlPlaneEvent::Answered { call, result } => self.answered(call, *result),
        }
    }

    /// A message of a member reaches a node, if its stream is still open.
    fn order_arrives(&mut self, session: SessionKey, order: Order) {
        let known = self.control.sessions.get(&session).copied();
        let Some(known) = known.filter(|s| self.lives(s.node, s.node_life)) else { return };
        self.learn_level(known.node, known.member);
        if !known.spoken {
            if let Some(session) = self.control.sessions.get_mut(&session) {
                session.spoken = true;
            }
            self.report_store_space(known.node);
            self.input(known.node, node::NodeInput::ControlUp);
        }
        self.control.note_told(known.node, &order.message);
        self.watch_ended(&order.message);
        match order.message {
            ControlDown::Search(SearchBudget { most_per_second: Some(0), .. }) => {
                self.tally.note("told to stop searching");
            }
            ControlDown::Search(SearchBudget { only_urgent: true, .. }) => {
                self.tally.note("told of a large interruption");
            }
            _ => {}
        }
        let order = self.april.pass_on(order);
        self.input(known.node, node::NodeInput::Control(order));
    }

    fn start_member(&mut self, id: u64) {
        let seed = self.control.seed;
        self.control.ran = true;
        if self.control.replacements.is_lost(id) || self.lost.members.contains(&id) {
            return;
        }
        let member = self.control.member_mut(id);
        if member.process().is_some() {
            return;
        }
        match member.start(seed) {
            Ok(()) => {
                if !self.april.protections.search_budget {
                    member.lift_search_limits();
                }
                let life = member.life;
                let wait = Duration::from_millis(TICK_MILLIS);
                self.control_in(wait, ControlPlaneEvent::Tick { member: id, life });
            }
            Err(error) => {
                self.logged(
                    SimHost::Member(id),
                    &format!("ERROR this member cannot start: {error}"),
                );
                self.note_member_failed(id);
                self.control_in(RESTART, ControlPlaneEvent::Start { member: id });
            }
        }
        self.member_logged(id);
    }

    /// Kills a member's process. Its streams break.
    pub(crate) fn crash_member(&mut self, id: u64) {
        self.pauses.forget(SimHost::Member(id));
        if self.control.is_running(id) {
            self.control.died.push(id);
        }
        if self.control.member_mut(id).crash(&mut self.rng) {
            self.tally.note("writes torn");
        }
        let broken: Vec<SessionKey> = self
            .control
            .sessions
            .iter()
            .filter(|(_, session)| session.member == id)
            .map(|(key, _)| *key)
            .collect();
        for session in broken {
            let wait = self.draw(REDIAL_MAX);
            self.control_in(wait, ControlPlaneEvent::Close { session, leader: None });
        }
    }

    /// Gives a member an input, and executes the outputs.
    pub(crate) fn member_input(&mut self, id: u64, input: MemberInput) {
        self.spend(SimHost::Member(id), member_micros(&input));
        let mut out = Vec::new();
        let now = self.now;
        self.control.ran = true;
        let member = self.control.member_mut(id);
        match member.handle(now, input, &mut out) {
            Ok(()) => {}
            Err(MemberError::Removed { .. }) => {
                self.tally.note("member told that it is none");
                return self.crash_member(id);
            }
            Err(error) => {
                // The process exits, and its supervisor restarts it.
                let line = format!("ERROR fatal error; this member is stopping: {error}");
                self.logged(SimHost::Member(id), &line);
                self.note_member_failed(id);
                self.crash_member(id);
                self.control_in(RESTART, ControlPlaneEvent::Start { member: id });
            }
        }
        self.member_logged(id);
        let life = self.control.life(id);
        for output in out {
            self.member_output(id, life, output);
        }
    }

    fn member_output(&mut self, id: u64, life: u64, output: MemberOutput) {
        match output {
            MemberOutput::Raft { to, bytes } => {
                self.note_order_of_elections(&bytes);
                let lost = self.net.conditions.loss_one_in;
                let lost = lost > 0 && self.rng.chance(1, lost);
                let lost = lost || !self.control.replacements.can_send(id, to);
                if !lost && !self.is_cut_between(SimHost::Member(id), SimHost::Member(to)) {
                    let at = self.arrival(SimHost::Member(id), SimHost::Member(to));
                    let life = self.control.life(to);
                    let event = ControlPlaneEvent::Raft { from: id, to, life, bytes };
                    self.schedule(at, SimEvent::Control(event));
                }
            }
            MemberOutput::Answer { call, result } if call.0 >= REGION_CALLS => {
                // A call from another zone must not consume this zone's random numbers.
                self.control.region_answers.push((call, (*result).map(MemberReply::finish)));
            }
            MemberOutput::Answer { call, result } => {
                let wait = self.net.delay(&mut self.rng);
                let result = Box::new((*result).map(MemberReply::finish));
                self.control_in(wait, ControlPlaneEvent::Answered { call, result });
            }
            MemberOutput::Node { session, term, message } => {
                self.note_relayed_order(&message);
                let Some(known) = self.control.sessions.get(&session).copied() else { return };
                if self.is_cut_between(SimHost::Member(id), SimHost::Node(known.node)) {
                    self.control_in(REDIAL_MAX, ControlPlaneEvent::Close { session, leader: None });
                    return;
                }
                let (node, order) = (known.node, Order { term, message });
                let at = self.arrival(SimHost::Member(id), SimHost::Node(node));
                self.schedule(
                    at,
                    SimEvent::Control(ControlPlaneEvent::Down { session, node, order }),
                );
            }
            MemberOutput::VolumeLimits { session, limits, .. } => {
                self.send_extra(session, vec![node::NodeInput::VolumeLimits(limits)])
            }
            MemberOutput::LayerOrders { session, orders, .. } => {
                self.send_extra(session, orders.into_iter().map(node::NodeInput::Layers).collect())
            }
            // Only the shell of a node keeps them.
            MemberOutput::Descriptors { .. } => {}
            MemberOutput::CloseNode { session, error } => {
                let known = self.control.sessions.get(&session).copied();
                if let Some(known) = known.filter(|_| error.reason.is_permanent_node_refusal()) {
                    self.node_logs(known.node, node::LogLine::Refused, &error.to_string());
                }
                if let Some(known) = known.filter(|_| error.reason == Reason::StoreRevoked) {
                    let store = error.metadata.get("store").and_then(|text| text.parse().ok());
                    self.node_is_revoked(known.node, store);
                }
                let leader = error.metadata.get("leader").and_then(|text| text.parse().ok());
                let wait = self.net.delay(&mut self.rng);
                self.control_in(wait, ControlPlaneEvent::Close { session, leader });
            }
            MemberOutput::Probe { node, network, .. } => {
                let wait = self.net.delay(&mut self.rng);
                self.control_in(
                    wait,
                    ControlPlaneEvent::Probed { member: id, life, node, network },
                );
            }
            MemberOutput::Members(members) => self.control.replacements.set_ways(id, members),
            MemberOutput::Leader { serving: true, .. } => {
                self.tally.note("members that began to lead")
            }
            MemberOutput::Leader { .. } | MemberOutput::Published(_) => {}
        }
    }

    /// Delivers a Raft message as the shell does: notifies a removed member of its removal, and passes on the sender's
    /// address, which the receiver may not know.
    fn raft_arrives(&mut self, from: u64, to: u64, bytes: Bytes) {
        let receiver = self.control.members.get(&to).and_then(SimMember::process);
        if receiver.is_some_and(|process| process.state().is_removed(from)) {
            let life = self.control.life(from);
            return self.control_in(REDIAL_MAX, ControlPlaneEvent::Notified { member: from, life });
        }
        if let Some(introduction) = self.control.replacements.introduction(from) {
            self.member_input(to, introduction);
        }
        self.member_input(to, MemberInput::Raft { peer: from, bytes });
    }

    /// Counts added members that have begun to vote.
    fn note_voter(&mut self, id: u64) {
        let process = self.control.members.get(&id).and_then(SimMember::process);
        if process.is_some_and(|process| process.raft_status().voters.contains(&id))
            && self.control.replacements.votes(id)
        {
            self.tally.note("added member votes");
        }
    }

    fn probe(&mut self, member: u64, node: NodeId, network: Network) -> ProbeResult {
        let (from, to) = (SimHost::Member(member), SimHost::Node(node));
        let turned_away = self.net.refuses_connections(self.now, to);
        let dark = self.net.is_dark(self.now, SimWire { from, to, network }) && !turned_away;
        // Without a descriptor for a socket the probe gets no answer.
        let dark = dark || self.is_off(node) || self.lacks_descriptor(from);
        match self.nodes.get(&node).is_some_and(SimNode::is_up) {
            _ if dark => ProbeResult::NoAnswer,
            true if !turned_away => ProbeResult::Connected,
            _ => ProbeResult::Refused,
        }
    }
}

//! Faults. Each heals by itself. A swarm of faults stays within what Ashlar guarantees to survive: at least one
//! complete in-sync replica is never touched. `faults/swarm.rs` draws which ones occur.

mod age;
pub(crate) mod beyond;
pub(crate) mod budget;
pub(crate) mod descriptors;
pub(crate) mod kinds;
mod loads;
pub(crate) mod misplaced;
pub(crate) mod pause;
pub(crate) mod processor;
pub(crate) mod restore;
pub(crate) mod restored_member;
pub(crate) mod restored_pair;
mod stranding;
pub(crate) mod swarm;
#[cfg(test)]
pub(crate) mod tests;

use crate::client::attached::AttachedClient;
use crate::client::connections::wire_to;
use crate::control::ControlPlaneEvent;
use crate::faults::beyond::{FOR_EVER, FatalLoss};
use crate::faults::kinds::FaultKind;
use crate::net::{Impairment, SimHost, SimWire};
use crate::node::disk::WriteFault;
use crate::node::store::SimStore;
use crate::node::{ProcessExit, SimNode};
use crate::world::{SimEvent, World};
use ashlar_env::rng::{Rng, SeededRng};
use ashlar_node_core::{LogLine, NodeInput};
use ashlar_types::message::data::Network;
use ashlar_types::{ChunkId, NodeId, ReplicaId, Time};
use std::time::Duration;

/// Largest clock drift, in thousandths, at which lease reads cannot be stale (design.md section 12).
pub(crate) const DRIFT_PROMISED: i64 = 100;

/// A fault with all its parameters.
#[derive(Clone, Debug)]
pub(crate) enum SimFault {
    /// Draws the next fault of the swarm and schedules the one after it.
    Draw,
    /// A fault of this kind, with random parameters.
    Drawn { kind: FaultKind },
    /// A node's process crashes and restarts.
    Crash { node: NodeId, away: Duration },
    /// A member's process crashes and restarts.
    CrashMember { member: u64, away: Duration },
    /// The disk of a member is lost. The member is removed, and another one added.
    ReplaceMember { member: u64 },
    /// All other members are lost with their disks. After a while the zone is rescued with this one.
    LoseOtherMembers { left: u64, away: Duration },
    /// All processes crash at once. Each restarts within this time.
    CrashAll { away_max: Duration },
    /// These wires are cut.
    Cut { wires: Vec<SimWire>, length: Duration },
    /// A firewall blocks the connections that are dialled over these wires.
    Firewall { wires: Vec<SimWire>, length: Duration },
    /// A partition: these nodes and members can reach each other, and no others. The client may be cut off from
    /// them, too.
    Part { apart: Vec<SimHost>, client: bool, length: Duration },
    /// A cut is healed.
    Mend { wires: Vec<SimWire> },
    /// A process is paused.
    Pause { host: SimHost, length: Duration },
    /// A node's process shuts down cleanly and restarts.
    Stop { node: NodeId, away: Duration },
    /// A node's machine loses power and comes back.
    PowerOff { node: NodeId, away: Duration },
    /// A node's machine loses power during a write, and comes back.
    Tear { node: NodeId, away: Duration },
    /// A member's machine loses power during one of the next writes to its log. Its supervisor restarts it.
    TearLog { member: u64 },
    /// These wires hold back all messages for `length`, then deliver them. With `breaks`, TCP times out first.
    Clog { wires: Vec<SimWire>, length: Duration, breaks: bool },
    /// A host's message delay is multiplied by `factor`.
    Slow { host: SimHost, factor: u32, length: Duration },
    /// These wires are slower or lossier than the rest for `length`.
    Impair { wires: Vec<SimWire>, impairment: Impairment, length: Duration },
    /// One message in `one_in` is lost.
    Lose { one_in: u64, length: Duration },
    /// A node is cut off, and its machine refuses connections.
    TurnAway { node: NodeId, length: Duration },
    /// A node's disk stalls.
    StallDisk { node: NodeId, length: Duration },
    /// Reads of a node's disks take long, and return the content from when they were submitted.
    LateReads { node: NodeId, length: Duration },
    /// Reads of a node's disk fail.
    FailReads { node: NodeId, length: Duration },
    /// A sync of a node's journal fails. The process exits, as it must, and restarts.
    FailSync { node: NodeId, away: Duration },
    /// A written block of the first chunk is corrupted at a node.
    Rot { node: NodeId },
    /// One block of the first chunk is corrupted in every in-sync replica.
    RotEverywhere,
    /// A node's disk loses or misplaces its next write.
    SpoilWrite { node: NodeId, how: WriteFault },
    /// For `length`, reads of a node's disk return the current content and ignore later writes.
    ShowOld { node: NodeId, length: Duration },
    /// A block of the first chunk gets other content with a valid checksum at a node.
    Differ { node: NodeId },
    /// A node's disk is full for `length`.
    FillDisk { node: NodeId, length: Duration },
    /// A node's disk is nearly full for `length`.
    ShortOfSpace { node: NodeId, length: Duration },
    /// A node's disk has space again.
    SpaceAgain { node: NodeId },
    /// A node's process crashes, and its journal has lost synced records.
    LoseRecords { node: NodeId, away: Duration },
    /// A member's process crashes, and a synced byte of its log is corrupted.
    RotLog { member: u64, away: Duration },
    /// A member's disk is full for `length`.
    FillLog { member: u64, length: Duration },
    /// A node's disk is replaced by an empty one; its process restarts after a while.
    NewDisk { node: NodeId, away: Duration },
    /// The volume is attached elsewhere. The former client keeps writing for `length`.
    Reattach { length: Duration },
    /// A clone of the client's host boots. The original keeps writing for `length`.
    CloneClient { length: Duration },
    /// A client's process crashes and is restarted.
    RestartClient { client: usize },
    /// Looks for a moment at which a chunk can lose all in-sync replicas and be salvaged.
    Strand,
    /// Takes a snapshot of a node, or looks for a moment to restore it.
    Restore,
    /// Likewise for a member.
    RestoreMember,
    /// An operator raises the feature level.
    FinalizeUpgrade,
    /// An operator asks for a salvage.
    Salvage,
    /// An operator polls the status.
    LookAtStatus,
    /// An operator limits the rebuilding of replicas.
    Limit(crate::operator::limit::LimitRequest),
    /// An operator sets the limits of the first volume.
    LimitVolume { iops: u64, bytes_per_second: u64 },
    /// The first volume gets this many replicas, and a node is in maintenance for a while.
    PlannedWork { copies: u32, node: u32, length: Duration },
    /// An operator deletes this local snapshot, or takes one if there are fewer.
    Layers { nth: u64 },
    /// The first client runs on the host of a node for a while.
    ShareHost { node: NodeId, length: Duration },
    /// An operator drains a node, or cancels that.
    Drain { node: NodeId, cancel: bool },
    /// An operator removes a node.
    RemoveNode { node: NodeId },
    /// An operator grows the volume by `chunks`.
    Grow { chunks: u64 },
    /// A new node joins.
    Join { node: NodeId },
    /// A member's wall clock is off by `seconds` for a while.
    JumpClock { member: u64, seconds: i64, length: Duration },
    /// A node's clock gains `permille` thousandths from now on.
    Drift { node: NodeId, permille: i64 },
    /// Another volume is created, and deleted after `length`.
    ShortLived { chunks: u64, length: Duration },
    /// A client's volume is deleted, and another one with the same name is created.
    NameAgain { client: usize },
    /// A loss beyond what Ashlar guarantees to survive.
    Beyond { loss: FatalLoss },
    /// This zone is cut off from the others.
    CutOff { length: Duration },
    /// A process cannot open file descriptors for `length`.
    NoDescriptors { host: SimHost, length: Duration },
    /// A process gets only one part in `factor` of a processor.
    Starve { host: SimHost, factor: u32, length: Duration },
    /// Callers flood the leader.
    Flood { callers: u64, length: Duration },
    /// A process can open descriptors again, unless another such fault lasts longer.
    Descriptors { host: SimHost },
    /// A node's disk is put into another node for the given time. Both processes are restarted.
    PutDisk { from: NodeId, into: NodeId, length: Duration },
    /// Disks of other nodes are removed from a node, and it is started.
    TakeDiskOut { node: NodeId },
    /// A node's data core stalls; its beats continue.
    StallCore { node: NodeId, length: Duration },
    /// The data core resumes, unless another stall lasts longer.
    CoreGoesOn { node: NodeId },
}

impl SimFault {
    /// Its name in the tally of a run.
    pub(crate) const fn name(&self) -> &'static str {
        match self {
            Self::Draw | Self::Drawn { .. } | Self::Strand => "draw",
            Self::Restore | Self::RestoreMember | Self::FinalizeUpgrade => "draw",
            Self::Crash { .. } => "kill",
            Self::CrashMember { .. } => "kill member",
            Self::ReplaceMember { .. } => "replace member",
            Self::LoseOtherMembers { .. } => "lose all members but one",
            Self::CrashAll { .. } => "kill all",
            Self::Cut { .. } => "cut",
            Self::Firewall { .. } => "firewall",
            Self::Part { .. } => "partition",
            Self::Mend { .. } => "mend",
            Self::Pause { .. } => "pause",
            Self::Stop { .. } => "stop",
            Self::PowerOff { .. } => "power off",
            Self::Tear { .. } | Self::TearLog { .. } => "tear",
            Self::Clog { breaks: false, .. } => "clog",
            Self::Clog { breaks: true, .. } => "half-open",
            Self::Slow { .. } => "slow",
            Self::Impair { .. } => "impair",
            Self::Lose { .. } => "lose",
            Self::TurnAway { .. } => "turn away",
            Self::StallDisk { .. } => "stall disk",
            Self::LateReads { .. } => "late reads",
            Self::FailReads { .. } => "fail reads",
            Self::FailSync { .. } => "fail sync",
            Self::Rot { .. } => "rot",
            Self::RotEverywhere => "rot everywhere",
            Self::SpoilWrite { how: WriteFault::Lost, .. } => "lose write",
            Self::SpoilWrite { how: WriteFault::Misdirected, .. } => "misdirect write",
            Self::ShowOld { .. } => "show old",
            Self::Differ { .. } => "differ",
            Self::FillDisk { .. } => "fill disk",
            Self::ShortOfSpace { .. } => "short of space",
            Self::SpaceAgain { .. } => "space again",
            Self::LoseRecords { .. } => "lose records",
            Self::RotLog { .. } => "rot log",
            Self::FillLog { .. } => "fill log",
            Self::NewDisk { .. } => "new disk",
            Self::Reattach { .. } => "reattach",
            Self::CloneClient { .. } => "clone client",
            Self::RestartClient { .. } => "restart client",
            Self::Salvage => "salvage",
            Self::ShareHost { .. } => "share host",
            Self::Limit(_) | Self::LimitVolume { .. } => "limit",
            Self::PlannedWork { .. } => "planned-work",
            Self::Layers { .. } => "layers",
            Self::LookAtStatus => "look at status",
            Self::Drain { cancel: false, .. } => "drain",
            Self::RemoveNode { .. } => "remove node",
            Self::Grow { .. } => "grow",
            Self::Drain { cancel: true, .. } => "cancel drain",
            Self::ShortLived { .. } => "short-lived volume",
            Self::NameAgain { .. } => "name again",
            Self::Join { .. } => "join",
            Self::JumpClock { .. } => "jump clock",
            Self::Drift { .. } => "drift",
            Self::Beyond { loss } => loss.name(),
            Self::CutOff { .. } => "cut off",
            Self::NoDescriptors { .. } => "no descriptors",
            Self::Starve { .. } => "starve",
            Self::Flood { .. } => "flood",
            Self::Descriptors { .. } => "descriptors again",
            Self::PutDisk { .. } => "put disk",
            Self::TakeDiskOut { .. } => "take disk out",
            Self::StallCore { .. } => "stall core",
            Self::CoreGoesOn { .. } => "core goes on",
        }
    }
}

/// Both directions between two hosts on a network.
pub(crate) fn both_ways(a: SimHost, b: SimHost, network: Network) -> Vec<SimWire> {
    vec![SimWire { from: a, to: b, network }, SimWire { from: b, to: a, network }]
}

impl World {
    pub(crate) fn inject(&mut self, fault: SimFault) {
        match fault {
            SimFault::Draw => self.draw_fault(),
            SimFault::Drawn { kind } => self.inject_random_fault(kind),
            SimFault::FailSync { node, away } => self.fail_sync(node, away),
            SimFault::Crash { node, away } => self.end_for(node, ProcessExit::Killed, away),
            SimFault::Stop { node, away } => self.end_for(node, ProcessExit::Stopped, away),
            SimFault::PowerOff { node, away } => self.end_for(node, ProcessExit::PowerCut, away),
            SimFault::Tear { node, away } => self.end_for(node, ProcessExit::Torn, away),
            SimFault::CrashAll { away_max } => self.crash_all(away_max),
            SimFault::Cut { wires, length } => {
                for wire in &wires {
                    self.net.cut(*wire);
                }
                self.schedule_in(length, SimEvent::Fault(SimFault::Mend { wires }));
            }
            SimFault::Firewall { wires, length } => self.net.block(wires, self.now + length),
            SimFault::Part { apart, client, length } => {
                let wires = self.wires_between(&apart, client);
                self.inject(SimFault::Cut { wires, length });
            }
            SimFault::TurnAway { node, length } => self.refuse_connections(node, length),
            SimFault::LateReads { node, length } => {
                if let Some(known) = self.nodes.get_mut(&node) {
                    known.reads_late_until = self.now + length;
                }
            }
            SimFault::Mend { wires } => wires.into_iter().for_each(|wire| self.net.heal_wire(wire)),
            SimFault::Pause { host, length } => self.pause(host, length),
            SimFault::Starve { host, factor, length } => self.starve(host, factor, length),
            SimFault::Flood { callers, length } => self.begin_flood(callers, length),
            SimFault::Reattach { length } => self.reattach(length),
            SimFault::CloneClient { length } => self.clone_client(length),
            SimFault::RestartClient { client } => self.restart_client(client),
            SimFault::Beyond { loss } => self.lose(loss),
            SimFault::CutOff { length } => self.cut_off_until = self.now + length,
            SimFault::Strand => self.strand(),
            SimFault::Salvage => self.begin_salvage(),
            SimFault::Limit(limit) => self.begin_limit(limit),
            SimFault::Layers { nth } => self.change_layers(nth),
            SimFault::PlannedWork { copies, node, length } => self.tend(copies, node, length),
            SimFault::LimitVolume { iops, bytes_per_second: rate } => self.limit_volume(iops, rate),
            SimFault::ShareHost { node, length } => self.poll_beside(node, length),
            SimFault::LookAtStatus => self.poll_status(),
            SimFault::Drain { node, cancel } => self.begin_drain(node, cancel),
            SimFault::RemoveNode { node } => self.begin_removal(node),
            SimFault::Grow { chunks } => self.begin_growth(chunks),
            SimFault::ShortLived { chunks, length } => self.begin_churn_volume(chunks, length),
            SimFault::NameAgain { client } => self.begin_renewal(client),
            of_a_disk @ (SimFault::RotEverywhere
            | SimFault::SpoilWrite { .. }
            | SimFault::ShowOld { .. }
            | SimFault::Differ { .. }
            | SimFault::FillDisk { .. }
            | SimFault::ShortOfSpace { .. }
            | SimFault::SpaceAgain { .. }
            | SimFault::Rot { .. }
            | SimFault::StallDisk { .. }
            | SimFault::FailReads { .. }) => self.inject_disk_fault(of_a_disk),
            of_the_net @ (SimFault::Clog { .. }
            | SimFault::Slow { .. }
            | SimFault::Impair { .. }
            | SimFault::Lose { .. }) => self.inject_network_fault(of_the_net),
            of_a_member @ (SimFault::CrashMember { .. }
            | SimFault::ReplaceMember { .. }
            | SimFault::LoseOtherMembers { .. }
            | SimFault::RotLog { .. }
            | SimFault::TearLog { .. }
            | SimFault::FillLog { .. }) => self.inject_member_fault(of_a_member),
            of_a_machine => self.inject_machine_fault(of_a_machine),
        }
    }

    fn crash_all(&mut self, away_max: Duration) {
        for member in self.control.ids() {
            let away = self.draw_fault_time(away_max);
            self.inject(SimFault::CrashMember { member, away });
        }
        let all: Vec<NodeId> = self.nodes.keys().copied().collect();
        for node in all {
            let away = self.draw_fault_time(away_max);
            self.inject(SimFault::Crash { node, away });
        }
    }

    /// A sync of one of a node's stores fails: the process exits, unless it has another store.
    fn fail_sync(&mut self, node: NodeId, away: Duration) {
        if self.nodes.get(&node).is_some_and(SimNode::is_up) {
            self.node_logs(node, LogLine::StoreEnds, "a sync failed");
            if self.fail_one_store(node, away) {
                return;
            }
            self.tally.note("processes ended by a failed sync");
        }
        self.inject(SimFault::Crash { node, away });
    }

    /// A node's process exits, and is restarted after a while.
    fn end_for(&mut self, node: NodeId, how: ProcessExit, away: Duration) {
        self.end_node(node, how);
        if away >= FOR_EVER {
            self.lost.nodes.insert(node);
        }
        self.schedule_in(away, SimEvent::Start { node });
    }

    fn inject_member_fault(&mut self, fault: SimFault) {
        match fault {
            SimFault::CrashMember { member, away } => {
                self.crash_member(member);
                if away >= FOR_EVER {
                    self.lost.members.insert(member);
                }
                self.schedule_in(away, SimEvent::Control(ControlPlaneEvent::Start { member }));
            }
            SimFault::ReplaceMember { member } => self.replace_member(member),
            SimFault::LoseOtherMembers { left, away } => self.lose_other_members(left, away),
            SimFault::RotLog { member, away } => {
                self.crash_member(member);
                if self.control.rot_log(member) {
                    self.tally.note("logs rotten");
                }
                self.schedule_in(away, SimEvent::Control(ControlPlaneEvent::Start { member }));
            }
            SimFault::TearLog { member } => self.control.tear_log(member, &mut self.fault_rng),
            SimFault::FillLog { member, length } => {
                self.control.fill_log(member, !length.is_zero());
                if !length.is_zero() {
                    let over = SimFault::FillLog { member, length: Duration::ZERO };
                    self.schedule_in(length, SimEvent::Fault(over));
                }
            }
            _not_of_a_member => {}
        }
    }

    fn inject_network_fault(&mut self, fault: SimFault) {
        match fault {
            SimFault::Clog { wires, length, breaks } => {
                let until = self.now + length;
                for wire in &wires {
                    self.net.clog(*wire, until, breaks);
                    self.schedule_ping_timeouts(wire.from);
                }
            }
            SimFault::Slow { host, factor, length } => {
                self.net.slow_down(host, factor);
                if factor > 1 {
                    let usual = SimFault::Slow { host, factor: 1, length };
                    self.schedule_in(length, SimEvent::Fault(usual));
                }
            }
            SimFault::Impair { wires, impairment, length } => {
                wires.iter().for_each(|wire| self.net.impair(*wire, impairment));
                if !length.is_zero() {
                    let (impairment, none) = (Impairment::NONE, Duration::ZERO);
                    let usual = SimFault::Impair { wires, impairment, length: none };
                    self.schedule_in(length, SimEvent::Fault(usual));
                }
            }
            SimFault::Lose { one_in, length } => {
                let usual = self.net.conditions.loss_one_in;
                self.net.conditions.loss_one_in = one_in;
                if !length.is_zero() {
                    let usual = SimFault::Lose { one_in: usual, length: Duration::ZERO };
                    self.schedule_in(length, SimEvent::Fault(usual));
                }
            }
            _not_of_the_net => {}
        }
    }

    /// Makes a live node appear dead immediately.
    fn refuse_connections(&mut self, node: NodeId, length: Duration) {
        self.net.refuse_connections(SimHost::Node(node), self.now + length);
        let mut wires = self.wires_to_servers(node);
        // Clients notice at once. The observer, on its own host, still reaches the node.
        for client in 0..self.clients.len() {
            let wire = wire_to(client, node);
            wires.extend([wire, wire.back()]);
            self.notice_later(wire);
        }
        self.inject(SimFault::Cut { wires, length });
    }

    fn inject_machine_fault(&mut self, fault: SimFault) {
        match fault {
            SimFault::Join { node } => self.join(node),
            SimFault::Restore => self.continue_restore(),
            SimFault::RestoreMember => self.continue_member_restore(),
            SimFault::FinalizeUpgrade => self.finalize_upgrade(),
            SimFault::JumpClock { member, seconds, length } => {
                self.control.set_wall_clock(member, seconds);
                if seconds != 0 {
                    let right = SimFault::JumpClock { member, seconds: 0, length };
                    self.schedule_in(length, SimEvent::Fault(right));
                }
            }
            SimFault::Drift { node, permille } => {
                self.checker.clocks_apart |= permille.abs() > DRIFT_PROMISED;
                self.with_node(node, |node, now, _| node.drift(now, permille));
            }
            SimFault::StallCore { node, length } => {
                self.with_node(node, |node, now, _| node.stall(now + length));
                self.schedule_in(length, SimEvent::Fault(SimFault::CoreGoesOn { node }));
            }
            SimFault::CoreGoesOn { node } => self.resume_core(node),
            SimFault::NoDescriptors { host, length } => self.exhaust_descriptors(host, length),
            SimFault::Descriptors { host } => self.restore_descriptors(host),
            SimFault::PutDisk { from, into, length } => self.put_disk(from, into, length),
            SimFault::TakeDiskOut { node } => self.take_disk_out(node),
            SimFault::LoseRecords { node, away } => {
                self.end_node(node, ProcessExit::Killed);
                self.with_store(node, |store, _| store.lose_records());
                self.schedule_in(away, SimEvent::Start { node });
            }
            SimFault::NewDisk { node, away } => {
                self.end_node(node, ProcessExit::Killed);
                let chunk = self.first_chunk();
                self.with_node(node, |node, _, rng| node.replace_disk(node.struck(chunk), rng));
                self.schedule_in(away, SimEvent::Start { node });
            }
            _not_of_a_machine => {}
        }
    }

    fn inject_disk_fault(&mut self, fault: SimFault) {
        let until = |length| self.now + length;
        let first = self.first_chunk();
        match fault {
            SimFault::StallDisk { node, length } => {
                let until = until(length);
                self.with_store(node, |store, _| store.disk.stall(until));
            }
            SimFault::FailReads { node, length } => {
                let until = until(length);
                self.with_store(node, |store, _| store.disk.fail_reads(until));
            }
            SimFault::ShowOld { node, length } => {
                let until = until(length);
                self.with_store(node, |store, _| store.serve_stale_reads(until));
            }
            SimFault::FillDisk { node, length } => {
                let until = until(length);
                self.with_store(node, |store, _| store.disk.full_until = until);
            }
            SimFault::ShortOfSpace { node, length } => {
                self.short_of_space.insert(node);
                self.report_store_space(node);
                self.schedule_in(length, SimEvent::Fault(SimFault::SpaceAgain { node }));
            }
            SimFault::SpaceAgain { node } => {
                self.short_of_space.remove(&node);
                self.report_store_space(node);
            }
            SimFault::SpoilWrite { node, how } => {
                self.with_store(node, |store, _| store.disk.spoil_next_write(how));
            }
            SimFault::Rot { node } => {
                let Some(chunk) = first else { return };
                let mut rotten = false;
                self.with_store(node, |store, rng| rotten = store.rot(chunk, rng));
                if rotten {
                    self.tally.note("blocks rotten");
                }
            }
            SimFault::Differ { node } => {
                let Some(chunk) = first else { return };
                let mut differs = false;
                self.with_store(node, |store, _| differs = store.differ(chunk));
                if differs {
                    self.tally.note("replicas made to differ");
                }
            }
            SimFault::RotEverywhere => self.rot_everywhere(),
            _not_of_a_disk => {}
        }
    }

    /// Leaves every node's store nearly full for `length`.
    pub(crate) fn fill_all(&mut self, length: Duration) {
        let all: Vec<NodeId> = self.nodes.keys().copied().collect();
        for node in all {
            self.inject_disk_fault(SimFault::ShortOfSpace { node, length });
        }
    }

    /// Corrupts a random block of the first chunk in every in-sync replica that has it.
    fn rot_everywhere(&mut self) {
        let Some(config) = self.control.configs().next().cloned() else { return };
        let block = u32::try_from(self.fault_rng.below(u64::from(config.blocks))).unwrap_or(0);
        // A replica whose disk is lost is not an intact replica either.
        let has_store = |replica: &&ReplicaId| {
            self.nodes.get(&replica.node).is_some_and(|node| node.has_store_of(**replica))
        };
        let there = config.in_sync.iter().filter(has_store).count();
        let rot = |replica: &ReplicaId| {
            let node = self.nodes.get_mut(&replica.node);
            let store = node.and_then(|node| node.store_mut(replica.store));
            store.is_some_and(|store| store.rot_block(config.chunk, block))
        };
        let rotten = config.in_sync.iter().map(rot).filter(|r| *r).count();
        if rotten == 0 {
            return;
        }
        if rotten >= there {
            self.tally.note("blocks rotten everywhere");
        }
        // If one intact replica is left, it may be lost before the others are repaired from it.
        let has = |known: &&mut AttachedClient| known.volume == config.chunk.volume;
        if let Some(known) = self.clients.iter_mut().find(has) {
            known.client.may_not_read(config.chunk, block);
        }
    }

    /// Disk faults affect the store with this chunk.
    fn first_chunk(&self) -> Option<ChunkId> {
        self.control.configs().next().map(|config| config.chunk)
    }

    /// Fails one store of a node. The node continues with its other stores, and later restarts with all of them. False
    /// if it has no other store.
    fn fail_one_store(&mut self, node: NodeId, away: Duration) -> bool {
        let chunk = self.first_chunk();
        let mut failed = None;
        self.with_node(node, |node, _, rng| failed = node.fail_store(node.struck(chunk), rng));
        let Some(store) = failed else { return false };
        self.tally.note("stores failed under a process");
        self.input(node, NodeInput::StoreFailed { store });
        self.register_again(node);
        self.close_accepted_peers(node);
        self.schedule_in(away, SimEvent::Fault(SimFault::Crash { node, away: Duration::ZERO }));
        true
    }

    /// Runs `act` on the node's store that faults target.
    fn with_store(&mut self, node: NodeId, act: impl FnOnce(&mut SimStore, &mut SeededRng)) {
        let chunk = self.first_chunk();
        self.with_node(node, |node, _, rng| {
            let at = node.struck(chunk);
            if let Some(store) = node.stores.get_mut(at) {
                act(store, rng);
            }
        });
    }

    fn with_node(&mut self, node: NodeId, act: impl FnOnce(&mut SimNode, Time, &mut SeededRng)) {
        if let Some(node) = self.nodes.get_mut(&node) {
            act(node, self.now, &mut self.fault_rng);
        }
    }
}

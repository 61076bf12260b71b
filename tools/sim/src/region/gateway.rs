//! The gateway of a member. Makes the real decisions (bulkheads and retries of `ashlar-controlplane-core`, routes
//! and steps of `ashlar_controlplane::gateway`) on simulated networks.

use super::callers::{CALLER_TIMEOUT, FinishedCall, NextCall, SimCallKind};
use super::{CallReply, MEMBERS, RegionEvent, STRUCK, SimRegion};
use crate::run::InjectedBug;
use ashlar_controlplane::gateway::{
    CallRoute, FanOut, GatewayStep, Status, ZoneCall, call_class_of, is_unanswered, route,
};
use ashlar_controlplane::member::Request;
use ashlar_controlplane_core::region::bulkhead::{
    Bulkhead, BulkheadCallId, BulkheadEffect, BulkheadInput, CallOutcome, RefusalCause,
};
use ashlar_controlplane_core::region::remote_calls::{
    Attempt, Attempts, CallClass, EACH_ZONE_WITHIN, PROBE_WITHIN,
};
use ashlar_env::rng::{Rng, SeededRng};
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_proto::v1;
use ashlar_types::{Time, ZoneId};
use std::collections::BTreeMap;

/// A bulkhead: of a member in a zone, for one kind of calls to another zone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct GateKey {
    pub(super) zone: usize,
    pub(super) member: u64,
    pub(super) to: usize,
    pub(super) api: CallClass,
}

/// The receiver of an answer.
#[derive(Clone, Debug)]
pub(super) enum CallOrigin {
    /// The gateway in the same zone.
    Own { part: u64 },
    /// A gateway in another zone, for this attempt.
    Try { part: u64, nth: u32 },
    /// A gateway that probes the zone's health.
    Probe { gate: GateKey, life: u64, nth: u64 },
}

/// A call in progress.
#[derive(Debug)]
pub(super) struct Call {
    zone: usize,
    member: u64,
    kind: SimCallKind,
    to: Option<usize>,
    asked: Time,
    until: Time,
    /// Its state if it is for several zones.
    asking: Option<FanOut>,
    /// The answers of the zones.
    parts: Vec<(ZoneId, Option<CallReply>)>,
}

/// The part of a call that is for one zone.
#[derive(Debug)]
pub(super) struct CallPart {
    call: u64,
    at: usize,
    to: usize,
    ask: Request,
    until: Time,
    gate: Option<(GateKey, BulkheadCallId)>,
    tries: Option<Attempts>,
    nth: u32,
}

/// A process's state about other zones.
#[derive(Debug, Default)]
pub(super) struct SimGateway {
    pub(super) life: u64,
    gates: BTreeMap<GateKey, SimBulkhead>,
    /// The member of each zone that answered last.
    preferred: BTreeMap<usize, usize>,
}

#[derive(Debug)]
struct SimBulkhead {
    bulkhead: Bulkhead,
    rng: SeededRng,
    next: u64,
    /// Parts of calls in progress, by number.
    parts: BTreeMap<BulkheadCallId, u64>,
    running: usize,
    waiting: usize,
    begun: u64,
    tried: u64,
    probes: u64,
}

impl SimRegion {
    /// Makes the next call of a zone's callers, and schedules the one after it.
    pub(super) fn ask(&mut self, zone: usize) {
        let Some(known) = self.zones.get_mut(zone) else { return };
        let next = known.caller.next_call();
        let pause = known.caller.pause();
        if self.now + pause < self.asks_until {
            self.schedule(self.now + pause, RegionEvent::NextCall { zone });
        }
        let Some(NextCall { kind, to, member, request }) = next else { return };
        self.tally.note("calls");
        let until = self.now + CALLER_TIMEOUT;
        let call = self.number();
        let asked = self.now;
        let pending =
            Call { zone, member, kind, to, asked, until, asking: None, parts: Vec::new() };
        self.calls.insert(call, pending);
        if !self.is_serving(zone, member) {
            let gone = Status::unavailable("the called member is down or paused");
            return self.call_ends(call, Err(gone));
        }
        let ids: Vec<ZoneId> = self.zones.iter().map(|zone| zone.id).collect();
        let Some(own) = ids.get(zone).copied() else { return };
        let is_other = |id: &ZoneId| *id != own && ids.contains(id);
        match route(&request, own, false, is_other) {
            Ok(CallRoute::Here) => self.one_zone(call, zone, request, until),
            Ok(CallRoute::Zone(id)) => {
                let to = ids.iter().position(|known| *known == id).unwrap_or(zone);
                self.one_zone(call, to, request, until);
            }
            Ok(CallRoute::Named(name)) => {
                self.several(call, FanOut::by_name(name, request, ids));
            }
            Ok(CallRoute::Everywhere) => self.several(call, FanOut::of_all(request, ids)),
            Err(wrong) => {
                let names: Vec<String> = ids.iter().map(ToString::to_string).collect();
                self.call_ends(call, Err(wrong.to_error(own, &names).to_status()));
            }
        }
    }

    /// Whether a member's process runs and is not paused.
    pub(super) fn is_serving(&self, zone: usize, member: u64) -> bool {
        self.zones.get(zone).is_some_and(|zone| zone.world.is_member_serving(member))
    }

    fn one_zone(&mut self, call: u64, to: usize, ask: Request, until: Time) {
        let Some(id) = self.zones.get(to).map(|zone| zone.id) else { return };
        if let Some(known) = self.calls.get_mut(&call) {
            known.parts = vec![(id, None)];
        }
        self.begin_part(call, 0, to, ask, until);
    }

    fn several(&mut self, call: u64, asking: FanOut) {
        let step = asking.begin();
        if let Some(known) = self.calls.get_mut(&call) {
            known.asking = Some(asking);
        }
        self.continue_call(call, step);
    }

    /// Executes a step of a call to several zones.
    fn continue_call(&mut self, call: u64, step: GatewayStep) {
        let Some((own, until)) = self.calls.get(&call).map(|call| (call.zone, call.until)) else {
            return;
        };
        let (asks, until) = match step {
            GatewayStep::Done(answer) => return self.call_ends(call, answer),
            GatewayStep::One(zone, ask) => (vec![(zone, ask)], until),
            GatewayStep::Each(asks) => {
                let left = until.since(self.now).mul_f32(0.75);
                (asks, self.now + EACH_ZONE_WITHIN.min(left))
            }
        };
        let several = asks.len() > 1;
        if let Some(known) = self.calls.get_mut(&call) {
            known.parts = asks.iter().map(|(zone, _)| (*zone, None)).collect();
        }
        for (at, (id, ask)) in asks.into_iter().enumerate() {
            let Some(to) = self.zones.iter().position(|zone| zone.id == id) else { continue };
            let leads = self.zones.get(to).is_some_and(|z| z.world.control.leader().is_some());
            if several && to == own && !leads {
                let error = ApiError::new(Reason::NoQuorum, "no leader is known");
                self.part_heard(call, at, Err(error.to_status()));
            } else {
                self.begin_part(call, at, to, ask, until);
            }
        }
    }

    fn begin_part(&mut self, call: u64, at: usize, to: usize, ask: Request, until: Time) {
        let Some(known) = self.calls.get(&call) else { return };
        let (zone, member) = (known.zone, known.member);
        let api = call_class_of(&ask);
        let part = self.number();
        let within = self.now + api.timeout_max();
        let until = if to == zone { until } else { until.min(within) };
        let wanted =
            CallPart { call, at, to, ask: ask.clone(), until, gate: None, tries: None, nth: 0 };
        self.parts.insert(part, wanted);
        if to == zone {
            return self.begin_local(zone, member, ask, until, CallOrigin::Own { part });
        }
        // The injected bug is one pool for all zones, as in 2011: a zone that hangs occupies what calls to others
        // need.
        let shared = self.bug == InjectedBug::OneBulkhead;
        let key = GateKey { zone, member, to: if shared { STRUCK } else { to }, api };
        self.schedule(until, RegionEvent::WaitEnds { part });
        let Some(gate) = self.gate(key) else { return };
        let id = BulkheadCallId(gate.next);
        gate.next += 1;
        gate.parts.insert(id, part);
        gate.waiting += 1;
        if let Some(part) = self.parts.get_mut(&part) {
            part.gate = Some((key, id));
        }
        self.feed_bulkhead(key, BulkheadInput::Acquire { call: id, deadline: until });
    }

    fn gate(&mut self, key: GateKey) -> Option<&mut SimBulkhead> {
        let life = self.zones.get(key.zone)?.world.control.life_of(key.member);
        let seed = self.seed;
        let gateway = self.zones.get_mut(key.zone)?.gateways.entry(key.member).or_default();
        gateway.life = life;
        Some(gateway.gates.entry(key).or_insert_with(|| {
            let purpose = format!("gate {key:?} of life {life}");
            SimBulkhead {
                bulkhead: Bulkhead::new(key.api.limits()),
                rng: SeededRng::stream(seed, &purpose),
                next: 0,
                parts: BTreeMap::new(),
                running: 0,
                waiting: 0,
                begun: 0,
                tried: 0,
                probes: 0,
            }
        }))
    }

    fn feed_bulkhead(&mut self, key: GateKey, input: BulkheadInput) {
        let now = self.now;
        let mut effects = Vec::new();
        let Some(gate) = self.gate(key) else { return };
        if let BulkheadInput::Ended { .. } = input {
            gate.running = gate.running.saturating_sub(1);
        }
        gate.bulkhead.handle(now, gate.rng.next_u64(), input, &mut effects);
        for effect in effects {
            match effect {
                BulkheadEffect::Begin(id) => self.gate_opens(key, id),
                BulkheadEffect::Refuse(id, refusal) => {
                    let Some(gate) = self.gate(key) else { return };
                    gate.waiting = gate.waiting.saturating_sub(1);
                    let Some(part) = gate.parts.remove(&id) else { continue };
                    let reason = match refusal.why {
                        RefusalCause::Full | RefusalCause::Late => Reason::ZoneShedding,
                        RefusalCause::Open { .. } => Reason::ZoneUnreachable,
                    };
                    self.tally.note(match refusal.why {
                        RefusalCause::Full | RefusalCause::Late => "calls shed",
                        RefusalCause::Open { .. } => "calls refused at once",
                    });
                    let error =
                        ApiError::new(reason, "the gateway currently rejects calls to the zone");
                    self.part_ends(part, Err(error.to_status()));
                }
                BulkheadEffect::ProbeAt(at) => {
                    let life = self.life_of(key);
                    self.tally.note("breakers opened");
                    self.schedule(at, RegionEvent::ProbeDue { gate: key, life });
                }
            }
        }
        self.watch_gate(key);
    }

    fn gate_opens(&mut self, key: GateKey, id: BulkheadCallId) {
        let Some(gate) = self.gate(key) else { return };
        gate.waiting = gate.waiting.saturating_sub(1);
        gate.running += 1;
        gate.begun += 1;
        let Some(part) = gate.parts.get(&id).copied() else { return };
        let Some(known) = self.parts.get(&part) else { return };
        let (repeatable, until, to) = (known.ask.is_repeatable(), known.until, known.to);
        let first = self.preferred(key, to);
        if let Some(known) = self.parts.get_mut(&part) {
            known.tries = Some(Attempts::new(first, MEMBERS, repeatable, until));
        }
        self.next_try(part);
    }

    fn preferred(&self, key: GateKey, to: usize) -> usize {
        let gateway = self.zones.get(key.zone).and_then(|zone| zone.gateways.get(&key.member));
        gateway.and_then(|gateway| gateway.preferred.get(&to)).copied().unwrap_or(0)
    }

    fn prefer(&mut self, key: GateKey, to: usize, member: usize) {
        let zone = self.zones.get_mut(key.zone);
        if let Some(gateway) = zone.and_then(|zone| zone.gateways.get_mut(&key.member)) {
            gateway.preferred.insert(to, member);
        }
    }

    fn life_of(&self, key: GateKey) -> u64 {
        self.zones.get(key.zone).map_or(0, |zone| zone.world.control.life_of(key.member))
    }

    fn next_try(&mut self, part: u64) {
        let now = self.now;
        let Some(known) = self.parts.get_mut(&part) else { return };
        let (Some(tries), Some((key, _))) = (&mut known.tries, known.gate) else { return };
        let Attempt { member, until } = tries.next(now);
        known.nth += 1;
        let (nth, to, ask) = (known.nth, known.to, known.ask.clone());
        if let Some(gate) = self.gate(key) {
            gate.tried += 1;
        }
        let origin = CallOrigin::Try { part, nth };
        self.put(key.zone, to, member, ask, until, origin);
    }

    /// Sends a part of a call to a member of another zone. A timeout is noticed when its deadline passes.
    fn put(
        &mut self,
        from: usize,
        to: usize,
        at: usize,
        ask: Request,
        until: Time,
        origin: CallOrigin,
    ) {
        let silence = RegionEvent::Heard {
            origin: origin.clone(),
            answer: Err(Status::deadline_exceeded("timed out")),
        };
        self.schedule(until, silence);
        let wait = self.delay(from, to);
        let member = 1 + at as u64;
        if !self.is_dark(from, to) {
            self.schedule(self.now + wait, RegionEvent::Arrives { to, member, ask, until, origin });
        }
    }

    /// A call from another zone reaches a member.
    pub(super) fn arrives(
        &mut self,
        to: usize,
        member: u64,
        ask: Request,
        until: Time,
        origin: CallOrigin,
    ) {
        let Some(zone) = self.zones.get(to) else { return };
        if !zone.world.control.is_running(member) {
            return self.answer(to, origin, Err(Status::unavailable("connection refused")));
        }
        // A zone answers calls from other zones itself, and does not forward them.
        match route(&ask, zone.id, true, |_| false) {
            Ok(CallRoute::Here) => self.begin_local(to, member, ask, until, origin),
            other => {
                let text = format!("a forwarded call would be forwarded again: {other:?}");
                self.violated("a call forwarded twice", text);
            }
        }
    }

    /// Sends an answer to the caller.
    pub(super) fn answer(&mut self, from: usize, origin: CallOrigin, answer: CallReply) {
        let to = match &origin {
            CallOrigin::Own { .. } => from,
            CallOrigin::Try { part, .. } => {
                let part = self.parts.get(part).and_then(|part| self.calls.get(&part.call));
                let Some(call) = part else { return };
                call.zone
            }
            CallOrigin::Probe { gate, .. } => gate.zone,
        };
        if self.is_dark(from, to) {
            return;
        }
        let wait = self.delay(from, to);
        self.schedule(self.now + wait, RegionEvent::Heard { origin, answer });
    }

    /// Handles an answer or a timeout. Only the first one for an attempt counts.
    pub(super) fn heard(&mut self, origin: &CallOrigin, answer: CallReply) {
        match origin {
            CallOrigin::Own { part } => self.part_ends(*part, answer),
            CallOrigin::Try { part, nth } => self.try_ends(*part, *nth, answer),
            CallOrigin::Probe { gate, life, nth } => {
                self.probed(*gate, *life, *nth, answer.as_ref().err())
            }
        }
    }

    fn try_ends(&mut self, part: u64, nth: u32, answer: CallReply) {
        let now = self.now;
        let Some(known) = self.parts.get(&part).filter(|part| part.nth == nth) else { return };
        let (Some(tries), Some((key, id)), to) = (known.tries, known.gate, known.to) else {
            return;
        };
        let silent = answer.as_ref().is_err_and(is_unanswered);
        if silent && self.bug == InjectedBug::SharedState {
            let own = self.zones.get_mut(key.zone);
            own.map(|zone| zone.world.rng.next_u64());
        }
        self.prefer(key, to, tries.preferred(!silent));
        if silent
            && tries.may_try_next(now)
            && self.gate(key).is_some_and(|gate| gate.bulkhead.take_retry())
        {
            self.tally.note("calls made again");
            return self.next_try(part);
        }
        let outcome = if silent { CallOutcome::Failed } else { CallOutcome::Answered };
        if let Some(gate) = self.gate(key) {
            gate.parts.remove(&id);
        }
        self.feed_bulkhead(key, BulkheadInput::Ended { call: id, outcome });
        let answer = match answer {
            Err(status) if ApiError::from_status(&status).is_none() => {
                let error = ApiError::new(Reason::ZoneUnreachable, "the zone does not answer");
                Err(error.to_status())
            }
            other => other,
        };
        self.part_ends(part, answer);
    }

    /// A call has waited too long in the queue for a zone.
    pub(super) fn wait_ends(&mut self, part: u64) {
        let known = self.parts.get(&part).filter(|part| part.tries.is_none());
        let Some((key, id)) = known.and_then(|part| part.gate) else { return };
        if let Some(gate) = self.gate(key) {
            gate.parts.remove(&id);
            gate.waiting = gate.waiting.saturating_sub(1);
        }
        self.feed_bulkhead(key, BulkheadInput::Gone { call: id });
        let error = ApiError::new(Reason::ZoneShedding, "timed out in the queue");
        self.part_ends(part, Err(error.to_status()));
    }

    /// Probes a zone that did not answer.
    pub(super) fn probe(&mut self, key: GateKey, life: u64) {
        if self.life_of(key) != life || !self.is_serving(key.zone, key.member) {
            return;
        }
        let until = self.now + PROBE_WITHIN;
        let Some(gate) = self.gate(key) else { return };
        gate.probes += 1;
        let nth = gate.probes;
        let member = self.preferred(key, key.to);
        let ask = Request::ListMembers(v1::ListMembersRequest::default());
        let origin = CallOrigin::Probe { gate: key, life, nth };
        self.put(key.zone, key.to, member, ask, until, origin);
    }

    fn probed(&mut self, key: GateKey, life: u64, nth: u64, error: Option<&Status>) {
        if self.life_of(key) != life {
            return;
        }
        let Some(gate) = self.gate(key).filter(|gate| gate.probes == nth) else { return };
        // Only the first answer or timeout counts.
        gate.probes += 1;
        let silent = error.is_some_and(is_unanswered);
        if silent {
            let next = (self.preferred(key, key.to) + 1) % MEMBERS;
            self.prefer(key, key.to, next);
        }
        let outcome = if silent { CallOutcome::Failed } else { CallOutcome::Answered };
        self.tally.note(if silent { "probes without an answer" } else { "probes answered" });
        self.feed_bulkhead(key, BulkheadInput::Probed { outcome });
    }

    fn part_ends(&mut self, part: u64, answer: CallReply) {
        let Some(part) = self.parts.remove(&part) else { return };
        self.part_heard(part.call, part.at, answer);
    }

    fn part_heard(&mut self, call: u64, at: usize, answer: CallReply) {
        let Some(known) = self.calls.get_mut(&call) else { return };
        if let Some((_, slot)) = known.parts.get_mut(at) {
            *slot = Some(answer);
        }
        if known.parts.iter().any(|(_, slot)| slot.is_none()) {
            return;
        }
        let parts = core::mem::take(&mut known.parts).into_iter();
        let mut parts: Vec<ZoneCall> =
            parts.filter_map(|(zone, answer)| Some((zone, answer?))).collect();
        match &mut known.asking {
            Some(asking) => {
                let step = asking.heard(parts);
                self.continue_call(call, step);
            }
            None => {
                let none = || Err(Status::unavailable("no zone was called"));
                let answer = parts.pop().map_or_else(none, |(_, answer)| answer);
                self.call_ends(call, answer);
            }
        }
    }

    fn call_ends(&mut self, call: u64, answer: CallReply) {
        let Some(call) = self.calls.remove(&call) else { return };
        let Call { kind, zone: from, to, asked, .. } = call;
        self.ended(FinishedCall { kind, from, to, asked, took: self.now.since(asked), answer });
    }

    /// A member's process has ended, with all calls that its gateway had in progress.
    pub(super) fn gateway_died(&mut self, zone: usize, member: u64) {
        if let Some(zone) = self.zones.get_mut(zone) {
            zone.gateways.remove(&member);
        }
        let of_it = |call: &Call| call.zone == zone && call.member == member;
        let calls: Vec<u64> =
            self.calls.iter().filter(|(_, call)| of_it(call)).map(|(id, _)| *id).collect();
        self.parts.retain(|_, part| !calls.contains(&part.call));
        for call in calls {
            self.call_ends(call, Err(Status::unavailable("connection reset")));
        }
    }

    /// Checks the bounds of a bulkhead, with independent counts.
    fn watch_gate(&mut self, key: GateKey) {
        let limits = key.api.limits();
        let Some(gate) = self.gate(key) else { return };
        let (running, waiting, begun, tried) = (gate.running, gate.waiting, gate.begun, gate.tried);
        self.tally.measure("most calls of a gateway to one zone", running as u64);
        self.tally.measure("most calls that wait for a zone", waiting as u64);
        if running > limits.running_max || waiting > limits.waiting_max {
            let detail = format!("{key:?}: {running} running, {waiting} waiting");
            self.violated("more calls than may be", detail);
        }
        // A tenth of the calls may be retried, on top of the initial budget.
        if tried > begun + begun / 10 + u64::from(limits.retries_stored_max) {
            let detail = format!("{key:?}: {begun} calls were tried {tried} times");
            self.violated("storm of retries", detail);
        }
    }

    /// Calls that are still in progress after their deadline.
    pub(super) fn overdue(&self) -> Vec<String> {
        let late = |call: &&Call| call.until < self.now;
        let late = self.calls.values().filter(late);
        late.map(|call| format!("{:?} of zone {} to {:?}", call.kind, call.zone, call.to)).collect()
    }
}

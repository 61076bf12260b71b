//! The queues in front of a member, and the budget of client tokens.

use super::*;
use ashlar_controlplane_core::admission::caller::CallerId;
use ashlar_controlplane_core::admission::queues::{
    CallQueues, CallTicket, PLACE_HELD_MAX, WAITING_MAX,
};
use ashlar_controlplane_core::admission::token_budget::TokenBudget;
use ashlar_controlplane_core::region::remote_calls::CallClass::{self, Attach, Change, Describe};
use ashlar_controlplane_core::state::TOKEN_LIFE_MILLIS;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// A member that answers one call per millisecond, in order.
#[derive(Default)]
struct Server {
    queues: CallQueues,
    millis: u64,
    classes: Vec<CallClass>,
    running: VecDeque<u64>,
    outcomes: BTreeMap<u64, Result<(), Duration>>,
}

impl Server {
    fn call(&mut self, caller: &str, class: CallClass, millis: u64) -> u64 {
        let (number, mut out) = (self.classes.len() as u64, Vec::new());
        self.classes.push(class);
        let deadline = Time::from_millis(self.millis + millis);
        let ticket = CallTicket { caller: CallerId(caller.into()), class, cost: 1, deadline };
        self.queues.enter(Time::from_millis(self.millis), number, ticket, &mut out);
        self.take(out);
        number
    }

    fn take(&mut self, decisions: Vec<(u64, Result<(), Duration>)>) {
        for (number, decision) in decisions {
            match decision {
                Ok(()) => self.running.push_back(number),
                shed => assert_eq!(self.outcomes.insert(number, shed), None),
            }
        }
    }

    /// A millisecond in which a crowd offers ten times the capacity.
    fn flood(&mut self, class: CallClass, callers: usize) {
        for _ in 0..10 {
            self.call(&format!("host/{}", self.classes.len() % callers), class, 5_000);
        }
        self.millis += 1;
        let (number, mut out) =
            (self.running.pop_front().expect("the member is never idle"), Vec::new());
        self.outcomes.insert(number, Ok(()));
        let class = self.classes[usize::try_from(number).unwrap()];
        self.queues.leave(Time::from_millis(self.millis), number, class, &mut out);
        self.take(out);
    }
}

#[test]
fn a_newcomer_and_a_higher_class_pass_a_flood_of_any_number_of_callers() {
    for (callers, caller, class) in
        [(1, "host/new", Describe), (1_500, "host/new", Describe), (1, "host/0", Attach)]
    {
        let mut server = Server::default();
        (0..2_000).for_each(|_| server.flood(Describe, callers));
        let call = server.call(caller, class, 5_000);
        (0..60).for_each(|_| server.flood(Describe, callers));
        assert_eq!(server.outcomes.get(&call), Some(&Ok(())), "{caller} beside {callers}");
        let report = server.queues.report(Describe);
        assert!(report.waiting <= WAITING_MAX && report.shed > 15_000, "{report:?}");
        assert!(server.outcomes.values().any(|shed| *shed == Err(Duration::from_secs(3))));
    }
}

#[test]
fn a_limit_grows_towards_its_latency_target_and_yields_to_a_higher_class() {
    let mut server = Server::default();
    (0..2_000).for_each(|_| server.flood(Change, 10));
    assert!(server.queues.report(Change).limit > 30);
    (0..3).for_each(|_| server.flood(Attach, 10));
    assert_eq!(server.queues.report(Change).limit, 16);
}

#[test]
fn a_call_that_cannot_meet_its_deadline_is_refused_at_once() {
    let mut server = Server::default();
    (0..40).for_each(|_| server.flood(Describe, 1));
    let calls = [50, 5_000].map(|millis| server.call("host/0", Describe, millis));
    assert_eq!(calls.map(|call| server.outcomes.contains_key(&call)), [true, false]);
}

#[test]
fn attaches_of_stuck_volumes_give_up_their_places() {
    let mut server = Server::default();
    let last = (0..17).map(|_| server.call("host/0", Attach, 60_000)).max().unwrap();
    let mut out = Vec::new();
    server.queues.advance(Time::from_millis(0) + PLACE_HELD_MAX, &mut out);
    assert_eq!(out, [(last, Ok(()))]);
}

fn change(token: &str) -> ZoneAction {
    ZoneAction::AcknowledgeSalvage { token: Some(token_use(token, "")), volume: volume_id(1) }
}

fn upgraded() -> ZoneState {
    let mut state = Zone::with_volume().state;
    state.apply(&ZoneCommand { at_millis: 0, action: ZoneAction::RaiseLevel { to: 3.into() } });
    state
}

#[test]
fn a_script_is_slowed_and_others_on_its_host_are_not() {
    let (state, now, action) = (upgraded(), Time::from_millis(0), change("t"));
    let named = |_: u32| "host/script".to_owned();
    let reconnecting = |call: u32| format!("host:{call}");
    for (script, burst) in
        [(named as fn(u32) -> String, 30_000..40_000), (reconnecting, 200_000..250_000)]
    {
        let mut budget = TokenBudget::new(now, state.clock_millis(), &state);
        let mut take = |caller: &str, class| {
            budget.take(now, (&CallerId(caller.into()), class), &action, &state)
        };
        let taken = (0..).find(|call| !take(&script(*call), Change)).unwrap();
        assert!(burst.contains(&taken), "{taken}");
        assert!((0..1_000).all(|_| take("host/other", Change) && take("host/script", Attach)));
    }
}

#[test]
fn a_zone_remembers_more_than_a_million_calls_a_day_and_never_fills_up() {
    let mut state = upgraded();
    let (begun, caller) = (state.clock_millis(), CallerId("host/script".into()));
    let (mut calls, mut budget) = (0, TokenBudget::new(Time::from_millis(0), begun, &state));
    for millis in (0..TOKEN_LIFE_MILLIS).step_by(10_000) {
        let (now, at_millis) = (Time::from_millis(millis), begun + millis);
        if millis % 3_600_000 == 0 {
            // A new leader does not grant a new burst.
            budget = TokenBudget::new(now, at_millis, &state);
        }
        while let action = change(&calls.to_string())
            && budget.take(now, (&caller, Change), &action, &state)
        {
            state.apply(&ZoneCommand { at_millis, action }).answer.unwrap();
            calls += 1;
        }
    }
    assert!((1_036_800..state.tokens_for_volumes_max()).contains(&calls), "{calls}");
    assert!(state.replay(Some(&token_use("0", ""))).unwrap().is_some());
    let late = ZoneCommand { at_millis: begun + 2 * TOKEN_LIFE_MILLIS, action: change("late") };
    assert!(state.apply(&late).changed.len() < 5_000, "tokens expire in steps");
}

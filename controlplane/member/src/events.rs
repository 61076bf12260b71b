//! The zone's events. From feature level 3 they are part of its state; below, each member keeps its own.
//!
//! Every member derives the events of a command when it applies it, so none is lost with a leader. What only the leader
//! observes goes through the log as a command of its own, a few milliseconds later.

mod commands;
mod conditions;
mod record;
mod reverts;

use crate::methods::Reply;
use crate::step::CallStep;
use crate::time::Now;
use crate::view::published::PublishedStates;
use crate::view::records::{recorded_events, reported_host_name, shown_event};
use crate::zone::Zone;
use ashlar_controlplane_core::describe::events::{EventDetector, LeaderView, ZoneEvent};
use ashlar_controlplane_core::liveness::Verdicts;
use ashlar_controlplane_core::state::apply::CommandEffects;
use ashlar_controlplane_core::state::command::{ZoneAction, ZoneCommand};
use ashlar_controlplane_core::state::events::{EVENTS_KEPT, EventRecord};
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;
use ashlar_types::NodeId;
use conditions::KnownConditions;
use record::{event, record};
use std::time::Duration;

/// What the leader keeps to tell news from what is known.
#[derive(Debug, Default)]
pub(crate) struct LeaderEvents {
    /// Made from the recorded events, at the first look.
    known: Option<(EventDetector, KnownConditions)>,
    unproposed: Vec<EventRecord>,
}

fn records_events(zone: &Zone) -> bool {
    zone.state.level() >= ZoneAction::Observe { events: Vec::new() }.level()
}

/// Applies the command of a log entry, and keeps its events.
pub(crate) fn apply_with_events(
    zone: &mut Zone,
    watched: &mut PublishedStates,
    revision: u64,
    command: &ZoneCommand,
) -> CommandEffects {
    let host_of_removed = match &command.action {
        ZoneAction::RemoveNode { node, .. } => reported_host_name(&zone.state, *node),
        _ => None,
    };
    let (mut effects, mut events) = commands::apply(&mut zone.state, command);
    for event in &mut events {
        if event.node > 0 {
            let host = reported_host_name(&zone.state, NodeId(event.node));
            event.host_name = host.or_else(|| host_of_removed.clone()).unwrap_or_default();
        }
        event.revision = revision;
        if event.at_millis == 0 {
            event.at_millis = zone.state.clock_millis();
        }
    }
    if !records_events(zone) {
        watched.note_events(events.iter().map(shown_event));
    } else if !events.is_empty() {
        zone.state.record_events(events, &mut effects.changed);
    }
    effects
}

impl LeaderEvents {
    /// Keeps what the leader has observed.
    pub(crate) fn note_events(
        &mut self,
        zone: &Zone,
        watched: &mut PublishedStates,
        now: Now,
        events: Vec<ZoneEvent>,
    ) {
        self.note_records(zone, watched, now, events.into_iter().map(record).collect());
    }

    fn note_records(
        &mut self,
        zone: &Zone,
        watched: &mut PublishedStates,
        now: Now,
        events: Vec<EventRecord>,
    ) {
        let (at_millis, revision) = (zone.command_millis(now), zone.applied.0);
        let events = events.into_iter().map(|event| EventRecord { at_millis, revision, ..event });
        self.keep_records(zone, watched, events);
    }

    /// Keeps an event for each of these hosts, which were down in an outage that began at `at_millis`.
    pub(crate) fn note_outage(
        &mut self,
        zone: &Zone,
        watched: &mut PublishedStates,
        at_millis: u64,
        hosts: &[String],
    ) {
        let revision = zone.applied.0;
        self.keep_records(
            zone,
            watched,
            hosts.iter().map(|host| {
                let text = format!("{host} was down, and the zone had no leader");
                EventRecord { at_millis, revision, ..event(v1::EventKind::Outage, text) }
            }),
        );
    }

    fn keep_records(
        &mut self,
        zone: &Zone,
        watched: &mut PublishedStates,
        events: impl Iterator<Item = EventRecord>,
    ) {
        if !records_events(zone) {
            return watched.note_events(events.map(|event| shown_event(&event)));
        }
        let unproposed = &mut self.unproposed;
        unproposed.extend(events);
        unproposed.drain(..unproposed.len().saturating_sub(EVENTS_KEPT));
    }

    /// True if there were any.
    pub(crate) fn propose_events(&mut self, zone: &mut Zone, now: Now) -> bool {
        let events = self.unproposed.clone();
        let is_proposed =
            !events.is_empty() && zone.propose(now, ZoneAction::Observe { events }).is_ok();
        if is_proposed {
            self.unproposed.clear();
        }
        is_proposed
    }

    /// Notes what has changed since the last look.
    pub(crate) fn detect_events(
        &mut self,
        zone: &Zone,
        watched: &mut PublishedStates,
        now: Now,
        verdicts: &Verdicts,
    ) {
        let (at_millis, members) = (zone.command_millis(now), zone.member_views());
        let (lead, state) = (zone.leadership(), &zone.state);
        let (detector, conditions) = self.known.get_or_insert_with(|| {
            let (mut detector, mut conditions) =
                (EventDetector::default(), KnownConditions::default());
            for event in state.events(false) {
                detector.resume(
                    event,
                    now.time - Duration::from_millis(at_millis.saturating_sub(event.at_millis)),
                );
                conditions.resume(event);
            }
            (detector, conditions)
        });
        let is_interrupted = lead.interruption.is_on().is_some();
        let look = LeaderView {
            now: now.time,
            member: zone.options.raft.id,
            state,
            seen: &lead.seen,
            verdicts,
            is_interrupted,
        };
        let mut events: Vec<_> = detector.detect(look).into_iter().map(record).collect();
        events.extend(conditions.detect(look, &members));
        self.note_records(zone, watched, now, events);
    }
}

pub(crate) fn list_events(
    zone: &Zone,
    watched: &PublishedStates,
    request: &v1::ListEventsRequest,
) -> Result<CallStep, ApiError> {
    let newest = if request.newest == 0 { usize::MAX } else { request.newest as usize };
    let mut events: Vec<_> =
        watched.unrecorded_events().cloned().chain(recorded_events(zone, newest)).collect();
    events.drain(..events.len().saturating_sub(newest));
    Ok(CallStep::Done(Reply::ListEvents(v1::ListEventsResponse { events, revision: None })))
}

//! The zone's events. From feature level 3 they are part of its state; below, each member keeps its own.
//!
//! Every member derives the events of a command when it applies it, so none is lost with a leader. What only the leader
//! observes goes through the log as a command of its own, a few milliseconds later.

mod commands;
mod conditions;
mod reverts;

use super::leader::leading;
use super::{Member, Now};
use crate::calls::cluster::hosts::reported_host_name;
use ashlar_controlplane_core::describe::events::{EventDetector, LeaderView, ZoneEvent};
use ashlar_controlplane_core::liveness::Verdicts;
use ashlar_controlplane_core::state::apply::CommandEffects;
use ashlar_controlplane_core::state::command::{ZoneAction, ZoneCommand};
use ashlar_controlplane_core::state::events::{EVENTS_KEPT, EventRecord};
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;
use ashlar_types::NodeId;
use conditions::KnownConditions;
use std::time::Duration;

/// What the leader keeps to tell news from what is known.
#[derive(Debug, Default)]
pub(super) struct LeaderEvents {
    /// Made from the recorded events, at the first look.
    known: Option<(EventDetector, KnownConditions)>,
    unproposed: Vec<EventRecord>,
}

fn event(kind: v1::EventKind, text: String) -> EventRecord {
    EventRecord { kind: kind.into(), text, ..Default::default() }
}

fn record(ZoneEvent { kind, node, volume, text }: ZoneEvent) -> EventRecord {
    let (node, volume) =
        (node.map_or(0, |node| node.0), volume.map(|id| id.to_string()).unwrap_or_default());
    EventRecord { kind: kind as i32, node, volume, text, ..Default::default() }
}

pub(super) fn shown(event: &EventRecord) -> v1::Event {
    let EventRecord { at_millis, kind, node, volume, text, revision, host_name, .. } =
        event.clone();
    v1::Event { at_unix_millis: at_millis, kind, node, volume, text, revision, host_name }
}

impl Member {
    fn records_events(&self) -> bool {
        self.state.level() >= ZoneAction::Observe { events: Vec::new() }.level()
    }

    /// Applies the command of a log entry, and keeps its events.
    pub(super) fn apply_with_events(
        &mut self,
        revision: u64,
        command: &ZoneCommand,
    ) -> CommandEffects {
        let host_of_removed = match &command.action {
            ZoneAction::RemoveNode { node, .. } => reported_host_name(&self.state, *node),
            _ => None,
        };
        let (mut effects, mut events) = commands::apply(&mut self.state, command);
        for event in &mut events {
            if event.node > 0 {
                let host = reported_host_name(&self.state, NodeId(event.node));
                event.host_name = host.or_else(|| host_of_removed.clone()).unwrap_or_default();
            }
            event.revision = revision;
            if event.at_millis == 0 {
                event.at_millis = self.state.clock_millis();
            }
        }
        if !self.records_events() {
            self.watched.note_events(events.iter().map(shown));
        } else if !events.is_empty() {
            self.state.record_events(events, &mut effects.changed);
        }
        effects
    }

    /// Keeps what the leader has observed.
    pub(super) fn note_events(&mut self, now: Now, events: Vec<ZoneEvent>) {
        self.note_records(now, events.into_iter().map(record).collect());
    }

    fn note_records(&mut self, now: Now, events: Vec<EventRecord>) {
        let (at_millis, revision) = (self.command_millis(now), self.applied.0);
        let events = events.into_iter().map(|event| EventRecord { at_millis, revision, ..event });
        self.keep_records(events);
    }

    /// Keeps an event for each of these hosts, which were down in an outage that began at `at_millis`.
    pub(super) fn note_outage(&mut self, at_millis: u64, hosts: &[String]) {
        let revision = self.applied.0;
        self.keep_records(hosts.iter().map(|host| {
            let text = format!("{host} was down, and the zone had no leader");
            EventRecord { at_millis, revision, ..event(v1::EventKind::Outage, text) }
        }));
    }

    fn keep_records(&mut self, events: impl Iterator<Item = EventRecord>) {
        if !self.records_events() {
            return self.watched.note_events(events.map(|event| shown(&event)));
        }
        let unproposed = &mut leading(&mut self.lead).events.unproposed;
        unproposed.extend(events);
        unproposed.drain(..unproposed.len().saturating_sub(EVENTS_KEPT));
    }

    /// True if there were any.
    pub(super) fn propose_events(&mut self, now: Now) -> bool {
        let events = leading(&mut self.lead).events.unproposed.clone();
        let is_proposed =
            !events.is_empty() && self.propose(now, ZoneAction::Observe { events }).is_ok();
        if is_proposed {
            leading(&mut self.lead).events.unproposed.clear();
        }
        is_proposed
    }

    /// Notes what has changed since the last look.
    pub(super) fn detect_events(&mut self, now: Now, verdicts: &Verdicts) {
        let (at_millis, members) = (self.command_millis(now), self.member_views());
        let (lead, state) = (leading(&mut self.lead), &self.state);
        let (detector, conditions) = lead.events.known.get_or_insert_with(|| {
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
            member: self.options.raft.id,
            state,
            seen: &lead.seen,
            verdicts,
            is_interrupted,
        };
        let mut events: Vec<_> = detector.detect(look).into_iter().map(record).collect();
        events.extend(conditions.detect(look, &members));
        self.note_records(now, events);
    }

    /// The newest recorded events of both logs, oldest first.
    pub(super) fn recorded_events(&self, newest: usize) -> impl Iterator<Item = v1::Event> {
        let newest = move |is_routine| self.state.events(is_routine).rev().take(newest);
        let mut events: Vec<_> = newest(true).chain(newest(false)).collect();
        events.reverse();
        events.sort_by_key(|event| event.revision);
        events.into_iter().map(shown)
    }

    pub(crate) fn list_events(
        &mut self,
        _now: Now,
        request: &v1::ListEventsRequest,
    ) -> Result<super::CallStep, ApiError> {
        let newest = if request.newest == 0 { usize::MAX } else { request.newest as usize };
        let mut events: Vec<_> =
            self.watched.unrecorded_events().cloned().chain(self.recorded_events(newest)).collect();
        events.drain(..events.len().saturating_sub(newest));
        Ok(super::CallStep::Done(super::Reply::ListEvents(v1::ListEventsResponse {
            events,
            revision: None,
        })))
    }
}

//! The events of a zone that loses a node and gets it back.

use super::*;
use ashlar_controlplane_core::describe::events::{EventDetector, EventKind, LeaderView};

/// The events that the leader reports now.
fn detect(
    zone: &mut Zone,
    told: &mut EventDetector,
    is_interrupted: bool,
) -> Vec<(EventKind, String)> {
    let verdicts = evaluate_nodes(zone.now, &zone.state, &zone.seen);
    let stuck = stuck_chunks(&zone.state, &zone.seen, &verdicts);
    zone.seen.note_stuck(zone.now, &stuck);
    let (now, state, seen, verdicts) = (zone.now, &zone.state, &zone.seen, &verdicts);
    let events = told.detect(LeaderView { now, member: 2, state, seen, verdicts, is_interrupted });
    events.into_iter().map(|event| (event.kind, event.text)).collect()
}

fn kinds(events: &[(EventKind, String)]) -> Vec<EventKind> {
    events.iter().map(|(kind, _)| *kind).collect()
}

#[test]
fn a_lost_node_and_the_writes_that_wait_for_it_are_told_once_and_so_is_their_end() {
    let (mut zone, mut told) = (Zone::with_volume(), EventDetector::default());
    zone.apply(ZoneAction::MarkReady { volumes: [volume_id(1)].into() });
    let events = detect(&mut zone, &mut told, false);
    let leads = String::from("member-2 is now the control plane leader");
    assert_eq!(events, [(EventKind::Leader, leads)]);

    let lost = zone.config(0).primary.node;
    zone.stop(lost.0);
    zone.probe(lost.0, failures::REFUSED);
    let events = detect(&mut zone, &mut told, false);
    assert_eq!(kinds(&events), [EventKind::NodeDead]);
    assert!(events[0].1.starts_with(&format!("{lost} is dead: its ports refuse")), "{events:?}");
    zone.run(2_000);
    let events = detect(&mut zone, &mut told, false);
    assert_eq!(kinds(&events), [EventKind::WritesWait]);
    assert!(events[0].1.starts_with("writes to v are blocked: the primary on"), "{events:?}");
    assert!(detect(&mut zone, &mut told, false).is_empty());

    zone.execute();
    let events = detect(&mut zone, &mut told, false);
    assert_eq!(kinds(&events), [EventKind::WritesResumed, EventKind::ReplicasMissing]);
    zone.beating.insert(lost.0);
    zone.seen.on_connected(zone.now, lost);
    zone.run(900);
    let events = detect(&mut zone, &mut told, false);
    assert_eq!(events, [(EventKind::NodeUp, format!("{lost} is up again"))]);
}

#[test]
fn a_new_leader_tells_what_is_not_well_and_a_large_interruption_has_an_end() {
    let mut zone = Zone::with_volume();
    zone.stop(4);
    zone.probe(4, failures::REFUSED);
    for _new_leader in 0..2 {
        let mut told = EventDetector::default();
        let first = detect(&mut zone, &mut told, false);
        assert_eq!(kinds(&first), [EventKind::Leader, EventKind::NodeDead]);
        let interrupted = detect(&mut zone, &mut told, true);
        assert_eq!(kinds(&interrupted), [EventKind::Interruption]);
        assert!(detect(&mut zone, &mut told, true).is_empty());
        assert_eq!(kinds(&detect(&mut zone, &mut told, false)), [EventKind::InterruptionOver]);
    }
}

//! Who is at fault if a primary reports a secondary.

use super::*;
use ashlar_controlplane_core::place::{ZoneSpace, place_volume};
use ashlar_types::message::cluster::RemovalReason;

#[test]
fn a_primary_that_others_see_fail_too_cannot_accuse_even_if_it_is_not_cut_off() {
    let mut zone = Zone::with_volume();
    let config = zone.config(0);
    let (primary, replica) = (config.primary.node.0, config.secondaries().next().unwrap());
    let third = config.secondaries().nth(1).unwrap().node.0;
    let silent = PathState::Silent { millis: 1_000 };
    // The fourth node still reaches the primary.
    let accused = replica.node.0;
    zone.down.extend([(primary, accused, silent), (accused, primary, silent)]);
    zone.down.push((third, primary, silent));
    zone.run(300);
    let reason = RemovalReason::Silent { millis: 1_000 };
    zone.propose(0, Change::RemoveSecondary { replica, reason });
    let plan = zone.execute();
    assert!(plan.changes.is_empty(), "{plan:?}");
    assert!(plan.refused[0].1.contains("more peers report"), "{plan:?}");
    // No write can be completed as long as both are in sync.
    let reason = RemovalReason::Silent { millis: 2_000 };
    zone.propose(0, Change::RemoveSecondary { replica, reason });
    zone.execute();
    assert_ne!(zone.config(0).primary, config.primary);
    assert!(zone.config(0).is_in_sync(replica) && zone.config(0).is_stale(config.primary));
}

/// Its peers hear it, and blame it only seconds later. Without the secondary it could no longer be replaced.
#[test]
fn a_primary_that_hears_no_peer_is_replaced_although_none_accuses_it() {
    let deaf_to_all = |reason, has_company: bool| {
        let mut zone = Zone::with_volume();
        let config = zone.config(0);
        let (primary, replica) = (config.primary.node.0, config.secondaries().next().unwrap());
        let silent = PathState::Silent { millis: 1_000 };
        zone.down
            .extend((1..=4).filter(|peer| *peer != primary).map(|peer| (primary, peer, silent)));
        if has_company {
            // Another node has the same firewall, and so it reports the secondary too.
            let other =
                (1..=4).find(|node| config.in_sync.iter().all(|r| r.node.0 != *node)).unwrap();
            zone.down
                .extend((1..=4).filter(|peer| *peer != other).map(|peer| (other, peer, silent)));
        }
        zone.run(300);
        zone.propose(0, Change::RemoveSecondary { replica, reason });
        zone.execute();
        (zone.config(0).is_in_sync(replica), zone.config(0).primary == config.primary)
    };
    for has_company in [false, true] {
        let after = |millis| deaf_to_all(RemovalReason::Silent { millis }, has_company);
        assert_eq!([after(1_000), after(2_000)], [(true, true), (true, false)]);
    }
    assert_eq!(deaf_to_all(RemovalReason::Slow { millis: 2_000 }, false), (false, true));
}

#[test]
fn when_each_accuses_the_other_and_nobody_else_knows_the_primary_is_kept() {
    let mut zone = Zone::with_volume();
    let config = zone.config(0);
    let (primary, replica) = (config.primary.node.0, config.secondaries().next().unwrap());
    let silent = PathState::Silent { millis: 1_000 };
    zone.down.extend([(primary, replica.node.0, silent), (replica.node.0, primary, silent)]);
    zone.run(300);
    let reason = RemovalReason::Silent { millis: 1_000 };
    zone.propose(0, Change::RemoveSecondary { replica, reason });
    zone.execute();
    assert!(zone.config(0).is_stale(replica));
}

/// An election would leave two replicas that cannot open a term together.
#[test]
fn a_primary_is_kept_if_only_it_can_serve_with_the_other_secondary() {
    let is_kept = |reaches_other: bool, is_reported_by_other: bool| {
        let mut zone = Zone::of((1..=7).map(record));
        zone.create(None, "v").unwrap();
        let config = zone.config(0);
        let [replica, other] = [0, 1].map(|nth| config.secondaries().nth(nth).unwrap());
        let [primary, accused, other] = [config.primary, replica, other].map(|one| one.node.0);
        let outsiders = (1..=7).filter(|node| ![primary, accused, other].contains(node));
        let lost = outsiders.take(2).chain([accused]).chain((!reaches_other).then_some(other));
        let silent = PathState::Silent { millis: 1_000 };
        zone.down.extend(lost.map(|peer| (primary, peer, silent)));
        let (by, about) = if is_reported_by_other { (other, accused) } else { (accused, other) };
        zone.down.push((by, about, silent));
        zone.run(300);
        let reason = RemovalReason::Silent { millis: 2_000 };
        zone.propose(0, Change::RemoveSecondary { replica, reason });
        zone.execute();
        let after = zone.config(0);
        assert_ne!(after.is_in_sync(replica), after.is_in_sync(config.primary));
        after.primary == config.primary
    };
    assert!(is_kept(true, true) && is_kept(true, false));
    assert!(!is_kept(false, true), "without a secondary it could not serve either");
}

#[test]
fn two_of_five_replicas_cannot_remove_the_other_three() {
    let mut zone = Zone::of((1..=9).map(record));
    let geometry = Geometry::new(64 * MIB, 64 * MIB).unwrap();
    let verdicts = evaluate_nodes(zone.now, &zone.state, &zone.seen);
    let space = ZoneSpace::of(&zone.state, &zone.seen, &verdicts);
    zone.create_at(geometry, place_volume(geometry, 5, space).unwrap());
    let config = zone.config(0);
    let secondaries: Vec<_> = config.secondaries().collect();
    let silent = PathState::Silent { millis: 1_000 };
    for one in [config.primary, secondaries[0]].map(|replica| replica.node.0) {
        for other in secondaries[1..].iter().map(|replica| replica.node.0) {
            zone.down.extend([(one, other, silent), (other, one, silent)]);
        }
    }
    zone.run(300);
    let (replica, reason) = (secondaries[1], RemovalReason::Silent { millis: 1_000 });
    zone.propose(0, Change::RemoveSecondary { replica, reason });
    let plan = zone.execute();
    assert!(plan.refused[0].1.contains("more peers report"), "{plan:?}");
}

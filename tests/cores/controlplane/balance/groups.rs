//! Groups that share nodes.

use super::*;
use ashlar_controlplane_core::state::group::GroupRecord;

fn set(zone: &mut Zone, name: &str, shares_nodes: bool) -> bool {
    let volumes = vec![volume_id(1).to_string()];
    let group = GroupRecord { name: name.into(), shares_nodes, volumes };
    zone.apply(ZoneAction::SetGroup { token: None, group }).answer.is_ok()
}

fn holders(zone: &Zone) -> Vec<u32> {
    (1..=6).filter(|node| zone.state.replicas_on(NodeId(*node)) > 0).collect()
}

/// `settle` checks that no chunk loses a replica or a rack.
#[test]
fn a_group_gathers_on_three_nodes_stays_against_balance_and_follows_a_drain() {
    for racks in [["x", "y", "z"], [""; 3]] {
        let mut zone = Zone::of((1..=6).map(|node| in_rack(node, racks[node as usize % 3])));
        fill(&mut zone, 40, CHUNK, None);
        assert!(set(&mut zone, "db", false) && !set(&mut zone, "other", false));
        assert_eq!(settle(&mut zone), 0);
        set(&mut zone, "db", true);
        assert_eq!((settle(&mut zone), holders(&zone).len()), (60, 3));
        let home = holders(&zone);
        assert!(shares(&zone).is_empty(), "no moves are announced that never come");
        mark(&mut zone, home[1], false).unwrap();
        // A drain takes any rack while the best node is busy, and racks are set apart afterwards.
        for _ in 0..300 {
            round(&mut zone);
        }
        settle(&mut zone);
        assert_eq!(racks_of(&zone), [3; 40]);
        assert!(
            holders(&zone).len() == 3 && !holders(&zone).contains(&home[1]),
            "{:?}",
            holders(&zone)
        );
    }
}

#[test]
fn a_group_that_does_not_fit_leaves_room_and_comes_to_rest() {
    let mut zone = Zone::of((1..=6).map(record));
    fill(&mut zone, 40, 4 * CHUNK, None);
    assert!(!set(&mut zone, "shop.db", true), "its volumes are not in that project");
    set(&mut zone, "db", true);
    settle(&mut zone);
    assert_eq!(zone.state.replicas_on(zone.config(0).primary.node), 25);
}

//! Primaries that follow the host of their client.

use super::*;
use ashlar_controlplane_core::plan::locality::primaries_max;

fn spread(chunks: usize) -> Vec<Holders> {
    (0..chunks).map(|at| [[1, 2, 3], [2, 3, 1], [3, 1, 2]][at % 3]).collect()
}

impl SpreadingZone {
    /// Returns the number of hand-overs.
    fn turns(&mut self, count: usize) -> usize {
        (0..count).map(|_| self.turn().len()).sum()
    }
}

#[test]
fn primaries_follow_after_a_minute_stay_and_are_spread_again_when_the_client_has_left() {
    let mut play = SpreadingZone::of(3, &spread(30));
    play.zone.attach_beside(2, false);
    assert_eq!(play.turns(59), 0);
    assert_eq!((play.turns(100), play.leads()), (20, vec![0, 30, 0]));
    assert_eq!(play.spreading.local_primaries(NodeId(2)), 30);
    assert!(play.zone.state.configs().all(ChunkConfig::is_whole));
    play.zone.attach_beside(3, false);
    play.turns(62);
    assert_eq!(play.leads(), [0, 0, 30]);
    play.zone.attach("elsewhere", true).unwrap();
    play.turns(100);
    assert!(play.difference() <= 3, "{:?}", play.leads());
}

#[test]
fn the_other_nodes_are_balanced_beside_one_with_many_local_primaries() {
    let mut play = SpreadingZone::of(3, &spread(120));
    play.zone.attach_beside(1, false);
    play.turns(65);
    create(&mut play.zone, &[[2, 1, 3]; 30]);
    play.turns(40);
    assert_eq!(play.leads(), [120, 16, 14]);
}

#[test]
fn a_node_takes_a_bounded_number_and_sheds_what_is_far_beyond_it() {
    let most = primaries_max(400);
    let mut play = SpreadingZone::of(3, &spread(1_200));
    play.zone.attach_beside(1, false);
    play.zone.run(60_000);
    play.turns(15);
    assert_eq!((play.turns(35), play.leads()[0]), (0, most));

    let mut play =
        SpreadingZone::of(3, &[vec![[1, 2, 3]; 1_010], [[2, 1, 3], [3, 1, 2]].repeat(95)].concat());
    play.zone.attach_beside(1, false);
    play.turns(70);
    assert!((most..=most + most / 4).contains(&play.leads()[0]), "{:?}", play.leads());
}

#[test]
fn a_slow_node_gives_its_local_primaries_up_and_gets_none() {
    let mut play = SpreadingZone::of(3, &spread(30));
    play.zone.attach_beside(2, false);
    play.turns(62);
    play.zone.seen.note_slow(play.zone.now, &[NodeId(2)]);
    assert_eq!((play.turns(100), play.leads()), (30, vec![15, 0, 15]));
}

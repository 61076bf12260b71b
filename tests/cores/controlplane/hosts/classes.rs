//! Classes of drives: each has its own space, and volumes move between them.

use super::*;
use ashlar_controlplane_core::place::place_growth;
use ashlar_controlplane_core::plan::copies::check_room;
use ashlar_controlplane_core::plan::moves::classes_without_room;

fn set_class(zone: &mut Zone, volume: u128, class: &str) {
    let change = VolumeChange { class: Some(class.into()), ..Default::default() };
    zone.apply(ZoneAction::ModifyVolume { token: None, volume: volume_id(volume), change })
        .answer
        .unwrap();
}

/// The first three nodes are `nvme` and have the volume. The others are `hdd`.
fn with_classes(hosts: &str, chunks: u64) -> Zone {
    let mut zone = with_chunks(hosts, chunks);
    for (node, host) in (1..).zip(hosts.chars()) {
        label(&mut zone, node, host, if node <= 3 { "nvme" } else { "hdd" });
    }
    set_class(&mut zone, 1, "nvme");
    zone
}

#[test]
fn a_volume_moves_to_its_class_on_the_same_hosts_or_others() {
    for hosts in ["abcabc", "abcbcd", "abcdef"] {
        let mut zone = with_classes(hosts, 3);
        set_class(&mut zone, 1, "hdd");
        assert_eq!(zone.state.off_class_count(volume_id(1)), 3);
        settle(&mut zone);
        assert!(zone.state.configs().all(|config| nodes(&config.in_sync) == [4, 5, 6]), "{hosts}");
        assert!(zone.state.off_class().is_empty());
        zone.apply(ZoneAction::DeleteVolume { token: None, volume: volume_id(1), force: false });
        assert_eq!(zone.state.classed_volumes().count(), 0);
    }
}

#[test]
fn nothing_counts_on_the_space_of_another_class() {
    let mut zone = with_classes("abcdefg", 16);
    assert!(
        place_growth(zone.state.volume(volume_id(1)).unwrap(), chunks(17), space(&zone)).is_err()
    );
    assert!(check_together(NodeId(1), &[], &zone.state, space(&zone)).is_err());
    let headroom = [1, 4].map(|node| space(&zone).without_headroom(50).headroom_on(NodeId(node)));
    assert_eq!(headroom, [0, 256 * MIB]);
    let survival = |class| {
        space(&zone)
            .sketch_of_class(&verdicts(&zone), class)
            .what_if(&LossCases::AnyNodes(1), 0)
            .survival
    };
    assert_eq!(["", "nvme", "hdd"].map(survival), [Survival::No, Survival::No, Survival::Yes]);
    lose(&mut zone, 3);
    zone.propose(0, Change::SeekLearner);
    assert_eq!(zone.execute().refused.len(), 1);
}

#[test]
fn a_move_needs_room_beside_those_before_it_and_says_when_it_stalls() {
    let mut zone = with_classes("abcabc", 6);
    fill(&mut zone, 6, CHUNK, Some(&[1, 2, 3]));
    fill(&mut zone, 6, CHUNK, Some(&[4, 5, 6]));
    let fits = |zone: &Zone| {
        check_room(volume_id(2), (3, "hdd"), (&zone.state, &zone.seen), space(zone)).is_ok()
    };
    assert!(fits(&zone));
    set_class(&mut zone, 1, "hdd");
    assert!(!fits(&zone));
    fill(&mut zone, 10, CHUNK, Some(&[4, 5, 6]));
    assert_eq!(classes_without_room(&zone.state, &zone.seen, &verdicts(&zone)), ["hdd"].into());
}

#[test]
fn a_full_class_reserves_no_space_of_another() {
    let mut zone = with_classes("abcdef", 16);
    fill(&mut zone, 15, CHUNK, Some(&[4, 5, 6]));
    set_class(&mut zone, 2, "hdd");
    for (index, node) in (0..8).flat_map(|index| [(index, 2), (index, 3)]) {
        zone.change(index, removal(&zone.config(index), node)).unwrap();
    }
    let is_reserved =
        |zone: &Zone| [1, 2].map(|volume| space(zone).is_reserved_for(volume_id(volume), CHUNK));
    assert_eq!(is_reserved(&zone), [true, false]);
    set_class(&mut zone, 1, "");
    assert_eq!(is_reserved(&zone), [true, true]);
}

#[test]
fn a_host_label_waits_although_the_class_changes_with_it() {
    let mut zone = with_classes("abcabc", 1);
    label(&mut zone, 1, 'a', "mistyped");
    label(&mut zone, 1, 'b', "nvme");
    assert_eq!(zone.state.labels(NodeId(1)).host, "a");
}

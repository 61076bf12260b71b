//! Members that have crashed on an entry agree on whether it counts.

use super::*;
use crate::poison::entries::HeldEntries;
use ashlar_controlplane_core::state::crashes::{CrashRecord, poison};
use ashlar_env::crash::CrashNote;
use ashlar_types::level::FeatureLevel;
use ashlar_zone_raft::CommittedEntry;

impl World {
    /// Gives each member its notes, as a start does, and tells the others.
    fn recall(&mut self, notes: &[Vec<String>; 3]) {
        for (peer, notes) in (1..).zip(notes) {
            self.hosts
                .get_mut(&peer)
                .unwrap()
                .member
                .as_mut()
                .unwrap()
                .recall_crashes(notes.clone());
        }
        for (peer, notes) in (1..).zip(notes) {
            for id in (1..=3).filter(|id| *id != peer) {
                self.feed(id, MemberInput::PeerCrashed { peer, notes: notes.clone() });
            }
        }
    }
}

/// A letter for each crash of a member on the entry that creates a volume: `n` if the entry was new, `r` in a replay,
/// `o` with another build. Returns whether each has the volume afterwards; `None` if it is halted.
fn after(seed: u64, crashes: [&str; 3]) -> [Option<bool>; 3] {
    let mut world = World::new(seed);
    world.settle();
    let create =
        v1::CreateVolumeRequest { name: "bad".into(), size_bytes: MIB, ..Default::default() };
    let leader = world.serving().unwrap();
    world.deliver();
    let entry = world.status(leader).last + 1;
    world.call(leader, Request::CreateVolume(create), 5_000);
    // The followers store it, and nobody learns that it is committed.
    world.deaf.push(leader);
    world.deliver();
    world.deaf.clear();
    let line = |(at, kind)| {
        format!(
            "1 {at} {} {entry} {} call/CreateVolume/1 me",
            if kind == 'o' { "old".into() } else { v1::Build::current().word() },
            kind != 'r'
        )
    };
    let notes = crashes.map(|kinds| kinds.char_indices().map(line).collect());
    for ticks in [world.rng.below(40), world.rng.below(100), 800] {
        (1..=3).for_each(|id| world.crash(id));
        (1..=3).for_each(|id| world.start(id));
        world.recall(&notes);
        world.loss_percent = if ticks < 800 { 20 } else { 0 };
        (0..ticks).for_each(|_| world.tick());
    }
    [1, 2, 3].map(|id| {
        let member = world.hosts[&id].member.as_ref().unwrap();
        assert_eq!(member.members().poison.halted.is_empty(), member.applied_index() > entry);
        (member.applied_index() > entry).then(|| member.state().find_volume("bad").is_some())
    })
}

#[test]
fn an_entry_is_skipped_only_if_no_member_can_have_applied_it() {
    for seed in 0..4 {
        assert_eq!(after(seed, ["n", "n", "o"]), [Some(false); 3]);
        assert_eq!(after(seed, ["n", "n", ""]), [Some(true); 3]);
        assert_eq!(after(seed, ["r", "r", "r"]), [Some(true); 3]);
        assert_eq!(after(seed, ["nr", "oo", ""]), [None, Some(true), Some(true)]);
    }
}

#[test]
fn two_related_crashes_make_poison() {
    let found = |crashes: &[(u64, &str)]| {
        let crash = |&(minutes, culprit): &(u64, &str)| CrashRecord {
            at_millis: minutes * 60_000,
            culprit: culprit.into(),
            caller: "me".into(),
            ..Default::default()
        };
        Vec::from_iter(poison(Vec::from_iter(crashes.iter().map(crash)).iter())).join(" ")
    };
    assert_eq!(found(&[(0, "one"), (1, "two"), (61, "one")]), "");
    assert_eq!(found(&[(9, "call/Get/1"), (0, "call/Get/1")]), "call/Get/1");
    assert_eq!(found(&[(0, "call/Get/1"), (1, "call/Set/2"), (2, "call/Get/3")]), "caller/Get/me");
}

#[test]
fn a_rescue_keeps_what_a_second_try_may_have_applied() {
    let left_out = |level, crashes| {
        let entry = |index| CommittedEntry { index, term: 1, data: Vec::new().into() };
        let line = format!("1 0 {} 2 true call/CreateVolume/1 me", v1::Build::current().word());
        let notes = CrashNote::parse_all(&vec![line; crashes]);
        HeldEntries::poison_among((1..=3).map(entry).collect(), &notes, FeatureLevel(level))
    };
    assert_eq!(left_out(3, 1), [0_u64; 0]);
    assert_eq!(left_out(3, 2), [2]);
    assert_eq!(left_out(4, 1), [2, 3]);
}

//! A separate thread serves Raft, and the member collects its output at its own pace.

use super::*;

impl World {
    /// Handles an input as the Raft thread does. What remains is for the member, which may be busy.
    pub(super) fn serve(&mut self, id: u64, input: MemberInput) -> Option<MemberInput> {
        let raft = self.hosts.get(&id)?.member.as_ref()?.shared_raft();
        let now = self.now().time;
        let (served, comes) = match input {
            MemberInput::Raft { peer, bytes } => {
                let served = raft.serve([RaftInput::Message { peer, bytes, came: now }], false);
                (served, served == RaftOutput::News && self.rng.chance(2, 3))
            }
            MemberInput::Tick => (raft.serve([], true), self.rng.chance(4, 5)),
            other => return Some(other),
        };
        self.collect(id);
        assert_ne!(served, RaftOutput::Stop);
        // A tick that comes early does no harm.
        comes.then_some(MemberInput::Tick)
    }

    /// Puts on the wire what that thread has sent.
    pub(super) fn collect(&mut self, id: u64) {
        let Some(host) = self.hosts.get(&id) else { return };
        let sent = std::mem::take(&mut *host.sent.lock().unwrap());
        sent.into_iter().for_each(|(to, bytes)| self.take(id, MemberOutput::Raft { to, bytes }));
    }

    /// Raft is served everywhere, and one member does nothing.
    fn tick_without(&mut self, busy: u64) {
        self.millis += TICK_MILLIS;
        for id in 1..=3 {
            let Some(member) = &self.hosts[&id].member else { continue };
            member.shared_raft().serve([], true);
            self.collect(id);
            if id != busy {
                self.feed(id, MemberInput::Tick);
            }
        }
        while let Some((peer, to, bytes)) = self.wire.pop_front() {
            let Some(member) = &self.hosts[&to].member else { continue };
            let now = self.now().time;
            member.shared_raft().serve([RaftInput::Message { peer, bytes, came: now }], false);
            self.collect(to);
        }
    }
}

fn apart(seed: u64) -> World {
    set_apart(World::new(seed))
}

fn set_apart(mut world: World) -> World {
    world.apart = true;
    (1..=3).for_each(|id| world.crash(id));
    (1..=3).for_each(|id| world.start(id));
    world.settle();
    world
}

#[test]
fn a_leader_leads_on_while_its_member_is_busy_and_not_for_ever() {
    let mut world = apart(50);
    world.create("v").unwrap();
    let leader = world.serving().unwrap();
    let term = world.status(leader).term;
    // Five seconds, ten times as long as an election takes.
    for _ in 0..100 {
        world.tick_without(leader);
    }
    assert_eq!((world.status(leader).is_leader, world.status(leader).term), (true, term));
    world.create("w").unwrap();
    for _ in 0..300 {
        world.tick_without(leader);
    }
    assert!(!world.status(leader).is_leader, "it would lead without making decisions");
    world.create("x").unwrap();
}

#[test]
fn what_is_sent_while_raft_waits_for_the_disk_follows_the_role() {
    let mut world = apart(54);
    let receivers = |world: &World, id: u64| {
        let keep_alives = world.hosts[&id].member.as_ref().unwrap().shared_raft().keep_alives();
        let sent = Mutex::new(BTreeSet::new());
        for _ in 0..3 {
            keep_alives.send_if_due(|to, _| {
                sent.lock().unwrap().insert(to);
            });
        }
        sent.into_inner().unwrap()
    };
    let leader = world.serving().unwrap();
    let [one, other] = [1 + leader % 3, 1 + (leader + 1) % 3];
    assert_eq!(receivers(&world, leader), [one, other].into());
    assert_eq!(receivers(&world, one), [leader].into());
    world.crash(leader);
    world.crash(other);
    (0..40).for_each(|_| world.tick_without(leader));
    assert_eq!(receivers(&world, one), [].into(), "it has given that leader up");
}

#[test]
fn a_follower_whose_member_stands_still_helps_to_elect_another_leader() {
    let mut world = apart(52);
    world.create("v").unwrap();
    let leader = world.serving().unwrap();
    let [still, next] = [1 + leader % 3, 1 + (leader + 1) % 3];
    for _ in 0..300 {
        world.tick_without(still);
    }
    assert!(world.status(leader).is_leader);
    world.crash(leader);
    for _ in 0..200 {
        world.tick_without(still);
    }
    assert!(world.status(next).is_leader, "two of three members are enough");
}

#[test]
fn a_replaced_leader_that_has_not_heard_of_it_does_not_call_its_state_new() {
    // At this level the next leader records no event, whose time would show that the state is new.
    let mut world = set_apart(World::at_lowest_level(53));
    world.create("v").unwrap();
    world.settle();
    let old = world.serving().unwrap();
    let raft = world.hosts[&old].member.as_ref().unwrap().shared_raft();
    assert!(raft.hand_over());
    for _ in 0..100 {
        world.tick_without(old);
    }
    assert!(!world.status(old).is_leader);
    let consistency = v1::Consistency::Stale.into();
    let volume = "v".into();
    let get = v1::GetVolumeRequest { volume, consistency, ..Default::default() };
    let call = world.call(old, Request::GetVolume(get), 1_000);
    let Some(Ok(Reply::GetVolume(reply))) = world.answers.remove(&call) else { panic!() };
    let behind = reply.revision.unwrap().behind_millis.unwrap();
    assert!(behind >= 4_000, "{behind} ms, and another one has led for 5 s");
    assert_eq!(
        raft.confirm_leadership(),
        None,
        "the others would refuse the question with a warning"
    );
}

#[test]
fn answers_that_have_waited_for_a_leader_do_not_tell_it_that_it_still_leads() {
    let mut world = apart(55);
    let leader = world.serving().unwrap();
    let raft = world.hosts[&leader].member.as_ref().unwrap().shared_raft();
    let (peer, came) = (1 + leader % 3, world.now().time);
    let keep_alives = world.hosts[&peer].member.as_ref().unwrap().shared_raft().keep_alives();
    world.millis += 5_000;
    for _ in 0..3 {
        keep_alives.send_if_due(|_, message| {
            raft.serve([RaftInput::Message { peer, bytes: message.into_bytes(), came }], false);
        });
    }
    assert!(raft.voters_heard().contains(&(peer, Some(came))));
}

#[test]
fn a_member_proposes_nothing_in_a_term_that_it_has_not_heard_of() {
    let mut world = apart(51);
    world.create("v").unwrap();
    let before = world.serving().unwrap();
    world.crash(before);
    let [next, other] = [1 + before % 3, 1 + (before + 1) % 3];
    let raft = |world: &World, id: u64| world.hosts[&id].member.as_ref().unwrap().shared_raft();
    // Its Raft thread makes it the leader while the member itself is busy. The other member forgets the former leader,
    // then stalls.
    for tick in 0..100 {
        world.millis += TICK_MILLIS;
        let now = world.now().time;
        raft(&world, next).serve([], true);
        raft(&world, other).serve([], tick < 10);
        world.collect(next);
        while let Some((peer, to, bytes)) = world.wire.pop_front() {
            if [next, other].contains(&to) {
                raft(&world, to).serve([RaftInput::Message { peer, bytes, came: now }], false);
                world.collect(to);
            }
        }
        if world.status(next).is_leader {
            break;
        }
    }
    assert!(world.status(next).is_leader);
    let refused = raft(&world, next).propose(b"decided as a follower".to_vec());
    assert_eq!(refused, Err(ashlar_zone_raft::ProposeError::NotLeader));
    world.create("w").unwrap();
}

#[test]
fn a_leader_that_is_told_to_end_hands_the_lead_over_before_it_writes_a_large_state() {
    let mut world = apart(54);
    (0..20).for_each(|number| drop(world.create(&format!("v{number}")).unwrap()));
    // The others are fully caught up.
    (0..20).for_each(|_| world.tick());
    let leader = world.serving().unwrap();
    let member = world.hosts.get_mut(&leader).unwrap().member.as_mut().unwrap();
    assert!(
        !member.storage().is_stored() && member.storage().changes() > 0,
        "there is nothing to write"
    );
    member.close().unwrap();
    // Its process is gone before Raft's next tick.
    world.collect(leader);
    world.crash(leader);
    // Half of the time after which the others would elect one.
    for _ in 0..5 {
        world.tick_without(leader);
    }
    assert!(
        (1..=3).any(|id| id != leader && world.status(id).is_leader),
        "no other member took over"
    );
}

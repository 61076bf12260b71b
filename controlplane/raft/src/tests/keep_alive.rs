//! Members that are blocked on their disks and send only keep-alives.

use super::*;

impl Group {
    fn driver(&mut self, id: u64) -> &mut Driver {
        self.members.get_mut(&id).unwrap().driver.as_mut().unwrap()
    }

    /// Stalls these members for ten election timeouts, with or without keep-alives, then resumes them.
    fn stall(&mut self, ids: &[u64], keeps_alive: bool, check: impl Fn(&mut Self)) {
        let take = |id: &u64| (*id, self.members.get_mut(id).unwrap().driver.take().unwrap());
        let stalled: Vec<(u64, Driver)> = ids.iter().map(take).collect();
        for _ in 0..100 {
            for (id, driver) in stalled.iter().filter(|_| keeps_alive) {
                let sent = driver.keep_alives().into_iter();
                self.wire.extend(sent.map(|(to, message)| (*id, to, message.into_bytes())));
            }
            self.tick();
        }
        check(self);
        for (id, driver) in stalled {
            self.members.get_mut(&id).unwrap().driver = Some(driver);
        }
    }
}

/// A group with a leader; also returns the leader and the followers.
fn led(seed: u64) -> (Group, u64, Vec<u64>) {
    let mut group = Group::new(seed);
    group.commit();
    let leader = group.leader().unwrap();
    (group, leader, (1..=3).filter(|id| *id != leader).collect())
}

#[test]
fn keep_alives_of_either_side_keep_the_leader_in_office() {
    for (of_leader, keeps_alive) in [(true, true), (true, false), (false, true), (false, false)] {
        let (mut group, leader, followers) = led(1);
        let term = group.driver(leader).term();
        group.stall(&if of_leader { vec![leader] } else { followers }, keeps_alive, |_| ());
        group.commit();
        let stays = group.driver(leader).term() == term;
        assert_eq!(stays, keeps_alive, "of the leader: {of_leader}");
    }
}

#[test]
fn keep_alives_commit_nothing_and_confirm_no_read() {
    let (mut group, leader, followers) = led(2);
    group.driver(leader).propose(b"on one disk".to_vec()).unwrap();
    group.driver(leader).confirm_leadership();
    let applied = group.members[&leader].applied;
    group.stall(&followers, true, |group| {
        assert_eq!(group.leader(), Some(leader));
        let member = &group.members[&leader];
        assert_eq!((member.applied, member.confirmed), (applied, None));
    });
}

/// Its leader may have been replaced meanwhile.
#[test]
fn keep_alives_do_not_tell_a_follower_that_its_state_is_new() {
    let (mut group, leader, followers) = led(3);
    assert!(group.driver(followers[0]).told_committed() > 0);
    group.stall(&[leader], true, |group| {
        assert_eq!(group.driver(followers[0]).told_committed(), 0);
    });
}

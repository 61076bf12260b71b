//! The feature level is raised only when no process would be left behind, and then shuts earlier releases out.

use super::*;

fn finalize(force: bool) -> Request {
    Request::FinalizeUpgrade(v1::FinalizeUpgradeRequest { force, ..Default::default() })
}

fn level(world: &World, member: u64) -> FeatureLevel {
    world.hosts[&member].member.as_ref().unwrap().state().level()
}

fn others_run(world: &mut World, build: &v1::Build) {
    let leader = world.serving().unwrap();
    for peer in 1..=3 {
        world.feed(leader, MemberInput::PeerRuns { peer, build: build.clone(), is_foreign: false });
    }
}

/// Node 4 registers as an earlier release does.
fn roll_node_back(world: &mut World, session: u64) {
    let (session, details) = (SessionKey(session), (&v1::Registration::default()).into());
    let opened = MemberInput::NodeIntroduced { session, registration: registration(4), details };
    world.dies(NodeId(4));
    world.feed(world.serving().unwrap(), opened);
}

fn was_refused(world: &World, session: u64) -> bool {
    let closed = format!("CloseNode {{ session: SessionKey({session})");
    world.trace.iter().any(|line| line.contains(&closed) && line.contains("UnsupportedVersion"))
}

#[test]
fn a_new_zone_starts_at_the_highest_level_and_keeps_it_in_its_store_and_snapshots() {
    let mut world = World::new(91);
    world.settle();
    let member = world.hosts.get_mut(&1).unwrap().member.as_mut().unwrap();
    let copy = ZoneState::from_snapshot(member.zone(), &member.state().to_snapshot()).unwrap();
    member.close().unwrap();
    world.crash(1);
    world.start(1);
    assert_eq!([copy.level(), level(&world, 1)], [FeatureLevel::HIGHEST; 2]);
}

#[test]
fn finalize_names_what_is_old_or_down_and_force_skips_only_what_is_down() {
    let mut world = World::at_lowest_level(92);
    let refusal = |world: &mut World, force| world.ask(&finalize(force)).unwrap_err().message;
    others_run(&mut world, &v1::Build::reported(None));
    let other = 1 + world.serving().unwrap() % 3;
    assert!(refusal(&mut world, true).contains(&format!("member-{other} runs an earlier release")));
    others_run(&mut world, &v1::Build::current());
    roll_node_back(&mut world, 9_000);
    assert!(refusal(&mut world, true).contains("node-4 runs an earlier release"));
    world.feed(world.serving().unwrap(), MemberInput::NodeClosed { session: SessionKey(9_000) });
    assert!(refusal(&mut world, false).contains("node-4 does not answer"));
    assert_eq!(level(&world, other), FeatureLevel::LOWEST);
    world.ask(&finalize(true)).unwrap();
    roll_node_back(&mut world, 9_001);
    assert!(was_refused(&world, 9_001));
}

#[test]
fn a_node_that_is_rolled_back_while_the_level_is_committed_loses_its_stream() {
    let mut world = World::at_lowest_level(93);
    others_run(&mut world, &v1::Build::current());
    world.call(world.serving().unwrap(), finalize(false), 5_000);
    roll_node_back(&mut world, 9_000);
    assert!(!was_refused(&world, 9_000));
    world.until("it is refused", |world| was_refused(world, 9_000));
}

#[test]
fn a_removal_at_the_lowest_level_names_the_member_that_may_not_read_it() {
    let mut world = World::at_lowest_level(94);
    let other = 1 + world.serving().unwrap() % 3;
    world.crash(other);
    world.dies(NodeId(4));
    let removal = Request::RemoveNode(v1::RemoveNodeRequest { node: 4, ..Default::default() });
    let named = format!("member-{other} does not answer");
    world.until("it is named", |world| world.ask(&removal).unwrap_err().message.contains(&named));
}

#[test]
fn fingerprints_and_rewraps_wait_for_level_4_and_a_rewrap_needs_its_proof() {
    let [old, new] = [[1; 32], [2; 32]].map(|proof| ashlar_proto::master_key::fingerprint(&proof));
    for level in [3, 4] {
        let mut world = World::new(77);
        for host in world.hosts.values_mut() {
            host.member.as_mut().unwrap().set_initial_level(FeatureLevel(level));
        }
        world.settle();
        let created = ask!(
            world,
            CreateVolume { name: "v", size_bytes: MIB, encryption_key: "a", master_key: &old }
        );
        assert_eq!(created.unwrap().volume.unwrap().master_key == old, level == 4);
        for (proof, is_right) in [(2, false), (1, true)] {
            let change = v1::KeyRewrap { from: "a".into(), to: "b".into(), proof: vec![proof; 32] };
            let answer = ask!(
                world,
                RewrapVolumeKey { volume: "v", encryption_key: change, master_key: &new }
            );
            assert_eq!(answer.is_ok(), is_right && level == 4, "{answer:?}");
        }
    }
}

#[test]
fn labels_classes_and_larger_chunks_wait_for_level_4() {
    let mut world = World::at_lowest_level(97);
    let chunk_mib = |world: &mut World, class: &str, mib: u64, copies| {
        let create = v1::CreateVolumeRequest {
            size_bytes: mib << 20,
            drive_class: class.into(),
            copies,
            dry_run: true,
            ..Default::default()
        };
        let Reply::CreateVolume(made) =
            world.ask(&Request::CreateVolume(create)).map_err(|error| error.reason)?
        else {
            panic!()
        };
        Ok(made.volume.unwrap().geometry.unwrap().chunk_bytes >> 20)
    };
    let remedy = |world: &mut World| {
        let Ok(Reply::GetStatus(status)) = world.ask(&Request::GetStatus(Default::default()))
        else {
            panic!()
        };
        health::evaluate(&status, 0)
            .checks
            .into_iter()
            .find(|check| check.code == "ZONE_HOSTS")
            .unwrap()
            .remedy
    };
    assert_eq!(chunk_mib(&mut world, "", 5_120, 3), Ok(64));
    assert_eq!(chunk_mib(&mut world, "hdd", 1, 1), Err(Reason::UnsupportedVersion));
    let details = (&v1::Registration { host: "h".into(), ..(&registration(4)).into() }).into();
    world.dies(NodeId(4));
    world.feed(
        world.serving().unwrap(),
        MemberInput::NodeIntroduced {
            session: SessionKey(9_000),
            registration: registration(4),
            details,
        },
    );
    assert!(remedy(&mut world).contains("upgrade finalize"));
    others_run(&mut world, &v1::Build::current());
    world.ask(&finalize(true)).unwrap();
    world.until("the label is committed", |world| remedy(world).is_empty());
    assert_eq!(chunk_mib(&mut world, "", 5_120, 3), Ok(128));
    assert_eq!(chunk_mib(&mut world, "hdd", 1, 1), Err(Reason::InvalidParameter));
}

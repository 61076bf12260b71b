//! Two of three members are lost for good, and the zone goes on with the third one.

use super::*;

impl World {
    fn rescue(&self, left: u64, lost: &[u64], dry_run: bool) -> Result<RescueResult, RescueError> {
        let (options, disks) = self.opened(left, StartMode::Again);
        let lost = lost.iter().copied().collect();
        let (by, at_millis) = ("an operator".to_owned(), self.millis);
        let request = RescueRequest { lost, by, at_millis, ..RescueRequest::default() };
        rescue(&options, disks, &request, dry_run)
    }

    fn state(&self, id: u64) -> &ZoneState {
        self.hosts[&id].member.as_ref().unwrap().state()
    }

    /// Rescues the zone with a member that has missed the changes made by `behind`.
    pub(super) fn rescue_without(&mut self, behind: impl FnOnce(&mut Self)) {
        let left = self.lose_majority(behind);
        self.rescue(left, &others(left), false).unwrap();
        self.start(left);
        self.until("all is settled", |world| {
            world.serving() == Some(left) && world.state(left).unsettled().len() == 0
        });
    }

    /// Loses all members but one, which has received none of the changes made by `behind`.
    fn lose_majority(&mut self, behind: impl FnOnce(&mut Self)) -> u64 {
        let leader = self.serving().unwrap();
        let left = (1..=3).find(|id| *id != leader).unwrap();
        self.deaf.push(left);
        behind(self);
        (1..=3).for_each(|id| self.crash(id));
        self.deaf.clear();
        left
    }
}

fn others(left: u64) -> Vec<u64> {
    (1..=3).filter(|id| *id != left).collect()
}

#[test]
fn a_zone_goes_on_with_a_member_that_had_missed_an_attachment() {
    let mut world = World::new(71);
    world.settle();
    world.create("v").unwrap();
    let left = world.lose_majority(|world| {
        world.attach("v", "first").unwrap();
    });
    let before = world.rescue(left, &others(left), true).unwrap();
    assert_eq!(before, world.rescue(left, &others(left), true).unwrap(), "a look changes nothing");
    assert_eq!((before.volumes, before.nodes), (1, NODES as usize));
    assert_eq!(world.rescue(left, &others(left), false).unwrap(), before);

    world.start(left);
    world.until("it leads", |world| world.serving() == Some(left));
    world.until("all is settled", |world| world.state(left).unsettled().len() == 0);
    let volume = world.state(left).volumes().next().unwrap();
    assert_eq!(volume.generation, Generation(1), "nodes had heard of it");
    assert!(world.state(left).configs().all(|config| config.generation == Generation(1)));
    world.create("another").unwrap();

    // A lost member that returns after all is no longer a member.
    let lost = others(left)[0];
    world.start(lost);
    world.until("it is told", |world| world.removed.contains(&lost));
    assert_eq!(world.status(left).voters, [left]);
}

#[test]
fn a_rescue_that_is_cut_off_is_done_or_not_done() {
    let mut world = World::new(72);
    world.settle();
    world.create("v").unwrap();
    let left = world.lose_majority(|_| {});
    // The log is intact, but the metadata store has none of its entries.
    let meta = Arc::new(MemStore::new());
    let (options, mut disks) = world.opened(left, StartMode::Again);
    let old = std::mem::replace(&mut disks.meta, Arc::clone(&meta) as Arc<dyn MetaStore>);
    let mut batch = ashlar_env::meta::MetaBatch::new(old.applied_index().unwrap());
    for kind in 0..=0x10 {
        for (key, value) in old.scan_prefix(&[kind]).unwrap() {
            batch.put(key, value);
        }
    }
    meta.commit(batch).unwrap();
    let request =
        RescueRequest { lost: others(left).into_iter().collect(), ..RescueRequest::default() };
    rescue(&options, disks, &request, false).unwrap();
    world.start(left);
    world.until("it leads", |world| world.serving() == Some(left));
    world.until("all is settled", |world| world.state(left).unsettled().len() == 0);
    assert_eq!(world.state(left).volumes().count(), 1);
}

#[test]
fn who_is_not_stated_to_be_lost_may_be_whole() {
    let mut world = World::new(73);
    world.settle();
    let left = world.lose_majority(|_| {});
    let [one, other] = others(left)[..] else { panic!() };
    let refused = world.rescue(left, &[one], false);
    assert!(matches!(&refused, Err(RescueError::NotStated(who)) if *who == [other]), "{refused:?}");
    let refused = world.rescue(left, &[one, other, 9], false);
    assert!(matches!(refused, Err(RescueError::UnknownMember(9))), "{refused:?}");
    (1..=3).for_each(|id| world.start(id));
    world.until("nothing was changed", |world| world.serving().is_some());
    assert_eq!(world.status(left).voters, [1, 2, 3]);
}

#[test]
fn a_control_plane_of_one_is_rescued_again_with_all_that_it_has_committed() {
    let mut world = World::new(75);
    world.settle();
    let left = world.lose_majority(|_| {});
    world.rescue(left, &others(left), false).unwrap();
    world.start(left);
    world.settle();
    // More than the metadata store keeps.
    for number in 0..20 {
        world.create(&format!("v{number}")).unwrap();
    }
    let grow = Request::GrowVolume(v1::GrowVolumeRequest {
        volume: "v0".into(),
        size_bytes: 512 * MIB,
        client_token: "grow".into(),
        ..Default::default()
    });
    world.until("it is created and grows", |world| world.ask(&grow).is_ok());
    let chunks = |world: &World| world.state(left).configs().count();
    let before = chunks(&world);
    assert_eq!(before, 21 * 4);
    world.crash(left);
    let (options, disks) = world.opened(left, StartMode::Again);
    let request = RescueRequest { fenced_nodes: [NodeId(1)].into(), ..RescueRequest::default() };
    let again = rescue(&options, disks, &request, false).unwrap();
    assert_eq!((again.dropped_entries, again.chunks), (0, before));
    world.start(left);
    assert_eq!(chunks(&world), before);
}

#[test]
fn a_control_plane_of_one_is_rescued_again_only_to_fence_more() {
    let mut world = World::new(74);
    world.settle();
    world.create("v").unwrap();
    let left = world.lose_majority(|_| {});
    world.rescue(left, &others(left), false).unwrap();
    let refused = world.rescue(left, &[], false);
    assert!(matches!(refused, Err(RescueError::NothingLost)), "{refused:?}");
    let (options, disks) = world.opened(left, StartMode::Again);
    let fenced_nodes = [NodeId(1)].into();
    let request = RescueRequest { fenced_nodes, ..RescueRequest::default() };
    let again = rescue(&options, disks, &request, false).unwrap();
    assert_eq!(again.revoked.len(), 1);
    world.nodes.get_mut(&1).unwrap().dead = true;
    world.start(left);
    world.until("the others say what they have", |world| {
        world.serving() == Some(left) && world.state(left).unsettled().len() == 0
    });
    assert_eq!(
        world.state(left).at_risk(world.state(left).volumes().next().unwrap().id).count(),
        0
    );
}

#[test]
fn the_client_of_a_volume_that_only_nodes_know_is_not_told_that_it_is_deleted() {
    let (mut world, mut client) = (World::settled(76), None);
    world.rescue_without(|world| {
        world.create("v").unwrap();
        client = ask!(world, AttachVolume { volume: "v", client_name: "c" }).ok();
    });
    // As real nodes do on a new stream.
    world.nodes.values_mut().for_each(|node| node.reports = node.all.values().copied().collect());
    world.pass(1);
    let v1::AttachVolumeResponse { map, token, .. } = client.unwrap();
    let volume = map.unwrap().volume.unwrap().id;
    let map =
        Request::GetVolumeMap(v1::GetVolumeMapRequest { volume, token, ..Default::default() });
    let call = world.call(world.serving().unwrap(), map, 5_000);
    world.until("the answer", |world| world.answers.contains_key(&call));
    assert_eq!(world.answers[&call].as_ref().unwrap_err().reason_name(), "RESCUE_PENDING");
}

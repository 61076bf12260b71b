//! A schedule of local snapshots. It goes with the step for schedules, so it meets volumes with any history.

use super::world::{World, require, text};

const NAME: &str = "recent";

/// Lets a schedule replace one of its snapshots, and checks that the volume's other local snapshots stay.
pub(super) fn rotate(world: &mut World, index: usize) {
    // A volume that is being restored has no local snapshots.
    if world.volumes[index].local.is_none() {
        return;
    }
    let id = world.volumes[index].id.clone();
    let ids = |world: &mut World, schedule: &str| {
        let all = world.list(&format!("snapshot list --local {id}"), "snapshots")?;
        let own = all.iter().filter(|one| one["schedule"] == schedule);
        Ok::<Vec<_>, String>(own.map(|one| text(&one["id"])).collect())
    };
    let others = world.until(|world| ids(world, ""));
    world.must(&format!("snapshot schedule set {NAME} {id} --local --every 1s --keep 1"));
    let mut first = None;
    world.until(|world| {
        let own = ids(world, NAME)?;
        // One that may lack writes is kept beside the last good one.
        assert!(own.len() <= 2, "the schedule keeps too many: {own:?}");
        first = first.take().or(own.last().cloned());
        require(first.as_ref().is_some_and(|first| !own.contains(first)), || {
            "the schedule has replaced no snapshot yet".to_owned()
        })
    });
    world.must_unless(&format!("snapshot schedule delete {NAME}"), &["SCHEDULE_NOT_FOUND"]);
    assert_eq!(world.until(|world| ids(world, "")), others);
    for own in world.until(|world| ids(world, NAME)) {
        world.must_unless(&format!("snapshot delete {own}"), &["SNAPSHOT_NOT_FOUND"]);
    }
}

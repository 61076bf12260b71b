//! Steps with snapshots, their schedules and their copies.

use ashlar_env::rng::Rng;

use super::model::{Damage, Origin, Snapshot, State};
use super::world::{OFFSITE, REPOSITORY, World, text};
use super::{faults, judge, volumes};

pub(super) fn is_usable(snapshot: &Snapshot) -> bool {
    snapshot.state == State::Live && !snapshot.is_suspect
}

/// A snapshot of one volume, or of a group of two.
pub(super) fn take(world: &mut World) -> Option<()> {
    let mut group = vec![world.pick_volume()?, world.pick_volume()?];
    group.truncate(if group[0] != group[1] && world.rng.chance(1, 3) { 2 } else { 1 });
    let ids: Vec<&str> = group.iter().map(|(_, id)| id.as_str()).collect();
    let (name, option) = (world.new_name("s"), if ids.len() > 1 { "--group" } else { "" });
    let line = format!("snapshot create {option} {} --name {name}", ids.join(" "));
    world.must_unless(&line, &["SNAPSHOT_EXISTS"]);
    for (index, id) in group {
        let shown = world.until(|world| world.ask(&format!("snapshot show {id}@{name}")));
        assert_eq!(shown["grade"], "consistent");
        let is_own = |it: &&Snapshot| it.volume == index && it.origin == Origin::User;
        let parent = world.snapshots.iter().rfind(is_own).cloned();
        let volume = &mut world.volumes[index];
        // A moment of its own orders it among snapshots with the same content.
        volume.change(|_| ());
        let (image, moment, damage) = (volume.image().clone(), volume.now(), volume.damage);
        // It would have built on this one.
        let damaged = parent.filter(|it| {
            let is_missing =
                damage == Some(Damage::Removed) && it.is_suspect && !it.image.blocks.is_empty();
            is_missing && it.state == State::Live && volume.keep_min.is_none()
        });
        world.snapshots.push(Snapshot {
            id: text(&shown["id"]),
            volume: index,
            image,
            earliest: moment,
            latest: moment,
            is_suspect: damage == Some(Damage::Changed),
            ..Snapshot::default()
        });
        if let Some(damaged) = damaged {
            judge::await_word_of_damage(world, &damaged.id);
        }
        super::layers::renew(world, index);
    }
    Some(())
}

/// The command that gives a volume the schedule that it has in the model. It has the volume's name.
pub(super) fn schedule_line(world: &World, index: usize) -> String {
    let volume = &world.volumes[index];
    let (name, id) = (&volume.name, &volume.id);
    match volume.keep {
        Some(keep) => format!("snapshot schedule set {name} {id} --every 2s --keep {keep}"),
        None => format!("snapshot schedule delete {name}"),
    }
}

pub(super) fn set_schedule(world: &mut World, index: usize, keep: Option<usize>) {
    let volume = &mut world.volumes[index];
    volume.keep = keep;
    volume.keep_min = volume.keep_min.into_iter().chain(keep).min();
    world.must_unless(&schedule_line(world, index), &["SCHEDULE_NOT_FOUND"]);
}

/// Sets, changes or deletes a schedule. There is one at a time.
pub(super) fn schedule(world: &mut World) -> Option<()> {
    let scheduled = world.volumes_that(|it| it.state == State::Live && it.keep.is_some());
    let (index, keep) = match scheduled.first() {
        Some(index) => (*index, world.pick(&[None, Some(1), Some(4)])?),
        None => (world.pick_volume()?.0, world.pick(&[1, 1, 2])),
    };
    set_schedule(world, index, keep);
    super::local_schedules::rotate(world, index);
    Some(())
}

pub(super) fn delete(world: &mut World) -> Option<()> {
    let (index, id) = world.pick_snapshot(is_usable)?;
    let (option, state) = world.pick(&[("", State::InBin), ("--purge", State::Purged)])?;
    world.must_unless(&format!("snapshot delete {id} {option}"), &["SNAPSHOT_NOT_FOUND"]);
    world.snapshots[index].state = state;
    Some(())
}

pub(super) fn undelete(world: &mut World) -> Option<()> {
    let (index, id) = world.pick_snapshot(|it| it.state == State::InBin)?;
    world.must(&format!("snapshot undelete {id}"));
    world.snapshots[index].state = State::Live;
    Some(())
}

pub(super) fn verify(world: &mut World) -> Option<()> {
    let suspect = world.pick_snapshot(|it| it.state == State::Live && it.is_suspect);
    let (index, id) = suspect.or_else(|| world.pick_snapshot(is_usable))?;
    let is_suspect = world.snapshots[index].is_suspect;
    // The operator may purge it meanwhile.
    let reasons = ["REPOSITORY_DAMAGED", "SNAPSHOT_NOT_FOUND"];
    if world.must_unless(&format!("snapshot verify {id}"), &reasons).is_none() {
        assert!(is_suspect, "{id} is damaged or gone");
        if world.snapshots[index].state == State::Live {
            judge::await_word_of_damage(world, &id);
        }
    }
    Some(())
}

/// Restores to a new volume, which sometimes replaces the snapshot's own under its name. Does not wait for the data.
pub(super) fn restore(world: &mut World) -> Option<()> {
    let (index, id) = world.pick_snapshot(is_usable)?;
    let Snapshot { volume, image, .. } = world.snapshots[index].clone();
    let name = if world.volumes[volume].state == State::Live && world.rng.chance(1, 4) {
        set_schedule(world, volume, None);
        volumes::purge(world, volume);
        world.volumes[volume].name.clone()
    } else {
        volumes::new_name(world)?
    };
    let line = format!("volume create {name} --from-snapshot {id}");
    volumes::add(world, &line, &name, image, world.volumes[volume].is_encrypted);
    Some(())
}

pub(super) fn clone(world: &mut World) -> Option<()> {
    let (index, id) = world.pick_volume()?;
    // Its snapshot would share damage that nobody can know of.
    let is_sound = world.volumes[index].damage != Some(Damage::Changed);
    let name = volumes::new_name(world).filter(|_| is_sound)?;
    let (image, is_encrypted) =
        (world.volumes[index].image().clone(), world.volumes[index].is_encrypted);
    volumes::add(world, &format!("volume clone {id} {name}"), &name, image, is_encrypted);
    Some(())
}

/// Copies a snapshot to the other repository, whose disk is sometimes not mounted.
pub(super) fn copy(world: &mut World) -> Option<()> {
    let (index, id) = world.pick_snapshot(|it| is_usable(it) && !it.is_copied)?;
    if world.snapshots.iter().any(|it| it.is_copied) && world.rng.chance(1, 3) {
        faults::unmount(world, OFFSITE);
    }
    world.must(&format!("snapshot copy {id} --to {OFFSITE}"));
    world.mend_faults();
    let line = format!("snapshot --repository {} export {id}", world.path(OFFSITE));
    let copy = world.export(&line).unwrap_or_else(|error| panic!("the copy is lost: {error}"));
    copy.assert_is(&world.snapshots[index].image, &format!("the copy of {id}"));
    world.snapshots[index].is_copied = true;
    Some(())
}

pub(super) fn copy_back_line(world: &World, id: &str) -> String {
    let (from, to) = (world.path(OFFSITE), world.path(REPOSITORY));
    format!("snapshot copy {id} --repository {from} --to {to}")
}

/// Brings a copy back: over a snapshot that may be damaged, or in place of one that is purged first.
pub(super) fn copy_back(world: &mut World) -> Option<()> {
    let (index, id) = world.pick_snapshot(|it| it.is_copied)?;
    if !world.snapshots[index].is_suspect {
        world.must_unless(&format!("snapshot delete {id} --purge"), &["SNAPSHOT_NOT_FOUND"]);
    }
    world.must(&copy_back_line(world, &id));
    let snapshot = &mut world.snapshots[index];
    snapshot.state = State::Live;
    snapshot.is_suspect = world.volumes[snapshot.volume].damage == Some(Damage::Changed);
    Some(())
}

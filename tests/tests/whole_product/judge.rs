//! The judge. Wrong bytes fail the test at once. All else may be wrong for a moment, or while `health` complains; but
//! `health` must come to say `ok`, and what it has said for a while must be true.

use std::time::{Duration, Instant};

use ashlar_tests::wait;
use serde_json::Value;

use super::model::{Origin, Snapshot, State};
use super::world::{WITHIN, World, require, text};
use super::{operator, volumes};

/// Far longer than a zone on a busy host needs to notice something, or to finish it.
const A_WHILE: Duration = Duration::from_secs(60);

pub(super) fn judge(world: &mut World) -> Option<()> {
    let mut has_repeated_changes = false;
    // Since when `health` says `ok`, and the operations that ran then.
    let mut calm: Option<(Instant, Vec<Value>)> = None;
    let mut round = |world: &mut World| {
        operator::attend(world).inspect_err(|_| calm = None)?;
        if calm.is_none() {
            calm = Some((Instant::now(), operations(world)?));
            has_repeated_changes = !world.is_rescued;
        }
        let (since, running) = calm.as_ref().unwrap();
        let is_due = since.elapsed() > A_WHILE;
        let mut check = || {
            if !has_repeated_changes {
                operator::repeat_changes(world, false)?;
                has_repeated_changes = true;
            }
            let now = operations(world)?;
            let slow = running.iter().find(|it| now.iter().any(|now| now["id"] == it["id"]));
            require(slow.is_none(), || format!("this operation does not end: {}", slow.unwrap()))?;
            super::shared::check(world)?;
            check_volumes(world)?;
            super::incidents::check(world)?;
            check_snapshots(world)
        };
        check().inspect_err(|why| assert!(!is_due, "health has said ok for a while, but {why}"))
    };
    wait::until_ok("health to say ok, and be right", WITHIN, || {
        round(world).inspect_err(|why| world.pause(why))
    });
    world.is_rescued = false;
    world.snapshots.iter_mut().for_each(|snapshot| snapshot.is_suspect = false);
    for volume in &mut world.volumes {
        (volume.settled, volume.keep_min, volume.damage) = (volume.now(), volume.keep, None);
        volume.replicas.drain(..volume.replicas.len() - 1);
        volume.was_detached = false;
    }
    Some(())
}

/// The zone has met damage in this snapshot, so `health` must name it.
pub(super) fn await_word_of_damage(world: &mut World, id: &str) {
    eprintln!("  the zone has met damage in {id}");
    world.mend_faults();
    wait::until_ok("health to name the damage that the zone has met", A_WHILE, || {
        let said = operator::complaints(world).unwrap_or_else(|| "ok".into());
        require(said.contains("damage"), || said).inspect_err(|why| world.pause(why))
    });
}

fn operations(world: &mut World) -> Result<Vec<Value>, String> {
    world.list("operation list", "operations")
}

fn find<'a>(list: &'a [Value], id: &str) -> Option<&'a Value> {
    list.iter().find(|shown| shown["id"] == id)
}

/// Where two lists have something.
fn state_of(live: &[Value], in_bin: &[Value], id: &str) -> State {
    let state = find(live, id).map(|_| State::Live);
    state.or(find(in_bin, id).map(|_| State::InBin)).unwrap_or(State::Purged)
}

fn check_volumes(world: &mut World) -> Result<(), String> {
    let live = world.list("volume list", "volumes")?;
    let in_bin = world.list("volume list --deleted", "volumes")?;
    for volume in &world.volumes {
        let (found, wanted) = (state_of(&live, &in_bin, &volume.id), volume.state);
        let has_expired = volume.may_expire && (wanted, found) == (State::InBin, State::Purged);
        let is_right = found == wanted || has_expired;
        require(is_right, || format!("volume {} is {found:?}, not {wanted:?}", volume.name))?;
    }
    let wanted = world.live_volumes();
    require(live.len() == wanted.len(), || format!("there is a strange volume: {live:?}"))?;
    wanted.into_iter().try_for_each(|index| {
        check_volume(world, index, find(&live, &world.volumes[index].id).unwrap())
    })
}

fn check_volume(world: &mut World, index: usize, shown: &Value) -> Result<(), String> {
    let [size, replicas] = ["size_bytes", "copies_wanted"].map(|key| shown[key].as_u64().unwrap());
    let chunks = world.list(&format!("volume status {}", text(&shown["id"])), "chunks")?;
    let volume = &mut world.volumes[index];
    let name = volume.name.clone();
    // A rescue may round a size up, forget an unused growth, or meet a change of replicas half way.
    if world.is_rescued {
        if size != volume.image().size && volume.image().blocks.range(size..).next().is_none() {
            volume.change(|image| image.size = size);
        }
        if volume.replicas.iter().any(|it| *it <= replicas)
            && volume.replicas.iter().any(|it| *it >= replicas)
        {
            volume.replicas.push(replicas);
        }
    }
    let wanted = (volume.image().size, *volume.replicas.last().unwrap(), volume.is_encrypted);
    let found = (size, replicas, shown["encrypted"] == true);
    require(found == wanted, || {
        format!("size, replicas and encryption of {name} are {found:?}, not {wanted:?}")
    })?;
    for chunk in chunks {
        let is_whole = chunk["in_sync"].as_array().unwrap().len() as u64 >= replicas;
        require(is_whole, || format!("{name} shows {replicas} replicas, and has {chunk}"))?;
    }
    let (found, wanted) = (volumes::read(world, index)?, world.volumes[index].image());
    // A client learns of a new size some seconds later.
    require(found.size == size, || format!("the client of {name} has {} bytes", found.size))?;
    found.assert_is(wanted, &name);
    Ok(())
}

/// Reads every listed snapshot, and adds those to the model that the zone took by itself. Returns the list.
pub(super) fn read_snapshots(world: &mut World) -> Result<Vec<Value>, String> {
    let mut listed = world.list("snapshot list", "snapshots")?;
    listed.retain(|shown| shown["local"] != true);
    for shown in &listed {
        let id = text(&shown["id"]);
        let index = world.volumes_that(|volume| volume.id == shown["volume_id"])[0];
        let known = world.snapshots.iter().position(|it| it.id == id);
        let image = match world.export(&format!("snapshot export --accept-doubts {id}")) {
            Ok(image) => image,
            // Retention may have purged it meanwhile.
            Err(_) if find(&world.list("snapshot list", "snapshots")?, &id).is_none() => continue,
            Err(error) => {
                let is_suspect = known.map_or(world.volumes[index].damage.is_some(), |known| {
                    world.snapshots[known].is_suspect
                });
                assert!(is_suspect || !error.contains("REPOSITORY_DAMAGED"), "{error}");
                return Err(error);
            }
        };
        let volume = &world.volumes[index];
        if let Some(known) = known {
            image.assert_is(&world.snapshots[known].image, &format!("{id} of {}", volume.name));
        } else if shown["grade"] == "consistent" {
            let Some(moments) = volume.moments_of(&image, volume.settled) else {
                let (older, from) = (volume.moments_of(&image, 0), volume.settled);
                panic!("{shown} fits the moments {older:?} of its volume, and none from {from} on");
            };
            let is_scheduled = shown["schedule"] == volume.name;
            world.snapshots.push(Snapshot {
                id,
                volume: index,
                image,
                earliest: *moments.start(),
                latest: *moments.end(),
                origin: if is_scheduled { Origin::Schedule } else { Origin::Protective },
                is_suspect: volume.damage.is_some(),
                ..Snapshot::default()
            });
        }
    }
    Ok(listed)
}

pub(super) fn check_snapshots(world: &mut World) -> Result<(), String> {
    let live = read_snapshots(world)?;
    let in_bin = world.list("snapshot list --deleted", "snapshots")?;
    for index in 0..world.snapshots.len() {
        let Snapshot { ref id, volume, state: wanted, origin, .. } = world.snapshots[index];
        let (volume, found) = (&world.volumes[volume], state_of(&live, &in_bin, id));
        // A purged one is listed with the recycle bin while something needs it.
        if found == wanted || (wanted, found) == (State::Purged, State::InBin) {
            continue;
        }
        let is_kept = |it: &&Value| {
            it["volume_id"] == volume.id
                && it["schedule"] == volume.name
                && it["grade"] == "consistent"
        };
        let kept = live.iter().filter(is_kept).count();
        let is_displaced = match origin {
            Origin::User => false,
            Origin::Schedule => {
                volume.keep_min.is_some_and(|keep| kept >= keep || volume.damage.is_some())
            }
            Origin::Protective => true,
        };
        require(is_displaced, || format!("{id} of {} is {found:?}, not {wanted:?}", volume.name))?;
        world.snapshots[index].state = State::Purged;
    }
    world.live_volumes().into_iter().try_for_each(|index| check_latest(world, index))
}

/// The arguments that name a volume's newest backup. `VOLUME@latest` may mean a local snapshot, if that is newer.
fn latest_backup(world: &mut World, index: usize) -> Result<String, String> {
    let latest = format!("{}@latest", world.volumes[index].name);
    let shown = world.ask(&format!("snapshot show {latest}"))?;
    if shown["local"] != true {
        return Ok(latest);
    }
    let id = world.volumes[index].id.clone();
    let backup = format!("{id}@latest --repository {}", world.path(super::world::REPOSITORY));
    let other = world.ask(&format!("snapshot show {backup}"))?;
    let is_newer = shown["taken_unix_millis"].as_u64() > other["taken_unix_millis"].as_u64();
    require(shown["volume_id"] == id && is_newer, || format!("{latest} is {shown}, not {other}"))?;
    Ok(backup)
}

/// `VOLUME@latest` is the newest snapshot, which no retention has removed. With a schedule it catches up with the volume.
fn check_latest(world: &mut World, index: usize) -> Result<(), String> {
    if world.volumes[index].keep.is_some() {
        let latest = latest_backup(world, index)?;
        let is_current =
            world.export(&format!("snapshot export {latest}"))? == *world.volumes[index].image();
        return require(is_current, || format!("{latest} is out of date, despite its schedule"));
    }
    let own = world.snapshots.iter().filter(|it| it.volume == index && it.state == State::Live);
    let Some(newest) = own.map(|it| it.earliest).max() else { return Ok(()) };
    let latest = latest_backup(world, index)?;
    let shown = world.ask(&format!("snapshot show {latest}"))?;
    let is_it = |it: &Snapshot| it.id == shown["id"] && it.volume == index && it.latest >= newest;
    require(world.snapshots.iter().any(is_it), || format!("{latest} is not the newest: {shown}"))
}

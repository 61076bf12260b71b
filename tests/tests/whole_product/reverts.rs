//! Reverts to snapshots of both kinds, what interrupts or slows them, and volumes whose name another one has taken.

use std::io::Read;
use std::path::Path;
use std::process::{Command, Stdio};

use ashlar_env::rng::Rng;

use super::model::{Image, State};
use super::snapshots::{is_usable, set_schedule};
use super::world::{REPOSITORY, World, require, text};
use super::{faults, layers, volumes};
use crate::snapshots::data_files;

/// Takes a lease on each file, which makes whoever opens it wait, and gives them up after eight seconds.
const HOLD_LEASES: &str = r#"$SIG{IO} = "IGNORE"; $| = 1;
    for (@ARGV) { open(my $file, "<", $_) or next; fcntl($file, 1024, 1); push @held, $file }
    print "."; sleep 8"#;

/// A backup of a volume that is not deleted: its id and content, and the volume's index.
fn pick_backup(world: &mut World) -> Option<(String, Image, usize)> {
    let live = world.live_volumes();
    let (index, id) =
        world.pick_snapshot(|snapshot| is_usable(snapshot) && live.contains(&snapshot.volume))?;
    Some((id, world.snapshots[index].image.clone(), world.snapshots[index].volume))
}

fn await_restore(world: &mut World, index: usize) {
    let line = format!("volume show {}", world.volumes[index].id);
    world.until(|world| {
        require(world.ask(&line)?["restore"].is_null(), || "its restore runs".into())
    });
}

fn revert_and_compare(world: &mut World, index: usize, snapshot: &str) {
    world.must(&format!("volume revert {snapshot}"));
    let found = world.until(|world| volumes::read(world, index));
    found.assert_is(world.volumes[index].image(), &world.volumes[index].name);
}

/// Reverts a volume to a backup or to its local snapshot, and sometimes undoes that. The first command may be killed
/// once the revert has begun, along with another process.
pub(super) fn revert(world: &mut World) -> Option<()> {
    let (mut snapshot, mut wanted, index) = pick_backup(world)?;
    volumes::release(world, index);
    await_restore(world, index);
    match world.volumes[index].local.clone().filter(|_| world.rng.chance(1, 3)) {
        Some(local) => (snapshot, wanted) = local,
        // The undo of this revert is then the first, which no repeated command replaces.
        None => layers::renew(world, index),
    }
    let (id, before) = (world.volumes[index].id.clone(), world.volumes[index].image().clone());
    let undo = text(&world.must(&format!("volume revert {snapshot} --dry-run"))["undo"]["name"]);
    world.volumes[index].change(|image| image.blocks = wanted.blocks);
    if snapshot.starts_with("snap-") && world.rng.chance(2, 3) {
        interrupt(world, &id, &snapshot);
    }
    revert_and_compare(world, index, &snapshot);
    if snapshot.starts_with("snap-") && world.rng.chance(1, 2) {
        world.volumes[index].change(|image| image.blocks = before.blocks);
        revert_and_compare(world, index, &format!("{id}@{undo}"));
    }
    Some(())
}

fn interrupt(world: &mut World, volume: &str, snapshot: &str) {
    slow_repository(world);
    let mut command = world.command(&format!("volume revert {snapshot}"));
    let mut command = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    world.until(|world| {
        let is_reverting = world.ask(&format!("volume show {volume}"))?["revert"].is_object();
        require(is_reverting || command.try_wait().unwrap().is_some(), || {
            "the revert has not begun".into()
        })
    });
    eprintln!("  kill the command that reverts");
    command.kill().and_then(|()| command.wait()).unwrap();
    let fault = world.pick(&[faults::kill_worker, faults::kill, faults::fail_repository]);
    fault.and_then(|fault| fault(world));
}

/// For some seconds, every read of a pack or manifest waits.
pub(super) fn slow_repository(world: &mut World) -> Option<()> {
    const TARGET: &str = "the speed of the repository";
    (!world.has_fault(TARGET)).then_some(())?;
    eprintln!("  slow the repository");
    let mut holder = Command::new("perl");
    holder.args(["-e", HOLD_LEASES]).args(data_files(Path::new(&world.path(REPOSITORY))));
    let mut holder = holder.stdout(Stdio::piped()).spawn().unwrap();
    holder.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
    world.add_fault(TARGET, move |_| holder.kill().and_then(|()| holder.wait()).map(drop).unwrap());
    Some(())
}

/// A volume comes back from the recycle bin under a new name, because another volume has taken its old one, and is then
/// renamed. A revert by the old name changes neither.
pub(super) fn rename(world: &mut World) -> Option<()> {
    let (snapshot, _, index) = pick_backup(world)?;
    let label = text(&world.must(&format!("snapshot show {snapshot}"))["name"]);
    let (id, old, new) =
        (world.volumes[index].id.clone(), world.volumes[index].name.clone(), world.new_name("v"));
    set_schedule(world, index, None);
    volumes::release(world, index);
    await_restore(world, index);
    world.must("volume recycle-bin 7d");
    world.must_unless(&format!("volume delete {id}"), &["VOLUME_NOT_FOUND"]);
    let empty = Image { size: 1 << 20, ..Image::default() };
    volumes::add(world, &format!("volume create {old} --size 1MiB --wait"), &old, empty, false);
    world.must_unless(
        &format!("volume undelete {id} --name {new}-back"),
        &["VOLUME_NOT_FOUND", "not in the recycle bin"],
    );
    world.must(&format!("volume rename {id} {new}"));
    (world.volumes[index].name, world.volumes[index].state) = (new, State::Live);
    let reverted = world.must_unless(
        &format!("volume revert {old}@{label}"),
        &["INCORRECT_STATE", "SNAPSHOT_NOT_FOUND"],
    );
    assert_eq!(reverted, None, "{old} is not the volume of {snapshot}");
    volumes::purge(world, world.volumes.len() - 1);
    Some(())
}

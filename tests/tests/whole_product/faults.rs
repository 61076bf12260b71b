//! Faults that lose nothing, and last until they are mended; and damage to the repository.

use std::fs;
use std::path::Path;

use ashlar_chaos::region::backends::ClockControl;
use ashlar_env::rng::Rng;
use nix::sys::signal::{self, Signal};
use nix::unistd::Pid;

use super::model::{Damage, State};
use super::volumes;
use super::world::{NODES, REPOSITORY, World, require};
use crate::snapshots::{bad_days, data_files};

fn pick_process(world: &mut World) -> Option<String> {
    let all = [&world.members[..], &NODES.map(String::from)].concat();
    world.pick(&all).filter(|name| !world.has_fault(name))
}

pub(super) fn kill(world: &mut World) -> Option<()> {
    let name = pick_process(world)?;
    world.dev("kill", &[&name]);
    let start = format!("dev start {name}");
    world.add_fault(&name, move |cluster| drop(cluster.line(&start)));
    Some(())
}

pub(super) fn pause(world: &mut World) -> Option<()> {
    let name = pick_process(world)?;
    eprintln!("  pause {name}");
    world.cluster.signal(&name, Signal::SIGSTOP);
    world.add_fault(&name.clone(), move |cluster| cluster.signal(&name, Signal::SIGCONT));
    Some(())
}

pub(super) fn kill_worker(world: &mut World) -> Option<()> {
    let member = world.pick(&world.members.clone()).filter(|name| !world.has_fault(name))?;
    eprintln!("  kill the worker of {member}");
    signal::kill(bad_days::worker(&world.cluster, &member), Signal::SIGKILL).ok()
}

pub(super) fn kill_client(world: &mut World) -> Option<()> {
    let index = world.pick(&world.volumes_that(|volume| volume.client.is_some()))?;
    let client = world.volumes[index].client.clone()?;
    signal::kill(Pid::from_raw(client.pid), Signal::SIGKILL).unwrap();
    world.until(|world| {
        let is_new = volumes::attach(world, index, &client.host, "").pid != client.pid;
        require(is_new, || "the killed client still answers".into())
    });
    Some(())
}

/// Sets the clock of one process, or of all members, two hours off.
pub(super) fn step_clocks(world: &mut World) -> Option<()> {
    let one = vec![pick_process(world)?];
    let names = world.pick(&[one, world.members.clone(), world.members.clone()])?;
    let seconds = world.pick(&["+7200", "+7200", "-7200"])?;
    eprintln!("  {seconds} s for {}", names.join(" "));
    for name in names {
        let clock = ClockControl { file: world.path(&format!("clocks/{name}")).into() };
        fs::write(world.path("clock"), seconds).unwrap();
        fs::rename(world.path("clock"), &clock.file).unwrap();
        world.add_fault(&format!("the clock of {name}"), move |_| clock.reset().unwrap());
    }
    Some(())
}

/// Puts what `make` creates in place of a folder, at one stroke.
fn hide(world: &mut World, folder: &str, make: fn(&str) -> std::io::Result<()>) {
    let (place, other) = (world.path(folder), world.new_name("hidden"));
    let other = world.path(&other);
    make(&other).unwrap();
    let exchange = move || bad_days::exchange(&place, &other);
    eprintln!("  hide {folder}");
    exchange();
    world.add_fault(folder, move |_| exchange());
}

/// Leaves an empty mount point.
pub(super) fn unmount(world: &mut World, folder: &str) {
    hide(world, folder, |path| fs::create_dir(path));
}

/// Its share goes away or fails every request, also during an upload.
pub(super) fn fail_repository(world: &mut World) -> Option<()> {
    (!world.has_fault(REPOSITORY)).then(|| match world.rng.chance(1, 2) {
        true => unmount(world, REPOSITORY),
        false => hide(world, REPOSITORY, |path| fs::write(path, "")),
    })
}

/// Removes the packs of a volume, as a bucket's expiry rule would, or changes a byte in one.
pub(super) fn damage_repository(world: &mut World) -> Option<()> {
    let (snapshot, _) = world.pick_snapshot(|it| it.state == State::Live)?;
    let index = world.snapshots[snapshot].volume;
    // The judge does not read the recycle bin, so damage could hide there.
    let mut own = world.snapshots.iter().filter(|it| it.volume == index);
    if own.any(|it| it.state == State::InBin) || world.volumes[index].damage.is_some() {
        return None;
    }
    world.mend_faults();
    // A volume that still needs a snapshot would be lost with it.
    world.until(|world| {
        let volumes = world.list("volume list", "volumes")?;
        require(volumes.iter().all(|it| it["restore"].is_null()), || "a restore runs".into())
    });
    let folder = world.path(&format!("{REPOSITORY}/volumes/{}", world.volumes[index].id));
    let files = data_files(Path::new(&folder)).into_iter();
    let mut packs: Vec<_> = files.filter_map(|file| Some((fs::read(&file).ok()?, file))).collect();
    packs.retain(|(bytes, _)| !bytes.is_empty() && !bytes.starts_with(b"ASHSNAP"));
    let damage = world.pick(&[Damage::Removed, Damage::Changed])?;
    if damage == Damage::Removed {
        eprintln!("  remove {} packs of {}", packs.len(), world.volumes[index].name);
        packs.iter().for_each(|(_, file)| drop(fs::remove_file(file)));
    } else {
        let (mut bytes, file) = packs.into_iter().max_by_key(|(bytes, _)| bytes.len())?;
        let at = world.rng.below(bytes.len() as u64) as usize;
        eprintln!("  change byte {at} of {}", file.display());
        bytes[at] ^= 0x55;
        fs::write(file, bytes).ok();
    }
    world.volumes[index].damage = Some(damage);
    let own = world.snapshots.iter_mut().filter(|it| it.volume == index);
    own.for_each(|it| it.is_suspect = true);
    Some(())
}

//! Steps with volumes and their clients.

use std::fs;
use std::process::{Child, Command};

use ashlar_env::rng::Rng;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::model::{BLOCK, Client, Image, State, Volume};
use super::world::{NODES, World, require, text};

const MIB: u64 = 1 << 20;
/// Few volumes meet more of the steps.
const VOLUMES_MAX: usize = 5;

/// A name for one more volume, if there is room for it.
pub(super) fn new_name(world: &mut World) -> Option<String> {
    (world.live_volumes().len() < VOLUMES_MAX).then(|| world.new_name("v"))
}

/// Runs a command that creates a volume, and adds that to the model.
pub(super) fn add(world: &mut World, line: &str, name: &str, image: Image, is_encrypted: bool) {
    world.must_unless(line, &["VOLUME_EXISTS"]);
    let shown = world.until(|world| world.ask(&format!("volume show {name}")));
    eprintln!("  {name} is {}", shown["id"]);
    world.volumes.push(Volume {
        id: text(&shown["id"]),
        name: name.to_owned(),
        is_encrypted,
        history: vec![image],
        replicas: vec![shown["copies_wanted"].as_u64().unwrap()],
        ..Volume::default()
    });
}

pub(super) fn create(world: &mut World) -> Option<()> {
    let name = new_name(world)?;
    let size = (2 + world.rng.below(5)) * MIB / 2;
    let (chunk, copies) = (world.pick(&[1, 2, 8])?, world.pick(&[1, 2, 3, 3])?);
    let encrypted = world.pick(&["", "--encrypted"])?;
    let options = format!("--size {size} --chunk-size {chunk}MiB --copies {copies} {encrypted}");
    let (line, image) =
        (format!("volume create {name} {options}"), Image { size, ..Image::default() });
    add(world, &line, &name, image, !encrypted.is_empty());
    Some(())
}

pub(super) fn attach(world: &mut World, index: usize, host: &str, options: &str) -> Client {
    let name = world.volumes[index].name.clone();
    let shown = world.must(&format!("attach {name} --no-fuse --state {host} {options}"));
    let uri = format!("nbd+unix:///?socket={}", text(&shown["nbd_socket"]));
    let client = Client { host: host.to_owned(), uri, pid: shown["pid"].as_i64().unwrap() as i32 };
    world.volumes[index].client = Some(client.clone());
    client
}

fn client(world: &mut World, index: usize) -> Client {
    world.volumes[index].client.clone().unwrap_or_else(|| {
        let host = world.new_name("host");
        attach(world, index, &world.path(&host), "")
    })
}

pub(super) fn release(world: &mut World, index: usize) {
    if let Some(Client { host, .. }) = world.volumes[index].client.take() {
        world.volumes[index].was_detached = true;
        let line = format!("detach {} --state {host}", world.volumes[index].name);
        world.must_unless(&line, &["is not attached"]);
    }
}

pub(super) fn read(world: &mut World, index: usize) -> Result<Image, String> {
    match world.volumes[index].client.clone() {
        Some(client) => {
            Ok(Image::of(&world.run(Command::new("nbdcopy").args([&client.uri, "-"]))?))
        }
        None => {
            let image = world.export(&format!("volume export {}", world.volumes[index].id))?;
            world.volumes[index].was_detached = true;
            Ok(image)
        }
    }
}

/// Makes a request that leaves `bytes` at `offset`. It may wait, but never fail.
fn request(world: &mut World, index: usize, verb: &str, offset: u64, bytes: &[u8]) {
    let (client, request) = (client(world, index), format!("{verb} {offset} {}", bytes.len()));
    eprintln!("  {}: {request}", world.volumes[index].name);
    world.volumes[index].change(|image| image.write(offset, bytes));
    let mut qemu = Command::new("qemu-io");
    qemu.current_dir(world.cluster.folder()).args(["-f", "raw", "-c", &request, &client.uri]);
    assert_eq!(world.run(&mut qemu).err(), None, "the request has failed");
}

/// Offset and length of a request, as multiples of `unit`. One in three is at the volume's end.
fn draw_range(world: &mut World, index: usize, unit: u64) -> (u64, usize) {
    let size = world.volumes[index].image().size;
    let longest = world.pick(&[2 * BLOCK, 16 * BLOCK, MIB]).unwrap();
    let length = (1 + world.rng.below(longest / unit)) * unit;
    let offset = (world.rng.below((size - length) * 3 / 2) / unit * unit).min(size - length);
    (offset, length as usize)
}

pub(super) fn write_to(world: &mut World, index: usize) {
    let unit = world.pick(&[1, 512, BLOCK]).unwrap();
    let (offset, length) = draw_range(world, index, unit);
    let mut bytes = vec![0; length];
    world.rng.fill(&mut bytes);
    fs::write(world.path("bytes"), &bytes).unwrap();
    request(world, index, "write -s bytes", offset, &bytes);
}

pub(super) fn write(world: &mut World) -> Option<()> {
    let (index, _) = world.pick_volume()?;
    (0..=world.rng.below(3)).for_each(|_| write_to(world, index));
    Some(())
}

pub(super) fn trim(world: &mut World) -> Option<()> {
    let (index, _) = world.pick_volume()?;
    let (verb, unit) =
        world.pick(&[("discard", BLOCK), ("write -z -u", 512), ("write -z", 512)])?;
    let (offset, length) = draw_range(world, index, unit);
    request(world, index, verb, offset, &vec![0; length]);
    Some(())
}

/// Grows a volume, and uses the new space.
pub(super) fn grow(world: &mut World) -> Option<()> {
    let (index, id) = world.pick_volume()?;
    let size = world.volumes[index].image().size + (1 + world.rng.below(4)) * MIB / 2;
    world.volumes[index].change(|image| image.size = size);
    world.must(&format!("volume grow {id} {size} --wait"));
    let uri = client(world, index).uri;
    world.until(|world| {
        let seen = world.run(Command::new("nbdinfo").args(["--size", &uri]))?;
        require(seen == format!("{size}\n").as_bytes(), || "its client has the old size".into())
    });
    let byte = 1 + world.rng.below(255) as u8;
    request(world, index, &format!("write -P {byte}"), size - BLOCK, &[byte; BLOCK as usize]);
    Some(())
}

pub(super) fn set_replicas(world: &mut World, index: usize, replicas: u64) {
    world.volumes[index].replicas.push(replicas);
    world.must(&format!("volume modify {} --copies {replicas}", world.volumes[index].id));
}

pub(super) fn change_replicas(world: &mut World) -> Option<()> {
    let ((index, _), replicas) = (world.pick_volume()?, world.pick(&[1, 2, 3])?);
    set_replicas(world, index, replicas);
    visit_class(world, index);
    Some(())
}

/// Moves a volume to a class, and frees it again: that class has no node to spare for a drain.
fn visit_class(world: &mut World, index: usize) {
    end_drain(world);
    let id = world.volumes[index].id.clone();
    world.must(&format!("volume modify {id} --class nvme"));
    world.until(|world| {
        let shown = world.ask(&format!("volume show {id}"))?;
        require(shown["class"] == "nvme" && shown["chunks_off_class"] == 0, || {
            format!("{id} is still moving")
        })
    });
    world.must(&format!("volume modify {id} --class any"));
}

pub(super) fn purge(world: &mut World, index: usize) {
    release(world, index);
    let Volume { id, state, keep, .. } = &mut world.volumes[index];
    let line = match std::mem::replace(state, State::Purged) {
        State::Live => format!("volume delete {id} --purge"),
        _ => format!("volume purge {id}"),
    };
    *keep = None;
    world.must_unless(&line, &["VOLUME_NOT_FOUND", "not in the recycle bin"]);
}

pub(super) fn delete(world: &mut World) -> Option<()> {
    let (index, id) = world.pick_volume().filter(|_| world.live_volumes().len() > 1)?;
    let Some(time) = world.pick(&[None, Some("15s"), Some("15s"), Some("7d")])? else {
        purge(world, index);
        return Some(());
    };
    release(world, index);
    world.must(&format!("volume recycle-bin {time}"));
    // Such a volume bypasses the bin.
    let is_restoring = world.must(&format!("volume show {id}"))["restore"].is_object();
    world.must_unless(&format!("volume delete {id}"), &["VOLUME_NOT_FOUND"]);
    world.volumes[index].state = State::InBin;
    world.volumes[index].may_expire = time != "7d" || is_restoring;
    Some(())
}

pub(super) fn undelete(world: &mut World) -> Option<()> {
    let index = world.pick(&world.volumes_that(|volume| volume.state == State::InBin))?;
    let id = world.volumes[index].id.clone();
    world.must_unless(
        &format!("volume undelete {id}"),
        &["VOLUME_NOT_FOUND", "not in the recycle bin"],
    );
    if world.must_unless(&format!("volume show {id}"), &["VOLUME_NOT_FOUND"]).is_some() {
        world.volumes[index].state = State::Live;
    } else {
        assert!(world.volumes[index].may_expire, "{id} has left the recycle bin early");
        purge(world, index);
    }
    Some(())
}

pub(super) fn detach(world: &mut World) -> Option<()> {
    let index = world.pick(&world.volumes_that(|volume| volume.client.is_some()))?;
    release(world, index);
    super::containers::move_pod(world, index);
    Some(())
}

/// As a live migration does it: the target's first write fences the source.
pub(super) fn migrate(world: &mut World) -> Option<()> {
    let (index, _) = world.pick_volume()?;
    let (source, target) = (client(world, index), world.new_name("host"));
    attach(world, index, &world.path(&target), "--standby");
    write_to(world, index);
    // If this one took effect, the judge would find it.
    let late = ["-f", "raw", "-c", "write -P 7 0 4k", &source.uri];
    assert!(world.run(Command::new("qemu-io").args(late)).is_err(), "there are two writers");
    let line = format!("detach {} --state {}", world.volumes[index].name, source.host);
    world.must_unless(&line, &["is not attached"]);
    Some(())
}

/// `ashlar standby` on one host; killed when dropped.
struct Standby(Child);

impl Drop for Standby {
    fn drop(&mut self) {
        self.0.kill().and_then(|()| self.0.wait()).ok();
    }
}

/// A second host takes a service over from a killed one. Its file system then is a volume like the others.
pub(super) fn standby(world: &mut World) -> Option<()> {
    let name = new_name(world)?;
    let line = format!("volume create {name} --size 4MiB --chunk-size 2MiB --wait");
    add(world, &line, &name, Image::default(), false);
    let mut start = |which: &str| {
        let host = world.path(&format!("{name}-{which}"));
        let options = format!("--mkfs ext4 --state {host} --mount {host}-mnt -- sh -c");
        let script = "echo $0 >>$0-mnt/log && sync -f $0-mnt && cp $0-mnt/log $0.log; sleep 1d";
        let mut command = world.command(&format!("standby {name} {options}"));
        let log = fs::File::create(world.path(&format!("log/standby-{name}-{which}.log"))).unwrap();
        let standby = Standby(command.args([script, &host]).stderr(log).spawn().unwrap());
        let log = world.until(|_| {
            let log = fs::read_to_string(format!("{host}.log")).ok().filter(|log| !log.is_empty());
            log.ok_or_else(|| "the service has not started".into())
        });
        (standby, log)
    };
    let (_, before) = start("first");
    let (mut second, after) = start("second");
    assert!(after.starts_with(&before), "the service has lost {before}");
    kill(Pid::from_raw(second.0.id().cast_signed()), Signal::SIGTERM).unwrap();
    world.until(|_| second.0.try_wait().unwrap().ok_or_else(|| "the standby runs".into()));
    let index = world.volumes.len() - 1;
    world.volumes[index].history = vec![world.until(|world| read(world, index))];
    Some(())
}

pub(super) fn end_drain(world: &mut World) -> Option<()> {
    let node = world.draining.take()?;
    world.must(&format!("node drain {node} --cancel"));
    Some(())
}

/// Begins a drain, or ends the last one.
pub(super) fn drain(world: &mut World) -> Option<()> {
    end_drain(world).or_else(|| {
        let node = world.pick(&NODES)?;
        let host = world.must(&format!("host show host-of-{node}"));
        assert_eq!(format!("node-{}", host["drives"][0]["node"]), node, "{host}");
        world.must(&format!("host drain host-of-{node}"));
        world.draining = Some(node);
        Some(())
    })
}

/// A volume that needs every node is created and grown while one is down, in the zone as the seed has left it.
pub(super) fn begin_degraded(world: &mut World) {
    eprintln!("at the end: create and grow while a node is down");
    // A drained node is promised no replica.
    end_drain(world);
    world.dev("kill", &["node-4"]);
    let create = "volume create degraded --size 2MiB --chunk-size 1MiB --copies 4 --wait";
    world.must_unless(create, &["VOLUME_EXISTS"]);
    world.must("volume grow degraded 4MiB --wait");
    let counts = |world: &mut World, kind: &str| {
        let chunks = world.ask("volume show degraded")?["chunks"].clone();
        require(chunks[kind] == 4, || format!("not all chunks are {kind}: {chunks}"))
    };
    world.until(|world| counts(world, "degraded"));
    world.until(|world| {
        let host = world.ask("host show host-of-node-4")?;
        let listed = world.list("drive list --host host-of-node-4", "drives")?;
        let is_named = host["state"] == "down" && host["remedy"].to_string().contains("node-4");
        let are_down = !listed.is_empty() && listed.iter().all(|drive| drive["state"] != "up");
        require(is_named && are_down, || format!("host 4 is not shown as down: {host}"))
    });
    world.dev("start", &["node-4"]);
    world.until(|world| counts(world, "whole"));
    world.must_unless("volume delete degraded --purge --wait", &["VOLUME_NOT_FOUND"]);
}

//! The operator, who does what `health` says, and after a rescue tells the zone what it has missed.

use serde_json::Value;

use super::model::State;
use super::snapshots::{copy_back_line, schedule_line};
use super::world::{NODES, World, entries, text};

type Remedy = fn(&mut World) -> Result<(), String>;

/// Words of `health`, and what the operator does about them.
const ADVICE: &[(&str, Remedy)] = &[
    // The backup was older than an earlier rescue.
    ("ashlar controlplane rescue --rolled-back", |world| rescue_again(world, "--rolled-back")),
    ("`--fenced-store ", fence_stores),
    ("ashlar volume adopt", adopt),
    ("ashlar controlplane resume", resume),
    ("if the volume was deleted, repeat that", |world| repeat_deletions(world, false)),
    ("ZONE_DEAD_LETTERS", clear_dead_letters),
    ("damage", mend_snapshots),
    // The judge does check the volumes.
    ("ZONE_WRITES_DISCARDED", |world| act(world, "health mute ZONE_WRITES_DISCARDED --for 1d")),
    // Only a busy host causes these, for as long as it is busy. The zone must be right all the same.
    ("network slow", mute_networks),
    ("network lossy", mute_networks),
];

/// What `health` says, unless that is `ok`.
pub(super) fn complaints(world: &World) -> Option<String> {
    let said = world.command("health -o json").output().unwrap();
    let Ok(health) = serde_json::from_slice::<Value>(&said.stdout) else {
        return Some(String::from_utf8_lossy(&said.stderr).into_owned());
    };
    let words = |it: &Value| format!("{}: {} ({}). ", it["code"], it["found"], it["remedy"]);
    (health["health"] != "ok").then(|| entries(&health["checks"]).iter().map(words).collect())
}

/// Fails with the complaints of `health`, after doing something about them.
pub(super) fn attend(world: &mut World) -> Result<(), String> {
    let Some(complaints) = complaints(world) else { return Ok(()) };
    world.mend_faults();
    let advice = ADVICE.iter().filter(|(words, _)| complaints.contains(words));
    let failures: Vec<String> = advice.filter_map(|(_, remedy)| remedy(world).err()).collect();
    Err(format!("health says {complaints} {}", failures.join("; ")))
}

fn act(world: &mut World, line: &str) -> Result<(), String> {
    eprintln!("  operator: ashlar {line}");
    world.ask(line).map(drop)
}

fn mute_networks(world: &mut World) -> Result<(), String> {
    act(world, "health mute ZONE_NETWORKS --for 10m")
}

fn known_volumes(world: &mut World) -> Result<[Vec<String>; 2], String> {
    let mut ids = |line| {
        Ok::<_, String>(world.list(line, "volumes")?.iter().map(|it| text(&it["id"])).collect())
    };
    Ok([ids("volume list")?, ids("volume list --deleted")?])
}

/// The backup was older than the loss of a disk.
fn fence_stores(world: &mut World) -> Result<(), String> {
    let said = complaints(world).unwrap_or_default();
    let options = said.split('`').find(|part| part.starts_with("--fenced-store "));
    options.map_or(Ok(()), |options| rescue_again(world, options))
}

fn rescue_again(world: &mut World, options: &str) -> Result<(), String> {
    assert!(world.is_rescued, "no member has gone back");
    let config = world.path(&format!("config/{}.toml", world.members[0]));
    world.dev("kill", &world.members);
    let outcome = act(world, &format!("controlplane rescue {options} --config {config}"));
    world.dev("start", &world.members);
    outcome
}

fn adopt(world: &mut World) -> Result<(), String> {
    // First, because a deleted volume may have the name of a later one.
    repeat_deletions(world, true)?;
    act(world, "volume adopt")
}

fn resume(world: &mut World) -> Result<(), String> {
    repeat_changes(world, true)?;
    act(world, "controlplane resume")
}

fn repeat_deletions(world: &mut World, is_on_hold: bool) -> Result<(), String> {
    let [live, in_bin] = known_volumes(world)?;
    for index in world.volumes_that(|it| it.state == State::Purged) {
        let id = world.volumes[index].id.clone();
        if live.contains(&id) {
            act(world, &format!("volume delete {id} --force --purge"))?;
        } else if in_bin.contains(&id) {
            match act(world, &format!("volume purge {id}")) {
                // It is repeated after the hold, as the refusal says.
                Err(why) if is_on_hold && why.contains("may have linked clones") => {}
                outcome => outcome?,
            }
        }
    }
    Ok(())
}

/// Repeats what only the control plane knew: deletions, the recycle bin, detaches, schedules, settings and drains.
pub(super) fn repeat_changes(world: &mut World, is_on_hold: bool) -> Result<(), String> {
    repeat_deletions(world, is_on_hold)?;
    let [_, in_bin] = known_volumes(world)?;
    for index in world.volumes_that(|it| it.state == State::Live && in_bin.contains(&it.id)) {
        act(world, &format!("volume undelete {}", world.volumes[index].id))?;
    }
    for shown in world.list("volume list", "volumes")? {
        let detached =
            world.volumes_that(|it| it.id == shown["id"] && it.was_detached && it.client.is_none());
        if !detached.is_empty() && shown["attachment"].is_object() {
            act(world, &format!("detach {} --force", text(&shown["id"])))?;
        }
    }
    for schedule in world.list("snapshot schedule list", "schedules")? {
        act(world, &format!("snapshot schedule delete {}", text(&schedule["name"])))?;
    }
    for index in world.volumes_that(|it| it.state == State::Live && it.keep.is_some()) {
        act(world, &schedule_line(world, index))?;
    }
    for (key, value) in world.settings.clone() {
        act(world, &format!("config set {key} {value}"))?;
    }
    world.draining = None;
    NODES.iter().try_for_each(|node| world.ask(&format!("node drain {node} --cancel")).map(drop))
}

/// A user whose command has failed repeats it, but a restore goes on without its user.
fn clear_dead_letters(world: &mut World) -> Result<(), String> {
    for letter in entries(&world.ask("operation list --dead-letters")?["operations"]) {
        let verb = if letter["kind"] == "volume-restore" { "redrive" } else { "discard" };
        act(world, &format!("operation {verb} {}", text(&letter["id"])))?;
    }
    Ok(())
}

/// Brings the copy of each damaged snapshot back, and gives up those without one.
fn mend_snapshots(world: &mut World) -> Result<(), String> {
    for shown in world.list("snapshot list", "snapshots")? {
        let (id, Some(damage)) = (text(&shown["id"]), shown["damage"].as_str()) else { continue };
        let is_damaged =
            |it: &super::model::Volume| it.id == shown["volume_id"] && it.damage.is_some();
        assert!(world.volumes.iter().any(is_damaged), "nobody has damaged {id}: {damage}");
        let known = world.snapshots.iter().position(|it| it.id == id);
        if let Some(index) = known.filter(|index| world.snapshots[*index].is_copied) {
            act(world, &copy_back_line(world, &id))?;
            world.snapshots[index].is_suspect = false;
        } else {
            act(world, &format!("snapshot delete {id} --purge"))?;
            known.inspect(|index| world.snapshots[*index].state = State::Purged);
        }
    }
    Ok(())
}

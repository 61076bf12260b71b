//! Steps with what all hosts share: settings and revocations.

use std::fs;

use super::world::{NODES, OFFSITE, REPOSITORY, World, require};

pub(super) fn change_setting(world: &mut World) -> Option<()> {
    let choices = [
        ("snapshots.repository", world.path(REPOSITORY)),
        ("snapshots.copy_to.offsite", world.path(OFFSITE)),
        ("snapshots.recycle_hours", world.pick(&["24", "48"])?.to_owned()),
        ("placement.headroom_percent", world.pick(&["0", "10"])?.to_owned()),
    ];
    let (key, value) = world.pick(&choices)?;
    // So the later steps place replicas by what they have written.
    for (key, value) in [(key, value), ("placement.overcommit_percent", "300".into())] {
        world.must(&format!("config set {key} {value}"));
        world.settings.insert(key, value);
    }
    Some(())
}

pub(super) fn revoke(world: &mut World) -> Option<()> {
    let name = world.has_tls.then(|| world.new_name("thief"))?;
    world.must(&format!("cert issue admin/{name} {} --replace", world.path(&name)));
    world.must(&format!("cert revoke admin/{name}"));
    // From then on it outlives the control plane.
    world.until(|world| {
        let knows = |node: &&str| {
            fs::read_to_string(world.path(&format!("tls/{node}/policy")))
                .unwrap()
                .contains(&format!("{name} "))
        };
        require(NODES.iter().any(knows), || "no node knows of the revocation".into())
    });
    world.revoked.push(name);
    Some(())
}

pub(super) fn check(world: &mut World) -> Result<(), String> {
    for (key, value) in world.settings.clone() {
        let found = world.ask(&format!("config get {key}"))?;
        require(found["value"] == value, || format!("{key} is not {value}: {found}"))?;
    }
    world.revoked.clone().iter().try_for_each(|name| {
        let answer = world.ask(&format!("--tls-dir {} zone list", world.path(name)));
        require(answer.is_err_and(|why| why.contains("is revoked")), || format!("{name} is let in"))
    })
}

//! A region in containers, from a file written by `ashlar dev compose`. The image is built offline from this host's
//! binary.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde_json::Value;

use super::regions::succeeds;
use crate::{dev, programs};

/// The two Compose programs, newer first; `ashlar chaos` uses the same order.
const TOOLS: [(&str, &[&str]); 2] = [("docker", &["compose"]), ("docker-compose", &[])];

/// Its subnets, which should be unused on the host.
const PRIMARY: &str = "10.215";
const REPLICATION: &str = "10.216";

/// Time limit for all nodes to be up, once their containers have started.
const READY_WITHIN: Duration = Duration::from_secs(180);

/// The missing prerequisite on this host, if any.
pub(super) fn missing() -> Option<&'static str> {
    if !succeeds("docker", &["info"]) {
        return Some("the Docker engine is not reachable");
    }
    tool().is_none().then_some("neither `docker compose` nor `docker-compose` is installed")
}

fn tool() -> Option<(&'static str, &'static [&'static str])> {
    TOOLS.into_iter().find(|(program, own)| succeeds(program, &[*own, &["version"]].concat()))
}

/// Variables for Compose and `ashlar chaos`; they override this process's environment.
pub(super) fn environment() -> Vec<(&'static str, OsString)> {
    let project = format!("ashlar-chaos-{}", std::process::id());
    vec![
        ("COMPOSE_FILE", "docker-compose.yml".into()),
        // Stopping or removing all containers may take longer than a minute.
        ("COMPOSE_HTTP_TIMEOUT", "300".into()),
        ("ASHLAR_IMAGE", format!("{project}:latest").into()),
        ("ASHLAR_PRIMARY", PRIMARY.into()),
        ("ASHLAR_REPLICATION", REPLICATION.into()),
        // Empty, so that the file's own zones apply.
        ("ASHLAR_ZONES", "".into()),
        ("COMPOSE_PROJECT_NAME", project.into()),
    ]
}

/// The containers. Dropping this removes them with their networks, disks and image.
#[derive(Debug)]
pub(super) struct Containers {
    ashlar: PathBuf,
    folder: PathBuf,
}

impl Containers {
    /// Builds the image and starts all containers except the client, with these options of `ashlar dev compose`.
    ///
    /// # Errors
    /// If Docker fails, or not all nodes come up.
    pub(super) fn start(
        ashlar: &Path,
        folder: &Path,
        size: &str,
        equipment: &[String],
    ) -> anyhow::Result<Self> {
        let containers = Self { ashlar: ashlar.to_owned(), folder: folder.to_owned() };
        let mut file = dev::command(ashlar, "dev compose --file docker-compose.yml");
        programs::run("file", file.args(size.split_whitespace()).args(equipment), folder)?;
        let file = std::fs::read_to_string(folder.join("docker-compose.yml"))?;
        let nodes = file.matches("command: [\"node\", ").count();
        let mut image = Command::new(crate::repository().join("docker/offline.sh"));
        image.envs(environment()).env("ASHLAR_BIN", ashlar);
        programs::run("image", &mut image, folder)?;
        let mut up = compose(&["up", "-d", "--no-build", "--scale", "client=0"]);
        programs::run("up", &mut up, folder)?;
        programs::wait("the start of all nodes", READY_WITHIN, || {
            let mut status = dev::command(ashlar, "status -o json --endpoint");
            status.arg(format!("{PRIMARY}.1.101:7100"));
            // The command fails until a member answers.
            let Ok(status) = programs::run("status", &mut status, folder) else { return Ok(None) };
            Ok((nodes_up(&serde_json::from_str(&status)?) == nodes).then_some(()))
        })?;
        Ok(containers)
    }

    /// The logs of all containers.
    pub(super) fn logs(&self) -> Vec<u8> {
        let logs = compose(&["logs", "--no-color"]).current_dir(&self.folder).output();
        logs.map_or_else(|error| error.to_string().into_bytes(), |logs| logs.stdout)
    }
}

impl Drop for Containers {
    fn drop(&mut self) {
        let mut down = compose(&["down", "-v", "-t", "10"]);
        // Keep Ctrl-C in the terminal from reaching the child.
        let ended = down.current_dir(&self.folder).process_group(0).output();
        if !ended.is_ok_and(|ended| ended.status.success()) {
            eprintln!("some containers were not removed: see `docker ps -a`");
        }
        let mut unmount = dev::command(&self.ashlar, "dev unmount");
        let unmounted = unmount.current_dir(&self.folder).process_group(0).output();
        if !unmounted.is_ok_and(|unmounted| unmounted.status.success()) {
            eprintln!("disks are still mounted in {}", self.folder.display());
        }
        let image = environment().into_iter().find(|(name, _)| *name == "ASHLAR_IMAGE");
        let mut remove = Command::new("docker");
        remove.args(["rmi", "-f"]).args(image.map(|(_, image)| image));
        // The image does not exist if its build failed.
        drop(remove.process_group(0).output());
    }
}

/// A Compose command for these containers.
fn compose(arguments: &[&str]) -> Command {
    let (program, own) = tool().unwrap_or(("docker-compose", &[]));
    let mut command = Command::new(program);
    command.args(own).args(arguments).envs(environment());
    command
}

/// Number of nodes that are up, in all zones of a status.
fn nodes_up(status: &Value) -> usize {
    // A region of one zone shows only that.
    let zones = status.get("zones").and_then(Value::as_array);
    let zones = zones.map_or(std::slice::from_ref(status), Vec::as_slice);
    let nodes = zones.iter().filter_map(|zone| zone.get("nodes")?.as_array()).flatten();
    nodes.filter(|node| node.get("state").and_then(Value::as_str) == Some("up")).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_that_are_up_are_counted_in_one_zone_and_in_several() {
        let nodes = ["up", "dead", "up"].map(|state| serde_json::json!({ "state": state }));
        let zone = serde_json::json!({ "nodes": nodes });
        assert_eq!(nodes_up(&zone), 2);
        assert_eq!(nodes_up(&serde_json::json!({ "zones": [zone, zone] })), 4);
        assert_eq!(nodes_up(&serde_json::json!({ "zones": [] })), 0);
    }
}

//! `ashlar dev stop`, `kill` and `start`: stop and restart single processes of a running cluster,
//! to see how it copes with failures.
//!
//! The hold file is written before the process is stopped, so that the supervisor cannot restart it
//! in between.

use std::fs;
use std::path::Path;

use ashlar_admin::{Failure, FailureKind};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::layout::{ClusterSpec, Layout};

/// Sends `signal` to processes, and prevents their restart.
///
/// # Errors
/// Not found if the cluster has no such process; unavailable if no `dev` is running in the folder.
pub fn stop(root: &Path, names: &[String], signal: Signal) -> Result<(), Failure> {
    let layout = Layout::new(root);
    if !layout.is_held() {
        return Err(Failure::new(FailureKind::Unavailable, format!("stop {}", names.join(", ")))
            .because(format!("no `ashlar dev` is running in {}", root.display()))
            .try_next("start it, or set its folder with --dir"));
    }
    for name in &full_names(&layout, names)? {
        fs::write(layout.hold(name), "").map_err(|error| {
            Failure::new(FailureKind::Error, format!("hold {name}")).because(error)
        })?;
        let pid = fs::read_to_string(layout.pid(name)).ok();
        let pid = pid.and_then(|text| text.trim().parse().ok());
        // Zero or less would address a whole process group.
        if let Some(pid) = pid.filter(|pid| *pid > 0) {
            drop(fs::write(layout.signalled(name), ""));
            // If the process has already ended, there is nothing to do.
            kill(Pid::from_raw(pid), signal).ok();
        }
    }
    Ok(())
}

/// Allows processes to run again; the supervisor then restarts them.
///
/// # Errors
/// Not found if the cluster has no such process.
pub fn start(root: &Path, names: &[String]) -> Result<(), Failure> {
    let layout = Layout::new(root);
    for name in &full_names(&layout, names)? {
        match fs::remove_file(layout.hold(name)) {
            Ok(()) => {}
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            Err(error) => {
                return Err(
                    Failure::new(FailureKind::Error, format!("release {name}")).because(error)
                );
            }
        }
    }
    Ok(())
}

/// Resolves names of processes and hosts. Fails before anything is done if one of them is unknown or ambiguous.
fn full_names(layout: &Layout, names: &[String]) -> Result<Vec<String>, Failure> {
    let cluster = layout.read_cluster().ok().flatten();
    let shared: Vec<_> = cluster
        .iter()
        .flat_map(ClusterSpec::node_hosts)
        .filter(|(node, host)| node != host)
        .collect();
    let mut known = layout.processes();
    known.extend(shared.iter().map(|(_, host)| host.clone()));
    known.dedup();
    let mut processes = Vec::new();
    for name in names {
        let name = full_name(&known, name, layout.root())?;
        let nodes: Vec<_> =
            shared.iter().filter(|(_, host)| *host == name).map(|(node, _)| node.clone()).collect();
        processes.extend(if nodes.is_empty() { vec![name] } else { nodes });
    }
    Ok(processes)
}

/// Accepts `a-node-1`, and also `node-1` if only one zone has such a process.
fn full_name(known: &[String], name: &str, root: &Path) -> Result<String, Failure> {
    // A region of one zone leaves it out of its names.
    let is_exact = |known: &&String| *known == name || name.strip_prefix("a-") == Some(known);
    if let Some(exact) = known.iter().find(is_exact) {
        return Ok(exact.clone());
    }
    let is_meant = |known: &&String| {
        known.split_once('-').is_some_and(|(_zone, rest)| rest == name && rest.contains('-'))
    };
    let meant: Vec<&String> = known.iter().filter(is_meant).collect();
    match meant.as_slice() {
        [one] => Ok((*one).clone()),
        [] => Err(Failure::new(FailureKind::NotFound, format!("find process {name}"))
            .because(format!("there is no process with that name in {}", root.display()))
            .try_next(format!("one of {}", known.join(", ")))),
        several => {
            let several: Vec<&str> = several.iter().map(|name| name.as_str()).collect();
            Err(Failure::new(FailureKind::Usage, format!("find process {name}"))
                .because("several zones have a process with that name")
                .try_next(format!("one of {}", several.join(", "))))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn find(known: &[&str], name: &str) -> Result<String, FailureKind> {
        let known: Vec<String> = known.iter().map(ToString::to_string).collect();
        full_name(&known, name, Path::new("here")).map_err(|failure| failure.kind())
    }

    #[test]
    fn a_short_name_is_enough_while_one_zone_has_it() {
        let region = ["a-node-1", "b-node-1", "b-node-2", "attach-demo"];
        assert_eq!(find(&region, "b-node-1").as_deref(), Ok("b-node-1"));
        assert_eq!(find(&region, "node-2").as_deref(), Ok("b-node-2"));
        assert_eq!(find(&region, "node-1"), Err(FailureKind::Usage));
        assert_eq!(find(&region, "node-9"), Err(FailureKind::NotFound));
        assert_eq!(find(&region, "demo"), Err(FailureKind::NotFound));
        assert_eq!(find(&["node-1", "member-1"], "node-1").as_deref(), Ok("node-1"));
        assert_eq!(find(&["node-1", "member-1"], "a-node-1").as_deref(), Ok("node-1"));
        assert_eq!(find(&["node-1", "member-1"], "1"), Err(FailureKind::NotFound));
    }
}

//! The one remedy of a fault: what a person has to do, and the exact command with the host to run it on.
//!
//! The first sentence of a remedy is what to try first, and each command in it stands in "on HOST, run `COMMAND`" or in
//! "run `COMMAND`". `tests/tests/whole_host/second_day/remedies.sh` follows that sentence to the letter.

use super::causes::{is_away, is_cut_off, is_down, refuses};
use super::inventory::{HostProcesses, drive_of, drive_title, hosts_of};
use super::unavailable::MORE_CPU;
use ashlar_env::printable::quoted;
use ashlar_proto::v1::{self, StoreFault};
use std::fmt;

/// Most hosts that a remedy has steps for.
const HOSTS_MAX: usize = 4;

/// The checks that report a fault itself, and not what follows from one.
const OF_FAULTS: [&str; 3] = ["ZONE_STORES", "ZONE_NODES_UP", "ZONE_MEMBERS"];

/// What to do.
#[derive(Debug, Default)]
pub(super) struct Remedy {
    steps: Vec<String>,
    /// Sentences for the case that the steps do not help.
    otherwise: Vec<String>,
}

impl fmt::Display for Remedy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.steps.join("; then "))?;
        self.otherwise.iter().try_for_each(|sentence| write!(f, ". {sentence}"))
    }
}

fn unit_of(node: &v1::Node) -> String {
    match node.drives.iter().any(|drive| drive.has_own_unit) {
        true => format!("ashlar-node@{}", node.id),
        false => "ashlar-node".to_owned(),
    }
}

/// The command that ends the maintenance of a host, in backquotes.
pub(super) fn end_maintenance(zone: &str, host: &str) -> String {
    format!("`ashlar host maintenance {host} --end --zone {zone}`")
}

impl Remedy {
    fn add_drive(&mut self, host: &str, node: &v1::Node, failed: &v1::FailedStore) {
        let Some(drive) = drive_of(node, failed) else {
            let step = format!(
                "mount or replace the drive of {}, then restart node-{}",
                failed.folder, node.id
            );
            return self.steps.push(step);
        };
        let (place, title) = (quoted(&drive.mount_point), drive_title(drive, host));
        if node.in_pod {
            // In a container, a drive that is not mounted looks like an empty folder, so the faults cannot be told apart.
            self.steps.push(format!(
                "mount the drive at {place} of {host}; then delete the storage pod on {host}"
            ));
            return self.otherwise.push(format!(
                "If the drive is dead, first mount an empty file system there, and create the folder {} in it",
                quoted(&drive.folder)
            ));
        }
        let restart = format!("systemctl restart {}", unit_of(node));
        let adopt = format!("on {host}, run `ashlar drive replace {place}`");
        let replace = format!(
            "replace the drive at {title}, and mount an empty file system there; then {adopt}"
        );
        let if_dead = format!("If the drive is dead, {replace}");
        let (step, otherwise) = match failed.fault() {
            StoreFault::Unmounted => {
                (format!("on {host}, run `mount {place} && {restart}`"), Some(if_dead))
            }
            StoreFault::Blank => {
                (adopt, Some("If the former drive still works, mount that instead".to_owned()))
            }
            StoreFault::NoAccess => {
                let folder = quoted(&drive.folder);
                (
                    format!(
                        "on {host}, run `chown -R ashlar-node: {folder} && chmod -R u+rwX {folder} && {restart}`"
                    ),
                    None,
                )
            }
            StoreFault::Broken => {
                let otherwise = "Keep the old drive until no chunk lacks a replica";
                (replace, Some(otherwise.to_owned()))
            }
            StoreFault::Foreign => {
                let step = format!(
                    "mount the drive of node-{} at {place} of {host} again; then on {host}, run `{restart}`",
                    node.id
                );
                (step, Some("Drives keep their places if /etc/fstab names them by UUID".to_owned()))
            }
            StoreFault::Unspecified => (format!("on {host}, run `{restart}`"), Some(if_dead)),
        };
        self.steps.push(step);
        let otherwise = otherwise.filter(|sentence| !self.otherwise.contains(sentence));
        self.otherwise.extend(otherwise);
    }

    fn add_stopped(&mut self, host: &HostProcesses<'_>) {
        let name = &host.name;
        let is_stopped = |member: &&&v1::Member| is_away(member) && member.forgetful.is_empty();
        let members = host.members.iter().filter(is_stopped);
        let nodes = host.nodes.iter().filter(|node| is_down(node) && node.failed_stores.is_empty());
        let is_installed = !host.host_name().is_empty();
        let processes: Vec<String> = match is_installed {
            true => members
                .map(|_| "ashlar-member".to_owned())
                .chain(nodes.map(|it| unit_of(it)))
                .collect(),
            false => members
                .map(|it| format!("member-{}", it.id))
                .chain(nodes.map(|it| format!("node-{}", it.id)))
                .collect(),
        };
        if processes.is_empty() {
            return;
        }
        if !is_installed {
            return self.steps.push(format!("start {}", processes.join(", ")));
        }
        let is_in_pod = host.nodes.iter().any(|node| node.in_pod);
        let restart = match is_in_pod {
            true => format!(
                "see why the storage pod on {name} is not ready, with `kubectl describe pod`"
            ),
            false => format!("on {name}, run `systemctl restart {}`", processes.join(" ")),
        };
        if is_off(host) {
            self.steps.push(format!("power on {name}, or reconnect it to the network"));
            self.otherwise.push(format!("If it is running, then {restart}"));
            self.otherwise.push(format!("If it is lost for good, run `ashlar host retire {name}`"));
        } else if is_in_pod {
            self.steps.push(restart);
            self.otherwise.push(format!(
                "If {name} has no storage pod, give its Kubernetes node the label back"
            ));
        } else {
            self.steps.push(restart);
            let units = processes.join(" -u ");
            self.otherwise
                .push(format!("If that does not help, read `journalctl -u {units}` there"));
        }
    }
}

/// Whether nothing shows that the host is running.
fn is_off(host: &HostProcesses<'_>) -> bool {
    host.is_silent() && !host.nodes.iter().any(|node| refuses(node))
}

/// The remedy for the faults of a host's processes and drives, if it has any.
pub(super) fn of_host(host: &HostProcesses<'_>) -> Option<Remedy> {
    let (mut remedy, name) = (Remedy::default(), &host.name);
    // What a host said of its drives before it went off may be outdated, and no command can run there.
    if !is_off(host) {
        for node in &host.nodes {
            node.failed_stores.iter().for_each(|failed| remedy.add_drive(name, node, failed));
        }
    }
    remedy.add_stopped(host);
    let forgetful = host.members.iter().filter(|member| !member.forgetful.is_empty());
    remedy.steps.extend(
        forgetful.map(|member| format!("for member-{} on {name}: {}", member.id, member.remedy)),
    );
    remedy.steps.extend(host.nodes.iter().find(|node| is_cut_off(node)).map(|node| match node {
        _ if node.starting => {
            format!("wait a few seconds, until {name} has connected to its peers")
        }
        _ if node.starved || node.short_of_cpu => format!("for {name}: {MORE_CPU}"),
        _ => format!("repair the networks of {name} (cables, switches, firewall)"),
    }));
    (!remedy.steps.is_empty()).then_some(remedy)
}

/// The remedy for all faulty hosts of a zone. `None` if one of them has not reported how it is installed.
fn of_zone(status: &v1::GetStatusResponse) -> Option<String> {
    let hosts = hosts_of(&status.nodes, &status.members);
    let mut faulty: Vec<_> = hosts.iter().filter_map(|host| Some((host, of_host(host)?))).collect();
    if faulty.iter().any(|(host, _)| host.host_name().is_empty()) {
        return None;
    }
    if faulty.len() <= 1 {
        return faulty.pop().map(|(_, remedy)| remedy.to_string());
    }
    let steps = faulty.into_iter().take(HOSTS_MAX).flat_map(|(_, remedy)| remedy.steps).collect();
    let otherwise = vec!["`ashlar host list` says more for each host".to_owned()];
    Some(Remedy { steps, otherwise }.to_string())
}

/// Gives all warnings that follow from a fault the remedy of that fault. Their own would treat symptoms. Blocked writes
/// keep theirs, because it may be a decision about data.
pub(super) fn share(status: &v1::GetStatusResponse, checks: &mut [v1::HealthCheck]) {
    let remedies_of = |codes: &[&str]| {
        let of_code =
            |code: &&str| checks.iter().find(|it| it.code == *code && !it.remedy.is_empty());
        let remedies = codes.iter().filter_map(of_code).map(|check| check.remedy.clone());
        remedies.reduce(|all, next| format!("{all}; {next}"))
    };
    let planned = super::maintenance::explains_faults(status)
        .then(|| remedies_of(&[super::maintenance::CODE]));
    let Some(remedy) =
        planned.flatten().or_else(|| of_zone(status)).or_else(|| remedies_of(&OF_FAULTS))
    else {
        return;
    };
    let follows = |check: &&mut v1::HealthCheck| {
        !check.root_cause.is_empty() && check.outcome() == v1::HealthOutcome::Warning
    };
    checks.iter_mut().filter(follows).for_each(|check| check.remedy.clone_from(&remedy));
}

/// The check of master keys that only one host has.
pub(super) fn lone_master_keys(zone: &str, keys: &[v1::LoneMasterKey]) -> Option<v1::HealthCheck> {
    let code = "ZONE_KEY_COPIES";
    let v1::LoneMasterKey { host, key_file, spare_host, spare_key_file, .. } = keys.first()?;
    let mute = format!("run `ashlar health mute {code} --for 365d --zone {zone}`");
    if host.is_empty() {
        let lost = Vec::from_iter(
            keys.iter().filter(|it| it.host.is_empty()).map(|it| it.master_key.as_str()),
        );
        let found =
            format!("no host has the master key {} any more, which volumes need", lost.join(", "));
        let remedy = format!(
            "copy the key from your backup or from the former host's disk to /etc/ashlar/volume.key on a host that has none, \
             and run `ashlar cluster refresh` there. `ashlar key check` names the volumes. If the key is kept elsewhere, {mute}"
        );
        return Some(super::warning(code, found, remedy));
    }
    let found =
        keys.iter().map(|it| format!("only {} has the master key {}", it.host, it.master_key));
    let copy = match spare_host.as_str() {
        "" => format!(
            "copy {key_file}* from {host} to another host, under names that begin with that host's key file and .old"
        ),
        spare => format!(
            "copy {key_file}* from {host} to {spare_key_file}* on {spare}; then on {spare}, run `ashlar cluster refresh`"
        ),
    };
    let remedy = format!("{copy}. If you have a backup of the key, {mute}");
    Some(super::risk(super::warning(code, found.collect::<Vec<_>>().join("; "), remedy)))
}

#[cfg(test)]
mod tests;

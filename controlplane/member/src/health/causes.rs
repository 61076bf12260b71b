//! Names the fault behind a zone's problems, and finds the checks that only follow from it.

use super::hosts::node_title;
use super::inventory::{drive_of, drive_title};
use super::unavailable::is_retired;
use ashlar_controlplane_core::state::incident::record::CauseRecord;
use ashlar_proto::v1;
use std::collections::{BTreeMap, BTreeSet};

/// Most hosts, nodes or disks that a sentence names.
const NAMED_MAX: usize = 4;

/// The host in `host:port`.
#[must_use]
pub fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']'])
}

/// The label of a node's host, or else its address.
fn place_of(node: &v1::Node) -> &str {
    if node.host.is_empty() { host_of(&node.primary_address) } else { &node.host }
}

pub(super) fn is_down(node: &v1::Node) -> bool {
    node.state() == v1::NodeState::Dead && !is_retired(node)
}

/// Whether a node is dead by the word of its host's kernel, so that the host is running.
pub(super) fn refuses(node: &v1::Node) -> bool {
    node.absence() == v1::NodeAbsence::Refusing
}

fn has_lost_all_drives(node: &v1::Node) -> bool {
    !node.drives.is_empty() && node.failed_stores.len() >= node.drives.len()
}

pub(super) fn is_cut_off(node: &v1::Node) -> bool {
    node.state() == v1::NodeState::Up && !node.cause.is_empty() && !is_retired(node)
}

pub(super) const fn is_away(member: &v1::Member) -> bool {
    !member.reachable && !member.leader
}

/// The names with a verb, given in the singular and the plural. `None` without names.
pub(crate) fn sentence(names: &[String], [one, many]: [&str; 2]) -> Option<String> {
    let named = names.get(..NAMED_MAX).unwrap_or(names).join(", ");
    match names.len() {
        0 => None,
        1 => Some(format!("{named} {one}")),
        2..=NAMED_MAX => Some(format!("{named} {many}")),
        all => Some(format!("{named} and {} more {many}", all - NAMED_MAX)),
    }
}

/// What is down: a whole rack, whole hosts, and single processes.
fn down(nodes: &[v1::Node], members: &[v1::Member]) -> Vec<String> {
    let mut hosts = BTreeMap::<_, Vec<_>>::new();
    for node in nodes.iter().filter(|node| !is_retired(node)) {
        // A node whose drives have failed has ended because of that.
        let is_stopped = is_down(node) && !has_lost_all_drives(node);
        hosts.entry(place_of(node)).or_default().push((format!("node-{}", node.id), is_stopped));
    }
    for member in members {
        let (address, witness) =
            (host_of(&member.address), if member.witness { "witness " } else { "" });
        let beside = nodes.iter().find(|node| host_of(&node.primary_address) == address);
        hosts
            .entry(beside.map_or(address, place_of))
            .or_default()
            .push((format!("{witness}member-{}", member.id), is_away(member)));
    }
    let of_nodes = nodes.iter().map(|node| (place_of(node), &node.host_name));
    let of_members = members.iter().map(|member| (host_of(&member.address), &member.host_name));
    let host_names: BTreeMap<_, _> =
        of_nodes.chain(of_members).filter(|(_, name)| !name.is_empty()).collect();
    let mut names = Vec::new();
    let racks: BTreeSet<_> =
        nodes.iter().filter(|node| is_down(node)).map(|node| &node.rack).collect();
    for rack in racks.into_iter().filter(|rack| !rack.is_empty()) {
        let own = || nodes.iter().filter(|node| node.rack == *rack && !is_retired(node));
        let own_hosts: BTreeSet<_> = own().map(place_of).collect();
        if own_hosts.len() > 1 && own().all(is_down) {
            names.push(format!("rack {rack} ({} nodes)", own().count()));
            hosts.retain(|host, _| !own_hosts.contains(host));
        }
    }
    for (host, processes) in hosts {
        let away: Vec<_> = processes
            .iter()
            .filter(|(_, is_away)| *is_away)
            .map(|(name, _)| name.clone())
            .collect();
        if let Some(name) = host_names.get(host).filter(|_| !away.is_empty()) {
            let whole = match away.len() {
                some if some < processes.len()
                    || nodes.iter().any(|it| place_of(it) == host && refuses(it)) =>
                {
                    names.extend(away.iter().map(|process| format!("{process} on {name}")));
                    continue;
                }
                ..=NAMED_MAX => format!("host {name} ({})", away.join(", ")),
                all => format!("host {name} ({all} processes)"),
            };
            names.push(whole);
            continue;
        }
        match away.len() {
            all @ 2..=NAMED_MAX if all == processes.len() => {
                names.push(format!("host {host} ({})", away.join(", ")))
            }
            all @ 2.. if all == processes.len() && nodes.iter().any(|node| node.host == host) => {
                names.push(format!("host {host} ({all} processes)"))
            }
            _ => names.extend(away),
        }
    }
    names
}

/// The faults of nodes, members and disks, if there are any.
pub(crate) fn root_cause(nodes: &[v1::Node], members: &[v1::Member]) -> Option<CauseRecord> {
    let named = |is: &dyn Fn(&v1::Node) -> bool| {
        Vec::from_iter(nodes.iter().filter(|node| is(node)).map(node_title))
    };
    let lacks_cpu = |node: &v1::Node| node.starved || node.short_of_cpu;
    let starting = named(&|node| is_cut_off(node) && node.starting);
    let cut_off = named(&|node| is_cut_off(node) && !node.starting && !lacks_cpu(node));
    let starved = named(&|node| {
        (is_cut_off(node) && !node.starting && lacks_cpu(node))
            || (node.starved && node.absence() == v1::NodeAbsence::Silent)
    });
    let disks = nodes.iter().flat_map(|node| {
        node.failed_stores.iter().map(|store| match drive_of(node, store) {
            Some(drive) => format!("drive {}", drive_title(drive, &node.host_name)),
            None => format!("disk {} of node-{}", store.folder, node.id),
        })
    });
    let disks: Vec<_> = disks.collect();
    let sentences = [
        sentence(&down(nodes, members), ["is down", "are down"]),
        sentence(&starved, ["last reported a lack of CPU"; 2]),
        sentence(&starting, ["is starting", "are starting"]),
        sentence(&cut_off, ["has lost a network", "have lost a network"]),
        sentence(&disks, ["has failed", "have failed"]),
    ];
    let text = sentences.into_iter().flatten().collect::<Vec<_>>().join("; ");
    let weight = 2 * named(&is_down).len()
        + cut_off.len()
        + starting.len()
        + disks.len()
        + starved.len()
        + members.iter().filter(|member| is_away(member)).count();
    (weight > 0).then(|| CauseRecord { text, weight: u32::try_from(weight).unwrap_or(u32::MAX) })
}

/// Marks the checks that such a fault explains.
pub(super) fn attribute(status: &v1::GetStatusResponse, checks: &mut [v1::HealthCheck]) {
    let Some(cause) = root_cause(&status.nodes, &status.members) else { return };
    let is_faulty =
        |node: &&v1::Node| is_down(node) || is_cut_off(node) || !node.failed_stores.is_empty();
    let faulty: BTreeSet<u32> = status.nodes.iter().filter(is_faulty).map(|node| node.id).collect();
    let waits_for_them =
        |chunk: &v1::StuckChunk| chunk.blocked_on.iter().any(|node| faulty.contains(node));
    for check in checks.iter_mut().filter(|check| super::counts(check)) {
        let follows = match check.code.as_str() {
            "ZONE_QUORUM" | "ZONE_MEMBERS" => status.members.iter().any(is_away),
            "ZONE_NODES_UP" | "ZONE_STORES" | "ZONE_CHUNKS_WHOLE" => !faulty.is_empty(),
            "ZONE_SPARE_NODE" | "ZONE_HEADROOM" | "ZONE_ERASED" | "ZONE_CELL" | "ZONE_SURVIVAL" => {
                status.nodes.iter().any(is_down)
            }
            "ZONE_CLASSES" => {
                status.nodes.iter().any(|it| is_down(it) && !it.drive_class.is_empty())
            }
            "ZONE_CHUNKS_STUCK" | "ZONE_CLIENTS" => status.stuck.iter().any(waits_for_them),
            super::maintenance::CODE => true,
            "ZONE_INTERRUPTION" => super::limit::LimitView::of(status).is_none(),
            _ => false,
        };
        if follows {
            check.root_cause.clone_from(&cause.text);
        }
    }
}

/// Orders the checks under a cause: the fault itself comes first.
#[must_use]
pub fn is_symptom(code: &str) -> bool {
    !["ZONE_NODES_UP", "ZONE_STORES", "ZONE_MEMBERS", "ZONE_ANSWERS"].contains(&code)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_thing_that_is_down_is_named() {
        let cause = |down: &[u32], member_away| {
            let node = |id| v1::Node {
                id,
                state: if down.contains(&id) { v1::NodeState::Dead } else { v1::NodeState::Up }
                    .into(),
                primary_address: format!("10.0.0.{id}:7000"),
                rack: if id < 3 { "left" } else { "right" }.into(),
                ..Default::default()
            };
            let member = |id| v1::Member {
                id,
                address: format!("10.0.0.{id}:7100"),
                reachable: id != member_away,
                ..Default::default()
            };
            root_cause(&[1, 2, 3].map(node), &[1, 3].map(member)).unwrap_or_default().text
        };
        assert_eq!(cause(&[], 0), "");
        assert_eq!(cause(&[3], 0), "node-3 is down");
        assert_eq!(cause(&[3], 3), "host 10.0.0.3 (node-3, member-3) is down");
        assert_eq!(cause(&[1, 2], 1), "rack left (2 nodes) is down");
    }
}

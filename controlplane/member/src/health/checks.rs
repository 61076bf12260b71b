//! The checks of a zone: members, nodes, space, networks, chunks, load.

use super::limit::LimitView;
use super::networks::PoorNetworkView;
use super::partitions::PartitionedPairs;
use super::space::{self, FullStores};
use super::stuck::{self, StuckChunks, StuckGroup};
use super::unavailable::{self, AwayNode, RebuildOutlook, copies_wanted, is_retired};
use super::words::{age, counted};
use super::{check, failed_store_sentences, failure, hosts, load, ok, risk, unanswered, warning};
use ashlar_proto::v1;

use std::collections::BTreeSet;
use std::net::SocketAddr;

/// A member this far behind needs a long time to catch up, or a snapshot.
const ENTRIES_BEHIND_MAX: u64 = 10_000;

/// Nodes send a heartbeat every 300 ms.
const HEARTBEAT_MAX_MILLIS: u64 = 1_500;

/// Nodes make erase progress every few seconds, regardless of the backlog.
const ERASING_STALLED_MAX_MILLIS: u64 = 5 * 60_000;

/// How long discarded writes are a warning. No replica can tell whether they mattered.
const DISCARD_SHOWN_MILLIS: u64 = 24 * 3_600_000;

/// Number of groups of stuck chunks that are described.
const STUCK_NAMED_MAX: usize = 5;

fn node_name(node: u32) -> String {
    format!("node-{node}")
}

fn is_up(node: &v1::Node) -> bool {
    node.state() == v1::NodeState::Up
}

pub(super) fn all(status: &v1::GetStatusResponse, now: u64) -> Vec<v1::HealthCheck> {
    let found = format!("member-{} is the leader in term {}", status.leader, status.term);
    if !status.rolled_back.is_empty() {
        // All else that this control plane knows is out of date.
        let remedy = "no volume can fail over until this is repaired; see \"Restored members\" in docs/operate/recovery.md";
        return vec![failure("ZONE_ROLLED_BACK", &status.rolled_back, remedy)];
    }
    let mut checks = vec![
        match status.leader {
            0 => unanswered("no leader is known"),
            _ => ok("ZONE_ANSWERS", found),
        },
        quorum(status),
        check_members_healthy(status),
        check_members_caught_up(status),
        nodes_up(status),
        risk(heartbeats(status)),
        spare_node(status),
        stores(status),
        check_space(status),
        hosts::headroom(status, copies_wanted(status)),
        risk(networks(status)),
        check_networks_healthy(status),
        degraded(status),
        stuck(status, now),
        interruption(status),
        erasing(status),
        creating(status, now),
        risk(scrub(status)),
        clients(status),
    ];
    if let Some(load) = &status.load {
        let remedy = "`ashlar zone load` shows the callers; stop one, or limit it with `ashlar throttle set --caller`";
        let workers = status.operations.iter().flat_map(|operations| &operations.workers);
        let shedding = workers.filter(|worker| !worker.shedding_for.is_empty());
        let mut found = load::overloads(load);
        found.extend(shedding.map(|worker| {
            format!("{} sheds snapshot calls, and {} makes most", worker.name, worker.shedding_for)
        }));
        checks.push(check("ZONE_LOAD", &found, "no calls are shed", remedy));
        let remedy = &load::end_throttles(&status.zone, load);
        checks.push(check(
            "ZONE_THROTTLES",
            &load::throttles(load),
            "no calls are throttled",
            remedy,
        ));
    }
    checks.extend(super::operations::checks(status));
    checks.extend(super::regional::checks(status));
    checks.extend(hosts::checks(status));
    checks.extend(status.health.iter().flat_map(client_hosts));
    let lone_keys = status.health.as_ref().map_or(&[][..], |it| &it.lone_master_keys);
    checks.extend(super::remedies::lone_master_keys(&status.zone, lone_keys));
    if !status.missed_growths.is_empty() {
        let found = format!("a rescue missed the growth of {}", status.missed_growths.join(", "));
        let remedy = "start all nodes and run `ashlar upgrade finalize`: the chunks then return";
        checks.push(failure("ZONE_MISSED_GROWTH", found, remedy));
    }
    checks.extend(status.rescue.iter().flat_map(|it| super::rescue::checks(&status.zone, it)));
    checks.extend(discarded_writes(status, now));
    checks.extend(super::maintenance::check(status));
    checks.extend(status.health.iter().flat_map(|it| super::containment::checks(&status.zone, it)));
    checks.extend(status.health.iter().flat_map(super::planned::checks));
    checks.extend(status.capacity.as_deref().into_iter().flat_map(super::capacity::checks));
    checks.extend(status.trust.iter().flat_map(|trust| super::trust::checks(trust, now)));
    checks.extend(super::config::disagreement(status));
    checks
}

fn client_hosts(gathered: &v1::ZoneHealth) -> impl Iterator<Item = v1::HealthCheck> + use<> {
    let found = |code, faults: &[String], remedy| {
        (!faults.is_empty()).then(|| warning(code, faults.join("; "), remedy))
    };
    let remedy = "mend that on its host, where the standby repeats its test every few seconds";
    let standbys = found("ZONE_STANDBYS", &gathered.unfit_standbys, remedy);
    let remedy =
        "see `ashlar key check`; `ashlar key rotate` on a host with all these keys leaves one";
    standbys
        .into_iter()
        .chain(found("ZONE_MASTER_KEYS", &gathered.mixed_master_keys, remedy).map(risk)).chain(found("ZONE_LAYERS", &gathered.layer_faults, "bring back their nodes and free space; delete what `ashlar snapshot list --local` shows as damaged, and its clones"))
}

fn discarded_writes(status: &v1::GetStatusResponse, now: u64) -> Option<v1::HealthCheck> {
    let recent = || {
        let all =
            status.nodes.iter().filter_map(|node| Some((node.id, node.discarded_writes.as_ref()?)));
        all.filter(|(_, writes)| now.saturating_sub(writes.at_unix_millis) < DISCARD_SHOWN_MILLIS)
    };
    let found = recent().map(|(node, writes)| {
        let (which, more) = match writes.committed {
            true => ("committed writes", ", and possibly of more volumes"),
            false => ("the last writes", ""),
        };
        format!(
            "{} discarded {which} of a returning replica of {}{more}",
            node_name(node),
            writes.volume
        )
    });
    let found = found.collect::<Vec<_>>().join("; ");
    let remedy = if recent().any(|(_, writes)| writes.committed) {
        "acknowledged writes are lost, because a node was restored from a snapshot or a salvage passed \
         the replica over: check all volumes that the node's log names with \"discarding\", or revert them to a snapshot"
    } else {
        "harmless after a power cut; if a node was restored from a snapshot, they may have been \
         acknowledged: check the volumes that its log names"
    };
    (!found.is_empty()).then(|| warning("ZONE_WRITES_DISCARDED", found, remedy))
}

/// How many more members may fail.
fn quorum(status: &v1::GetStatusResponse) -> v1::HealthCheck {
    let code = "ZONE_QUORUM";
    let votes = |member: &&v1::Member| member.role() != v1::MemberRole::Learner;
    let voters = status.members.iter().filter(votes).count();
    let well = |member: &&v1::Member| member.reachable || member.leader;
    let here = status.members.iter().filter(votes).filter(well).count();
    let spare = here.saturating_sub(voters / 2 + 1);
    let members = counted(voters, "voting member", "voting members");
    let found = format!("{here} of {members} reachable; {spare} more may fail");
    if spare == 0 {
        let remedy = if here < voters {
            "restart the missing members, or replace lost ones with `ashlar controlplane \
                 remove` and `add`"
        } else {
            return risk(warning(
                code,
                found,
                match voters {
                    2 => {
                        "add a third member, so that one may fail: `ashlar cluster join TOKEN --witness` on a host \
                          without drives, or `ashlar controlplane add`"
                    }
                    _ if status.members.iter().all(|member| !member.host_name.is_empty()) => {
                        "run `ashlar cluster join TOKEN --store DIR` on two more hosts, with a token from `ashlar cluster \
                         token`: three members tolerate the failure of one"
                    }
                    _ => {
                        "add members with `ashlar controlplane add`: three tolerate the failure of one"
                    }
                },
            ));
        };
        return warning(code, found, remedy);
    }
    if voters % 2 == 0 {
        let remedy = "add or remove a member: an even number tolerates no more failures than \
                          one member less";
        return risk(warning(code, found, remedy));
    }
    ok(code, found)
}

fn check_members_healthy(status: &v1::GetStatusResponse) -> v1::HealthCheck {
    let code = "ZONE_MEMBERS";
    let mut faults = Vec::new();
    let mut remedies = Vec::new();
    for member in &status.members {
        if !member.forgetful.is_empty() {
            faults.push(format!("member-{}: {}", member.id, member.forgetful));
            remedies.push(format!("member-{}: {}", member.id, member.remedy));
        } else if !member.reachable && !member.leader {
            let witness = if member.witness { "witness " } else { "" };
            let host = if member.host_name.is_empty() {
                String::new()
            } else {
                format!(" on {}", member.host_name)
            };
            faults.push(format!("{witness}member-{}{host} is unreachable", member.id));
            remedies.push(format!("start member-{} at {}", member.id, member.address));
        }
    }
    check(code, &faults, "all members are healthy", &remedies.join("; "))
}

fn check_members_caught_up(status: &v1::GetStatusResponse) -> v1::HealthCheck {
    let newest = status.members.iter().map(|member| member.matched_index).max().unwrap_or(0);
    let behind = |member: &v1::Member| newest.saturating_sub(member.matched_index);
    let faults: Vec<String> = status
        .members
        .iter()
        .filter(|member| member.reachable && behind(member) > ENTRIES_BEHIND_MAX)
        .map(|member| format!("member-{} is {} entries behind", member.id, behind(member)))
        .collect();
    let remedy = "check its disk and network: it cannot keep up with the zone";
    check("ZONE_MEMBERS_LEVEL", &faults, "all members are up to date", remedy)
}

fn nodes_up(status: &v1::GetStatusResponse) -> v1::HealthCheck {
    let away = AwayNode::all(&status.nodes, &RebuildOutlook::of(status));
    let found: Vec<String> =
        AwayNode::collapse_similar(&away).into_iter().map(|one| one.found).collect();
    let up = status.nodes.iter().filter(|node| is_up(node)).count();
    let up = counted(up, "node is up", "nodes are up");
    let fine = match status.nodes.iter().filter(|node| !is_up(node)).count() {
        0 => up,
        off => format!(
            "{up}, {}",
            counted(off, "is drained and shut down", "are drained and shut down")
        ),
    };
    check("ZONE_NODES_UP", &found, &fine, &AwayNode::next_steps(&away))
}

fn heartbeats(status: &v1::GetStatusResponse) -> v1::HealthCheck {
    let late: Vec<String> = status
        .nodes
        .iter()
        .filter(|node| {
            let is_late = node.heartbeat_millis_ago > HEARTBEAT_MAX_MILLIS;
            node.short_of_cpu || ((node.starved || is_up(node)) && is_late)
        })
        .map(|node| match node.starved || node.short_of_cpu {
            true => format!("{} is starved of CPU", node_name(node.id)),
            false => format!("{}: {} ms ago", node_name(node.id), node.heartbeat_millis_ago),
        })
        .collect();
    let remedy = match status.nodes.iter().any(|node| node.starved || node.short_of_cpu) {
        true => unavailable::MORE_CPU,
        false => "check the node's CPU load and its connection to the control plane",
    };
    check("ZONE_HEARTBEATS", &late, "all heartbeats are recent", remedy)
}

/// A lost replica can only be rebuilt if there is one more node than a volume has replicas. A zone that was built
/// without that node, such as one of three hosts, waits for the lost node instead.
fn spare_node(status: &v1::GetStatusResponse) -> v1::HealthCheck {
    let (code, wanted) = ("ZONE_SPARE_NODE", copies_wanted(status));
    let (up, [one, many]) =
        (hosts::count(status.nodes.iter().filter(|node| is_up(node))), hosts::unit_of(status));
    let found = format!(
        "{} up, volumes need {}",
        counted(up, &format!("{one} is"), &format!("{many} are")),
        counted(wanted, "replica", "replicas")
    );
    if up < wanted && status.volumes.is_empty() {
        let remedy = format!(
            "add {many} before you create volumes with that many replicas, or lower `placement.default_copies`"
        );
        return risk(warning(code, found, remedy));
    }
    if up < wanted {
        return warning(
            code,
            found,
            format!("start or add {many}: there are not enough for all replicas"),
        );
    }
    if up == wanted
        && up < hosts::count(status.nodes.iter().filter(|node| is_up(node) || !is_retired(node)))
    {
        return warning(
            code,
            found,
            format!("start or add a {one}: otherwise a lost replica cannot be rebuilt"),
        );
    }
    ok(code, found)
}

fn stores(status: &v1::GetStatusResponse) -> v1::HealthCheck {
    let mut lost: Vec<String> = status.nodes.iter().flat_map(failed_store_sentences).collect();
    // Nodes of earlier releases report only their working stores.
    let bare = status
        .nodes
        .iter()
        .filter(|node| is_up(node) && node.stores.is_empty() && node.failed_stores.is_empty());
    lost.extend(bare.map(|node| format!("{} has no working store", node_name(node.id))));
    check(
        "ZONE_STORES",
        &lost,
        "all stores are working",
        "mount or replace the disk, then restart the node",
    )
}

fn check_space(status: &v1::GetStatusResponse) -> v1::HealthCheck {
    let code = "ZONE_ROOM";
    match FullStores::of(&status.nodes) {
        Some(full) if full.is_urgent() => failure(code, full.found(), space::remedy(&status.nodes)),
        Some(full) => warning(code, full.found(), space::remedy(&status.nodes)),
        None => {
            let fine = format!("no store is more than {} % full", space::WARNING_PERCENT);
            ok(code, fine)
        }
    }
}

fn networks(status: &v1::GetStatusResponse) -> v1::HealthCheck {
    let ip = |text: &str| text.parse::<SocketAddr>().ok().map(|address| address.ip());
    let mut said = BTreeSet::new();
    let same: Vec<String> = status
        .nodes
        .iter()
        .filter(|node| {
            let primary = ip(&node.primary_address);
            primary.is_some() && primary == ip(&node.replication_address)
        })
        .map(|node| match node.host_name.as_str() {
            "" => format!("{} has both on {}", node_name(node.id), node.primary_address),
            host => format!("{host} has both on {}", super::causes::host_of(&node.primary_address)),
        })
        .filter(|sentence| said.insert(sentence.clone()))
        .collect();
    let remedy = format!(
        "give the replication network its own addresses and interface. If the hosts have only one network, run \
         `ashlar health mute ZONE_NETWORKS_DIFFER --for 365d --zone {}`",
        status.zone
    );
    check("ZONE_NETWORKS_DIFFER", &same, "all nodes use two networks", &remedy)
}

fn check_networks_healthy(status: &v1::GetStatusResponse) -> v1::HealthCheck {
    let poor = PoorNetworkView::all(status);
    let mut next: BTreeSet<&str> = poor.iter().map(PoorNetworkView::next_action).collect();
    let mut found = PoorNetworkView::findings(&poor);
    if let Some(pairs) = PartitionedPairs::of(status).finding() {
        found.push(pairs);
        next.insert(PartitionedPairs::NEXT_ACTION);
    }
    // The advice for a primary network begins with that for a replication network.
    let is_new = |one: &&str| !next.iter().any(|other| other != one && other.starts_with(one));
    let next: Vec<&str> = next.iter().copied().filter(is_new).collect();
    let fine = "no network is known to be slow or lossy";
    check("ZONE_NETWORKS", &found, fine, &next.join("; "))
}

fn degraded(status: &v1::GetStatusResponse) -> v1::HealthCheck {
    let counts = status.chunks.unwrap_or_default();
    let all = counted(counts.total, "chunk", "chunks");
    let mut faults: Vec<String> = (counts.degraded > 0)
        .then(|| format!("{} of {all} with too few replicas", counts.degraded))
        .into_iter()
        .collect();
    let has_one_left = |volume: &v1::Volume| {
        volume.copies_wanted == 2 && volume.chunks.is_some_and(|chunks| chunks.degraded > 0)
    };
    if status.volumes.iter().any(has_one_left) {
        faults.push("volumes with two replicas now keep new writes on a single drive".to_owned());
    }
    let fine = format!("{} of {all} with all replicas", counts.whole);
    let remedy = match RebuildOutlook::of(status).lacks_hosts {
        _ if status.nodes.iter().all(is_up) => {
            "wait: all nodes are up, and `ashlar remirror list` shows how the replicas catch up"
        }
        true => "restart the missing nodes",
        false => {
            "restart the missing nodes, or wait until the replicas are rebuilt (`ashlar volume status`)"
        }
    };
    check("ZONE_CHUNKS_WHOLE", &faults, &fine, remedy)
}

fn stuck(status: &v1::GetStatusResponse, now_millis: u64) -> v1::HealthCheck {
    let code = "ZONE_CHUNKS_STUCK";
    let stuck = StuckChunks::of(status, now_millis);
    if stuck.count == 0 {
        return ok(code, "no writes are blocked");
    }
    let named = stuck.groups.iter().take(STUCK_NAMED_MAX).map(StuckGroup::with_nodes);
    let named = named.collect::<Vec<_>>().join("; ");
    let chunks = counted(stuck.count, "chunk", "chunks");
    let found = format!("writes to {chunks} are blocked: {named}");
    let found = found.trim_end_matches(": ");
    let next = stuck.groups.iter().map(|group| group.next.as_str());
    let next: BTreeSet<&str> = next.filter(|text| !text.is_empty()).collect();
    let next: Vec<&str> = next.into_iter().collect();
    let remedy = if next.is_empty() { vec!["ashlar status"] } else { next }.join("; ");
    failure(code, found, remedy)
}

fn interruption(status: &v1::GetStatusResponse) -> v1::HealthCheck {
    let (code, [one, many]) = ("ZONE_INTERRUPTION", hosts::unit_of(status));
    if let Some(limit) = LimitView::of(status) {
        // A limit is easily forgotten once the emergency is over.
        return warning(
            code,
            limit.words(),
            format!("run `ashlar remirror limit --clear --zone {}`", status.zone),
        );
    }
    match &status.interruption {
        Some(now) if now.on && now.lost > 0 => warning(
            code,
            format!(
                "large interruption: {}",
                counted(now.lost, &format!("{one} is lost"), &format!("{many} are lost"))
            ),
            "restart the lost nodes; until then only chunks with a single replica are rebuilt",
        ),
        // Nothing is left to be done.
        Some(_) => {
            let found = "a large interruption has ended; searches for space are still throttled";
            ok(code, found)
        }
        None => ok(code, "no large interruption"),
    }
}

/// Nodes erase deleted data within seconds. A node that is down does so when it returns.
fn erasing(status: &v1::GetStatusResponse) -> v1::HealthCheck {
    let code = "ZONE_ERASED";
    let found = match status.erasing_replicas {
        0 => return ok(code, "all deleted volumes are erased"),
        waiting => {
            let replicas = counted(waiting, "replica", "replicas");
            format!("{replicas} not erased yet (moved, or from deleted volumes)")
        }
    };
    if status.nodes.iter().all(is_up) {
        let remedy = "look for errors in the logs of the nodes, and restart them one by one: the \
                          space is not free until it is erased";
        return match status.erasing_stalled_millis {
            Some(millis) if millis < ERASING_STALLED_MAX_MILLIS => ok(code, found),
            Some(millis) => {
                let found = format!("{found}, and no progress for {} min", millis / 60_000);
                warning(code, found, remedy)
            }
            // A leader on an older release does not report whether erasing makes progress.
            None => warning(code, found, remedy),
        };
    }
    let remedy = "restart the nodes that hold them: their space is not free until they are erased; or remove the \
             nodes permanently (`ashlar node remove`)";
    warning(code, found, remedy)
}

fn creating(status: &v1::GetStatusResponse, now_millis: u64) -> v1::HealthCheck {
    let slow: Vec<String> = status
        .volumes
        .iter()
        .filter(|volume| {
            volume.state() == v1::VolumeState::Creating && !stuck::is_being_made(volume, now_millis)
        })
        .map(|volume| format!("{} {}", volume.id, volume.name).trim_end().to_owned())
        .collect();
    let remedy =
        "run `ashlar volume status VOLUME` to see which node is missing, or delete the volume";
    check("ZONE_VOLUMES_MADE", &slow, "no volume is stuck in creation", remedy)
}

/// What clients see may be invisible to the zone, such as a firewall in front of one host.
fn clients(status: &v1::GetStatusResponse) -> v1::HealthCheck {
    let words = |client: &v1::TroubledClient| {
        let v1::ClientReport { problem, since_millis, .. } =
            client.report.clone().unwrap_or_default();
        format!("{} on {} for {}: {problem}", client.volume, client.client_name, age(since_millis))
    };
    let mut found: Vec<String> =
        status.troubled_clients.iter().take(STUCK_NAMED_MAX).map(words).collect();
    found.extend((status.troubled_clients.len() > STUCK_NAMED_MAX).then(|| "and more".to_owned()));
    let remedy = "see `ashlar volume health VOLUME`, and `ashlar doctor` on the client's host";
    if !found.is_empty() {
        return warning("ZONE_CLIENTS", found.join("; "), remedy);
    }
    // Only a risk: a host that was shut down without detaching looks the same.
    let silent = status.volumes.iter().filter_map(|volume| {
        let attachment = volume.attachment.as_ref()?;
        let (name, time) = (&attachment.client_name, age(super::client_silence(attachment)?));
        let volume = if volume.name.is_empty() { &volume.id } else { &volume.name };
        Some(format!("{volume} on {name} has been silent for {time}"))
    });
    let silent: Vec<String> = silent.take(STUCK_NAMED_MAX).collect();
    risk(check("ZONE_CLIENTS", &silent, "no client reports a problem", remedy))
}

fn scrub(status: &v1::GetStatusResponse) -> v1::HealthCheck {
    let off: Vec<String> = status
        .nodes
        .iter()
        .filter(|node| is_up(node))
        .flat_map(|node| node.stores.iter().map(move |store| (node, store)))
        .filter(|(_, store)| store.capacity_bytes > 0 && !is_scrubbed(store))
        .map(|(node, store)| format!("{} store {}", node_name(node.id), store.id))
        .collect();
    let remedy = "set scrub_bytes_per_second above 0 to detect damage in data that is rarely read";
    check("ZONE_SCRUB", &off, "all stores are scrubbed in the background", remedy)
}

/// Whether its scrub is running, or has completed a pass.
fn is_scrubbed(store: &v1::Store) -> bool {
    store.scrub.is_some_and(|scrub| scrub.bytes_per_second > 0 || scrub.cycles > 0)
}

#[cfg(test)]
mod tests;

//! Checks of each zone: members, nodes, space, chunks; and whether this host reaches its nodes.

use std::collections::BTreeSet;
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use ashlar_proto::v1;

use super::DoctorCheck;
use super::files::{Configs, NamedConfig};
use super::region::ZoneReplies;
use crate::connect::unix_millis;
use crate::node::NodeView;
use crate::node::networks::PoorNetworkView;
use crate::node::partitions::PartitionedPairs;
use crate::node::space::{self, FullStores};
use crate::node::unavailable::AwayNode;
use crate::remirror::limit::LimitView;
use crate::render::counted;
use crate::size;
use crate::stuck::{self, StuckChunks, StuckGroup};
use crate::zone::load;

/// A member this far behind needs a long time to catch up, or a snapshot.
const ENTRIES_BEHIND_MAX: u64 = 10_000;

/// Nodes send a heartbeat every 300 ms.
const HEARTBEAT_MAX_MILLIS: u64 = 1_500;

/// Time limit for a connection to a node.
const CONNECT_WITHIN: Duration = Duration::from_secs(1);

/// Nodes make erase progress every few seconds, regardless of the backlog.
const ERASING_STALLED_MAX_MILLIS: u64 = 5 * 60_000;

/// How long discarded writes are a warning. No replica can tell whether they mattered.
const DISCARD_SHOWN_MILLIS: u64 = 24 * 3_600_000;

/// Number of groups of stuck chunks that are described.
const STUCK_NAMED_MAX: usize = 5;

/// Runs all checks of all zones.
pub(super) fn checks(answers: &ZoneReplies, configs: &Configs) -> Vec<DoctorCheck> {
    let mut checks = Vec::new();
    for (name, answer) in &answers.zones {
        let zone = CheckedZone { about: format!("zone {name}") };
        match answer {
            Ok(status) => checks.extend(zone.all(status, configs)),
            Err(why) => checks.push(zone.unanswered(why)),
        }
    }
    checks
}

/// Runs the checks that need only the zone's own answer.
pub(super) fn of_answer(status: &v1::GetStatusResponse) -> Vec<DoctorCheck> {
    CheckedZone { about: format!("zone {}", status.zone) }.of_answer(status, &Configs::default())
}

/// The zone being checked.
struct CheckedZone {
    about: String,
}

fn node_name(node: u32) -> String {
    format!("node-{node}")
}

fn is_up(node: &v1::Node) -> bool {
    node.state() == v1::NodeState::Up
}

/// Nodes that have briefly missed heartbeats, or have not yet reported to a new leader.
fn silent(status: &v1::GetStatusResponse) -> usize {
    status.nodes.iter().filter(|node| node.state() == v1::NodeState::Unknown).count()
}

impl CheckedZone {
    fn all(&self, status: &v1::GetStatusResponse, configs: &Configs) -> Vec<DoctorCheck> {
        let mut checks = self.of_answer(status, configs);
        checks.push(self.reached(status, |address| {
            TcpStream::connect_timeout(&address, CONNECT_WITHIN).map(drop)
        }));
        checks
    }

    fn unanswered(&self, why: &str) -> DoctorCheck {
        let remedy = "start a majority of its members; volumes stay available meanwhile, but changes are not \
                      possible";
        DoctorCheck::failure("ZONE_ANSWERS", &self.about, why, remedy)
    }

    fn of_answer(&self, status: &v1::GetStatusResponse, configs: &Configs) -> Vec<DoctorCheck> {
        let found = format!("member-{} is the leader in term {}", status.leader, status.term);
        if !status.rolled_back.is_empty() {
            // All else that this control plane knows is out of date.
            let remedy = "attached volumes keep working without failover; see \"Restored members\" in docs/recovery.md";
            return vec![DoctorCheck::failure(
                "ZONE_ROLLED_BACK",
                &self.about,
                &status.rolled_back,
                remedy,
            )];
        }
        let now = unix_millis();
        let mut checks = vec![
            match status.leader {
                0 => self.unanswered("no leader is known"),
                _ => DoctorCheck::ok("ZONE_ANSWERS", &self.about, found),
            },
            self.quorum(status),
            self.check_members_healthy(status),
            self.check_members_caught_up(status),
            self.nodes_up(status),
            self.check_local_nodes(status, configs),
            self.heartbeats(status),
            self.spare_node(status),
            self.stores(status, configs),
            self.check_space(status),
            self.headroom(status),
            self.networks(status),
            self.check_networks_healthy(status),
            self.degraded(status),
            self.stuck(status, now),
            self.interruption(status),
            self.erasing(status),
            self.creating(status, now),
            self.scrub(status),
        ];
        if let Some(load) = &status.load {
            let remedy = "`ashlar zone load` shows the callers; stop one, or limit it with `ashlar throttle set --caller`";
            checks.push(self.check(
                "ZONE_LOAD",
                &load::overloads(load),
                "no calls are shed",
                remedy,
            ));
            let remedy = "see `ashlar throttle list`; `ashlar throttle clear` or `ashlar zone rejoin` ends it";
            checks.push(self.check(
                "ZONE_THROTTLES",
                &load::throttles(load),
                "no calls are throttled",
                remedy,
            ));
        }
        checks.extend(super::operations::checks(&self.about, status));
        if !status.missed_growths.is_empty() {
            let found =
                format!("a rescue missed the growth of {}", status.missed_growths.join(", "));
            let remedy =
                "start all nodes and run `ashlar upgrade finalize`: the chunks then return";
            checks.push(DoctorCheck::failure("ZONE_MISSED_GROWTH", &self.about, found, remedy));
        }
        checks.extend(self.discarded_writes(status, now));
        checks
    }

    fn discarded_writes(&self, status: &v1::GetStatusResponse, now: u64) -> Option<DoctorCheck> {
        let recent = status.nodes.iter().filter_map(|node| {
            let writes = node.discarded_writes.as_ref()?;
            (now.saturating_sub(writes.at_unix_millis) < DISCARD_SHOWN_MILLIS).then(|| {
                let (name, volume) = (node_name(node.id), &writes.volume);
                format!("{name} discarded the last writes of a returning replica of {volume}")
            })
        });
        let found = recent.collect::<Vec<_>>().join("; ");
        let remedy = "harmless after a power cut; if a node was restored from a snapshot, they may have been \
                      acknowledged: check the volumes that its log names";
        (!found.is_empty())
            .then(|| DoctorCheck::warning("ZONE_WRITES_DISCARDED", &self.about, found, remedy))
    }

    /// A check that is ok without faults, and a warning otherwise.
    fn check(
        &self,
        code: &'static str,
        faults: &[String],
        fine: &str,
        remedy: &str,
    ) -> DoctorCheck {
        if faults.is_empty() {
            return DoctorCheck::ok(code, &self.about, fine);
        }
        DoctorCheck::warning(code, &self.about, faults.join("; "), remedy)
    }

    /// How many more members may fail.
    fn quorum(&self, status: &v1::GetStatusResponse) -> DoctorCheck {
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
                "add members with `ashlar controlplane add`: three tolerate the failure of one"
            };
            return DoctorCheck::warning(code, &self.about, found, remedy);
        }
        if voters % 2 == 0 {
            let remedy = "add or remove a member: an even number tolerates no more failures than \
                          one member less";
            return DoctorCheck::warning(code, &self.about, found, remedy);
        }
        DoctorCheck::ok(code, &self.about, found)
    }

    fn check_members_healthy(&self, status: &v1::GetStatusResponse) -> DoctorCheck {
        let code = "ZONE_MEMBERS";
        let mut faults = Vec::new();
        let mut remedies = Vec::new();
        for member in &status.members {
            if !member.forgetful.is_empty() {
                faults.push(format!("member-{}: {}", member.id, member.forgetful));
                remedies.push(format!("member-{}: {}", member.id, member.remedy));
            } else if !member.reachable && !member.leader {
                faults.push(format!("member-{} is unreachable", member.id));
                remedies.push(format!("start member-{} at {}", member.id, member.address));
            }
        }
        self.check(code, &faults, "all members are healthy", &remedies.join("; "))
    }

    fn check_members_caught_up(&self, status: &v1::GetStatusResponse) -> DoctorCheck {
        let newest = status.members.iter().map(|member| member.matched_index).max().unwrap_or(0);
        let behind = |member: &v1::Member| newest.saturating_sub(member.matched_index);
        let faults: Vec<String> = status
            .members
            .iter()
            .filter(|member| member.reachable && behind(member) > ENTRIES_BEHIND_MAX)
            .map(|member| format!("member-{} is {} entries behind", member.id, behind(member)))
            .collect();
        let remedy = "check its disk and network: it cannot keep up with the zone";
        self.check("ZONE_MEMBERS_LEVEL", &faults, "all members are up to date", remedy)
    }

    fn nodes_up(&self, status: &v1::GetStatusResponse) -> DoctorCheck {
        let away = AwayNode::collapse_similar(&AwayNode::all(&status.nodes));
        let found: Vec<String> = away.iter().map(|one| one.found.clone()).collect();
        let next: BTreeSet<&str> = away.iter().map(|one| one.next.as_str()).collect();
        let next: Vec<&str> = next.into_iter().collect();
        let up = status.nodes.iter().filter(|node| is_up(node)).count();
        let up = counted(up, "node is up", "nodes are up");
        let fine = match status.nodes.iter().filter(|node| !is_up(node)).count() {
            0 => up,
            off => format!(
                "{up}, {}",
                counted(off, "is drained and shut down", "are drained and shut down")
            ),
        };
        self.check("ZONE_NODES_UP", &found, &fine, &next.join("; "))
    }

    /// Whether the nodes configured on this host are the ones registered under their numbers. A node with copied
    /// folders is rejected and exits; this check explains why on its host.
    fn check_local_nodes(&self, status: &v1::GetStatusResponse, configs: &Configs) -> DoctorCheck {
        let mut elsewhere = Vec::new();
        for NamedConfig { name, config } in &configs.nodes {
            let runs = |node: &&v1::Node| {
                is_up(node) && node.id == config.node.0 && status.zone == config.zone.to_string()
            };
            let Some(node) = status.nodes.iter().find(runs) else { continue };
            let Ok(there) = node.primary_address.parse::<SocketAddr>() else { continue };
            let mut here = config.primary_address;
            if here.port() == 0 {
                // The host picks a port at each start.
                here.set_port(there.port());
            }
            if here != there {
                let node = node_name(config.node.0);
                elsewhere
                    .push(format!("{node} is running at {there}, but {name} configures {here}"));
            }
        }
        let remedy = "if its folders were cloned from that node, give it empty ones and a unique number; if only its \
             address has changed, restart it";
        let fine = "no configured node is running at another address";
        self.check("ZONE_NODES_HERE", &elsewhere, fine, remedy)
    }

    fn heartbeats(&self, status: &v1::GetStatusResponse) -> DoctorCheck {
        let late: Vec<String> = status
            .nodes
            .iter()
            .filter(|node| is_up(node) && node.heartbeat_millis_ago > HEARTBEAT_MAX_MILLIS)
            .map(|node| format!("{}: {} ms ago", node_name(node.id), node.heartbeat_millis_ago))
            .collect();
        let remedy = "check the node's CPU load and its connection to the control plane";
        self.check("ZONE_HEARTBEATS", &late, "all heartbeats are recent", remedy)
    }

    /// A lost replica can only be rebuilt if there is one more node than a volume has replicas.
    fn spare_node(&self, status: &v1::GetStatusResponse) -> DoctorCheck {
        let code = "ZONE_SPARE_NODE";
        let up = status.nodes.iter().filter(|node| is_up(node)).count();
        let wanted = status.volumes.iter().map(|volume| volume.copies_wanted).max();
        let wanted = usize::try_from(wanted.unwrap_or(space::COPIES_USUAL)).unwrap_or(usize::MAX);
        let found = format!(
            "{}, volumes need {}",
            counted(up, "node is up", "nodes are up"),
            counted(wanted, "replica", "replicas")
        );
        if up < wanted && status.volumes.is_empty() {
            let remedy = "add nodes before you create volumes with that many replicas";
            return DoctorCheck::warning(code, &self.about, found, remedy);
        }
        if up + silent(status) >= wanted && up < wanted {
            let remedy = "run this again: within seconds each unresponsive node sends a heartbeat or is declared dead";
            return DoctorCheck::warning(code, &self.about, found, remedy);
        }
        if up < wanted {
            let remedy = "start or add nodes: there are not enough for all replicas";
            return DoctorCheck::failure(code, &self.about, found, remedy);
        }
        if up == wanted {
            let remedy = "add a node: otherwise a lost replica cannot be rebuilt";
            return DoctorCheck::warning(code, &self.about, found, remedy);
        }
        DoctorCheck::ok(code, &self.about, found)
    }

    /// Nodes of earlier releases report only their working stores; the configuration says how many there should be.
    fn stores(&self, status: &v1::GetStatusResponse, configs: &Configs) -> DoctorCheck {
        let mut lost = Vec::new();
        for node in &status.nodes {
            lost.extend(NodeView::from(node).failed_store_sentences());
        }
        for node in status.nodes.iter().filter(|node| is_up(node) && node.failed_stores.is_empty())
        {
            let configured = configs.nodes.iter().find(|named| {
                let config = &named.config;
                config.zone.to_string() == status.zone && config.node.0 == node.id
            });
            let wanted = configured.map_or(1, |named| named.config.stores.len());
            if node.stores.len() < wanted {
                let name = node_name(node.id);
                let wanted = counted(wanted, "store", "stores");
                lost.push(format!("{name}: {} of {wanted} working", node.stores.len()));
            }
        }
        let remedy = "mount or replace the disk, then restart the node";
        self.check("ZONE_STORES", &lost, "all stores are working", remedy)
    }

    fn check_space(&self, status: &v1::GetStatusResponse) -> DoctorCheck {
        let code = "ZONE_ROOM";
        match FullStores::of(&status.nodes) {
            Some(full) if full.is_urgent() => {
                DoctorCheck::failure(code, &self.about, full.found(), space::REMEDY)
            }
            Some(full) => DoctorCheck::warning(code, &self.about, full.found(), space::REMEDY),
            None => {
                let fine = format!("no store is more than {} % full", space::WARNING_PERCENT);
                DoctorCheck::ok(code, &self.about, fine)
            }
        }
    }

    /// Whether the other nodes have space for all replicas of the fullest node.
    fn headroom(&self, status: &v1::GetStatusResponse) -> DoctorCheck {
        let code = "ZONE_HEADROOM";
        let up: Vec<&v1::Node> = status.nodes.iter().filter(|node| is_up(node)).collect();
        // As in placement, each replica counts at its full size, however little is written. The headroom is available
        // to these replicas.
        let taken = |node: &v1::Node| node.used_bytes.max(node.promised_bytes);
        let free = |node: &v1::Node| node.capacity_bytes.saturating_sub(taken(node));
        let Some(fullest) = up.iter().max_by_key(|node| taken(node)) else {
            return DoctorCheck::skipped(code, &self.about, "no node is up");
        };
        let others: u64 =
            up.iter().filter(|node| node.id != fullest.id).map(|node| free(node)).sum();
        let found = format!(
            "{} holds {}, the other nodes have {} free",
            node_name(fullest.id),
            size::show(taken(fullest)),
            size::show(others)
        );
        if others >= taken(fullest) {
            return DoctorCheck::ok(code, &self.about, found);
        }
        let remedy = "add nodes: if this one is lost, its replicas cannot be rebuilt";
        DoctorCheck::warning(code, &self.about, found, remedy)
    }

    fn networks(&self, status: &v1::GetStatusResponse) -> DoctorCheck {
        let ip = |text: &str| text.parse::<SocketAddr>().ok().map(|address| address.ip());
        let same: Vec<String> = status
            .nodes
            .iter()
            .filter(|node| {
                let primary = ip(&node.primary_address);
                primary.is_some() && primary == ip(&node.replication_address)
            })
            .map(|node| format!("{} has both on {}", node_name(node.id), node.primary_address))
            .collect();
        let remedy = "give the replication network its own addresses and interface";
        self.check("ZONE_NETWORKS_DIFFER", &same, "all nodes use two networks", remedy)
    }

    fn check_networks_healthy(&self, status: &v1::GetStatusResponse) -> DoctorCheck {
        let poor = PoorNetworkView::all(status);
        let mut next: BTreeSet<&str> = poor.iter().map(PoorNetworkView::next_action).collect();
        let mut found = PoorNetworkView::findings(&poor);
        if let Some(pairs) = PartitionedPairs::of(status).finding() {
            found.push(pairs);
            next.insert(PartitionedPairs::NEXT_ACTION);
        }
        let next: Vec<&str> = next.into_iter().collect();
        let fine = "no network is known to be slow or lossy";
        self.check("ZONE_NETWORKS", &found, fine, &next.join("; "))
    }

    /// Clients on this host need the primary network; only nodes need the replication network.
    fn reached(
        &self,
        status: &v1::GetStatusResponse,
        connect: impl Fn(SocketAddr) -> std::io::Result<()>,
    ) -> DoctorCheck {
        let mut faults = Vec::new();
        for node in status.nodes.iter().filter(|node| is_up(node)) {
            let outcome = node
                .primary_address
                .parse()
                .map_err(|_| "invalid address".to_owned())
                .and_then(|address| connect(address).map_err(|error| error.to_string()));
            if let Err(error) = outcome {
                let name = node_name(node.id);
                faults.push(format!("{name} at {}: {error}", node.primary_address));
            }
        }
        let code = "ZONE_REACHED_FROM_HERE";
        if faults.is_empty() {
            return DoctorCheck::ok(code, &self.about, "this host reaches all nodes that are up");
        }
        let remedy =
            "allow this host to connect to the primary network, or attach volumes on another host";
        DoctorCheck::failure(code, &self.about, faults.join("; "), remedy)
    }

    fn degraded(&self, status: &v1::GetStatusResponse) -> DoctorCheck {
        let counts = status.chunks.unwrap_or_default();
        let all = counted(counts.total, "chunk", "chunks");
        let faults: Vec<String> = (counts.degraded > 0)
            .then(|| format!("{} of {all} with too few replicas", counts.degraded))
            .into_iter()
            .collect();
        let fine = format!("{} of {all} with all replicas", counts.whole);
        let remedy = "restart the missing nodes, or wait until the replicas are rebuilt (`ashlar \
                      volume status`)";
        self.check("ZONE_CHUNKS_WHOLE", &faults, &fine, remedy)
    }

    fn stuck(&self, status: &v1::GetStatusResponse, now_millis: u64) -> DoctorCheck {
        let code = "ZONE_CHUNKS_STUCK";
        let stuck = StuckChunks::of(status, now_millis);
        if stuck.count == 0 {
            return DoctorCheck::ok(code, &self.about, "no writes are blocked");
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
        DoctorCheck::failure(code, &self.about, found, remedy)
    }

    fn interruption(&self, status: &v1::GetStatusResponse) -> DoctorCheck {
        let code = "ZONE_INTERRUPTION";
        if let Some(limit) = LimitView::of(status) {
            // A limit is easily forgotten once the emergency is over.
            return DoctorCheck::warning(code, &self.about, limit.words(), LimitView::REMEDY);
        }
        match &status.interruption {
            Some(now) if now.on && now.lost > 0 => DoctorCheck::warning(
                code,
                &self.about,
                format!(
                    "large interruption: {}",
                    counted(now.lost, "node is lost", "nodes are lost")
                ),
                "restart the lost nodes; until then only chunks with a single replica are rebuilt",
            ),
            // Nothing is left to be done.
            Some(_) => {
                let found =
                    "a large interruption has ended; searches for space are still throttled";
                DoctorCheck::ok(code, &self.about, found)
            }
            None => DoctorCheck::ok(code, &self.about, "no large interruption"),
        }
    }

    /// Nodes erase deleted data within seconds. A node that is down does so when it returns.
    fn erasing(&self, status: &v1::GetStatusResponse) -> DoctorCheck {
        let code = "ZONE_ERASED";
        let found = match status.erasing_replicas {
            0 => return DoctorCheck::ok(code, &self.about, "all deleted volumes are erased"),
            waiting => {
                let replicas = counted(waiting, "replica", "replicas");
                format!("{replicas} not erased yet (moved, or from deleted volumes)")
            }
        };
        if status.nodes.iter().all(is_up) {
            let remedy = "look for errors in the logs of the nodes, and restart them one by one: the \
                          space is not free until it is erased";
            return match status.erasing_stalled_millis {
                Some(millis) if millis < ERASING_STALLED_MAX_MILLIS => {
                    DoctorCheck::ok(code, &self.about, found)
                }
                Some(millis) => {
                    let found = format!("{found}, and no progress for {} min", millis / 60_000);
                    DoctorCheck::warning(code, &self.about, found, remedy)
                }
                // A leader on an older release does not report whether erasing makes progress.
                None => DoctorCheck::warning(code, &self.about, found, remedy),
            };
        }
        let remedy = "restart the nodes that hold them: their space is not free until they are erased; or remove the \
             nodes permanently (`ashlar node remove`)";
        DoctorCheck::warning(code, &self.about, found, remedy)
    }

    fn creating(&self, status: &v1::GetStatusResponse, now_millis: u64) -> DoctorCheck {
        let slow: Vec<String> = status
            .volumes
            .iter()
            .filter(|volume| {
                volume.state() == v1::VolumeState::Creating
                    && !stuck::is_being_made(volume, now_millis)
            })
            .map(|volume| format!("{} {}", volume.id, volume.name).trim_end().to_owned())
            .collect();
        let remedy =
            "run `ashlar volume status VOLUME` to see which node is missing, or delete the volume";
        self.check("ZONE_VOLUMES_MADE", &slow, "no volume is stuck in creation", remedy)
    }

    fn scrub(&self, status: &v1::GetStatusResponse) -> DoctorCheck {
        let off: Vec<String> = status
            .nodes
            .iter()
            .filter(|node| is_up(node))
            .flat_map(|node| node.stores.iter().map(move |store| (node, store)))
            .filter(|(_, store)| store.capacity_bytes > 0 && !is_scrubbed(store))
            .map(|(node, store)| format!("{} store {}", node_name(node.id), store.id))
            .collect();
        let remedy =
            "set scrub_bytes_per_second above 0 to detect damage in data that is rarely read";
        self.check("ZONE_SCRUB", &off, "all stores are scrubbed in the background", remedy)
    }
}

/// Whether its scrub is running, or has completed a pass.
fn is_scrubbed(store: &v1::Store) -> bool {
    store.scrub.is_some_and(|scrub| scrub.bytes_per_second > 0 || scrub.cycles > 0)
}

#[cfg(test)]
mod tests;

//! Members lose their network at bad moments: while the zone changes its membership, and in the middle of a snapshot.

use std::net::UdpSocket;

use ashlar_tests::cluster::Cluster;
use ashlar_tests::{needs, wait};
use serde_json::Value;

use super::{WITHIN, Zone, first_follower};
use crate::dev_networks::Namespaces;

/// A zone whose processes have networks of their own, if the host supports that.
fn start() -> Option<(Zone, Namespaces)> {
    if !needs::has_all("members", needs::NETWORK) {
        return None;
    }
    let mut cluster = Cluster::start(&["--netns", "--nodes", "3", "--no-mount"]);
    let (namespaces, endpoints) = (Namespaces::of(&mut cluster), cluster.members().join(","));
    Some((Zone { cluster, endpoints, added: Vec::new() }, namespaces))
}

fn name(member: u64) -> String {
    format!("member-{member}")
}

impl Zone {
    fn leader(&self) -> u64 {
        wait::until("a leader", WITHIN, || {
            self.members()?.iter().find(|member| member["role"] == "leader")?["id"].as_u64()
        })
    }

    fn create(&self, volume: &str) {
        self.must(&["volume", "create", volume, "--size", "64MiB"]);
    }

    /// Names of all volumes, in order.
    fn volumes(&self) -> Vec<String> {
        let list: Value =
            serde_json::from_str(&self.must(&["volume", "list", "-o", "json"])).unwrap();
        let volumes = list["volumes"].as_array().unwrap().iter();
        let mut names: Vec<_> = volumes.map(|it| it["name"].as_str().unwrap().to_owned()).collect();
        names.sort();
        names
    }

    /// The address that this host has on the network of the members.
    fn own_address(&self) -> String {
        let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
        socket.connect(self.endpoints.split(',').next().unwrap()).unwrap();
        socket.local_addr().unwrap().ip().to_string()
    }
}

#[test]
#[ignore = "slow"]
fn a_member_that_missed_a_change_of_members_is_needed_for_the_next_one() {
    let Some((mut zone, namespaces)) = start() else { return };
    let behind = first_follower(&zone);
    namespaces.link(&name(behind), "primary", "down");
    zone.add_at(&zone.own_address());
    zone.create("during");

    // Three of four are a majority: the two remaining members need the one that has never heard of the fourth.
    let first = (1..=3).filter(|id| *id != behind);
    let lost = first.max_by_key(|id| *id == zone.leader()).unwrap();
    namespaces.link(&name(lost), "primary", "down");
    let list = ["volume", "list", "--timeout", "3", "--endpoint", &zone.endpoints];
    wait::until("the zone to have no majority", WITHIN, || {
        (zone.cluster.ashlar(&list).0 != 0).then_some(())
    });
    namespaces.link(&name(behind), "primary", "up");
    zone.create("after");

    zone.take_out(lost);
    namespaces.link(&name(lost), "primary", "up");
    zone.wait_removed(lost);
    assert_eq!(zone.volumes(), ["after", "demo", "during"]);
    wait::until("three members to answer", WITHIN, || {
        let members = zone.members()?;
        (members.len() == 3 && members.iter().all(|it| it["reachable"] == true)).then_some(())
    });
    zone.wait_for_nodes();
}

/// Number of entries after which members compact their logs here.
const COMPACT_AFTER: u64 = 16;

/// What a member logs when it has installed a snapshot from the leader.
const INSTALLED: &str = "installed a snapshot";

/// Drops large packets to a member once the first of them have passed: a snapshot transfer starts but never finishes.
const CUT_SNAPSHOT: &str = "table ip test { counter lost { }; chain in { type filter hook input priority 0; \
     meta length > 1000 quota over 16 kbytes counter name lost drop; }; }";

#[test]
#[ignore = "slow"]
fn a_member_whose_snapshot_is_cut_off_and_loses_its_sender_gets_a_whole_one_and_can_lead() {
    let Some((zone, namespaces)) = start() else { return };
    let all = [1, 2, 3].map(name);
    for member in &all {
        zone.cluster.configure(member, "timing.compact_after_entries", COMPACT_AFTER);
        zone.cluster.kill(member);
    }
    let behind = first_follower(&zone);
    zone.cluster.must(&["dev", "kill", &name(behind)]);
    zone.must(&["volume", "create", "wide", "--size", "8GiB", "--chunk-size", "64MiB"]);
    (0..2 * COMPACT_AFTER).for_each(|number| zone.create(&format!("v{number}")));
    let volumes = zone.volumes();

    let nft = |words: &[&str]| namespaces.run(&name(behind), &[&["nft"], words].concat());
    nft(&[CUT_SNAPSHOT]);
    let log = zone.cluster.folder().join(format!("log/{}.log", name(behind)));
    let snapshots = || std::fs::read_to_string(&log).unwrap().matches(INSTALLED).count();
    let before = snapshots();
    zone.cluster.must(&["dev", "start", &name(behind)]);
    wait::until("packets of the snapshot to be lost", WITHIN, || {
        (!nft(&["list", "counter", "ip", "test", "lost"]).contains("packets 0 ")).then_some(())
    });
    assert_eq!(snapshots(), before, "the snapshot is too small to be cut");
    let sender = name(zone.leader());
    // Otherwise its kernel would send the rest.
    namespaces.link(&sender, "primary", "down");
    nft(&["delete table ip test"]);
    // It is now one of two reachable members.
    zone.create("zzz");
    wait::until("a whole snapshot", WITHIN, || (snapshots() > before).then_some(()));

    namespaces.link(&sender, "primary", "up");
    wait::until("the member to lead", WITHIN, || {
        let leader = zone.leader();
        (leader == behind).then_some(()).or_else(|| {
            zone.cluster.kill(&name(leader));
            None
        })
    });
    assert_eq!(zone.volumes(), [volumes, vec!["zzz".to_owned()]].concat());
}

//! A zone on a simulated network, in virtual time: real members, scripted nodes, and the faults that a test can inject.
//!
//! The test runs on a host of its own. See "The gRPC layer" in docs/internals/testing.md.

use super::ZoneCalls;
use ashlar_client::control::ControlPlane;
use ashlar_proto::connector::Connector;
use ashlar_proto::v1;
use ashlar_types::ZoneId;
use member::{MemberHost, PORT};
use network::HostNetwork;
use node::NodeHost;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::Future;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tonic::transport::{Channel, Endpoint};

pub(crate) use member::Leaks;
pub(crate) use run::simulate;

mod libc_overrides;
mod log;
mod member;
mod network;
mod node;
mod run;

/// Default deadline of a call.
pub(crate) const CALL_WITHIN: Duration = Duration::from_secs(5);
/// What a leader logs when it loses contact with all other members.
pub(crate) const LOST_QUORUM: &str = "stepped down to follower since quorum is not active";
/// Longest wait for anything.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Latency of a slow link: long enough to inject a fault while much data is in flight.
const SLOW: Duration = Duration::from_millis(50);
/// Polling interval: one turn of all hosts.
const CHECK_EVERY: Duration = Duration::from_millis(5);

/// The host that runs the test.
pub(crate) const TESTER: &str = "tester";

/// The hosts of a zone.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ZoneLayout {
    pub(crate) members: u64,
    pub(crate) nodes: u32,
    /// Entries after which a member takes a snapshot.
    pub(crate) compact_after: usize,
    /// Whether there is a second zone, with one member and no node.
    pub(crate) other_zone: bool,
}

impl ZoneLayout {
    /// The default zone.
    pub(crate) const ZONE: Self =
        Self { members: 3, nodes: 3, compact_after: 8_192, other_zone: false };
}

/// The hosts.
#[derive(Clone, Debug)]
pub(crate) struct SimulatedZone(Rc<Hosts>);

#[derive(Debug)]
struct Hosts {
    members: BTreeMap<u64, Rc<MemberHost>>,
    addresses: BTreeMap<u64, String>,
    nodes: BTreeMap<u32, Rc<NodeHost>>,
    /// The test's own connections.
    network: HostNetwork,
    orders: RefCell<Vec<HostAction>>,
    expected: RefCell<Vec<&'static str>>,
}

/// An action on a process or a link, applied between two turns.
#[derive(Debug)]
enum HostAction {
    Kill(String),
    Start(String),
    Slow(String, String),
}

/// The host of the member of the other zone.
pub(crate) const OTHER_ZONE: &str = "other-zone";

pub(crate) fn member(id: u64) -> String {
    format!("member-{id}")
}

pub(crate) fn node(number: u32) -> String {
    format!("node-{number}")
}

impl SimulatedZone {
    /// Sets up the hosts; they run from the first turn on.
    pub(crate) fn new(sim: &mut turmoil::Sim<'_>, layout: ZoneLayout) -> Self {
        let [zone, other]: [ZoneId; 2] = ["a", "b"].map(|zone| zone.parse().expect("a name"));
        let at = |id| (id, format!("{}:{PORT}", sim.lookup(member(id))));
        let addresses: BTreeMap<u64, String> = (1..=layout.members).map(at).collect();
        let mut zones = BTreeMap::new();
        if layout.other_zone {
            let alone = BTreeMap::from([(1, format!("{}:{PORT}", sim.lookup(OTHER_ZONE)))]);
            zones.insert(zone, addresses.values().cloned().collect());
            zones.insert(other, alone.values().cloned().collect());
            let host = MemberHost::new((other, 1), alone, zones.clone(), layout.compact_after);
            add_member(sim, OTHER_ZONE.to_owned(), &Rc::new(host));
        }
        let mut members = BTreeMap::new();
        for id in 1..=layout.members {
            let (all, zones) = (addresses.clone(), zones.clone());
            let host = Rc::new(MemberHost::new((zone, id), all, zones, layout.compact_after));
            add_member(sim, member(id), &host);
            members.insert(id, host);
        }
        let mut nodes = BTreeMap::new();
        for number in 1..=layout.nodes {
            let dialled = addresses.values().cloned().collect();
            let host = Rc::new(NodeHost::new(zone, number, dialled));
            nodes.insert(number, Rc::clone(&host));
            sim.host(node(number), move || {
                let host = Rc::clone(&host);
                async move { host.run().await }
            });
        }
        let (orders, expected) = Default::default();
        Self(Rc::new(Hosts {
            members,
            addresses,
            nodes,
            network: HostNetwork::default(),
            orders,
            expected,
        }))
    }

    /// Applies the test's pending orders between two turns.
    pub(crate) fn execute(&self, sim: &mut turmoil::Sim<'_>) {
        for order in self.0.orders.take() {
            match order {
                HostAction::Kill(host) => {
                    sim.crash(host.as_str());
                    let of_member = |(id, _): &(&u64, &Rc<MemberHost>)| member(**id) == host;
                    let killed = self.0.members.iter().find(of_member);
                    killed.into_iter().for_each(|(_, member)| member.lose_unsynced());
                }
                HostAction::Start(host) => sim.bounce(host),
                HostAction::Slow(one, other) => sim.set_link_latency(one, other, SLOW),
            }
        }
    }

    /// Kills a process: its connections break, and unsynced data may be lost.
    pub(crate) async fn kill(&self, host: String) {
        self.order(HostAction::Kill(host)).await;
    }

    /// Restarts a process that was killed or has exited.
    pub(crate) async fn start(&self, host: String) {
        self.order(HostAction::Start(host)).await;
    }

    /// From now on messages between two hosts take [`SLOW`].
    pub(crate) async fn slow_down(&self, one: String, other: String) {
        self.order(HostAction::Slow(one, other)).await;
    }

    async fn order(&self, order: HostAction) {
        self.0.orders.borrow_mut().push(order);
        sleep(CHECK_EVERY).await;
    }

    /// Silently partitions two hosts. Their messages are held until they are reconnected.
    pub(crate) fn silence(&self, one: &str, other: &str) {
        turmoil::hold(one, other);
    }

    /// Reconnects two hosts.
    pub(crate) fn reconnect(&self, one: &str, other: &str) {
        turmoil::release(one, other);
    }

    /// Cuts a member off from all other members and nodes. Callers still reach it.
    pub(crate) fn isolate(&self, id: u64) {
        self.others(id).for_each(|other| self.silence(&member(id), &other));
    }

    /// Ends the isolation of a member.
    pub(crate) fn rejoin(&self, id: u64) {
        self.others(id).for_each(|other| self.reconnect(&member(id), &other));
    }

    fn others(&self, id: u64) -> impl Iterator<Item = String> {
        let members = self.0.members.keys().filter(move |other| **other != id).copied().map(member);
        members.chain(self.0.nodes.keys().copied().map(node))
    }

    /// Shuts a member down gracefully, and returns what it leaked.
    pub(crate) async fn stop_member(&self, id: u64) -> Leaks {
        let host = Rc::clone(&self.0.members[&id]);
        host.shut_down();
        self.until("the member has ended", async || host.leaks()).await
    }

    /// Bytes that a member has received since the test began.
    pub(crate) fn received(&self, id: u64) -> u64 {
        self.0.members[&id].network.received()
    }

    /// Connections that a member has open to another host.
    pub(crate) fn connections(&self, id: u64, host: &str) -> usize {
        self.0.members[&id].network.open_to(turmoil::lookup(host))
    }

    /// Declares a warning or error as expected in this test.
    pub(crate) fn expect(&self, line: &'static str) {
        self.0.expected.borrow_mut().push(line);
    }

    pub(crate) fn expected(&self) -> Vec<&'static str> {
        self.0.expected.borrow().clone()
    }

    /// The real control-plane client of an attaching program, configured with all members.
    pub(crate) fn client(&self) -> ControlPlane {
        let addresses: Vec<String> = self.0.addresses.values().cloned().collect();
        let network = std::sync::Arc::new(self.0.network.clone());
        ControlPlane::over(network, &addresses).expect("addresses of members")
    }

    /// Waits until there is a leader and all nodes have a stream to it.
    pub(crate) async fn ready(&self) -> u64 {
        self.until("all nodes are up", async || {
            let status = self.status().await;
            let up = status.nodes.iter().filter(|node| node.state() == v1::NodeState::Up).count();
            (up == self.0.nodes.len()).then_some(status.leader)
        })
        .await
    }

    /// Waits for a condition, with a timeout.
    pub(crate) async fn until<T>(&self, what: &str, look: impl AsyncFn() -> Option<T>) -> T {
        let looked = async {
            loop {
                if let Some(found) = look().await {
                    return found;
                }
                sleep(CHECK_EVERY).await;
            }
        };
        timeout(TIMEOUT, looked).await.unwrap_or_else(|_| panic!("never: {what}"))
    }
}

impl ZoneCalls for SimulatedZone {
    const CALL_WITHIN: Duration = CALL_WITHIN;

    fn members(&self) -> impl Iterator<Item = u64> {
        self.0.members.keys().copied()
    }

    fn channel(&self, member: u64) -> Channel {
        let endpoint = Endpoint::from_shared(format!("http://{}", self.0.addresses[&member]));
        self.0.network.way(&endpoint.expect("an address"))
    }
}

/// Makes a host run a member each time it starts.
fn add_member(sim: &mut turmoil::Sim<'_>, name: String, host: &Rc<MemberHost>) {
    let host = Rc::clone(host);
    sim.host(name, move || {
        let host = Rc::clone(&host);
        async move { Box::pin(host.run()).await }
    });
}

/// How long something took.
pub(crate) async fn timed<T>(act: impl Future<Output = T>) -> (Duration, T) {
    let began = tokio::time::Instant::now();
    let done = act.await;
    (began.elapsed(), done)
}

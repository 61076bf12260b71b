//! The hosts of a story, what can happen to them, and the calls that somebody beside them makes.

use crate::wires::Wires;
use ashlar_client::control::ControlPlane;
use ashlar_proto::connector::Connector;
use ashlar_proto::deadline::{BoundedChannel, DefaultDeadline};
use ashlar_proto::v1;
use ashlar_proto::v1::cluster_service_client::ClusterServiceClient;
use ashlar_proto::v1::volume_service_client::VolumeServiceClient;
use ashlar_types::ZoneId;
use member::{MemberHost, PORT};
use node::NodeHost;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::Future;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tonic::transport::{Channel, Endpoint};

pub(crate) use member::Left;

mod member;
mod node;

/// How long a call may take that says nothing else.
pub(crate) const CALL_WITHIN: Duration = Duration::from_secs(5);
/// What a leader logs that no other member hears any more.
pub(crate) const LEFT_ALONE: &str = "stepped down to follower since quorum is not active";
/// Longest wait for anything.
const PATIENCE: Duration = Duration::from_secs(30);
/// A long way, so that something can happen while much is on it.
const SLOW: Duration = Duration::from_millis(50);
/// Between two looks at what is waited for: a turn of all hosts.
const LOOK_EVERY: Duration = Duration::from_millis(5);

/// The host that a story is told on.
pub(crate) const STORY: &str = "story";

/// Who takes part.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cast {
    pub(crate) members: u64,
    pub(crate) nodes: u32,
    /// Entries after which a member takes a snapshot.
    pub(crate) compact_after: usize,
    /// There is another zone, with one member and no node.
    pub(crate) abroad: bool,
}

impl Cast {
    /// A zone as most have it.
    pub(crate) const ZONE: Self =
        Self { members: 3, nodes: 3, compact_after: 8_192, abroad: false };
}

/// The hosts.
#[derive(Clone, Debug)]
pub(crate) struct Stage(Rc<Hosts>);

#[derive(Debug)]
struct Hosts {
    members: BTreeMap<u64, Rc<MemberHost>>,
    addresses: BTreeMap<u64, String>,
    nodes: BTreeMap<u32, Rc<NodeHost>>,
    /// The story's own connections.
    wires: Wires,
    orders: RefCell<Vec<Order>>,
    expected: RefCell<Vec<&'static str>>,
}

/// What is done to a process, or to the way between two, between two turns.
#[derive(Debug)]
enum Order {
    Kill(String),
    Start(String),
    Slow(String, String),
}

/// The host of the member of the other zone.
pub(crate) const ABROAD: &str = "abroad";

pub(crate) fn member(id: u64) -> String {
    format!("member-{id}")
}

pub(crate) fn node(number: u32) -> String {
    format!("node-{number}")
}

impl Stage {
    /// Sets hosts up; they run from the first turn on.
    pub(crate) fn set(sim: &mut turmoil::Sim<'_>, cast: Cast) -> Self {
        let [zone, other]: [ZoneId; 2] = ["a", "b"].map(|zone| zone.parse().expect("a name"));
        let at = |id| (id, format!("{}:{PORT}", sim.lookup(member(id))));
        let addresses: BTreeMap<u64, String> = (1..=cast.members).map(at).collect();
        let mut zones = BTreeMap::new();
        if cast.abroad {
            let alone = BTreeMap::from([(1, format!("{}:{PORT}", sim.lookup(ABROAD)))]);
            zones.insert(zone, addresses.values().cloned().collect());
            zones.insert(other, alone.values().cloned().collect());
            let host = MemberHost::new((other, 1), alone, zones.clone(), cast.compact_after);
            run(sim, ABROAD.to_owned(), &Rc::new(host));
        }
        let mut members = BTreeMap::new();
        for id in 1..=cast.members {
            let (all, zones) = (addresses.clone(), zones.clone());
            let host = Rc::new(MemberHost::new((zone, id), all, zones, cast.compact_after));
            run(sim, member(id), &host);
            members.insert(id, host);
        }
        let mut nodes = BTreeMap::new();
        for number in 1..=cast.nodes {
            let dialled = addresses.values().cloned().collect();
            let host = Rc::new(NodeHost::new(zone, number, dialled));
            nodes.insert(number, Rc::clone(&host));
            sim.host(node(number), move || {
                let host = Rc::clone(&host);
                async move { host.live().await }
            });
        }
        let (orders, expected) = Default::default();
        Self(Rc::new(Hosts {
            members,
            addresses,
            nodes,
            wires: Wires::default(),
            orders,
            expected,
        }))
    }

    /// Between two turns: kills and starts what the story has ordered.
    pub(crate) fn carry_out(&self, sim: &mut turmoil::Sim<'_>) {
        for order in self.0.orders.take() {
            match order {
                Order::Kill(host) => {
                    sim.crash(host.as_str());
                    let of_member = |(id, _): &(&u64, &Rc<MemberHost>)| member(**id) == host;
                    let killed = self.0.members.iter().find(of_member);
                    killed.into_iter().for_each(|(_, member)| member.lose_unsynced());
                }
                Order::Start(host) => sim.bounce(host),
                Order::Slow(one, other) => sim.set_link_latency(one, other, SLOW),
            }
        }
    }

    /// Kills a process: its connections break, and what it had not synced may be lost.
    pub(crate) async fn kill(&self, host: String) {
        self.order(Order::Kill(host)).await;
    }

    /// Starts a process that was killed, or has ended.
    pub(crate) async fn start(&self, host: String) {
        self.order(Order::Start(host)).await;
    }

    /// From now on messages between two hosts take [`SLOW`].
    pub(crate) async fn slow_down(&self, one: String, other: String) {
        self.order(Order::Slow(one, other)).await;
    }

    async fn order(&self, order: Order) {
        self.0.orders.borrow_mut().push(order);
        sleep(LOOK_EVERY).await;
    }

    /// Nothing gets through between two hosts any more, and neither of them is told. What they send
    /// arrives when they hear each other again.
    pub(crate) fn silence(&self, one: &str, other: &str) {
        turmoil::hold(one, other);
    }

    /// They hear each other again.
    pub(crate) fn reconnect(&self, one: &str, other: &str) {
        turmoil::release(one, other);
    }

    /// A member hears no other one, and no node; whoever calls it is still heard.
    pub(crate) fn isolate(&self, id: u64) {
        self.others(id).for_each(|other| self.silence(&member(id), &other));
    }

    /// It hears all of them again.
    pub(crate) fn rejoin(&self, id: u64) {
        self.others(id).for_each(|other| self.reconnect(&member(id), &other));
    }

    fn others(&self, id: u64) -> impl Iterator<Item = String> {
        let members = self.0.members.keys().filter(move |other| **other != id).copied().map(member);
        members.chain(self.0.nodes.keys().copied().map(node))
    }

    /// Tells a member to end in order, and says what is left of it then.
    pub(crate) async fn end(&self, id: u64) -> Left {
        let host = Rc::clone(&self.0.members[&id]);
        host.end();
        self.until("the member has ended", async || host.left()).await
    }

    /// Bytes that a member has received since the story began.
    pub(crate) fn received(&self, id: u64) -> u64 {
        self.0.members[&id].wires.received()
    }

    /// Connections that a member has open to another host.
    pub(crate) fn connections(&self, id: u64, host: &str) -> usize {
        self.0.members[&id].wires.open_to(turmoil::lookup(host))
    }

    /// A warning or an error that belongs to the story.
    pub(crate) fn expect(&self, line: &'static str) {
        self.0.expected.borrow_mut().push(line);
    }

    pub(crate) fn expected(&self) -> Vec<&'static str> {
        self.0.expected.borrow().clone()
    }

    /// All members' numbers.
    pub(crate) fn members(&self) -> impl Iterator<Item = u64> + use<> {
        self.0.members.keys().copied().collect::<Vec<_>>().into_iter()
    }

    /// What a program has that attaches volumes: the real one, with all members to choose from.
    pub(crate) fn client(&self) -> ControlPlane {
        let addresses: Vec<String> = self.0.addresses.values().cloned().collect();
        let network = std::sync::Arc::new(self.0.wires.clone());
        ControlPlane::over(network, &addresses).expect("addresses of members")
    }

    /// A new connection to one member.
    pub(crate) fn channel(&self, id: u64) -> Channel {
        let endpoint = Endpoint::from_shared(format!("http://{}", self.0.addresses[&id]));
        self.0.wires.way(&endpoint.expect("an address"))
    }

    /// Calls about volumes, to one member.
    pub(crate) fn volumes(&self, id: u64) -> VolumeServiceClient<BoundedChannel> {
        self.volumes_within(id, CALL_WITHIN)
    }

    /// The same with another deadline.
    pub(crate) fn volumes_within(
        &self,
        id: u64,
        within: Duration,
    ) -> VolumeServiceClient<BoundedChannel> {
        VolumeServiceClient::new(DefaultDeadline(within).on(self.channel(id)))
    }

    /// Calls about the zone, to one member.
    pub(crate) fn cluster(&self, id: u64) -> ClusterServiceClient<BoundedChannel> {
        ClusterServiceClient::new(DefaultDeadline(CALL_WITHIN).on(self.channel(id)))
    }

    /// The zone as its leader sees it, from the first member that has an answer.
    pub(crate) async fn status(&self) -> v1::GetStatusResponse {
        self.until("a status", async || {
            for id in self.members() {
                let asked = self.cluster(id).get_status(v1::GetStatusRequest::default()).await;
                if let Ok(status) = asked {
                    return Some(status.into_inner());
                }
            }
            None
        })
        .await
    }

    /// Waits until somebody leads and all nodes have a stream to it.
    pub(crate) async fn ready(&self) -> u64 {
        self.until("all nodes are up", async || {
            let status = self.status().await;
            let up = status.nodes.iter().filter(|node| node.state() == v1::NodeState::Up).count();
            (up == self.0.nodes.len()).then_some(status.leader)
        })
        .await
    }

    /// Waits for something, with patience that ends.
    pub(crate) async fn until<T>(&self, what: &str, look: impl AsyncFn() -> Option<T>) -> T {
        let looked = async {
            loop {
                if let Some(found) = look().await {
                    return found;
                }
                sleep(LOOK_EVERY).await;
            }
        };
        timeout(PATIENCE, looked).await.unwrap_or_else(|_| panic!("never: {what}"))
    }
}

/// Has a host run a member, each time that it is started.
fn run(sim: &mut turmoil::Sim<'_>, name: String, host: &Rc<MemberHost>) {
    let host = Rc::clone(host);
    sim.host(name, move || {
        let host = Rc::clone(&host);
        async move { host.live().await }
    });
}

/// How long something took.
pub(crate) async fn timed<T>(act: impl Future<Output = T>) -> (Duration, T) {
    let began = tokio::time::Instant::now();
    let done = act.await;
    (began.elapsed(), done)
}

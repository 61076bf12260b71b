//! Zones with very many chunks, by real processes: what nodes cost that only hold them, how soon a restarted node serves
//! again, how soon one that was away is whole again, and how long the control plane lets its callers wait while volumes
//! and nodes come and go.
//!
//! Prints these times and judges none of them, but for hangs. The zone must be whole in the end, and at night
//! keep its leader.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::print_stderr,
    reason = "a test ends by a panic and speaks"
)]

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant, SystemTime};

use ashlar_env::dice::{Dice, SeededDice};
use ashlar_proto::GRPC_MESSAGE_BYTES_MAX;
use ashlar_proto::client::{CallLimits, ControlPlaneClient, EachWithin, FailedTry, Member};
use ashlar_proto::reach::Tcp;
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;
use ashlar_proto::v1::cluster_service_client::ClusterServiceClient;
use ashlar_proto::v1::volume_service_client::VolumeServiceClient;
use ashlar_proto::within::BoundedChannel;
use ashlar_tests::cluster::Cluster;
use ashlar_tests::standstill::{Standstill, Watch};
use ashlar_tests::writer::Writer;
use ashlar_tests::{is_night, needs, sized, wait};
use ashlar_types::limit::{CHUNK_BYTES_MIN, CHUNKS_AT_CREATION_MAX, GROWTH_CHUNKS_MAX};
use nix::time::ClockId;
use nix::unistd::Pid;
use serde_json::Value;
use tokio::time::{sleep, timeout};
use tonic::{Response, Status};

const NODES: [&str; 4] = ["node-1", "node-2", "node-3", "node-4"];
/// Of a node. Every replica counts at its full size, and takes next to nothing while it is empty.
const CAPACITY_BYTES: u64 = 16 << 40;
/// As in an installation. With the 30 s of `dev`, other nodes would make replicas that are about to return.
const READOPT_WINDOW_SECONDS: u64 = 600;
/// How long a node is away: longer than every time-out.
const AWAY: Duration = Duration::from_secs(6);

/// What a node logs when the control plane has taken it in, and once it serves all chunks that it leads.
const REGISTERED: &str = "registered with the control plane";
const ALL_SERVED: &str = "all chunks that this node leads are served";
/// In seconds.
const DAY: f64 = 86_400.0;

/// Blocks that the writer goes round in.
const BLOCKS: u64 = 256;

/// Clients that ask for the status, and as many that create and delete volumes.
const CLIENTS: usize = 4;
/// Between two questions of a client, at least and at most.
const ASK_EVERY: Duration = Duration::from_millis(50);
const ASK_EVERY_MAX: Duration = Duration::from_secs(2);
/// Between two volumes of a client: a zone takes 100,000 changing calls a day.
const CREATE_EVERY: Duration = Duration::from_millis(500);
/// How names of volumes begin that are deleted soon.
const SHORT_LIVED: &str = "short-lived-";

const CONNECT_WITHIN: Duration = Duration::from_secs(1);
/// How long one member may take for a call, before the next one is tried.
const TRY_WITHIN: Duration = Duration::from_secs(60);

/// Whatever takes longer hangs.
fn within() -> Duration {
    Duration::from_secs(sized(120, 1_800))
}

/// A zone whose nodes have room for very many replicas.
fn large_zone() -> Cluster {
    let cluster = Cluster::start_measured(&["--no-mount"]);
    for node in NODES {
        cluster.configure(node, "readopt_window_seconds", READOPT_WINDOW_SECONDS);
    }
    cluster.set_capacity(&NODES, CAPACITY_BYTES, within());
    cluster
}

/// Creates a volume of so many chunks, and waits until all of them serve. One that cannot have them at once grows.
fn create(cluster: &Cluster, volume: &str, chunks: u64) {
    let timeout = within().as_secs().to_string();
    let until_served = ["--wait", "--timeout", &timeout];
    let size = |chunks: u64| (chunks * CHUNK_BYTES_MIN).to_string();
    let mut has = chunks.min(CHUNKS_AT_CREATION_MAX);
    let creation = ["volume", "create", volume, "--size", &size(has)];
    cluster.must(&[&creation[..], &until_served].concat());
    while has < chunks {
        has = chunks.min(has + GROWTH_CHUNKS_MAX);
        let growth = ["volume", "grow", volume, &size(has)];
        cluster.must(&[&growth[..], &until_served].concat());
    }
}

/// Creates volumes that nobody uses, so many that each node has so many replicas.
fn create_idle(cluster: &Cluster, replicas: u64) {
    for number in 0..NODES.len() {
        // Each chunk of the four volumes is on three of the four nodes.
        create(cluster, &format!("idle-{number}"), replicas.div_ceil(3));
    }
    cluster.wait_whole(within());
}

/// Whether a chunk lacks a replica, or is not served. Volumes that are about to be deleted do not count.
fn lacks_replicas(status: &Value) -> bool {
    let stays = |volume: &&Value| !volume["name"].as_str().unwrap().starts_with(SHORT_LIVED);
    let mut volumes = status["volumes"].as_array().unwrap().iter().filter(stays);
    volumes.any(|volume| volume["chunks"]["whole"] != volume["chunks"]["total"])
}

/// Kills a node, and starts it when it has been away for so long and is missed. Gives the time from then on until all
/// chunks are served and have their replicas.
fn return_of(cluster: &Cluster, node: &str, away: Duration) -> Duration {
    let killed = Instant::now();
    cluster.must(&["dev", "kill", node]);
    wait::until(&format!("{node} to be missed"), within(), || {
        lacks_replicas(&cluster.status()?).then_some(())
    });
    wait::throughout(away.saturating_sub(killed.elapsed()), || None);
    let started = Instant::now();
    cluster.must(&["dev", "start", node]);
    wait::until(&format!("all chunks to be whole with {node}"), within(), || {
        let status = cluster.status()?;
        let are_up = status["nodes"].as_array()?.iter().all(|node| node["state"] == "up");
        (are_up && !lacks_replicas(&status)).then_some(())
    });
    started.elapsed()
}

/// Who led the control plane, by its term, and whether the host stood still when that changed.
struct Elections {
    host: Watch,
    seen: Mutex<Seen>,
}

struct Seen {
    /// The last term; 0 before the first one.
    term: u64,
    /// When it was asked for last.
    asked: Instant,
    /// Between which moments other ones began.
    changes: Vec<(Instant, Instant)>,
}

impl Elections {
    fn watch(cluster: &Cluster) -> Self {
        let host = Watch::start(&cluster.folder());
        let seen = Seen { term: 0, asked: Instant::now(), changes: Vec::new() };
        let elections = Self { host, seen: Mutex::new(seen) };
        elections.look(cluster);
        elections
    }

    fn look(&self, cluster: &Cluster) {
        let (asked, status) = wait::until("the status", within(), || {
            let asked = Instant::now();
            Some((asked, cluster.status()?))
        });
        self.note(asked, status["term"].as_u64().unwrap());
    }

    /// Notes the term in a status that was asked for at this moment.
    fn note(&self, asked: Instant, term: u64) {
        let mut seen = self.seen.lock().unwrap();
        if term > seen.term {
            let change = (seen.asked, Instant::now());
            if seen.term > 0 {
                seen.changes.push(change);
            }
            seen.term = term;
        }
        // The answer to another client may have been faster.
        if term == seen.term {
            seen.asked = seen.asked.max(asked);
        }
    }

    /// No member was killed, so none may have lost the lead. Once, the host may have been the cause. By day nothing is
    /// judged, because other tests run beside this one.
    fn assert_none(&self) {
        let seen = self.seen.lock().unwrap();
        let cause = |(from, to): &(Instant, Instant)| self.host.between(*from, *to);
        let causes: Vec<Option<Standstill>> = seen.changes.iter().map(cause).collect();
        let are_excused = !is_night() || causes.len() <= 1 && causes.iter().all(Option::is_some);
        assert!(are_excused, "the leader changed; standstills of the host then: {causes:?}");
        for Standstill { what, took, .. } in causes.iter().flatten() {
            eprintln!("the leader changed when {what} stood still for {took:.1?}");
        }
    }
}

/// Which part of a core the busiest node takes while nobody wants anything.
fn idle_load(cluster: &Cluster) -> f64 {
    let used = |pid: Pid| Duration::from(ClockId::pid_cpu_clock_id(pid).unwrap().now().unwrap());
    let all_used = || NODES.map(|node| used(cluster.pid(node).unwrap()));
    let (began, before) = (Instant::now(), all_used());
    wait::throughout(Duration::from_secs(sized(1, 10)), || None);
    let (took, after) = (began.elapsed(), all_used());
    let each = after.into_iter().zip(before).map(|(after, before)| after.saturating_sub(before));
    each.max().unwrap().div_duration_f64(took)
}

/// Median and 99th percentile of writes of 4 KiB, one at a time.
fn write(file: &Path) -> [Duration; 2] {
    let count: u64 = sized(200, 10_000);
    let writer = Writer::start(file, BLOCKS);
    wait::until("the writes", within(), || (writer.count() >= count).then_some(()));
    let seen = writer.finish();
    assert_eq!(seen.error, None);
    let mut times: Vec<Duration> = seen.times.iter().map(|(_, took)| *took).collect();
    times.sort_unstable();
    [50, 99].map(|percent| times[times.len() * percent / 100])
}

fn print_row(what: &str, before: &str, with: &str) {
    eprintln!("{what:56} {before:>10} {with:>10}");
}

#[test]
fn a_zone_of_very_many_idle_chunks_keeps_its_leader_and_takes_its_nodes_back() {
    if !needs::has_all("many chunks", &[needs::Need::Fuse]) {
        return;
    }
    let cluster = large_zone();
    create(&cluster, "written", 1);
    cluster.must(&["attach", "written"]);
    let file = cluster.fuse_file("written");
    let elections = Elections::watch(&cluster);
    let (load_before, [median_before, most_before]) = (idle_load(&cluster), write(&file));

    let replicas: u64 = sized(100, 100_000);
    let began = Instant::now();
    create_idle(&cluster, replicas);
    let created = began.elapsed();
    elections.look(&cluster);
    let (load, [median, most]) = (idle_load(&cluster), write(&file));
    elections.look(&cluster);
    let restarted = return_of(&cluster, "node-1", Duration::ZERO);
    elections.look(&cluster);
    let returned = return_of(&cluster, "node-2", AWAY);
    elections.look(&cluster);

    print_row(&format!("{replicas} REPLICAS ON EACH NODE"), "BEFORE", "WITH THEM");
    print_row("an idle node, cores", &format!("{load_before:.3}"), &format!("{load:.3}"));
    let print_time = |what: &str, before: Option<Duration>, with: Duration| {
        let before = before.map_or_else(|| "-".to_owned(), |before| format!("{before:.1?}"));
        print_row(what, &before, &format!("{with:.1?}"));
    };
    print_time("a write of 4 KiB, median", Some(median_before), median);
    print_time("a write of 4 KiB, 99th percentile", Some(most_before), most);
    print_time("until all replicas are created", None, created);
    print_time("from the start of a killed node until all are whole", None, restarted);
    print_time("the same after it was away for 6 s", None, returned);
    cluster.wait_whole(within());
    elections.assert_none();
}

/// Carries out what a client does.
fn run<T>(client: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(client)
}

/// The control plane as a client calls it, who keeps the connection and repeats what could not be done at the moment.
struct Api(ControlPlaneClient);

impl Api {
    /// Must be called by what [`run`] carries out.
    fn new(members: &[String]) -> Self {
        let member = |address: &String| Member::at(address, &Tcp, CONNECT_WITHIN).unwrap();
        let members = members.iter().map(member).collect();
        Self(ControlPlaneClient::new(members, || SeededDice::system().next_u64()))
    }

    async fn call<T, F, R>(&mut self, call: F) -> T
    where
        F: Fn(BoundedChannel) -> R,
        R: Future<Output = Result<Response<T>, Status>>,
    {
        let limits = CallLimits { within: within(), each: EachWithin::AtMost(TRY_WITHIN) };
        let may_ask_next = |failed: &FailedTry<'_>| {
            let error = failed.status.and_then(ApiError::from_status);
            error.is_none_or(|error| error.reason.is_transient())
        };
        self.0.call(limits, may_ask_next, call).await.unwrap()
    }

    async fn status(&mut self) -> v1::GetStatusResponse {
        let asked = self.call(|channel| async move {
            let client = ClusterServiceClient::new(channel);
            let mut client = client.max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX);
            client.get_status(v1::GetStatusRequest::default()).await
        });
        asked.await
    }

    /// Creates a volume with a single chunk.
    async fn create(&mut self, volume: &str) {
        let request = v1::CreateVolumeRequest {
            name: volume.to_owned(),
            size_bytes: CHUNK_BYTES_MIN,
            client_token: format!("create-{volume}"),
            ..Default::default()
        };
        let asked = self.call(|channel| {
            let request = request.clone();
            async move { VolumeServiceClient::new(channel).create_volume(request).await }
        });
        asked.await;
    }

    async fn delete(&mut self, volume: &str) {
        let request = v1::DeleteVolumeRequest {
            volume: volume.to_owned(),
            client_token: format!("delete-{volume}"),
            ..Default::default()
        };
        let asked = self.call(|channel| {
            let request = request.clone();
            async move { VolumeServiceClient::new(channel).delete_volume(request).await }
        });
        asked.await;
    }
}

/// Seconds since midnight, as logs have them.
fn time_of_day() -> f64 {
    let since_1970 = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap();
    since_1970.as_secs_f64() % DAY
}

/// The same of a line in a log, which begins like `2026-01-31T23:59:59.123456Z`.
fn time_of(line: &str) -> f64 {
    let parts = line[11..26].split(':').map(|part| part.parse::<f64>().unwrap());
    parts.fold(0.0, |sum, part| sum * 60.0 + part)
}

/// Has a node end in good order and start again. Gives how long it took to end, and from its start on how long until it
/// had come how far, as its log says. `None` if it led no chunk: others do once it has stood still for a moment.
fn restart(
    cluster: &Cluster,
    members: &[String],
    node: &str,
) -> Option<[(&'static str, Duration); 7]> {
    let path = cluster.folder().join(format!("log/{node}.log"));
    let known = fs::read_to_string(&path).unwrap().len();
    let stopped = Instant::now();
    cluster.must(&["dev", "stop", node]);
    wait::until("the node to end", within(), || cluster.pid(node).is_none().then_some(()));
    let ended = stopped.elapsed();
    let began = time_of_day();
    cluster.must(&["dev", "start", node]);
    let mut registered = None;
    let log = wait::until("the node to serve its chunks", within(), || {
        let log = fs::read_to_string(&path).unwrap().split_off(known);
        if !log.contains(REGISTERED) {
            return None;
        }
        let since: &mut Instant = registered.get_or_insert_with(Instant::now);
        (log.contains(ALL_SERVED) || since.elapsed() > within() / 4).then_some(log)
    });
    run(async {
        let whole = timeout(within(), until_whole(&mut Api::new(members))).await;
        assert!(whole.is_ok(), "the chunks of {node} are not whole again");
    });
    let since = |time: f64| Duration::from_secs_f64((time - began).rem_euclid(DAY));
    let whole = since(time_of_day());
    let line = |text: &str| log.lines().find(|line| line.contains(text));
    let at = |text: &str| since(time_of(line(text).unwrap()));
    let served = line(ALL_SERVED)?;
    let millis = |field: &str| {
        let value = served.split(&format!(" {field}=")).nth(1).unwrap().split(' ').next();
        Duration::from_millis(value.unwrap().parse().unwrap())
    };
    let all = at(ALL_SERVED);
    let opened = all.saturating_sub(millis("all_ms"));
    Some([
        ("the process has ended", ended),
        ("its store is open", at("node starts")),
        ("registered", at(REGISTERED)),
        ("the first chunk is served", opened + millis("first_ms")),
        ("half of them are served", opened + millis("half_ms")),
        ("all are served", all),
        ("all are in sync", whole),
    ])
}

/// Returns when all nodes are up and no chunk lacks a replica. Asks seldom, as the leader has more to do than this.
async fn until_whole(api: &mut Api) {
    loop {
        let status = api.status().await;
        let chunks = status.chunks.unwrap_or_default();
        let are_up = status.nodes.iter().all(|node| node.state() == v1::NodeState::Up);
        if are_up && chunks.whole == chunks.total {
            return;
        }
        sleep(ASK_EVERY * 2).await;
    }
}

#[test]
fn a_node_that_is_restarted_serves_its_idle_chunks_again() {
    let cluster = large_zone();
    let replicas: u64 = sized(100, 100_000);
    create_idle(&cluster, replicas);
    let members = cluster.members();
    let restarts = NODES.iter().filter_map(|node| Some((node, restart(&cluster, &members, node)?)));
    let restarts: Vec<_> = restarts.take(2).collect();
    assert_eq!(restarts.len(), 2, "hardly any node led a chunk");
    for (node, times) in restarts {
        eprintln!("{node} WITH {replicas} REPLICAS IS RESTARTED");
        for (what, took) in times {
            eprintln!("{what:30} {:6.2} s", took.as_secs_f64());
        }
    }
}

/// What clients have waited for.
#[derive(Clone, Copy, Default)]
struct Waits {
    count: u64,
    longest: Duration,
}

impl Waits {
    /// Notes an answer to what was asked at this moment; gives how long it took.
    fn note(&mut self, asked: Instant) -> Duration {
        let took = asked.elapsed();
        self.count += 1;
        self.longest = self.longest.max(took);
        took
    }

    fn of_all(clients: Vec<JoinHandle<Self>>) -> Self {
        let mut all = Self::default();
        for client in clients {
            let one = client.join().unwrap();
            all.count += one.count;
            all.longest = all.longest.max(one.longest);
        }
        all
    }
}

/// Asks for the status again and again.
async fn ask(members: &[String], elections: &Elections, is_over: &AtomicBool) -> Waits {
    let (mut api, mut waits) = (Api::new(members), Waits::default());
    while !is_over.load(Ordering::Relaxed) {
        let asked = Instant::now();
        let status = api.status().await;
        let took = waits.note(asked);
        elections.note(asked, status.term);
        // The leader has more to do than this.
        sleep((took * 4).clamp(ASK_EVERY, ASK_EVERY_MAX)).await;
    }
    waits
}

/// Creates volumes, and deletes each before the next one. Gives how long the creations took.
async fn create_and_delete(members: &[String], client: usize, is_over: &AtomicBool) -> Waits {
    let (mut api, mut waits) = (Api::new(members), Waits::default());
    while !is_over.load(Ordering::Relaxed) {
        let volume = format!("{SHORT_LIVED}{client}-{}", waits.count);
        let asked = Instant::now();
        api.create(&volume).await;
        waits.note(asked);
        api.delete(&volume).await;
        sleep(CREATE_EVERY).await;
    }
    waits
}

/// Tells clients to end when it is dropped, also by a test that fails.
struct Over(Arc<AtomicBool>);

impl Drop for Over {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Clients of the control plane, each with a thread and a connection of its own.
struct Clients {
    over: Over,
    asking: Vec<JoinHandle<Waits>>,
    creating: Vec<JoinHandle<Waits>>,
}

impl Clients {
    fn start(members: &[String], elections: &Arc<Elections>) -> Self {
        let over = Over(Arc::default());
        let (mut asking, mut creating) = (Vec::new(), Vec::new());
        for client in 0..CLIENTS {
            let (members, is_over) = (members.to_vec(), over.0.clone());
            creating.push(std::thread::spawn(move || {
                run(create_and_delete(&members, client, &is_over))
            }));
        }
        for _ in 0..CLIENTS {
            let (members, is_over) = (members.to_vec(), over.0.clone());
            let elections = elections.clone();
            asking.push(std::thread::spawn(move || run(ask(&members, &elections, &is_over))));
        }
        Self { over, asking, creating }
    }

    /// Each goes on until it is told to end, unless a call was refused or not answered.
    fn assert_all_run(&self) {
        let mut all = self.asking.iter().chain(&self.creating);
        assert!(!all.any(JoinHandle::is_finished), "a client was not served");
    }

    /// How long they have waited for the status, and for new volumes.
    fn finish(self) -> (Waits, Waits) {
        let Self { over, asking, creating } = self;
        drop(over);
        (Waits::of_all(asking), Waits::of_all(creating))
    }
}

#[test]
fn the_leader_stays_while_volumes_and_nodes_come_and_go_beside_very_many_chunks() {
    let cluster = large_zone();
    let elections = Arc::new(Elections::watch(&cluster));
    let (chunks, others): (u64, u64) = (sized(100, 17_408), sized(20, 9_990));
    create(&cluster, "grown", chunks);
    let members = cluster.members();
    // At night nearly as many as a zone may have.
    run(async {
        let mut api = Api::new(&members);
        for number in 0..others {
            api.create(&format!("other-{number}")).await;
        }
    });
    cluster.wait_whole(within());

    let clients = Clients::start(&members, &elections);
    let (began, time) = (Instant::now(), Duration::from_secs(sized(10, 3_600)));
    let mut returns = Vec::new();
    for turn in 0_usize.. {
        let [restarted, away] = [turn, turn + 1].map(|node| NODES[node % NODES.len()]);
        return_of(&cluster, restarted, Duration::ZERO);
        returns.push(return_of(&cluster, away, AWAY));
        clients.assert_all_run();
        // Another turn would take much longer.
        if began.elapsed() + AWAY >= time {
            break;
        }
    }
    let (asked, created) = clients.finish();
    returns.sort_unstable();
    eprintln!(
        "{chunks} chunks beside {others} volumes, for {:.0?}:\n\
         longest of {} waits for the status {:.1?}\n\
         longest of {} waits for a new volume {:.1?}\n\
         until all were whole after a node was away for 6 s, {} times: median {:.1?}, longest {:.1?}",
        began.elapsed(),
        asked.count,
        asked.longest,
        created.count,
        created.longest,
        returns.len(),
        returns[returns.len() / 2],
        returns[returns.len() - 1]
    );
    cluster.wait_whole(within());
    elections.look(&cluster);
    elections.assert_none();
}

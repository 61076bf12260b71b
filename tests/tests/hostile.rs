//! Hostile bytes on every socket of a zone: the sender is refused or disconnected; no process is replaced, panics or
//! grows, and a clean client is served as before.
//!
//! 5,000 cases of some sixty kinds; a million with `ASHLAR_NIGHTLY` set. Case and seed determine the bytes; the kinds
//! take turns, so all are sent equally often.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::print_stderr,
    clippy::panic,
    reason = "tests panic on failure and print diagnostics"
)]

mod clean;
mod frames;
mod grpc;
mod kinds;
mod nbd;
mod rng;
mod watch;

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use ashlar_proto::v1::AttachVolumeRequest;
use ashlar_proto::v1::volume_service_client::VolumeServiceClient;
use ashlar_tests::cluster::Cluster;
use ashlar_tests::{sized, wait};
use ashlar_types::Generation;
use kinds::{After, Bait, Kind, NodePorts, TargetSocket, World};
use nix::unistd::Pid;
use rng::Rng;
use serde_json::Value;

const SEED: u64 = 4;
/// Concurrent senders.
const SENDERS: u64 = 4;
/// Warm-up cases before memory is measured: by then buffers and tables have their usual size.
const WARM_UP: u64 = 2_000;
/// Parts of a run, after each of which memory is shown.
const PARTS: u64 = 10;
/// Time limit for sending a connection's bytes: less than the 2 s that a node waits for a hello.
const SENT_WITHIN: Duration = Duration::from_secs(1);
/// Time limit for a reply or a close: a hello may take 2 s, an NBD handshake 10 s.
const ENDED_WITHIN: Duration = Duration::from_secs(20);
const SETTLED_WITHIN: Duration = Duration::from_secs(60);

/// A connection to either kind of socket.
trait Connection: Read + Write {
    fn end(&self) -> io::Result<()>;
}

impl Connection for TcpStream {
    fn end(&self) -> io::Result<()> {
        self.shutdown(Shutdown::Write)
    }
}

impl Connection for UnixStream {
    fn end(&self) -> io::Result<()> {
        self.shutdown(Shutdown::Write)
    }
}

fn tcp(address: &str) -> Box<dyn Connection> {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(ENDED_WITHIN)).unwrap();
    stream.set_write_timeout(Some(ENDED_WITHIN)).unwrap();
    Box::new(stream)
}

fn connect(target: TargetSocket, rng: &mut Rng, world: &World) -> Box<dyn Connection> {
    let node = &world.nodes[rng.below(world.nodes.len())];
    match target {
        TargetSocket::Nbd => {
            let stream = UnixStream::connect(&world.socket).unwrap();
            stream.set_read_timeout(Some(ENDED_WITHIN)).unwrap();
            stream.set_write_timeout(Some(ENDED_WITHIN)).unwrap();
            Box::new(stream)
        }
        TargetSocket::Primary => tcp(&node.primary),
        TargetSocket::Replication => tcp(&node.replication),
        TargetSocket::Data => tcp(rng.one(&[&node.primary, &node.replication])),
        TargetSocket::Member => tcp(&world.members[rng.below(world.members.len())]),
    }
}

/// Whether an error is a timeout rather than a closed connection.
fn is_late(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut)
}

/// Sends one case; returns what is wrong with the reply.
fn send(kind: &Kind, rng: &mut Rng, world: &World) -> Result<(), String> {
    let bytes = (kind.make)(rng, world);
    let mut connection = loop {
        let began = Instant::now();
        let mut connection = connect(kind.target, rng, world);
        let written = connection.write_all(&bytes);
        if written.as_ref().is_err_and(is_late) {
            return Err("the bytes are neither taken nor refused".to_owned());
        }
        // Otherwise this thread stalled, and the other side may have given up before the bytes arrived.
        if began.elapsed() < SENT_WITHIN {
            break connection;
        }
    };
    match kind.after {
        After::Leaves => return Ok(()),
        After::EndsAndReads => drop(connection.end()),
        After::Waits => {}
    }
    let mut answer = Vec::new();
    match connection.read_to_end(&mut answer) {
        Ok(_) => (kind.check)(&answer),
        Err(error) if is_late(&error) => Err(format!("still open, after {} bytes", answer.len())),
        // Closed with some of our bytes unread, so earlier replies may have been lost.
        Err(_) => Ok(()),
    }
}

/// Sends cases `from` to `to`; counts them by kind.
fn send_all(world: &World, kinds: &[Kind], from: u64, to: u64, sent: &[AtomicU64]) {
    let count = kinds.len() as u64;
    std::thread::scope(|scope| {
        for sender in 0..SENDERS {
            scope.spawn(move || {
                for case in (from..to).filter(|case| case % SENDERS == sender) {
                    let place = usize::try_from(case % count).unwrap();
                    let kind = &kinds[place];
                    if let Err(what) = send(kind, &mut Rng::new(SEED, case), world) {
                        panic!("seed {SEED}, case {case}, `{}`: {what}", kind.name);
                    }
                    sent[place].fetch_add(1, Ordering::Relaxed);
                }
            });
        }
    });
}

/// Attaches a volume through the API, like a client that then never connects.
fn bait(cluster: &Cluster, member: &str) -> Bait {
    cluster.must(&["volume", "create", "bait", "--size", "64MiB", "--wait", "--timeout", "60"]);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let mut client = VolumeServiceClient::connect(format!("http://{member}")).await.unwrap();
        let request = AttachVolumeRequest {
            volume: "bait".to_owned(),
            client_name: "nobody".to_owned(),
            client_token: "bait-1".to_owned(),
            ..AttachVolumeRequest::default()
        };
        let mut request = tonic::Request::new(request);
        request.set_timeout(Duration::from_secs(30));
        let answer = client.attach_volume(request).await.unwrap().into_inner();
        let map = answer.map.unwrap();
        let volume = map.volume.unwrap().id.parse().unwrap();
        Bait { volume, generation: Generation(map.generation), token: answer.token }
    })
}

fn world(cluster: &Cluster, size_bytes: u64) -> World {
    let status = cluster.must_status();
    let text = |value: &Value| value.as_str().unwrap().trim_start_matches("http://").to_owned();
    let list = |name: &str| status[name].as_array().unwrap().clone();
    let nodes = list("nodes");
    let nodes = nodes.iter().map(|node| NodePorts {
        primary: text(&node["primary_address"]),
        replication: text(&node["replication_address"]),
    });
    let members: Vec<String> =
        list("members").iter().map(|member| text(&member["address"])).collect();
    let bait = bait(cluster, &members[0]);
    let zone = bait.volume.zone;
    World { socket: cluster.socket(), size_bytes, zone, nodes: nodes.collect(), members, bait }
}

/// Every process of the cluster by name, including the volume's daemon.
fn processes(cluster: &Cluster) -> BTreeMap<String, Pid> {
    let entries = fs::read_dir(cluster.folder().join("run")).unwrap();
    let names = entries.filter_map(|entry| {
        let name = entry.unwrap().file_name().into_string().unwrap();
        name.strip_suffix(".pid").map(str::to_owned)
    });
    names.filter_map(|name| cluster.pid(&name).map(|pid| (name, pid))).collect()
}

fn assert_no_panic(cluster: &Cluster) {
    for entry in fs::read_dir(cluster.folder().join("log")).unwrap() {
        let path = entry.unwrap().path();
        let text = String::from_utf8_lossy(&fs::read(&path).unwrap()).into_owned();
        let line = text.lines().find(|line| line.contains("panicked"));
        assert_eq!(line, None, "{}", path.display());
    }
}

#[test]
fn hostile_bytes_hurt_nobody() {
    let mut cluster = Cluster::start(&["--no-mount", "--members", "1", "--nodes", "3"]);
    cluster.wait_whole(SETTLED_WITHIN);
    let mut client = clean::Client::connect(&cluster.socket());
    let size_bytes = client.size_bytes;
    client.write(&clean::pattern(1));
    drop(client);
    let world = world(&cluster, size_bytes);
    let kinds = kinds::all();
    let sent: Vec<AtomicU64> = kinds.iter().map(|_| AtomicU64::new(0)).collect();
    let count = sized(5_000, 1_000_000);
    let before_all = processes(&cluster);
    assert!(before_all.len() >= 5, "{before_all:?}: too few processes to watch");

    let began = Instant::now();
    send_all(&world, &kinds, 0, WARM_UP, &sent);
    let before: BTreeMap<_, _> =
        before_all.iter().map(|(name, pid)| (name, watch::held(*pid).unwrap())).collect();
    let mut begin = WARM_UP;
    for part in 1..=PARTS {
        let end = (count * part / PARTS).max(WARM_UP);
        send_all(&world, &kinds, begin, end, &sent);
        let held = before_all.iter().map(|(name, pid)| (name, watch::held(*pid).unwrap()));
        let held: Vec<_> =
            held.map(|(name, held)| format!("{name} {}", held.resident_kib)).collect();
        eprintln!("{end} cases: resident KiB: {}", held.join(", "));
        begin = end;
    }
    eprintln!("{count} cases of {} kinds in {:?}", kinds.len(), began.elapsed());

    for (kind, sent) in kinds.iter().zip(&sent) {
        let least = count / kinds.len() as u64;
        assert!(sent.load(Ordering::Relaxed) >= least, "`{}` was hardly sent", kind.name);
    }
    assert!(kinds.len() >= 30);
    assert_eq!(processes(&cluster), before_all, "a process was replaced");
    for (name, pid) in &before_all {
        let held = || watch::held(*pid).unwrap();
        eprintln!("{name}: {:?} -> {:?}", before[name], held());
        wait::until(&format!("{name} to hold what it held"), SETTLED_WITHIN, || {
            watch::growth(before[name], held()).is_none().then_some(())
        });
    }
    assert_no_panic(&cluster);
    let mut client = clean::Client::connect(&cluster.socket());
    assert!(client.read() == clean::pattern(1), "what was written before has changed");
    client.write(&clean::pattern(2));
    assert!(client.read() == clean::pattern(2), "what was written afterwards is not there");
    cluster.wait_whole(SETTLED_WITHIN);
    cluster.stop();
}

//! The control plane keeps its leader and answers, on a busy host, while volumes and nodes come and go.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use ashlar_tests::{is_night, sized};
use tokio::time::sleep;

use super::api::{Api, run};
use super::elections::Elections;
use super::{AWAY, NODES, SHORT_LIVED, create, large_zone, return_of, within};

/// Clients that ask for the status, and as many that create and delete volumes.
const CLIENTS: usize = 4;
/// Minimum and maximum interval between a client's requests.
const POLL_EVERY: Duration = Duration::from_millis(50);
const ASK_EVERY_MAX: Duration = Duration::from_secs(2);
/// Interval between a client's volumes: a zone accepts 100,000 mutating calls a day.
const CREATE_EVERY: Duration = Duration::from_millis(500);

/// Latencies seen by clients.
#[derive(Clone, Copy, Default)]
struct Waits {
    count: u64,
    longest: Duration,
}

impl Waits {
    /// Records the reply to a request sent at this instant; returns its latency.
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

/// Polls the status.
async fn ask(members: &[String], elections: &Elections, is_over: &AtomicBool) -> Waits {
    let (mut api, mut waits) = (Api::new(members), Waits::default());
    while !is_over.load(Ordering::Relaxed) {
        let asked = Instant::now();
        let status = api.status().await;
        let took = waits.note(asked);
        elections.note(asked, status.term);
        // Keep the load on the leader low.
        sleep((took * 4).clamp(POLL_EVERY, ASK_EVERY_MAX)).await;
    }
    waits
}

/// Creates volumes, and deletes each before the next one. Returns how long the creations took.
async fn create_and_delete(members: &[String], client: usize, is_over: &AtomicBool) -> Waits {
    let (mut api, mut waits) = (Api::new(members), Waits::default());
    while !is_over.load(Ordering::Relaxed) {
        let volume = format!("{SHORT_LIVED}{client}-{}", waits.count);
        let asked = Instant::now();
        api.create(&volume, 1).await;
        waits.note(asked);
        api.delete(&volume).await;
        sleep(CREATE_EVERY).await;
    }
    waits
}

/// Stops the clients when dropped, even if the test fails.
struct Over(Arc<AtomicBool>);

impl Drop for Over {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Threads that only burn CPU time. Outside nightly runs other tests do that; `ASHLAR_BUSY_LOOPS=0` leaves it to other
/// programs in nightly runs too.
fn busy_loops() -> usize {
    let asked = std::env::var("ASHLAR_BUSY_LOOPS").ok().and_then(|text| text.parse().ok());
    asked.unwrap_or(if is_night() { 4 } else { 0 })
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
        for _ in 0..busy_loops() {
            let is_over = over.0.clone();
            std::thread::spawn(move || while !is_over.load(Ordering::Relaxed) {});
        }
        Self { over, asking, creating }
    }

    /// Each runs until it is stopped, unless a call is refused or not answered.
    fn assert_all_run(&self) {
        let mut all = self.asking.iter().chain(&self.creating);
        assert!(!all.any(JoinHandle::is_finished), "a client was not served");
    }

    /// Their latencies for the status and for new volumes.
    fn finish(self) -> (Waits, Waits) {
        let Self { over, asking, creating } = self;
        drop(over);
        (Waits::of_all(asking), Waits::of_all(creating))
    }
}

#[test]
#[ignore = "slow"]
fn the_leader_stays_while_volumes_and_nodes_come_and_go_beside_very_many_chunks() {
    let cluster = large_zone();
    let elections = Arc::new(Elections::watch(&cluster));
    let (chunks, others): (u64, u64) = (sized(100, 17_408), sized(20, 9_990));
    create(&cluster, "grown", chunks);
    let members = cluster.members();
    // In nightly runs, nearly as many as a zone may have.
    run(async { Api::new(&members).create_many(0..others).await });
    cluster.wait_whole(within());

    let clients = Clients::start(&members, &elections);
    let (began, time) = (Instant::now(), Duration::from_secs(sized(10, 3_600)));
    let mut returns = Vec::new();
    for turn in 0_usize.. {
        let [restarted, away] = [turn, turn + 1].map(|node| NODES[node % NODES.len()]);
        return_of(&cluster, restarted, Duration::ZERO);
        let returned = return_of(&cluster, away, AWAY);
        eprintln!("{:5.0?}: {away} was whole after {returned:.1?}", began.elapsed());
        returns.push(returned);
        clients.assert_all_run();
        // Another round would take much longer.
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

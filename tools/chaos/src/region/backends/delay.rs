//! Packet delay: of all packets, or of some, which reorders them.
//!
//! The kernel passes each packet to this process (`queue.rs`), and a thread accepts it later. So the packets really are
//! late, and TCP behaves as on a high-latency path. If this process is killed, packets pass at once; only the rule
//! stays until it is deleted.
//!
//! Packets are delayed on ingress. On egress, the kernel queues only a few packets per socket (TCP small queues), which
//! would limit bandwidth rather than add latency.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::Context;
use ashlar_env::rng::{Rng, SeededRng};
use ashlar_env::task::spawn_thread;

use super::{Interface, namespace};
use crate::region::faults::FaultNetwork;

mod queue;

use queue::NetfilterQueue;

/// First queue number, unlikely to be in use on a test network.
const QUEUE_FIRST: u16 = 50_500;

/// Maximum time until a thread notices that its fault has ended.
const LOOK_INTERVAL: Duration = Duration::from_millis(20);

/// Parameters of a packet delay.
#[derive(Clone, Copy, Debug)]
pub(super) struct Delay {
    /// The added latency.
    pub(super) millis: u32,
    /// Percentage of packets delayed; the others overtake them.
    pub(super) percent: u8,
}

/// Packets that a process receives.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct InboundPackets {
    /// The namespace of the process.
    namespace: String,
    /// Its interface.
    interface: String,
    /// Number of their queue in the namespace.
    queue: u16,
}

impl InboundPackets {
    /// The packets that a process receives on a network.
    pub(super) fn new(at: &Interface, network: FaultNetwork) -> Self {
        let queue = match network {
            FaultNetwork::Primary => QUEUE_FIRST,
            FaultNetwork::Replication => QUEUE_FIRST + 1,
        };
        Self { namespace: at.namespace.clone(), interface: at.name.clone(), queue }
    }

    /// Runs `iptables` on the table with the rule.
    fn rules(&self, words: &[&str]) -> anyhow::Result<String> {
        let tool = ["iptables", "-w", "-t", "mangle"];
        namespace::run(&self.namespace, &[&tool[..], words].concat(), "")
    }

    /// Redirects the packets to their queue. They bypass it while it is unbound.
    fn redirect(&self) -> anyhow::Result<()> {
        let which = ["-A", "INPUT", "-i", &self.interface];
        let number = self.queue.to_string();
        let to_queue = ["-j", "NFQUEUE", "--queue-num", &number, "--queue-bypass"];
        self.rules(&[which.as_slice(), &to_queue].concat()).map(drop)
    }

    /// Deletes the rule, if it is there.
    fn restore(&self) -> anyhow::Result<()> {
        if !namespace::exists(&self.namespace) {
            return Ok(());
        }
        let shown = self.rules(&["-S"])?;
        rules_for(self.queue, &shown).try_for_each(|rule| {
            let words: Vec<&str> = ["-D"].into_iter().chain(rule.split_whitespace()).collect();
            self.rules(&words).map(drop)
        })
    }
}

/// The rules in the output of `iptables -S` that feed this queue, each without its command.
fn rules_for(queue: u16, shown: &str) -> impl Iterator<Item = &str> {
    let target = format!(" --queue-num {queue} ");
    shown
        .lines()
        .filter(move |line| line.contains(&target))
        .filter_map(|line| line.strip_prefix("-A "))
}

/// Injects delays, and ends them when it is dropped.
#[derive(Debug, Default)]
pub(super) struct Delays {
    running: Mutex<BTreeMap<InboundPackets, DelayThread>>,
}

impl Delays {
    fn running(&self) -> MutexGuard<'_, BTreeMap<InboundPackets, DelayThread>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Delays packets from now on.
    pub(super) fn begin(&self, arrivals: &InboundPackets, delay: Delay) -> anyhow::Result<()> {
        let queue = namespace::enter(&arrivals.namespace, || NetfilterQueue::bind(arrivals.queue))?;
        self.running().insert(arrivals.clone(), DelayThread::start(queue, delay)?);
        arrivals.redirect()
    }

    /// Whether a packet was delayed; for a partial delay, whether one was reordered.
    pub(super) fn has_taken_effect(&self, arrivals: &InboundPackets) -> bool {
        let running = self.running();
        running.get(arrivals).is_some_and(|holder| holder.has_taken_effect.load(Ordering::Relaxed))
    }

    /// Releases all packets immediately.
    pub(super) fn end(&self, arrivals: &InboundPackets) -> anyhow::Result<()> {
        // Remove the rule first, so that no packet is queued after the thread has exited.
        let restored = arrivals.restore();
        drop(self.running().remove(arrivals));
        restored
    }
}

/// A thread that delays packets until this value is dropped.
#[derive(Debug)]
struct DelayThread {
    is_over: Arc<AtomicBool>,
    has_taken_effect: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl DelayThread {
    fn start(queue: NetfilterQueue, delay: Delay) -> anyhow::Result<Self> {
        let [is_over, has_taken_effect]: [Arc<AtomicBool>; 2] = Default::default();
        let held = HeldPackets {
            queue,
            delay,
            rng: SeededRng::system(),
            waiting: VecDeque::new(),
            has_taken_effect: has_taken_effect.clone(),
        };
        let over = is_over.clone();
        let thread = spawn_thread("chaos-delay", move || {
            if let Err(error) = held.answer_until(&over) {
                tracing::warn!("packets are no longer delayed: {error}");
            }
        });
        let thread = Some(thread.context("start the packet delay thread")?);
        Ok(Self { is_over, has_taken_effect, thread })
    }
}

impl Drop for DelayThread {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // A panic in the thread has already ended this process.
            thread.join().ok();
        }
    }
}

/// Delayed packets.
struct HeldPackets {
    queue: NetfilterQueue,
    delay: Delay,
    rng: SeededRng,
    /// Release time and id of each packet. Sorted, since all have the same delay.
    waiting: VecDeque<(Instant, u32)>,
    has_taken_effect: Arc<AtomicBool>,
}

impl HeldPackets {
    fn answer_until(mut self, is_over: &AtomicBool) -> io::Result<()> {
        while !is_over.load(Ordering::Relaxed) {
            let now = Instant::now();
            self.release_packets(|due| due <= now)?;
            if let Some(id) = self.queue.next()? {
                self.set_verdict(id, now)?;
                continue;
            }
            let left = |(due, _): &(Instant, u32)| due.saturating_duration_since(now);
            let next = self.waiting.front().map_or(LOOK_INTERVAL, left);
            self.queue.wait(next.min(LOOK_INTERVAL));
        }
        self.release_packets(|_| true)?;
        while let Some(id) = self.queue.next()? {
            self.queue.release_packets(id)?;
        }
        Ok(())
    }

    /// Delays a new packet, or lets it overtake the others.
    fn set_verdict(&mut self, id: u32, now: Instant) -> io::Result<()> {
        if self.rng.chance(self.delay.percent.into(), 100) {
            let due = now + Duration::from_millis(self.delay.millis.into());
            self.waiting.push_back((due, id));
            return Ok(());
        }
        self.queue.release_packets(id)?;
        if !self.waiting.is_empty() {
            self.has_taken_effect.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Releases the packets that are due.
    fn release_packets(&mut self, is_due: impl Fn(Instant) -> bool) -> io::Result<()> {
        while let Some((due, id)) = self.waiting.front().copied()
            && is_due(due)
        {
            self.waiting.pop_front();
            self.queue.release_packets(id)?;
            if self.delay.percent >= 100 {
                self.has_taken_effect.store(true, Ordering::Relaxed);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::command;
    use super::*;
    use std::net::UdpSocket;

    /// A network namespace with a socket that sends to itself; deleted when it is dropped.
    struct Alone {
        name: String,
        socket: UdpSocket,
    }

    impl Alone {
        /// `None` if this host does not support it.
        fn new(test: &str) -> Option<Self> {
            let is_there = |tool: &str| command::run(&[tool, "-V"], "").is_ok();
            let is_able = nix::unistd::geteuid().is_root()
                && ["ip", "iptables", "nsenter"].into_iter().all(is_there);
            if !is_able {
                ashlar_test_size::skip_outside_ci(
                    "delays: not root, or no ip, iptables or nsenter",
                );
                return None;
            }
            let name = format!("ashlar-chaos-{test}-{}", std::process::id());
            command::run(&["ip", "netns", "add", &name], "").unwrap();
            command::run(&["ip", "-n", &name, "link", "set", "lo", "up"], "").unwrap();
            let socket = namespace::enter(&name, || {
                let socket = UdpSocket::bind("127.0.0.1:0")?;
                socket.connect(socket.local_addr()?)?;
                Ok(socket)
            });
            Some(Self { name, socket: socket.unwrap() })
        }

        fn arrivals(&self) -> InboundPackets {
            let at = Interface { namespace: self.name.clone(), name: "lo".to_owned() };
            InboundPackets::new(&at, FaultNetwork::Primary)
        }

        /// The next packet, if it comes within this time.
        fn receive(&self, within: Duration) -> Option<u8> {
            self.socket.set_read_timeout(Some(within)).unwrap();
            let mut content = [0];
            self.socket.recv(&mut content).ok().map(|_| content[0])
        }
    }

    impl Drop for Alone {
        fn drop(&mut self) {
            command::run(&["ip", "netns", "del", &self.name], "").ok();
        }
    }

    const LONG: Duration = Duration::from_secs(30);

    #[test]
    fn packets_pass_at_once_when_the_run_that_delays_them_is_gone() {
        let Some(alone) = Alone::new("gone") else { return };
        let (delays, arrivals) = (Delays::default(), alone.arrivals());
        delays.begin(&arrivals, Delay { millis: 600_000, percent: 100 }).unwrap();
        alone.socket.send(&[1]).unwrap();
        assert_eq!(alone.receive(Duration::from_millis(300)), None, "the packet was not delayed");
        assert!(!delays.has_taken_effect(&arrivals), "the packet has not arrived yet");
        // The kernel closes the queue of a killed process too. The rules stay.
        delays.running().clear();
        assert_eq!(alone.receive(LONG), Some(1));
        assert_eq!(rules_for(arrivals.queue, &arrivals.rules(&["-S"]).unwrap()).count(), 1);
        alone.socket.send(&[2]).unwrap();
        assert_eq!(alone.receive(LONG), Some(2));
        // Like `ashlar chaos clean`, which did not inject the delay.
        for _ in 0..2 {
            Delays::default().end(&arrivals).unwrap();
            assert_eq!(rules_for(arrivals.queue, &arrivals.rules(&["-S"]).unwrap()).count(), 0);
        }
    }

    #[test]
    fn packets_overtake_those_that_are_late() {
        let Some(alone) = Alone::new("order") else { return };
        let (delays, arrivals) = (Delays::default(), alone.arrivals());
        delays.begin(&arrivals, Delay { millis: 50, percent: 50 }).unwrap();
        for number in 0..100 {
            alone.socket.send(&[number]).unwrap();
        }
        let mut order: Vec<u8> = (0..100).map(|_| alone.receive(LONG).unwrap()).collect();
        assert!(!order.is_sorted(), "{order:?}");
        order.sort_unstable();
        assert!(order.into_iter().eq(0..100), "a packet was lost or duplicated");
        assert!(delays.has_taken_effect(&arrivals));
        delays.end(&arrivals).unwrap();
    }

    #[test]
    fn only_the_rules_for_its_own_queue_are_deleted() {
        let rule = "INPUT -i primary -j NFQUEUE --queue-num 50501 --queue-bypass";
        let shown = format!("-P INPUT ACCEPT\n-A {rule}\n-A INPUT -i primary -j ACCEPT\n");
        assert!(rules_for(50_501, &shown).eq([rule]));
        assert_eq!(rules_for(5_050, &shown).count(), 0);
    }
}

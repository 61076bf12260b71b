//! A vhost-user front end that sends each message itself, for what a driver's library does not do.

use std::fs::File;
use std::io::{IoSlice, Read, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use ashlar_tests::cluster::Cluster;
use ashlar_tests::wait;
use nix::sys::socket::{ControlMessage, MsgFlags, sendmsg};

use super::{Driver, WITHIN, attach, zone};

const SET_FEATURES: u32 = 2;
const SET_MEM_TABLE: u32 = 5;
const SET_LOG_BASE: u32 = 6;
const SET_VRING_NUM: u32 = 8;
const SET_VRING_ADDR: u32 = 9;
const GET_VRING_BASE: u32 = 11;
const SET_VRING_KICK: u32 = 12;
const SET_VRING_ERR: u32 = 14;
const SET_PROTOCOL_FEATURES: u32 = 16;
const SET_VRING_ENABLE: u32 = 18;
const SET_BACKEND_REQ_FD: u32 = 21;
const GET_CONFIG: u32 = 24;

/// Addresses in the guest. The descriptors are at 0.
const AVAILABLE: u64 = 0x1000;
const USED: u64 = 0x2000;
const HEADER: u64 = 0x3000;
const STATUS: u64 = 0x3010;
const DATA: u64 = 0x1_0000;
const END: u64 = 0x2_0000;

const WRITE: u64 = 1;
const DISCARD: u64 = 11;
const WRITE_ZEROES: u64 = 13;

fn bytes(words: &[u64]) -> Vec<u8> {
    words.iter().flat_map(|word| word.to_le_bytes()).collect()
}

fn file() -> File {
    let file = tempfile::tempfile().unwrap();
    file.set_len(END).unwrap();
    file
}

fn byte(file: &File, at: u64) -> u8 {
    let mut one = [0];
    file.read_exact_at(&mut one, at).unwrap();
    one[0]
}

struct FrontEnd {
    socket: UnixStream,
    memory: File,
    log: File,
}

impl FrontEnd {
    /// With one queue, which is not started, and is logged at `END`.
    fn connect(cluster: &Cluster) -> Self {
        let socket = UnixStream::connect(cluster.folder().join("one.sock")).unwrap();
        socket.set_read_timeout(Some(WITHIN)).unwrap();
        let front = Self { socket, memory: file(), log: file() };
        // Version 1, protocol features and logging; configuration, back-end requests and a shared log.
        front.send(SET_FEATURES, &[1 << 32 | 1 << 30 | 1 << 26], &[]);
        front.send(SET_PROTOCOL_FEATURES, &[1 << 9 | 1 << 5 | 1 << 1], &[]);
        front.send(SET_MEM_TABLE, &[1, 0, END, 0, 0], &[front.memory.as_raw_fd()]);
        front.send(SET_LOG_BASE, &[END, 0], &[front.log.as_raw_fd()]);
        front.reply();
        front.send(SET_VRING_NUM, &[8 << 32], &[]);
        front.send(SET_VRING_ADDR, &[1 << 32, 0, USED, AVAILABLE, END], &[]);
        front
    }

    fn send(&self, code: u32, words: &[u64], files: &[RawFd]) {
        let head = [code, 1, u32::try_from(8 * words.len()).unwrap()].map(u32::to_le_bytes);
        let message = [head.as_flattened(), &bytes(words)].concat();
        let (parts, with) = ([IoSlice::new(&message)], [ControlMessage::ScmRights(files)]);
        sendmsg::<()>(self.socket.as_raw_fd(), &parts, &with, MsgFlags::empty(), None).unwrap();
    }

    fn reply(&self) {
        let mut head = [0; 12];
        (&self.socket).read_exact(&mut head).unwrap();
        (&self.socket).read_exact(&mut vec![0; head[8].into()]).unwrap();
    }

    /// Sends one end of a new channel.
    fn channel(&self, code: u32, words: &[u64]) -> UnixStream {
        let (ours, theirs) = UnixStream::pair().unwrap();
        self.send(code, words, &[theirs.as_raw_fd()]);
        ours.set_read_timeout(Some(WITHIN)).unwrap();
        ours
    }

    fn start(&self) -> UnixStream {
        self.send(SET_VRING_ENABLE, &[1 << 32], &[]);
        self.channel(SET_VRING_KICK, &[0])
    }

    fn stop(&self) {
        self.send(GET_VRING_BASE, &[0], &[]);
        self.reply();
    }

    /// A request for sector 0.
    fn offer(&self, kind: u64, data: &[u8]) {
        let then = |next: u64| 1 << 32 | next << 48;
        let chain = [HEADER, 16 | then(1), DATA, data.len() as u64 | then(2), STATUS, 1 | 2 << 32];
        let count = [byte(&self.memory, AVAILABLE + 2) + 1];
        let parts: [(&[u8], u64); 4] = [
            (&bytes(&chain), 0),
            (&bytes(&[kind, 0]), HEADER),
            (data, DATA),
            (&count, AVAILABLE + 2),
        ];
        parts.iter().for_each(|(part, at)| self.memory.write_all_at(part, *at).unwrap());
    }

    fn status(&self) -> Option<u8> {
        let is_answered = byte(&self.memory, USED + 2) == byte(&self.memory, AVAILABLE + 2);
        is_answered.then(|| byte(&self.memory, STATUS))
    }

    /// Starts the queue for one request. Returns its status.
    fn ask(&self, kind: u64, data: &[u8]) -> u8 {
        self.offer(kind, data);
        let _kick = self.start();
        let status = wait::until("an answer", WITHIN, || self.status());
        self.stop();
        status
    }
}

fn a_queue_waits_until_it_is_enabled(front: &FrontEnd) {
    front.offer(WRITE, &[7; 512]);
    let mut kick = front.channel(SET_VRING_KICK, &[0]);
    kick.write_all(&[1]).unwrap();
    wait::throughout(Duration::from_secs(1), || {
        front.status().map(|_| "served while disabled".into())
    });
    front.send(SET_VRING_ENABLE, &[1 << 32], &[]);
    assert_eq!(wait::until("an answer", WITHIN, || front.status()), 0);
    front.stop();
}

fn unknown_flags_are_unsupported(front: &FrontEnd) {
    let asked =
        [(DISCARD, 0), (WRITE_ZEROES, 1), (DISCARD, 1), (DISCARD, 2), (WRITE_ZEROES, 1 << 31)];
    assert_eq!(
        asked.map(|(kind, flags)| front.ask(kind, &bytes(&[0, 8 | flags << 32]))),
        [0, 0, 2, 2, 2]
    );
}

fn the_used_ring_is_logged_where_the_front_end_wants(front: &FrontEnd) {
    assert_eq!(front.ask(WRITE, &[7; 512]), 0);
    assert_eq!([byte(&front.log, 0), byte(&front.log, END / 4096 / 8)], [1 << (STATUS / 4096), 1]);
}

fn growth_during_a_pause_is_announced_after_it(front: &FrontEnd, cluster: &Cluster) {
    let mut notices = front.channel(SET_BACKEND_REQ_FD, &[]);
    front.send(GET_CONFIG, &[12 << 32, 0, 0], &[]);
    front.reply();
    cluster.line("volume grow disk +64MiB --wait");
    wait::until("the new size", WITHIN, || {
        let status = ashlar_client::daemon::status(&cluster.folder().join("one/disk"));
        status.ok().filter(|status| status.size_bytes == 128 << 20)
    });
    let mut notice = [0; 12];
    notices.set_read_timeout(Some(Duration::from_millis(1500))).unwrap();
    assert!(notices.read_exact(&mut notice).is_err(), "announced during the pause");
    let _kick = front.start();
    notices.set_read_timeout(Some(WITHIN)).unwrap();
    notices.read_exact(&mut notice).unwrap();
    assert_eq!(notice[0], 2);
    front.stop();
}

fn truncated_memory_stops_only_the_queue(front: FrontEnd, cluster: &Cluster) {
    front.log.set_len(0).unwrap();
    assert_eq!(front.ask(WRITE, &[8; 512]), 0);
    let mut errors = front.channel(SET_VRING_ERR, &[0]);
    front.offer(WRITE, &[9; 512]);
    front.memory.set_len(DATA).unwrap();
    let _kick = front.start();
    errors.read_exact(&mut [0; 8]).unwrap();
    front.stop();
    drop(front);
    let mut next = wait::until_ok("the next machine", WITHIN, || Driver::connect(cluster, "one"));
    assert_eq!(next.read(0, 512).unwrap(), [8; 512]);
}

#[test]
fn vhost_user_keeps_to_its_specifications_and_survives_truncated_memory() {
    let cluster = zone();
    attach(&cluster, "one", " --no-fuse");
    let front = FrontEnd::connect(&cluster);
    a_queue_waits_until_it_is_enabled(&front);
    unknown_flags_are_unsupported(&front);
    the_used_ring_is_logged_where_the_front_end_wants(&front);
    growth_during_a_pause_is_announced_after_it(&front, &cluster);
    truncated_memory_stops_only_the_queue(front, &cluster);
}

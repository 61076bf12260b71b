//! A stopping server answers requests in progress with success or not at all, never with an error.

use super::*;
use crate::device::DeviceInfo;
use crate::export::nbd::{Clients, exports_of, serve_nbd_client};
use ashlar_client_core::nbd_wire::{Export, Handshake};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::sync::watch;

const SIZE_BYTES: u64 = 1 << 20;

fn device() -> (BlockDevice, mpsc::Receiver<Submission>) {
    let (queue, submissions) = mpsc::channel(8);
    let (_, size) = watch::channel(SIZE_BYTES);
    let info = DeviceInfo { name: "demo".to_owned(), id: "vol-1".to_owned(), read_only: false };
    (BlockDevice { info: Arc::new(info), size, queue }, submissions)
}

fn agreed() -> HandshakeResult {
    let (name, id) = ("demo".to_owned(), "vol-1".to_owned());
    let export = Export { name, id, size_bytes: SIZE_BYTES, read_only: false };
    HandshakeResult { export, structured: true, allocation: false }
}

fn connected() -> CountedConnection {
    Clients::default().connect(Some("a test".to_owned()))
}

/// A client's write of one block.
fn write(cookie: u64) -> Vec<u8> {
    let mut request = b"\x25\x60\x95\x13\0\0\0\x01".to_vec();
    request.extend_from_slice(&cookie.to_be_bytes());
    request.extend_from_slice(&(cookie * 4_096).to_be_bytes());
    request.extend_from_slice(&4_096_u32.to_be_bytes());
    request.resize(request.len() + 4_096, 7);
    request
}

/// All that a client with two writes in progress receives if the server stops before the device returns these results.
async fn told_at_the_end(results: [Result<Content, IoError>; 2]) -> Vec<u8> {
    let (device, mut submissions) = device();
    let (mut client, socket) = UnixStream::pair().unwrap();
    let (socket, stop) = (Socket::Unix(socket), CancellationToken::new());
    let served = run(device, agreed(), connected(), &socket, BytesMut::new(), &stop);
    let ends = async {
        client.write_all(&[write(1), write(2)].concat()).await.unwrap();
        let mut taken = Vec::new();
        while taken.len() < 2 {
            let Submission { commands, sink } = submissions.recv().await.unwrap();
            taken.extend(commands.into_iter().map(|command| (sink.clone(), command.tag)));
        }
        stop.cancel();
        // The connection sees the stop before it gets the results.
        tokio::task::yield_now().await;
        for ((sink, tag), result) in taken.into_iter().zip(results) {
            sink.complete(&mut vec![Completion { tag, result }]);
        }
    };
    let (ended, ()) = tokio::join!(served, ends);
    ended.unwrap();
    drop(socket);
    let mut told = Vec::new();
    client.read_to_end(&mut told).await.unwrap();
    told
}

#[tokio::test]
async fn requests_in_progress_at_the_end_of_the_server_are_answered_with_success() {
    let told = told_at_the_end([Ok(Content::default()), Ok(Content::default())]).await;
    assert_eq!(told, [simple_reply(1, 0), simple_reply(2, 0)].concat());
}

#[tokio::test]
async fn what_a_closed_device_did_not_carry_out_stays_unanswered() {
    let told = told_at_the_end([Ok(Content::default()), Err(IoError::Closed)]).await;
    assert_eq!(told, simple_reply(1, 0));
    let told = told_at_the_end([Err(IoError::Closed), Ok(Content::default())]).await;
    assert_eq!(told, simple_reply(2, 0));
}

#[tokio::test]
async fn what_was_given_up_by_force_has_failed() {
    let told = told_at_the_end([Err(IoError::GivenUp), Ok(Content::default())]).await;
    assert_eq!(told, [simple_reply(1, NbdErrno::Io as u32), simple_reply(2, 0)].concat());
}

#[tokio::test]
async fn a_trim_is_read_behind_256_writes_of_a_mib_that_wait() {
    let (device, mut submissions) = device();
    let (mut client, socket) = UnixStream::pair().unwrap();
    let (socket, stop) = (Socket::Unix(socket), CancellationToken::new());
    let served = run(device, agreed(), connected(), &socket, BytesMut::new(), &stop);
    let sends = async {
        let head = |command: u8| {
            let kind = [0x25, 0x60, 0x95, 0x13, 0, 0, 0, command];
            [&kind[..], &[0; 16], &(1_u32 << 20).to_be_bytes()].concat()
        };
        let write = [head(1), vec![7; 1 << 20]].concat();
        for _ in 0..256 {
            client.write_all(&write).await.unwrap();
        }
        client.write_all(&head(4)).await.unwrap();
        std::future::pending::<()>().await;
    };
    let takes_trim = async {
        let is_trim = |command: &Command| matches!(command.io, Io::Zero { .. });
        while !submissions.recv().await.unwrap().commands.iter().any(is_trim) {}
    };
    tokio::select! {
        ended = served => panic!("{ended:?}"),
        () = sends => {}
        taken = tokio::time::timeout(Duration::from_secs(120), takes_trim) => taken.unwrap(),
    }
}

/// The daemon unmounts the volume's file before it stops the export. A QEMU disk that reconnects in between would stay
/// read-only with the next daemon too.
#[tokio::test]
async fn a_client_that_comes_at_the_end_is_sent_away_and_not_told_that_it_may_only_read() {
    let folder = tempfile::tempdir().unwrap();
    let clients = Clients::beside(Some(folder.path().join("volume")));
    let (device, _submissions) = device();
    let exports = exports_of(&device, &clients).await;
    assert!(!exports[0].read_only);
    let (mut client, socket) = UnixStream::pair().unwrap();
    client.write_all(b"\0\0\0\x03IHAVEOPT\0\0\0\x01\0\0\0\x04demo").await.unwrap();
    let mut greeting = BytesMut::new();
    let begun = (Handshake::new(exports, &mut greeting), BytesMut::new(), greeting);
    let stop = CancellationToken::new();
    let served = serve_nbd_client(device, Socket::Unix(socket), begun, &clients, stop).await;
    assert!(matches!(served, Err(ConnectionError::WrittenAsFile)), "{served:?}");
}

/// The device request for a client's write-zeroes, and whether it allocates space.
async fn zeroes_asked_for(flags: u8) -> (Io, bool) {
    let (device, mut submissions) = device();
    let (mut client, socket) = UnixStream::pair().unwrap();
    let (socket, stop) = (Socket::Unix(socket), CancellationToken::new());
    let served = run(device, agreed(), connected(), &socket, BytesMut::new(), &stop);
    let asks = async {
        let mut request = b"\x25\x60\x95\x13\0\0\0\x06\0\0\0\0\0\0\0\x01".to_vec();
        request[5] = flags;
        request.extend_from_slice(&1_000_u64.to_be_bytes());
        request.extend_from_slice(&700_000_u32.to_be_bytes());
        client.write_all(&request).await.unwrap();
        let Submission { mut commands, sink } = submissions.recv().await.unwrap();
        let Command { tag, io } = commands.remove(0);
        sink.complete(&mut vec![Completion { tag, result: Ok(Content::default()) }]);
        let mut reply = [0; 16];
        client.read_exact(&mut reply).await.unwrap();
        assert_eq!(reply, simple_reply(1, 0));
        drop(client);
        (io, sink.takes_space(tag))
    };
    let (ended, asked) = tokio::join!(served, asks);
    ended.unwrap();
    asked
}

#[tokio::test]
async fn zeroes_with_and_without_holes_are_one_request_each() {
    const NO_HOLE: u8 = 1 << 1;
    let zeroes = Io::Zero { offset: 1_000, len: 700_000 };
    assert_eq!(zeroes_asked_for(0).await, (zeroes.clone(), false));
    assert_eq!(zeroes_asked_for(NO_HOLE).await, (zeroes, true));
}

/// On a full disk a guest has to commit its journal before it trims what it has deleted.
#[tokio::test(start_paused = true)]
async fn a_flush_waits_for_no_write_that_is_not_answered() {
    let (device, _never_answered) = device();
    let (mut client, socket) = UnixStream::pair().unwrap();
    let (socket, stop) = (Socket::Unix(socket), CancellationToken::new());
    let mut flush = b"\x25\x60\x95\x13\0\0\0\x03\0\0\0\0\0\0\0\x02".to_vec();
    flush.extend_from_slice(&[0; 12]);
    let input = BytesMut::from([write(1), flush].concat().as_slice());
    socket.writable().await.unwrap();
    let served = run(device, agreed(), connected(), &socket, input, &stop);
    // The connection ends a while after this, without an answer to the write.
    stop.cancel();
    served.await.unwrap();
    drop(socket);
    let mut told = Vec::new();
    client.read_to_end(&mut told).await.unwrap();
    assert_eq!(told, simple_reply(2, 0));
}

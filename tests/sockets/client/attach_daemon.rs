//! The attach daemon against a zone in this process: restarts, stuck volumes, copies.
//!
//! A daemon locks the memory of its whole process, so these tests run in processes of their own. Tests of copies use
//! scripted nodes, because a copy is aborted if real syncs hold a write up for seconds.

use super::demo::Demo;
use super::support::noise;
use super::volume::SIZE;
use crate::apart::in_own_process;
use ashlar_client::daemon::{self, DaemonConfig, DaemonError, VolumeCopy};
use ashlar_client::{Volume, VolumeOptions};
use std::path::Path;
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;

fn daemon_config(zone: &Demo, dir: &Path) -> DaemonConfig {
    DaemonConfig {
        endpoints: zone.endpoints(),
        volume: "demo".to_owned(),
        state_dir: dir.to_owned(),
        nbd_socket: None,
        nbd_listen: None,
        insecure: false,
        fuse_dir: None,
        read_only: false,
        force: false,
        resume: false,
        holder: None,
        old_client_fenced_by: None,
        policy: None,
        client_name: "test".to_owned(),
    }
}

/// Runs a daemon until told otherwise; returns once it is ready.
async fn start_daemon(
    config: DaemonConfig,
) -> (CancellationToken, ashlar_env::task::Task<Result<(), DaemonError>>) {
    let stop = CancellationToken::new();
    let (ready, is_ready) = tokio::sync::oneshot::channel();
    let socket = config.state_dir.join("control.sock");
    let run = daemon::run(config, stop.clone(), move |_| {
        assert!(socket.exists(), "it is ready without its control socket");
        ready.send(()).unwrap();
    });
    let task = ashlar_env::task::spawn_named("test-daemon", run);
    // It syncs several files before.
    let waited = tokio::time::timeout(Duration::from_secs(60), is_ready).await.unwrap();
    if waited.is_err() {
        panic!("the daemon ended: {:?}", task.await);
    }
    (stop, task)
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    tokio::task::spawn_blocking(work).await.unwrap()
}

#[tokio::test]
async fn a_daemon_resumes_its_attachment_without_a_control_plane() {
    if !in_own_process() {
        return;
    }
    let mut zone = Demo::on_scripted_nodes(SIZE).await;
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("demo");
    let (stop, task) = start_daemon(daemon_config(&zone, &dir)).await;
    let status = blocking({
        let dir = dir.clone();
        move || daemon::status(&dir)
    })
    .await
    .unwrap();
    assert_eq!((status.generation, status.name.as_str()), (1, "demo"));
    assert_eq!(daemon::find(root.path(), "demo"), Some(dir.clone()));
    write_by_nbd(&status.nbd_socket, b"before").await;
    let second = daemon::run(daemon_config(&zone, &dir), CancellationToken::new(), |_| {}).await;
    assert!(matches!(second, Err(DaemonError::State(daemon::StateError::Locked(_)))));
    stop.cancel();
    task.await.unwrap().unwrap();
    assert!(!status.nbd_socket.exists());

    zone.stop_member(1).await;
    let (_stop, task) = start_daemon(daemon_config(&zone, &dir)).await;
    assert_eq!(read_by_nbd(&status.nbd_socket, 6).await, b"before");
    write_by_nbd(&status.nbd_socket, b"after!").await;
    let sessions = zone.script().heard.lock().unwrap().sessions.clone();
    assert!(sessions.values().all(|of_node| of_node.is_sorted_by(|a, b| a < b)), "{sessions:?}");
    let stopped = blocking({
        let dir = dir.clone();
        move || daemon::stop(&dir, false)
    })
    .await;
    stopped.unwrap();
    task.await.unwrap().unwrap();
    zone.start_member(1);
    assert_eq!(zone.generation().await, 1, "the same attachment all along");
}

#[tokio::test]
async fn a_daemon_that_starts_while_a_command_looks_at_its_folder_is_not_refused() {
    if !in_own_process() {
        return;
    }
    let zone = Demo::start(SIZE).await;
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("demo");
    std::fs::create_dir(&dir).unwrap();
    let look = std::fs::File::create(dir.join("lock")).unwrap();
    look.lock().unwrap();
    let end_look = async {
        // The daemon runs meanwhile, and finds its folder locked.
        tokio::task::yield_now().await;
        drop(look);
    };
    let ((stop, task), ()) = tokio::join!(start_daemon(daemon_config(&zone, &dir)), end_look);
    stop.cancel();
    task.await.unwrap().unwrap();
}

#[tokio::test]
async fn a_reader_s_daemon_starts_without_a_control_plane_and_has_nothing_to_give_back() {
    if !in_own_process() {
        return;
    }
    let mut zone = Demo::start(SIZE).await;
    let root = tempfile::tempdir().unwrap();
    let (own, other) = (root.path().join("own"), root.path().join("other"));
    let writes = daemon_config(&zone, &own);
    let reader =
        |dir: &Path| DaemonConfig { read_only: true, state_dir: dir.to_owned(), ..writes.clone() };
    let generation_of = |dir: &Path| {
        let dir = dir.to_owned();
        blocking(move || daemon::status(&dir).unwrap().generation)
    };
    let (_stop, writer) = start_daemon(daemon_config(&zone, &own)).await;
    write_by_nbd(&own.join("nbd.sock"), b"before").await;
    let (stop, task) = start_daemon(reader(&other)).await;
    assert_eq!((generation_of(&other).await, generation_of(&own).await), (0, 1));
    assert_eq!(read_by_nbd(&other.join("nbd.sock"), 6).await, b"before");
    stop.cancel();
    task.await.unwrap().unwrap();

    zone.stop_member(1).await;
    let (_stop, task) = start_daemon(reader(&other)).await;
    write_by_nbd(&own.join("nbd.sock"), b"after!").await;
    assert_eq!(read_by_nbd(&other.join("nbd.sock"), 6).await, b"after!");
    let detach = |dir: &Path, detach| {
        let dir = dir.to_owned();
        blocking(move || daemon::stop(&dir, detach))
    };
    // No member is up to be notified.
    detach(&other, true).await.unwrap();
    task.await.unwrap().unwrap();
    // A daemon with a saved attachment resumes it, and refuses writes.
    detach(&own, false).await.unwrap();
    writer.await.unwrap().unwrap();
    let (_stop, task) = start_daemon(reader(&own)).await;
    assert_eq!(generation_of(&own).await, 1);
    detach(&own, false).await.unwrap();
    task.await.unwrap().unwrap();
}

#[tokio::test]
async fn detach_gives_the_attachment_back_and_a_new_one_begins() {
    if !in_own_process() {
        return;
    }
    let zone = Demo::start(SIZE).await;
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("demo");
    let (_stop, task) = start_daemon(daemon_config(&zone, &dir)).await;
    blocking({
        let dir = dir.clone();
        move || daemon::stop(&dir, true)
    })
    .await
    .unwrap();
    task.await.unwrap().unwrap();
    assert_eq!(zone.generation().await, 2);
    assert_eq!(daemon::list(root.path()), []);
    let (_stop, task) = start_daemon(daemon_config(&zone, &dir)).await;
    let status = blocking({
        let dir = dir.clone();
        move || daemon::status(&dir)
    })
    .await
    .unwrap();
    assert_eq!(status.generation, 3);
    // Another client takes the volume; a restart of the daemon notices and asks anew.
    let forced = VolumeOptions { force: true, ..Default::default() };
    let _taker = Volume::attach(&zone.endpoints(), "demo", forced).await.unwrap();
    blocking({
        let dir = dir.clone();
        move || daemon::stop(&dir, false)
    })
    .await
    .unwrap();
    task.await.unwrap().unwrap();
    let deadline = Instant::now() + Duration::from_secs(60);
    let error = loop {
        // If the control plane does not answer at once, it goes on with what it has kept.
        let stop = CancellationToken::new();
        match daemon::run(daemon_config(&zone, &dir), stop.clone(), |_| stop.cancel()).await {
            Err(DaemonError::Control(error)) => break error,
            other => assert!(other.is_ok() && Instant::now() < deadline, "{other:?}"),
        }
    };
    assert_eq!(error.reason(), Some(ashlar_proto::reason::Reason::VolumeInUse));
}

#[tokio::test]
async fn a_daemon_that_ends_answers_requests_in_flight_with_success_or_not_at_all() {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    if !in_own_process() {
        return;
    }
    let zone = Demo::start(SIZE).await;
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("demo");
    let (stop, task) = start_daemon(daemon_config(&zone, &dir)).await;
    let client = nbd_client(&dir.join("nbd.sock")).await;
    let (mut replies, mut requests) = client.into_split();
    let write = b"\x25\x60\x95\x13\0\0\0\x01\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\0\0\0\0\x01x";
    // As fast as they are taken, until the connection is closed.
    let ask = async { while requests.write_all(write).await.is_ok() {} };
    let hear = async {
        let (mut answered, mut reply) = (0, [0; 16]);
        while replies.read_exact(&mut reply).await.is_ok() {
            assert_eq!(reply[4..8], [0; 4], "an error after {answered} replies");
            answered += 1;
            if answered == 100 {
                stop.cancel();
            }
        }
        answered
    };
    let ((), answered) = tokio::join!(ask, hear);
    assert!(answered >= 100, "closed after {answered} replies");
    task.await.unwrap().unwrap();
}

/// A daemon whose nodes are all gone, with a write that waits.
struct Stuck {
    _root: tempfile::TempDir,
    dir: std::path::PathBuf,
    writer: tokio::net::UnixStream,
    task: ashlar_env::task::Task<Result<(), DaemonError>>,
    _stop: CancellationToken,
}

async fn stuck(zone: &Demo) -> Stuck {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("demo");
    let (stop, task) = start_daemon(daemon_config(zone, &dir)).await;
    let socket = dir.join("nbd.sock");
    write_by_nbd(&socket, b"acknowledged").await;
    zone.stop_nodes();
    let writer = begin_write_by_nbd(&socket, b"given up").await;
    let deadline = Instant::now() + Duration::from_secs(30);
    loop {
        let asked = dir.clone();
        if blocking(move || daemon::status(&asked)).await.unwrap().requests > 0 {
            break;
        }
        assert!(Instant::now() < deadline, "the write is not under way");
    }
    Stuck { _root: root, dir, writer, task, _stop: stop }
}

#[tokio::test]
async fn a_stuck_volume_says_what_waits_and_by_force_it_is_fenced_before_it_is_done() {
    use tokio::io::AsyncReadExt;
    if !in_own_process() {
        return;
    }
    let zone = Demo::start(SIZE).await;
    let Stuck { _root, dir, mut writer, task, _stop } = stuck(&zone).await;
    let asked = dir.clone();
    let began = Instant::now();
    let plain = blocking(move || daemon::stop(&asked, true)).await;
    let Err(DaemonError::Stuck(waits)) = plain else { panic!("{plain:?}") };
    assert!(began.elapsed() < Duration::from_secs(15), "{:?}", began.elapsed());
    assert!(waits.requests > 0 && waits.millis >= 4_000, "{waits:?}");
    assert_eq!(waits.nodes_down, [1, 2, 3]);
    assert_eq!(zone.generation().await, 1, "nothing has changed");

    let asked = dir.clone();
    let ended = blocking(move || daemon::stop_by_force(&asked)).await;
    let generation = zone.generation().await;
    assert!(ended.unwrap().given_up > 0);
    assert_eq!(generation, 2, "fenced before it was said to be done");
    let mut reply = [0; 16];
    writer.read_exact(&mut reply).await.unwrap();
    assert_eq!(reply[4..8], [0, 0, 0, 5], "EIO");
    task.await.unwrap().unwrap();
    assert!(!dir.join("attachment.json").exists());
}

/// Asks a daemon to detach its volume; gives the answer.
async fn asked_to_detach(dir: &Path) -> String {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let mut daemon = tokio::net::UnixStream::connect(dir.join("control.sock")).await.unwrap();
    daemon.write_all(b"{\"ask\":\"stop\",\"detach\":true}\n").await.unwrap();
    let mut said = String::new();
    daemon.read_to_string(&mut said).await.unwrap();
    said
}

#[tokio::test]
async fn while_a_detach_waits_for_the_volume_others_are_answered_and_it_can_be_forced() {
    if !in_own_process() {
        return;
    }
    let zone = Demo::start(SIZE).await;
    let Stuck { _root, dir, writer: _writer, task, _stop } = stuck(&zone).await;
    // The daemon accepts one request, which waits, and rejects the other.
    let both = [(); 2].map(|()| Box::pin(asked_to_detach(&dir)));
    let (told, _, waiting) = futures::future::select_all(both).await;
    assert!(told.contains("the daemon is ending"), "{told}");
    let asked = dir.clone();
    let ended = blocking(move || {
        daemon::status(&asked).unwrap();
        daemon::stop_by_force(&asked)
    })
    .await;
    assert!(ended.unwrap().given_up > 0);
    for told in futures::future::join_all(waiting).await {
        assert!(!told.is_empty() && !told.contains("failed"), "{told}");
    }
    task.await.unwrap().unwrap();
}

#[tokio::test]
async fn a_forced_end_without_a_control_plane_says_that_the_attachment_stands() {
    if !in_own_process() {
        return;
    }
    let mut zone = Demo::start(SIZE).await;
    let Stuck { _root, dir, writer: _writer, task, _stop } = stuck(&zone).await;
    zone.stop_member(1).await;
    let asked = dir.clone();
    let began = Instant::now();
    let ended = blocking(move || daemon::stop_by_force(&asked)).await;
    assert!(matches!(ended, Err(DaemonError::NotFenced(_))), "{ended:?}");
    assert!(began.elapsed() < daemon::FORCED_WITHIN, "{:?}", began.elapsed());
    task.await.unwrap().unwrap();
    assert!(dir.join("attachment.json").exists(), "what is left to be given up is kept");
}

#[tokio::test]
async fn an_unknown_volume_and_a_folder_of_another_volume_are_refused() {
    if !in_own_process() {
        return;
    }
    let zone = Demo::start(SIZE).await;
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("demo");
    let unknown = DaemonConfig { volume: "other".to_owned(), ..daemon_config(&zone, &dir) };
    let refused = daemon::run(unknown.clone(), CancellationToken::new(), |_| {}).await;
    let Err(DaemonError::Control(error)) = refused else { panic!("{refused:?}") };
    assert_eq!(error.reason(), Some(ashlar_proto::reason::Reason::VolumeNotFound));
    let (stop, task) = start_daemon(daemon_config(&zone, &dir)).await;
    stop.cancel();
    task.await.unwrap().unwrap();
    let refused = daemon::run(unknown, CancellationToken::new(), |_| {}).await;
    assert!(matches!(refused, Err(DaemonError::OtherVolume { .. })));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_control_socket_answers_garbage_with_an_error() {
    use std::io::{Read, Write};
    if !in_own_process() {
        return;
    }
    let zone = Demo::start(SIZE).await;
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().to_owned();
    let (stop, task) = start_daemon(daemon_config(&zone, &dir)).await;
    let said = blocking(move || {
        let ask = |bytes: &[u8]| {
            let mut stream =
                std::os::unix::net::UnixStream::connect(dir.join("control.sock")).unwrap();
            drop(stream.write_all(bytes));
            let mut said = String::new();
            drop(stream.read_to_string(&mut said));
            said
        };
        [ask(b"hello\n"), ask(&[b'x'; 5000]), ask(b"{\"ask\":\"dance\"}\n")]
    });
    for said in said.await {
        assert!(said.contains("failed"), "{said:?}");
    }
    stop.cancel();
    task.await.unwrap().unwrap();
}

/// Waits until the nodes store so many blocks.
async fn wait_stored(zone: &Demo, blocks: usize) {
    let deadline = Instant::now() + Duration::from_secs(30);
    while zone.script().heard.lock().unwrap().blocks.len() < blocks {
        assert!(Instant::now() < deadline, "there are not {blocks} blocks with data");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

#[tokio::test]
async fn zeroes_of_an_nbd_client_that_is_gone_undo_no_later_write() {
    use tokio::io::AsyncWriteExt;
    if !in_own_process() {
        return;
    }
    let size: u32 = 64 << 20;
    let zone = Demo::on_scripted_nodes(size.into()).await;
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("demo");
    let (stop, task) = start_daemon(daemon_config(&zone, &dir)).await;
    let mut gone = nbd_client(&dir.join("nbd.sock")).await;
    // Zeroes without a hole over the whole volume.
    let mut request = b"\x25\x60\x95\x13\0\x02\0\x06\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\0".to_vec();
    request.extend_from_slice(&size.to_be_bytes());
    gone.write_all(&request).await.unwrap();
    wait_stored(&zone, 1).await;
    drop(gone);
    let mut client = nbd_client(&dir.join("nbd.sock")).await;
    write_at(&mut client, u64::from(size) - 4096, b"kept").await;
    wait_stored(&zone, size as usize / 4096).await;
    let last = zone.script().heard.lock().unwrap().blocks[&(63, 255)].1.clone();
    assert_eq!(last[..4], *b"kept", "zeroed after it was acknowledged");
    drop(client);
    stop.cancel();
    task.await.unwrap().unwrap();
}

/// The whole content of a copy.
fn all_of(mut copy: VolumeCopy) -> Vec<u8> {
    copy.grants().unwrap().until(copy.size_bytes()).unwrap();
    let mut content = vec![0; usize::try_from(copy.size_bytes()).unwrap()];
    while let Some(region) = copy.next_region().unwrap() {
        let at = usize::try_from(region.offset).unwrap();
        let bytes = region.content.into_bytes();
        content[at..at + bytes.len()].copy_from_slice(&bytes);
    }
    content
}

#[tokio::test]
async fn a_copy_shows_the_moment_of_its_beginning_and_writes_go_on() {
    if !in_own_process() {
        return;
    }
    let zone = Demo::on_scripted_nodes(SIZE).await;
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("demo");
    let (stop, task) = start_daemon(daemon_config(&zone, &dir)).await;
    let begin = || {
        let dir = dir.clone();
        blocking(move || VolumeCopy::begin(&dir))
    };
    let socket = dir.join("nbd.sock");
    write_by_nbd(&socket, b"before").await;
    let copy = begin().await.unwrap();
    let busy = begin().await.unwrap_err();
    assert!(busy.to_string().contains("another export"), "{busy}");
    // Nothing has been taken of the copy yet: the write has its region copied first.
    write_by_nbd(&socket, b"during").await;
    write_by_nbd(&socket, b"later!").await;
    let content = blocking(move || all_of(copy)).await;
    assert_eq!((content.len() as u64, &content[..6]), (SIZE, &b"before"[..]));
    assert_eq!(read_by_nbd(&socket, 6).await, b"later!");

    // A command that dies blocks no other.
    drop(begin().await.unwrap());
    write_by_nbd(&socket, b"after!").await;
    let deadline = Instant::now() + Duration::from_secs(20);
    let next = loop {
        match begin().await {
            Ok(copy) => break copy,
            Err(error) => assert!(Instant::now() < deadline, "{error}"),
        }
    };
    stop.cancel();
    task.await.unwrap().unwrap();
    let cut_off = blocking(move || {
        let mut next = next;
        next.next_region().unwrap_err()
    });
    assert!(cut_off.await.to_string().contains("daemon"), "it says why");
}

/// Takes what there is of a copy of regions that are written with `new` meanwhile; gives why there is no more.
fn cut_off(mut copy: VolumeCopy) -> String {
    loop {
        match copy.next_region() {
            Ok(Some(region)) => assert_ne!(region.content.into_bytes()[..3], *b"new"),
            Ok(None) => panic!("it is complete"),
            Err(error) => return error.to_string(),
        }
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn a_command_that_takes_nothing_loses_its_copy_and_no_write_is_lost() {
    const REGIONS: u64 = 80;
    if !in_own_process() {
        return;
    }
    let zone = Demo::on_scripted_nodes(REGIONS << 20).await;
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("demo");
    let (stop, task) = start_daemon(daemon_config(&zone, &dir)).await;
    let mut client = nbd_client(&dir.join("nbd.sock")).await;
    for region in 0..REGIONS {
        write_at(&mut client, region << 20, &noise(region, 1 << 20)).await;
    }
    let copy = blocking(move || VolumeCopy::begin(&dir)).await.unwrap();
    // More than the daemon keeps for it.
    let mut longest = Duration::ZERO;
    for region in 0..REGIONS {
        let began = Instant::now();
        write_at(&mut client, region << 20, b"new").await;
        longest = longest.max(began.elapsed());
    }
    assert!(longest > Duration::from_secs(4), "{longest:?}: something is missing in the copy");
    assert!(longest < Duration::from_secs(20), "{longest:?}");
    let why = blocking(move || cut_off(copy)).await;
    assert!(why.contains("too slow"), "{why}");
    stop.cancel();
    task.await.unwrap().unwrap();
}

#[tokio::test]
async fn a_detach_ends_a_copy_before_it_judges_whether_the_volume_is_stuck() {
    use tokio::io::AsyncWriteExt;
    const REGIONS: u64 = 80;
    if !in_own_process() {
        return;
    }
    let zone = Demo::on_scripted_nodes(REGIONS << 20).await;
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("demo");
    let (_stop, task) = start_daemon(daemon_config(&zone, &dir)).await;
    let mut client = nbd_client(&dir.join("nbd.sock")).await;
    for region in 0..REGIONS {
        write_at(&mut client, region << 20, &noise(region, 1 << 20)).await;
    }
    let copied = dir.clone();
    let copy = blocking(move || VolumeCopy::begin(&copied)).await.unwrap();
    // As much as the daemon keeps for a command that takes nothing, and more: the last ones wait.
    for region in 0..60 {
        write_at(&mut client, region << 20, b"new").await;
    }
    let writes = (60..REGIONS).flat_map(|region| write_request(region << 20, b"new"));
    client.write_all(&writes.collect::<Vec<u8>>()).await.unwrap();
    drop(client);
    blocking(move || daemon::stop(&dir, true)).await.unwrap();
    task.await.unwrap().unwrap();
    let why = blocking(move || cut_off(copy)).await;
    assert!(!why.contains("too slow"), "the detach waited until the copy was given up: {why}");
}

#[tokio::test]
async fn a_detach_that_is_refused_ends_no_copy() {
    if !in_own_process() {
        return;
    }
    let zone = Demo::on_scripted_nodes(SIZE).await;
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("demo");
    let (stop, task) = start_daemon(daemon_config(&zone, &dir)).await;
    let mut client = nbd_client(&dir.join("nbd.sock")).await;
    write_at(&mut client, SIZE - 4096, b"copied").await;
    let copied = dir.clone();
    let copy = blocking(move || VolumeCopy::begin(&copied)).await.unwrap();
    let refused = blocking(move || daemon::stop(&dir, true)).await.unwrap_err().to_string();
    assert!(refused.contains("NBD clients"), "{refused}");
    let content = blocking(move || all_of(copy)).await;
    assert_eq!(content[content.len() - 4096..][..6], *b"copied");
    drop(client);
    stop.cancel();
    task.await.unwrap().unwrap();
}

fn write_request(offset: u64, bytes: &[u8]) -> Vec<u8> {
    let mut request = b"\x25\x60\x95\x13\0\0\0\x01\0\0\0\0\0\0\0\0".to_vec();
    request.extend_from_slice(&offset.to_be_bytes());
    request.extend_from_slice(&u32::try_from(bytes.len()).unwrap().to_be_bytes());
    request.extend_from_slice(bytes);
    request
}

async fn write_at(client: &mut tokio::net::UnixStream, offset: u64, bytes: &[u8]) {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    client.write_all(&write_request(offset, bytes)).await.unwrap();
    let mut reply = [0; 16];
    client.read_exact(&mut reply).await.unwrap();
    assert_eq!(reply[4..8], [0; 4]);
}

async fn write_by_nbd(socket: &Path, bytes: &[u8]) {
    use tokio::io::AsyncReadExt;
    let mut stream = begin_write_by_nbd(socket, bytes).await;
    let mut reply = [0; 16];
    stream.read_exact(&mut reply).await.unwrap();
    assert_eq!(reply[4..8], [0; 4]);
}

async fn begin_write_by_nbd(socket: &Path, bytes: &[u8]) -> tokio::net::UnixStream {
    let mut stream = nbd_client(socket).await;
    use tokio::io::AsyncWriteExt;
    let mut request =
        b"\x25\x60\x95\x13\0\0\0\x01\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\0\0\0\0".to_vec();
    request.push(u8::try_from(bytes.len()).unwrap());
    request.extend_from_slice(bytes);
    stream.write_all(&request).await.unwrap();
    stream
}

async fn read_by_nbd(socket: &Path, len: u8) -> Vec<u8> {
    let mut stream = nbd_client(socket).await;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let mut request = b"\x25\x60\x95\x13\0\0\0\0\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\0\0\0\0".to_vec();
    request.push(len);
    stream.write_all(&request).await.unwrap();
    let mut reply = vec![0; 16 + usize::from(len)];
    stream.read_exact(&mut reply).await.unwrap();
    assert_eq!(reply[4..8], [0; 4]);
    reply.split_off(16)
}

async fn nbd_client(socket: &Path) -> tokio::net::UnixStream {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let mut stream = tokio::net::UnixStream::connect(socket).await.unwrap();
    stream.write_all(b"\0\0\0\x03IHAVEOPT\0\0\0\x01\0\0\0\0").await.unwrap();
    stream.read_exact(&mut [0; 28]).await.unwrap();
    stream
}

#[tokio::test]
async fn the_folder_of_another_installation_is_named_and_kept() {
    if !in_own_process() {
        return;
    }
    let (own, other) = (Demo::on_scripted_nodes(SIZE).await, Demo::on_scripted_nodes(SIZE).await);
    let dir = tempfile::tempdir().unwrap();
    let (stop, task) = start_daemon(daemon_config(&own, dir.path())).await;
    let map = || std::fs::read_to_string(dir.path().join("map.json")).unwrap_or_default();
    crate::wait::awaited("the map", async || map().contains(&own.address(1)).then_some(())).await;
    stop.cancel();
    task.await.unwrap().unwrap();
    let stop = CancellationToken::new();
    let run = daemon::run(daemon_config(&other, dir.path()), stop.clone(), |_| stop.cancel());
    assert!(run.await.unwrap_err().to_string().contains("another installation"));
    let _resumed = start_daemon(daemon_config(&own, dir.path())).await;
    assert_eq!((own.generation().await, other.generation().await), (1, 0));
}

//! The FUSE file as programs see it, and a file system on it through a loop device.

use super::support::{MemoryServer, have, noise, run, unmount};
use crate::apart::in_turn_to_mount;
use crate::wait::TIMEOUT;
use ashlar_client::device::{BlockDevice, Command, Completion, DeviceInfo, IoError, Submission};
use ashlar_client::export::fuse;
use std::fs::OpenOptions;
use std::io::ErrorKind;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::process;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;
use tokio::sync::mpsc;

#[test]
fn after_its_first_fsync_the_kernel_sends_no_flush() {
    if !(have(&["root", "/dev/fuse"]) && in_turn_to_mount()) {
        return;
    }
    let server = MemoryServer::start(64 << 20, false);
    let dir = server.dir.path().join("fuse");
    std::fs::create_dir(&dir).unwrap();
    let mounted = fuse::mount(server.device.clone(), &dir).unwrap();
    let file = OpenOptions::new().write(true).open(dir.join(fuse::FILE_NAME)).unwrap();
    file.write_all_at(b"first", 0).and_then(|()| file.sync_data()).unwrap();
    file.write_all_at(b"second", 0).unwrap();
    // While nobody takes requests, only an fsync that sends none can end.
    let connection = mounted.connection().unwrap();
    assert!(mounted.rest(TIMEOUT));
    let (ended, outcome) = std::sync::mpsc::channel();
    let syncing = std::thread::spawn(move || ended.send(file.sync_data().is_ok()).unwrap());
    let outcome = outcome.recv_timeout(TIMEOUT);
    let mounted = fuse::take_over(server.device.clone(), &dir, connection).unwrap();
    syncing.join().unwrap();
    unmount(mounted);
    assert_eq!(outcome, Ok(true));
}

#[test]
fn the_file_reads_writes_and_gives_space_back_like_a_disk() {
    if !(have(&["root", "/dev/fuse"]) && in_turn_to_mount()) {
        return;
    }
    let server = MemoryServer::start(64 << 20, false);
    let dir = server.dir.path().join("fuse");
    std::fs::create_dir(&dir).unwrap();
    let mounted = fuse::mount(server.device.clone(), &dir).unwrap();
    let path = dir.join(fuse::FILE_NAME);
    assert_eq!(std::fs::metadata(&path).unwrap().len(), 64 << 20);
    let names: Vec<_> = std::fs::read_dir(&dir).unwrap().map(|e| e.unwrap().file_name()).collect();
    assert_eq!(names, [fuse::FILE_NAME]);

    let file = OpenOptions::new().read(true).write(true).open(&path).unwrap();
    let content = noise(1, 3 << 20);
    file.write_all_at(&content, 777).unwrap();
    file.sync_all().unwrap();
    let mut back = vec![0; content.len()];
    file.read_exact_at(&mut back, 777).unwrap();
    assert!(back == content);

    run(process::Command::new("fallocate").args(["-p", "-o", "4096", "-l", "1048576"]).arg(&path));
    file.read_exact_at(&mut back[..1 << 20], 4096).unwrap();
    assert!(back[..1 << 20].iter().all(|byte| *byte == 0));
    assert!(file.write_at(b"x", 64 << 20).is_err(), "the file does not grow");
    assert_eq!(file.read_at(&mut back, 64 << 20).unwrap(), 0);
    assert!(file.set_len(5).is_err());

    let direct = OpenOptions::new().read(true).custom_flags(libc::O_DIRECT).open(&path).unwrap();
    drop(file);
    let (mounted, error) = mounted.unmount().unwrap_err();
    assert_eq!(error.kind(), ErrorKind::ResourceBusy);
    drop(direct);
    unmount(mounted);
    assert!(!path.exists());
}

#[test]
fn fio_verifies_the_file_with_direct_io_at_depth_32() {
    if !(have(&["root", "/dev/fuse", "fio"]) && in_turn_to_mount()) {
        return;
    }
    let server = MemoryServer::start(16 << 20, false);
    let dir = server.dir.path().join("fuse");
    std::fs::create_dir(&dir).unwrap();
    let mounted = fuse::mount(server.device.clone(), &dir).unwrap();
    run(process::Command::new("fio").args([
        "--name=verify",
        "--ioengine=libaio",
        "--direct=1",
        &format!("--filename={}", dir.join(fuse::FILE_NAME).display()),
        "--rw=randwrite",
        "--bs=4k",
        "--iodepth=32",
        "--size=16m",
        "--verify=crc32c",
        "--verify_state_save=0",
        "--verify_fatal=1",
    ]));
    unmount(mounted);
}

/// Returns a device that accepts requests but never completes them, and the queue where they arrive.
fn silent(size_bytes: u64) -> (BlockDevice, mpsc::Receiver<Submission>) {
    let (queue, submissions) = mpsc::channel(8);
    let info = DeviceInfo { name: "demo".to_owned(), id: String::new(), read_only: false };
    let (_, size) = tokio::sync::watch::channel(size_bytes);
    (BlockDevice { info: Arc::new(info), size, queue }, submissions)
}

/// Writes at offset 4096 on another thread, and returns the receiver of the outcome.
fn write_in_background(path: &Path, content: Vec<u8>) -> Receiver<Result<(), String>> {
    let (told, outcome) = std::sync::mpsc::channel();
    let file = OpenOptions::new().write(true).open(path).unwrap();
    std::thread::spawn(move || {
        told.send(file.write_all_at(&content, 4096).map_err(|error| error.to_string())).unwrap();
    });
    outcome
}

/// Fails a batch, as a volume does when it is closed with requests in progress.
fn fail_as_closed(batch: &Submission) {
    let closed = |command: &Command| Completion { tag: command.tag, result: Err(IoError::Closed) };
    batch.sink.complete(&mut batch.commands.iter().map(closed).collect());
}

#[test]
fn what_one_server_of_a_file_did_not_answer_the_next_is_asked() {
    hand_over_a_write(ClosedWhen::AfterTheServerStops);
}

#[test]
fn a_write_is_left_to_the_next_server_when_the_volume_is_dropped_first() {
    hand_over_a_write(ClosedWhen::BeforeTheServerStops);
}

#[test]
fn a_write_is_left_to_the_next_server_when_the_volume_was_dropped_while_idle() {
    hand_over_a_write(ClosedWhen::BeforeTheWrite);
}

#[derive(PartialEq)]
enum ClosedWhen {
    BeforeTheWrite,
    BeforeTheServerStops,
    AfterTheServerStops,
}

fn hand_over_a_write(when: ClosedWhen) {
    if !(have(&["root", "/dev/fuse"]) && in_turn_to_mount()) {
        return;
    }
    let server = MemoryServer::start(1 << 20, false);
    let dir = server.dir.path().join("fuse");
    std::fs::create_dir(&dir).unwrap();
    let (device, mut submissions) = silent(1 << 20);
    let mounted = fuse::mount(device, &dir).unwrap();
    if !mounted.resends() {
        return ashlar_test_size::skip("this kernel does not ask again");
    }
    let path = dir.join(fuse::FILE_NAME);
    let content = noise(3, 8192);
    let connection = mounted.connection().unwrap();
    if when == ClosedWhen::BeforeTheWrite {
        submissions.close();
    }
    let outcome = write_in_background(&path, content.clone());
    let lost = submissions.blocking_recv();
    match when {
        ClosedWhen::BeforeTheWrite => {
            let early = outcome.recv_timeout(Duration::from_millis(500));
            assert_eq!(early, Err(RecvTimeoutError::Timeout), "the next server can do it");
        }
        ClosedWhen::BeforeTheServerStops => fail_as_closed(lost.as_ref().unwrap()),
        ClosedWhen::AfterTheServerStops => {}
    }
    let is_all_answered = mounted.rest(Duration::from_millis(50));
    // On a busy host, a write that the device never saw may not have been read from the kernel yet.
    assert!(!is_all_answered || lost.is_none(), "a request has no answer");
    if when == ClosedWhen::AfterTheServerStops {
        fail_as_closed(lost.as_ref().unwrap());
    }
    let early = outcome.recv_timeout(Duration::from_millis(50));
    assert_eq!(early, Err(RecvTimeoutError::Timeout), "no daemon is serving");

    let mounted = fuse::take_over(server.device.clone(), &dir, connection).unwrap();
    assert_eq!(outcome.recv_timeout(Duration::from_secs(30)).unwrap(), Ok(()));
    assert_eq!(std::fs::read(&path).unwrap()[4096..][..8192], content);
    unmount(mounted);
}

#[test]
fn an_unmount_returns_while_a_write_is_left_to_the_next_server() {
    if !(have(&["root", "/dev/fuse"]) && in_turn_to_mount()) {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let (device, mut submissions) = silent(1 << 20);
    let mounted = fuse::mount(device, dir.path()).unwrap();
    let _connection = mounted.connection().unwrap();
    let path = dir.path().join(fuse::FILE_NAME);
    let written = write_in_background(&path, noise(3, 8192));
    fail_as_closed(&submissions.blocking_recv().unwrap());
    let (told, outcome) = std::sync::mpsc::channel();
    std::thread::spawn(move || told.send(mounted.unmount()).unwrap());
    let unmounted = outcome.recv_timeout(TIMEOUT);
    // Before any assertion: a process with an unanswered request cannot exit.
    drop(ashlar_client::mount::abandon(&path));
    let (mounted, error) = unmounted.expect("the unmount hangs").unwrap_err();
    assert_eq!(error.kind(), ErrorKind::ResourceBusy);
    assert!(written.recv_timeout(TIMEOUT).unwrap().is_err());
    mounted.end_abandoned();
}

#[test]
fn a_read_only_device_is_a_read_only_file() {
    if !(have(&["root", "/dev/fuse"]) && in_turn_to_mount()) {
        return;
    }
    let server = MemoryServer::start(1 << 20, true);
    let dir = server.dir.path().join("fuse");
    std::fs::create_dir(&dir).unwrap();
    let mounted = fuse::mount(server.device.clone(), &dir).unwrap();
    let path = dir.join(fuse::FILE_NAME);
    assert!(OpenOptions::new().write(true).open(&path).is_err());
    assert_eq!(std::fs::read(&path).unwrap(), vec![0; 1 << 20]);
    unmount(mounted);
}

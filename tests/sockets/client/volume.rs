//! The library against a zone in this process: real sockets, lost nodes, no control plane.

use super::demo::{Demo, ERROR_AFTER_MIN};
use super::support::noise;
use crate::wait::{TIMEOUT, is_quick};
use ashlar_client::control::{Attached, ControlPlane};
use ashlar_client::device::{ChannelSink, Command, Completion, Io, IoError, Submission};
use ashlar_client::{Attachment, Volume, VolumeOptions, VolumeStatus, WaitPolicy};
use ashlar_types::SessionId;
use bytes::Bytes;
use std::cell::Cell;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;

pub(super) const SIZE: u64 = 8 << 20;

async fn attach(zone: &Demo) -> Volume {
    let options = VolumeOptions { client_name: "test".to_owned(), ..Default::default() };
    Volume::attach(&zone.endpoints(), "demo", options).await.unwrap()
}

/// Gives how long `work` takes, without the time in which the host holds up this thread. Everything that it needs runs
/// here, for a moment at a time.
async fn timed<T>(work: impl Future<Output = T>) -> (T, Duration) {
    const MOMENT: Duration = Duration::from_millis(10);
    let mut work = std::pin::pin!(work);
    let mut took = Duration::ZERO;
    loop {
        let began = Instant::now();
        let done = tokio::time::timeout(MOMENT, &mut work).await;
        took += began.elapsed().min(10 * MOMENT);
        if let Ok(done) = done {
            return (done, took);
        }
    }
}

/// Waits until the volume's status is as wanted.
async fn wait_for(volume: &Volume, wanted: impl Fn(&VolumeStatus) -> bool) {
    let deadline = Instant::now() + Duration::from_secs(30);
    while !wanted(&volume.status().await) {
        assert!(Instant::now() < deadline, "it never came: {:?}", volume.status().await);
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Waits until a request is being carried out.
async fn under_way(volume: &Volume) {
    wait_for(volume, |status| status.requests > 0).await;
}

#[tokio::test]
async fn what_is_written_is_read_at_any_alignment_and_trimmed_ranges_are_zero() {
    let zone = Demo::start(SIZE).await;
    let volume = attach(&zone).await;
    let content = Bytes::from(noise(1, 3 << 20));
    volume.write(1_000_001, content.clone()).await.unwrap();
    volume.flush().await.unwrap();
    assert_eq!(volume.read(1_000_001, 3 << 20).await.unwrap(), content);
    volume.discard(1 << 20, 1 << 20).await.unwrap();
    let read = volume.read(0, 4 << 20).await.unwrap();
    assert!(read[1 << 20..2 << 20].iter().all(|byte| *byte == 0));
    let end = 1_000_001 + (3 << 20);
    assert_eq!(read[2 << 20..end], content[(2 << 20) - 1_000_001..]);
    assert_eq!(volume.read(SIZE, 1).await, Err(IoError::OutOfRange));
    volume.detach(TIMEOUT).await.unwrap();
    let generation = zone.generation().await;
    assert_eq!(generation, 2, "attach and detach each raise it");
}

#[tokio::test]
async fn io_goes_on_after_a_lost_primary_without_a_control_plane() {
    // A second after the election at most.
    is_quick(Duration::from_secs(2), pause_after_a_lost_primary).await;
}

async fn pause_after_a_lost_primary() -> Duration {
    let mut zone = Demo::start(SIZE).await;
    let volume = attach(&zone).await;
    let block = |seed| Bytes::from(noise(seed, 4096));
    for at in 0..64 {
        volume.write(at * 131_072, block(at)).await.unwrap();
    }
    let (lost, configs) = zone.hand_nodes_to_a_script().await;
    zone.stop_node(lost);
    let blocked = volume.write(0, block(100));
    let elected = async {
        under_way(&volume).await;
        zone.elect_away_from(lost, configs);
    };
    let ((written, ()), pause) = timed(async { tokio::join!(blocked, elected) }).await;
    written.unwrap();
    assert_eq!(volume.read(0, 4096).await.unwrap(), block(100));
    for at in 1..64 {
        assert_eq!(volume.read(at * 131_072, 4096).await.unwrap(), block(at));
    }
    let status = volume.status().await;
    assert_eq!((status.requests, status.fenced), (0, None));
    assert!(volume.close(TIMEOUT).await);
    pause
}

#[tokio::test]
async fn of_two_processes_with_the_same_memory_one_stops_although_they_write_to_different_nodes() {
    let zone = Demo::start(SIZE).await;
    let mut control = ControlPlane::new(&zone.endpoints()).unwrap();
    let Attached { map, token } =
        control.attach("demo", "test", "token", false, None, TIMEOUT).await.unwrap();
    let node = map.configs[0].primary.node;
    let elsewhere = map.configs.iter().position(|config| config.primary.node != node).unwrap();
    let attachment = Attachment { map, token, first_session: SessionId(1) };
    let open = || Volume::open(control.clone(), attachment.clone(), &VolumeOptions::default());
    let (original, clone) = (open(), open());
    original.write(0, "original".into()).await.unwrap();
    wait_for(&original, |status| status.nodes_up.len() == 3).await;
    let written = clone.write((elsewhere as u64) << 20, "clone".into()).await;
    assert!(matches!(written, Err(IoError::Fenced(_))), "{written:?}");
    original.write(0, "original".into()).await.unwrap();
}

#[tokio::test]
async fn a_forced_second_attach_fences_the_first() {
    let zone = Demo::start(SIZE).await;
    let first = attach(&zone).await;
    first.write(0, Bytes::from(noise(1, 4096))).await.unwrap();
    let options = VolumeOptions::default();
    let refused = Volume::attach(&zone.endpoints(), "demo", options.clone()).await.unwrap_err();
    assert_eq!(refused.reason(), Some(ashlar_proto::reason::Reason::VolumeInUse));
    let forced = VolumeOptions { force: true, ..options };
    let second = Volume::attach(&zone.endpoints(), "demo", forced).await.unwrap();
    second.write(0, Bytes::from(noise(2, 4096))).await.unwrap();
    let fenced = first.write(0, Bytes::from(noise(3, 4096))).await;
    assert!(matches!(fenced, Err(IoError::Fenced(_))));
    assert!(matches!(first.read(0, 1).await, Err(IoError::Fenced(_))), "for good");
    assert_eq!(second.read(0, 4096).await.unwrap(), noise(2, 4096));
}

#[tokio::test]
async fn with_all_nodes_gone_requests_wait_and_then_complete() {
    let zone = Demo::start(SIZE).await;
    let volume = attach(&zone).await;
    zone.stop_nodes();
    let write = volume.write(5, Bytes::from_static(b"late"));
    let back = async {
        // Its chunk does not answer any more, and the request still waits.
        wait_for(&volume, |status| !status.doubtful_chunks.is_empty()).await;
        assert!(volume.status().await.requests > 0);
        zone.start_nodes();
    };
    let (written, ()) = tokio::join!(write, back);
    written.unwrap();
    assert_eq!(&volume.read(5, 4).await.unwrap()[..], b"late");
}

#[tokio::test]
async fn a_request_is_tried_again_however_busy_the_volume_is() {
    let zone = Demo::start(SIZE).await;
    let volume = attach(&zone).await;
    zone.stop_nodes();
    let is_written = Cell::new(false);
    let write = async {
        volume.write(5, Bytes::from_static(b"late")).await.unwrap();
        is_written.set(true);
    };
    let back = async {
        wait_for(&volume, |status| !status.doubtful_chunks.is_empty()).await;
        zone.start_nodes();
    };
    let busy = async {
        while !is_written.get() {
            drop(volume.status().await);
        }
    };
    let all = async { tokio::join!(write, back, busy) };
    tokio::time::timeout(Duration::from_secs(30), all).await.unwrap();
    assert_eq!(&volume.read(5, 4).await.unwrap()[..], b"late");
}

#[tokio::test]
async fn under_a_time_limit_requests_fail_instead_of_waiting() {
    let zone = Demo::start(SIZE).await;
    let policy = Some(WaitPolicy::EioAfter(Duration::from_millis(300)));
    let options = VolumeOptions { policy, ..Default::default() };
    let volume = Volume::attach(&zone.endpoints(), "demo", options).await.unwrap();
    zone.stop_nodes();
    assert_eq!(volume.write(0, Bytes::from_static(b"x")).await, Err(IoError::TimedOut));
}

#[tokio::test]
#[ignore = "slow"]
async fn the_volumes_own_time_limit_holds_unless_the_attachment_says_otherwise() {
    let zone = Demo::with_error_after(SIZE, ERROR_AFTER_MIN).await;
    let volume = Volume::attach(&zone.endpoints(), "demo", VolumeOptions::default()).await.unwrap();
    zone.stop_nodes();
    let write = volume.write(0, Bytes::from_static(b"x"));
    let ended = tokio::time::timeout(Duration::from_secs(20), write).await;
    assert_eq!(ended.expect("it ends"), Err(IoError::TimedOut));
    drop(volume);
    zone.start_nodes();
    let policy = Some(WaitPolicy::Wait);
    let options = VolumeOptions { policy, force: true, ..Default::default() };
    let volume = Volume::attach(&zone.endpoints(), "demo", options).await.unwrap();
    zone.stop_nodes();
    let mut write = std::pin::pin!(volume.write(0, Bytes::from_static(b"y")));
    // Three times the volume's own limit.
    let waited = tokio::time::timeout(3 * ERROR_AFTER_MIN, &mut write).await;
    assert!(waited.is_err(), "{waited:?}");
    zone.start_nodes();
    write.await.unwrap();
}

#[tokio::test]
async fn of_one_batch_of_many_large_trims_each_waits_for_its_turn() {
    // As many as an NBD client may have in progress, each of as many chunks as the core takes at a time.
    let (depth, size) = (512, 64 << 20);
    let zone = Demo::start(size).await;
    let policy = Some(WaitPolicy::EioAfter(Duration::from_millis(100)));
    let options = VolumeOptions { policy, ..Default::default() };
    let volume = Volume::attach(&zone.endpoints(), "demo", options).await.unwrap();
    zone.stop_nodes();
    let (sink, mut done) = ChannelSink::new(depth);
    let trim = |tag| Command { tag, io: Io::Zero { offset: 0, len: size } };
    let commands = (0..depth as u64).map(trim).collect();
    volume.device().queue.send(Submission { commands, sink }).await.unwrap();
    let mut ended = 0;
    while ended < depth {
        let batch = tokio::time::timeout(Duration::from_secs(30), done.recv()).await;
        for completion in batch.expect("a trim waits for ever").unwrap() {
            // No node answers, so only the timeout frees queue slots.
            assert_eq!(completion.result, Err(IoError::TimedOut), "trim {}", completion.tag);
            ended += 1;
        }
    }
}

/// Submits two writes through the device, and returns the receiver of their completions.
fn submit_two_writes(volume: &Volume) -> mpsc::Receiver<Vec<Completion>> {
    let (submission, done) = two_writes();
    volume.device().queue.try_send(submission).unwrap();
    done
}

fn two_writes() -> (Submission, mpsc::Receiver<Vec<Completion>>) {
    let (sink, done) = ChannelSink::new(2);
    let write = |tag| Command { tag, io: Io::Write { offset: 0, data: vec![1; 4096].into() } };
    (Submission { commands: vec![write(0), write(1)], sink }, done)
}

async fn assert_both_fail_as_closed(done: mpsc::Receiver<Vec<Completion>>) {
    assert_both_fail(done, IoError::Closed).await;
}

async fn assert_both_fail(mut done: mpsc::Receiver<Vec<Completion>>, error: IoError) {
    let mut results = Vec::new();
    // Ends when the volume has dropped the sink.
    while let Some(batch) = done.recv().await {
        results.extend(batch.into_iter().map(|completion| (completion.tag, completion.result)));
    }
    results.sort_by_key(|(tag, _)| *tag);
    assert_eq!(results, [(0, Err(error)), (1, Err(error))]);
}

#[tokio::test]
async fn pending_requests_fail_when_a_close_times_out() {
    let zone = Demo::start(SIZE).await;
    let volume = attach(&zone).await;
    zone.stop_nodes();
    let done = submit_two_writes(&volume);
    under_way(&volume).await;
    assert!(!volume.close(Duration::from_millis(1)).await);
    assert_both_fail_as_closed(done).await;
}

#[tokio::test]
async fn queued_requests_fail_when_a_volume_is_dropped_before_its_task_has_run() {
    let zone = Demo::start(SIZE).await;
    let volume = attach(&zone).await;
    let done = submit_two_writes(&volume);
    drop(volume);
    assert_both_fail_as_closed(done).await;
}

#[tokio::test]
async fn requests_that_race_with_a_close_fail() {
    let zone = Demo::start(SIZE).await;
    let volume = attach(&zone).await;
    let (queue, (submission, done)) = (volume.device().queue, two_writes());
    let place = queue.reserve().await.unwrap();
    let submit_late = async {
        queue.closed().await;
        place.send(submission);
    };
    assert!(tokio::join!(volume.close(TIMEOUT), submit_late).0);
    tokio::time::timeout(TIMEOUT, assert_both_fail_as_closed(done)).await.unwrap();
}

/// Ends a volume while a place in its queue is reserved, then fills the place.
async fn submit_after(end: impl AsyncFnOnce(Volume), error: IoError) {
    let zone = Demo::start(SIZE).await;
    let volume = attach(&zone).await;
    let (queue, (submission, done)) = (volume.device().queue, two_writes());
    let place = queue.reserve().await.unwrap();
    tokio::time::timeout(TIMEOUT, end(volume)).await.expect("it waits for the reserved place");
    queue.closed().await;
    place.send(submission);
    let failed = tokio::time::timeout(TIMEOUT, assert_both_fail(done, error)).await;
    failed.expect("the late requests get no completion");
}

#[tokio::test]
async fn giving_up_does_not_wait_for_a_reserved_place() {
    submit_after(Volume::give_up, IoError::GivenUp).await;
}

#[tokio::test]
async fn a_close_does_not_wait_for_a_reserved_place() {
    submit_after(async |volume| assert!(volume.close(TIMEOUT).await), IoError::Closed).await;
}

#[tokio::test]
async fn a_place_that_is_filled_after_the_volume_was_dropped_gets_its_completions() {
    submit_after(async |volume| drop(volume), IoError::Closed).await;
}

//! Stops a daemon: by an orderly stop, by a signal, or by force.
//!
//! An orderly stop loses nothing: requests in progress are drained first; if that fails, the daemon keeps running and
//! reports what is pending. NBD clients get the replies to drained requests. Requests that can no longer be served stay
//! unanswered, so that clients retry them with the next daemon. A running volume export is aborted first, because
//! writes that wait for it do not mean that the volume is stuck; but it continues if the stop is rejected because the
//! volume is in use.
//!
//! A forced stop ends within [`FORCED_WITHIN`]: pending requests fail with EIO, the FUSE file is unmounted even if it
//! is in use, and the control plane fences the attachment. Success is reported only after that: a node may still hold
//! an abandoned request, and must not apply it once another client has the volume.

use super::control_socket::{ControlReply, ControlRequest, IS_ENDING, PendingCommand};
use super::file_use::{busy_reason, unmount};
use super::state::{StateDir, StateError};
use super::{
    ANSWER_WITHIN, CLOSE_WITHIN, CONTROL_SOCKET, Daemon, DaemonError, DaemonStatus, owner,
};
use crate::control::{ControlError, ControlPlane, VolumeMap};
use crate::mount::{self, outside};
use crate::volume::{Volume, client_token};
use ashlar_client_core::{Fence, Progress, VolumeStatus};
use ashlar_env::clock::{Clock, SystemClock};
use ashlar_env::task::spawn_thread;
use ashlar_proto::connector::transport;
use ashlar_types::{Generation, Time};
use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fmt, io};
use tokio::sync::watch::error::RecvError;
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;

/// Time limit of a forced stop, whatever is stuck. The timeouts of its steps follow.
pub const FORCED_WITHIN: Duration = Duration::from_secs(10);
/// How long an orderly stop waits without progress: a failover takes a second or two.
const FLUSH_WITHIN: Duration = Duration::from_secs(5);
/// Limit on its total wait, for a volume that is slow but makes progress.
const QUIESCE_WITHIN: Duration = Duration::from_secs(15);
/// Interval between checks of a folder's lock or of a socket.
pub(super) const CHECK_EVERY: Duration = Duration::from_millis(20);
/// How long a disconnect of NBD clients may take. It is noticed at once, or after some seconds on a busy host.
pub(super) const CLIENTS_LEAVE_WITHIN: Duration = Duration::from_secs(3);
/// How long file systems may flush before a forced stop, so that nothing is lost if the volume works.
const LAST_WRITES_WITHIN: Duration = Duration::from_secs(1);
/// Timeout for the volume's task to end; it has nothing to wait for.
const GIVE_UP_WITHIN: Duration = Duration::from_secs(1);
/// Timeout for a killed process to exit.
const GONE_WITHIN: Duration = Duration::from_secs(5);
/// Timeout for the control plane to commit the end of the attachment; long enough for an election.
const FENCE_WITHIN: Duration = Duration::from_secs(5);

const _: () = assert!(
    LAST_WRITES_WITHIN.as_secs() + GIVE_UP_WITHIN.as_secs() + FENCE_WITHIN.as_secs()
        < FORCED_WITHIN.as_secs()
);
// A command that timed out too early would consider the daemon dead. After the drain, both the volume and the control
// plane may need their full timeouts.
const _: () =
    assert!(QUIESCE_WITHIN.as_secs() + 2 * CLOSE_WITHIN.as_secs() < ANSWER_WITHIN.as_secs());

/// The pending requests that prevent an orderly stop.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Waits {
    /// Requests in progress.
    pub requests: usize,
    /// How long the oldest has waited.
    pub millis: u64,
    /// Chunks whose primary is being looked up.
    pub chunks: Vec<u32>,
    /// Nodes that do not answer.
    pub nodes_down: Vec<u32>,
}

impl Waits {
    /// The same from a daemon's status.
    #[must_use]
    pub fn of(status: &DaemonStatus) -> Self {
        Self {
            requests: status.requests,
            millis: status.waiting_millis,
            chunks: status.stuck_chunks.clone(),
            nodes_down: status.nodes_down.clone(),
        }
    }
}

impl fmt::Display for Waits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let numbers = |of: &[u32]| of.iter().map(u32::to_string).collect::<Vec<_>>().join(", ");
        let seconds = Duration::from_millis(self.millis).as_secs_f64();
        write!(f, "{} requests are blocked, the oldest for {seconds:.1} s", self.requests)?;
        if !self.nodes_down.is_empty() {
            write!(f, "; no connection to node {}", numbers(&self.nodes_down))?;
        }
        if !self.chunks.is_empty() {
            write!(f, "; no primary answers for chunk {}", numbers(&self.chunks))?;
        }
        Ok(())
    }
}

/// How an attachment has ended.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ended {
    /// Requests that failed because of a forced stop.
    pub given_up: usize,
    /// Loop devices that programs still have open; the kernel frees them when they are closed.
    pub held: Vec<PathBuf>,
}

/// Kills the daemon of this folder, if there is one that does not answer, and returns when it has exited. Its FUSE
/// file must have been unmounted before: a process that waits for its own FUSE file cannot be killed.
///
/// # Errors
/// It does not exit, or is in a PID namespace that is not visible here.
pub fn kill_silent(state_dir: &Path) -> io::Result<()> {
    let until = Instant::now() + GONE_WITHIN;
    while let Ok(stream) = UnixStream::connect(state_dir.join(CONTROL_SOCKET)) {
        let listens = checked_peer_pid(getsockopt(&stream, PeerCredentials)?.pid())?;
        match kill(listens, Signal::SIGKILL) {
            Ok(()) | Err(Errno::ESRCH) => {}
            Err(error) => return Err(error.into()),
        }
        if Instant::now() >= until {
            return Err(io::ErrorKind::TimedOut.into());
        }
        std::thread::sleep(CHECK_EVERY);
    }
    Ok(())
}

/// The process at the other end of a socket. The kernel gives 0 for a process in a PID namespace that is not
/// visible here, and kill(2) with a number below 1 would signal process groups, starting with the caller's.
fn checked_peer_pid(number: i32) -> io::Result<Pid> {
    if number > 0 {
        return Ok(Pid::from_raw(number));
    }
    let why = "the attach daemon runs in a PID namespace that is not visible here; run this command in its \
               container, or on the host";
    Err(io::Error::new(io::ErrorKind::NotFound, why))
}

/// Locks the folder of a daemon that has exited. Waits, because the lock may briefly outlive the socket, and commands
/// take it to test whether it is free.
pub(super) async fn take_over(state_dir: &Path) -> Result<StateDir, StateError> {
    let until = Instant::now() + GONE_WITHIN;
    loop {
        match StateDir::open(state_dir) {
            Err(StateError::Locked(_)) if Instant::now() < until => {
                tokio::time::sleep(CHECK_EVERY).await;
            }
            opened => return opened,
        }
    }
}

/// How long the oldest request has waited.
pub(super) fn waiting_millis(status: &VolumeStatus) -> u64 {
    let now = Time::from_nanos(SystemClock.now_nanos());
    let waited = status.waiting_since.map_or(Duration::ZERO, |since| now.since(since));
    u64::try_from(waited.as_millis()).unwrap_or(u64::MAX)
}

/// Returns once every earlier write is durable and the primary of every chunk with requests is known. This includes
/// allocated zeroes, which a flush does not wait for.
async fn quiesce(volume: &Volume) {
    // A fenced or closed volume has no writes to wait for.
    if let Err(error) = volume.flush().await {
        tracing::info!(%error, "the last flush of the volume failed");
    }
    if wait_settled(volume.progress()).await.is_err() {
        tracing::debug!("the volume's task has exited");
    }
}

/// Waits until the primaries are known and the currently pending allocations have completed. Later ones do not count,
/// because a client might never pause.
async fn wait_settled(mut progress: watch::Receiver<Progress>) -> Result<(), RecvError> {
    let last = progress.borrow().allocations.map(|(_, last)| last);
    let have_ended = |now: &Progress| now.allocations.is_none_or(|(first, _)| Some(first) > last);
    progress.wait_for(|now| now.is_settled && have_ended(now)).await.map(drop)
}

/// Returns once the volume's oldest pending request has not changed for this long, also if there is none.
async fn wait_until_stalled(mut progress: watch::Receiver<Progress>, within: Duration) {
    loop {
        let known = progress.borrow_and_update().oldest;
        let moves = async { progress.wait_for(|now| now.oldest != known).await.is_ok() };
        if !tokio::time::timeout(within, moves).await.unwrap_or(false) {
            return;
        }
    }
}

/// Runs `work`, unless the volume makes no progress for [`FLUSH_WITHIN`], or it takes longer than
/// [`QUIESCE_WITHIN`].
async fn unless_stuck<T>(
    progress: watch::Receiver<Progress>,
    work: impl Future<Output = T>,
) -> Option<T> {
    tokio::select! {
        biased;
        done = work => Some(done),
        () = wait_until_stalled(progress, FLUSH_WITHIN) => None,
        () = tokio::time::sleep(QUIESCE_WITHIN) => None,
    }
}

impl Daemon {
    /// Handles a stop command. If `self.volume` is still set afterwards, the stop was rejected.
    pub(super) async fn stop(&mut self, detach: bool, force: bool) -> ControlReply {
        if force {
            self.end_copy().await;
            return self.force_stop().await;
        }
        // Draining a slow volume takes time, during which status requests or a forced stop may arrive.
        let mut requests = std::mem::replace(&mut self.asked, mpsc::channel(1).1);
        let refusal = self.unless_forced(&mut requests, self.refusal(detach)).await;
        self.asked = requests;
        match refusal {
            Ok(None) => {}
            Ok(Some(refusal)) => return refusal,
            Err(forced) => {
                self.end_copy().await;
                let reply = self.force_stop().await;
                forced.reply_last(reply.clone()).await;
                return reply;
            }
        }
        // After a stop without a detach, clients reconnect to the next daemon.
        if detach && !self.is_fenced().await {
            let connections = self.nbd_clients.wait_no_writer(CLIENTS_LEAVE_WITHIN).await;
            if connections > 0 {
                return ControlReply::Failed(self.used_by_nbd(connections));
            }
        }
        match self.end(detach).await {
            Ok(()) => ControlReply::Ended(Ended::default()),
            Err(reason) => ControlReply::Failed(reason),
        }
    }

    /// Drains the requests in progress. Returns a rejection of the stop if that fails, or if the volume is in use.
    async fn refusal(&self, detach: bool) -> Option<ControlReply> {
        let in_use = self.in_use(detach).await;
        if in_use.is_none() {
            self.end_copy().await;
        }
        match self.quiesce_unless_stuck().await {
            Ok(()) => in_use.map(ControlReply::Failed),
            Err(waits) => Some(ControlReply::Stuck(waits)),
        }
    }

    /// Why a stop will be rejected, if that is known before anything is changed.
    async fn in_use(&self, detach: bool) -> Option<String> {
        if self.fuse.is_some()
            && let Some(file) = self.fuse_file()
            && let Some(reason) = busy_reason(file).await
        {
            return Some(reason);
        }
        if !detach || self.is_fenced().await {
            return None;
        }
        // The requests of a disconnected client may be waiting for the export.
        let connections = self.nbd_clients.wait_writers_left(CLIENTS_LEAVE_WITHIN).await;
        (connections > 0).then(|| self.used_by_nbd(connections))
    }

    fn used_by_nbd(&self, connections: usize) -> String {
        used_by_nbd(connections, &self.nbd_clients.names_of_writers())
    }

    async fn end_copy(&self) {
        if let Some(volume) = &self.volume {
            volume.end_copy().await;
        }
    }

    /// Whether the attachment is fenced, so that the volume is unusable on this host.
    async fn is_fenced(&self) -> bool {
        match &self.volume {
            Some(volume) => self.not_taken_over.is_some() || volume.status().await.fenced.is_some(),
            None => true,
        }
    }

    /// [`quiesce`], as long as the volume makes progress.
    async fn quiesce_unless_stuck(&self) -> Result<(), Waits> {
        let Some(volume) = &self.volume else { return Ok(()) };
        match unless_stuck(volume.progress(), quiesce(volume)).await {
            Some(()) => Ok(()),
            None => Err(Waits::of(&self.report().await.status)),
        }
    }

    /// Stops after a signal. A file in use is left to the next daemon, if there is a holder. Takes as long as
    /// mounted file systems need for their last writes, unless the volume is stuck, `immediate` is cancelled, or a
    /// command forces the stop.
    pub(super) async fn leave(&mut self, immediate: &CancellationToken) -> Result<(), DaemonError> {
        self.end_copy().await;
        let Err(in_use) = self.end(false).await else { return Ok(()) };
        let Some(progress) = self.volume.as_ref().map(Volume::progress) else {
            return Err(DaemonError::Refused(in_use));
        };
        let given_up = || async {
            tokio::select! {
                () = wait_until_stalled(progress.clone(), FLUSH_WITHIN) => {}
                () = immediate.cancelled() => {}
            }
        };
        let mut requests = std::mem::replace(&mut self.asked, mpsc::channel(1).1);
        // When the host shuts down, the holder ends too, and the mount with it.
        let written = self.sync_mounts_unless_stuck(given_up);
        if let Err(forced) = self.unless_forced(&mut requests, written).await {
            return self.handle_forced_stop(forced).await;
        }
        // Before the volume closes, while the device's requests are still answered.
        if !matches!(crate::holder::status(&self.config.state_dir), Ok(Some(_))) {
            self.end_ublk().await;
        }
        if self.config.holder.is_none() {
            return Err(DaemonError::Refused(in_use));
        }
        if let Some(file) = self.fuse.take() {
            let rested = file.rest_until(wait_until_stalled(progress.clone(), FLUSH_WITHIN));
            match self.unless_forced(&mut requests, rested).await {
                Ok(is_all_answered) => self.hand_over_to_next_daemon(is_all_answered),
                Err(forced) => return self.handle_forced_stop(forced).await,
            }
        }
        self.close(false).await.map_err(DaemonError::Refused)
    }

    /// Syncs mounted file systems, unless the volume is stuck: these writes would hang too.
    async fn sync_mounts_unless_stuck<F: Future<Output = ()>>(&self, given_up: impl Fn() -> F) {
        let Some(volume) = &self.volume else { return };
        let is_served = tokio::select! {
            () = quiesce(volume) => true,
            () = given_up() => false,
        };
        if is_served {
            self.sync_mounts(given_up()).await;
        }
    }

    /// Runs long work while answering commands; returns a forced-stop command if one arrives.
    async fn unless_forced<T>(
        &self,
        requests: &mut mpsc::Receiver<PendingCommand>,
        work: impl Future<Output = T>,
    ) -> Result<T, PendingCommand> {
        let mut work = std::pin::pin!(work);
        loop {
            let request = tokio::select! {
                done = &mut work => return Ok(done),
                Some(request) = requests.recv() => request,
            };
            let reply = match request.question {
                ControlRequest::Stop { force: true, .. } => return Err(request),
                ControlRequest::Status { .. } => {
                    ControlReply::Status(Box::new(self.report().await))
                }
                ControlRequest::Machine => self.machine(),
                ControlRequest::Counts => self.counts(),
                ControlRequest::Stop { .. }
                | ControlRequest::Content { .. }
                | ControlRequest::Ublk { .. } => ControlReply::Failed(IS_ENDING.to_owned()),
            };
            request.reply(reply);
        }
    }

    async fn handle_forced_stop(&mut self, request: PendingCommand) -> Result<(), DaemonError> {
        let reply = self.force_stop().await;
        request.reply_last(reply).await;
        Ok(())
    }

    /// Ends the exports and closes the volume. Refused without any change while the file is in use.
    pub(super) async fn end(&mut self, detach: bool) -> Result<(), String> {
        if let Some(file) = self.fuse.take() {
            let ended = tokio::task::spawn_blocking(move || unmount(file)).await;
            if let Ok(Err((file, reason))) = ended {
                self.fuse = Some(file);
                return Err(reason);
            }
            self.end_ublk().await;
            self.let_go().await;
        }
        self.close(detach).await
    }

    /// Closes the volume and ends the NBD export.
    async fn close(&mut self, detach: bool) -> Result<(), String> {
        self.end_exports().await;
        let Some(volume) = self.volume.take() else { return Ok(()) };
        let (id, generation) = (volume.id().to_string(), volume.generation());
        let known = volume.cached_map().borrow().clone();
        let is_taken = volume.status().await.fenced == Some(Fence::Session);
        if !volume.close(CLOSE_WITHIN).await {
            tracing::warn!("timed out waiting for requests in progress");
        }
        if let Ok(Err(error)) = (&mut self.nbd).await {
            tracing::warn!(%error, "the NBD export failed");
        }
        // The volume has answered everything: the connections have only replies to send.
        if !self.nbd_clients.wait_none(CLIENTS_LEAVE_WITHIN).await {
            tracing::warn!("an NBD client did not read its last replies");
        }
        if !detach {
            return Ok(());
        }
        let (configs, addresses) = (known.configs.clone(), known.addresses.clone());
        let map = VolumeMap { configs, addresses, ..self.map.clone() };
        // An idle daemon does not notice that a clone has taken over.
        if is_taken
            || (!generation.is_readers()
                && owner::is_superseded(transport(), &self.state, &map, known.token.clone()).await)
        {
            tracing::warn!("another process has the volume now, and keeps it");
        } else {
            self.fence(&id, generation, &known.members, CLOSE_WITHIN)
                .await
                .map_err(|error| format!("{}: {error}", super::LEFT_ATTACHED))?;
        }
        self.state.forget().map_err(|error| error.to_string())
    }

    /// Ends the attachment at the control plane, which commits a later generation.
    async fn fence(
        &self,
        id: &str,
        generation: Generation,
        members: &[String],
        within: Duration,
    ) -> Result<(), ControlError> {
        let mut control = ControlPlane::new(&self.config.endpoints)?;
        control.learn(members);
        if !generation.is_readers() {
            return control.detach(id, generation, &client_token(), within).await;
        }
        // A reader has no attachment, unless it is a standby that has begun to take over.
        match self.state.load().ok().flatten().filter(|_| self.takeover_began.get().is_some()) {
            Some(kept) => super::takeover::undo(&self.config, kept, control, within).await,
            None => Ok(()),
        }
    }

    /// Returns when a takeover can begin no further step.
    async fn end_exports(&mut self) {
        self.stop_exports.cancel();
        if let Some(outcome) = self.takeover.as_mut().filter(|it| !it.is_terminated()) {
            drop(outcome.await);
        }
    }

    /// Syncs mounted file systems until `given_up` returns.
    async fn sync_mounts(&self, given_up: impl Future<Output = ()>) {
        let Some(file) = self.fuse_file() else { return };
        let (say, done) = oneshot::channel();
        let flush = move || drop(say.send(outside(move || mount::flush_in_subprocess(&file))));
        // On a detached thread: this process must be able to exit if the volume gets stuck.
        if let Err(error) = spawn_thread("client-flush", flush) {
            tracing::warn!(%error, "cannot sync mounted file systems");
            return;
        }
        tokio::select! {
            synced = done => if let Ok(Err(error)) = synced {
                tracing::warn!(%error, "cannot sync mounted file systems");
            },
            () = given_up => tracing::warn!("timed out syncing mounted file systems"),
        }
    }

    async fn force_stop(&mut self) -> ControlReply {
        self.sync_mounts(tokio::time::sleep(LAST_WRITES_WITHIN)).await;
        let file = self.fuse_file();
        let Some(volume) = self.volume.take() else {
            return ControlReply::Failed(IS_ENDING.to_owned());
        };
        let (id, generation) = (volume.id().to_string(), volume.generation());
        let members = volume.cached_map().borrow().members.clone();
        let VolumeStatus { requests: given_up, fenced, .. } = volume.status().await;
        // Otherwise requests that arrive from now on would wait for the next daemon instead of failing with EIO.
        if let Some(session) = &self.fuse {
            session.stop_sharing();
        }
        self.ublk.stop_sharing();
        if tokio::time::timeout(GIVE_UP_WITHIN, volume.give_up()).await.is_err() {
            tracing::warn!("the volume's task did not stop in time");
        }
        self.end_exports().await;
        let session = self.fuse.take();
        let taken_apart = tokio::task::spawn_blocking(move || {
            let abandon = |file: &Path| {
                mount::abandon_ublk(file);
                mount::abandon(file)
            };
            let held = outside(move || file.as_deref().map(abandon).unwrap_or_default());
            if let Some(session) = session {
                session.end_abandoned();
            }
            held
        });
        let fenced = async {
            // The attachment is another process's, which has fenced this one.
            if fenced == Some(Fence::Session) {
                return Ok(());
            }
            self.fence(&id, generation, &members, FENCE_WITHIN).await
        };
        let taken_apart = tokio::time::timeout(FENCE_WITHIN, taken_apart);
        let (fenced, taken_apart) = tokio::join!(fenced, taken_apart);
        let held = taken_apart.ok().and_then(Result::ok).unwrap_or_default();
        self.let_go().await;
        // The state stays on disk, so that `ashlar detach` can end the attachment later.
        if let Err(error) = fenced {
            return ControlReply::NotFenced(error.to_string());
        }
        match self.state.forget() {
            Ok(()) => ControlReply::Ended(Ended { given_up, held }),
            Err(error) => ControlReply::Failed(error.to_string()),
        }
    }
}

/// Why a volume that NBD clients have open for writing is not detached.
#[must_use]
pub fn used_by_nbd(count: usize, clients: &[String]) -> String {
    let connections = connections(count, clients);
    format!("NBD clients have the volume open for writing ({connections}); disconnect them first")
}

/// Describes the NBD connections that may write, with their peers if known.
pub(crate) fn connections(count: usize, clients: &[String]) -> String {
    match clients {
        [] => format!("connections: {count}"),
        clients => format!("connections: {count}, of {}", clients.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_client_core::OpId;

    #[test]
    fn a_process_that_is_not_seen_is_no_group_of_processes() {
        assert_eq!(checked_peer_pid(7).unwrap(), Pid::from_raw(7));
        for number in [0, -1, -7] {
            assert!(checked_peer_pid(number).unwrap_err().to_string().contains("PID namespace"));
        }
    }

    fn oldest(id: u64) -> Progress {
        let oldest = Some((OpId(id), Time::ZERO));
        Progress { oldest, is_settled: true, ..Progress::default() }
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_volume_is_stuck_only_if_it_stands_still() {
        let (progress, shown) = watch::channel(oldest(0));
        let slow = async {
            for id in 1..=10 {
                tokio::time::sleep(Duration::from_secs(1)).await;
                progress.send_replace(oldest(id));
            }
        };
        assert_eq!(unless_stuck(shown.clone(), slow).await, Some(()));
        assert_eq!(unless_stuck(shown, std::future::pending::<()>()).await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_volume_is_given_up_before_the_command_that_waits_for_it_gives_up() {
        let (progress, shown) = watch::channel(oldest(0));
        let slow = async {
            for id in 1..=ANSWER_WITHIN.as_secs() {
                tokio::time::sleep(Duration::from_secs(1)).await;
                progress.send_replace(oldest(id));
            }
        };
        assert_eq!(unless_stuck(shown, slow).await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_volume_that_answers_one_request_after_another_does_not_stand_still() {
        let (progress, shown) = watch::channel(oldest(1));
        let within = Duration::from_secs(1);
        let mut still = std::pin::pin!(wait_until_stalled(shown, within));
        for id in 2..20 {
            let waited = tokio::time::timeout(within / 10, &mut still).await;
            assert!(waited.is_err(), "request {id} was answered a moment ago");
            progress.send_replace(oldest(id));
        }
        still.await;
    }

    #[tokio::test]
    async fn a_volume_is_settled_when_the_allocations_of_that_moment_have_ended() {
        let open = |first, last| Progress {
            allocations: Some((OpId(first), OpId(last))),
            is_settled: true,
            ..Progress::default()
        };
        let (progress, shown) = watch::channel(open(3, 5));
        let mut settled = std::pin::pin!(wait_settled(shown));
        for (first, last) in [(3, 5), (5, 9)] {
            progress.send_replace(open(first, last));
            let waited = tokio::time::timeout(Duration::from_millis(10), &mut settled).await;
            assert!(waited.is_err(), "allocation {first} is open");
        }
        progress.send_replace(open(6, 9));
        settled.await.unwrap();
    }

    #[tokio::test]
    async fn the_lock_of_a_daemon_that_has_just_ended_is_waited_for() {
        let dir = tempfile::tempdir().unwrap();
        let held = StateDir::open(dir.path()).unwrap();
        let mut taken = std::pin::pin!(take_over(dir.path()));
        tokio::select! {
            biased;
            taken = &mut taken => panic!("it is held: {taken:?}"),
            () = std::future::ready(()) => drop(held),
        }
        taken.await.unwrap();
    }
}

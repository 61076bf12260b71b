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

use super::config::DaemonConfig;
use super::control_socket::{ControlSocket, PendingCommand};
use super::drain::{FLUSH_WITHIN, quiesce, unless_stuck, wait_until_stalled};
use super::exports::NbdExports;
use super::file::VolumeFile;
use super::held::HolderSupervisor;
use super::report::Reporter;
use super::served::ServedVolume;
use super::standby::Standby;
use super::state::StateDir;
use super::timeouts::{CLOSE_WITHIN, FORCED_WITHIN};
use super::ublk::UblkDevice;
use super::{owner, takeover};
use crate::control::{ControlError, ControlPlane, VolumeMap};
use crate::daemon_api::error::{DaemonError, LEFT_ATTACHED};
use crate::daemon_api::protocol::{CLIENTS_LEAVE_WITHIN, ControlReply, ControlRequest, IS_ENDING};
use crate::daemon_api::status::{Ended, Waits, used_by_nbd};
use crate::volume::{Volume, client_token};
use ashlar_client_core::{Fence, VolumeStatus};
use ashlar_proto::connector::transport;
use ashlar_types::Generation;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

/// How long file systems may flush before a forced stop, so that nothing is lost if the volume works.
const LAST_WRITES_WITHIN: Duration = Duration::from_secs(1);
/// Timeout for the volume's task to end; it has nothing to wait for.
const GIVE_UP_WITHIN: Duration = Duration::from_secs(1);
/// Timeout for the control plane to commit the end of the attachment; long enough for an election.
const FENCE_WITHIN: Duration = Duration::from_secs(5);

const _: () = assert!(
    LAST_WRITES_WITHIN.as_secs() + GIVE_UP_WITHIN.as_secs() + FENCE_WITHIN.as_secs()
        < FORCED_WITHIN.as_secs()
);

/// The features of a daemon that a stop ends. This file decides only the order.
pub(super) struct Stopper<'a> {
    pub(super) config: &'a DaemonConfig,
    pub(super) state: &'a StateDir,
    pub(super) served: &'a mut ServedVolume,
    pub(super) file: &'a mut VolumeFile,
    pub(super) holder: &'a mut HolderSupervisor,
    pub(super) exports: &'a mut NbdExports,
    pub(super) ublk: &'a UblkDevice,
    pub(super) standby: &'a mut Standby,
}

impl Stopper<'_> {
    fn reporter(&self) -> Reporter<'_> {
        let Self { config, served, file, holder, exports, standby, .. } = self;
        Reporter { config, served, file, holder, exports, standby }
    }

    /// Handles a stop command. If the volume is still open afterwards, the stop was rejected.
    pub(super) async fn stop(
        &mut self,
        socket: &mut ControlSocket,
        detach: bool,
        force: bool,
    ) -> ControlReply {
        if force {
            self.served.end_copy().await;
            return self.force_stop().await;
        }
        // Draining a slow volume takes time, during which status requests or a forced stop may arrive.
        match self.unless_forced(socket.commands(), self.refusal(detach)).await {
            Ok(None) => {}
            Ok(Some(refusal)) => return refusal,
            Err(forced) => {
                self.served.end_copy().await;
                let reply = self.force_stop().await;
                forced.reply_last(reply.clone()).await;
                return reply;
            }
        }
        // After a stop without a detach, clients reconnect to the next daemon.
        if detach && !self.is_fenced().await {
            let connections = self.exports.clients().wait_no_writer(CLIENTS_LEAVE_WITHIN).await;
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
            self.served.end_copy().await;
        }
        match self.quiesce_unless_stuck().await {
            Ok(()) => in_use.map(ControlReply::Failed),
            Err(waits) => Some(ControlReply::Stuck(waits)),
        }
    }

    /// Why a stop will be rejected, if that is known before anything is changed.
    async fn in_use(&self, detach: bool) -> Option<String> {
        if let Some(reason) = self.file.busy_reason().await {
            return Some(reason);
        }
        if !detach || self.is_fenced().await {
            return None;
        }
        // The requests of a disconnected client may be waiting for the export.
        let connections = self.exports.clients().wait_writers_left(CLIENTS_LEAVE_WITHIN).await;
        (connections > 0).then(|| self.used_by_nbd(connections))
    }

    fn used_by_nbd(&self, connections: usize) -> String {
        used_by_nbd(connections, &self.exports.clients().names_of_writers())
    }

    /// Whether the attachment is fenced, so that the volume is unusable on this host.
    async fn is_fenced(&self) -> bool {
        match self.served.open() {
            Some(volume) => {
                self.standby.failure().is_some() || volume.status().await.fenced.is_some()
            }
            None => true,
        }
    }

    /// [`quiesce`], as long as the volume makes progress.
    async fn quiesce_unless_stuck(&self) -> Result<(), Waits> {
        let Some(volume) = self.served.open() else { return Ok(()) };
        match unless_stuck(volume.progress(), quiesce(volume)).await {
            Some(()) => Ok(()),
            None => Err(Waits::of(&self.reporter().report().await.status)),
        }
    }

    /// Stops after a signal. A file in use is left to the next daemon, if there is a holder. Takes as long as
    /// mounted file systems need for their last writes, unless the volume is stuck, `immediate` is cancelled, or a
    /// command forces the stop.
    pub(super) async fn leave(
        &mut self,
        socket: &mut ControlSocket,
        immediate: &CancellationToken,
    ) -> Result<(), DaemonError> {
        self.served.end_copy().await;
        let Err(in_use) = self.end(false).await else { return Ok(()) };
        let Some(progress) = self.served.open().map(Volume::progress) else {
            return Err(DaemonError::Refused(in_use));
        };
        let given_up = || async {
            tokio::select! {
                () = wait_until_stalled(progress.clone(), FLUSH_WITHIN) => {}
                () = immediate.cancelled() => {}
            }
        };
        let mut requests = socket.take_commands();
        // When the host shuts down, the holder ends too, and the mount with it.
        let written = self.sync_mounts_unless_stuck(given_up);
        if let Err(forced) = self.unless_forced(&mut requests, written).await {
            return self.handle_forced_stop(forced).await;
        }
        // Before the volume closes, while the device's requests are still answered.
        if !matches!(crate::holder::status(&self.config.state_dir), Ok(Some(_))) {
            self.ublk.end(self.file).await;
        }
        if self.config.holder.is_none() {
            return Err(DaemonError::Refused(in_use));
        }
        if let Some(file) = self.file.take_session() {
            let rested = file.rest_until(wait_until_stalled(progress.clone(), FLUSH_WITHIN));
            match self.unless_forced(&mut requests, rested).await {
                Ok(is_all_answered) => self.holder.hand_over_to_next_daemon(is_all_answered),
                Err(forced) => return self.handle_forced_stop(forced).await,
            }
        }
        self.close(false).await.map_err(DaemonError::Refused)
    }

    /// Syncs mounted file systems, unless the volume is stuck: these writes would hang too.
    async fn sync_mounts_unless_stuck<F: Future<Output = ()>>(&self, given_up: impl Fn() -> F) {
        let Some(volume) = self.served.open() else { return };
        let is_served = tokio::select! {
            () = quiesce(volume) => true,
            () = given_up() => false,
        };
        if is_served {
            self.file.sync_mounts(given_up()).await;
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
                    ControlReply::Status(Box::new(self.reporter().report().await))
                }
                ControlRequest::Machine => self.reporter().machine(),
                ControlRequest::Counts => self.reporter().counts(),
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
    async fn end(&mut self, detach: bool) -> Result<(), String> {
        if self.file.unmount().await? {
            self.ublk.end(self.file).await;
            self.holder.let_go().await;
        }
        self.close(detach).await
    }

    /// Closes the volume and ends the NBD export.
    async fn close(&mut self, detach: bool) -> Result<(), String> {
        self.end_exports().await;
        let Some(volume) = self.served.take() else { return Ok(()) };
        let (id, generation) = (volume.id().to_string(), volume.generation());
        let known = volume.cached_map().borrow().clone();
        let is_taken = volume.status().await.fenced == Some(Fence::Session);
        if !volume.close(CLOSE_WITHIN).await {
            tracing::warn!("timed out waiting for requests in progress");
        }
        self.exports.wait_ended().await;
        if !detach {
            return Ok(());
        }
        let (configs, addresses) = (known.configs.clone(), known.addresses.clone());
        let map = VolumeMap { configs, addresses, ..self.served.map().clone() };
        // An idle daemon does not notice that a clone has taken over.
        if is_taken
            || (!generation.is_readers()
                && owner::is_superseded(transport(), self.state, &map, known.token.clone()).await)
        {
            tracing::warn!("another process has the volume now, and keeps it");
        } else {
            self.fence(&id, generation, &known.members, CLOSE_WITHIN)
                .await
                .map_err(|error| format!("{LEFT_ATTACHED}: {error}"))?;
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
        match self.state.load().ok().flatten().filter(|_| self.standby.has_begun()) {
            Some(kept) => takeover::undo(self.config, kept, control, within).await,
            None => Ok(()),
        }
    }

    /// Returns when a takeover can begin no further step.
    async fn end_exports(&mut self) {
        self.exports.stop();
        self.standby.wait_ended().await;
    }

    async fn force_stop(&mut self) -> ControlReply {
        self.file.sync_mounts(tokio::time::sleep(LAST_WRITES_WITHIN)).await;
        let Some(volume) = self.served.take() else {
            return ControlReply::Failed(IS_ENDING.to_owned());
        };
        let (id, generation) = (volume.id().to_string(), volume.generation());
        let members = volume.cached_map().borrow().members.clone();
        let VolumeStatus { requests: given_up, fenced, .. } = volume.status().await;
        // Otherwise requests that arrive from now on would wait for the next daemon instead of failing with EIO.
        self.file.stop_sharing();
        self.ublk.stop_sharing();
        if tokio::time::timeout(GIVE_UP_WITHIN, volume.give_up()).await.is_err() {
            tracing::warn!("the volume's task did not stop in time");
        }
        self.end_exports().await;
        let taken_apart = self.file.abandon();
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
        self.holder.let_go().await;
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

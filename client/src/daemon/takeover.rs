//! A standby attachment, for the target of a live migration: reads beside another client, and replaces it at the
//! first write. Exports keep their connections, because they submit to a relay in front of the volume.
//!
//! Only the attachment that existed at the start is ever replaced. If another client came in between, what the guest
//! has cached is out of date, and all its requests fail.

use super::config::DaemonConfig;
use super::state::{KeptAttachment, SavedAttach, StateDir};
use super::timeouts::CONFIRM_WITHIN;
use super::{attach, held, reader};
use crate::control::{ControlError, ControlPlane, VolumeMap};
use crate::daemon_api::error::DaemonError;
use crate::device::{
    BlockDevice, Command, Completion, DeviceInfo, IoError, SUBMISSIONS_MAX, Submission,
};
use crate::export::nbd::Clients;
use crate::task::fail_queued;
use crate::volume::{ATTACH_WITHIN, Attachment, Volume, client_token};
use ashlar_client_core::WaitPolicy;
use ashlar_env::task::spawn_named;
use ashlar_proto::v1;
use ashlar_types::{Generation, VolumeId};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;

/// Interval of looks at the source, and of attempts while the control plane is away.
const ASK_EVERY: Duration = Duration::from_secs(1);
/// A reader learns of growth some seconds after the source.
const GROWN_WITHIN: Duration = Duration::from_secs(10);
/// A standby whose source has left takes over within this time, if it has a machine.
const ARRIVES_WITHIN: Duration = Duration::from_secs(15);

/// The volume for writing, or why there is none.
pub(super) type TakenOver = Result<(Volume, VolumeMap), String>;

/// What a standby has found at its start.
#[derive(Clone, Copy)]
pub(super) struct StandbyStart {
    /// The generation to replace.
    source: Generation,
    /// An orchestrator had given the volume to this client.
    was_published: bool,
}

/// The reader's attachment. None if the volume is this folder's already, or nobody's.
pub(super) async fn stand_by(
    config: &DaemonConfig,
    state: &StateDir,
    control: &mut ControlPlane,
) -> Result<Option<(Attachment, StandbyStart)>, DaemonError> {
    let kept = state.load()?;
    let is_writers =
        |kept: &&SavedAttach| !kept.attached.as_ref().is_some_and(KeptAttachment::is_readers);
    if config.resume || kept.as_ref().is_some_and(|kept| !kept.is(&config.volume)) {
        return Ok(None);
    }
    if let Some(writer) = kept.as_ref().filter(is_writers) {
        // A machine may come back to a host that it left without a detach.
        let Some(old) = &writer.attached else { return Ok(None) };
        match control.volume(&old.volume, Generation::READER, CONFIRM_WITHIN).await {
            Ok(now) if now.generation > old.generation => held::give_up(&state.dir)?,
            _ => return Ok(None),
        }
        state.forget()?;
    }
    let volume = after_arrivals(control, &config.volume).await?;
    // After a crash, the machine reconnects with what it has cached.
    if kept.and_then(|kept| kept.beside).is_some_and(|source| is_overtaken(&volume, source)) {
        return Err(overtaken());
    }
    let was_published = is_published(&volume, config) == Some(true);
    let Some(source) = volume.attachment else { return Ok(None) };
    let new =
        SavedAttach { beside: Some(source.generation), ..SavedAttach::new(&config.volume, true) };
    let (kept, map) = reader::attach(config, state, control, Some(new)).await?;
    control.poll_as_reader(&config.client_name, Some(Generation(source.generation)));
    // A migration may be over before the first regular poll.
    control.size(map.volume, CONFIRM_WITHIN).await.ok();
    let attachment = Attachment { map, token: kept.token(), first_session: state.next_sessions()? };
    Ok(Some((attachment, StandbyStart { source: Generation(source.generation), was_published })))
}

fn is_published(volume: &v1::Volume, config: &DaemonConfig) -> Option<bool> {
    Some(volume.publication.as_ref()?.client_names.contains(&config.client_name))
}

/// The volume, once the standby of the previous migration has taken over. It is free for a moment before that, and an
/// attach would take it from a running guest.
async fn after_arrivals(
    control: &mut ControlPlane,
    volume: &str,
) -> Result<v1::Volume, ControlError> {
    let until = tokio::time::Instant::now() + ARRIVES_WITHIN;
    loop {
        let now = control.volume(volume, Generation::READER, ATTACH_WITHIN).await?;
        let has_standby = now.readers.iter().any(|reader| reader.standby_for_generation != 0);
        if now.attachment.is_some() || !has_standby || tokio::time::Instant::now() >= until {
            return Ok(now);
        }
        tokio::time::sleep(ASK_EVERY / 4).await;
    }
}

/// The generation that the detach of the source gives.
fn after_detach(now: &v1::Volume, source: u64) -> u64 {
    now.generation_floor.max(source + 1)
}

/// Whether more has happened than the detach of the source.
fn is_overtaken(now: &v1::Volume, source: u64) -> bool {
    now.generation > if now.attachment.is_none() { after_detach(now, source) } else { source }
}

fn overtaken() -> DaemonError {
    let why =
        "another client has had the volume since this standby began; stop its machine, and detach";
    DaemonError::Refused(why.into())
}

/// Ends the attachment that an interrupted takeover may have got. Its task must have ended.
pub(super) async fn undo(
    config: &DaemonConfig,
    kept: SavedAttach,
    mut control: ControlPlane,
    within: Duration,
) -> Result<(), ControlError> {
    let (volume, generation) = match kept.attached {
        Some(attached) if attached.is_readers() => return Ok(()),
        Some(attached) => (attached.volume, Generation(attached.generation)),
        // The same token leads to the same attachment, even if the first call is still under way.
        None => {
            let (name, token) = (&config.client_name, &kept.client_token);
            match control.attach(&config.volume, name, token, false, None, within / 2).await {
                Ok(attached) => (attached.map.volume.to_string(), attached.map.generation),
                Err(error) => return if is_passing(&error) { Err(error) } else { Ok(()) },
            }
        }
    };
    control.detach(&volume, generation, &client_token(), within / 2).await
}

pub(super) struct Takeover {
    pub(super) config: DaemonConfig,
    pub(super) state: Arc<StateDir>,
    pub(super) control: ControlPlane,
    pub(super) source: (VolumeId, StandbyStart),
    pub(super) clients: Clients,
    pub(super) stop: CancellationToken,
    pub(super) policy: WaitPolicy,
}

impl Takeover {
    /// The device for the exports, and the outcome for the daemon. `began` is set when requests begin to wait for the
    /// takeover.
    pub(super) fn relay(
        self,
        reader: BlockDevice,
        began: Arc<OnceLock<Instant>>,
    ) -> (BlockDevice, oneshot::Receiver<TakenOver>) {
        let (queue, mut submissions) = mpsc::channel(SUBMISSIONS_MAX);
        let ((grow, size), (tell, outcome)) =
            (watch::channel(reader.size_bytes()), oneshot::channel());
        let info = Arc::new(DeviceInfo { read_only: false, ..DeviceInfo::clone(&reader.info) });
        spawn_named("client-takeover", async move {
            let stop = self.stop.clone();
            let mut waiting = None;
            let taken = Box::pin(stop.run_until_cancelled(async {
                tokio::select! {
                    () = read_until_write(&mut submissions, reader, &grow, &mut waiting) => {}
                    () = self.source_has_left() => {}
                }
                began.get_or_init(Instant::now);
                let limit = match self.policy {
                    WaitPolicy::Wait => Duration::MAX,
                    WaitPolicy::EioAfter(limit) => limit,
                };
                let taken = match tokio::time::timeout(limit, self.take_over()).await {
                    Ok(taken) => taken.map_err(|error| error.to_string()),
                    Err(_) => Err("the control plane did not answer the takeover in time".into()),
                };
                let writer = taken.as_ref().ok().map(|(volume, _)| volume.device());
                tell.send(taken).ok().and(writer)
            }));
            let error = match taken.await {
                Some(Some(writer)) => {
                    if let Some(batch) = waiting.take() {
                        submit(&writer, batch).await;
                    }
                    forward(&mut submissions, writer, &grow, true).await;
                    IoError::Closed
                }
                Some(None) => IoError::GivenUp,
                None => IoError::Closed,
            };
            waiting.into_iter().for_each(|batch| fail(batch, error));
            while let Some(Some(later)) = stop.run_until_cancelled(submissions.recv()).await {
                fail(later, error);
            }
            fail_queued(&mut submissions, error);
        });
        (BlockDevice { info, size, queue }, outcome)
    }

    /// Returns when the source has detached, while a client here uses the volume: a guest that is idle has arrived. Also
    /// when another client has come, so that the takeover fails.
    async fn source_has_left(&self) {
        let (mut control, id) = (self.control.clone(), self.source.0.to_string());
        loop {
            tokio::time::sleep(ASK_EVERY).await;
            if let Ok(now) = control.volume(&id, Generation::READER, CONFIRM_WITHIN).await
                && (is_overtaken(&now, self.source.1.source.0)
                    || (now.attachment.is_none() && self.has_machine().await))
            {
                return;
            }
        }
    }

    /// QEMU opens the file of a CD-ROM or a read-only disk only for reading. If such a standby did not take over, the
    /// target of the next migration would find the volume free, and fence the guest before it has left.
    async fn has_machine(&self) -> bool {
        self.clients.writers() > 0 || self.clients.is_open_as_file().await == Some(true)
    }

    async fn take_over(mut self) -> Result<(Volume, VolumeMap), DaemonError> {
        let as_reader = self.state.load()?;
        let mut freed = None;
        loop {
            match self.attempt(&mut freed).await {
                Err(DaemonError::Control(error)) if is_passing(&error) => {
                    tracing::warn!(%error, "the takeover waits for the control plane");
                    tokio::time::sleep(ASK_EVERY).await;
                }
                Err(error) => {
                    // Commands find the daemon by it.
                    as_reader.iter().try_for_each(|kept| self.state.save(kept))?;
                    return Err(error);
                }
                taken => return taken,
            }
        }
    }

    /// `freed` is the generation after the detach of the source, once that is done.
    async fn attempt(
        &mut self,
        freed: &mut Option<u64>,
    ) -> Result<(Volume, VolumeMap), DaemonError> {
        let (volume, StandbyStart { source, was_published }) = self.source;
        let (id, control) = (volume.to_string(), &mut self.control);
        if freed.is_none() {
            // The master key may have been rotated since this standby began.
            control.check_encrypted(&id, ATTACH_WITHIN).await?;
            // The node of a failed migration may never be told to stop.
            if was_published {
                let now = control.volume(&id, Generation::READER, ATTACH_WITHIN).await?;
                if is_published(&now, &self.config) == Some(false) {
                    return Err(DaemonError::Refused(
                        "it is no longer published to this node".into(),
                    ));
                }
            }
            control.detach(&id, source, &client_token(), ATTACH_WITHIN).await?;
            let now = control.volume(&id, Generation::READER, ATTACH_WITHIN).await?;
            if is_overtaken(&now, source.0) {
                return Err(overtaken());
            }
            // The attach below goes by the name, which may be another volume's now.
            let given = self.config.volume.rsplit('/').next().unwrap_or_default();
            if ![&id, &now.name].map(String::as_str).contains(&given) {
                let why =
                    format!("the volume has been renamed to {} since this standby began", now.name);
                return Err(DaemonError::Refused(why));
            }
            *freed = Some(after_detach(&now, source.0));
        }
        let (attachment, _) = attach::attach(&self.config, &self.state, control).await?;
        let map = attachment.map.clone();
        if map.volume != volume || Some(map.generation.0) != freed.map(|freed| freed + 1) {
            control
                .detach(&map.volume.to_string(), map.generation, &client_token(), ATTACH_WITHIN)
                .await?;
            return Err(overtaken());
        }
        control.unlock(&attachment.token).await?;
        Ok((Volume::open(control.clone(), attachment, &self.config.volume_options()), map))
    }
}

fn is_passing(error: &ControlError) -> bool {
    use ashlar_proto::reason::Reason::AdoptionPending;
    match error {
        ControlError::Refused(refusal) => {
            refusal.is_transient() || refusal.reason == AdoptionPending
        }
        other => matches!(other, ControlError::Unreachable { .. }),
    }
}

/// Serves reads. The batch that it holds is in `waiting`, also if this future is dropped.
async fn read_until_write(
    submissions: &mut mpsc::Receiver<Submission>,
    mut reader: BlockDevice,
    grow: &watch::Sender<u64>,
    waiting: &mut Option<Submission>,
) {
    loop {
        *waiting = forward(submissions, reader.clone(), grow, false).await;
        let Some(end) = waiting.as_ref().and_then(end_of_reads) else { return };
        tokio::time::timeout(GROWN_WITHIN, reader.size.wait_for(|size| *size >= end)).await.ok();
        let Ok(place) = reader.queue.reserve().await else { std::future::pending().await };
        if let Some(batch) = waiting.take() {
            place.send(batch);
        }
    }
}

/// None if the batch writes.
fn end_of_reads(batch: &Submission) -> Option<u64> {
    batch.commands.iter().try_fold(0, |end, Command { io, .. }| {
        let (offset, len) = io.range().unwrap_or_default();
        (!io.writes()).then_some(offset.saturating_add(len).max(end))
    })
}

/// Passes on requests and sizes until the exports are gone. Without `may_write`, returns the first batch that writes,
/// or reads beyond the known end.
async fn forward(
    submissions: &mut mpsc::Receiver<Submission>,
    mut to: BlockDevice,
    grow: &watch::Sender<u64>,
    may_write: bool,
) -> Option<Submission> {
    to.size.mark_changed();
    loop {
        // A place first: this future may be dropped at any wait, and must then hold no request.
        let next = async { (to.queue.reserve().await, submissions.recv().await) };
        tokio::select! {
            Ok(()) = to.size.changed() => {
                let size = *to.size.borrow_and_update();
                grow.send_if_modified(|known| size > std::mem::replace(known, size.max(*known)));
            }
            next = next => match next {
                (_, None) if may_write => return None,
                (_, None) => std::future::pending().await,
                (_, Some(batch)) if !may_write && end_of_reads(&batch).is_none_or(|end| end > *to.size.borrow()) => {
                    return Some(batch);
                }
                (Ok(place), Some(batch)) => place.send(batch),
                (Err(_), Some(batch)) => fail(batch, IoError::Closed),
            },
        }
    }
}

async fn submit(device: &BlockDevice, batch: Submission) {
    if let Err(refused) = device.queue.send(batch).await {
        fail(refused.0, IoError::Closed);
    }
}

fn fail(Submission { commands, sink }: Submission, error: IoError) {
    let failed = commands.into_iter().map(|it| Completion { tag: it.tag, result: Err(error) });
    sink.complete(&mut failed.collect());
}

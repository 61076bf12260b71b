//! The library: an attached volume with async calls, and its [`BlockDevice`] for exports.

mod restore_layer;
mod restore_source;

use crate::activity::Activity;
use crate::connection::ClientIdentity;
use crate::control::{Attached, CloneLink, ControlError, ControlPlane, VolumeMap};
use crate::device::{
    BlockDevice, Command, Completion, Content, DeviceInfo, Io, IoError, SUBMISSIONS_MAX, Sink,
    Submission,
};
use crate::encryption::VolumeCipher;
use crate::snapshot_reader::names_snapshot;
use crate::task::{BaseVolume, CachedMap, CopyStarter, TaskRequest, VolumeTask};
use ashlar_client_core::{Progress, VolumeCore, VolumeSettings, VolumeStatus, WaitPolicy};
use ashlar_env::rng::{Rng, SeededRng};
use ashlar_env::task::{Task, spawn_named};
use ashlar_proto::v1::LinkRole;
use ashlar_types::layers::local_snapshot_id;
use ashlar_types::message::data::DATA_PROTOCOL_VERSION;
use ashlar_types::restore::Bitmap;
use ashlar_types::{Generation, Geometry, SessionId, VolumeId};
use bytes::Bytes;
use futures::future::BoxFuture;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};

pub use crate::client_token::client_token;

/// How long an attach waits for the nodes to adopt the new generation.
pub const ATTACH_WITHIN: Duration = Duration::from_secs(30);
/// Timeout of the call that attaches the base of a clone, or its filler.
const LINK_WITHIN: Duration = Duration::from_secs(10);

/// How a volume is to be used.
#[derive(Clone, Debug)]
pub struct VolumeOptions {
    /// Name of the client in the volume's status.
    pub client_name: String,
    /// Take the volume from the client that has it attached.
    pub force: bool,
    /// Refuse writes here.
    pub read_only: bool,
    /// Only read, while another client may have the volume attached. A reader can also open a local snapshot, as
    /// `VOLUME@NAME`.
    pub reader: bool,
    /// How to handle requests that are blocked for a long time; overrides the volume's policy.
    pub policy: Option<WaitPolicy>,
}

impl Default for VolumeOptions {
    fn default() -> Self {
        Self {
            client_name: format!("pid {}", std::process::id()),
            force: false,
            read_only: false,
            reader: false,
            policy: None,
        }
    }
}

/// Everything that is needed to use an existing attachment, also after a restart.
#[derive(Clone, Debug)]
pub struct Attachment {
    /// The map, as far as it is known.
    pub map: VolumeMap,
    /// Signed token of the attachment.
    pub token: Vec<u8>,
    /// First session number; higher than any that this attachment has used.
    pub first_session: SessionId,
}

/// An attached volume. Dropping it closes its connections and fails pending requests; [`Volume::detach`] also ends the
/// attachment.
#[derive(Debug)]
pub struct Volume {
    device: BlockDevice,
    calls: Arc<PendingCalls>,
    asks: mpsc::Sender<TaskRequest>,
    cached_map: watch::Receiver<Arc<CachedMap>>,
    progress: watch::Receiver<Progress>,
    pub(crate) activity: Arc<Activity>,
    control: ControlPlane,
    id: VolumeId,
    /// The geometry when the volume was opened.
    geometry: Geometry,
    generation: Generation,
    cipher: Option<Arc<VolumeCipher>>,
    _task: Task<()>,
    /// Stands before the task, if the volume was being restored when it was attached.
    _layer: Option<Task<()>>,
}

impl Volume {
    /// Attaches a volume (by id or name) through these control-plane endpoints and opens it.
    ///
    /// # Errors
    /// The control plane rejected the call, or was unreachable.
    pub async fn attach(
        endpoints: &[String],
        volume: &str,
        options: VolumeOptions,
    ) -> Result<Self, ControlError> {
        Self::attach_through(ControlPlane::new(endpoints)?, volume, options, ATTACH_WITHIN).await
    }

    pub(crate) async fn attach_through(
        mut control: ControlPlane,
        volume: &str,
        options: VolumeOptions,
        within: Duration,
    ) -> Result<Self, ControlError> {
        let (name, token) = (&options.client_name, client_token());
        let Attached { map, token } = if options.reader && names_snapshot(volume) {
            Box::pin(control.attach_snapshot(volume, name, within)).await?
        } else if options.reader {
            control.attach_reader(volume, name, within).await?
        } else {
            control.attach(volume, name, &token, options.force, None, within).await?
        };
        control.unlock(&token).await?;
        let attachment = Attachment { map, token, first_session: SessionId(1) };
        Ok(Self::open(control, attachment, &options))
    }

    /// Opens a volume that is already attached. Needs no control plane while the map is valid, unless the volume is
    /// being restored. If it is encrypted and the master key is missing or wrong, every request fails. Call within a tokio
    /// runtime.
    #[must_use]
    pub fn open(control: ControlPlane, attachment: Attachment, options: &VolumeOptions) -> Self {
        if !ashlar_proto::token::is_restoring(&attachment.token) {
            let geometry = attachment.map.geometry;
            return Self::open_stored(control, attachment, options, geometry);
        }
        let policy = options.policy.unwrap_or(attachment.map.policy);
        let mut volume = Self::open_with_bitmap(control, attachment, options);
        Arc::make_mut(&mut volume.device.info).read_only = options.read_only;
        let attached = (volume.control.clone(), volume.id, volume.generation);
        let channels = (&mut volume.device, &mut volume.asks, &mut volume.progress);
        volume._layer =
            Some(restore_layer::insert(attached, volume.cipher.clone(), policy, channels));
        volume
    }

    /// Opens a restoring volume as it is stored, with the right to write.
    pub(crate) fn open_with_bitmap(
        control: ControlPlane,
        attachment: Attachment,
        options: &VolumeOptions,
    ) -> Self {
        // It fails only for a volume that has grown since, so its restore is over.
        let visible = attachment.map.geometry;
        let plain = Bitmap::stored_geometry(visible).unwrap_or(visible);
        // Whether there is a header is not known yet. If its chunk does not exist, there is none.
        let chunks = attachment.map.configs.len().max(plain.chunk_count() as usize);
        let stored =
            Geometry::new(Bitmap::stored_bytes(visible.size_bytes(), true), visible.chunk_bytes());
        let stored =
            stored.ok().filter(|with| with.chunk_count() as usize <= chunks).unwrap_or(plain);
        Self::open_stored(
            control,
            attachment,
            &VolumeOptions { read_only: false, ..options.clone() },
            stored,
        )
    }

    /// Opens the base of a clone, or its filler, and returns it with its token. Requests fail once they have waited for
    /// `patience`.
    pub(crate) async fn open_linked(
        mut control: ControlPlane,
        clone: VolumeId,
        role: LinkRole,
        patience: Duration,
    ) -> Result<(Self, Vec<u8>), ControlError> {
        let mut link = CloneLink { clone, role, snapshot: 0 };
        let Attached { map, token } = control.attach_link(&mut link, LINK_WITHIN).await?;
        (control.link, control.snapshot) = (Some(link), None);
        let geometry = map.geometry;
        let attachment = Attachment { map, token: token.clone(), first_session: SessionId(1) };
        let options =
            VolumeOptions { policy: Some(WaitPolicy::EioAfter(patience)), ..Default::default() };
        Ok((Self::open_stored(control, attachment, &options, geometry), token))
    }

    pub(crate) fn open_stored(
        mut control: ControlPlane,
        attachment: Attachment,
        options: &VolumeOptions,
        stored: Geometry,
    ) -> Self {
        let map = attachment.map;
        let is_filler = control.link.is_some_and(|link| link.role == LinkRole::Filler);
        let read_only = options.read_only || (map.generation.is_readers() && !is_filler);
        control.learn(&map.members);
        if map.generation.is_readers() {
            control.poll_as_reader(&options.client_name, None);
        }
        let settings = VolumeSettings {
            volume: map.volume,
            geometry: stored,
            generation: map.generation,
            first_session: attachment.first_session,
            read_only,
            policy: options.policy.unwrap_or(map.policy),
        };
        let mut rng = SeededRng::system();
        let chance = Box::new(move || rng.next_u64());
        let sums = |blocks: &[u8]| ashlar_proto::checksum::of_blocks(blocks).collect();
        let mut core = VolumeCore::new(settings, map.configs, chance, sums);
        if is_filler {
            core.allow_filling();
        }
        let (queue, queue_in) = mpsc::channel(SUBMISSIONS_MAX);
        let (asks, asks_in) = mpsc::channel(16);
        let (cached_map_out, cached_map) = watch::channel(Arc::new(CachedMap::default()));
        let (size_out, size) = watch::channel(map.geometry.size_bytes());
        let (progress_out, progress) = watch::channel(core.progress());
        let activity = Arc::<Activity>::default();
        let cipher = cipher_of(&mut control, &attachment.token);
        let (is_usable, cipher) = (cipher.is_ok(), cipher.unwrap_or_default());
        let task = VolumeTask {
            cipher: cipher.clone(),
            activity: Arc::clone(&activity),
            core,
            size: size_out,
            identity: ClientIdentity {
                transport: control.transport(),
                version: DATA_PROTOCOL_VERSION,
                volume: map.volume,
                generation: map.generation,
                token: attachment.token,
            },
            addresses: map.addresses,
            control: control.clone(),
            queue: queue_in,
            cached_map: cached_map_out,
            progress: progress_out,
            open_base,
        };
        let run = futures::future::OptionFuture::from(is_usable.then(|| task.run(asks_in)));
        let name = if map.name.is_empty() { map.volume.to_string() } else { map.name };
        let of_snapshot = control.snapshot.map(|pin| local_snapshot_id(map.volume, pin.number));
        let info =
            DeviceInfo { name, id: of_snapshot.unwrap_or(map.volume.to_string()), read_only };
        Self {
            device: BlockDevice { info: Arc::new(info), size, queue },
            calls: Arc::new(PendingCalls::default()),
            asks,
            cached_map,
            progress,
            activity,
            control,
            id: map.volume,
            geometry: map.geometry,
            generation: map.generation,
            cipher,
            _task: spawn_named("client-volume", async { run.await.unwrap_or(()) }).abort_on_drop(),
            _layer: None,
        }
    }

    /// The device for exports, which submit requests in batches.
    #[must_use]
    pub fn device(&self) -> BlockDevice {
        self.device.clone()
    }

    /// Id of the volume.
    #[must_use]
    pub fn id(&self) -> VolumeId {
        self.id
    }

    /// Volume size and chunk size, as known to this client; growth is noticed after a few seconds.
    #[must_use]
    pub fn geometry(&self) -> Geometry {
        let (size, chunk) = (self.device.size_bytes(), self.geometry.chunk_bytes());
        Geometry::new(size, chunk).unwrap_or(self.geometry)
    }

    /// Generation of the attachment.
    #[must_use]
    pub fn generation(&self) -> Generation {
        self.generation
    }

    /// The newest known map; changes with the configurations.
    #[must_use]
    pub fn cached_map(&self) -> watch::Receiver<Arc<CachedMap>> {
        self.cached_map.clone()
    }

    /// Which request is the oldest, and whether all primaries are known. Closed when the volume has ended.
    #[must_use]
    pub fn progress(&self) -> watch::Receiver<Progress> {
        self.progress.clone()
    }

    /// Reads `len` bytes. Waits without limit, unless the policy has one.
    ///
    /// # Errors
    /// Outside the volume, fenced, damaged, closed.
    pub async fn read(&self, offset: u64, len: u32) -> Result<Bytes, IoError> {
        self.call(Io::Read { offset, len }).await.map(Content::into_bytes)
    }

    /// Reads `len` bytes; holes are returned as such.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub async fn read_content(&self, offset: u64, len: u32) -> Result<Content, IoError> {
        self.call(Io::Read { offset, len }).await
    }

    /// Writes; durable on return.
    ///
    /// # Errors
    /// Outside the volume, fenced, closed, read-only.
    pub async fn write(&self, offset: u64, data: Bytes) -> Result<(), IoError> {
        self.call(Io::Write { offset, data }).await.map(|_| ())
    }

    /// Returns when every write submitted before is durable.
    ///
    /// # Errors
    /// Fenced, closed.
    pub async fn flush(&self) -> Result<(), IoError> {
        self.call(Io::Flush).await.map(|_| ())
    }

    /// Frees the space of a range, which reads as zero afterwards.
    ///
    /// # Errors
    /// As [`Self::write`].
    pub async fn discard(&self, offset: u64, len: u64) -> Result<(), IoError> {
        self.call(Io::Zero { offset, len }).await.map(|_| ())
    }

    /// Makes a range read as zero without using space.
    ///
    /// # Errors
    /// As [`Self::write`].
    pub async fn write_zeroes(&self, offset: u64, len: u64) -> Result<(), IoError> {
        self.call(Io::Zero { offset, len }).await.map(|_| ())
    }

    pub(crate) async fn call(&self, io: Io) -> Result<Content, IoError> {
        let (tag, answer) = self.calls.begin();
        let submission =
            Submission { commands: vec![Command { tag, io }], sink: self.calls.clone() };
        if self.device.queue.send(submission).await.is_err() {
            return Err(IoError::Closed);
        }
        answer.await.unwrap_or(Err(IoError::Closed))
    }

    /// A handle for starting point-in-time copies of the volume.
    pub(crate) fn copy_starter(&self) -> CopyStarter {
        CopyStarter { asks: self.asks.clone(), is_reader: self.generation.is_readers() }
    }

    /// Aborts a copy in progress. Its held writes resume, so that a flush shows whether the nodes respond.
    pub(crate) async fn end_copy(&self) {
        if self.asks.send(TaskRequest::EndCopy).await.is_err() {
            tracing::debug!("the volume's task has exited");
        }
    }

    /// Requests in progress, nodes, and chunks that are stuck.
    pub async fn status(&self) -> VolumeStatus {
        let (answer, status) = oneshot::channel();
        if self.asks.send(TaskRequest::Status(answer)).await.is_err() {
            return VolumeStatus::default();
        }
        status.await.unwrap_or_default()
    }

    /// Closes the volume once no request is pending; the attachment stays. Requests that arrive through a device
    /// meanwhile are still served, and delay the close; later ones fail.
    ///
    /// Returns false if that took longer than `within`. Pending requests then fail with [`IoError::Closed`]; a node
    /// may still apply one that was already sent.
    pub async fn close(self, within: Duration) -> bool {
        let (answer, closed) = oneshot::channel();
        if self.asks.send(TaskRequest::Close(answer)).await.is_err() {
            return true;
        }
        matches!(tokio::time::timeout(within, closed).await, Ok(Ok(())))
    }

    /// Closes at once; pending requests fail. A node may still apply one that was already sent, so the caller must not
    /// report the end until the attachment is fenced.
    pub async fn give_up(self) {
        let (answer, ended) = oneshot::channel();
        if self.asks.send(TaskRequest::GiveUp(answer)).await.is_ok() && ended.await.is_err() {
            tracing::debug!("the volume's task has already exited");
        }
    }

    /// Closes the volume and ends its attachment.
    ///
    /// # Errors
    /// The control plane rejected the call, or was unreachable; the volume is closed anyway.
    pub async fn detach(self, within: Duration) -> Result<(), ControlError> {
        let (mut control, id, generation) = (self.control.clone(), self.id, self.generation);
        self.close(within).await;
        if generation.is_readers() {
            return Ok(()); // A reader has no attachment.
        }
        control.detach(&id.to_string(), generation, &client_token(), within).await
    }
}

impl BaseVolume for Volume {
    fn ask(&self, io: Io) -> BoxFuture<'_, Result<Content, IoError>> {
        Box::pin(self.call(io))
    }
}

/// Opens the base of a linked clone for the clone's task.
fn open_base(
    control: ControlPlane,
    clone: VolumeId,
    patience: Duration,
) -> BoxFuture<'static, Result<Arc<dyn BaseVolume>, ControlError>> {
    Box::pin(async move {
        let (base, _) = Volume::open_linked(control, clone, LinkRole::Base, patience).await?;
        Ok(Arc::new(base) as Arc<dyn BaseVolume>)
    })
}

fn cipher_of(control: &mut ControlPlane, token: &[u8]) -> Result<Option<Arc<VolumeCipher>>, ()> {
    let key = ashlar_proto::token::wrapped_key(token).filter(|_| !control.is_for_ciphertext);
    let cipher = key.map(|key| control.keys.cipher(&key, "")).transpose();
    cipher.map_err(|error| tracing::error!(%error, "cannot open the volume"))
}

/// Pending calls of this API, by tag.
#[derive(Debug, Default)]
struct PendingCalls {
    next: AtomicU64,
    waiting: Mutex<BTreeMap<u64, oneshot::Sender<Result<Content, IoError>>>>,
}

impl PendingCalls {
    fn begin(&self) -> (u64, oneshot::Receiver<Result<Content, IoError>>) {
        let tag = self.next.fetch_add(1, Ordering::Relaxed);
        let (answer, wait) = oneshot::channel();
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner).insert(tag, answer);
        (tag, wait)
    }
}

impl Sink for PendingCalls {
    fn complete(&self, completions: &mut Vec<Completion>) {
        let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        for completion in completions.drain(..) {
            let Some(answer) = waiting.remove(&completion.tag) else { continue };
            if answer.send(completion.result).is_err() {
                tracing::debug!("the caller has stopped waiting for the result");
            }
        }
    }
}

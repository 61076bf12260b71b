//! The repository: a folder or S3 bucket outside the zones. `docs/internals/repository.md` defines its format.
//!
//! This file reads and writes whole objects. It relies on one thing only: creating an object fails if it exists.

pub(crate) mod attempt;
pub(crate) mod catalog;
mod collect;
mod damage;
pub(crate) mod find;
pub(crate) mod location;
pub(crate) mod manifest;
mod pack;
pub(crate) mod reader;
mod table;
#[cfg(test)]
mod tests;
pub(crate) mod upload;
mod versions;

use crate::{DamagedObject, SnapshotError};
use ashlar_proto::reason::ErrorReason;
use ashlar_types::VolumeId;
use bytes::Bytes;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, PutMode, PutPayload};
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;
use tokio::sync::OnceCell;

pub use location::check as check_location;
pub(crate) use location::link::counting;
pub(crate) use location::retry::patiently;

/// Begins every record, with the format version as its last byte.
const MAGIC: [u8; 8] = *b"ASHSNAP\x01";
/// Largest record. The largest manifest fits.
const RECORD_BYTES_MAX: u64 = 128 << 20;
/// Longest request to a folder, whose progress cannot be watched. Two full packs then need a share of 2 Mbit/s.
const FOLDER_ANSWERS_WITHIN: Duration = Duration::from_secs(540);
/// The record that makes a folder or bucket a repository.
const MARKER: &str = "repository";
const MOUNT_HINT: &str = "is a mount missing?";

pub(crate) const BLOCK: usize = ashlar_types::BLOCK_SIZE;
pub(crate) const BLOCK_BYTES: u64 = BLOCK as u64;
/// A volume is stored in segments of this size.
pub(crate) const SEGMENT_BYTES: u64 = 64 << 20;
const SEGMENT_BLOCKS: usize = 16_384;
/// Largest read.
pub(crate) const READ_BYTES_MAX: u64 = 1 << 20;

/// The first 128 bits of BLAKE3. A CRC would not do: all blocks that end in their own have the same.
type Digest = [u8; 16];

fn digest(bytes: &[u8]) -> Digest {
    let mut digest = Digest::default();
    blake3::Hasher::new().update(bytes).finalize_xof().fill(&mut digest);
    digest
}

/// A pack or manifest. No two attempts share a name, so garbage never becomes live again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ObjectName {
    attempt: u64,
    digest: Digest,
}

impl ObjectName {
    fn path(self, volume: VolumeId) -> Path {
        let digest = u128::from_be_bytes(self.digest);
        format!("volumes/{volume}/data/{:016x}/{digest:032x}", self.attempt).into()
    }
}

#[derive(Clone, PartialEq, Message)]
struct MarkerRecord {
    #[prost(string, tag = "1")]
    id: String,
}

/// An open repository.
#[derive(Debug)]
pub(crate) struct Repository {
    store: Arc<dyn ObjectStore>,
    /// For messages; has no secret.
    pub(crate) location: String,
    folder: Option<PathBuf>,
    /// The newest catalog version seen of each volume, where the next search starts.
    newest: Mutex<BTreeMap<VolumeId, u64>>,
    /// Volumes whose catalog had no later version behind a gap. Listing them at each change would take ever longer.
    has_no_gap: Mutex<BTreeSet<VolumeId>>,
    is_probed: OnceCell<()>,
    /// The id that it had first.
    known_id: OnceLock<String>,
    has_flagged: AtomicBool,
}

impl Repository {
    /// Makes no request yet.
    pub(crate) fn at(location: &str) -> Result<Self, SnapshotError> {
        let (store, folder) = location::open(location)?;
        Ok(Self { folder, ..Self::over(store, location) })
    }

    fn over(store: Arc<dyn ObjectStore>, location: &str) -> Self {
        let location = location.split('?').next().unwrap_or_default().to_owned();
        Self {
            store,
            location,
            folder: None,
            newest: Mutex::default(),
            has_no_gap: Mutex::default(),
            is_probed: OnceCell::new(),
            known_id: OnceLock::new(),
            has_flagged: AtomicBool::new(false),
        }
    }

    /// Its id. Fails if there is no repository, as when a mount is missing, or another one than before.
    pub(crate) async fn id(&self) -> Result<String, SnapshotError> {
        match self.get::<MarkerRecord>(&MARKER.into()).await? {
            Some(MarkerRecord { id }) if *self.known_id.get_or_init(|| id.clone()) == id => Ok(id),
            Some(_) => {
                let why = format!("{} holds another repository than before", self.location);
                Err(SnapshotError::Refused(ErrorReason::NoRepository, why))
            }
            None if self.folder.is_some() => Err(self.absent(MOUNT_HINT)),
            None => Err(self.absent(location::what_is_amiss(&*self.store).await)),
        }
    }

    fn absent(&self, hint: &str) -> SnapshotError {
        let why = format!("{} holds no repository; {hint}", self.location);
        SnapshotError::Refused(ErrorReason::NoRepository, why)
    }

    /// Fails if its share has gone since it was opened. The mount point would take writes, which the next mount hides,
    /// and every object would seem to be missing.
    async fn check_mounted(&self) -> Result<(), SnapshotError> {
        let Some(folder) = self.known_id.get().and(self.folder.as_ref()) else { return Ok(()) };
        match tokio::fs::try_exists(folder.join(MARKER)).await {
            Ok(false) => Err(self.absent(MOUNT_HINT)),
            // The request itself names other failures.
            Ok(true) | Err(_) => Ok(()),
        }
    }

    pub(crate) fn new_id() -> String {
        uuid::Uuid::new_v4().simple().to_string()
    }

    /// Stands for the location in a path.
    pub(crate) fn location_digest(&self) -> String {
        let folder = self.folder.as_ref().map(|folder| folder.as_os_str().as_encoded_bytes());
        let location = folder.unwrap_or(self.location.trim_end_matches('/').as_bytes());
        format!("{:032x}", u128::from_be_bytes(digest(location)))
    }

    /// Makes it a repository if it is none. Returns its id.
    pub(crate) async fn initialise(&self) -> Result<String, SnapshotError> {
        self.initialise_as(Self::new_id()).await
    }

    /// The same with the id that a new one gets.
    pub(crate) async fn initialise_as(&self, id: String) -> Result<String, SnapshotError> {
        if self.known_id.get().is_none() && self.get_bytes(&MARKER.into()).await?.is_none() {
            self.create(&MARKER.into(), seal(&MarkerRecord { id })).await?;
        }
        match self.probe().await {
            // One that is full can still be read.
            Ok(()) | Err(SnapshotError::Repository(_)) => self.id().await,
            Err(error) => Err(error),
        }
    }

    /// Proves, once, that it refuses to create an object twice.
    async fn probe(&self) -> Result<(), SnapshotError> {
        let probe = || async {
            if self.create(&MARKER.into(), seal(&MarkerRecord { id: self.id().await? })).await? {
                let why = format!("{} ignores If-None-Match, which snapshots need", self.location);
                return Err(SnapshotError::Refused(ErrorReason::NoRepository, why));
            }
            Ok(())
        };
        self.is_probed.get_or_try_init(probe).await.copied()
    }

    /// A record; `None` if it does not exist.
    pub(crate) async fn get<M: Message + Default>(
        &self,
        path: &Path,
    ) -> Result<Option<M>, SnapshotError> {
        self.get_bytes(path).await?.map(|bytes| unseal(path, &bytes)).transpose()
    }

    async fn get_bytes(&self, path: &Path) -> Result<Option<Bytes>, SnapshotError> {
        let Some(found) = self.request("read", path, self.store.get(path)).await? else {
            return Ok(None);
        };
        if found.meta.size > RECORD_BYTES_MAX {
            return Err(damaged(path, "is too large"));
        }
        self.request("read", path, found.bytes()).await
    }

    /// Writes a record, or replaces it.
    pub(crate) async fn set(
        &self,
        path: &Path,
        record: &impl Message,
    ) -> Result<(), SnapshotError> {
        self.put(path, seal(record).into()).await
    }

    async fn put(&self, path: &Path, content: PutPayload) -> Result<(), SnapshotError> {
        let written = self.request("write", path, self.store.put(path, content)).await?;
        written.map(drop).ok_or_else(|| self.failed("write", path, "the bucket does not exist"))
    }

    /// Writes an object that says all by its name.
    pub(crate) async fn put_flag(&self, path: &Path) -> Result<(), SnapshotError> {
        self.put(path, PutPayload::from_static(b"\n")).await
    }

    /// Returns false if the object exists. That may be this call's own, if a reply was lost.
    async fn create(&self, path: &Path, content: Bytes) -> Result<bool, SnapshotError> {
        let create = async {
            match self.store.put_opts(path, content.into(), PutMode::Create.into()).await {
                Err(object_store::Error::AlreadyExists { .. }) => Ok(false),
                other => other.map(|_| true),
            }
        };
        let created = self.request("write", path, create).await?;
        created.ok_or_else(|| self.failed("write", path, "the bucket does not exist"))
    }

    /// The names directly below a prefix, in order.
    pub(crate) async fn children(&self, prefix: &Path) -> Result<Vec<String>, SnapshotError> {
        let listed = self.request("list", prefix, self.store.list_with_delimiter(Some(prefix)));
        let Some(listed) = listed.await? else { return Ok(Vec::new()) };
        let paths = listed.objects.iter().map(|object| &object.location);
        let paths = paths.chain(&listed.common_prefixes);
        let mut names: Vec<String> = paths.filter_map(Path::filename).map(Into::into).collect();
        names.sort();
        Ok(names)
    }

    /// Bounds a request to a folder in time, and names the failure of any. `None`: the object does not exist.
    async fn request<T>(
        &self,
        verb: &str,
        path: &Path,
        request: impl Future<Output = object_store::Result<T>>,
    ) -> Result<Option<T>, SnapshotError> {
        // A bucket ends its own requests when they stall.
        let within = if self.folder.is_some() { FOLDER_ANSWERS_WITHIN } else { Duration::MAX };
        let checked = Box::pin(async {
            self.check_mounted().await?;
            let answer = request.await;
            self.check_mounted().await.map(|()| answer)
        });
        let late = |_| self.failed(verb, path, &format!("no answer in {within:?}"));
        match tokio::time::timeout(within, checked).await.map_err(late)?? {
            Ok(answer) => Ok(Some(answer)),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(self.failed(verb, path, &cause(&error))),
        }
    }

    fn failed(&self, verb: &str, path: &Path, cause: &str) -> SnapshotError {
        let location = &self.location;
        SnapshotError::Repository(format!("cannot {verb} {path} in repository {location}: {cause}"))
    }
}

fn innermost(error: &dyn Error) -> String {
    let chain = std::iter::successors(Some(error), |&cause| cause.source());
    chain.last().map(ToString::to_string).unwrap_or_default()
}

/// What the server or the operating system said, without the library's wrappers.
fn cause(error: &object_store::Error) -> String {
    let text = innermost(error);
    let between = |tag: &str| {
        let (_, rest) = text.split_once(&format!("<{tag}>"))?;
        Some(rest.split_once('<')?.0)
    };
    let code = between("Code");
    let said = code.zip(between("Message")).map(|(code, why)| format!("{code}: {why}"));
    let said = said.unwrap_or_else(|| text.clone());
    match error {
        // S3 answers these with status 403 too.
        _ if code == Some("RequestTimeTooSkewed") => {
            format!("it refuses requests from this host's clock: synchronise that ({said})")
        }
        _ if code == Some("InvalidObjectState") => {
            format!(
                "an object is archived: restore it, and let no lifecycle rule archive this bucket ({said})"
            )
        }
        object_store::Error::PermissionDenied { .. }
        | object_store::Error::Unauthenticated { .. } => {
            format!("it refuses the credentials ({said})")
        }
        _ => match std::env::var("USER") {
            Ok(user) if said.contains("Permission denied") => {
                format!("{said}, for the user {user}")
            }
            _ => said,
        },
    }
}

fn damaged(path: &Path, problem: &'static str) -> SnapshotError {
    SnapshotError::Damaged(DamagedObject { path: path.clone(), problem })
}

fn seal(record: &impl Message) -> Bytes {
    let body = record.encode_to_vec();
    [&MAGIC[..], &digest(&body), &body].concat().into()
}

fn unseal<M: Message + Default>(path: &Path, bytes: &[u8]) -> Result<M, SnapshotError> {
    let parts = bytes.split_first_chunk::<8>().and_then(|(magic, rest)| {
        (magic[..7] == MAGIC[..7]).then_some((magic, rest.split_first_chunk::<16>()?))
    });
    let (magic, (sum, body)) = parts.ok_or_else(|| damaged(path, "is no record of Ashlar"))?;
    if *magic != MAGIC {
        let why = format!("{path} has format version {}: upgrade Ashlar to read it", magic[7]);
        return Err(SnapshotError::Refused(ErrorReason::UnsupportedVersion, why));
    }
    let record = (digest(body) == *sum).then(|| M::decode(body).ok()).flatten();
    record.ok_or_else(|| damaged(path, "fails its checksum"))
}

/// Runs hashing or compression at low priority: the host may also run a member or a node.
async fn compute<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let work = move || {
        lower_priority();
        work()
    };
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The runtime is shutting down, and drops this task too.
        Err(_) => std::future::pending().await,
    }
}

/// Linux applies it to the calling thread alone.
#[allow(unsafe_code, reason = "neither std nor nix wraps this call")]
fn lower_priority() {
    // SAFETY: the call takes only numbers. If it fails, the priority stays.
    unsafe { nix::libc::setpriority(nix::libc::PRIO_PROCESS, 0, 10) };
}

/// No holder of these locks leaves their content half changed.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

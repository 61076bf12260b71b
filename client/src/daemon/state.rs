//! The files of an attach daemon, from which it resumes its attachment without a control plane.
//!
//! | file | content | durable before |
//! |---|---|---|
//! | `lock` | nothing; locked while the daemon runs | |
//! | `attachment.json` | client token and origin, then volume, generation and size | the attach call; the first use |
//! | `session` | how often this attachment was opened | the first connection |
//! | `map.json` | configurations, addresses, newest token: a cache | never |
//! | `format` | the image of a file system that is being copied to the volume: `client/src/mount/image.rs` | the copying |
//! | `mounted-at` | the folder of the latest mount, for reports only: `client/src/mount/last_place.rs` | never |
//!
//! Each file is written under another name, synced and renamed. The lock refuses a second daemon for the same
//! folder.

use super::timeouts::{CHECK_EVERY, GONE_WITHIN};
use crate::control::{VolumeMap, policy};
use crate::daemon_api::error::{STATE_VERSION_MAX, StateError};
use crate::mount::{FORMAT_FILES, LAST_PLACE_FILE};
use crate::origin::StateOrigin;
use crate::task::CachedMap;
use ashlar_client_core::WaitPolicy;
use ashlar_proto::token;
use ashlar_types::codec::{decode, encode};
use ashlar_types::layers::local_snapshot_id;
use ashlar_types::{ChunkConfig, Generation, Geometry, NodeId, SessionId, VolumeId};
use nix::fcntl::{Flock, FlockArg};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Instant;

/// Version of the files; others are refused.
const VERSION: u32 = 1;
/// Version of `attachment.json` for a volume that is encrypted or was being restored. Earlier releases would read
/// ciphertext, or absent parts as zeros, so they must refuse it.
const RESTORING_VERSION: u32 = 2;
/// Version of `attachment.json` for the reader of a local snapshot. Earlier releases would read the volume instead.
const SNAPSHOT_VERSION: u32 = 3;
/// Session numbers reserved for one start of the daemon.
const SESSIONS_PER_START: u64 = 1 << 32;

const _: () = assert!(SNAPSHOT_VERSION == STATE_VERSION_MAX);

/// Files that are replaced and removed, besides those of a format.
const FILES: [&str; 3] = ["attachment.json", "map.json", "session"];

/// Content of `attachment.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SavedAttach {
    pub(super) version: u32,
    /// The volume as the user named it: id or name.
    pub(super) requested: String,
    /// Makes a repeated attach call continue the same attachment.
    pub(super) client_token: String,
    /// Refuse writes.
    pub(super) read_only: bool,
    /// Present once attached.
    pub(super) attached: Option<KeptAttachment>,
    /// Where the attachment was requested. Earlier releases ignore this field and the following ones.
    pub(super) origin: Option<StateOrigin>,
    /// A node knows a later process of this attachment.
    #[serde(default)]
    pub(super) superseded: bool,
    /// Volume id and generation of the attachment that the pending call replaces.
    pub(super) continues: Option<(String, u64)>,
    /// The generation that a standby began beside.
    pub(super) beside: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct KeptAttachment {
    pub(super) volume: String,
    pub(super) name: String,
    pub(super) generation: u64,
    size_bytes: u64,
    chunk_bytes: u64,
    /// The volume's policy: request timeout in milliseconds; 0: no timeout.
    #[serde(default)]
    error_after_millis: u64,
    token: Vec<u8>,
    /// The number of the local snapshot that a reader sees instead of the volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) snapshot: Option<u64>,
}

#[derive(Debug, Serialize, Deserialize)]
struct KeptMap {
    version: u32,
    generation: u64,
    /// Each configuration in its wire encoding, in hexadecimal.
    configs: Vec<String>,
    addresses: BTreeMap<u32, SocketAddr>,
    /// The attachment's newest token, in hexadecimal.
    #[serde(default)]
    token: String,
    /// Members of the control plane, once it has reported them.
    #[serde(default)]
    members: Vec<String>,
}

impl SavedAttach {
    pub(super) fn new(requested: &str, read_only: bool) -> Self {
        Self {
            version: VERSION,
            requested: requested.to_owned(),
            client_token: crate::volume::client_token(),
            read_only,
            attached: None,
            origin: None,
            superseded: false,
            continues: None,
            beside: None,
        }
    }

    /// Whether `requested` names this volume.
    pub(super) fn is(&self, requested: &str) -> bool {
        let attached = self.attached.as_ref();
        self.requested == requested
            || attached.is_some_and(|kept| names_volume(requested, &kept.id(), &kept.name))
    }
}

/// Whether the text is a volume's id or name, with or without `zone/` before it.
pub(super) fn names_volume(text: &str, id: &str, name: &str) -> bool {
    let zone = id.parse().map(|id: VolumeId| format!("{}/", id.zone)).unwrap_or_default();
    [id, name].contains(&text.strip_prefix(&zone).unwrap_or(text))
}

impl KeptAttachment {
    pub(super) fn new(map: &VolumeMap, token: &[u8]) -> Self {
        Self {
            volume: map.volume.to_string(),
            name: map.name.clone(),
            generation: map.generation.0,
            size_bytes: map.geometry.size_bytes(),
            chunk_bytes: map.geometry.chunk_bytes(),
            error_after_millis: match map.policy {
                WaitPolicy::Wait => 0,
                WaitPolicy::EioAfter(limit) => u64::try_from(limit.as_millis()).unwrap_or(0),
            },
            token: token.to_vec(),
            snapshot: None,
        }
    }

    /// The id of what is attached. A snapshot must not be taken for its volume, which may be attached here too.
    pub(super) fn id(&self) -> String {
        match (self.snapshot, self.volume.parse()) {
            (Some(number), Ok(volume)) => local_snapshot_id(volume, number),
            _ => self.volume.clone(),
        }
    }

    /// Whether this state belongs to a reader, which has no attachment on record.
    pub(super) fn is_readers(&self) -> bool {
        Generation(self.generation).is_readers()
    }

    pub(super) const fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    pub(super) fn token(&self) -> Vec<u8> {
        self.token.clone()
    }

    /// A map without configurations.
    fn map(&self, path: &Path) -> Result<VolumeMap, StateError> {
        let damaged = |problem: String| StateError::Damaged { path: path.to_owned(), problem };
        Ok(VolumeMap {
            volume: self.volume.parse::<VolumeId>().map_err(|error| damaged(error.to_string()))?,
            name: self.name.clone(),
            geometry: Geometry::new(self.size_bytes, self.chunk_bytes)
                .map_err(|error| damaged(error.to_string()))?,
            policy: policy(self.error_after_millis),
            generation: Generation(self.generation),
            configs: Vec::new(),
            addresses: BTreeMap::new(),
            members: Vec::new(),
        })
    }
}

/// The folder of one attachment, locked.
#[derive(Debug)]
pub(super) struct StateDir {
    pub(super) dir: PathBuf,
    /// Identity of its lock.
    pub(super) origin: StateOrigin,
    _lock: Flock<File>,
}

impl StateDir {
    /// Creates the folder if necessary, and locks it.
    pub(super) fn open(dir: &Path) -> Result<Self, StateError> {
        let error = |what, path: &Path| {
            let path = path.to_owned();
            move |cause| StateError::Io { what, path, cause }
        };
        std::fs::create_dir_all(dir).map_err(error("make", dir))?;
        let path = dir.join("lock");
        let mut ours = FILES
            .into_iter()
            .chain(FORMAT_FILES)
            .chain([LAST_PLACE_FILE])
            .map(|name| dir.join(name));
        if let Some(found) = ours.find(|file| file.symlink_metadata().is_ok())
            && !path.exists()
            && load(dir)?.is_none()
        {
            let why = "it does not belong to an attachment; choose another folder";
            return Err(error("replace", &found)(io::Error::new(
                io::ErrorKind::AlreadyExists,
                why,
            )));
        }
        let file = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .open(&path)
            .map_err(error("open", &path))?;
        let lock = Flock::lock(file, FlockArg::LockExclusiveNonblock)
            .map_err(|_| StateError::Locked(dir.to_owned()))?;
        let origin = StateOrigin::of(&lock).map_err(error("inspect", &path))?;
        Ok(Self { dir: dir.to_owned(), origin, _lock: lock })
    }

    pub(super) fn load(&self) -> Result<Option<SavedAttach>, StateError> {
        load(&self.dir)
    }

    pub(super) fn save(&self, kept: &SavedAttach) -> Result<(), StateError> {
        let is_special = |token| token::is_restoring(token) || token::wrapped_key(token).is_some();
        let version = match &kept.attached {
            Some(attached) if attached.snapshot.is_some() => SNAPSHOT_VERSION,
            Some(attached) if is_special(&attached.token) => RESTORING_VERSION,
            Some(_) | None => VERSION,
        };
        self.write("attachment.json", &to_json(&SavedAttach { version, ..kept.clone() }))
    }

    /// Saves the size of a volume that has grown, for a start without a control plane.
    pub(super) fn save_size(&self, size_bytes: u64) -> Result<(), StateError> {
        let Some(mut kept) = self.load()? else { return Ok(()) };
        match &mut kept.attached {
            Some(attached) if attached.size_bytes != size_bytes => {
                attached.size_bytes = size_bytes;
                self.save(&kept)
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Saves whether this run is read-only; `ashlar nbd` reports that to its clients.
    pub(super) fn save_read_only(&self, read_only: bool) -> Result<(), StateError> {
        match self.load()? {
            Some(kept) if kept.read_only != read_only => {
                self.save(&SavedAttach { read_only, ..kept })
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Removes the files of an attachment that has ended.
    pub(super) fn forget(&self) -> Result<(), StateError> {
        for name in FILES.into_iter().chain(FORMAT_FILES).chain([LAST_PLACE_FILE]) {
            let path = self.dir.join(name);
            match std::fs::remove_file(&path) {
                Err(cause) if cause.kind() != io::ErrorKind::NotFound => {
                    return Err(StateError::Io { what: "remove", path, cause });
                }
                Ok(()) | Err(_) => {}
            }
        }
        self.sync_dir()
    }

    /// The first session number of this start: higher than any that the attachment has used. Durable on return.
    pub(super) fn next_sessions(&self) -> Result<SessionId, StateError> {
        let path = self.dir.join("session");
        let starts = match std::fs::read_to_string(&path) {
            Ok(text) => text.trim().parse::<u32>().map_err(|error| StateError::Damaged {
                path: path.clone(),
                problem: error.to_string(),
            })?,
            Err(cause) if cause.kind() == io::ErrorKind::NotFound => 0,
            Err(cause) => return Err(StateError::Io { what: "read", path, cause }),
        };
        let next = starts.saturating_add(1);
        self.write("session", next.to_string().as_bytes())?;
        Ok(SessionId(u64::from(next) * SESSIONS_PER_START))
    }

    pub(super) fn save_map(
        &self,
        generation: Generation,
        known: &CachedMap,
    ) -> Result<(), StateError> {
        let map = KeptMap {
            version: VERSION,
            generation: generation.0,
            configs: known.configs.iter().map(|config| to_hex(&encode(config))).collect(),
            addresses: known.addresses.iter().map(|(node, at)| (node.0, *at)).collect(),
            token: to_hex(&known.token),
            members: known.members.clone(),
        };
        self.write("map.json", &to_json(&map))
    }

    /// Returns the saved attachment as a map, and stores its newest token in `kept`. If the cached map is missing,
    /// damaged or of another generation, the map has no configurations, and they must be fetched.
    pub(super) fn load_map(&self, kept: &mut KeptAttachment) -> Result<VolumeMap, StateError> {
        let mut map = kept.map(&self.dir.join("attachment.json"))?;
        match self.read_map(kept.generation) {
            Ok(known) => {
                map.configs = known.configs;
                map.addresses = known.addresses;
                if !known.token.is_empty() {
                    kept.token = known.token;
                }
                map.members = known.members;
            }
            Err(problem) => tracing::info!(%problem, "no cached map"),
        }
        Ok(map)
    }

    fn read_map(&self, generation: u64) -> Result<CachedMap, String> {
        let text = std::fs::read(self.dir.join("map.json")).map_err(|e| e.to_string())?;
        let map: KeptMap = serde_json::from_slice(&text).map_err(|e| e.to_string())?;
        if map.version != VERSION || map.generation != generation {
            return Err("from another version or generation".to_owned());
        }
        let mut configs = Vec::with_capacity(map.configs.len());
        for text in &map.configs {
            let bytes = from_hex(text).ok_or("not hexadecimal")?;
            let config: ChunkConfig = decode(&bytes).map_err(|e| e.to_string())?;
            config.check().map_err(|e| e.to_string())?;
            configs.push(config);
        }
        let addresses = map.addresses.into_iter().map(|(node, at)| (NodeId(node), at)).collect();
        let token = from_hex(&map.token).ok_or("the token is not hexadecimal")?;
        Ok(CachedMap { configs, addresses, token, members: map.members })
    }

    fn write(&self, name: &str, bytes: &[u8]) -> Result<(), StateError> {
        let path = self.dir.join(name);
        let written = ashlar_env::file::replace(&path, bytes);
        written.map_err(|cause| StateError::Io { what: "write", path, cause })
    }

    fn sync_dir(&self) -> Result<(), StateError> {
        let synced = File::open(&self.dir).and_then(|dir| dir.sync_all());
        synced.map_err(|cause| StateError::Io { what: "sync", path: self.dir.clone(), cause })
    }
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

/// Loads a folder's saved attachment without locking it.
pub(super) fn load(dir: &Path) -> Result<Option<SavedAttach>, StateError> {
    let path = dir.join("attachment.json");
    let bytes = match std::fs::read(&path) {
        Ok(bytes) => bytes,
        Err(cause) if cause.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(cause) => return Err(StateError::Io { what: "read", path, cause }),
    };
    let damaged = |error: serde_json::Error| StateError::Damaged {
        path: path.clone(),
        problem: error.to_string(),
    };
    #[derive(Deserialize)]
    struct StateHead {
        version: u32,
    }
    let StateHead { version } = serde_json::from_slice(&bytes).map_err(damaged)?;
    if !(VERSION..=STATE_VERSION_MAX).contains(&version) {
        return Err(StateError::Version { path, found: version });
    }
    serde_json::from_slice(&bytes).map(Some).map_err(damaged)
}

fn to_hex(bytes: &[u8]) -> String {
    use std::fmt::Write;
    bytes.iter().fold(String::with_capacity(bytes.len() * 2), |mut text, byte| {
        // Writing to a String cannot fail.
        if write!(text, "{byte:02x}").is_err() {
            text.clear();
        }
        text
    })
}

fn from_hex(text: &str) -> Option<Vec<u8>> {
    let (pairs, []) = text.as_bytes().as_chunks::<2>() else { return None };
    pairs.iter().map(|pair| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok()).collect()
}

fn to_json<T: Serialize>(value: &T) -> Vec<u8> {
    // Our own types: plain structures, lists, and maps with numbers as keys. They always encode.
    serde_json::to_vec(value).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(generation: u64) -> VolumeMap {
        VolumeMap {
            volume: "vol-a-00000000000000000000000000000007".parse().unwrap(),
            name: "demo".to_owned(),
            geometry: Geometry::new(1 << 20, 65_536).unwrap(),
            policy: WaitPolicy::EioAfter(std::time::Duration::from_secs(7)),
            generation: Generation(generation),
            configs: vec![],
            addresses: BTreeMap::new(),
            members: vec![],
        }
    }

    #[test]
    fn an_attachment_is_found_again_by_id_and_name() {
        let dir = tempfile::tempdir().unwrap();
        let state = StateDir::open(dir.path()).unwrap();
        assert_eq!(state.load().unwrap(), None);
        let mut kept = SavedAttach::new("demo", false);
        kept.attached = Some(KeptAttachment::new(&map(4), b"token"));
        state.save(&kept).unwrap();
        let found = state.load().unwrap().unwrap();
        assert_eq!(found, kept);
        assert!(found.is("demo") && found.is("vol-a-00000000000000000000000000000007"));
        assert!(!found.is("other"));
        assert_eq!(state.load_map(&mut found.attached.unwrap()).unwrap(), map(4));
        // The image left by a format may be large.
        for name in FORMAT_FILES {
            std::fs::write(dir.path().join(name), b"").unwrap();
        }
        state.forget().unwrap();
        assert_eq!(state.load().unwrap(), None);
        let left = std::fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().file_name());
        assert_eq!(left.collect::<Vec<_>>(), ["lock"]);
    }

    #[tokio::test]
    async fn session_numbers_only_go_up_and_a_second_daemon_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let first = StateDir::open(dir.path()).unwrap();
        let before = first.next_sessions().unwrap();
        assert!(matches!(StateDir::open(dir.path()), Err(StateError::Locked(_))));
        drop(first);
        // Child processes forked by other tests share the lock until they exec.
        let after = take_over(dir.path()).await.unwrap().next_sessions().unwrap();
        assert!(after.0 >= before.0 + SESSIONS_PER_START);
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

    #[test]
    fn the_map_is_kept_and_a_map_of_another_generation_is_not_used() {
        let dir = tempfile::tempdir().unwrap();
        let state = StateDir::open(dir.path()).unwrap();
        let address: SocketAddr = "127.1.1.1:70".parse().unwrap();
        let replica = ashlar_types::ReplicaId { node: NodeId(1), ..Default::default() };
        let config = ChunkConfig {
            chunk: ashlar_types::ChunkId {
                volume: map(4).volume,
                index: ashlar_types::ChunkIndex(0),
            },
            blocks: 16,
            epoch: ashlar_types::Epoch(2),
            elected: ashlar_types::Epoch(1),
            generation: Generation(4),
            primary: replica,
            in_sync: vec![replica],
            learners: vec![],
            stale: vec![],
            copies_wanted: 1,
            copies_min: 1,
        };
        let addresses = [(NodeId(1), address)].into();
        let token = b"newer".to_vec();
        let known = CachedMap {
            configs: vec![config],
            addresses,
            token,
            members: vec!["127.0.0.9:7".into()],
        };
        state.save_map(Generation(4), &known).unwrap();
        let kept = |generation| KeptAttachment::new(&map(generation), b"first");
        let (mut ours, mut later) = (kept(4), kept(5));
        let found = state.load_map(&mut ours).unwrap();
        assert_eq!((found.addresses, found.configs), (known.addresses, known.configs));
        assert_eq!(found.members, known.members);
        assert_eq!(ours.token(), b"newer");
        assert!(state.load_map(&mut later).unwrap().addresses.is_empty());
        assert_eq!(later.token(), b"first");
        std::fs::write(dir.path().join("map.json"), b"{").unwrap();
        assert!(state.load_map(&mut ours).unwrap().addresses.is_empty());
    }

    #[test]
    fn a_volume_that_has_grown_is_resumed_with_its_size() {
        let dir = tempfile::tempdir().unwrap();
        let state = StateDir::open(dir.path()).unwrap();
        state.save_size(7).unwrap();
        assert_eq!(state.load().unwrap(), None, "nothing is attached");
        let mut kept = SavedAttach::new("demo", false);
        kept.attached = Some(KeptAttachment::new(&map(4), b"first"));
        state.save(&kept).unwrap();
        let grown = 2 * map(4).geometry.size_bytes();
        state.save_size(grown).unwrap();
        let mut attached = state.load().unwrap().unwrap().attached.unwrap();
        assert_eq!(state.load_map(&mut attached).unwrap().geometry.size_bytes(), grown);
    }

    #[test]
    fn damaged_and_foreign_files_are_refused_by_name() {
        let dir = tempfile::tempdir().unwrap();
        let state = StateDir::open(dir.path()).unwrap();
        let path = dir.path().join("attachment.json");
        std::fs::write(&path, b"{\"version\":1}").unwrap();
        assert!(matches!(state.load(), Err(StateError::Damaged { .. })));
        std::fs::write(&path, b"{\"version\":4}").unwrap();
        assert!(matches!(state.load(), Err(StateError::Version { found: 4, .. })));
        std::fs::write(dir.path().join("session"), b"x").unwrap();
        assert!(matches!(state.next_sessions(), Err(StateError::Damaged { .. })));
    }
}

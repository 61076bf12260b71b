//! Opens the stores of a node: each folder is one disk.
//!
//! The node refuses to start with a store of another node or zone, with one that another process has open, and with two
//! folders that have the same store id (a cloned disk). It skips a store that is unreadable, hung, revoked, not
//! mounted or from another installation, and reports it as failed. It needs at least one store to start.
//!
//! The process has one start number. It is higher than any that its stores have seen, and durable in each of them
//! before the node sends anything, because terms, leases and fills are distinguished by it. If no remaining disk
//! records an earlier number, it is derived from the wall clock: peers may remember the previous process and must not
//! confuse the two.

use crate::config::NodeSettings;
use crate::failed_stores::FailedStores;
use crate::hint;
use crate::identity::{self, ZoneIdentity};
use crate::revoked;
use crate::server::{DuplicateStore, NodeError};
use crate::store::{Events, OpenError, OpenedStore, Owner, Store, StoreOptions};
use crate::store_events::StoreEvents;
use ashlar_env::clock::{Clock, SystemClock};
use ashlar_env::disk::DiskError;
use ashlar_env::mounts;
use ashlar_env::rng::SecureRng;
use ashlar_env::task::spawn_thread;
use ashlar_proto::v1::StoreFault;
use ashlar_types::StartNumber;
use ashlar_types::level::Feature;
use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, AtFlags};
use nix::unistd::{AccessFlags, faccessat};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::time::Duration;

/// Name of the file in the node's folder that holds the last start number.
const LAST: &str = "start.toml";
/// Name of the file in the node's folder that holds a [`KnownStore`] for each folder.
const KNOWN: &str = "stores.toml";
/// How long one of several stores may take to open. A disk at 20 MB/s reads the largest journal in less.
const OPEN_WITHIN: Duration = Duration::from_secs(60);

#[derive(Debug, Serialize, Deserialize)]
struct LastStart {
    start: u64,
}

/// What was last opened in a folder.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct KnownStore {
    id: String,
    mount_point: Option<PathBuf>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct KnownStores {
    node: Option<u32>,
    folders: BTreeMap<String, KnownStore>,
}

/// Opens the stores of one node.
#[derive(Clone, Debug)]
pub(crate) struct StoreOpener {
    pub(crate) config: NodeSettings,
    pub(crate) events: Arc<StoreEvents>,
    pub(crate) zone: Arc<ZoneIdentity>,
    pub(crate) failed: Arc<FailedStores>,
}

impl StoreOpener {
    /// Opens all stores; returns each with its index.
    pub(crate) fn open_all(&self) -> Result<Vec<(usize, OpenedStore)>, NodeError> {
        let data_dir = &self.config.data_dir;
        // Stores that are missing now may have seen later start numbers than those that are present.
        let last: Option<LastStart> = hint::load(data_dir, LAST);
        let mut floor = StartNumber(last.map_or_else(seconds_since_1970, |last| last.start));
        let mut known: KnownStores = hint::load(data_dir, KNOWN).unwrap_or_default();
        let node = self.config.node.0;
        if let Some(previous) = known.node.replace(node).filter(|previous| *previous != node) {
            tracing::warn!(
                previous,
                "another node has used this `data_dir`; nodes must not share one"
            );
        }
        loop {
            let opened = self.open_each(floor, &mut known)?;
            let starts = || opened.iter().map(|(_, opened)| opened.start);
            let highest = starts().max().unwrap_or_default();
            if starts().all(|start| start == highest) {
                std::fs::create_dir_all(data_dir)?;
                let saved = hint::save(data_dir, LAST, LastStart { start: highest.0 });
                if let Err(error) = saved.and_then(|()| hint::save(data_dir, KNOWN, known)) {
                    tracing::warn!(%error, "cannot save the start number and the list of stores");
                }
                return Ok(opened);
            }
            // One of the stores was missing before, or is new. Open all of them again above the highest
            // number.
            floor = highest;
        }
    }

    fn open_each(
        &self,
        floor: StartNumber,
        known: &mut KnownStores,
    ) -> Result<Vec<(usize, OpenedStore)>, NodeError> {
        let mut all: Vec<(usize, OpenedStore)> = Vec::new();
        let mut last_error = None;
        let folders = self.config.stores.iter().enumerate();
        for (number, folder) in folders.filter(|(number, _)| !self.failed.contains(*number)) {
            // Without a trailing slash or the like.
            let key = shown(&folder.components().collect::<PathBuf>());
            let before = known.folders.get(&key).cloned();
            let id = before.as_ref().and_then(|before| before.id.parse().ok());
            match self.open_in_time(number, folder, before, floor) {
                Ok((opened, found)) => {
                    if let Some((other, _)) = all.iter().find(|(_, known)| known.id == opened.id) {
                        let other = self.config.stores.get(*other).map(|path| shown(path));
                        let (store, one) = (opened.id, other.unwrap_or_default());
                        let duplicate = DuplicateStore { store, one, other: shown(folder) };
                        return Err(NodeError::SameStore(Box::new(duplicate)));
                    }
                    known.folders.insert(key, found);
                    all.push((number, opened));
                }
                Err(error) => {
                    let Some(cause) = cause_of_skipping(&error) else {
                        // The node ends, and tells the zone why if this was its only store.
                        if let NodeError::Store {
                            cause: cause @ OpenError::Foreign { .. }, ..
                        } = &error
                        {
                            self.failed.add(
                                number,
                                id,
                                StoreFault::Foreign,
                                &format!(
                                    "{cause}; if drives have changed places, mount them by UUID"
                                ),
                            );
                        }
                        return Err(error);
                    };
                    self.failed.add(number, id, fault_of(&error), &cause);
                    last_error = Some(error);
                }
            }
        }
        last_error.filter(|_| all.is_empty()).map_or(Ok(all), Err)
    }

    /// Opens a store on another thread, so that a hung disk does not keep the others from serving.
    fn open_in_time(
        &self,
        number: usize,
        folder: &Path,
        before: Option<KnownStore>,
        floor: StartNumber,
    ) -> Result<(OpenedStore, KnownStore), NodeError> {
        if self.config.stores.len() == 1 {
            return self.open_checked(number, folder, before, floor);
        }
        let ((done, outcome), opener, path) =
            (mpsc::sync_channel(1), self.clone(), folder.to_owned());
        spawn_thread("store-open", move || {
            drop(done.send(opener.open_checked(number, &path, before, floor)))
        })?;
        outcome.recv_timeout(OPEN_WITHIN).unwrap_or_else(|_| {
            let why = format!(
                "the disk hangs: the store did not open within {} s",
                OPEN_WITHIN.as_secs()
            );
            Err(NodeError::Unusable { folder: shown(folder), why, fault: StoreFault::Broken })
        })
    }

    fn open_checked(
        &self,
        number: usize,
        folder: &Path,
        before: Option<KnownStore>,
        floor: StartNumber,
    ) -> Result<(OpenedStore, KnownStore), NodeError> {
        let unusable = |fault, why| NodeError::Unusable { folder: shown(folder), why, fault };
        if let Some(why) = mounts::why_no_folder(folder) {
            return Err(unusable(StoreFault::Unspecified, why));
        }
        // A file system that has shut down fails even this, and the checks below would take the folder for absent.
        if let Some(error) =
            folder.metadata().err().filter(|it| it.raw_os_error() == Some(libc::EIO))
        {
            return Err(unusable(StoreFault::Broken, error.to_string()));
        }
        if revoked::is_marked_revoked(folder) {
            return Err(NodeError::Revoked { folder: shown(folder) });
        }
        if let Some(theirs) = identity::marker_in(folder) {
            self.zone.join(theirs).map_err(|ours| {
                unusable(StoreFault::Foreign, format!(
                    "it belongs to installation {theirs}, this node to {ours}; put the right disk back, or empty the \
                     folder"
                ))
            })?;
        }
        let remembered = before.as_ref().and_then(|before| before.mount_point.as_deref());
        let missing = mounts::missing_mount(folder, remembered);
        let unmounted = |point: &Path| {
            unusable(
                StoreFault::Unmounted,
                format!(
                    "{} is not mounted; mount the disk or an empty replacement there, or remove that mount point from \
                 /etc/fstab and {}",
                    point.display(),
                    self.config.data_dir.join(KNOWN).display()
                ),
            )
        };
        if let Some(point) = missing.as_ref().filter(|_| !folder.join("super").exists()) {
            return Err(unmounted(point));
        }
        if let Some(closed) = closed_folder(folder) {
            let place = closed.display();
            return Err(match closed == folder {
                true => unusable(
                    StoreFault::NoAccess,
                    format!(
                        "the node's user may not write to {place}; with the package, run `chown ashlar-node: {place}`"
                    ),
                ),
                // `health` names the command for an installed host, so this must not name another one.
                false => unusable(
                    StoreFault::Blank,
                    format!(
                        "{place} has no store, and the node's user (`ashlar-node` with the package) may not create one there"
                    ),
                ),
            });
        }
        let opened = self.open(number, folder, floor).map_err(|cause| match mounts::oversized_sectors(folder) {
            Some(bytes) => unusable(StoreFault::Unspecified, format!("{cause}; its disk has sectors of {bytes} bytes, and a store needs at most 4096")),
            None => NodeError::Store { folder: shown(folder), cause },
        })?;
        let id = opened.id.to_string();
        // The same store was moved off its disk. Another one is what an earlier release left below the mount point.
        match missing.filter(|_| before.is_some_and(|before| before.id != id)) {
            Some(point) => Err(unmounted(&point)),
            None => Ok((opened, KnownStore { id, mount_point: mounts::mount_point_of(folder) })),
        }
    }

    fn open(
        &self,
        number: usize,
        folder: &Path,
        floor: StartNumber,
    ) -> Result<OpenedStore, OpenError> {
        let config = &self.config;
        let options = StoreOptions {
            journal_bytes: config.journal_bytes,
            checkpoint_bytes: config.checkpoint_bytes,
            capacity_bytes: match config.capacity_bytes {
                0 => capacity_by_file_system(folder, config.journal_bytes),
                configured => configured,
            },
            engine: config.io_engine,
            disk_timeout: config.disk_timeout,
            start_above: floor,
            allows_table: self.zone.level().allows(Feature::ChecksumTable),
            checksum_cache_bytes: config.checksum_cache_bytes,
        };
        let owner = Owner { zone: config.zone, node: config.node };
        let store_events = Arc::clone(&self.events);
        let events: Events = Arc::new(move |event| store_events.put(number, event));
        Store::open_folder(folder, options, owner, &mut SecureRng, events)
    }
}

/// The folder whose permissions keep this process from using or creating `folder`.
fn closed_folder(folder: &Path) -> Option<&Path> {
    let there = folder.ancestors().find(|above| above.exists())?;
    let tried =
        faccessat(AT_FDCWD, there, AccessFlags::W_OK | AccessFlags::X_OK, AtFlags::AT_EACCESS);
    (tried == Err(Errno::EACCES)).then_some(there)
}

/// 90 % of what a store has taken and could still take, without its journal. Opening it reports a folder that fails.
fn capacity_by_file_system(folder: &Path, journal_bytes: u64) -> u64 {
    let space = folder
        .ancestors()
        .chain([Path::new(".")])
        .find_map(|folder| nix::sys::statvfs::statvfs(folder).ok());
    let free = space.map_or(0, |space| space.blocks_available() * space.fragment_size());
    let files = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let taken: u64 = files
        .filter_map(|file| {
            Some(std::os::unix::fs::MetadataExt::blocks(&file.metadata().ok()?) * 512)
        })
        .sum();
    ((free + taken).saturating_sub(journal_bytes) / 10 * 9).max(crate::config::CAPACITY_BYTES_MIN)
        >> 20
        << 20
}

fn seconds_since_1970() -> u64 {
    SystemClock.wall_millis() / 1_000
}

/// Why the node starts without this store. `None` if it must not start at all.
fn cause_of_skipping(error: &NodeError) -> Option<String> {
    match error {
        NodeError::Revoked { .. } => Some("its zone has revoked it; empty the folder".to_owned()),
        NodeError::Unusable { why, .. } => Some(why.clone()),
        NodeError::Store {
            cause:
                OpenError::Disk(
                    cause @ (DiskError::Io { .. }
                    | DiskError::NoSpace { .. }
                    | DiskError::PastEnd { .. }
                    | DiskError::WritesPending { .. }),
                ),
            ..
        } if !cause.is_shortage() || matches!(cause, DiskError::NoSpace { .. }) => {
            Some(cause.to_string())
        }
        _ => None,
    }
}

fn fault_of(error: &NodeError) -> StoreFault {
    let is = |errno: &i32, codes: &[Errno]| codes.contains(&Errno::from_raw(*errno));
    match error {
        NodeError::Unusable { fault, .. } => *fault,
        NodeError::Store { cause: OpenError::Disk(DiskError::Io { errno, .. }), .. } => match errno
        {
            _ if is(errno, &[Errno::EACCES]) => StoreFault::NoAccess,
            _ if is(
                errno,
                &[Errno::EIO, Errno::EROFS, Errno::EUCLEAN, Errno::ENXIO, Errno::ENODEV],
            ) =>
            {
                StoreFault::Broken
            }
            _ => StoreFault::Unspecified,
        },
        _ => StoreFault::Unspecified,
    }
}

/// The id of the store that a node last opened in a folder, and the mount point that it was on. It touches no drive.
#[must_use]
pub fn last_store_in(config: &NodeSettings, folder: &Path) -> Option<(String, Option<PathBuf>)> {
    let mut known: KnownStores = hint::load(&config.data_dir, KNOWN)?;
    let store = known.folders.remove(&shown(&folder.components().collect::<PathBuf>()))?;
    Some((store.id, store.mount_point))
}

fn shown(folder: &Path) -> String {
    folder.display().to_string()
}

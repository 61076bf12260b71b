//! Opens the stores of a node: each folder is one disk.
//!
//! The node refuses to start with a store of another node or zone, with one that another process has open, and with two
//! folders that have the same store id (a cloned disk). It skips a store that is unreadable or revoked, and logs that
//! the replicas there are gone. It needs at least one store to start.
//!
//! The process has one start number. It is higher than any that its stores have seen, and durable in each of them
//! before the node sends anything, because terms, leases and fills are distinguished by it. If no remaining disk
//! records an earlier number, it is derived from the wall clock: peers may remember the previous process and must not
//! confuse the two.

use crate::config::NodeSettings;
use crate::hint;
use crate::revoked;
use crate::server::{DuplicateStore, NodeError};
use crate::store::{Events, OpenError, OpenedStore, Owner, Store, StoreOptions};
use crate::store_events::StoreEvents;
use ashlar_env::clock::{Clock, SystemClock};
use ashlar_env::disk::DiskError;
use ashlar_env::rng::SeededRng;
use ashlar_types::StartNumber;
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::sync::Arc;

/// Name of the file in the node's folder that holds the last start number.
const LAST: &str = "start.toml";

#[derive(Debug, Serialize, Deserialize)]
struct LastStart {
    start: u64,
}

/// Opens all stores; returns each with its index.
pub(crate) fn open_all(
    config: &NodeSettings,
    store_events: &Arc<StoreEvents>,
) -> Result<Vec<(usize, OpenedStore)>, NodeError> {
    std::fs::create_dir_all(&config.data_dir)?;
    // Stores that are missing now may have seen later start numbers than those that are present.
    let last: Option<LastStart> = hint::load(&config.data_dir, LAST);
    let mut floor = StartNumber(last.map_or_else(seconds_since_1970, |last| last.start));
    loop {
        let opened = open_each(config, store_events, floor)?;
        let starts = || opened.iter().map(|(_, opened)| opened.start);
        let highest = starts().max().unwrap_or_default();
        if starts().all(|start| start == highest) {
            if let Err(error) = hint::save(&config.data_dir, LAST, LastStart { start: highest.0 }) {
                tracing::warn!(%error, "cannot save the start number");
            }
            return Ok(opened);
        }
        // One of the stores was missing before, or is new. Open all of them again above the highest
        // number.
        floor = highest;
    }
}

fn seconds_since_1970() -> u64 {
    SystemClock.wall_millis() / 1_000
}

fn open_each(
    config: &NodeSettings,
    store_events: &Arc<StoreEvents>,
    floor: StartNumber,
) -> Result<Vec<(usize, OpenedStore)>, NodeError> {
    let mut all: Vec<(usize, OpenedStore)> = Vec::new();
    let mut failed = None;
    for (number, folder) in config.stores.iter().enumerate() {
        let opened = if revoked::is_marked_revoked(folder) {
            Err(NodeError::Revoked { folder: shown(folder) })
        } else {
            open(config, folder, (number, store_events), floor)
                .map_err(|cause| NodeError::Store { folder: shown(folder), cause })
        };
        let error = match opened {
            Ok(opened) => {
                if let Some((other, _)) = all.iter().find(|(_, known)| known.id == opened.id) {
                    let other = config.stores.get(*other).map(|path| shown(path));
                    let (store, one) = (opened.id, other.unwrap_or_default());
                    let duplicate = DuplicateStore { store, one, other: shown(folder) };
                    return Err(NodeError::SameStore(Box::new(duplicate)));
                }
                all.push((number, opened));
                continue;
            }
            Err(error) => error,
        };
        if !is_store_skipped(&error) || config.stores.len() == 1 {
            return Err(error);
        }
        tracing::error!(
            %error,
            "cannot open a store; starting without it, its replicas are unavailable"
        );
        failed = Some(error);
    }
    match (all.is_empty(), failed) {
        (true, Some(error)) => Err(error),
        _some => Ok(all),
    }
}

/// Whether the node starts without this store: its disk failed, or it was revoked.
fn is_store_skipped(error: &NodeError) -> bool {
    if let NodeError::Revoked { .. } = error {
        return true;
    }
    let NodeError::Store { cause: OpenError::Disk(cause), .. } = error else { return false };
    matches!(cause, DiskError::Io { .. } | DiskError::NoSpace { .. } | DiskError::PastEnd { .. })
}

fn open(
    config: &NodeSettings,
    folder: &Path,
    (number, store_events): (usize, &Arc<StoreEvents>),
    floor: StartNumber,
) -> Result<OpenedStore, OpenError> {
    let options = StoreOptions {
        journal_bytes: config.journal_bytes,
        checkpoint_bytes: config.checkpoint_bytes,
        capacity_bytes: config.capacity_bytes,
        engine: config.io_engine,
        start_above: floor,
    };
    let owner = Owner { zone: config.zone, node: config.node };
    let store_events = Arc::clone(store_events);
    let events: Events = Arc::new(move |event| store_events.put(number, event));
    Store::open_folder(folder, options, owner, &mut SeededRng::system(), events)
}

fn shown(folder: &Path) -> String {
    folder.display().to_string()
}

//! Keeps the limits of volumes in the node's folder, so that they hold after a start without a control plane.

use crate::hint;
use ashlar_env::task::spawn_thread;
use ashlar_node_core::{DataCore, NodeInput};
use ashlar_types::message::load::IoLimit;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;

const NAME: &str = "limits.toml";

#[derive(Default, Serialize, Deserialize)]
struct SavedLimits {
    /// Requests and bytes per second, by volume id.
    volumes: BTreeMap<String, (u64, u64)>,
}

#[derive(Debug)]
pub(crate) struct LimitsFile {
    folder: PathBuf,
    saved_changes: u64,
    saving: Option<JoinHandle<()>>,
}

impl LimitsFile {
    /// Also returns the input that restores the limits.
    pub(crate) fn load(folder: &Path) -> (Self, NodeInput) {
        let saved: SavedLimits = hint::load(folder, NAME).unwrap_or_default();
        let limits = saved.volumes.into_iter().filter_map(|(id, (iops, bytes_per_second))| {
            Some((id.parse().ok()?, IoLimit { iops, bytes_per_second, ..IoLimit::default() }))
        });
        let file = Self { folder: folder.to_owned(), saved_changes: 0, saving: None };
        (file, NodeInput::VolumeLimits(limits.collect()))
    }

    /// Saves the limits if they have changed, without waiting for the disk.
    pub(crate) fn on_tick(&mut self, core: &DataCore) {
        let (changes, limits) = core.volume_limits();
        if changes == self.saved_changes
            || self.saving.as_ref().is_some_and(|thread| !thread.is_finished())
        {
            return;
        }
        let (folder, limits) = (self.folder.clone(), limits.clone());
        let save = move || {
            let volumes = limits
                .iter()
                .map(|(id, limit)| (id.to_string(), (limit.iops, limit.bytes_per_second)));
            if let Err(error) =
                hint::save(&folder, NAME, SavedLimits { volumes: volumes.collect() })
            {
                tracing::warn!(%error, "cannot save the limits of volumes");
            }
        };
        if let Ok(thread) = spawn_thread("save-limits", save) {
            (self.saving, self.saved_changes) = (Some(thread), changes);
        }
    }
}

//! Keeps resume points (docs/internals/decisions/0027) in the node's folder while the feature level keeps them out of
//! the journal.
//!
//! Without them, a restored node that restarts would overwrite the newer replicas. Earlier releases ignore the file.

use crate::hint;
use ashlar_env::task::spawn_thread;
use ashlar_node_core::durable::DurableState;
use ashlar_node_core::record::Record;
use ashlar_node_core::{DataCore, ResumePoint};
use ashlar_types::{ChunkId, ReplicaId, Time, codec};
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;
use std::time::Duration;

const NAME: &str = "resumed.toml";
/// Each look passes over all replicas.
const LOOK_EVERY: Duration = Duration::from_millis(500);

type KeptPoints = Vec<((ChunkId, ReplicaId), ResumePoint)>;

#[derive(Serialize, Deserialize)]
struct SavedPoints {
    /// Encoded, one character per byte.
    points: String,
}

#[derive(Debug)]
pub(crate) struct ResumeFile {
    folder: PathBuf,
    points: KeptPoints,
    looked: Time,
    saving: Option<JoinHandle<()>>,
}

impl ResumeFile {
    pub(crate) fn load(folder: &Path) -> Self {
        let points = hint::load(folder, NAME).and_then(|saved: SavedPoints| {
            let bytes: Vec<u8> = saved.points.chars().flat_map(u8::try_from).collect();
            codec::decode(&bytes).ok()
        });
        Self {
            folder: folder.to_owned(),
            points: points.unwrap_or_default(),
            looked: Time::ZERO,
            saving: None,
        }
    }

    /// Gives the replicas of a store their points back.
    pub(crate) fn restore(&self, state: &mut DurableState) {
        for ((chunk, replica), point) in self.points.iter().copied() {
            if state.get(chunk).is_some_and(|durable| durable.replica == replica) {
                state.apply(&Record::Resume { chunk, point });
            }
        }
    }

    /// Saves the points if they have changed, without waiting for the disk.
    pub(crate) fn on_tick(&mut self, now: Time, core: &mut DataCore) {
        if now.since(self.looked) < LOOK_EVERY
            || self.saving.as_ref().is_some_and(|thread| !thread.is_finished())
        {
            return;
        }
        self.looked = now;
        let points = core.unjournalled_resume_points();
        if points == self.points {
            return;
        }
        let (folder, bytes) = (self.folder.clone(), codec::encode(&points));
        let save = move || {
            let points = bytes.into_iter().map(char::from).collect();
            if let Err(error) = hint::save(&folder, NAME, SavedPoints { points }) {
                tracing::warn!(%error, "cannot save the resume points");
            }
        };
        if let Ok(thread) = spawn_thread("save-resumed", save) {
            (self.saving, self.points) = (Some(thread), points);
        }
    }
}

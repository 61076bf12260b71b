//! Saves the volume's map in the daemon's folder, for a start without a control plane.

use super::served::ServedVolume;
use super::state::StateDir;
use crate::volume::Volume;
use ashlar_env::task::{Task, spawn_named};
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Shortest interval between writes of the cached map.
const MAP_EVERY: Duration = Duration::from_millis(500);

/// The task that saves the map. That task shares the folder's lock.
#[derive(Default)]
pub(super) struct MapSaver {
    stop: CancellationToken,
    keeping: Option<Task<()>>,
}

impl MapSaver {
    /// Saves the map now, and whenever it changes.
    pub(super) fn start(&mut self, served: &ServedVolume, state: &Arc<StateDir>) {
        let Some(mut known) = served.open().map(Volume::cached_map) else { return };
        let (state, generation) = (state.clone(), served.map().generation);
        let stop = self.stop.clone();
        let keep = async move {
            loop {
                let newest = known.borrow_and_update().clone();
                let state = state.clone();
                // Rare, and not on the I/O path.
                let saved =
                    tokio::task::spawn_blocking(move || state.save_map(generation, &newest));
                if let Ok(Err(error)) = saved.await {
                    tracing::warn!(%error, "cannot save the map");
                }
                let next = async {
                    tokio::time::sleep(MAP_EVERY).await;
                    known.changed().await
                };
                tokio::select! {
                    () = stop.cancelled() => return,
                    changed = next => if changed.is_err() { return },
                }
            }
        };
        self.keeping = Some(spawn_named("client-keep-map", keep));
    }

    /// Returns when the task has ended, and no longer holds the folder's lock.
    pub(super) async fn stop(&mut self) {
        self.stop.cancel();
        if let Some(keeping) = self.keeping.take()
            && keeping.await.is_err()
        {
            tracing::debug!("the task that saves the map has failed");
        }
    }
}

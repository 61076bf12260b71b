//! Keeps the descriptors of the node's volumes, for a control plane that has lost its records. The node never reads
//! their content.

use crate::hint;
use ashlar_env::task::spawn_thread;
use ashlar_proto::v1;
use ashlar_types::VolumeId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

const NAME: &str = "descriptors.toml";
const PER_MESSAGE_MAX: usize = 256;
/// While they keep changing, the disk is left to the replicas for this many times as long as a save took.
const REST_PER_SAVE: u32 = 4;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct SavedDescriptors {
    /// The revision and the content in hexadecimal, by volume id.
    volumes: BTreeMap<String, (u64, String)>,
}

#[derive(Debug, Default)]
struct DescriptorTable {
    known: SavedDescriptors,
    is_unsaved: bool,
    is_saving: bool,
}

/// The descriptors in memory and in the node's folder.
#[derive(Clone, Debug)]
pub(crate) struct DescriptorFile {
    folder: PathBuf,
    table: Arc<Mutex<DescriptorTable>>,
}

impl DescriptorFile {
    pub(crate) fn load(folder: &Path) -> Self {
        let known = hint::load(folder, NAME).unwrap_or_default();
        let table = DescriptorTable { known, ..DescriptorTable::default() };
        Self { folder: folder.to_owned(), table: Arc::new(Mutex::new(table)) }
    }

    fn table(&self) -> MutexGuard<'_, DescriptorTable> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Replaces those of these volumes. A later revision alone is not worth a save.
    pub(crate) fn keep(&self, sent: &[v1::KeptDescriptor]) {
        let mut table = self.table();
        for one in sent {
            let content: String = one.content.iter().map(|byte| format!("{byte:02x}")).collect();
            let before =
                table.known.volumes.insert(one.volume.clone(), (one.revision, content.clone()));
            table.is_unsaved |= before.is_none_or(|(_, known)| known != content);
        }
        self.save_soon(&mut table);
    }

    /// Drops those of volumes that have ended.
    pub(crate) fn forget(&self, ended: &[VolumeId]) {
        let mut table = self.table();
        for volume in ended {
            table.is_unsaved |= table.known.volumes.remove(&volume.to_string()).is_some();
        }
        self.save_soon(&mut table);
    }

    /// The messages that return all of them.
    pub(crate) fn messages(&self) -> Vec<v1::NodeUp> {
        let kept = |(volume, (revision, text)): (&String, &(u64, String))| {
            let byte = |at| u8::from_str_radix(text.get(at..at + 2)?, 16).ok();
            let content = (0..text.len()).step_by(2).map(byte).collect::<Option<_>>()?;
            Some(v1::KeptDescriptor { volume: volume.clone(), revision: *revision, content })
        };
        let all: Vec<_> = self.table().known.volumes.iter().filter_map(kept).collect();
        let message = |some: &[v1::KeptDescriptor]| {
            let reports = v1::ReplicaReports { descriptors: some.to_vec(), ..Default::default() };
            v1::NodeUp { message: Some(v1::node_up::Message::Replicas(reports)) }
        };
        all.chunks(PER_MESSAGE_MAX).map(message).collect()
    }

    /// The stream does not wait for the disk: an election may be its next message.
    fn save_soon(&self, table: &mut DescriptorTable) {
        if table.is_unsaved && !table.is_saving {
            let file = self.clone();
            table.is_saving = spawn_thread("save-volumes", move || file.save()).is_ok();
        }
    }

    fn save(&self) {
        loop {
            let known = {
                let mut table = self.table();
                table.is_saving = std::mem::take(&mut table.is_unsaved);
                if !table.is_saving {
                    return;
                }
                table.known.clone()
            };
            let began = Instant::now();
            if let Err(error) = hint::save(&self.folder, NAME, known) {
                tracing::warn!(%error, "cannot save the descriptors of volumes");
                // The next message tries again.
                let mut table = self.table();
                (table.is_unsaved, table.is_saving) = (true, false);
                return;
            }
            std::thread::sleep(began.elapsed() * REST_PER_SAVE);
        }
    }
}

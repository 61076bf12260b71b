//! Gives a volume another name.
//!
//! The name decides the project, and with it the quota, the ceilings, the cell, the master key, the default schedules
//! and who may use the volume. A rename stays inside the project, so none of those changes. Every other record refers
//! to the volume by its id.

use crate::state::apply::{CommandRefusal, CommandResult, refuse_attached};
use crate::state::{Key, VolumeRecord, ZoneState};
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use ashlar_types::VolumeId;
use ashlar_types::project::project_of;
use thiserror::Error;

/// Why a volume cannot get a name, apart from the reasons that other commands share.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum RenameRefusal {
    /// The new name belongs to another project.
    #[error(
        "the volume is in {from}, and the new name would put it in {to}; a rename keeps the project, which is the \
         part of a name before its first dot"
    )]
    OtherProject {
        /// The volume's project, in words.
        from: String,
        /// The project of the new name, in words.
        to: String,
    },
    /// The operation that fills the volume has its name in its subject and its parameters.
    #[error(
        "the volume is being restored from a snapshot; rename it once `ashlar operation list` shows that this has \
         finished"
    )]
    Restoring,
    /// A revert has not finished. The text says so, and what to do.
    #[error("{0}")]
    Reverting(String),
}

fn project_in_words(name: &str) -> String {
    project_of(name).map_or("no project".into(), |project| format!("project {project}"))
}

impl ZoneState {
    /// The volume as it would be under this name.
    ///
    /// # Errors
    /// If the name is taken or of another project, or a client or an operation relies on the present name.
    pub fn renamed(&self, id: VolumeId, name: &str) -> Result<VolumeRecord, CommandRefusal> {
        let volume = self.listed_volume(id).ok_or(CommandRefusal::VolumeNotFound(id))?;
        // After a rescue, the nodes may still report a newer name or an attachment.
        self.check_settled(id)?;
        if volume.name == name {
            return Ok(volume.clone());
        }
        if project_of(&volume.name) != project_of(name) {
            let (from, to) = (project_in_words(&volume.name), project_in_words(name));
            return Err(RenameRefusal::OtherProject { from, to }.into());
        }
        if let Some(by) = self.names.get(name) {
            return Err(CommandRefusal::NameTaken { by: *by });
        }
        if let Some(advice) = self.revert_advice(id) {
            let why = format!("{}; {}", advice.description, advice.next_action);
            return Err(RenameRefusal::Reverting(why).into());
        }
        if self.restoring(id).is_some() {
            return Err(RenameRefusal::Restoring.into());
        }
        // A host finds its attachments by name.
        refuse_attached(volume, false)?;
        if let Some(published) = self.publication(id).filter(|it| !it.client_names.is_empty()) {
            let client_names = published.client_names.join(" and ");
            return Err(CommandRefusal::Published { client_names });
        }
        Ok(VolumeRecord { name: name.into(), ..volume.clone() })
    }

    pub(super) fn rename(
        &mut self,
        id: VolumeId,
        name: &str,
        changed: &mut BTreeSet<Key>,
    ) -> Result<CommandResult, CommandRefusal> {
        let volume = self.renamed(id, name)?;
        if let Some(before) = self.volumes.get(&id).filter(|before| before.name != name) {
            self.names.remove(&before.name);
            self.put_volume(volume.clone());
            changed.insert(Key::Volume(id));
        }
        Ok(CommandResult::Volume { volume })
    }
}

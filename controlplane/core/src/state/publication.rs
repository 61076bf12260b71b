//! The clients that an orchestrator has given a volume to, whether or not they have attached it yet.
//!
//! Fencing does not rest on this record. It keeps a second node from being promised the volume, and lets a node see
//! that its order to attach is out of date. No record means that nothing is known, and refuses nobody.

use crate::state::apply::{CommandRefusal, CommandResult, refuse_attached};
use crate::state::{Key, ZoneState};
use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;
use ashlar_types::{VolumeId, codec};

/// Its id is the volume's.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct PublicationRecord {
    /// At most two.
    #[prost(string, repeated, tag = "1")]
    pub client_names: Vec<String>,
}

/// Adds or removes a client.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct PublicationChange {
    /// With `withdraw`, empty means all.
    #[prost(string, tag = "1")]
    pub client_name: String,
    /// Removes it.
    #[prost(bool, tag = "2")]
    pub withdraw: bool,
    /// A second client is allowed, as the target of a live migration.
    #[prost(bool, tag = "3")]
    pub migratable: bool,
}

impl ZoneState {
    /// Whom a volume is published to, if that is known.
    #[must_use]
    pub fn publication(&self, volume: VolumeId) -> Option<&PublicationRecord> {
        Some(&self.records.publications).filter(|all| !all.is_empty())?.get(&codec::encode(&volume))
    }

    /// The record after a change.
    ///
    /// # Errors
    /// Other clients have the volume, or were given it.
    pub fn check_publication(
        &self,
        id: VolumeId,
        PublicationChange { client_name, withdraw, migratable }: &PublicationChange,
    ) -> Result<Option<PublicationRecord>, CommandRefusal> {
        let volume = self.volume(id).ok_or(CommandRefusal::VolumeNotFound(id))?;
        let known = self.publication(id);
        let mut client_names = known.cloned().unwrap_or_default().client_names;
        client_names.retain(|name| name != client_name && !client_name.is_empty());
        if *withdraw {
            return Ok(known.map(|_| PublicationRecord { client_names }));
        }
        match volume.attachment.as_ref().filter(|holder| holder.client_name != *client_name) {
            None => {}
            // A record of the target alone would disown the source.
            Some(_) if *migratable && known.is_none() => return Ok(None),
            Some(source) if *migratable && client_names.contains(&source.client_name) => {}
            Some(_) => refuse_attached(volume, false)?,
        }
        if client_names.len() > usize::from(*migratable) {
            return Err(CommandRefusal::Published { client_names: client_names.join(" and ") });
        }
        client_names.push(client_name.clone());
        Ok(Some(PublicationRecord { client_names }))
    }

    pub(super) fn publish(
        &mut self,
        id: VolumeId,
        change: &PublicationChange,
        changed: &mut BTreeSet<Key>,
    ) -> Result<CommandResult, CommandRefusal> {
        if let Some(record) = self.check_publication(id, change)? {
            self.put_record(&codec::encode(&id), record, changed);
            // For lists and watchers.
            changed.insert(Key::Volume(id));
        }
        Ok(CommandResult::Done {})
    }

    pub(super) fn forget_publication(&mut self, id: VolumeId, changed: &mut BTreeSet<Key>) {
        self.remove_record::<PublicationRecord>(&codec::encode(&id), changed);
    }
}

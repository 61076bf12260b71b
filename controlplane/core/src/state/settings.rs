//! What operators set for a zone: whom it trusts, where members are, and which nodes are in maintenance.

use crate::state::apply::CommandResult;
use crate::state::chunk::is_urgent;
use crate::state::config::ConfigRecord;
use crate::state::projects::{ProjectChange, SurvivalRecord, UsageRecord};
use crate::state::records::TaggedRecord;
use crate::state::{Key, ZoneState};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use ashlar_types::{ChunkConfig, NodeId};

/// Its id is its name. It is never removed, because the certificates that it ends may live for years.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct RevocationRecord {
    /// Of a certificate, or the beginning of several.
    #[prost(string, tag = "1")]
    pub name: String,
    /// By the leader's wall clock, as in certificates.
    #[prost(uint64, tag = "2")]
    pub at_millis: u64,
}

/// A zone has one, with an empty id, once it has begun to move to TLS.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct PlainRecord {
    /// Whether connections without TLS are still accepted.
    #[prost(bool, tag = "1")]
    pub is_allowed: bool,
}

/// Another zone of the region. Its id is its name.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct OtherZoneRecord {
    /// Its name.
    #[prost(string, tag = "1")]
    pub zone: String,
    /// In a command, none removes the record.
    #[prost(string, repeated, tag = "2")]
    pub members: Vec<String>,
    /// From feature level 4: it is kept without members, so that members' files no longer count.
    #[prost(bool, tag = "3")]
    pub is_removed: bool,
}

/// Its id is its node's number, little-endian. It holds until the leader removes it.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct MaintenanceRecord {
    /// The node.
    #[prost(uint32, tag = "1")]
    pub node: u32,
    /// By the zone's clock. In a command, 0 removes the record.
    #[prost(uint64, tag = "2")]
    pub expires_millis: u64,
    /// The operator's words.
    #[prost(string, tag = "3")]
    pub reason: String,
}

/// Sets what it has, and leaves the rest.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct SettingChange {
    /// A later time replaces an earlier one.
    #[prost(message, optional, tag = "1")]
    pub revoke: Option<RevocationRecord>,
    /// See there.
    #[prost(message, optional, tag = "2")]
    pub plain: Option<PlainRecord>,
    /// See there.
    #[prost(message, optional, tag = "3")]
    pub other_zone: Option<OtherZoneRecord>,
    /// See there.
    #[prost(message, optional, tag = "4")]
    pub maintenance: Option<MaintenanceRecord>,
    /// The address of every member.
    #[prost(btree_map = "uint64, string", tag = "5")]
    pub addresses: BTreeMap<u64, String>,
    /// See there.
    #[prost(message, optional, tag = "6")]
    pub project: Option<ProjectChange>,
    /// Peaks that have risen.
    #[prost(message, repeated, tag = "7")]
    pub usage: Vec<UsageRecord>,
    /// See there.
    #[prost(message, optional, tag = "8")]
    pub survival: Option<SurvivalRecord>,
    /// Ends the hold after a rescue.
    #[prost(bool, tag = "9")]
    pub resume: bool,
}

impl SettingChange {
    /// Whether a gateway needs to know of a change of this entry.
    #[must_use]
    pub const fn is_for_gateways(key: &Key) -> bool {
        matches!(
            key,
            Key::Record(
                OtherZoneRecord::KIND
                    | SurvivalRecord::KIND
                    | ConfigRecord::KIND
                    | super::drill::FaultRecord::KIND,
                _
            )
        )
    }
}

impl ZoneState {
    /// Ordered by name.
    pub fn revocations(&self) -> impl ExactSizeIterator<Item = &RevocationRecord> {
        self.records.revocations.values()
    }

    /// Whether connections without TLS are accepted, if the zone has decided that.
    #[must_use]
    pub fn allows_plain(&self) -> Option<bool> {
        self.records.plain.values().next().map(|record| record.is_allowed)
    }

    /// The zones that were registered here.
    pub fn other_zones(&self) -> impl ExactSizeIterator<Item = &OtherZoneRecord> {
        self.records.other_zones.values()
    }

    /// All nodes in maintenance.
    pub fn maintenances(&self) -> impl Iterator<Item = &MaintenanceRecord> {
        self.records.maintenances.values()
    }

    /// The maintenance of a node.
    #[must_use]
    pub fn maintenance(&self, node: NodeId) -> Option<&MaintenanceRecord> {
        self.records.maintenances.get(node.0.to_le_bytes().as_slice())
    }

    /// Whether a chunk can wait, and lacks only replicas on nodes in maintenance.
    pub(crate) fn awaits_maintenance(&self, config: &ChunkConfig) -> bool {
        let stale = config.stale.iter().map(|(replica, _)| *replica);
        let expected = stale
            .filter(|replica| {
                self.maintenance(replica.node).is_some() && !self.is_store_gone(*replica)
            })
            .count();
        expected > 0
            && !is_urgent(config)
            && config.in_sync.len() + config.learners.len() + expected
                >= usize::from(config.copies_wanted)
    }

    pub(super) fn configure(
        &mut self,
        change: &SettingChange,
        changed: &mut BTreeSet<Key>,
    ) -> CommandResult {
        let SettingChange {
            revoke,
            plain,
            other_zone,
            maintenance,
            addresses,
            project,
            usage,
            survival,
            resume,
        } = change.clone();
        if resume {
            self.end_hold(changed);
        }
        project.iter().for_each(|project| self.change_project(project, changed));
        usage.into_iter().for_each(|usage| self.record_usage(usage, changed));
        survival.into_iter().for_each(|loss| self.put_record(&[], loss, changed));
        revoke.into_iter().for_each(|one| self.revoke_name(one, changed));
        plain.into_iter().for_each(|plain| self.put_record(&[], plain, changed));
        other_zone
            .iter()
            .filter(|it| it.is_removed)
            .for_each(|it| self.forget_cell(&it.zone, changed));
        match other_zone {
            Some(other) if other.members.is_empty() && !other.is_removed => {
                self.remove_record::<OtherZoneRecord>(other.zone.as_bytes(), changed)
            }
            Some(other) => self.put_record(other.zone.clone().as_bytes(), other, changed),
            None => {}
        }
        match maintenance {
            Some(one) if one.expires_millis == 0 => {
                self.remove_record::<MaintenanceRecord>(&one.node.to_le_bytes(), changed)
            }
            Some(one) => self.put_record(&one.node.to_le_bytes(), one, changed),
            None => {}
        }
        self.move_members(&addresses.into_iter().collect::<Vec<_>>(), changed);
        CommandResult::Done {}
    }
}

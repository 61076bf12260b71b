//! The configuration files of the members, and the zone's settings that override their options.

use crate::zone::Zone;
use ashlar_controlplane_core::state::config::ConfigMap;
use ashlar_types::ZoneId;
use std::collections::{BTreeMap, BTreeSet};

pub(crate) const HEADROOM: &str = "placement.headroom_percent";
pub(crate) const PEERS: &str = "placement.peers_per_node_max";

/// Says what is wrong with a value.
pub type ValueCheck = fn(&str) -> Result<(), String>;

/// What a member's process knows of the settings.
#[derive(Clone, Debug, Default)]
pub struct ProcessConfig {
    /// The zone's settings that its file has.
    pub file: ConfigMap,
    /// The zones that its file names.
    pub zones: BTreeSet<ZoneId>,
    /// Checks the location of a repository as a worker will.
    pub check_location: Option<ValueCheck>,
    /// Checks the address of a listener as the process will.
    pub check_listener: Option<ValueCheck>,
    /// It runs in a storage pod of the Helm chart, and so do all members and nodes of its zone.
    pub is_in_pod: bool,
}

/// What a member knows of the settings beyond the committed state.
#[derive(Debug, Default)]
pub(crate) struct LocalConfig {
    pub(super) own: ProcessConfig,
    /// The files of other members.
    peers: BTreeMap<u64, ConfigMap>,
    /// The headroom and the peers of the options, while the zone has settings.
    placement: Option<(u8, usize)>,
}

impl Zone {
    /// Tells it what its process was started with.
    pub(crate) fn set_process_config(&mut self, config: ProcessConfig) {
        self.config.own = config;
    }

    /// Puts the zone's settings for placement in force.
    pub(super) fn follow_config(&mut self) {
        let (values, options) = (self.state.zone_config(), &mut self.options);
        let own =
            self.config.placement.unwrap_or((options.headroom_percent, options.peers_per_node_max));
        options.headroom_percent =
            values.get(HEADROOM).and_then(|text| text.parse().ok()).unwrap_or(own.0);
        options.peers_per_node_max =
            values.get(PEERS).and_then(|text| text.parse().ok()).unwrap_or(own.1);
        self.config.placement = (!values.is_empty()).then_some(own);
    }

    pub(crate) fn file_of(&self, member: &u64) -> Option<&ConfigMap> {
        if *member == self.member_id() {
            Some(&self.config.own.file)
        } else {
            self.config.peers.get(member)
        }
    }

    /// What this member's process was started with.
    pub(crate) const fn process_config(&self) -> &ProcessConfig {
        &self.config.own
    }

    pub(crate) fn on_peer_config(&mut self, peer: u64, file: ConfigMap) {
        self.config.peers.insert(peer, file);
    }
}

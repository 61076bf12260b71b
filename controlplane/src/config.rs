//! A member's TOML configuration, and its validation at startup.

use crate::member::{
    MemberOptions, PEERS_CONFIGURED_MAX, TICK_MILLIS, ZONE_MEMBERS_MAX, ZONES_MAX,
};
use ashlar_controlplane_core::place::headroom::{HEADROOM_PERCENT, HEADROOM_PERCENT_MAX};
use ashlar_controlplane_core::state::config::ConfigMap;
use ashlar_controlplane_core::state::sharing::{PEERS_PER_NODE_MAX, PEERS_PER_NODE_MIN};
use ashlar_env::address::{is_host_and_port, is_private, resolve};
use ashlar_types::setting::wrong_keys;
use ashlar_types::{IdError, ZoneId};
use ashlar_zone_raft::{RaftOptions, StartMode};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::net::{AddrParseError, IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use thiserror::Error;

mod settings;

pub use settings::SETTINGS;

/// The default of `http_listen`.
const HTTP_LISTEN: &str = "127.0.0.1:7180";

/// A member's configuration.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MemberSettings {
    /// Name of the zone: 1 to 8 characters of a-z and 0-9.
    pub zone: String,
    /// Number of this member, from 1.
    pub member: u64,
    /// Data directory, exclusive to this member.
    pub data_dir: PathBuf,
    /// `ip:port` that its services listen on.
    pub listen: String,
    /// Number and `ip:port` of each initial member of the zone, including this one: one, three or five. After a
    /// membership change, the committed state takes precedence. Absent with `join`.
    #[serde(default)]
    pub peers: BTreeMap<String, String>,
    /// `ip:port` of existing members of the zone that this member joins, under the number assigned by `ashlar
    /// controlplane add`. Replaces `peers`.
    #[serde(default)]
    pub join: Vec<String>,
    /// The zone is new, so an empty data directory is expected. Without this, a member with an empty directory refuses
    /// to start: it may have voted before, and must not vote again.
    #[serde(default)]
    pub bootstrap: bool,
    /// Listen on any address, not only on loopback and private ones, as a file with
    /// `tls_dir` does too.
    #[serde(default)]
    pub insecure: bool,
    /// For test zones: allows chunks below 64 MiB, down to 64 KiB. Each chunk costs memory and elections, so production
    /// zones do not use chunks that small. Must be the same on all members.
    #[serde(default)]
    pub small_chunks: bool,
    /// The zones of the region, each with the `ip:port` of some members, for forwarding calls. May include this zone,
    /// so that all zones can share the table. Empty for a single zone.
    #[serde(default)]
    pub zones: BTreeMap<String, Vec<String>>,
    /// Times and sizes.
    #[serde(default)]
    pub timing: MemberTiming,
    /// Where replicas go.
    #[serde(default)]
    pub placement: PlacementRules,
}

/// Replica placement rules. Must be the same on all members; a change affects only later placements.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct PlacementRules {
    /// Soft limit on the other nodes that a node shares chunks with: 5 to 1024.
    pub peers_per_node_max: usize,
    /// Maximum share of the zone's capacity reserved for rebuilding lost replicas, in percent: 0 to 50.
    pub headroom_percent: u8,
}

impl Default for PlacementRules {
    fn default() -> Self {
        Self { peers_per_node_max: PEERS_PER_NODE_MAX, headroom_percent: HEADROOM_PERCENT }
    }
}

/// Timing and size settings, all with suitable defaults.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct MemberTiming {
    /// How often a leader sends a heartbeat, in milliseconds.
    pub raft_heartbeat_millis: u64,
    /// Minimum election timeout, in milliseconds; the maximum is twice this.
    pub raft_election_millis: u64,
    /// Log entries after which a snapshot is taken and the log is compacted.
    pub compact_after_entries: u32,
}

impl Default for MemberTiming {
    fn default() -> Self {
        Self {
            raft_heartbeat_millis: 100,
            // Doubling this would bring the pause after a leader failure near its 4 s limit (design 6); halving it
            // would trigger an election whenever a loaded host stalls briefly.
            raft_election_millis: 600,
            compact_after_entries: 8_192,
        }
    }
}

/// What is wrong with a configuration.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum MemberConfigError {
    /// The file cannot be read.
    #[error("{path}: {cause}")]
    Unreadable {
        /// The file.
        path: String,
        /// The operating system's error.
        cause: String,
    },
    /// Invalid TOML, or a value of the wrong type.
    #[error(transparent)]
    Text(#[from] toml::de::Error),
    /// All missing or unknown keys.
    #[error("{0}")]
    Keys(String),
    /// The zone's name.
    #[error("zone: {0}")]
    Zone(#[from] IdError),
    /// A member's number.
    #[error("peers: {0:?} is not a member number: 1, 2, 3 ...")]
    Number(String),
    /// An address.
    #[error("{field}: {text:?} is not an address of the form ip:port, or a known name with a port")]
    Address {
        /// The field.
        field: String,
        /// What it says.
        text: String,
        /// What is wrong with it.
        #[source]
        cause: AddrParseError,
    },
    /// How many there are.
    #[error("peers: a control plane has 1, 3 or 5 members, not {0}")]
    Count(usize),
    /// This member is not among the peers.
    #[error("peers: member {0} itself is missing")]
    Missing(u64),
    /// `join` together with `peers` or `bootstrap`.
    #[error("join: cannot be combined with peers or bootstrap = true")]
    Join,
    /// A public address.
    #[error("listen: {0} is neither loopback nor private: set tls_dir, or insecure = true")]
    Public(IpAddr),
    /// The name of another zone.
    #[error("zones: {name:?}: {cause}")]
    ZoneName {
        /// The name.
        name: String,
        /// What is wrong with it.
        #[source]
        cause: IdError,
    },
    /// A zone without addresses.
    #[error("zones.{0}: no address; specify the ip:port of at least one of its members")]
    ZoneEmpty(String),
    /// Too many zones, or too many members in one, to keep connections to.
    #[error("zones: at most {ZONES_MAX} zones with at most {ZONE_MEMBERS_MAX} addresses each")]
    ZoneCount,
    /// A limit too low for any volume, or too high to have an effect.
    #[error(
        "placement.peers_per_node_max: {0} is not between {PEERS_PER_NODE_MIN} and \
         {PEERS_CONFIGURED_MAX}; the default is {PEERS_PER_NODE_MAX}"
    )]
    Peers(usize),
    /// More headroom than the loss of a node can require.
    #[error(
        "placement.headroom_percent: {0} is not between 0 and {HEADROOM_PERCENT_MAX}; the default \
         is {HEADROOM_PERCENT}, and 0 reserves no headroom"
    )]
    Headroom(u8),
    /// Invalid timing values.
    #[error(
        "timing: the election timeout must be at least three heartbeats, and both at least 50 ms"
    )]
    Timing,
}

/// A validated configuration.
#[derive(Clone, Debug)]
pub(crate) struct CheckedConfig {
    pub(crate) listen: SocketAddr,
    pub(crate) data_dir: PathBuf,
    pub(crate) join: Vec<String>,
    pub(crate) zones: BTreeMap<ZoneId, Vec<String>>,
    pub(crate) member: MemberOptions,
}

impl MemberSettings {
    /// Reads and validates a configuration file.
    ///
    /// # Errors
    /// The first problem found.
    pub fn load(path: &Path) -> Result<Self, MemberConfigError> {
        let text = ashlar_env::text::read(path).map_err(|error| MemberConfigError::Unreadable {
            path: path.display().to_string(),
            cause: error.to_string(),
        })?;
        let config = Self::read(&text)?;
        config.check()?;
        Ok(config)
    }

    /// Parses a file's content. Reports all wrong keys, whereas the TOML parser reports only one.
    fn read(text: &str) -> Result<Self, MemberConfigError> {
        let mut table: toml::Table = toml::from_str(text)?;
        if let Some(wrong) = wrong_keys(&keys(&table), SETTINGS) {
            return Err(MemberConfigError::Keys(wrong));
        }
        // Released programs build this struct, so newer keys have readers of their own.
        match ["snapshots", "http_listen", "tls_dir"].map(|key| table.remove(key)) {
            [None, None, None] => Ok(toml::from_str(text)?),
            [.., tls_dir] => {
                let (config, tls_dir): (Self, Option<String>) =
                    (table.try_into()?, tls_dir.map(toml::Value::try_into).transpose()?);
                Ok(Self {
                    insecure: config.insecure || tls_dir.is_some_and(|folder| !folder.is_empty()),
                    ..config
                })
            }
        }
    }

    /// The key `http_listen` of the file that these settings are from.
    ///
    /// # Errors
    /// The file or the address cannot be used.
    #[doc(hidden)]
    pub fn http_listen(&self, path: &Path) -> anyhow::Result<Option<SocketAddr>> {
        let table: toml::Table = toml::from_str(&ashlar_env::text::read(path)?)?;
        let text = table
            .get("http_listen")
            .map_or(Ok(HTTP_LISTEN.to_owned()), |value| value.clone().try_into())?;
        ashlar_monitor::http::listen_address(&text, self.insecure)
            .map_err(|why| anyhow::anyhow!("http_listen: {why}"))
    }

    /// Checks that a member can start with this configuration.
    ///
    /// # Errors
    /// The first problem found.
    pub fn check(&self) -> Result<(), MemberConfigError> {
        self.checked().map(|_| ())
    }

    pub(crate) fn checked(&self) -> Result<CheckedConfig, MemberConfigError> {
        let zone: ZoneId = self.zone.parse()?;
        let listen = address("listen", &self.listen)?;
        if !self.insecure && !is_private(listen.ip()) {
            return Err(MemberConfigError::Public(listen.ip()));
        }
        let mut addresses = BTreeMap::new();
        for (number, text) in &self.peers {
            let id: u64 = number.parse().map_err(|_| MemberConfigError::Number(number.clone()))?;
            if id == 0 {
                return Err(MemberConfigError::Number(number.clone()));
            }
            remote_address(&format!("peers.{number}"), text)?;
            addresses.insert(id, text.clone());
        }
        for text in &self.join {
            remote_address("join", text)?;
        }
        let joins = !self.join.is_empty();
        if joins && (self.bootstrap || !addresses.is_empty()) {
            return Err(MemberConfigError::Join);
        }
        if !joins && !matches!(addresses.len(), 1 | 3 | 5) {
            return Err(MemberConfigError::Count(addresses.len()));
        }
        if self.member == 0 {
            return Err(MemberConfigError::Number("0".into()));
        }
        if !joins && !addresses.contains_key(&self.member) {
            return Err(MemberConfigError::Missing(self.member));
        }
        let timing = &self.timing;
        let ticks = |millis: u64| usize::try_from(millis / TICK_MILLIS).unwrap_or(usize::MAX);
        let heartbeat_ticks = ticks(timing.raft_heartbeat_millis);
        let election_ticks = ticks(timing.raft_election_millis);
        if heartbeat_ticks == 0 || election_ticks < heartbeat_ticks.saturating_mul(3) {
            return Err(MemberConfigError::Timing);
        }
        let PlacementRules { peers_per_node_max, headroom_percent } = self.placement;
        if !(PEERS_PER_NODE_MIN..=PEERS_CONFIGURED_MAX).contains(&peers_per_node_max) {
            return Err(MemberConfigError::Peers(peers_per_node_max));
        }
        if headroom_percent > HEADROOM_PERCENT_MAX {
            return Err(MemberConfigError::Headroom(headroom_percent));
        }
        Ok(CheckedConfig {
            listen,
            data_dir: self.data_dir.clone(),
            join: self.join.clone(),
            zones: self.checked_zones()?,
            member: MemberOptions {
                zone,
                raft: RaftOptions {
                    id: self.member,
                    voters: addresses.keys().copied().collect(),
                    start: StartMode::bootstrap_if(self.bootstrap),
                    heartbeat_ticks,
                    election_ticks,
                    log: ashlar_log::LogOptions::default(),
                },
                addresses,
                zone_secret: rand::random(),
                small_chunks: self.small_chunks,
                peers_per_node_max,
                headroom_percent,
                compact_after: usize::try_from(timing.compact_after_entries).unwrap_or(usize::MAX),
                keep_entries: u64::from(timing.compact_after_entries / 8),
            },
        })
    }
}

impl MemberSettings {
    fn checked_zones(&self) -> Result<BTreeMap<ZoneId, Vec<String>>, MemberConfigError> {
        if self.zones.len() > ZONES_MAX {
            return Err(MemberConfigError::ZoneCount);
        }
        let mut zones = BTreeMap::new();
        for (name, members) in &self.zones {
            let zone = name
                .parse()
                .map_err(|cause| MemberConfigError::ZoneName { name: name.clone(), cause })?;
            if members.is_empty() {
                return Err(MemberConfigError::ZoneEmpty(name.clone()));
            }
            if members.len() > ZONE_MEMBERS_MAX {
                return Err(MemberConfigError::ZoneCount);
            }
            for member in members {
                remote_address(&format!("zones.{name}"), member)?;
            }
            zones.insert(zone, members.clone());
        }
        Ok(zones)
    }
}

/// The zone's settings that a member's file has.
pub(crate) fn zone_settings_in(path: &Path) -> anyhow::Result<ConfigMap> {
    let mut table: toml::Table = toml::from_str(&ashlar_env::text::read(path)?)?;
    let roots = [("snapshots", ""), ("placement", ""), ("http_listen", "member.")];
    let mut open = Vec::from_iter(
        roots
            .iter()
            .filter_map(|(key, prefix)| Some((format!("{prefix}{key}"), table.remove(*key)?))),
    );
    let mut found = ConfigMap::new();
    while let Some((key, value)) = open.pop() {
        match value {
            toml::Value::Table(inner) => {
                open.extend(inner.into_iter().map(|(name, value)| (format!("{key}.{name}"), value)))
            }
            toml::Value::String(text) if text.is_empty() && key == "snapshots.repository" => {}
            toml::Value::String(text) => drop(found.insert(key, text)),
            other => drop(found.insert(key, other.to_string())),
        }
    }
    Ok(found)
}

/// The keys of a file; keys in a table are prefixed with its name.
fn keys(table: &toml::Table) -> Vec<String> {
    let mut keys = Vec::new();
    for (key, value) in table {
        match value.as_table().filter(|inner| !inner.is_empty()) {
            Some(inner) => keys.extend(inner.keys().map(|one| format!("{key}.{one}"))),
            None => keys.push(key.clone()),
        }
    }
    keys
}

/// Names of other hosts are looked up at each connection.
fn remote_address(field: &str, text: &str) -> Result<(), MemberConfigError> {
    if is_host_and_port(text) { Ok(()) } else { address(field, text).map(drop) }
}

fn address(field: &str, text: &str) -> Result<SocketAddr, MemberConfigError> {
    text.parse().or_else(|cause| resolve(text).map_err(|_| cause)).map_err(|cause| {
        MemberConfigError::Address { field: field.to_owned(), text: text.to_owned(), cause }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(peers: &[(&str, &str)], listen: &str) -> MemberSettings {
        MemberSettings {
            zone: "a".into(),
            member: 1,
            data_dir: PathBuf::from("x"),
            listen: listen.into(),
            peers: peers.iter().map(|(id, at)| ((*id).into(), (*at).into())).collect(),
            join: Vec::new(),
            bootstrap: false,
            insecure: false,
            small_chunks: false,
            zones: BTreeMap::new(),
            timing: MemberTiming::default(),
            placement: PlacementRules::default(),
        }
    }

    const THREE: [(&str, &str); 3] =
        [("1", "127.0.0.1:1"), ("2", "127.0.0.1:2"), ("3", "127.0.0.1:3")];

    #[test]
    fn what_cannot_work_is_refused_by_name() {
        assert_eq!(config(&THREE, "127.0.0.1:1").check(), Ok(()));
        let refused = |config: MemberSettings| config.check().unwrap_err();
        assert_eq!(refused(config(&THREE[..2], "127.0.0.1:1")), MemberConfigError::Count(2));
        assert_eq!(refused(config(&THREE[1..2], "127.0.0.1:1")), MemberConfigError::Missing(1));
        assert!(matches!(refused(config(&THREE, "here")), MemberConfigError::Address { .. }));
        let zero = [("0", "127.0.0.1:1")];
        assert!(matches!(refused(config(&zero, "127.0.0.1:1")), MemberConfigError::Number(_)));
        let timing = MemberTiming { raft_election_millis: 100, ..MemberTiming::default() };
        let hasty = MemberSettings { timing, ..config(&THREE, "127.0.0.1:1") };
        assert_eq!(refused(hasty), MemberConfigError::Timing);
        for peers_per_node_max in [0, PEERS_PER_NODE_MIN - 1, PEERS_CONFIGURED_MAX + 1] {
            let placement = PlacementRules { peers_per_node_max, ..PlacementRules::default() };
            let unbounded = MemberSettings { placement, ..config(&THREE, "127.0.0.1:1") };
            assert_eq!(refused(unbounded), MemberConfigError::Peers(peers_per_node_max));
        }
        let headroom = |headroom_percent| {
            let placement = PlacementRules { headroom_percent, ..PlacementRules::default() };
            MemberSettings { placement, ..config(&THREE, "127.0.0.1:1") }.check()
        };
        assert_eq!((headroom(0), headroom(50)), (Ok(()), Ok(())));
        assert_eq!(headroom(51), Err(MemberConfigError::Headroom(51)));
        let zone = MemberSettings { zone: "Zone A".into(), ..config(&THREE, "127.0.0.1:1") };
        assert!(matches!(refused(zone), MemberConfigError::Zone(_)));
    }

    #[test]
    fn a_member_that_joins_names_members_and_nothing_else() {
        let joins = MemberSettings {
            member: 107,
            join: vec!["127.0.0.1:2".into()],
            ..config(&[], "127.0.0.1:1")
        };
        assert_eq!(joins.check(), Ok(()));
        let both =
            MemberSettings { member: 1, join: joins.join.clone(), ..config(&THREE, "127.0.0.1:1") };
        assert_eq!(both.check(), Err(MemberConfigError::Join));
        assert_eq!(
            MemberSettings { bootstrap: true, ..joins.clone() }.check(),
            Err(MemberConfigError::Join)
        );
        let nowhere = MemberSettings { join: vec!["there".into()], ..joins };
        assert!(matches!(nowhere.check(), Err(MemberConfigError::Address { .. })));
    }

    #[test]
    fn a_region_map_that_leads_nowhere_is_refused_by_field() {
        let with = |name: &str, members: &[&str]| MemberSettings {
            zones: [(name.to_owned(), members.iter().map(ToString::to_string).collect())].into(),
            ..config(&THREE, "127.0.0.1:1")
        };
        assert_eq!(with("b", &["127.0.0.1:4"]).check(), Ok(()));
        let said = |config: MemberSettings| config.check().unwrap_err().to_string();
        assert!(said(with("b", &[])).starts_with("zones.b: no address"));
        assert!(said(with("b", &["there"])).starts_with("zones.b: \"there\""));
        assert!(said(with("Zone B", &["127.0.0.1:4"])).starts_with("zones: \"Zone B\""));
    }

    #[test]
    fn a_region_map_has_16_zones_with_10_addresses_each() {
        let with = |zones: usize, addresses: usize| {
            let members = vec!["127.0.0.1:4".to_owned(); addresses];
            let zones = (0..zones).map(|zone| (format!("z{zone}"), members.clone())).collect();
            MemberSettings { zones, ..config(&THREE, "127.0.0.1:1") }.check()
        };
        assert_eq!(with(16, 10), Ok(()));
        for beyond in [with(17, 1), with(1, 11)] {
            let refused = beyond.unwrap_err().to_string();
            assert!(refused.contains("at most 16 zones with at most 10 addresses"), "{refused}");
        }
    }

    #[test]
    fn a_control_plane_begins_with_one_three_or_five_members() {
        let with = |members: u64| {
            let peers = (1..=members).map(|id| (id.to_string(), format!("127.0.0.{id}:1")));
            MemberSettings { peers: peers.collect(), ..config(&[], "127.0.0.1:1") }.check()
        };
        for members in 0..=7 {
            assert_eq!(with(members).is_ok(), [1, 3, 5].contains(&members), "{members}");
        }
    }

    #[test]
    fn the_file_holds_these_fields_and_no_others() {
        let text = "zone = \"a\"\nmember = 1\ndata_dir = \"x\"\nlisten = \"127.0.0.1:1\"\n\
                    bootstrap = true\n[peers]\n1 = \"127.0.0.1:1\"\n";
        let read: MemberSettings = toml::from_str(text).unwrap();
        let expected = MemberSettings { bootstrap: true, ..config(&THREE[..1], "127.0.0.1:1") };
        assert_eq!(read, expected);
        let tests: MemberSettings =
            toml::from_str(&format!("small_chunks = true\n{text}")).unwrap();
        assert!(tests.checked().unwrap().member.small_chunks);
        assert!(!read.checked().unwrap().member.small_chunks);
        assert!(toml::from_str::<MemberSettings>(&format!("color = 1\n{text}")).is_err());
        let missing = MemberSettings::load(Path::new("no such file"));
        assert!(matches!(missing, Err(MemberConfigError::Unreadable { .. })));
    }

    #[test]
    fn everything_that_is_wrong_with_the_keys_is_named_at_once() {
        let text =
            "zone = \"a\"\nMember = 1\n[peers]\n1 = \"127.0.0.1:1\"\n[timing]\nheartbeat = 1\n";
        let refused = MemberSettings::read(text).unwrap_err().to_string();
        for words in [
            "`Member` must be spelled `member`",
            "`timing.heartbeat` is",
            "missing: `data_dir`, `listen`",
        ] {
            assert!(refused.contains(words), "{refused}");
        }
        let right = "zone = \"a\"\nmember = 1\ndata_dir = \"x\"\nlisten = \"127.0.0.1:1\"\n[timing]\n\
                     raft_heartbeat_millis = 100\n[peers]\n1 = \"127.0.0.1:1\"\n";
        assert_eq!(MemberSettings::read(right), Ok(config(&THREE[..1], "127.0.0.1:1")));
    }

    #[test]
    fn public_addresses_need_the_word_insecure() {
        let public = config(&THREE, "0.0.0.0:1");
        assert!(matches!(public.check(), Err(MemberConfigError::Public(_))));
        assert_eq!(MemberSettings { insecure: true, ..public }.check(), Ok(()));
        for inside in ["10.1.2.3:1", "192.168.0.9:1", "[::1]:1", "[fd00::1]:1"] {
            assert_eq!(config(&THREE, inside).check(), Ok(()), "{inside}");
        }
    }
}

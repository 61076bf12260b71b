//! A node's configuration: one TOML file, validated as a whole before anything is touched.
//!
//! ```toml
//! zone = "a"
//! node = 1
//! data_dir = "/var/lib/ashlar/node-1"
//! primary_address = "10.1.0.1:7000"
//! replication_address = "10.2.0.1:7000"
//! control = ["http://10.1.0.11:7100", "http://10.1.0.12:7100", "http://10.1.0.13:7100"]
//! capacity_bytes = 1099511627776
//! ```
//! This configures one store, in the folder `store` of `data_dir`. For several disks, each with that capacity, set
//! `stores = ["/disks/1/ashlar", "/disks/2/ashlar"]`. `rack = "r7"` names the node's failure domain, so that other
//! replicas are placed elsewhere. The other keys have defaults. Unknown keys are rejected, to catch typos.

use ashlar_env::address::{is_private, resolve};
use ashlar_env::disk::EngineChoice;
use ashlar_monitor::http::listen_address;
use ashlar_proto::address::Address;
use ashlar_types::limit::{ANY_CLASS, STORES_PER_NODE_MAX, is_rack_label};
use ashlar_types::setting::wrong_keys;
use ashlar_types::{NodeId, ZoneId};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;
use thiserror::Error;

mod settings;

use settings::RawConfig;
pub use settings::SETTINGS;

/// Lowest network bandwidth: 10 Mbit/s. Below that, beats alone take a noticeable share, and a value like `1000` was
/// meant as Mbit/s.
const NETWORK_BYTES_PER_SECOND_MIN: u64 = 1_250_000;
/// Smallest journal: a few of the largest records must fit, or writers block each other.
const JOURNAL_BYTES_MIN: u64 = 16 << 20;
/// Largest journal: the start reads it into memory.
const JOURNAL_BYTES_MAX: u64 = 1 << 30;
/// The journal size must be a multiple of this.
const JOURNAL_BYTES_STEP: u64 = 64 << 10;
/// With less, each of the largest records would cause a checkpoint.
const CHECKPOINT_BYTES_MIN: u64 = 1 << 20;
/// Smallest store that makes sense: one chunk of a volume.
pub(crate) const CAPACITY_BYTES_MIN: u64 = 64 << 20;
/// With a longer wait, a zone without a control plane would appear to be down entirely.
const STARTUP_WAIT_SECONDS_MAX: u64 = 60;

/// A checked configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeSettings {
    /// The zone of the node.
    pub zone: ZoneId,
    /// Its number, unique in the zone.
    pub node: NodeId,
    /// The node's folder; created if missing.
    pub data_dir: PathBuf,
    /// Folders of its stores, one for each disk: at least one.
    pub stores: Vec<PathBuf>,
    /// Listen address on the primary network, advertised to peers and clients. With port 0 the OS picks a port at each
    /// start.
    pub primary_address: SocketAddr,
    /// Listener on the replication network.
    pub replication_address: SocketAddr,
    /// Where others reach the primary and the replication listener, if not at their own addresses.
    pub advertised: [Option<SocketAddr>; 2],
    /// The folder of a certificate that the node must have.
    pub tls_dir: Option<PathBuf>,
    /// Bandwidth of the primary network in bytes per second, in each direction; 0 if unknown.
    pub primary_bytes_per_second: u64,
    /// The same for the replication network.
    pub replication_bytes_per_second: u64,
    /// Writes to replicas per second that it can take; 0 if that is measured.
    pub deliverable_iops: u64,
    /// The same in bytes.
    pub deliverable_bytes_per_second: u64,
    /// The node's failure domain (power, switch); empty if it has none. Replicas of a chunk are placed under different
    /// labels where possible.
    pub rack: String,
    /// The machine that it shares with other nodes; empty if it is a host of its own.
    pub host: String,
    /// The class of all its stores; empty if they have none.
    pub class: String,
    /// Members of the zone's control plane, as `http://ip:port`.
    pub control: Vec<String>,
    /// Bytes of each store's journal, preallocated.
    pub journal_bytes: u64,
    /// Bytes of journalled content that cause a checkpoint of a store.
    pub checkpoint_bytes: u64,
    /// Memory for cached checksums of each store; 0: by its capacity.
    pub checksum_cache_bytes: u64,
    /// Capacity of each store for replicas, in bytes; 0: by its file system.
    pub capacity_bytes: u64,
    /// How disk I/O is submitted to the kernel.
    pub io_engine: EngineChoice,
    /// How long readopting a stale replica is preferred to placing a new one.
    pub readopt_window: Duration,
    /// Lowest rate to which load throttles copies for learners, sent and received; 0 disables throttling.
    pub copy_bytes_per_second_min: u64,
    /// Background scrub rate on an idle node; 0 disables the scrub.
    pub scrub_bytes_per_second: u64,
    /// Time in which the scrub reads every block once.
    pub scrub_cycle: Duration,
    /// How long a disk may hang before its store fails.
    pub disk_timeout: Duration,
    /// How long a restarted node that holds replicas delays clients while it waits for the first message from the
    /// control plane.
    pub hears_first: Duration,
    /// Listener for metrics.
    pub http_listen: Option<SocketAddr>,
}

/// Why a configuration is rejected.
#[derive(Debug, Error)]
pub enum NodeConfigError {
    /// The file cannot be read.
    #[error("cannot read {}: {cause}", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The OS error.
        cause: std::io::Error,
    },
    /// The file is not valid TOML, or a value has the wrong type.
    #[error("{0}")]
    Malformed(#[from] toml::de::Error),
    /// All missing or unknown keys.
    #[error("{0}")]
    Keys(String),
    /// A value that cannot be used.
    #[error("{field}: {problem}; {remedy}")]
    Field {
        /// The key at fault.
        field: &'static str,
        /// What is wrong.
        problem: String,
        /// What to do about it.
        remedy: &'static str,
    },
}

fn wrong(field: &'static str, problem: impl ToString, remedy: &'static str) -> NodeConfigError {
    NodeConfigError::Field { field, problem: problem.to_string(), remedy }
}

impl NodeSettings {
    /// Reads and validates a configuration file.
    ///
    /// # Errors
    /// The first problem found, with its remedy.
    pub fn load(path: &Path) -> Result<Self, NodeConfigError> {
        let text = ashlar_env::text::read(path)
            .map_err(|cause| NodeConfigError::Unreadable { path: path.to_owned(), cause })?;
        text.parse()
    }

    /// Replaces the store folders.
    ///
    /// # Errors
    /// If a path is empty or listed twice.
    pub fn with_stores(self, folders: Vec<PathBuf>) -> Result<Self, NodeConfigError> {
        Ok(Self { stores: stores(&self.data_dir, folders)?, ..self })
    }

    /// Replaces the rack label.
    ///
    /// # Errors
    /// If the label is invalid.
    pub fn with_rack(self, label: String) -> Result<Self, NodeConfigError> {
        Ok(Self { rack: checked_label("rack", label)?, ..self })
    }
}

impl FromStr for NodeSettings {
    type Err = NodeConfigError;

    fn from_str(text: &str) -> Result<Self, NodeConfigError> {
        let table: toml::Table = toml::from_str(text)?;
        let keys: Vec<String> = table.keys().cloned().collect();
        check_keys(&keys)?;
        let raw = RawConfig::parse(text, &keys)?;
        let zone = raw.zone.parse().map_err(|e| wrong("zone", e, "use a name of that form"))?;
        if raw.node == 0 {
            return Err(wrong("node", "0 is not allowed", "number the nodes from 1"));
        }
        if raw.data_dir.as_os_str().is_empty() {
            return Err(wrong("data_dir", "is empty", "specify the folder that holds the store"));
        }
        let may_be_public = raw.insecure || !raw.tls_dir.is_empty();
        let (primary_address, primary_advertised) = listener(
            ("primary_address", &raw.primary_address),
            ("primary_advertised", &raw.primary_advertised),
            may_be_public,
        )?;
        let (replication_address, replication_advertised) = listener(
            ("replication_address", &raw.replication_address),
            ("replication_advertised", &raw.replication_advertised),
            may_be_public,
        )?;
        if primary_address == replication_address && primary_address.port() != 0 {
            return Err(wrong(
                "replication_address",
                "is the same as the primary address",
                "give each network its own address, or with one network card a second port, such as 7001",
            ));
        }
        check_sizes(&raw)?;
        check_network_capacity("primary_bytes_per_second", raw.primary_bytes_per_second)?;
        check_network_capacity("replication_bytes_per_second", raw.replication_bytes_per_second)?;
        let io_engine = raw
            .io_engine
            .to_ascii_lowercase()
            .parse()
            .map_err(|e: String| wrong("io_engine", e, "choose one of them"))?;
        let stores = stores(&raw.data_dir, raw.stores)?;
        Ok(Self {
            zone,
            node: NodeId(raw.node),
            data_dir: raw.data_dir,
            stores,
            primary_address,
            replication_address,
            advertised: [primary_advertised, replication_advertised],
            tls_dir: Some(raw.tls_dir).filter(|folder| !folder.is_empty()).map(PathBuf::from),
            primary_bytes_per_second: raw.primary_bytes_per_second,
            replication_bytes_per_second: raw.replication_bytes_per_second,
            deliverable_iops: raw.deliverable_iops,
            deliverable_bytes_per_second: raw.deliverable_bytes_per_second,
            rack: checked_label("rack", raw.rack)?,
            host: checked_label("host", raw.host)?,
            class: class(raw.class)?,
            control: raw.control.iter().map(|one| endpoint(one)).collect::<Result<_, _>>()?,
            journal_bytes: raw.journal_bytes,
            checkpoint_bytes: raw.checkpoint_bytes,
            checksum_cache_bytes: raw.checksum_cache_bytes,
            capacity_bytes: raw.capacity_bytes,
            io_engine,
            readopt_window: Duration::from_secs(raw.readopt_window_seconds),
            copy_bytes_per_second_min: raw.copy_bytes_per_second_min,
            scrub_bytes_per_second: raw.scrub_bytes_per_second,
            scrub_cycle: Duration::from_secs(raw.scrub_cycle_seconds),
            disk_timeout: Duration::from_secs(raw.disk_timeout_seconds),
            hears_first: Duration::from_secs(raw.hears_first_seconds),
            http_listen: listen_address(&raw.http_listen, may_be_public)
                .map_err(|why| wrong("http_listen", why, "leave it empty for no metrics"))?,
        })
    }
}

fn check_keys(keys: &[String]) -> Result<(), NodeConfigError> {
    let Some(mut wrong) = wrong_keys(keys, SETTINGS) else { return Ok(()) };
    let has = |wanted: &str| keys.iter().any(|key| key == wanted);
    if has("primary_address") && !has("replication_address") {
        wrong += "; with one network card, `replication_address` is a second port, such as 7001";
    }
    Err(NodeConfigError::Keys(wrong))
}

/// Default store folder, within the node's folder.
const STORE_FOLDER: &str = "store";

/// Resolves the store folders and rejects duplicates.
fn stores(data_dir: &Path, named: Vec<PathBuf>) -> Result<Vec<PathBuf>, NodeConfigError> {
    if named.is_empty() {
        return Ok(vec![data_dir.join(STORE_FOLDER)]);
    }
    if named.len() > STORES_PER_NODE_MAX {
        let problem = format!("{} folders; a node has {STORES_PER_NODE_MAX} at most", named.len());
        return Err(wrong("stores", problem, "run a second node on this host"));
    }
    let mut seen = BTreeSet::new();
    for folder in &named {
        if folder.as_os_str().is_empty() {
            return Err(wrong("stores", "one of them is empty", "specify a folder for each disk"));
        }
        // Symlinks and dot components can give one folder two paths.
        let real = folder.canonicalize().unwrap_or_else(|_not_there_yet| folder.clone());
        if !seen.insert(real) {
            let problem = format!("{} is listed twice", folder.display());
            return Err(wrong("stores", problem, "list each disk's folder once"));
        }
    }
    Ok(named)
}

fn class(label: String) -> Result<String, NodeConfigError> {
    if label == ANY_CLASS {
        return Err(wrong("class", "`any` stands for all classes", "leave it empty for none"));
    }
    checked_label("class", label)
}

fn checked_label(field: &'static str, label: String) -> Result<String, NodeConfigError> {
    if is_rack_label(&label) {
        return Ok(label);
    }
    let remedy = "use at most 64 characters of a-z A-Z 0-9 . _ -";
    Err(wrong(field, format!("{label:?} is not a valid label"), remedy))
}

fn check_sizes(raw: &RawConfig) -> Result<(), NodeConfigError> {
    let size = JOURNAL_BYTES_MIN..=JOURNAL_BYTES_MAX;
    if !size.contains(&raw.journal_bytes) || !raw.journal_bytes.is_multiple_of(JOURNAL_BYTES_STEP) {
        return Err(wrong(
            "journal_bytes",
            format!("{} is not a supported size", raw.journal_bytes),
            "use 16 MiB (16777216) to 1 GiB, a multiple of 64 KiB",
        ));
    }
    if (1..4096).contains(&raw.checksum_cache_bytes) {
        let problem = format!("{} bytes are less than a page", raw.checksum_cache_bytes);
        return Err(wrong("checksum_cache_bytes", problem, "use 0, or 4096 or more"));
    }
    if raw.checkpoint_bytes < CHECKPOINT_BYTES_MIN {
        return Err(wrong(
            "checkpoint_bytes",
            format!("{} is too small", raw.checkpoint_bytes),
            "use 1 MiB (1048576) or more",
        ));
    }
    if (1..CAPACITY_BYTES_MIN).contains(&raw.capacity_bytes) {
        return Err(wrong(
            "capacity_bytes",
            format!("{} is too small", raw.capacity_bytes),
            "use 64 MiB (67108864) or more: one chunk must fit",
        ));
    }
    if raw.disk_timeout_seconds < 5 {
        return Err(wrong("disk_timeout_seconds", "a busy disk would fail", "use 5 or more"));
    }
    if raw.scrub_cycle_seconds == 0 {
        return Err(wrong(
            "scrub_cycle_seconds",
            "0 is invalid",
            "use 1 or more; scrub_bytes_per_second = 0 turns the scrub off",
        ));
    }
    if raw.hears_first_seconds > STARTUP_WAIT_SECONDS_MAX {
        return Err(wrong(
            "hears_first_seconds",
            format!(
                "{} is too long: clients are blocked for that long at startup",
                raw.hears_first_seconds
            ),
            "use 60 or less",
        ));
    }
    if raw.control.is_empty() {
        return Err(wrong("control", "is empty", "list the members of the zone's control plane"));
    }
    Ok(())
}

fn check_network_capacity(
    field: &'static str,
    bytes_per_second: u64,
) -> Result<(), NodeConfigError> {
    if bytes_per_second == 0 || bytes_per_second >= NETWORK_BYTES_PER_SECOND_MIN {
        return Ok(());
    }
    let problem = format!("{bytes_per_second} bytes per second is below 10 Mbit/s");
    Err(wrong(field, problem, "use bytes per second: 125000000 for 1 Gbit/s; 0 if it is not known"))
}

/// A listener's address, and where others reach it if that is elsewhere. Each comes with its key.
fn listener(
    listen: (&'static str, &str),
    advertised: (&'static str, &str),
    may_be_public: bool,
) -> Result<(SocketAddr, Option<SocketAddr>), NodeConfigError> {
    let read =
        |(field, text)| resolve(text).map_err(|error| wrong(field, error, "write it as host:port"));
    let (own, other) =
        (read(listen)?, (!advertised.1.is_empty()).then(|| read(advertised)).transpose()?);
    let (field, reached) = other.map_or((listen.0, own), |other| (advertised.0, other));
    if reached.ip().is_unspecified()
        || reached.ip().is_multicast()
        || other.is_some_and(|other| other.port() == 0)
    {
        let remedy = "give the address at which peers reach this host; to listen on another, put that one into \
                      `primary_advertised` or `replication_advertised`";
        return Err(wrong(field, format!("{reached} is a wildcard or multicast address"), remedy));
    }
    if !may_be_public && !is_private(own.ip()) {
        let remedy = "traffic is not encrypted: listen on a loopback or private address, or set tls_dir or insecure = true; \
                      behind NAT, the public one belongs in `primary_advertised` or `replication_advertised`";
        return Err(wrong(listen.0, format!("{} is a public address", own.ip()), remedy));
    }
    Ok((own, other))
}

/// Accepts both `ip:port`, which peers send, and `http://ip:port`, which operators write.
pub(crate) fn endpoint(text: &str) -> Result<String, NodeConfigError> {
    let address = Address::new(text);
    if !address.is_plain() {
        return Err(wrong("control", format!("{text:?} is not http"), "write http://ip:port"));
    }
    let named = address.authority().rsplit_once(':').is_some_and(|(host, port)| {
        !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port != 0)
    });
    if !named {
        return Err(wrong("control", format!("{text:?} has no port"), "write http://ip:port"));
    }
    Ok(Address::url(address.authority()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: &str = r#"
        zone = "a"
        node = 3
        data_dir = "/tmp/node-3"
        primary_address = "127.1.1.3:7000"
        replication_address = "127.2.1.3:7000"
        control = ["http://127.3.1.1:7100", "127.3.1.2:7100"]
        capacity_bytes = 17179869184
    "#;

    #[test]
    fn a_plain_file_gets_the_defaults() {
        let config: NodeSettings = GOOD.parse().unwrap();
        assert_eq!(config.node, NodeId(3));
        assert_eq!(config.stores, [Path::new("/tmp/node-3/store")]);
        assert_eq!(config.rack, "");
        assert_eq!(config.clone().with_rack("r7".into()).unwrap().rack, "r7");
        assert_eq!((config.journal_bytes, config.checkpoint_bytes), (256 << 20, 24 << 20));
        assert_eq!(config.readopt_window, Duration::from_secs(600));
        assert_eq!(config.scrub_bytes_per_second, 16 << 20);
        assert_eq!(config.scrub_cycle, Duration::from_secs(604_800));
        assert_eq!(config.hears_first, Duration::from_secs(1));
        assert_eq!((config.primary_bytes_per_second, config.replication_bytes_per_second), (0, 0));
        assert_eq!(config.io_engine, EngineChoice::Auto);
        assert_eq!(config.control, ["http://127.3.1.1:7100", "http://127.3.1.2:7100"]);
    }

    #[test]
    fn every_bad_value_is_named_with_a_remedy() {
        for (from, to, field) in [
            (r#"zone = "a""#, r#"zone = "Not a zone""#, "zone"),
            ("node = 3", "node = 0", "node"),
            ("/tmp/node-3", "", "data_dir"),
            ("127.1.1.3:7000", "127.1.1.3", "primary_address"),
            ("127.1.1.3:7000", "0.0.0.0:7000", "primary_address"),
            ("127.1.1.3:7000", "8.8.8.8:7000", "primary_address"),
            ("127.2.1.3:7000", "127.1.1.3:7000", "replication_address"),
            ("http://127.3.1.1:7100", "https://127.3.1.1:7100", "control"),
            ("http://127.3.1.1:7100", "http://127.3.1.1", "control"),
            ("17179869184", "4096", "capacity_bytes"),
            ("node = 3", "node = 3\njournal_bytes = 1", "journal_bytes"),
            ("node = 3", "node = 3\ncheckpoint_bytes = 24", "checkpoint_bytes"),
            ("node = 3", "node = 3\nio_engine = \"magic\"", "io_engine"),
            ("node = 3", "node = 3\nstores = [\"/a\", \"\"]", "stores"),
            ("node = 3", "node = 3\nstores = [\"/a\", \"/b\", \"/a\"]", "stores"),
            ("node = 3", "node = 3\nstores = [\"/tmp\", \"/tmp/../tmp/.\"]", "stores"),
            ("node = 3", "node = 3\nscrub_cycle_seconds = 0", "scrub_cycle_seconds"),
            ("node = 3", "node = 3\ndisk_timeout_seconds = 4", "disk_timeout_seconds"),
            ("node = 3", "node = 3\nhears_first_seconds = 61", "hears_first_seconds"),
            ("node = 3", "node = 3\nrack = \"row 7\"", "rack"),
            ("node = 3", "node = 3\nhost = \"a b\"", "host"),
            ("node = 3", "node = 3\nclass = \"any\"", "class"),
            ("node = 3", "node = 3\nprimary_bytes_per_second = 1000", "primary_bytes_per_second"),
            (
                "node = 3",
                "node = 3\nreplication_bytes_per_second = 1249999",
                "replication_bytes_per_second",
            ),
        ] {
            let text = GOOD.replace(from, to);
            match text.parse::<NodeSettings>() {
                Err(NodeConfigError::Field { field: named, problem, remedy }) => {
                    assert_eq!(named, field, "{problem}");
                    assert!(!problem.is_empty() && !remedy.is_empty());
                }
                other => panic!("{field}: {other:?}"),
            }
        }
    }

    #[test]
    fn a_node_has_64_stores_and_a_label_of_64_characters() {
        let stores = |count: u32| {
            let disks: Vec<String> = (0..count).map(|disk| format!("/disks/{disk}")).collect();
            format!("stores = {disks:?}")
        };
        let rack = |characters| format!("rack = \"{}\"", "r".repeat(characters));
        for (largest, beyond, remedy) in [
            (stores(64), stores(65), "run a second node on this host"),
            (rack(64), rack(65), "at most 64 characters"),
        ] {
            format!("{GOOD}\n{largest}").parse::<NodeSettings>().unwrap();
            let refused =
                format!("{GOOD}\n{beyond}").parse::<NodeSettings>().unwrap_err().to_string();
            assert!(refused.contains(remedy), "{refused}");
        }
    }

    #[test]
    fn a_wildcard_needs_an_advertised_address_and_names_are_resolved() {
        let text = GOOD.replace("127.1.1.3:7000", "0.0.0.0:7000") + "\ntls_dir = \"x\"";
        assert!(text.parse::<NodeSettings>().is_err());
        let config: NodeSettings =
            format!("{text}\nprimary_advertised = \"localhost:17000\"").parse().unwrap();
        assert_eq!(config.advertised, [Some("127.0.0.1:17000".parse().unwrap()), None]);
    }

    #[test]
    fn a_public_address_is_taken_when_the_operator_insists() {
        let text = GOOD.replace("127.1.1.3:7000", "8.8.8.8:7000") + "\ninsecure = true";
        assert!(text.parse::<NodeSettings>().is_ok());
    }

    #[test]
    fn a_key_that_is_not_known_is_refused() {
        let text = format!("{GOOD}\njurnal_bytes = 1");
        let refused = text.parse::<NodeSettings>().unwrap_err();
        assert!(matches!(refused, NodeConfigError::Keys(_)), "{refused:?}");
        assert!(refused.to_string().contains("did you mean `journal_bytes`?"), "{refused}");
    }

    #[test]
    fn all_missing_keys_are_named_at_once_and_another_letter_case_is_spelled() {
        let refused = "Zone = \"a\"\nnode = 1".parse::<NodeSettings>().unwrap_err().to_string();
        assert!(
            refused.contains("`Zone` must be spelled `zone`; missing: `data_dir`, "),
            "{refused}"
        );
        assert!(refused.contains("`control`"), "{refused}");
    }

    #[test]
    fn a_file_saved_on_windows_is_read() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("node.toml");
        let text = format!("\u{feff}{}", GOOD.replace('\n', "\r\n"));
        let utf_16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [text.into_bytes(), utf_16] {
            std::fs::write(&file, bytes).unwrap();
            assert_eq!(NodeSettings::load(&file).unwrap(), GOOD.parse::<NodeSettings>().unwrap());
        }
    }

    #[test]
    fn the_listed_keys_are_those_of_the_file() {
        let refused = toml::from_str::<RawConfig>("no_such_key = 1").unwrap_err();
        let (_, known) = refused.message().split_once("expected").unwrap();
        let known: BTreeSet<&str> = known.split('`').skip(1).step_by(2).collect();
        let listed: BTreeSet<&str> = SETTINGS.iter().map(|setting| setting.key).collect();
        assert_eq!(known, listed);
    }

    #[test]
    fn words_and_schemes_may_have_any_letter_case() {
        let with = |text: &str, engine: &str| -> NodeSettings {
            format!("{text}\nio_engine = \"{engine}\"").parse().unwrap()
        };
        assert_eq!(with(&GOOD.replace("http:", "HTTP:"), "Threads"), with(GOOD, "threads"));
    }
}

//! The keys of a node's configuration file: one row each, with its type, default, unit, range and meaning. The parser
//! and `docs/reference/configuration.md` both follow from the rows.

use ashlar_types::setting::Setting;
use std::path::PathBuf;

macro_rules! keys {
    ($($key:ident: $type:ty = $kind:ident($($text:literal),* $(,)?),)*) => {
        /// Every key, in the order of the page.
        pub const SETTINGS: &[Setting] = &[$(Setting::$kind(stringify!($key), $($text),*),)*];

        /// The file's content before validation.
        #[derive(Debug, serde::Deserialize)]
        #[serde(deny_unknown_fields)]
        pub(super) struct RawConfig { $(pub(super) $key: $type,)* }
    };
}

impl RawConfig {
    /// Reads a file that has these keys. The defaults are appended, so that errors keep their line numbers.
    pub(super) fn parse(text: &str, keys: &[String]) -> Result<Self, toml::de::Error> {
        let missing = SETTINGS.iter().filter(|setting| !keys.iter().any(|key| key == setting.key));
        let defaults: String = missing
            .filter_map(|setting| Some(format!("\n{} = {}", setting.key, setting.default?)))
            .collect();
        toml::from_str(&format!("{text}{defaults}"))
    }
}

keys! {
    zone: String = required("name", "1 to 8 characters of a-z and 0-9", "Zone of the node."),
    node: u32 = required(
        "number",
        "from 1",
        "Number of the node, unique in its zone. It stays with the node's disks.",
    ),
    data_dir: PathBuf = required(
        "folder",
        "",
        "Folder for the node's small files, and for its store if `stores` is empty. Created if it is missing.",
    ),
    stores: Vec<PathBuf> = optional(
        "[]",
        "folders",
        "at most 64",
        "One folder for each disk. Empty: the folder `store` in `data_dir`.",
    ),
    capacity_bytes: u64 = optional(
        "0",
        "bytes",
        "from 67108864 (64 MiB), or 0",
        "Capacity of each store for replicas. Its file system needs [more](../internals/disk.md#space). 0: at each start, 90 % of \
         what the store has taken and could still take of its file system.",
    ),
    primary_address: String = required(
        "host:port",
        "an address of this host",
        "Listener on the primary network: clients, other nodes, members. With port 0 the host \
         chooses a port at each start.",
    ),
    replication_address: String = required(
        "host:port",
        "an address of this host, not `primary_address`",
        "Listener on the replication network: other nodes, members.",
    ),
    primary_advertised: String = optional(
        "\"\"",
        "host:port",
        "empty: `primary_address`",
        "Where others reach that listener, as behind NAT. The listener may then have a wildcard address.",
    ),
    replication_advertised: String = optional("\"\"", "host:port", "empty: `replication_address`", "The same for the replication network."),
    tls_dir: String = optional(
        "\"\"",
        "folder",
        "",
        "Its [certificate](../operate/security.md), without which it then does not start. Allows public addresses. Empty: `tls/node` \
         beside this file, once that has one.",
    ),
    control: Vec<String> = required(
        "list of host:port",
        "at least one",
        "Members of the zone's control plane. Needed for the first start; afterwards the node saves the list \
         that the zone sends it.",
    ),
    primary_bytes_per_second: u64 = optional(
        "0",
        "bytes per second",
        "from 1250000 (10 Mbit/s); 0: not known",
        "Bandwidth of this host's primary network, each way: 125000000 for 1 Gbit/s. Data then \
         [takes at most 80 %](../operate/networks.md#ceilings) of it.",
    ),
    replication_bytes_per_second: u64 = optional(
        "0",
        "bytes per second",
        "from 1250000 (10 Mbit/s); 0: not known",
        "The same for the replication network. If both are known, data may leave a [poor primary \
         network](../operate/networks.md#data-that-leaves-a-poor-primary-network).",
    ),
    deliverable_iops: u64 = optional(
        "0",
        "writes per second",
        "any; 0: the most that it has done",
        "Writes to replicas that this node can take, for [reservations](../operate/capacity.md#reservations).",
    ),
    deliverable_bytes_per_second: u64 = optional(
        "0",
        "bytes per second",
        "any; 0: the most that it has done",
        "The same in bytes.",
    ),
    rack: String = optional(
        "\"\"",
        "label",
        "at most 64 characters of a-z A-Z 0-9 . _ -",
        "Failure domain of the node (power, switch). Replicas of a chunk are placed under \
         different labels where that is possible.",
    ),
    host: String = optional(
        "\"\"",
        "label",
        "like `rack`; empty: the node is a host of its own",
        "The machine of the node. No two replicas of a chunk share a host.",
    ),
    class: String = optional(
        "\"\"",
        "label",
        "like `rack`, but not `any`; empty: none",
        "The class of all the node's stores, such as `nvme` or `hdd`.",
    ),
    http_listen: String = optional(
        "\"127.0.0.1:7080\"",
        "host:port",
        "empty: none",
        "Listener for [metrics](../operate/monitoring.md).",
    ),
    insecure: bool = optional(
        "false",
        "",
        "",
        "Listen on addresses that are neither loopback nor private, although nothing is \
         encrypted or authenticated.",
    ),
    readopt_window_seconds: u64 = optional(
        "600",
        "seconds",
        "",
        "How long to wait for an unavailable replica before rebuilding it elsewhere. A chunk that is down to \
         one replica, or whose writes are blocked, is rebuilt at once.",
    ),
    copy_bytes_per_second_min: u64 = optional(
        "33554432",
        "bytes per second",
        "0: copies and uploads never wait for clients",
        "Lowest limit, sent and received, on the rate to [rebuild replicas](../operate/rebuilds.md#how-fast-replicas-are-rebuilt) \
         under any load. Nodes copy faster if they are less busy, or have fast networks and disks. \
         Uploads of snapshots get a sixteenth of it.",
    ),
    // Opening the stream takes about 20 ms.
    hears_first_seconds: u64 = optional(
        "1",
        "seconds",
        "at most 60",
        "How long a starting node delays clients while it waits for the control plane, which \
         may have [revoked](../operate/recovery.md#revoked-stores) its stores meanwhile.",
    ),
    scrub_bytes_per_second: u64 = optional(
        "16777216",
        "bytes per second",
        "0: no scrub",
        "Scrub rate: how fast an idle node reads its blocks to detect damage.",
    ),
    // A week is enough for a disk of 10 TB.
    scrub_cycle_seconds: u64 = optional(
        "604800",
        "seconds",
        "from 1",
        "Scrub interval: every block is read once in this time. A busy node reads only as fast as this requires.",
    ),
    disk_timeout_seconds: u64 = optional(
        "90",
        "seconds",
        "from 5",
        "How long a disk may hang before its store fails. A failed store stays out of service until the node restarts.",
    ),
    // Twice the default would miss the target of a restart within a second.
    journal_bytes: u64 = optional(
        "268435456",
        "bytes",
        "16 MiB to 1 GiB, in steps of 64 KiB",
        "Journal size of each store. It is allocated when the store is created; later changes have no effect on \
         it. Startup reads the whole journal: about half a second for 256 MiB.",
    ),
    checkpoint_bytes: u64 = optional(
        "25165824",
        "bytes",
        "from 1 MiB",
        "Journalled data that a store keeps in [memory](../benchmarks/data-path.md#memory) before a checkpoint. More saves \
         disk writes, up to three eighths of the journal.",
    ),
    checksum_cache_bytes: u64 = optional(
        "0",
        "bytes",
        "0, or from 4 KiB",
        "Memory in which each store caches checksums. 1 MiB covers 1 GiB of data; a read beyond that takes a second disk \
         read. 0: 96 MiB per TiB of capacity, and at least 16 MiB.",
    ),
    io_engine: String = optional(
        "\"auto\"",
        "",
        "`auto`, `uring`, `threads`",
        "How disk operations are submitted to the kernel. `auto` uses io_uring where the kernel \
         allows it, and threads otherwise.",
    ),
}

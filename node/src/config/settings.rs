//! The keys of a node's configuration file, for `docs/configuration.md`. `docs/cli.md` lists the command-line
//! overrides.

use ashlar_types::setting::Setting;

/// Every key, in the order of the page.
pub const SETTINGS: &[Setting] = &[
    Setting::required("zone", "name", "1 to 8 characters of a-z and 0-9", "Zone of the node."),
    Setting::required(
        "node",
        "number",
        "from 1",
        "Number of the node, unique in its zone. It stays with the node's disks.",
    ),
    Setting::required(
        "data_dir",
        "folder",
        "",
        "Folder for the node's small files, and for its store if `stores` is empty. Created if it is missing.",
    ),
    Setting::optional(
        "stores",
        "[]",
        "folders",
        "at most 64",
        "One folder for each disk. Empty: the folder `store` in `data_dir`.",
    ),
    Setting::required(
        "capacity_bytes",
        "bytes",
        "from 67108864 (64 MiB)",
        "Capacity of each store for replicas. Its file system needs [more](disk.md#space).",
    ),
    Setting::required(
        "primary_address",
        "ip:port",
        "an address of this host",
        "Listener on the primary network: clients, other nodes, members. With port 0 the host \
         chooses a port at each start.",
    ),
    Setting::required(
        "replication_address",
        "ip:port",
        "an address of this host, not `primary_address`",
        "Listener on the replication network: other nodes, members.",
    ),
    Setting::required(
        "control",
        "list of ip:port",
        "at least one",
        "Members of the zone's control plane. Needed for the first start; afterwards the node saves the list \
         that the zone sends it.",
    ),
    Setting::optional(
        "primary_bytes_per_second",
        "0",
        "bytes per second",
        "from 1250000 (10 Mbit/s); 0: not known",
        "Bandwidth of this host's primary network, each way: 125000000 for 1 Gbit/s. Data then \
         [takes at most 80 %](networks.md#ceilings) of it.",
    ),
    Setting::optional(
        "replication_bytes_per_second",
        "0",
        "bytes per second",
        "from 1250000 (10 Mbit/s); 0: not known",
        "The same for the replication network. If both are known, data may leave a [poor primary \
         network](networks.md#data-that-leaves-a-poor-primary-network).",
    ),
    Setting::optional(
        "rack",
        "\"\"",
        "label",
        "at most 64 characters of a-z A-Z 0-9 . _ -",
        "Failure domain of the node (power, switch). Replicas of a chunk are placed under \
         different labels where that is possible.",
    ),
    Setting::optional(
        "insecure",
        "false",
        "",
        "",
        "Listen on addresses that are neither loopback nor private, although nothing is \
         encrypted or authenticated.",
    ),
    Setting::optional(
        "readopt_window_seconds",
        "600",
        "seconds",
        "",
        "How long to wait for an unavailable replica before rebuilding it elsewhere. A chunk that is down to \
         one replica, or whose writes are blocked, is rebuilt at once.",
    ),
    Setting::optional(
        "copy_bytes_per_second_min",
        "33554432",
        "bytes per second",
        "0: copies never wait for clients",
        "Lowest limit, sent and received, on the rate to [rebuild replicas](operate.md#how-fast-replicas-are-rebuilt) \
         under any load. Nodes copy faster if they are less busy, or have fast networks and disks.",
    ),
    Setting::optional(
        "hears_first_seconds",
        "1",
        "seconds",
        "at most 60",
        "How long a starting node delays clients while it waits for the control plane, which \
         may have [revoked](recovery.md#revoked-stores) its stores meanwhile.",
    ),
    Setting::optional(
        "scrub_bytes_per_second",
        "16777216",
        "bytes per second",
        "0: no scrub",
        "Scrub rate: how fast an idle node reads its blocks to detect damage.",
    ),
    Setting::optional(
        "scrub_cycle_seconds",
        "604800",
        "seconds",
        "from 1",
        "Scrub interval: every block is read once in this time. A busy node reads only as fast as this requires.",
    ),
    Setting::optional(
        "disk_timeout_seconds",
        "90",
        "seconds",
        "from 5",
        "How long a disk may hang before its store fails. A failed store stays out of service until the node restarts.",
    ),
    Setting::optional(
        "journal_bytes",
        "268435456",
        "bytes",
        "16 MiB to 1 GiB, in steps of 64 KiB",
        "Journal size of each store. It is allocated when the store is created; later changes have no effect on \
         it. Startup reads the whole journal: about half a second for 256 MiB.",
    ),
    Setting::optional(
        "checkpoint_bytes",
        "25165824",
        "bytes",
        "from 1 MiB",
        "Journalled data that a store keeps in [memory](performance.md#memory) before a checkpoint. More saves \
         disk writes, up to three eighths of the journal.",
    ),
    Setting::optional(
        "io_engine",
        "\"auto\"",
        "",
        "`auto`, `uring`, `threads`",
        "How disk operations are submitted to the kernel. `auto` uses io_uring where the kernel \
         allows it, and threads otherwise.",
    ),
];

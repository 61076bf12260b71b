//! The keys of a member's file for `docs/reference/configuration.md`.

use ashlar_types::setting::Setting;

/// Every key, in the order of the page.
pub const SETTINGS: &[Setting] = &[
    Setting::required("zone", "name", "1 to 8 characters of a-z and 0-9", "Zone of the member."),
    Setting::required(
        "member",
        "number",
        "from 1",
        "Number of the member. A member added later gets its number from `ashlar controlplane \
         add`.",
    ),
    Setting::required("data_dir", "folder", "", "Data folder, never shared."),
    Setting::required(
        "listen",
        "host:port",
        "",
        "gRPC listen address for nodes, clients, operators and other members. They dial the one in `peers`, or that \
         the member was added with, which may differ, as behind NAT.",
    ),
    Setting::optional(
        "peers",
        "{}",
        "number = host:port",
        "1, 3 or 5, including this one",
        "The zone's initial members. Required without `join`. After a membership change, the \
         zone's own list takes precedence.",
    ),
    Setting::optional(
        "bootstrap",
        "false",
        "",
        "",
        "Allows an empty data folder in a new zone. Remove it once the zone has formed: a \
         member that has lost its disk must not vote again.",
    ),
    Setting::optional(
        "join",
        "[]",
        "list of host:port",
        "without `peers` and `bootstrap`",
        "Existing members of the zone that this member joins.",
    ),
    Setting::optional(
        "zones",
        "{}",
        "name = list of host:port",
        "16 zones, 10 addresses each",
        "The zones of the region, with some members of each. Calls for another zone are \
         forwarded there. May include this zone, so that all members can use the same \
         table.",
    ),
    Setting::optional(
        "http_listen",
        "\"127.0.0.1:7180\"",
        "host:port",
        "empty: none",
        "Listener for [metrics and the console](../operate/monitoring.md).",
    ),
    Setting::optional(
        "tls_dir",
        "\"\"",
        "folder",
        "",
        "Its [certificate](../operate/security.md), without which it then does not start. Allows public addresses. Empty: \
         `tls/member` beside this file, once that has one.",
    ),
    Setting::optional(
        "insecure",
        "false",
        "",
        "",
        "Listen on an address that is neither loopback nor private, although nothing is \
         encrypted or authenticated.",
    ),
    Setting::optional(
        "snapshots.repository",
        "\"\"",
        "location",
        "",
        "Where [snapshots](../use/snapshots.md#the-repository) are kept: a folder that all members \
         share, or `s3://BUCKET/PREFIX?credentials=FILE`. Must match on all members of all zones.",
    ),
    Setting::optional(
        "snapshots.copy_to",
        "{}",
        "name = location",
        "",
        "Other repositories, for `ashlar snapshot copy --to NAME`.",
    ),
    Setting::optional(
        "snapshots.recycle_hours",
        "168",
        "hours",
        "",
        "How long a deleted snapshot stays in the recycle bin.",
    ),
    Setting::optional(
        "snapshots.protective_per_hour",
        "60",
        "snapshots",
        "",
        "Most snapshots that a zone takes unasked, of volumes with one replica left. 0: none.",
    ),
    Setting::optional(
        "placement.peers_per_node_max",
        "32",
        "nodes",
        "5 to 1024",
        "Soft limit on the number of other nodes that a node shares chunks with \
         ([reason](../internals/decisions/0014-placement.md)). Must match on all members.",
    ),
    Setting::optional(
        "placement.headroom_percent",
        "20",
        "percent",
        "0 to 50",
        "Maximum share of the zone's capacity reserved for rebuilding replicas ([what is \
         reserved](../internals/design.md#7-rebuilding-replicas)). 0: none. Must match on all members.",
    ),
    Setting::optional(
        "timing.raft_heartbeat_millis",
        "100",
        "milliseconds",
        "from 50",
        "How often the leader sends heartbeats to the other members.",
    ),
    Setting::optional(
        "timing.raft_election_millis",
        "600",
        "milliseconds",
        "at least three heartbeats",
        "Minimum election timeout. The maximum is twice this.",
    ),
    Setting::optional(
        "timing.compact_after_entries",
        "8192",
        "log entries",
        "",
        "Number of entries after which a snapshot is taken and the log is compacted.",
    ),
    Setting::optional(
        "small_chunks",
        "false",
        "",
        "",
        "For tests: volumes may have chunks below 64 MiB, down to 64 KiB. Must match on all \
         members.",
    ),
];

//! Tests of real processes, in one program so that others can run while one waits.
//!
//! To run one file: `cargo test --workspace --test live histories:: -- --include-ignored`.

mod arm64;
mod bad_input;
mod balance;
mod capacity;
mod cells;
mod chaos;
mod chart;
mod checksum_table;
mod classes;
mod clones;
mod command_line;
mod containers;
mod daemon_restarts;
mod databases;
mod descriptors;
mod dev;
mod dev_networks;
mod disk_faults;
mod doctor;
mod drain;
mod drills;
mod drives;
mod exchanges;
mod exports;
mod failures;
mod fencing;
mod floods;
mod flushes;
mod forced;
mod grow;
mod guest;
mod histories;
mod hostile;
mod identity;
mod incidents;
mod kernel_nbd;
mod layers;
mod locality;
mod machines;
mod maintenance;
mod many_chunks;
mod members;
mod memory;
mod monitoring;
mod network_table;
mod networks;
mod operations;
mod outages;
mod overcommit;
mod pauses;
mod poison;
mod proxmox;
mod readers;
mod real_sizes;
mod recorded;
mod recovery;
mod recovery_speed;
mod region_calls;
mod released;
mod remirror;
mod removed_node;
mod repeated;
mod rescue;
mod restored_node;
mod retire;
mod salvage;
mod security;
mod settings;
mod short_memory;
mod small_clusters;
mod snapshot_limits;
mod snapshots;
mod space;
mod speed;
mod stopped_primary;
mod surface;
mod throttles;
mod transfers;
mod tutorial;
mod ublk;
mod upgrade;
mod users_paths;
mod volume_limits;
mod watch;
mod whole_host;

/// Tests start in the order of their names. This one takes minutes, so it starts first, and runs beside all others.
#[path = "."]
mod all_along {
    mod whole_product;
}

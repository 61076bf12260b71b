//! All durations and limits that the core uses. The defaults are those of design.md.

use core::time::Duration;

/// Durations and bounds of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeTiming {
    /// Interval between beats to a peer on each network (section 4.4).
    pub beat: Duration,
    /// How long a lease given to a peer binds this node, from the receipt of the beat (section 4.4).
    pub lease_granted: Duration,
    /// How much of a lease its holder uses, from the sending of the beat: less, since clocks drift.
    pub lease_used: Duration,
    /// Interval between heartbeats to the control plane (section 5).
    pub heartbeat: Duration,
    /// Silence on both networks after which a secondary is proposed for removal (section 6).
    pub silence: Duration,
    /// A longer gap between two ticks counts as a pause of this node, which invalidates the silences that it has
    /// measured (section 6).
    pub tick_gap: Duration,
    /// How long the primary network of a pair must be good again before its traffic returns from the
    /// replication network (section 5).
    pub return_to_primary: Duration,
    /// How long the primary network of a pair must have been much too slow or lossy before its traffic leaves it
    /// although it is up, if the capacities of both networks are known.
    pub overflow_after: Duration,
    /// How long it must then be healthy before the traffic returns.
    pub overflow_return: Duration,
    /// How long all replicas may wait for one replica's disk before it is replaced (section 4.7).
    pub slow: Duration,
    /// Timeout for a store read while there are no writes. Loaded disks are slow too.
    pub slow_read: Duration,
    /// Backoff before a replica that was too slow is filled again.
    pub slow_rest: Duration,
    /// How long a replica removed only for slowness triggers no search (4.7).
    pub slow_search: Duration,
    /// Retry interval for proposals, collects and queries.
    pub retry: Duration,
    /// How long a mirror or copy to a reachable follower may be unacknowledged before the follower is probed for lost
    /// messages (`primary/resend.rs`). Several other timeouts derive from it.
    pub stall: Duration,
    /// How long a stale replica is preferred to a new placement (section 7).
    pub readopt_window: Duration,
    /// Prefer former replicas to new placements, and back off searches (section 7). Only the simulator turns this off,
    /// to show its value: a primary then searches at once and endlessly.
    pub prefers_former: bool,
    /// Delay from erasing a volume's replicas here to asking the control plane whether the volume has ended. A leader
    /// deposed before the volume was created must know by then that it is deposed.
    pub ended_asked: Duration,
    /// Maximum primaries on this node that collect histories concurrently to open their terms. An opening takes a few
    /// journal syncs, about ten milliseconds. The other nodes would need that long just to read more requests than
    /// this.
    pub openings_max: usize,
    /// Maximum concurrent fills on this node as primary, not counting small ones (`urgency.rs`). A few keep both reads
    /// and sends busy; many would take disk time from clients.
    pub fills_max: usize,
    /// Full-length copies in flight per fill; more if they are shorter.
    pub copies_in_flight_max: u32,
    /// Blocks of one copy.
    pub copy_blocks: u32,
    /// The lowest rate to which requests throttle the copies that a node sends and accepts (`copy_pace.rs`). 0: requests
    /// never throttle copies.
    pub copy_bytes_per_second_min: u64,
    /// Requests that may wait for one chunk (opening a term, too few replicas).
    pub waiting_max: usize,
    /// Per-chunk limit in bytes, applied separately to waiting content, content in flight, and content retained for
    /// learners.
    pub chunk_bytes_max: usize,
    /// Capacity of the primary network in each direction; data uses a share of it (`networks.rs`). 0: unknown, and data
    /// is not limited.
    pub primary_bytes_per_second: u64,
    /// Capacity of the replication network, likewise.
    pub replication_bytes_per_second: u64,
    /// Those capacities are the host's, and all nodes with the same IP address get equal shares.
    pub shares_networks: bool,
    /// Scrub rate of an idle node; 0: no scrub.
    pub scrub_bytes_per_second: u64,
    /// Time in which the scrub reads every block once (section 8).
    pub scrub_cycle: Duration,
    /// Maximum writes in flight or retained for a learner. Above this its fill restarts, and at twice as many no
    /// further write begins.
    pub learner_lag_max: usize,
}

impl Default for NodeTiming {
    fn default() -> Self {
        Self {
            beat: Duration::from_millis(150),
            lease_granted: Duration::from_millis(500),
            lease_used: Duration::from_millis(400),
            heartbeat: Duration::from_millis(300),
            silence: Duration::from_secs(1),
            tick_gap: Duration::from_millis(300),
            return_to_primary: Duration::from_secs(2),
            overflow_after: Duration::from_secs(60),
            overflow_return: Duration::from_secs(60),
            slow: Duration::from_secs(1),
            slow_read: Duration::from_secs(5),
            slow_rest: Duration::from_secs(30),
            slow_search: Duration::from_secs(300),
            retry: Duration::from_millis(200),
            stall: Duration::from_millis(500),
            readopt_window: Duration::from_secs(600),
            prefers_former: true,
            ended_asked: Duration::from_secs(10),
            openings_max: 2_048,
            fills_max: 4,
            copies_in_flight_max: 4,
            copy_blocks: 64,
            copy_bytes_per_second_min: 32 << 20,
            waiting_max: 2_048,
            chunk_bytes_max: 64 << 20,
            primary_bytes_per_second: 0,
            replication_bytes_per_second: 0,
            shares_networks: false,
            scrub_bytes_per_second: 0,
            scrub_cycle: Duration::from_secs(7 * 24 * 3_600),
            learner_lag_max: 4_096,
        }
    }
}

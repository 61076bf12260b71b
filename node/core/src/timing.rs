//! All durations and limits that the core uses. The defaults are those of design.md.

use core::time::Duration;

/// Durations and bounds of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeTiming {
    /// Between two beats to a peer on each network (section 4.4).
    pub beat: Duration,
    /// How long a lease given to a peer binds this node, from the receipt of the beat (section 4.4).
    pub lease_granted: Duration,
    /// How much of a lease its holder uses, from the sending of the beat: less, since clocks drift.
    pub lease_used: Duration,
    /// Between two heartbeats to the control plane (section 5).
    pub heartbeat: Duration,
    /// Silence on both networks after which a secondary is proposed for removal (section 6).
    pub silence: Duration,
    /// A gap between two ticks of this node above which it does not trust the silences that it has
    /// counted: it was not listening (section 6).
    pub tick_gap: Duration,
    /// How long the primary network of a pair must be good again before its traffic returns from the
    /// replication network (section 5).
    pub return_to_primary: Duration,
    /// How long the primary network of a pair must have been much too slow or lossy before its traffic leaves it although it
    /// is up, if the capacities of both networks are known.
    pub overflow_after: Duration,
    /// How long it must be well then before the traffic returns.
    pub overflow_return: Duration,
    /// How long all may wait for one replica's disk before it is replaced (section 4.7).
    pub slow: Duration,
    /// How long the store may owe a read while nobody writes: disks under load take long, too.
    pub slow_read: Duration,
    /// How long a replica that was too slow rests before it is filled again.
    pub slow_rest: Duration,
    /// For how long a replica that was lost to slowness alone starts no search for a new home (4.7).
    pub slow_search: Duration,
    /// Before the same proposal, collect or question is sent again.
    pub retry: Duration,
    /// Before unacknowledged mirrors are sent again to a follower that is reachable.
    pub stall: Duration,
    /// How long a stale replica is preferred to a new home (section 7).
    pub readopt_window: Duration,
    /// Former replicas are preferred to new homes, and searches for those back off (section 7). Off in
    /// the simulator alone, to show what that is worth: a primary searches at once and without end then.
    pub prefers_former: bool,
    /// How long a volume has had erased replicas here before the control plane is asked whether it has ended. A leader
    /// that was replaced before the volume was made has to know that by then.
    pub ended_asked: Duration,
    /// Primaries of this node that ask other replicas what they have at the same time, to open their terms. An opening
    /// takes some syncs of journals: ten milliseconds or so. More than this many would take the other nodes as long to
    /// read.
    pub openings_max: usize,
    /// Maximum concurrent fills on this node as primary, not counting small ones (`urgency.rs`). A few keep both reads
    /// and sends busy; many would take disk time from clients.
    pub fills_max: usize,
    /// Copies in flight of one fill, of full length or more of shorter ones.
    pub copies_in_flight_max: u32,
    /// Blocks of one copy.
    pub copy_blocks: u32,
    /// Bytes of copies that a node sends in a second, and takes, however many requests it has (`copy_pace.rs`). 0: copies
    /// never wait for requests.
    pub copy_bytes_per_second_min: u64,
    /// Requests that may wait for one chunk (opening a term, too few replicas).
    pub waiting_max: usize,
    /// Bytes of content that may wait for one chunk, that may be in flight, and that may be kept
    /// for its learners: three bounds of this size each.
    pub chunk_bytes_max: usize,
    /// Bytes that the primary network carries in a second, each way: data takes a part of that (`networks.rs`). 0: not
    /// known, and data takes whatever there is.
    pub primary_bytes_per_second: u64,
    /// The same of the replication network.
    pub replication_bytes_per_second: u64,
    /// Bytes that the scrub reads in a second while the node has nothing else to do; 0: no scrub.
    pub scrub_bytes_per_second: u64,
    /// Time in which the scrub reads every block once (section 8).
    pub scrub_cycle: Duration,
    /// Writes that may be in flight or kept for a learner; above, its fill starts over, and at twice as
    /// many no further write begins.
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
            scrub_bytes_per_second: 0,
            scrub_cycle: Duration::from_secs(7 * 24 * 3_600),
            learner_lag_max: 4_096,
        }
    }
}

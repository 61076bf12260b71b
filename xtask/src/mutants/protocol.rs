//! Mutants of the acknowledgement rules for writes, reads, epochs and leases.

use super::Mutant;
use super::check::MutantCheck;

const NODE: MutantCheck = MutantCheck::Cores { folder: "node/core", name: "node::" };
const CUTS: MutantCheck =
    MutantCheck::Swarm(&["--faults", "pause-node,isolate,cut-nodes,turn-away,crash-node"]);
const SECONDARY: &str = "node/core/src/replica/secondary.rs";
const WRITE: &str = "node/core/src/primary/write.rs";
const OPENING: &str = "node/core/src/primary/opening.rs";
const WINDOW: &str = "client/core/src/window.rs";
const LEASE: &str = "node/core/src/lease.rs";

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        rule: "a write is acknowledged only when every in-sync replica has it",
        changes: &[(WRITE, "fold(self.own_durable, «Lsn::min»)", "Lsn::max")],
        noticed_by: &[NODE, CUTS],
    },
    Mutant {
        rule: "a write is acknowledged only when it is on the primary's own stable media",
        changes: &[(WRITE, "write.seq <= journalled", "true")],
        noticed_by: &[NODE],
    },
    Mutant {
        rule: "with fewer than copies_min in sync nothing is acknowledged",
        changes: &[(WRITE, "«durable.config.may_acknowledge()» {", "true")],
        noticed_by: &[NODE],
    },
    Mutant {
        rule: "a message that depends on a record is sent only when the record is durable",
        changes: &[("node/core/src/gate.rs", "self.durable >= self.needed", "true")],
        noticed_by: &[
            NODE,
            MutantCheck::Swarm(&["--faults", "crash-node,power-off,stall-disk,crash-all"]),
        ],
    },
    Mutant {
        rule: "a promotion is on stable media before it is proposed",
        changes: &[(
            "node/core/src/primary/fill.rs",
            "context.effect(NodeEffect::Control(ControlUp::Propose(vec![proposal])))",
            "context.out.push(NodeEffect::Control(ControlUp::Propose(vec![proposal])))",
        )],
        noticed_by: &[NODE],
    },
    Mutant {
        rule: "a secondary refuses a lower epoch",
        changes: &[(SECONDARY, "«epoch < config.epoch» ||", "false")],
        noticed_by: &[
            NODE,
            MutantCheck::Scenario("attached-elsewhere-and-the-primary-is-not-told"),
        ],
    },
    Mutant {
        rule: "a secondary refuses a lower term",
        changes: &[(SECONDARY, "if «term < self.durable.term» {", "false")],
        noticed_by: &[NODE],
    },
    Mutant {
        rule: "secondaries of a later epoch tell a primary that was replaced, and confirm nothing to it",
        changes: &[
            (SECONDARY, "«epoch < config.epoch» ||", "false"),
            (SECONDARY, "|| «from != config.primary.node» {", "false"),
            (
                SECONDARY,
                "if «!matches!(self.role, ReplicaRole::Secondary(_))» {\n            return Err(PeerRefusal::NotHeld)",
                "false",
            ),
            (SECONDARY, "if «term < self.durable.term» {", "false"),
        ],
        noticed_by: &[MutantCheck::Region("replaced-while-paused")],
    },
    Mutant {
        rule: "a secondary adopts an epoch before it takes a write under it",
        changes: &[(SECONDARY, "if «epoch > config.epoch» {", "false")],
        noticed_by: &[NODE],
    },
    Mutant {
        rule: "a secondary applies writes strictly in order",
        changes: &[(SECONDARY, "lsn > self.durable.last.next()", "false")],
        noticed_by: &[NODE],
    },
    Mutant {
        rule: "an order of a lower control-plane term is refused",
        changes: &[("node/core/src/machine/orders.rs", "order.term < self.control_term", "false")],
        noticed_by: &[NODE],
    },
    Mutant {
        rule: "nothing is acknowledged to a client whose attachment has ended",
        changes: &[(
            "node/core/src/primary/fence.rs",
            "config.generation <= self.generation",
            "true",
        )],
        noticed_by: &[NODE],
    },
    Mutant {
        rule: "a read shows nothing that is not committed",
        changes: &[("node/core/src/primary/read.rs", "op.seen <= committed", "true")],
        noticed_by: &[NODE],
    },
    Mutant {
        rule: "a read is answered under a lease, or after secondaries have confirmed the primary since it came",
        changes: &[("node/core/src/primary/read.rs", "leased || op.round <= confirmed", "true")],
        noticed_by: &[NODE],
    },
    Mutant {
        rule: "a lease ends for its holder, counted from the sending of the beat",
        changes: &[(LEASE, "&& «now < held.until»", "true")],
        noticed_by: &[NODE, CUTS],
    },
    Mutant {
        rule: "a new primary and its secondaries wait until the leases of the former one have run out",
        changes: &[
            (SECONDARY, "!self.lease_wait.is_over(context.now)", "false"),
            (OPENING, "!self.lease_wait.is_over(context.now)", "false"),
        ],
        noticed_by: &[NODE, MutantCheck::Scenario("n16-granters-restart")],
    },
    Mutant {
        rule: "a primary that steps down ends the wait for its own lease alone",
        changes: &[(LEASE, "«self.is_over(now)».then_some", "true")],
        noticed_by: &[NODE],
    },
    Mutant {
        rule: "a chunk that is taken from a holder is excepted from its lease",
        changes: &[(
            "node/core/src/replica/mod.rs",
            "former != config.primary.node && former != context.me.node",
            "false",
        )],
        noticed_by: &[NODE],
    },
    Mutant {
        rule: "a restarted node honours every lease that its earlier process may have granted",
        changes: &[(
            "node/core/src/beats.rs",
            "given.until.max(self.started + self.timing.lease_granted)",
            "given.until",
        )],
        noticed_by: &[MutantCheck::Scenario("n16-granters-restart")],
    },
    Mutant {
        rule: "no lease of a granter whose clock runs ahead is trusted",
        changes: &[(LEASE, "drift.is_trusted(now)", "true")],
        noticed_by: &[MutantCheck::Scenario("n57-clocks-far-apart")],
    },
    Mutant {
        rule: "a new primary overwrites what it does not know to be committed before it serves",
        changes: &[(
            OPENING,
            "*begun >= ranges.len() && opened && self.committed >= durable.last",
            "opened",
        )],
        noticed_by: &[NODE],
    },
    Mutant {
        rule: "a primary that lacks committed writes does not go on",
        changes: &[(OPENING, "if «committed > durable.last» {", "false")],
        noticed_by: &[NODE],
    },
    Mutant {
        rule: "an opening is accepted only by a follower that is complete to its base",
        changes: &[(SECONDARY, "«self.durable.last < base» ||", "false")],
        noticed_by: &[NODE],
    },
    Mutant {
        rule: "an opening names no more than its followers can answer in one frame",
        changes: &[(
            "node/core/src/primary/divergent_ranges.rs",
            "RANGES_WITH_COMMITTED_TRIMS_MAX.saturating_sub(all.len())",
            "usize::MAX",
        )],
        noticed_by: &[NODE],
    },
    Mutant {
        rule: "only holes may be longer than a frame",
        changes: &[("node/core/src/primary/requests.rs", "self.what.is_too_long()", "false")],
        noticed_by: &[NODE],
    },
    Mutant {
        rule: "simultaneous proposals of many chunks share one message",
        changes: &[(
            "node/core/src/outbox.rs",
            "proposals.len() + more.len() <= PROPOSALS_MAX",
            "false",
        )],
        noticed_by: &[NODE],
    },
    Mutant {
        rule: "a term ignores the results of an earlier term's disk reads",
        changes: &[(
            "node/core/src/primary/mod.rs",
            "«term != self.term» {\n            return;\n        }\n        match wanted",
            "false",
        )],
        noticed_by: &[NODE, MutantCheck::Scenario("late-reads-through-two-elections")],
    },
    Mutant {
        rule: "refusals of what was sent before a resend cause no other one",
        changes: &[("node/core/src/primary/resend.rs", "self.answered >= self.resent", "true")],
        noticed_by: &[NODE, MutantCheck::Scenario("bulk-and-links-that-break")],
    },
    Mutant {
        rule: "a peer that is heard but answers no beat is silent",
        changes: &[("node/core/src/peers.rs", "if «is_deaf» {", "false")],
        noticed_by: &[NODE, MutantCheck::Scenario("n17-firewall-blocks-both-secondaries")],
    },
    Mutant {
        rule: "nodes that meet use the primary network, whichever is connected first",
        changes: &[(
            "node/core/src/peers.rs",
            "if «peer.primary.is_first_connect_pending(now, since, timing)»",
            "false",
        )],
        noticed_by: &[NODE, MutantCheck::Scenario("nodes-meet-on-the-primary-net")],
    },
    Mutant {
        rule: "a slow network that all replicas share marks none of them as slow",
        changes: &[(
            "node/core/src/primary/slow.rs",
            "self.transit_time(&lag, context)",
            "core::time::Duration::ZERO",
        )],
        noticed_by: &[NODE, MutantCheck::Scenario("bulk-over-any-network")],
    },
    Mutant {
        rule: "data stays within its share of a network",
        changes: &[(
            "node/core/src/networks/budget.rs",
            "bytes == 0 || self.busy_until <= now || until <= now + AT_ONCE",
            "true",
        )],
        noticed_by: &[NODE],
    },
    Mutant {
        rule: "messages about a chunk keep their order while data waits",
        changes: &[(
            "node/core/src/networks.rs",
            "(chunk.is_none() || !self.waiting.contains_key(&(to, chunk)))",
            "true",
        )],
        noticed_by: &[NODE],
    },
    Mutant {
        rule: "no pair leaves a primary network that may be slow for this node's own data",
        changes: &[("node/core/src/networks.rs", "is_quiet && primary.waiting.is_empty()", "true")],
        noticed_by: &[NODE],
    },
    Mutant {
        rule: "a late answer is no reason to send a write again",
        changes: &[(
            "node/core/src/primary/resend.rs",
            "&& !asked_recently {\n                «self.ask(at, durable, context)»",
            "self.send_writes(at, self.followers[at].acked, durable, context); self.ask(at, durable, context)",
        )],
        noticed_by: &[NODE, MutantCheck::Scenario("bulk-over-any-network")],
    },
    Mutant {
        rule: "a long trim in flight is one range of the next opening",
        changes: &[(
            "node/core/src/primary/divergent_ranges.rs",
            "match «is_trim(range)» {",
            "false",
        )],
        noticed_by: &[NODE, MutantCheck::Scenario("long-trims-and-a-killed-primary")],
    },
    Mutant {
        rule: "a lease counts only from the process that has acknowledged the term",
        changes: &[(LEASE, "held.start == start", "true")],
        noticed_by: &[NODE, MutantCheck::Scenario("leases-of-empty-stores")],
    },
    Mutant {
        rule: "an opening fetches several ranges at once",
        changes: &[(OPENING, "«FETCHES_MAX».min(left.len())", "1")],
        noticed_by: &[NODE, MutantCheck::Scenario("take-over-of-many-writes")],
    },
    Mutant {
        rule: "an opening does not ask again for content that is on its way",
        changes: &[(OPENING, "(«has_answered» && again.is_due", "true")],
        noticed_by: &[MutantCheck::Scenario("take-over-of-many-writes")],
    },
    Mutant {
        rule: "a client's writes leave bytes of a connection to reads and trims",
        changes: &[(WINDOW, "self.bytes += bytes", ""), (WINDOW, "self.bytes -= bytes", "")],
        noticed_by: &[MutantCheck::Scenario("large-writes-wait-in-the-client")],
    },
    Mutant {
        rule: "a client's writes leave requests of a connection to reads and trims",
        changes: &[
            (WINDOW, "self.writes += usize::from(bytes > 0)", ""),
            (WINDOW, "self.writes -= usize::from(bytes > 0)", ""),
        ],
        noticed_by: &[MutantCheck::Scenario("small-writes-wait-in-the-client")],
    },
    Mutant {
        rule: "a node whose loop hangs welcomes no peer",
        changes: &[(
            "node/src/net/hello.rs",
            "match «timeout(HELLO_WITHIN, ping(net.events(remote.lane()))).await» {",
            "Ok(true)",
        )],
        noticed_by: &[MutantCheck::Unit { folder: "node", name: "a_peer_is_welcomed" }],
    },
    Mutant {
        rule: "a node whose loop hangs does not register",
        changes: &[("node/src/control.rs", "!«control.startup_gate.is_waiting()»", "true")],
        noticed_by: &[MutantCheck::Unit { folder: "node", name: "a_node_registers" }],
    },
    Mutant {
        rule: "a slow start does not delay the refusal of a revoked store",
        changes: &[("node/src/control.rs", "!«control.startup_gate.is_waiting()»", "false")],
        noticed_by: &[MutantCheck::Unit { folder: "node", name: "a_node_whose_clients_wait" }],
    },
    Mutant {
        rule: "busy sockets do not delay a tick",
        changes: &[("node/src/task.rs", "«TICK * 3 / 2»", "Duration::MAX")],
        noticed_by: &[MutantCheck::Unit { folder: "node", name: "a_tick_comes" }],
    },
    Mutant {
        rule: "large reads of one connection let a client's other requests pass",
        changes: &[("client/src/task/node_connection.rs", "if «bytes >= TURN_BYTES» {", "false")],
        noticed_by: &[MutantCheck::Unit { folder: "client", name: "much_to_read" }],
    },
    Mutant {
        rule: "a late tick does not delay the next heartbeat",
        changes: &[("node/core/src/machine/ticks.rs", "+ «TICK_JITTER» >=", "Duration::ZERO")],
        noticed_by: &[NODE],
    },
];

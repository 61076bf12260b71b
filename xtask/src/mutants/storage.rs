//! Mutants of node and member stores (including full ones), and of the guards against formatting or mounting over data.

use super::Mutant;
use super::check::MutantCheck;
use super::region::POWER_CUT;

const POINTS: MutantCheck = MutantCheck::Unit { folder: "node", name: "points::" };
const REFUSED: MutantCheck =
    MutantCheck::Cores { folder: "client/core", name: "client::refused::" };
const FULL: MutantCheck = MutantCheck::Unit { folder: "node", name: "full::" };
const LARGE: MutantCheck = MutantCheck::Unit { folder: "node", name: "large::" };
const POSTPONED: MutantCheck = MutantCheck::Unit { folder: "node", name: "postponed::" };
const TURNS: MutantCheck = MutantCheck::Unit { folder: "node", name: "turns::" };
const NODE_TASK: MutantCheck = MutantCheck::Unit { folder: "node", name: "task::" };
const RAFT_POINTS: MutantCheck =
    MutantCheck::Unit { folder: "controlplane/raft", name: "points::" };
const CORE: MutantCheck = MutantCheck::Cores { folder: "node/core", name: "node::" };
const RACES: MutantCheck = MutantCheck::Tests { folder: "node", file: "races" };
const MOUNT: MutantCheck = MutantCheck::Sockets("client::mount::");
const HOLDING: &str = "node/core/src/machine/replica_lifecycle.rs";

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        rule: "a read that waits for records of its chunk passes over no layer",
        changes: &[(
            "node/src/store_queue.rs",
            "let starts_now = «!self.full.chunks.contains(&read.chunk)»",
            "true",
        )],
        noticed_by: &[MutantCheck::Unit { folder: "node", name: "store_queue::" }],
    },
    Mutant {
        rule: "data from a lower layer is used only if no mask has changed since it was asked for",
        changes: &[("node/core/src/layers/walk.rs", "masks.version == self.asked_under", "true")],
        noticed_by: &[MutantCheck::Unit { folder: "node/core", name: "layers::" }],
    },
    Mutant {
        rule: "a read through layers waits for uncommitted writes to the lower layers too",
        changes: &[(
            "node/core/src/primary/read.rs",
            "writes.fold(self.newest_write_over(range), Lsn::max)",
            "self.newest_write_over(range)",
        )],
        noticed_by: &[CORE],
    },
    Mutant {
        rule: "records that have passed others on a full store make none of these durable",
        changes: &[("node/src/store_queue.rs", "retain(|range| «seq < range.end»)", "false")],
        noticed_by: &[NODE_TASK],
    },
    Mutant {
        rule: "crash points: a group of the journal is synced before it is reported",
        changes: &[(
            "node/src/store/journal.rs",
            "self.file.write_parts_durable(&parts, head.position % self.size)?",
            "self.file.write_at(&AlignedBuf::copied(&parts.concat()), head.position % self.size)?",
        )],
        noticed_by: &[POINTS, MutantCheck::Region(POWER_CUT)],
    },
    Mutant {
        rule: "crash points: blocks of a checkpoint are synced before the map",
        changes: &[(
            "node/src/store/apply.rs",
            "if done > 0 { «self.shared.data.sync_data()» }",
            "Ok(())",
        )],
        noticed_by: &[POINTS],
    },
    Mutant {
        rule: "crash points: map pages of a checkpoint are synced before the superblock",
        changes: &[(
            "node/src/store/map_pages.rs",
            "«file.sync_data()?»;\n        }\n        Ok((pages",
            "",
        )],
        noticed_by: &[POINTS],
    },
    Mutant {
        rule: "crash points: the state of many replicas is not written over the one that counts",
        changes: &[("node/src/store/state_files.rs", "fresh(known.copy ^ 1)", "fresh(known.copy)")],
        noticed_by: &[POINTS],
    },
    Mutant {
        rule: "crash points: a group of the log is synced before it is acknowledged",
        changes: &[(
            "log/src/lib.rs",
            "segment.file.write_durable(group, group_start)?",
            "segment.file.write_at(group, group_start)?",
        )],
        noticed_by: &[RAFT_POINTS],
    },
    Mutant {
        rule: "crash points: a snapshot is synced before it has its name",
        changes: &[("controlplane/raft/src/snapshot.rs", "|()| «file.sync_data()»", "Ok(())")],
        noticed_by: &[RAFT_POINTS],
    },
    Mutant {
        rule: "a gap in the journal makes every replica suspect",
        changes: &[("node/src/store/open.rs", "«end.has_gap» {", "false")],
        noticed_by: &[MutantCheck::Unit { folder: "node", name: "damage::damage_to_a_head" }],
    },
    Mutant {
        rule: "a store with gaps does not take itself for an empty replica in sync",
        changes: &[(HOLDING, "«has_gaps» && !config.is_learner", "false")],
        noticed_by: &[CORE],
    },
    Mutant {
        rule: "a replica is erased by its full name only",
        changes: &[(HOLDING, "held.durable.replica == replica", "true")],
        noticed_by: &[CORE],
    },
    Mutant {
        rule: "an older configuration does not bring an erased replica back",
        changes: &[(HOLDING, "if «self.erased.refuses(chunk, named)» {", "false")],
        noticed_by: &[CORE, MutantCheck::Scenario("late-configuration-of-an-erased-copy")],
    },
    Mutant {
        rule: "a replica that is still here keeps the notes of its volume",
        changes: &[(HOLDING, "«!self.has_replica_of_volume(*volume)» && self.erased.end", "true")],
        noticed_by: &[CORE],
    },
    Mutant {
        rule: "postponed holes are journalled again",
        changes: &[(
            "node/src/store/postpone.rs",
            "records.push(Record::Fill { chunk, data: BlockData::holes(rest) })",
            "",
        )],
        noticed_by: &[POSTPONED],
    },
    Mutant {
        rule: "what a checkpoint leaves to the next is sealed",
        changes: &[(
            "node/src/store/commit.rs",
            "«!self.journal.is_sealed()» && self.journal.fits(&seal)",
            "false",
        )],
        noticed_by: &[POSTPONED],
    },
    Mutant {
        rule: "an erased chunk stays cleared until its checkpoint is complete",
        changes: &[(
            "node/src/store/overlay.rs",
            "self.keeps_slots = true",
            "self.cleared = false",
        )],
        noticed_by: &[POSTPONED],
    },
    Mutant {
        rule: "a checkpoint writes one page for a slot",
        changes: &[("node/src/store/plan.rs", "!is_used(slot)", "true")],
        noticed_by: &[POSTPONED],
    },
    Mutant {
        rule: "after a gap, slots without a replica are freed",
        changes: &[("node/src/store/open.rs", "if «state.has_gaps()» {", "false")],
        noticed_by: &[POSTPONED],
    },
    Mutant {
        rule: "a freed slot stays reserved for a later write to its part",
        changes: &[("node/src/store/publish.rs", "«reserve_again(state, part)»;", "()")],
        noticed_by: &[TURNS],
    },
    Mutant {
        rule: "a large write takes no freed slot that a read may be using",
        changes: &[("node/src/store/map/space.rs", "self.cooling.contains_key(&slot)", "false")],
        noticed_by: &[LARGE],
    },
    Mutant {
        rule: "slots are kept for writes that had a position when the disk became full",
        changes: &[("node/src/store/map/space.rs", "self.kept().saturating_add(more)", "more")],
        noticed_by: &[FULL],
    },
    Mutant {
        rule: "a large write to a part that has a slot needs no free space",
        changes: &[("node/src/store/space.rs", "claim.fresh", "true")],
        noticed_by: &[FULL],
    },
    Mutant {
        rule: "records carried over by an unfinished checkpoint are wiped with it",
        changes: &[(
            "node/src/store/journal.rs",
            "!trailing.is_empty() && items.iter().all(|item| to.has(item))",
            "false",
        )],
        noticed_by: &[FULL],
    },
    Mutant {
        rule: "new records behind an unfinished checkpoint are kept",
        changes: &[("node/src/store/open.rs", "if «self.layer.has(*chunk, data)»", "true")],
        noticed_by: &[MutantCheck::Unit {
            folder: "node",
            name: "crash::content_that_came_behind",
        }],
    },
    Mutant {
        rule: "carried-over records leave space for the state and for queued records",
        changes: &[(
            "node/src/store/commit.rs",
            "carried_max(self.journal.size(), self.checkpoint_bound + as_u64(PAGE))",
            "self.journal.size() / 8",
        )],
        noticed_by: &[FULL],
    },
    Mutant {
        rule: "a write that finds no slot is journalled again",
        changes: &[(
            "node/src/store/carry.rs",
            "records.extend(record_of(chunk, range, &content))",
            "",
        )],
        noticed_by: &[FULL],
    },
    Mutant {
        rule: "erased and trimmed space is reclaimed without another write",
        changes: &[("node/src/store/space.rs", "self.checkpoint_wanted |= any", "")],
        noticed_by: &[FULL],
    },
    Mutant {
        rule: "erased space is reclaimed before the file outgrows its limit",
        changes: &[("node/src/store/space.rs", "«state.may_reclaim_space()» {", "false")],
        noticed_by: &[FULL],
    },
    Mutant {
        rule: "writes that had a position hold up no trim behind them",
        changes: &[(
            "node/src/store_queue.rs",
            "self.full.ticks >= USE_RESERVE_AFTER_TICKS",
            "false",
        )],
        noticed_by: &[NODE_TASK],
    },
    Mutant {
        rule: "overwrites pass writes that wait for space",
        changes: &[(
            "node/core/src/primary/full_disks.rs",
            "self.part_state(what) != PartAllocation::Allocated",
            "matches!(what, ClientRequest::Write(data) if data.data_blocks() > 0)",
        )],
        noticed_by: &[CORE, MutantCheck::Scenario("full-stores-in-use")],
    },
    Mutant {
        rule: "writes wait for space before they have a position",
        changes: &[("node/core/src/primary/requests.rs", "«!held(&request)» &&", "true")],
        noticed_by: &[CORE, MutantCheck::Scenario("full-stores-in-use")],
    },
    Mutant {
        rule: "writes that waited for space go on when there is some",
        changes: &[("client/core/src/tick.rs", "self.retry_refused(now, node)", "")],
        noticed_by: &[REFUSED, MutantCheck::Scenario("full-stores-in-use")],
    },
    Mutant {
        rule: "writes that need space in a full store are refused, so that others pass them",
        changes: &[(
            "node/core/src/primary/full_disks.rs",
            "«space_check == SpaceCheck::Full» &&",
            "false",
        )],
        noticed_by: &[CORE, MutantCheck::Scenario("full-stores-in-use")],
    },
    Mutant {
        rule: "a node has few first writes in flight to a store",
        changes: &[(
            "node/core/src/allocations.rs",
            "pending + writes * PARTS_OF_WRITE_MAX <= ALLOCATIONS_MAX",
            "true",
        )],
        noticed_by: &[CORE, MutantCheck::Scenario("first-writes-held-up-on-their-way")],
    },
    Mutant {
        rule: "first writes that wait behind a slow store do not wait to find that out themselves",
        changes: &[(
            "node/core/src/primary/slow.rs",
            "self.replica_on_slow_store(durable, context)",
            "None",
        )],
        noticed_by: &[CORE, MutantCheck::Scenario("first-writes-and-a-disk-that-hangs")],
    },
    Mutant {
        rule: "a learner takes the writes that wait for it, although its store is full",
        changes: &[(
            "node/core/src/replica/secondary.rs",
            "!receiving.is_waited_for(lsn, committed)",
            "true",
        )],
        noticed_by: &[CORE, MutantCheck::Scenario("full-store-while-promoting")],
    },
    Mutant {
        rule: "refused writes follow one that is accepted",
        changes: &[("client/core/src/refused.rs", "queue.len().min(2)", "0")],
        noticed_by: &[REFUSED, MutantCheck::Scenario("full-stores-and-a-lost-secondary")],
    },
    Mutant {
        rule: "a short file keeps slots for the first writes of all nodes",
        changes: &[("node/src/store/map/space.rs", "in_flight.min(backed / 2)", "0")],
        noticed_by: &[FULL],
    },
    Mutant {
        rule: "a refused write is sent as holes only if a trim of all its blocks is next",
        changes: &[(
            "client/core/src/refused.rs",
            "next.range.intersection(write.range) == Some(write.range)",
            "true",
        )],
        noticed_by: &[REFUSED, MutantCheck::Scenario("full-stores-in-use")],
    },
    Mutant {
        rule: "a read is answered whose content comes after its confirmations",
        changes: &[(
            "node/core/src/primary/read.rs",
            "«self.finish_reads(durable, context)»;\n        if !self.has_all_read_leases(",
            "if self.has_all_read_leases(durable, context) { self.finish_reads(durable, context) }",
        )],
        noticed_by: &[CORE, MutantCheck::Scenario("late-reads-without-leases")],
    },
    Mutant {
        rule: "on a slow link a disk gets its time from the arrival of a write",
        changes: &[("node/core/src/primary/slow.rs", "trail.read_round_trip > slow / 10", "false")],
        noticed_by: &[CORE, MutantCheck::Scenario("bulk-and-a-disk-that-stutters")],
    },
    Mutant {
        rule: "races: blocks are not overwritten while an earlier read looks at them",
        changes: &[(
            "node/src/store/apply.rs",
            "state.reading.get(state.parity ^ 1).is_none_or(|n| *n == 0)",
            "true",
        )],
        noticed_by: &[RACES],
    },
    Mutant {
        rule: "races: an event is queued before its receiver is woken",
        changes: &[("node/src/store_events.rs", "self.waker.wake_by_ref()", "")],
        noticed_by: &[RACES],
    },
    Mutant {
        rule: "races: no client is admitted before its attachment is saved, by any thread",
        changes: &[("node/src/attach_tokens.rs", "known.changes > known.saved", "false")],
        noticed_by: &[MutantCheck::Unit { folder: "node", name: "attach_tokens::" }],
    },
    Mutant {
        rule: "an export contains no write that began after it",
        changes: &[(
            "client/core/src/point_in_time.rs",
            "self.uncopied_of(request).next().is_some()",
            "false",
        )],
        noticed_by: &[MutantCheck::Unit { folder: "client/core", name: "point_in_time::" }],
    },
    Mutant {
        rule: "a volume is mounted once at a time",
        changes: &[(
            "client/src/mount.rs",
            "mounts_of(&file).into_iter().next()",
            "None::<std::path::PathBuf>",
        )],
        noticed_by: &[MOUNT],
    },
    Mutant {
        rule: "a volume with content of any kind is not formatted",
        changes: &[("client/src/mount/format.rs", "match «foreign» {", "None")],
        noticed_by: &[MOUNT],
    },
    Mutant {
        rule: "a format overwrites nothing that was written since it looked",
        changes: &[("client/src/mount/image.rs", "first_other(&found, &ours)", "None::<u64>")],
        noticed_by: &[MOUNT],
    },
];

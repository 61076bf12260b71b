//! Mutants of recovery for returning replicas and learners: missing data, fill order, and which replicas writes await.

use super::Mutant;
use super::check::MutantCheck;

const NODE: MutantCheck = MutantCheck::Cores { folder: "node/core", name: "node::" };
const CONTROL: MutantCheck =
    MutantCheck::Cores { folder: "controlplane/core", name: "controlplane::" };
const LACKS: &str = "node/core/src/primary/fill/missed_writes.rs";
const FILL: &str = "node/core/src/primary/fill.rs";
const TAIL: &str = "node/core/src/primary/fill/tail.rs";
const COPIES: &str = "node/core/src/primary/fill/copies.rs";
const CHOOSE: &str = "node/core/src/primary/choose.rs";
const BACKLOG: &str = "node/core/src/primary/backlog.rs";
const URGENCY: &str = "node/core/src/urgency.rs";
const ABSENT: &str = "node/core/src/replica/absent.rs";

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        rule: "a promotion is proposed only when every block is copied",
        changes: &[(FILL, "self.is_read() && «self.copies.is_empty()»", "true")],
        noticed_by: &[NODE, MutantCheck::Scenario("primary-dies-before-a-secondary-is-filled")],
    },
    Mutant {
        rule: "a learner never overwrites a block that a later write touched",
        changes: &[(
            "node/core/src/replica/secondary.rs",
            "receiving.touched.untouched(copy.data.range, copy.read_at)",
            "alloc::vec![copy.data.range]",
        )],
        noticed_by: &[NODE],
    },
    Mutant {
        rule: "an acknowledgement of a former replica on the same node opens no fill",
        changes: &[("node/core/src/primary/write.rs", "epoch < fill.epoch", "false")],
        noticed_by: &[NODE],
    },
    Mutant {
        rule: "a replica that has less than it acknowledged is filled with everything",
        changes: &[(LACKS, "history.last >= needed && is_known_term", "true")],
        noticed_by: &[NODE],
    },
    Mutant {
        rule: "a returning replica with committed writes that its primary lacks stops the chunk",
        changes: &[(
            "node/core/src/restores/referees.rs",
            "Some(committed > point.bound)",
            "Some(false)",
        )],
        noticed_by: &[NODE],
    },
    Mutant {
        rule: "a replica that returns is filled with no more than it lacks",
        changes: &[(LACKS, "history.last >= needed && is_known_term", "false")],
        noticed_by: &[MutantCheck::Scenario("last-to-leave-is-filled-first")],
    },
    Mutant {
        rule: "blocks that a replica does not know to be committed are copied to it",
        changes: &[(
            LACKS,
            "new.filter_map(|entry| «entry.range.intersection(all)»)",
            "None::<BlockRange>",
        )],
        noticed_by: &[NODE, MutantCheck::Scenario("former-primary-forgets-its-writes")],
    },
    Mutant {
        rule: "blocks written while a replica is away are copied to it",
        changes: &[("node/core/src/primary/write.rs", "self.record_missed_write(data.range)", "")],
        noticed_by: &[
            NODE,
            MutantCheck::Scenario("two-nodes-one-after-the-other"),
            MutantCheck::Region("kill-secondary"),
        ],
    },
    Mutant {
        rule: "an earlier term of the same election may have written what a replica lacks",
        changes: &[(
            LACKS,
            "durable.last.term.elected >= config.elected",
            "durable.last.term.elected > config.elected",
        )],
        noticed_by: &[NODE],
    },
    Mutant {
        rule: "a position that a fill has moved proves nothing to another primary",
        changes: &[(LACKS, "!lacks.by_secondary || history.knows_fills()", "true")],
        noticed_by: &[NODE],
    },
    Mutant {
        rule: "a position that a fill has moved in a term in between proves nothing",
        // Each check is enough there.
        changes: &[
            (
                "node/core/src/replica/in_sync_history.rs",
                "if «self.evidence.has_found_fill()»",
                "false",
            ),
            (LACKS, "!lacks.by_secondary || history.knows_fills()", "true"),
            (LACKS, "[needed.term, self.term].contains(&history.last.term)", "true"),
        ],
        noticed_by: &[MutantCheck::Scenario("half-filled-and-another-primary")],
    },
    Mutant {
        rule: "a learner tells another primary what it had before it was filled",
        changes: &[("node/core/src/replica/in_sync_history.rs", "history.last = last", "")],
        noticed_by: &[NODE],
    },
    Mutant {
        rule: "a replica that missed a configuration does not know what others lack",
        changes: &[(ABSENT, "next.epoch == config.epoch.next()", "next.epoch > config.epoch")],
        noticed_by: &[NODE],
    },
    Mutant {
        rule: "a secondary notes what others lack",
        changes: &[(ABSENT, "|lacks| «lacks.note(range)»", "")],
        noticed_by: &[NODE, MutantCheck::Scenario("primary-dies-before-a-secondary-is-filled")],
    },
    Mutant {
        rule: "beside a single replica, the others are not all overwritten at once",
        changes: &[(
            "controlplane/core/src/plan.rs",
            "self.is_refilling_from_last_replica(config)",
            "false",
        )],
        noticed_by: &[CONTROL, MutantCheck::Scenario("last-disk-dies-while-it-fills")],
    },
    Mutant {
        rule: "a paused node is not filled before it answers",
        changes: &[(
            CHOOSE,
            "context.peers.unresponsive_reason(context.now, node, silence).is_none()",
            "true",
        )],
        noticed_by: &[NODE, MutantCheck::Scenario("n33-paused-secondary-keeps-its-copies")],
    },
    Mutant {
        rule: "the replica that left the in-sync set last is resynced first",
        changes: &[(
            CHOOSE,
            "Reverse(«info.last_in_sync»)",
            "ashlar_types::Epoch(u64::MAX - info.last_in_sync.0)",
        )],
        noticed_by: &[NODE, MutantCheck::Scenario("last-to-leave-is-filled-first")],
    },
    Mutant {
        rule: "a silent learner releases its fill slot",
        changes: &[(FILL, "is_behind || «hangs»", "false")],
        noticed_by: &[NODE, MutantCheck::Scenario("silent-learners-keep-no-places")],
    },
    Mutant {
        rule: "a silent learner yields to another while writes wait",
        changes: &[(CHOOSE, "follower.silence.lasts_for(timeout)", "false")],
        noticed_by: &[NODE, MutantCheck::Scenario("silent-learner-makes-way")],
    },
    Mutant {
        rule: "a learner that stays silent is replaced",
        changes: &[(CHOOSE, "!f.in_sync && «f.silence.lasts_for(timeout)»", "false")],
        noticed_by: &[MutantCheck::Scenario("silent-learner-and-another-home")],
    },
    Mutant {
        rule: "writes do not wait for a learner that lacks far more than another",
        changes: &[(CHOOSE, "has_far_more(follower)", "false")],
        noticed_by: &[NODE, MutantCheck::Scenario("learner-far-behind-makes-way")],
    },
    Mutant {
        rule: "at the end of a fill writes wait for the learner more and more",
        changes: &[(TAIL, "self.writes_retained_for(at).len() <= max", "true")],
        noticed_by: &[MutantCheck::Scenario("fill-ends-under-load")],
    },
    Mutant {
        rule: "a fill that was cut off goes on where it was",
        changes: &[(
            LACKS,
            "self.lacks.push(MissedWrites { replica, by_secondary, complete_to, pieces, copied })",
            "",
        )],
        noticed_by: &[MutantCheck::Scenario("fill-is-cut-off-and-goes-on")],
    },
    Mutant {
        rule: "a learner is not cut off because another one's promotion is undecided",
        changes: &[(
            FILL,
            "fill.tail_since.or(may_end.then_some(context.now)).filter(|_| may_end)",
            "fill.tail_since.or(fill.is_copied().then_some(context.now))",
        )],
        noticed_by: &[NODE, MutantCheck::Scenario("two-learners-wait-for-the-control-plane")],
    },
    Mutant {
        rule: "the fill of a learner that lags by many writes is cut off, also when they have no bytes",
        changes: &[(TAIL, "kept.len() > context.timing.learner_lag_max", "false")],
        noticed_by: &[NODE, MutantCheck::Scenario("learner-hangs-under-many-trims")],
    },
    Mutant {
        rule: "the writes kept for a learner are bounded between two ticks too",
        changes: &[(
            "node/core/src/primary/write.rs",
            "self.in_flight.len() < 2 * context.timing.learner_lag_max",
            "true",
        )],
        noticed_by: &[NODE],
    },
    Mutant {
        rule: "no fill begins while the learner's store is full",
        changes: &[(FILL, "&& «!context.is_short_of_space(replica)»", "true")],
        noticed_by: &[NODE],
    },
    Mutant {
        rule: "a learner whose store has become full is sent nothing more",
        changes: &[(FILL, "|| «context.is_short_of_space(replica)»", "false")],
        noticed_by: &[NODE, MutantCheck::Scenario("full-learner-and-another-home")],
    },
    Mutant {
        rule: "a learner whose store stays full is replaced",
        changes: &[(
            "node/core/src/primary/full_disks.rs",
            "context.now.since(since) >= timeout",
            "false",
        )],
        noticed_by: &[NODE, MutantCheck::Scenario("full-learner-and-another-home")],
    },
    Mutant {
        rule: "no other change waits for a removal that is refused",
        changes: &[(
            "node/core/src/primary/propose.rs",
            "context.now >= self.proposals.others.next_at",
            "self.wanted_removal(durable, context).is_none()",
        )],
        noticed_by: &[NODE, MutantCheck::Scenario("taken-back-while-a-removal-is-refused")],
    },
    Mutant {
        rule: "a learner's stream has every write that was not committed when its fill began",
        changes: &[(FILL, "(«self.committed», durable.last)", "durable.last")],
        noticed_by: &[NODE],
    },
    Mutant {
        rule: "a fill does not wait for a secondary that does not answer",
        changes: &[(COPIES, "committed.max(follower.acked)", "committed")],
        noticed_by: &[NODE, MutantCheck::Scenario("two-in-sync-lose-each-other")],
    },
    Mutant {
        rule: "a copy shows no write that is not committed and that the learner does not have",
        changes: &[(COPIES, "*seen <= known", "true")],
        noticed_by: &[NODE],
    },
    Mutant {
        rule: "a learner is promoted only with all that it has ever acknowledged",
        changes: &[(FILL, "self.committed.max(fill.upto)", "self.committed")],
        noticed_by: &[NODE],
    },
    Mutant {
        rule: "a chunk whose writes wait is filled before the others",
        changes: &[(BACKLOG, "Urgency::of(config, «self.is_waited_for()»)", "false")],
        noticed_by: &[MutantCheck::Scenario("awaited-chunk-is-filled-first")],
    },
    Mutant {
        rule: "an urgent fill does not wait for the slot of a less urgent one",
        changes: &[(
            URGENCY,
            "return «self.fills_at_least_as_urgent(urgency)» < max",
            "self.fills_at_least_as_urgent(Urgency::Usual)",
        )],
        noticed_by: &[NODE, MutantCheck::Scenario("awaited-chunk-is-filled-first")],
    },
    Mutant {
        rule: "other fills make way for an urgent one",
        changes: &[(URGENCY, "self.fills_at_least_as_urgent(more_urgent) > 0", "false")],
        noticed_by: &[NODE, MutantCheck::Scenario("awaited-chunk-is-filled-first")],
    },
    Mutant {
        rule: "the most urgent chunk gets the next search or fill",
        changes: &[("node/core/src/machine/ticks.rs", "first.sort_unstable()", "")],
        noticed_by: &[NODE, MutantCheck::Scenario("stuck-chunks-search-first")],
    },
    Mutant {
        rule: "an urgent chunk searches while the others wait",
        changes: &[("node/core/src/search_limiter.rs", "match «urgency» {", "Urgency::Usual")],
        noticed_by: &[NODE, MutantCheck::Scenario("large-interruption")],
    },
    Mutant {
        rule: "a fill goes on after its learner was cut off",
        changes: &[(CHOOSE, "if «!is_away» || durable.proposal.is_some()", "true")],
        noticed_by: &[NODE, MutantCheck::Scenario("learner-is-cut-off-and-keeps-its-copies")],
    },
    Mutant {
        rule: "copies give way to the requests of their source",
        changes: &[(
            "node/core/src/context.rs",
            "self.copy_pace.may_send(now, chunk, copy, self.timing)",
            "true",
        )],
        noticed_by: &[NODE],
    },
    Mutant {
        rule: "a learner delays no probe",
        changes: &[("node/core/src/primary/fill/copies.rs", "CanWait if «is_probe»", "false")],
        noticed_by: &[NODE],
    },
    Mutant {
        rule: "a probe releases no other acknowledgement",
        changes: &[(
            "node/core/src/copy_pace.rs",
            "if «number.ack == CopyAckTiming::Probe»",
            "false",
        )],
        noticed_by: &[NODE],
    },
    Mutant {
        rule: "a probe includes the disk of its source",
        changes: &[(
            "node/core/src/primary/fill/copies.rs",
            "«read_time».max(now.since(at))",
            "read_time.min(Duration::ZERO)",
        )],
        noticed_by: &[NODE],
    },
    Mutant {
        rule: "short copies do not use the speed of long ones",
        changes: &[("node/core/src/primary/fill/copies.rs", "if «is_full_length» {", "true")],
        noticed_by: &[NODE],
    },
    Mutant {
        rule: "copies give way to the requests of their target",
        changes: &[(
            "node/core/src/copy_pace.rs",
            "(ack.chunk, «due <= now» || bytes == 0)",
            "true",
        )],
        noticed_by: &[NODE],
    },
    Mutant {
        rule: "the last free space is reserved for chunks with one replica",
        changes: &[(
            "controlplane/core/src/place/reserve.rs",
            "urgent.saturating_add(for_next_loss).min(most)",
            "0",
        )],
        noticed_by: &[CONTROL],
    },
    Mutant {
        rule: "a node that an operator has closed gets no new replica",
        changes: &[(
            "controlplane/core/src/state/limit.rs",
            "|limit| «limit.closed.binary_search(&node).is_ok()»",
            "false",
        )],
        noticed_by: &[CONTROL, MutantCheck::Scenario("only-new-nodes-take-replicas")],
    },
    Mutant {
        rule: "chunks in use, then those with one replica, get a primary first",
        changes: &[(
            "controlplane/core/src/plan/elect.rs",
            "(!attached, !attached && has_two, since.unwrap_or(Time::ZERO))",
            "(false, false, since.unwrap_or(Time::ZERO))",
        )],
        noticed_by: &[CONTROL, MutantCheck::Scenario("urgent-elections-come-first")],
    },
    Mutant {
        rule: "holes are not copied piece by piece",
        changes: &[(
            COPIES,
            "split(told, &written, size)",
            "(told.pieces(size).collect::<Vec<_>>(), Vec::new())",
        )],
        noticed_by: &[NODE, MutantCheck::Scenario("thin-chunk-is-filled-again")],
    },
    Mutant {
        rule: "a fill scans larger ranges while it finds no data",
        changes: &[(COPIES, "if «written.is_empty()» {", "false")],
        noticed_by: &[NODE, MutantCheck::Scenario("thin-chunk-is-filled-again")],
    },
];

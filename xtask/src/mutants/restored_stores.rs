//! Mutants of the rules that find a store that was restored from a snapshot.

use super::Mutant;
use super::check::MutantCheck;

const GUARD: &str = "node/core/src/machine/restored.rs";
const MARKS: &str = "node/core/src/restores/store_marks.rs";
const RULES: MutantCheck =
    MutantCheck::Cores { folder: "node/core", name: "node::restored_follower::" };
const FILL: MutantCheck = MutantCheck::Cores { folder: "node/core", name: "node::restored_fill::" };
const EVIDENCE: &str = "node/core/src/restores/evidence.rs";
const REFEREES: &str = "node/core/src/restores/referees.rs";
const TABLE: &str = "node/core/src/restores/history_table.rs";
const TABLES: MutantCheck = MutantCheck::Unit { folder: "node/core", name: "history_table::" };
const REPLAY: MutantCheck = MutantCheck::Tests { folder: "tools/model", file: "model" };
const PAIR: MutantCheck = MutantCheck::Cores { folder: "node/core", name: "node::restored_pair::" };

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        rule: "a restarted node confirms nothing until its peers have reported their marks",
        changes: &[(GUARD, "«self.guard.is_waiting» && self.level.allows(", "false")],
        noticed_by: &[RULES],
    },
    Mutant {
        rule: "a replica of a restored store confirms nothing until the control plane has spoken",
        changes: &[(GUARD, "|| «self.guard.doubted.contains(&chunk)»", "false")],
        noticed_by: &[RULES],
    },
    Mutant {
        rule: "a store stays restored across a restart",
        changes: &[(MARKS, "«mark.is_restored» || mark.adopted", "false")],
        noticed_by: &[RULES],
    },
    Mutant {
        rule: "a replica that was restored to the middle of its fill becomes suspect",
        changes: &[(EVIDENCE, "(«durable.is_filling» &&", "false")],
        noticed_by: &[FILL],
    },
    Mutant {
        rule: "a learner that was found in the middle of its fill claims no content",
        changes: &[(
            "node/core/src/replica/in_sync_history.rs",
            "if «self.evidence.has_found_fill()»",
            "false",
        )],
        noticed_by: &[FILL],
    },
    Mutant {
        rule: "a term that restored replicas have opened outranks no committed write",
        changes: &[("node/core/src/restores/left_terms.rs", "| «*end < lsn» &&", "false")],
        noticed_by: &[PAIR],
    },
    Mutant {
        rule: "a replica that may have forked asks those that have joined and left since",
        changes: &[(EVIDENCE, "«!self.left_terms.is_empty()» && joined", "false")],
        noticed_by: &[PAIR],
    },
    Mutant {
        rule: "a replica that a primary has confirmed gives way to no restored one",
        changes: &[(EVIDENCE, "if «self.is_unconfirmed» && config.in_sync", "true")],
        noticed_by: &[PAIR],
    },
    Mutant {
        rule: "a failover is not taken for a salvage",
        changes: &[(REFEREES, "«!self.is_failover»", "true")],
        noticed_by: &[MutantCheck::Cores { folder: "node/core", name: "node::rollback::" }],
    },
    Mutant {
        rule: "an elected primary tells its committed position before it collects histories",
        changes: &[("node/core/src/primary/opening.rs", "if «is_elected» &&", "false")],
        noticed_by: &[PAIR],
    },
    Mutant {
        rule: "a primary that is taking over removes no follower that is ahead",
        changes: &[(
            "node/core/src/primary/opening.rs",
            "filter_map(|follower| «follower.history.as_ref()»)",
            "follower.history.as_ref().filter(|_| self.followers.len() > 1)",
        )],
        noticed_by: &[PAIR],
    },
    Mutant {
        rule: "a committed position that arrives before its epoch is checked later",
        changes: &[("node/core/src/replica/mod.rs", "self.check_announcement(early, context)", "")],
        noticed_by: &[MutantCheck::Cores { folder: "node/core", name: "node::rollback::" }],
    },
    Mutant {
        rule: "a committed position that arrives before its replica is checked later",
        changes: &[("node/core/src/machine.rs", "self.keep_announcement(now, from, message)", "")],
        noticed_by: &[MutantCheck::Cores { folder: "node/core", name: "node::rollback::" }],
    },
    Mutant {
        rule: "a history lacks a write beyond the end of its term",
        changes: &[(TABLE, "&& «write.lsn.counter <= span.end»", "true")],
        noticed_by: &[TABLES, REPLAY],
    },
    Mutant {
        rule: "two processes that have opened the same term share no write",
        changes: &[(TABLE, "&& «is_same_process(span.process, write.process)»", "true")],
        noticed_by: &[TABLES],
    },
    Mutant {
        rule: "a replica that has left knows of no later commit",
        changes: &[(TABLE, "&& «write.lsn > left.committed»", "false")],
        noticed_by: &[TABLES],
    },
    Mutant {
        rule: "a replica that had left before a referee is no second source for its writes",
        changes: &[(REFEREES, "&& «!durable.table.was_absent(replica.node, epoch)»", "true")],
        noticed_by: &[REPLAY],
    },
    Mutant {
        rule: "a node tells the primary of an idle chunk that it has forgotten an incarnation",
        changes: &[(
            "node/core/src/replica/secondary.rs",
            "(*suspect || «named != replica»)",
            "false",
        )],
        noticed_by: &[MutantCheck::Cores { folder: "node/core", name: "node::rollback::" }],
    },
    Mutant {
        rule: "a salvage overrules no write of a later election",
        changes: &[(TABLE, "|salvaged| «write.lsn.term.elected < salvaged»", "true")],
        noticed_by: &[TABLES],
    },
    Mutant {
        rule: "a stale replica with a committed write that the history lacks stops the chunk",
        changes: &[(REFEREES, "=> return «is_asked»,", "false")],
        noticed_by: &[REPLAY],
    },
    Mutant {
        rule: "a learner warns before a fill replaces its committed writes",
        changes: &[(
            EVIDENCE,
            "if «compare(&table, (node, &own)) != Comparison::Contains»",
            "false",
        )],
        noticed_by: &[REPLAY],
    },
    Mutant {
        rule: "a primary gives way to an in-sync replica with a write that it lacks",
        changes: &[("node/core/src/primary/restored.rs", "if «is_electable» &&", "false")],
        noticed_by: &[REPLAY],
    },
];

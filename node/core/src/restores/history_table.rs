//! Keeps and compares history tables.
//!
//! Every in-sync replica has every committed write. So if one replica knows a client's write to be committed, and the
//! history of an in-sync replica lacks it, then a store was restored or an operator has salvaged the chunk. Positions
//! alone do not show that, because a later term outranks any write, and a restored node can repeat a term.
//!
//! - A primary journals its table before it opens a term. Its followers take that table over when they open the term
//!   or a fill.
//! - Only writes of clients stop a chunk. A restored replica may open a term alone before it is found out, and nothing
//!   is lost with that term. The writes of an opening only cause a warning, and only on a learner.
//! - Whatever a table does not know counts as contained. A false accusation would stop a healthy chunk.

use crate::durable::ReplicaDurable;
use alloc::boxed::Box;
use ashlar_types::limit::REPLICAS_PER_CHUNK_MAX;
use ashlar_types::message::history_table::{
    Absence, CommittedWrite, Departure, HistoryTable, ProcessNonce, TermSpan,
};
use ashlar_types::{ChunkConfig, Epoch, Lsn, NodeId, Term, wire_struct};

/// How many terms a table keeps. Terms without a write do not count, so idle chunks never use them up.
const TERMS_MAX: usize = 8;

/// Whether one history has the committed writes of another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Comparison {
    /// It has them, as far as its table knows.
    Contains,
    /// It lacks one.
    Lacks,
    /// It lacks one, which a salvage may have dropped.
    Overruled,
}

/// Whether the history `own` has the newest committed write of the replica on `node`.
pub(crate) fn compare(own: &HistoryTable, (node, other): (NodeId, &HistoryTable)) -> Comparison {
    let Some(write) = other.newest_write else { return Comparison::Contains };
    let is_held = write.lsn <= own.unknown_upto || own.terms.iter().any(|span| holds(span, write));
    // A primary that is resumed with its memory assigns the same positions again, in the same process.
    let is_after_departure =
        own.departures.iter().any(|left| left.node == node && write.lsn > left.committed);
    if is_held && !is_after_departure {
        Comparison::Contains
    } else if own.salvaged.is_some_and(|salvaged| write.lsn.term.elected < salvaged) {
        Comparison::Overruled
    } else {
        Comparison::Lacks
    }
}

/// The most that a replica can know to be committed of clients' writes, if its committed position is merely in the
/// opening of a term.
pub(super) fn committed_before_opening(table: &HistoryTable, committed: Lsn) -> Option<Lsn> {
    let span = table.terms.iter().find(|span| span.term == committed.term)?;
    let newest = table.newest_write.map_or(Lsn::ZERO, |write| write.lsn);
    (committed.counter <= span.opening_writes).then(|| newest.max(table.unknown_upto))
}

fn holds(span: &TermSpan, write: CommittedWrite) -> bool {
    span.term == write.lsn.term
        && is_same_process(span.process, write.process)
        && write.lsn.counter <= span.end
}

fn is_same_process(one: Option<ProcessNonce>, other: Option<ProcessNonce>) -> bool {
    one.zip(other).is_none_or(|(one, other)| one == other)
}

/// Whether a peer's table is no larger than a node makes them.
pub(crate) fn is_plausible(table: &HistoryTable) -> bool {
    table.terms.len() <= TERMS_MAX
        && table.departures.len().max(table.absences.len()) <= REPLICAS_PER_CHUNK_MAX
}

/// The history table in a replica's durable state. A replica has one from its first term or fill at feature level 5.
///
/// Writes do not touch it. So the end of the current term and the newest write are only filled in when it is read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeptTable(Option<Box<HistoryTable>>);

wire_struct! {
    KeptTable { 0 }
}

impl KeptTable {
    pub(crate) const fn is_kept(&self) -> bool {
        self.0.is_some()
    }

    pub(crate) fn replace(&mut self, table: &HistoryTable) {
        self.0 = Some(Box::new(table.clone()));
    }

    /// Whether `other` has the same current term, but of another process: its primary has forgotten that it had opened
    /// that term before.
    pub(crate) fn is_repeated_by(&self, other: &HistoryTable) -> bool {
        let own = self.0.as_deref().and_then(|own| own.terms.last());
        own.zip(other.terms.last()).is_some_and(|(own, other)| {
            own.term == other.term && !is_same_process(own.process, other.process)
        })
    }

    /// Whether the replica on this node is known not to have been in sync in that epoch.
    pub(crate) fn was_absent(&self, node: NodeId, epoch: Epoch) -> bool {
        let mut absences = self.0.iter().flat_map(|table| &table.absences);
        absences.any(|absence| absence.node == node && covers(absence, epoch))
    }

    /// Keeps the newest committed write before the committed position moves on to another term.
    pub(crate) fn note_committed(&mut self, committed: Lsn, last: Lsn) {
        if let Some(table) = &mut self.0 {
            bring_up_to_date(table, committed, last);
        }
    }

    pub(crate) fn on_adopt(&mut self, held: &ChunkConfig, next: &ChunkConfig) {
        let Some(table) = &mut self.0 else { return };
        if next.elected != held.elected {
            table.is_failover = next.generation == held.generation;
        }
        table.departures.retain(|left| {
            next.stale.iter().any(|(replica, info)| {
                (replica.node, info.last_in_sync) == (left.node, left.last_in_sync) && !info.suspect
            })
        });
    }

    /// Continues the table if the primary has sent none for this term.
    pub(crate) fn on_open_term(&mut self, (term, opening_writes): (Term, usize), last: Lsn) {
        if let Some(table) = self.0.as_mut().filter(|table| !is_in_term(table, term)) {
            bring_up_to_date(table, Lsn::ZERO, last);
            open_term(table, (term, opening_writes), None);
        }
    }

    /// A fill replaces the history, so the table is void unless it is that of the fill's term.
    pub(crate) fn on_open_fill(&mut self, term: Term) {
        self.0.take_if(|table| !is_in_term(table, term));
    }
}

impl ReplicaDurable {
    /// The table of this replica's history as it is now. Without a kept table, only its end is known.
    pub(crate) fn history_table(&self) -> Box<HistoryTable> {
        self.history_table_upto(self.last)
    }

    /// The table of this replica's history, if its last term ended at `last`.
    pub(crate) fn history_table_upto(&self, last: Lsn) -> Box<HistoryTable> {
        let blank = || Box::new(HistoryTable { unknown_upto: last, ..HistoryTable::default() });
        let mut table = self.table.0.clone().unwrap_or_else(blank);
        bring_up_to_date(&mut table, self.committed, last);
        table
    }

    /// The table of a learner, in which the writes of its last opening count too. They repeat what was in flight at a
    /// crash, which a client may have seen acknowledged.
    pub(super) fn table_with_opening_writes(&self) -> Box<HistoryTable> {
        let mut table = self.history_table();
        if let Some(&TermSpan { term, process, opening_writes: counter @ 1.., .. }) =
            table.terms.last()
        {
            let lsn = Lsn { term, counter };
            // A primary begins a fill only once its opening is committed.
            let is_committed = self.is_filling || self.committed >= lsn;
            if is_committed && table.newest_write.is_none_or(|known| known.lsn < lsn) {
                table.newest_write = Some(CommittedWrite { lsn, process });
            }
        }
        table
    }

    /// The table with which a primary opens a term.
    pub(super) fn table_for_opening(
        &self,
        opening: (Term, usize),
        (process, may_be_salvaged): (ProcessNonce, bool),
    ) -> Box<HistoryTable> {
        let mut table = self.history_table();
        // A salvage leaves a single replica in sync.
        if may_be_salvaged && !table.is_failover && self.config.in_sync.len() == 1 {
            table.salvaged = Some(self.config.elected);
        }
        note_absences(&mut table, &self.config);
        open_term(&mut table, opening, Some(process));
        table
    }

    /// The table with one more replica that has left.
    pub(super) fn table_with_departure(&self, departure: Departure) -> Box<HistoryTable> {
        let mut table = self.history_table();
        table.departures.push(departure);
        table
    }
}

fn covers(absence: &Absence, epoch: Epoch) -> bool {
    absence.after < epoch && epoch <= absence.upto
}

/// Keeps one absence for each replica, for as long as it concerns a stale replica. Two are joined, which at worst keeps
/// a stale replica longer than needed.
fn note_absences(table: &mut HistoryTable, config: &ChunkConfig) {
    let stale = config.stale.iter().map(|(replica, info)| (replica.node, info.last_in_sync));
    // The configuration no longer says when a learner has left.
    let learners = config.learners.iter().map(|replica| (replica.node, Epoch(0)));
    let is_needed = |absence: &Absence| {
        config.replicas().any(|replica| replica.node == absence.node)
            && config.stale.iter().any(|(_, info)| covers(absence, info.last_in_sync))
    };
    table.absences.retain(is_needed);
    for (node, after) in stale.chain(learners) {
        match table.absences.iter_mut().find(|absence| absence.node == node) {
            Some(known) => (known.after, known.upto) = (known.after.min(after), config.epoch),
            None => table.absences.push(Absence { node, after, upto: config.epoch }),
        }
    }
    table.absences.retain(is_needed);
}

/// Whether a table belongs to this term.
pub(super) fn is_in_term(table: &HistoryTable, term: Term) -> bool {
    table.terms.last().is_some_and(|span| span.term == term)
}

fn bring_up_to_date(table: &mut HistoryTable, committed: Lsn, last: Lsn) {
    for span in &mut table.terms {
        if span.term == last.term {
            span.end = last.counter;
        }
        // A learner's committed position may still be that of a history that a salvage has dropped.
        let is_clients_write = span.term == committed.term
            && span.opening_writes < committed.counter
            && committed.counter <= span.end;
        if is_clients_write && table.newest_write.is_none_or(|known| known.lsn < committed) {
            table.newest_write = Some(CommittedWrite { lsn: committed, process: span.process });
        }
    }
}

fn open_term(
    table: &mut HistoryTable,
    (term, opening_writes): (Term, usize),
    process: Option<ProcessNonce>,
) {
    table.terms.retain(|span| span.end > 0);
    while table.terms.len() >= TERMS_MAX {
        let oldest = table.terms.remove(0);
        table.unknown_upto = Lsn { term: oldest.term, counter: oldest.end };
    }
    table.terms.push(TermSpan { term, process, opening_writes: opening_writes as u64, end: 0 });
}

#[cfg(test)]
mod tests;

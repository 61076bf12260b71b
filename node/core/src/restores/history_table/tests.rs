//! What a table knows after a sequence of journal records, and how two tables compare.

use super::Comparison::{Contains, Lacks, Overruled};
use super::*;
use crate::record::Record;
use alloc::vec;
use alloc::vec::Vec;
use ashlar_types::codec::{Reader, decode, encode};
use ashlar_types::{
    BlockData, BlockRange, ChunkId, ChunkIndex, Epoch, Generation, ReplicaId, StaleInfo,
    StartNumber, VolumeId,
};

const OTHER: NodeId = NodeId(2);

fn term(elected: u64, start: u64) -> Term {
    Term { elected: Epoch(elected), start: StartNumber(start) }
}

/// A sole primary.
#[derive(Clone)]
struct Sole(ReplicaDurable);

impl Sole {
    fn new() -> Self {
        let volume = VolumeId { zone: "a".parse().unwrap(), uuid: 7 };
        let primary = ReplicaId { node: NodeId(1), ..ReplicaId::default() };
        let config = ChunkConfig {
            chunk: ChunkId { volume, index: ChunkIndex(0) },
            blocks: 16,
            epoch: Epoch(1),
            elected: Epoch(1),
            generation: Generation(1),
            primary,
            in_sync: vec![primary],
            learners: vec![],
            stale: vec![],
            copies_wanted: 1,
            copies_min: 1,
        };
        Self(ReplicaDurable::new(primary, config))
    }

    fn open(mut self, term: Term, process: u64, may_be_salvaged: bool) -> Self {
        let chunk = self.0.config.chunk;
        let table = self.0.table_for_opening((term, 0), (ProcessNonce(process), may_be_salvaged));
        self.0.apply(&Record::HistoryTable { chunk, table });
        self.0.apply(&Record::OpenTerm { chunk, term, base: self.0.last, overwrite: vec![] });
        self.commit()
    }

    fn restart(self, start: u64) -> Self {
        self.open(term(1, start), start, false)
    }

    fn write(mut self) -> Self {
        let (chunk, committed, lsn) = (self.0.config.chunk, self.0.committed, self.0.last.next());
        let data = BlockData::holes(BlockRange::new(0, 1));
        self.0.apply(&Record::Write { chunk, lsn, committed, data });
        self
    }

    fn commit(mut self) -> Self {
        self.0.apply(&Record::Committed { chunk: self.0.config.chunk, lsn: self.0.last });
        self
    }

    fn elected(mut self, epoch: u64, generation: u64) -> Self {
        let (epoch, generation) = (Epoch(epoch), Generation(generation));
        let next = ChunkConfig { epoch, elected: epoch, generation, ..self.0.config.clone() };
        self.0.table.on_adopt(&self.0.config, &next);
        self.0.config = next;
        self
    }

    fn compared_with(&self, other: &Self) -> Comparison {
        compare(&self.0.history_table(), (OTHER, &other.0.history_table()))
    }
}

/// A snapshot, and the same replica after one more committed write.
fn snapshot_and_later() -> (Sole, Sole) {
    let snapshot = Sole::new().restart(1).write().commit();
    (snapshot.clone(), snapshot.write().commit())
}

#[test]
fn later_terms_and_their_writes_do_not_hide_a_forgotten_write() {
    let (restored, later) = snapshot_and_later();
    assert_eq!(later.compared_with(&restored), Contains);
    let restored = restored.restart(2).write().write().commit().restart(3);
    assert_eq!(restored.compared_with(&later), Lacks);
    assert_eq!(restored.compared_with(&later.restart(4)), Lacks);
}

#[test]
fn an_uncommitted_write_and_a_term_without_writes_accuse_nobody() {
    let (snapshot, _) = snapshot_and_later();
    assert_eq!(snapshot.compared_with(&snapshot.clone().write()), Contains);
    assert_eq!(snapshot.compared_with(&snapshot.clone().restart(2)), Contains);
}

#[test]
fn a_repeated_term_is_told_apart_by_its_process() {
    let (snapshot, _) = snapshot_and_later();
    let run = |process| snapshot.clone().open(term(1, 2), process, false).write().commit();
    assert_eq!(run(7).compared_with(&run(7)), Contains);
    assert_eq!(run(8).write().compared_with(&run(7)), Lacks);
    assert!(run(8).0.table.is_repeated_by(&run(7).0.history_table()));
}

#[test]
fn idle_terms_use_up_nothing_and_what_was_trimmed_counts_as_contained() {
    let (restored, later) = snapshot_and_later();
    let idle = (2..50).fold(restored.clone(), Sole::restart);
    assert_eq!((idle.0.history_table().terms.len(), idle.compared_with(&later)), (2, Lacks));
    let mut busy = restored;
    for start in 2..50 {
        busy = busy.restart(start).write().commit();
        assert!(is_plausible(&busy.0.history_table()));
        // The term after the forgotten write must be trimmed too before the gap is out of sight.
        let expected = if start <= 1 + TERMS_MAX as u64 { Lacks } else { Contains };
        assert_eq!(busy.compared_with(&later), expected, "start {start}");
    }
}

#[test]
fn a_history_from_before_the_first_table_accuses_nobody_and_is_not_accused() {
    let (_, later) = snapshot_and_later();
    let mut old = later.clone();
    old.0.table = KeptTable::default();
    assert_eq!(Sole::new().compared_with(&old), Contains);
    assert_eq!(old.restart(2).compared_with(&later), Contains);
}

#[test]
fn a_salvage_overrules_only_earlier_writes_and_a_failover_none() {
    let (snapshot, later) = snapshot_and_later();
    let salvaged = snapshot.clone().elected(5, 2).open(term(5, 1), 1, true);
    assert_eq!(salvaged.compared_with(&later), Overruled);
    assert_eq!(salvaged.compared_with(&salvaged.clone().write().commit()), Lacks);
    let failed_over = snapshot.elected(5, 1).open(term(5, 1), 1, true);
    assert_eq!(failed_over.compared_with(&later), Lacks);
}

#[test]
fn a_replica_that_has_left_cannot_have_a_write_that_was_committed_since() {
    let (mut resumed, later) = snapshot_and_later();
    let (node, last_in_sync) = (OTHER, Epoch(1));
    let left = Departure { node, last_in_sync, committed: resumed.0.committed };
    resumed.0.table.replace(&resumed.0.table_with_departure(left));
    let mut resumed = resumed.write().commit();
    assert_eq!(resumed.compared_with(&later), Lacks);

    let held = resumed.0.config.clone();
    let stale =
        vec![(ReplicaId { node, ..held.primary }, StaleInfo { last_in_sync, suspect: false })];
    resumed.0.table.on_adopt(&held, &ChunkConfig { stale, ..held.clone() });
    assert_eq!(resumed.0.history_table().departures, [left]);
    resumed.0.table.on_adopt(&held, &held);
    assert_eq!(resumed.0.history_table().departures, []);
}

#[test]
fn the_record_keeps_its_format_and_a_checkpoint_keeps_the_table() {
    let Sole(durable) = Sole::new().open(term(2, 3), 9, false).write().commit();
    let chunk = durable.config.chunk;
    let (record, mut written) =
        (Record::HistoryTable { chunk, table: durable.history_table() }, Vec::new());
    record.put_fields(&mut written);
    let numbers =
        |all: &[u64]| all.iter().flat_map(|number| number.to_le_bytes()).collect::<Vec<_>>();
    let (some, count) = (vec![1], |count: u32| count.to_le_bytes().to_vec());
    let span = [numbers(&[2, 3]), some.clone(), numbers(&[9, 0, 1])].concat();
    let newest = [some.clone(), numbers(&[2, 3, 1]), some, numbers(&[9])].concat();
    let table =
        [numbers(&[0, 0, 0]), count(1), span, newest, vec![0, 0], count(0), count(0)].concat();
    assert_eq!(written, [vec![15], encode(&chunk), table].concat());
    assert_eq!(Record::get(&mut Reader::new(&written), Default::default()), Ok(record));
    assert_eq!(decode(&encode(&durable)), Ok(durable));
}

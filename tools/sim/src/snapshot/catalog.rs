//! The requests of the simulated worker and the snapshots that it lists. Recuts, order and retention are the real ones.
//!
//! Its wall clock is two hours fast now and then, and listed snapshots are found damaged. Rules:
//! - `moved cut`: a request that may not move is answered with a later cut.
//! - `wrong retention`: the last good snapshot in the list is not the newest, or fewer good ones are kept than could be.

use ashlar_client_core::cut::retention::{self, SnapshotWorth};
use ashlar_client_core::cut::{CutFailure, CutGrade, RecutBudget};
use ashlar_env::rng::{Rng, SeededRng};

const KEEP: u32 = 2;
const FAST_MILLIS: u64 = 2 * 3_600_000;

/// A rule that is broken, and how.
type BrokenRule = (&'static str, String);

#[derive(Debug)]
pub(super) struct SimCatalog {
    /// Its own, so that it does not change the worker's luck.
    pub(super) rng: SeededRng,
    /// The request in progress.
    request: Option<SimRequest>,
    highest: u64,
    listed: Vec<ListedSnapshot>,
}

#[derive(Debug)]
struct SimRequest {
    may_move: bool,
    recuts: RecutBudget,
    first_cut: u128,
}

#[derive(Clone, Copy, Debug)]
struct ListedSnapshot {
    /// Cuts are numbered in their true order.
    cut: u128,
    sequence: u64,
    worth: SnapshotWorth,
}

impl SimCatalog {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            rng: SeededRng::stream(seed, "catalog"),
            request: None,
            highest: 0,
            listed: Vec::new(),
        }
    }

    /// A cut begins, for a new request unless the last is cut again.
    pub(super) fn begin(&mut self, cut: u128, millis: u64) {
        let (may_move, is_fast) = (self.rng.chance(3, 4), self.rng.chance(1, 4));
        self.request.get_or_insert(SimRequest {
            may_move,
            recuts: RecutBudget::new(may_move),
            first_cut: cut,
        });
        self.highest =
            retention::next_sequence(self.highest, millis + u64::from(is_fast) * FAST_MILLIS);
    }

    /// The cut has failed. Returns whether its request goes on.
    pub(super) fn fail(&mut self, failure: CutFailure) -> bool {
        self.request.take_if(|request| !request.recuts.allows(failure));
        self.request.is_some()
    }

    /// Lists the snapshot of a cut, and applies the retention.
    pub(super) fn publish(&mut self, cut: u128, grade: CutGrade) -> Result<(), BrokenRule> {
        if let Some(request) =
            self.request.take().filter(|one| !one.may_move && one.first_cut != cut)
        {
            return Err((
                "moved cut",
                format!("cut {cut} answers the request of cut {}", request.first_cut),
            ));
        }
        let at = usize::try_from(self.rng.below(16)).unwrap_or(usize::MAX);
        self.listed.get_mut(at).into_iter().for_each(|old| old.worth = SnapshotWorth::Damaged);
        let worth = if grade == CutGrade::Consistent {
            SnapshotWorth::Good
        } else {
            SnapshotWorth::Doubtful
        };
        let place = retention::place_of(self.highest, self.listed.iter().map(|one| one.sequence));
        self.listed.insert(place, ListedSnapshot { cut, sequence: self.highest, worth });
        let mut wanted = self.good();
        wanted.sort_unstable();
        wanted.drain(..wanted.len().saturating_sub(KEEP as usize));
        let worth: Vec<SnapshotWorth> = self.listed.iter().map(|one| one.worth).collect();
        let mut purged = retention::purged(&worth, KEEP).into_iter();
        self.listed.retain(|_| purged.next() == Some(false));
        match self.good() {
            kept if kept == wanted => Ok(()),
            kept => Err((
                "wrong retention",
                format!("the good snapshots are of cuts {kept:?}, not {wanted:?}"),
            )),
        }
    }

    fn good(&self) -> Vec<u128> {
        self.listed
            .iter()
            .filter(|one| one.worth == SnapshotWorth::Good)
            .map(|one| one.cut)
            .collect()
    }
}

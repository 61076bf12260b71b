//! The rules that find a store that was restored from a snapshot (design.md 4.10, decisions/0027).
//!
//! One principle does most of the work: **no replica is relied on or overwritten before its history was compared with
//! the primary's**. The other rules cover what a history cannot show, and replicas that have no history table yet. Do
//! not add a rule before `tools/model/src/restore/` shows a loss that none of these prevents.
//!
//! | rule of the model | evidence | decided in | needed for |
//! |---|---|---|---|
//! | `CompareHistories` | A replica has a committed write that another history lacks | `history_table.rs` | every restore |
//! | `StoreMarks` | A peer remembers an adoption that the store lacks | `store_marks.rs` | a deposed primary, which meets no other history |
//! | `StartNumber` | The node registers with an earlier start number | the control plane | cloned nodes too |
//! | `UnfinishedFill` | A replica was promoted, but its fill has no end | `evidence.rs` | copies, which have no position |
//! | `RefereeTail` | A stale replica has uncommitted writes beyond a resume point | `referees.rs` | commits that nobody has recorded |
//! | `MissingCommit` | A secondary lacks the position that its primary announces | `evidence.rs` | idle chunks, which open no term |
//! | `UnjournalledPromotion` | A configuration shows a promotion that the primary has not journalled | `evidence.rs` | keeping a restored primary from removing the others |
//! | `RefereeAhead` | A stale replica has committed beyond a resume point | `referees.rs` | replicas without a table |
//! | `SkippedPosition` | A history skips a committed position between two terms | `left_terms.rs` | a restored pair that has taken writes, and replicas without a table |
//! | `AheadAtOpening` | A secondary has committed beyond the primary's last position | `primary/opening.rs` | replicas without a table |
//! | `AheadInAck` | A secondary acknowledges a position that was not assigned | `primary/write.rs` | replicas without a table |
//!
//! The modules here decide. `primary/restored.rs`, `replica/restored.rs` and `machine/restored.rs` act on the decisions.

mod evidence;
mod history_table;
mod left_terms;
mod notices;
mod referees;
mod resume_points;
mod store_marks;

pub(crate) use evidence::{EarlyAnnouncement, Finding, ReplicaEvidence};
pub use history_table::KeptTable;
pub(crate) use history_table::{Comparison, compare, is_plausible};
pub(crate) use notices::PrimaryNotice;
pub(crate) use referees::{Referees, Verdict};
pub use resume_points::{ResumePoint, ResumePoints};
pub(crate) use store_marks::StoreMarks;

//! A model of one chunk whose nodes are put back to a snapshot (design.md 4.10). It lists the ways to lose an
//! acknowledged write, with any choice of the rules that detect a restore.
//!
//! The protocol model in the parent folder tries every order of single messages, which limits it to one or two changes
//! of configuration. A restore needs longer histories, so here one step is a whole exchange between nodes.
//! `docs/internals/restore-model.md` has the results, and lists what this model leaves out.
//!
//! | files | content |
//! |---|---|
//! | `config.rs`, `node.rs`, `zone.rs` | the state |
//! | `action.rs`, `step.rs` | the steps, and which of them are tried |
//! | `faults.rs`, `control.rs`, `opening.rs`, `serving.rs`, `fill.rs` | the faults and the protocol |
//! | `rules.rs`, `marks.rs`, `adoption.rs`, `forked.rs`, `referees.rs` | the switches, and most of the rules |
//! | `principles.rs` | the comparison of histories, and a principle that the product lacks |
//! | `budget.rs`, `scene.rs`, `scenes.rs` | the bounds |
//! | `search.rs`, `harm.rs`, `findings.rs`, `power_cut.rs` | the search and its verdicts |

mod action;
mod adoption;
mod budget;
mod config;
mod control;
mod faults;
mod fill;
mod findings;
mod forked;
mod harm;
mod marks;
mod node;
mod opening;
mod power_cut;
mod principles;
mod referees;
mod rules;
mod scene;
mod scenes;
mod search;
mod serving;
mod step;
mod zone;

pub use action::Action;
pub use budget::Faults;
pub use findings::{Finding, Findings, list_harms};
pub use harm::{Harm, Signal};
pub use power_cut::{PowerCutReport, check_power_cuts};
pub use rules::{Principle, Rule, Switches};
pub use scene::RestoreScene;
pub use scenes::{LARGE_POWER_CUT, LARGE_SCENES, SMALL_POWER_CUT, SMALL_SCENES};

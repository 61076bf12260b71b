//! A model of one chunk's protocol (design.md sections 3 and 4): replication, elections and terms, read leases,
//! filling and promotion of a learner, retirement. A checker explores all its states within given budgets.
//!
//! The model does not run the real cores. It implements the same rules in less code, with the same names, so that
//! message loss, reordering, crashes and pauses can be tried in every order. `sim/` runs the real cores, in some
//! orders. `docs/testing.md` lists what is modelled and what is not.

#![allow(
    clippy::indexing_slicing,
    reason = "nodes and values are small numbers that the model made itself; one out of bounds is a \
              defect of the model and must stop it"
)]

mod checker;
mod control;
mod explore;
mod lease;
mod messages;
mod mutation;
mod node;
mod primary;
mod properties;
mod scene;
mod secondary;
mod zone;

pub use explore::{Counterexample, ModelReport, explore, seek};
pub use mutation::Mutation;
pub use properties::{
    ELECTED_IN_SYNC, IDENTICAL, LINEARIZABLE, MEMBERS_KEPT, NOTHING_LOST, ONE_ACKNOWLEDGES,
    RETIRED_LATE,
};
pub use scene::Scene;

//! Load on a zone's control plane: floods of calls, and what other callers and failovers get meanwhile.
//!
//! It uses only calls that every release has.

mod caller;
mod flood;
mod probe;
mod sweep;

pub use caller::{NamedCaller, ZoneTarget};
pub use flood::{CallCounts, CallMix, Flood, FloodSpec};
pub use probe::{ProbeResults, probe_attaches, recovery_time, response_time};
pub use sweep::{ControlPlan, ControlReport, ControlStep, NodeSwitch, OfferedLoad, measure};

//! Operator actions on a running zone. Like CLI commands, they retry a call until it is answered.

pub(crate) mod balance;
pub(crate) mod drain;
pub(crate) mod former;
pub(crate) mod grow;
pub(crate) mod layers;
pub(crate) mod limit;
mod planned_work;
pub(crate) mod renewal;
pub(crate) mod salvage;
mod status;
mod upgrade;
pub(crate) mod volume_churn;
pub(crate) mod volume_limits;

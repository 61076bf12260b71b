//! Several runs on one region: soaks and replays.

pub(crate) mod replay;
pub(crate) mod rounds;
pub(crate) mod soak;

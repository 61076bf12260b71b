//! A call that spans zones: which zones to call next, and how to merge their replies.
//!
//! A pure state machine, so that the simulation takes the same steps as the real gateway.

use super::lists::ListOfAllZones;
use super::names::NameLookup;
use crate::errors::api_error;
use crate::methods::{Reply, Request};
use ashlar_types::ZoneId;
use tonic::Status;

/// One zone's part of a call to several.
pub type ZoneCall = (ZoneId, Result<Reply, Status>);

/// What the gateway does next.
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "one short-lived value per step of a call")]
pub enum GatewayStep {
    /// Call these zones at once, and wait a bounded time for each
    /// ([`ashlar_controlplane_core::region::remote_calls::EACH_ZONE_WITHIN`]).
    Each(Vec<(ZoneId, Request)>),
    /// Call this zone, with all the time that the call has.
    One(ZoneId, Request),
    /// This is the answer.
    Done(Result<Reply, Status>),
}

impl GatewayStep {
    /// The reply of the only zone that was called.
    pub(super) fn from_single_zone(mut parts: Vec<ZoneCall>) -> Self {
        let none = || Err(api_error::no_quorum().into());
        Self::Done(parts.pop().map_or_else(none, |(_, answered)| answered))
    }
}

/// The progress of one call that spans zones.
#[derive(Debug)]
pub struct FanOut(FanOutKind);

#[derive(Debug)]
enum FanOutKind {
    Name(NameLookup),
    All(ListOfAllZones),
}

impl FanOut {
    /// A call that names a volume by its name, in a region of these zones.
    #[must_use]
    pub fn by_name(name: String, request: Request, zones: Vec<ZoneId>) -> Self {
        Self(FanOutKind::Name(NameLookup::new(name, request, zones)))
    }

    /// A list of all these zones.
    #[must_use]
    pub const fn of_all(request: Request, zones: Vec<ZoneId>) -> Self {
        Self(FanOutKind::All(ListOfAllZones::new(request, zones)))
    }

    /// The first step.
    #[must_use]
    pub fn begin(&self) -> GatewayStep {
        match &self.0 {
            FanOutKind::Name(call) => call.begin(),
            FanOutKind::All(call) => call.begin(),
        }
    }

    /// The next step, given the replies of the zones in the order in which they were called.
    #[must_use]
    pub fn heard(&mut self, parts: Vec<ZoneCall>) -> GatewayStep {
        match &mut self.0 {
            FanOutKind::Name(call) => call.heard(parts),
            FanOutKind::All(call) => call.heard(parts),
        }
    }
}

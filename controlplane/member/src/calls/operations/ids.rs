//! The ids of operations, and the operation that an id names.

use crate::errors;
use crate::zone::Zone;
use ashlar_controlplane_core::state::apply::CommandRefusal;
use ashlar_controlplane_core::state::operation::{OperationRecord, OperationRefusal};
use ashlar_proto::reason::ApiError;

pub(super) fn refused(refusal: OperationRefusal) -> ApiError {
    errors::refusal(&CommandRefusal::Operation(refusal), None)
}

pub(crate) fn operation_id(zone: &Zone, number: u64) -> String {
    format!("op-{}-{number:x}", zone.options.zone)
}

pub(crate) fn find_operation<'a>(
    zone: &'a Zone,
    id: &str,
) -> Result<&'a OperationRecord, ApiError> {
    let number = id.rsplit('-').next().and_then(|digits| u64::from_str_radix(digits, 16).ok());
    let number = number.filter(|number| operation_id(zone, *number) == id);
    let found = number.and_then(|number| zone.state.operation(number));
    found.ok_or_else(|| refused(OperationRefusal::NotFound))
}

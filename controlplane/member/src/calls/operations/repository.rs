//! Which repository the zone uses: the first on which its workers agree, until an operator accepts another.

use crate::text::cut;
use crate::time::Now;
use crate::zone::Zone;
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_controlplane_core::state::repository::RepositoryRecord;
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_proto::v1;

/// The command that makes a worker's repository the zone's, if that is due.
pub(super) fn repository_change(
    zone: &Zone,
    now: Now,
    worker: &v1::WorkerStatus,
    is_accepted: bool,
) -> Result<Option<ZoneAction>, ApiError> {
    let (id, instead_of) = (cut(&worker.repository), zone.state.repository().to_owned());
    if id.is_empty() || id == instead_of || !(is_accepted || instead_of.is_empty()) {
        return Ok(None);
    }
    let workers = &zone.leadership().workers;
    match workers.user_of_another_repository(now.time, worker) {
        // This worker may only lack a mount.
        Some(other) if is_accepted && !instead_of.is_empty() => {
            let why = format!(
                "{other} still uses the zone's repository: fix the way to it from {}, or run `ashlar config set snapshots.repository` first",
                worker.name
            );
            Err(ApiError::new(Reason::IncorrectState, why))
        }
        Some(_) => Ok(None),
        None => {
            let action =
                ZoneAction::SetRepository { repository: RepositoryRecord { id }, instead_of };
            Ok(Some(action).filter(|action| zone.state.level() >= action.level()))
        }
    }
}

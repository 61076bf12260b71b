//! The first start of an added member: it asks the zone for permission to start with an empty store.
//!
//! A member that lost its store may have voted, so it must not vote again under its old number. Each store therefore
//! has a random id, kept in its directory, and the zone accepts only one store per member. The order of steps is
//! crash-safe: the id is durable before it is sent, sent before the log is created, and marked as used once the log is
//! durable.
//!
//! Conversely, a member that finds its store damaged or empty reports that to the zone before it stops, so that
//! operators see it.

use crate::config::CheckedConfig;
use crate::member::MemberError;
use crate::region::local::is_worth_retrying;
use crate::server::ServerError;
use ashlar_env::rng::{Rng, SeededRng};
use ashlar_log::LogError;
use ashlar_proto::client::{
    CallError, CallLimits, ControlPlaneClient, FailedTry, PerMemberTimeout, root_cause,
};
use ashlar_proto::connector::transport;
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_proto::rpc::Rpc;
use ashlar_proto::v1;
use ashlar_zone_raft::{StartMode, StorageError};
use std::fs;
use std::io;
use std::path::Path;
use std::time::Duration;

/// Name of the file in the member's folder.
const NAME: &str = "join";
/// Connect timeout per member.
const CONNECT_WITHIN: Duration = Duration::from_millis(500);
/// Reply timeout per member.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);

/// The state of the join, as stored in the data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum JoinState {
    /// The join has not started, or was interrupted. Holds the store id.
    Pending(u128),
    /// The join is complete: from now on, an empty log means data loss.
    Done,
}

fn load(folder: &Path) -> io::Result<Option<JoinState>> {
    let text = match fs::read_to_string(folder.join(NAME)) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let pending = text.trim().strip_prefix("pending ");
    match pending.map(|digits| u128::from_str_radix(digits, 16)) {
        Some(Ok(store)) => Ok(Some(JoinState::Pending(store))),
        // Damaged or done: in both cases a member with an empty log must not vote.
        Some(Err(_)) | None => Ok(Some(JoinState::Done)),
    }
}

fn save(folder: &Path, text: &str) -> io::Result<()> {
    fs::create_dir_all(folder)?;
    ashlar_env::file::replace(&folder.join(NAME), text.as_bytes())
}

/// The start mode of a member with `join` in its configuration: it joins the first time, once the zone allows it, and
/// later starts like any other member.
///
/// # Errors
/// The zone rejects the member, or the directory is unusable.
pub(crate) async fn first_start(checked: &CheckedConfig) -> Result<StartMode, ServerError> {
    let failed =
        |cause| ServerError::Folder { folder: checked.data_dir.display().to_string(), cause };
    let store = match load(&checked.data_dir).map_err(failed)? {
        Some(JoinState::Done) => return Ok(StartMode::Again),
        Some(JoinState::Pending(store)) => store,
        None => {
            let store = SeededRng::system().next_u128().max(1);
            save(&checked.data_dir, &format!("pending {store:032x}\n")).map_err(failed)?;
            store
        }
    };
    let request = v1::JoinMemberRequest {
        zone: checked.member.zone.to_string(),
        member: checked.member.raft.id,
        store: format!("{store:032x}"),
    };
    let mut last = String::new();
    let may_ask_next = |failed: &FailedTry<'_>| {
        let why = failed.status.map_or_else(|| "no answer in time".to_owned(), root_cause);
        let may_ask_next = failed.status.is_none_or(is_worth_retrying);
        if may_ask_next && why != last {
            tracing::info!(member = failed.address, %why, "join request got no answer; retrying");
            last = why;
        }
        may_ask_next
    };
    let limits =
        CallLimits { within: Duration::MAX, each: PerMemberTimeout::AtMost(ANSWER_WITHIN) };
    let answer = ControlPlaneClient::at(&checked.join, &*transport(), CONNECT_WITHIN)?
        .call(limits, may_ask_next, |channel| request.send(channel))
        .await;
    let answer = answer.map_err(refused)?;
    let port = |text: &str| text.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
    if port(&answer.address) != Some(checked.listen.port()) {
        tracing::warn!(
            zone_dials = %answer.address, listen = %checked.listen,
            "the zone connects to this member on a different port than the one it listens on"
        );
    }
    Ok(StartMode::Join)
}

/// The member has started: its log is durable.
///
/// # Errors
/// The folder cannot be used.
pub(crate) fn started(checked: &CheckedConfig) -> Result<(), ServerError> {
    let failed =
        |cause| ServerError::Folder { folder: checked.data_dir.display().to_string(), cause };
    match load(&checked.data_dir).map_err(failed)? {
        Some(JoinState::Pending(_)) => save(&checked.data_dir, "done\n").map_err(failed),
        Some(JoinState::Done) | None => Ok(()),
    }
}

/// Lets a restored member start without asking, whatever its configuration says.
pub(crate) fn skip(folder: &Path) -> io::Result<()> {
    save(folder, "done\n")
}

/// The zone rejected the member permanently.
fn refused(error: CallError) -> ServerError {
    match error {
        CallError::Refused(status) => match ApiError::from_status(&status) {
            Some(error) => ServerError::Refused(error),
            None => unreachable!("a rejected join request must have a typed error: {status}"),
        },
        CallError::Unanswered { last, .. } => {
            unreachable!(
                "join requests are retried until a member answers, but the last one failed: {last}"
            )
        }
    }
}

/// Reports to the zone that this member lost its store, if that is why it did not start. Each other
/// member is tried once: the next start reports it again.
pub(crate) async fn report_lost(checked: &CheckedConfig, error: &ServerError) {
    let ServerError::Member(error) = error else { return };
    let Some(cause) = cause_of_loss(error) else { return };
    let me = checked.member.raft.id;
    let peers = checked.member.addresses.iter().filter(|(id, _)| **id != me).map(|(_, at)| at);
    let addresses: Vec<String> = peers.chain(&checked.join).cloned().collect();
    let request =
        v1::ReportLostMemberRequest { zone: checked.member.zone.to_string(), member: me, cause };
    let may_ask_next = |failed: &FailedTry<'_>| {
        let error = failed.status.and_then(ApiError::from_status);
        error.is_none_or(|error| error.reason != Reason::MemberRemoved)
    };
    let Ok(mut client) = ControlPlaneClient::at(&addresses, &*transport(), CONNECT_WITHIN) else {
        return;
    };
    let told = client.call_once(ANSWER_WITHIN, may_ask_next, |channel| request.send(channel));
    if let Err(CallError::Unanswered { last, .. }) = told.await {
        tracing::debug!(%last, "could not report this member's lost store to any member");
    }
}

/// What a member has lost permanently; `None` if a later start may succeed.
fn cause_of_loss(error: &MemberError) -> Option<String> {
    let lost = match error {
        MemberError::StateLost { .. } => true,
        MemberError::Storage(error) => match error {
            StorageError::Log(LogError::Damaged { .. })
            | StorageError::State("damaged" | "empty" | "too short")
            | StorageError::Entry { .. }
            | StorageError::Empty
            | StorageError::AppliedAhead { .. }
            | StorageError::AppliedBehind { .. } => true,
            StorageError::Log(_)
            | StorageError::Disk(_)
            | StorageError::Snapshot { .. }
            | StorageError::State(_) => false,
        },
        MemberError::Raft(_)
        | MemberError::Meta(_)
        | MemberError::State(_)
        | MemberError::Command { .. }
        | MemberError::Thread(_)
        | MemberError::Level(_)
        | MemberError::Halted(_)
        | MemberError::Diverged(_)
        | MemberError::Removed { .. } => false,
    };
    lost.then(|| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_start_is_remembered_and_damage_to_that_is_no_first_start() {
        let folder = tempfile::tempdir().unwrap();
        assert_eq!(load(folder.path()).unwrap(), None);
        save(folder.path(), "pending 0000000000000000000000000000002a\n").unwrap();
        assert_eq!(load(folder.path()).unwrap(), Some(JoinState::Pending(42)));
        save(folder.path(), "pending ???").unwrap();
        assert_eq!(load(folder.path()).unwrap(), Some(JoinState::Done));
        save(folder.path(), "done\n").unwrap();
        assert_eq!(load(folder.path()).unwrap(), Some(JoinState::Done));
    }

    #[test]
    fn a_loss_is_what_no_other_start_can_mend() {
        let empty = MemberError::Storage(StorageError::Empty);
        assert!(cause_of_loss(&empty).unwrap().contains("must not vote"));
        let damaged = LogError::Damaged { segment: 1, offset: 2, why: "x" };
        assert!(cause_of_loss(&MemberError::Storage(StorageError::Log(damaged))).is_some());
        assert_eq!(cause_of_loss(&MemberError::Storage(StorageError::Log(LogError::Failed))), None);
    }
}

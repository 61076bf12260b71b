//! Makes sure that no other client had the volume attached between the runs of a transfer.
//!
//! Every attach and detach raises the generation by one. Each run records the generation of its
//! attachment. The next run may continue only if no other client was attached in between: it must
//! find either its own attachment, left by a killed run, or at most its own detach after the
//! recorded generation.

use ashlar_admin::{Failure, FailureKind};
use ashlar_client::control::ControlPlane;
use ashlar_client::origin::Provenance;
use ashlar_client::{Volume, VolumeOptions};
use ashlar_proto::v1;

use super::DETACH_WITHIN;
use super::state::TransferState;
use crate::connect::{self, ZoneClient};

/// Maximum generation increase since the last recorded one: a run detached, and the next run was killed after attaching
/// but before recording it.
const UNNOTED_MAX: u64 = 2;

/// Begins the client name of every transfer. A zone keeps nothing else that tells a transfer from another client, so
/// all releases use these words.
const CLIENT_PREFIX: &str = "ashlar volume ";

/// How the next run may attach the volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ResumeOwnership {
    /// The volume is not attached.
    Attach,
    /// An earlier run of this transfer still has it attached.
    TakeBack,
    /// Another client has it attached, or had since the last run.
    Closed,
}

/// Client name shown in the volume's status; identifies the transfer.
fn client_name(verb: &str, token: &str) -> String {
    format!("{CLIENT_PREFIX}{verb}, {token}")
}

/// Whether a transfer has made the attachment, and not an attach daemon or a program.
pub(super) fn is_of_transfer(attachment: &v1::Attachment) -> bool {
    attachment.client_name.starts_with(CLIENT_PREFIX)
}

fn resume_ownership(recorded: Option<u64>, volume: &v1::Volume, own_name: &str) -> ResumeOwnership {
    let since = recorded.map(|recorded| volume.generation.saturating_sub(recorded));
    match (&volume.attachment, since) {
        (Some(attachment), since) if attachment.client_name == own_name => match since {
            Some(since) if since > UNNOTED_MAX => ResumeOwnership::Closed,
            _ => ResumeOwnership::TakeBack,
        },
        (Some(_), _) => ResumeOwnership::Closed,
        // In the first run, earlier attachments do not matter.
        (None, None) => ResumeOwnership::Attach,
        (None, Some(since)) if since <= 1 => ResumeOwnership::Attach,
        (None, Some(_)) => ResumeOwnership::Closed,
    }
}

/// Looks up the volume.
pub(super) async fn find(
    zone: &ZoneClient,
    what: &str,
    volume: &str,
) -> Result<v1::Volume, Failure> {
    let within = zone.within();
    let request = v1::GetVolumeRequest { volume: volume.to_owned(), ..Default::default() };
    let answer = zone.call(what, within, &request);
    Ok(answer.await?.volume.unwrap_or_default())
}

/// Whether a run of this transfer has the volume attached.
pub(super) fn is_attached_by(volume: &v1::Volume, verb: &str, token: &str) -> bool {
    volume.attachment.as_ref().is_some_and(|it| it.client_name == client_name(verb, token))
}

/// A copy of the state file must not take the volume from the transfer that has the original.
async fn check_last_run_has_ended(
    zone: &ZoneClient,
    what: &str,
    volume: &v1::Volume,
    provenance: Provenance,
) -> Result<(), Failure> {
    let failed = |error| connect::from_control(what, &error);
    let cause = match provenance {
        Provenance::SameLock => return Ok(()),
        Provenance::Copy(cause) => cause,
        _other_boot => {
            let mut control = ControlPlane::new(zone.endpoints()).map_err(failed)?;
            if !control.is_client_running(&volume.id).await.map_err(failed)? {
                return Ok(());
            }
            "is a clone".to_owned()
        }
    };
    Err(Failure::new(FailureKind::Conflict, what)
        .with_reason("VOLUME_IN_USE")
        .because(format!("the state file {cause}, and the original has the volume attached"))
        .try_next(format!("if that transfer has ended: ashlar detach {} --force", volume.id)))
}

/// Attaches the volume for a run, and records that if there is a state file.
pub(super) async fn take(
    zone: &ZoneClient,
    (what, verb): (&str, &str),
    found: &v1::Volume,
    token: &str,
    state: Option<&mut TransferState>,
) -> Result<Volume, Failure> {
    let own_name = client_name(verb, token);
    let recorded = state.as_ref().and_then(|state| state.generation);
    let closed = |why: String| {
        Failure::new(FailureKind::Conflict, what.to_owned()).because(why).try_next(
            "detach it where it is attached; if a transfer was started, delete its file and state \
             file and start again, because the content may have changed",
        )
    };
    let ownership = resume_ownership(recorded, found, &own_name);
    if ownership == ResumeOwnership::Closed {
        return Err(closed(match &found.attachment {
            Some(attachment) => format!("it is attached to {}", attachment.client_name),
            None => {
                "another client was attached since the last run, or the state file was rolled back"
                    .to_owned()
            }
        }));
    }
    if ownership == ResumeOwnership::TakeBack
        && let Some(state) = &state
    {
        check_last_run_has_ended(zone, what, found, state.provenance()).await?;
    }
    let options = VolumeOptions {
        client_name: own_name,
        force: ownership == ResumeOwnership::TakeBack,
        read_only: verb == "export",
        ..VolumeOptions::default()
    };
    let volume = Volume::attach(zone.endpoints(), &found.id, options)
        .await
        .map_err(|error| connect::from_control(what, &error))?;
    let generation = volume.generation().0;
    if generation != found.generation_floor.max(found.generation + 1) {
        // Another client attached the volume after the check. Detach on a best-effort basis; the
        // content may have changed.
        drop(volume.detach(DETACH_WITHIN).await);
        return Err(closed("another client has just attached it".to_owned()));
    }
    if let Some(state) = state {
        state
            .note_attached(generation)
            .map_err(|error| Failure::new(FailureKind::Error, what.to_owned()).because(error))?;
    }
    Ok(volume)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn volume(generation: u64, client: Option<&str>) -> v1::Volume {
        let attachment = client.map(|name| v1::Attachment {
            client_name: name.to_owned(),
            generation,
            since_unix_millis: 0,
            ..Default::default()
        });
        v1::Volume { generation, attachment, ..Default::default() }
    }

    #[test]
    fn a_transfer_goes_on_only_if_nobody_else_was_attached() {
        let of = |recorded, generation, client| {
            resume_ownership(recorded, &volume(generation, client), "me")
        };
        assert_eq!(of(None, 0, None), ResumeOwnership::Attach);
        assert_eq!(of(None, 9, None), ResumeOwnership::Attach);
        assert_eq!(of(None, 9, Some("you")), ResumeOwnership::Closed);
        assert_eq!(of(Some(3), 3, Some("me")), ResumeOwnership::TakeBack);
        assert_eq!(of(Some(3), 4, None), ResumeOwnership::Attach);
        assert_eq!(of(Some(3), 4, Some("me")), ResumeOwnership::TakeBack);
        assert_eq!(of(Some(3), 5, Some("me")), ResumeOwnership::TakeBack);
        assert_eq!(of(Some(3), 4, Some("you")), ResumeOwnership::Closed);
        assert_eq!(of(Some(3), 6, None), ResumeOwnership::Closed);
        assert_eq!(of(Some(3), 7, Some("me")), ResumeOwnership::Closed);
    }
}

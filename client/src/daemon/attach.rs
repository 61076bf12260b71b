//! Attaches a daemon's volume, or resumes the attachment saved in its folder (design.md 4.8).

use super::claim::AttachmentClaim;
use super::config::DaemonConfig;
use super::state::{KeptAttachment, SavedAttach, StateDir};
use super::timeouts::CONFIRM_WITHIN;
use super::{held, owner, reader};
use crate::control::{Attached, ControlError, ControlPlane, VolumeMap};
use crate::daemon_api::error::DaemonError;
use crate::origin::Provenance;
use crate::volume::{ATTACH_WITHIN, Attachment, client_token};
use ashlar_env::rng::{Rng, SeededRng};
use ashlar_proto::reason::Reason;
use ashlar_types::backoff::{Backoff, BackoffPolicy};
use std::time::Duration;

/// Backoff between attempts. One that finds no control plane has already waited for it.
const ATTACH_AGAIN: BackoffPolicy =
    BackoffPolicy { first: Duration::from_millis(20), max: Duration::from_secs(2) };

/// An attachment, with its claim if it was resumed.
type Obtained = (Attachment, Option<AttachmentClaim>);

/// The saved attachment if it is still valid and this host's, otherwise a new one.
pub(super) async fn attach(
    config: &DaemonConfig,
    state: &StateDir,
    control: &mut ControlPlane,
) -> Result<Obtained, DaemonError> {
    let mut attempt = AttachAttempt { config, state, control };
    let (mut backoff, mut rng) = (Backoff::new(ATTACH_AGAIN), SeededRng::system());
    loop {
        if let Some(obtained) = attempt.run().await? {
            return Ok(obtained);
        }
        tokio::time::sleep(backoff.next_wait(rng.next_u64())).await;
    }
}

/// Its steps return `None` to start again from what is saved.
struct AttachAttempt<'a> {
    config: &'a DaemonConfig,
    state: &'a StateDir,
    control: &'a mut ControlPlane,
}

impl AttachAttempt<'_> {
    async fn run(&mut self) -> Result<Option<Obtained>, DaemonError> {
        let Self { config, state, .. } = *self;
        let kept = match state.load()? {
            Some(kept) if !kept.is(&config.volume) => {
                let (dir, kept) = (config.state_dir.clone(), kept.requested);
                return Err(DaemonError::OtherVolume { dir, kept });
            }
            kept => kept,
        };
        let mut saved = None;
        if let Some(mut attached) = kept.as_ref().and_then(|kept| kept.attached.clone()) {
            let map = state.load_map(&mut attached)?;
            owner::check_installation(config, &map).await?;
            saved = Some(Attached { map, token: attached.token() });
        }
        if reader::is_wanted(config, kept.as_ref()) {
            let (kept, map) = reader::attach(config, state, self.control, kept).await?;
            return self.obtained(map, kept.token());
        }
        match (kept, saved) {
            // A reader's saved state is not an attachment.
            (Some(kept), Some(saved)) if !saved.map.generation.is_readers() => {
                self.confirm(kept, saved).await
            }
            // The client token in a copy would lead to the attachment of the original.
            (Some(kept), None)
                if !matches!(owner::provenance(state, &kept), Provenance::Copy(_)) =>
            {
                self.request(kept).await
            }
            _ => self.request(SavedAttach::new(&config.volume, config.read_only)).await,
        }
    }

    /// Asks the control plane what has become of the saved attachment.
    async fn confirm(
        &mut self,
        kept: SavedAttach,
        saved: Attached,
    ) -> Result<Option<Obtained>, DaemonError> {
        let Self { config, state, .. } = *self;
        let (volume, ours) = (saved.map.volume.to_string(), saved.map.generation);
        self.control.learn(&saved.map.members);
        match self.control.map(&volume, &saved.token, CONFIRM_WITHIN).await {
            Ok(Attached { map, token }) if map.generation == ours => {
                let token = if token.is_empty() { saved.token } else { token };
                self.resume(kept, Attached { map, token }, true).await
            }
            // A later attachment or a detach has ended ours: attach again.
            Ok(Attached { map, .. }) if map.generation > ours => {
                tracing::warn!(%ours, now = %map.generation, "the saved attachment has ended");
                let dir = state.dir.display();
                let cause =
                    format!("the state in {dir} was out of date: its generation {ours} has ended");
                self.replace().await.map_err(|error| with_cause(error, &cause))
            }
            Ok(_older) => self.resume(kept, saved, false).await,
            Err(error) if error.reason() == Some(Reason::VolumeNotFound) => {
                let cause =
                    "the saved attachment is of a deleted volume, or of another installation";
                // The endpoint may belong to another cluster, which never had the volume.
                if saved.map.members.is_empty() {
                    return Err(with_cause(error.into(), cause));
                }
                held::give_up(&config.state_dir)?;
                // If its own control plane has another volume of that name now, attach that one.
                let mut own = ControlPlane::new(&saved.map.members)?;
                if config.resume || own.map(&config.volume, &[], CONFIRM_WITHIN).await.is_err() {
                    return Err(with_cause(error.into(), cause));
                }
                tracing::warn!(%volume, "{cause}; another volume has its name now");
                self.replace().await
            }
            Err(error) => {
                tracing::warn!(%error, "the control plane does not answer; resuming the saved attachment");
                self.resume(kept, saved, false).await
            }
        }
    }

    /// Continues an attachment that is not known to have ended.
    async fn resume(
        &mut self,
        kept: SavedAttach,
        Attached { map, token }: Attached,
        is_confirmed: bool,
    ) -> Result<Option<Obtained>, DaemonError> {
        let state = self.state;
        let may_be_clone = match owner::provenance(state, &kept) {
            Provenance::Copy(_) if self.config.force => return self.replace().await,
            Provenance::Copy(cause) => {
                held::give_up(&state.dir)?;
                return Err(owner::in_use(state, &cause));
            }
            Provenance::OtherBoot if is_confirmed => return self.exchange(&map).await,
            Provenance::OtherBoot => true,
            Provenance::SameLock => false,
        };
        let mut claim = AttachmentClaim::begin(
            self.control.transport(),
            &map,
            token.clone(),
            state.next_sessions()?,
        )
        .await;
        let first_session = claim.complete().await;
        if claim.is_superseded {
            return owner::note_superseded(state, &kept).map(|()| None);
        }
        let missing = claim.missing(&map.configs);
        if may_be_clone && (map.configs.is_empty() || !missing.is_empty()) {
            tracing::warn!(
                ?missing,
                "waiting for the control plane or all nodes of the volume, which must rule out a clone of this host"
            );
            return Ok(None);
        }
        if kept.origin.is_none() {
            state.save(&SavedAttach { origin: Some(state.origin.clone()), ..kept })?;
        }
        // The volume may have grown while no daemon ran.
        state.save_size(map.geometry.size_bytes())?;
        Ok(Some((Attachment { map, token, first_session }, Some(claim))))
    }

    /// Exchanges the attachment of an earlier boot for a new one. The detach ends only that generation and the attach
    /// needs a free volume, so one of any number of clones succeeds.
    async fn exchange(&mut self, old: &VolumeMap) -> Result<Option<Obtained>, DaemonError> {
        let volume = old.volume.to_string();
        if !self.config.force && self.control.is_client_running(&volume).await? {
            return Err(owner::in_use(self.state, owner::RUNS_ELSEWHERE));
        }
        tracing::info!(generation = %old.generation, "replacing the attachment of an earlier boot");
        self.control.detach(&volume, old.generation, &client_token(), ATTACH_WITHIN).await?;
        let continues = Some((volume, old.generation.0));
        self.request(SavedAttach { continues, ..SavedAttach::new(&self.config.volume, false) })
            .await
    }

    /// Gives up the saved attachment, and requests a new one.
    async fn replace(&mut self) -> Result<Option<Obtained>, DaemonError> {
        held::give_up(&self.state.dir)?;
        self.state.forget()?;
        self.request(SavedAttach::new(&self.config.volume, self.config.read_only)).await
    }

    async fn request(&mut self, mut kept: SavedAttach) -> Result<Option<Obtained>, DaemonError> {
        let Self { config, state, .. } = *self;
        if config.resume && kept.continues.is_none() {
            return Err(DaemonError::Over(config.state_dir.clone()));
        }
        let is_own = owner::provenance(state, &kept) == Provenance::SameLock;
        kept.origin.get_or_insert_with(|| state.origin.clone());
        // Saved before the call, so that after a crash the same token continues the same attachment.
        state.save(&kept)?;
        let (name, fenced_by) = (&config.client_name, config.old_client_fenced_by.as_deref());
        let volume = kept.continues.as_ref().map_or(&config.volume, |(id, _)| id);
        let Attached { map, token } = self
            .control
            .attach(volume, name, &kept.client_token, config.force, fenced_by, ATTACH_WITHIN)
            .await
            .inspect_err(|error| {
                // An earlier try may have been committed before this one was shed.
                let undecided =
                    !matches!(error, ControlError::Refused(refusal) if !refusal.is_transient());
                if !undecided && let Err(error) = state.forget() {
                    tracing::warn!(%error, "cannot remove the state of a rejected attachment");
                }
            })?;
        // An interrupted format may go on only if no other client came between the detach and the attach.
        if kept.continues.take().is_some_and(|(_, old)| map.generation.0.saturating_sub(old) != 2) {
            state.forget()?;
        }
        kept.attached = Some(KeptAttachment::new(&map, &token));
        state.save(&kept)?;
        // A clone may have used a client token of an earlier boot too.
        if is_own { self.obtained(map, token) } else { Ok(None) }
    }

    fn obtained(&self, map: VolumeMap, token: Vec<u8>) -> Result<Option<Obtained>, DaemonError> {
        Ok(Some((Attachment { map, token, first_session: self.state.next_sessions()? }, None)))
    }
}

/// Adds to a refusal of the control plane what only this host knows.
pub(super) fn with_cause(mut error: DaemonError, cause: &str) -> DaemonError {
    if let DaemonError::Control(ControlError::Refused(refusal)) = &mut error {
        refusal.message = format!("{}; {cause}", refusal.message);
    }
    error
}

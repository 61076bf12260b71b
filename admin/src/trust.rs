//! Changes of whom the whole region trusts: revocations, a new authority, and the removal of a zone.

use std::time::Duration;

use ashlar_proto::keeper::CertificateKeeper;
use ashlar_tls::{CertificateName, Role, RotationStage};
use futures::future::join_all;

use crate::connect::{ZoneClient, client_token};
use crate::{Admin, Failure, FailureKind, v1};

/// Processes that share a folder take up its changes within a second.
const STEP_EVERY: Duration = Duration::from_secs(2);

/// The feature level from which a zone records a removal.
const REMOVES_SINCE: u32 = 4;

fn is_silence(failure: &Failure) -> bool {
    matches!(failure.kind(), FailureKind::Unavailable | FailureKind::Timeout)
}

async fn revoke_in(
    control: &ZoneClient,
    zone: &str,
    name: &str,
    dry_run: bool,
) -> Result<(), Failure> {
    let (what, client_token) = (format!("revoke {name} in zone {zone}"), client_token());
    let request = v1::SetTrustRequest {
        zone: zone.into(),
        revoke: name.into(),
        client_token,
        dry_run,
        allows_plain: None,
    };
    control.request(&what, &request).await.map(drop)
}

impl Admin {
    /// Ends the certificates, tokens and logins of a name, or of all names that begin with it up to a `/`. Returns the zones.
    ///
    /// # Errors
    /// If a zone refuses, or does not answer. One that does not fetches the revocation from the others later.
    pub async fn revoke(&self, name: &str) -> Result<Vec<String>, Failure> {
        let zones = self.cells(None).await?;
        let revoked = CertificateName::decode(name);
        let zone_of_member = revoked.zone().filter(|_| revoked.is(Role::Member));
        // Only its own zone knows whether it is still a member. Others would refuse it, and so keep revocations from it.
        if let Some(home) = zones.iter().find(|zone| zone_of_member == Some(zone.as_str())) {
            revoke_in(&self.control, home, name, true).await.map_err(|failure| match is_silence(&failure) {
                true => failure.try_next(format!("start zone {home} and remove the member, or give the zone up with `ashlar zone remove {home} --force`")),
                false => failure,
            })?;
        }
        let answers =
            join_all(zones.iter().map(|zone| revoke_in(&self.control, zone, name, false))).await;
        let done: Vec<_> = zones
            .iter()
            .zip(&answers)
            .filter(|(_, answer)| answer.is_ok())
            .map(|(zone, _)| zone.clone())
            .collect();
        match answers.into_iter().filter_map(Result::err).reduce(Failure::because) {
            None => Ok(done),
            Some(failure) if done.is_empty() => Err(failure),
            Some(failure) => Err(failure.try_next(format!(
                "it is revoked in zone {}. The others accept it until they reach one of these; `ashlar health` warns until then",
                done.join(", ")
            ))),
        }
    }

    /// Replaces the authority of the region, or finishes that. It waits without a limit until all holders of certificates
    /// have followed, and tells `progress` for whom. With `force`, silent clients are locked out instead.
    ///
    /// # Errors
    /// If a zone does not answer. Another call goes on from there.
    pub async fn rotate_authority(
        &self,
        force: bool,
        mut progress: impl FnMut(&v1::RotateAuthorityResponse),
    ) -> Result<(), Failure> {
        let mut keeper =
            CertificateKeeper::new(self.control.credentials(), self.control.endpoints().to_vec());
        let mut request = v1::RotateAuthorityRequest { from_step: None, force };
        loop {
            let answer =
                self.control.call("replace the authority", self.control.within(), &request).await?;
            if let Err(error) = keeper.refresh().await {
                tracing::debug!(%error, "cannot refresh the own certificate");
            }
            let is_first = request.from_step.replace(answer.step).is_none();
            match RotationStage::of(answer.step) {
                RotationStage::Done if is_first => {}
                RotationStage::Done => {
                    if !answer.locked_out.is_empty() {
                        progress(&answer);
                    }
                    return Ok(());
                }
                _ => {
                    progress(&answer);
                    tokio::time::sleep(STEP_EVERY).await;
                }
            }
        }
    }

    /// Makes the other zones forget a zone, and revoke its members and nodes. Returns these zones. Nothing is erased.
    ///
    /// # Errors
    /// Unless by `force`, if it has volumes or does not answer. If another zone does not answer, repeat the call.
    pub async fn remove_zone(
        &self,
        zone: &str,
        force: bool,
        dry_run: bool,
    ) -> Result<Vec<String>, Failure> {
        let what = format!("remove zone {zone}");
        let refusal = |kind, why: &str| Failure::new(kind, &what).because(why);
        let region = self.control.request(&what, &v1::ListZonesRequest {}).await?.with_cells();
        let (removed, mut others): (Vec<_>, Vec<_>) =
            region.zones.into_iter().partition(|one| one.name == zone);
        if others.is_empty() {
            return Err(refusal(FailureKind::Conflict, "it is the only one"));
        }
        if removed.is_empty() && !force {
            return Err(refusal(FailureKind::NotFound, "no such zone")
                .try_next("`ashlar zone list`; --force finishes a removal"));
        }
        if let Some(removed) = removed.first().filter(|_| !force) {
            let (control, next) = (
                self.control.at(&removed.members),
                "delete its volumes, and purge those in `ashlar volume list --deleted`; or give them up with --force",
            );
            let list =
                v1::ListVolumesRequest { zone: zone.into(), page_size: 1, ..Default::default() };
            let live = control.request(&what, &list).await.map_err(|failure| {
                failure.try_next("start it, or give up its volumes with --force")
            })?;
            let deleted = control
                .request(&what, &v1::ListDeletedVolumesRequest { zone: zone.into() })
                .await?;
            if !live.volumes.is_empty() || !deleted.volumes.is_empty() {
                return Err(refusal(FailureKind::Conflict, "it has volumes").try_next(next));
            }
        }
        for other in &others {
            let status = self
                .control
                .at(&other.members)
                .request(&what, &v1::GetStatusRequest::default())
                .await?;
            if status.feature_level < REMOVES_SINCE {
                let next = format!("ashlar upgrade finalize --zone {}", other.name);
                return Err(
                    refusal(FailureKind::Conflict, "this needs feature level 4").try_next(next)
                );
            }
        }
        // The zone that has answered forgets it last, so that a repeated call finds it.
        others.sort_by_key(|other| other.name == region.zone);
        // But a first cell would tell the others of it again.
        others.sort_by_key(|other| removed.iter().all(|cell| cell.part_of != other.name));
        for other in &others {
            let control = self.control.at(&other.members);
            let request = v1::RegisterZoneRequest {
                zone: other.name.clone(),
                other: zone.into(),
                remove: true,
                client_token: client_token(),
                dry_run,
                ..Default::default()
            };
            control.request(&format!("{what} from zone {}", other.name), &request).await?;
            for role in Role::SERVERS {
                if !dry_run {
                    revoke_in(&control, &other.name, &role.group_in(zone), false).await?;
                }
            }
        }
        Ok(others.into_iter().map(|other| other.name).collect())
    }
}

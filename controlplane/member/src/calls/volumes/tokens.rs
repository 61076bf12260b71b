//! The signed tokens with which clients prove their right to a volume.

use crate::time::Now;
use crate::zone::Zone;
use ashlar_controlplane_core::state::VolumeRecord;
use ashlar_proto::token::{Grant, Rights, TOKEN_LIFE_SECONDS, TokenVerifier};
use ashlar_types::Generation;

/// Renews a token of a reader or of the current attachment, however old. The rights stay the same, or a read-only
/// client could gain write access by renewing.
pub(crate) fn renewed(
    zone: &Zone,
    now: Now,
    volume: &VolumeRecord,
    token: &[u8],
) -> Option<Vec<u8>> {
    let public = zone.key.signs(&zone.state)?.public();
    let grant = TokenVerifier::from_public(&public)?.read(token).ok()?;
    let is_held = volume.attachment.is_some()
        || zone.state.restoring(volume.id).is_some()
        || zone.state.repository_revert(volume.id).is_some();
    let present =
        grant.generation.is_readers() || (is_held && grant.generation == volume.generation);
    let right = (grant.generation, grant.rights);
    (present && grant.volume == volume.id).then(|| token_for(zone, now, volume, right)).flatten()
}

/// Whether a token proves that the volume's restore has finished, which a rescued control plane may have missed.
pub(crate) fn proves_restored(zone: &Zone, volume: &VolumeRecord, token: &[u8]) -> bool {
    let grant = || {
        let public = zone.key.signs(&zone.state)?.public();
        TokenVerifier::from_public(&public)?.read(token).ok()
    };
    // No reader gets a token before that either.
    zone.state.restoring(volume.id).is_some()
        && !ashlar_proto::token::is_restoring(token)
        && grant().is_some_and(|grant| grant.volume == volume.id)
}

/// A signed token for an attachment of the volume, or for a reader.
pub(super) fn token_for(
    zone: &Zone,
    now: Now,
    volume: &VolumeRecord,
    (generation, rights): (Generation, Rights),
) -> Option<Vec<u8>> {
    let signs = zone.key.signs(&zone.state)?;
    let grant = Grant { volume: volume.id, generation, rights, expires: token_expiry(zone, now) };
    let is_restoring = zone.state.restoring(volume.id).is_some();
    let is_filler = volume.attachment.is_none() && !generation.is_readers();
    Some(signs.sign_with(
        &grant,
        is_restoring,
        if is_filler { "" } else { zone.state.volume_key(volume.id) },
    ))
}

/// When a token that is signed now expires, in seconds since 1970.
pub(crate) fn token_expiry(zone: &Zone, now: Now) -> u64 {
    // If the wall clock was set back, the token would already be expired. A token that lasts too long because the
    // zone's clock is ahead does less harm (docs/reference/limits.md).
    now.wall_millis.max(zone.state.clock_millis()) / 1_000 + TOKEN_LIFE_SECONDS
}

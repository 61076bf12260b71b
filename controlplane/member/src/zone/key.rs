//! The zone's signing key, cached because expanding it takes longer than signing.

use ashlar_controlplane_core::state::ZoneState;
use ashlar_proto::token::TokenSigner;
use ashlar_types::message::cluster::ControlDown;
use std::sync::OnceLock;

/// Empty until the zone has its key, which never changes.
#[derive(Debug, Default)]
pub(crate) struct ZoneKey(OnceLock<TokenSigner>);

impl ZoneKey {
    /// What tokens are signed with.
    pub(crate) fn signs(&self, state: &ZoneState) -> Option<&TokenSigner> {
        let secret = state.zone_key()?;
        Some(self.0.get_or_init(|| TokenSigner::from_secret(secret)))
    }

    /// The public key, as sent to nodes.
    pub(crate) fn public_key_message(&self, state: &ZoneState) -> Option<ControlDown> {
        Some(ControlDown::ZoneKey(self.signs(state)?.public()))
    }
}

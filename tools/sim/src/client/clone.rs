//! An identical clone of the first client's host boots while the original keeps running.
//!
//! The clone makes the calls of an attach daemon after a reboot (design.md 4.8), as if the control plane had not heard
//! the original. The original then becomes the former client (`operator/former.rs`), which must get no write
//! acknowledged.

use crate::faults::kinds::FaultKind;
use crate::run::InjectedBug;
use crate::setup::DEMO;
use crate::world::World;
use ashlar_controlplane::member::Request;
use ashlar_proto::v1;
use ashlar_types::Generation;
use std::time::Duration;

/// The next call of the clone.
#[derive(Clone, Copy, Debug)]
pub(crate) enum CloneStep {
    Detach(Generation),
    Attach,
}

impl CloneStep {
    pub(crate) fn request(self) -> Request {
        match self {
            Self::Detach(generation) => Request::DetachVolume(v1::DetachVolumeRequest {
                volume: DEMO.into(),
                generation: generation.0,
                client_token: "clone-detaches".into(),
                ..Default::default()
            }),
            Self::Attach => Request::AttachVolume(v1::AttachVolumeRequest {
                volume: DEMO.into(),
                client_name: "a clone".into(),
                client_token: "clone-attaches".into(),
                ..Default::default()
            }),
        }
    }
}

impl World {
    /// Boots the clone. The original keeps writing for `length` after the clone has begun to.
    pub(crate) fn clone_client(&mut self, length: Duration) {
        let Some(original) = self.client().filter(|_| !self.former.is_former()) else { return };
        let (generation, configs) = (original.generation(), original.configs());
        self.tally.count_injection(FaultKind::CloneClient.name());
        if self.bug == InjectedBug::ResumeClones {
            self.replace_client(generation, configs);
        }
        self.former.clone = Some(CloneStep::Detach(generation));
        self.reattach(length);
    }

    pub(crate) fn clone_has_detached(&mut self) {
        self.former.clone = Some(CloneStep::Attach);
        self.attach_again();
    }
}

//! What a node passes on for others, and can neither read nor forge (design.md section 16).

use super::cut::wire_enum;
use crate::codec::{BufMut, CodecError, Reader, Wire};
use alloc::vec::Vec;

/// An encrypted message (`proto/src/token/relay.rs`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SealedBytes(pub Vec<u8>);

/// Between a node without a stream to the control plane and its relay.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SealedRelay {
    /// From the node. It replaces one that still waits at the relay.
    Heartbeat { bytes: SealedBytes },
    /// Any other message from the node.
    Report { bytes: SealedBytes },
    /// From the control plane.
    Order { bytes: SealedBytes },
}

wire_enum! {
    SealedRelay {
        0 Heartbeat { bytes }
        1 Report { bytes }
        2 Order { bytes }
    }
}

/// The rest of a frame's body.
impl Wire for SealedBytes {
    fn put(&self, out: &mut impl BufMut) {
        out.put_slice(&self.0);
    }
    fn get(from: &mut Reader<'_>) -> Result<Self, CodecError> {
        Ok(Self(from.rest().to_vec()))
    }
}

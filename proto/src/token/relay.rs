//! Seals what a peer relays to or from a node (design.md section 16).
//!
//! A signed token would not do: the relay would see it, and could use it for requests of its own. A relay can still
//! drop, delay and repeat messages.
//!
//! ```text
//! byte 0..12  random nonce
//! then        ChaCha20-Poly1305 (RFC 8439) of the message, with its purpose as associated data
//! ```

use super::KEY_BYTES;
use crate::convert::NodeMessage;
use crate::{frame, v1};
use ashlar_env::rng::{Rng, SecureRng};
use ashlar_types::codec::{Reader, Wire, encode};
use ashlar_types::message::cluster::{ControlUp, Order, Relayed};
use ashlar_types::message::cut::{CutBody, CutMessage};
use ashlar_types::message::sealed::SealedBytes;
use ashlar_types::{BlockData, NodeId};
use prost::Message as _;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hmac;
use std::fmt;

const UP: &str = "up";
const ORDER: &str = "order";
const CUT: &str = "cut";

/// A secret. That of a zone yields those of its nodes, and each of these yields the one that snapshot workers get.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct RelayKey(pub [u8; KEY_BYTES]);

impl fmt::Debug for RelayKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RelayKey")
    }
}

impl RelayKey {
    /// `None` if the length is wrong.
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(Self)
    }

    /// The key of a node, from the secret key of its zone.
    #[must_use]
    pub fn of_node(self, node: NodeId) -> Self {
        self.derived(&format!("ashlar relay {}", node.0))
    }

    /// The key of snapshot workers, from that of a node. It is saved in the repository, so it must seal no order.
    #[must_use]
    pub fn for_cuts(self) -> Self {
        self.derived("ashlar cuts")
    }

    fn derived(self, label: &str) -> Self {
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &self.0), label.as_bytes());
        Self::from_bytes(tag.as_ref()).unwrap_or_else(|| unreachable!("SHA-256 has 32 bytes"))
    }

    fn cipher(self) -> LessSafeKey {
        let key = UnboundKey::new(&CHACHA20_POLY1305, &self.0);
        LessSafeKey::new(key.unwrap_or_else(|_| unreachable!("the cipher takes 32 bytes")))
    }

    fn seal(self, purpose: &str, mut bytes: Vec<u8>) -> SealedBytes {
        let [_, _, _, _, nonce @ ..] = SecureRng.next_u128().to_le_bytes();
        let unique = Nonce::assume_unique_for_key(nonce);
        let sealed = self.cipher().seal_in_place_append_tag(unique, Aad::from(purpose), &mut bytes);
        sealed.unwrap_or_else(|_| unreachable!("no message has 256 GiB"));
        SealedBytes([&nonce, bytes.as_slice()].concat())
    }

    fn open(self, purpose: &str, sealed: &[u8]) -> Option<Vec<u8>> {
        let (nonce, rest) = sealed.split_first_chunk::<NONCE_LEN>()?;
        let (nonce, mut bytes) = (Nonce::assume_unique_for_key(*nonce), rest.to_vec());
        let length = self.cipher().open_in_place(nonce, Aad::from(purpose), &mut bytes).ok()?.len();
        bytes.truncate(length);
        Some(bytes)
    }

    /// Seals a node's message for the control plane.
    #[must_use]
    pub fn seal_up(self, said: Relayed) -> SealedBytes {
        self.seal(UP, v1::NodeUp::from(&ControlUp::Relayed(said)).encode_to_vec())
    }

    /// With the key of a zone: the message that this node has sealed in its own name.
    #[must_use]
    pub fn open_up(self, node: NodeId, sealed: &[u8]) -> Option<Relayed> {
        let wire = v1::NodeUp::decode(self.of_node(node).open(UP, sealed)?.as_slice()).ok()?;
        match NodeMessage::try_from(&wire) {
            Ok(NodeMessage::Up(ControlUp::Relayed(said))) if said.node == node => Some(said),
            _other => None,
        }
    }

    /// Seals an order for a node.
    #[must_use]
    pub fn seal_order(self, order: &Order) -> SealedBytes {
        self.seal(ORDER, v1::NodeDown::from(order).encode_to_vec())
    }

    /// The order that was sealed with this key.
    #[must_use]
    pub fn open_order(self, sealed: &[u8]) -> Option<Order> {
        Order::try_from(&v1::NodeDown::decode(self.open(ORDER, sealed)?.as_slice()).ok()?).ok()
    }

    /// Seals a worker's request, or its reply.
    #[must_use]
    pub fn seal_cut(self, message: &CutMessage) -> CutMessage {
        let mut bytes = encode(message);
        if let CutBody::Content { data } = &message.body {
            bytes.extend_from_slice(&data.data);
        }
        let bytes = self.seal(CUT, bytes);
        let body = match message.body.is_request() {
            true => CutBody::SealedRequest { bytes },
            false => CutBody::SealedReply { bytes },
        };
        CutMessage { body, ..*message }
    }

    /// The request or reply that was sealed with this key, with the connection that the relay has set.
    #[must_use]
    pub fn open_cut(self, outer: &CutMessage) -> Option<CutMessage> {
        let (CutBody::SealedRequest { bytes } | CutBody::SealedReply { bytes }) = &outer.body
        else {
            return None;
        };
        let bytes = self.open(CUT, &bytes.0)?;
        let mut reader = Reader::new(&bytes);
        let mut inner = CutMessage::get(&mut reader).ok()?;
        if let CutBody::Content { data: content } = &mut inner.body {
            let data = reader.rest().to_vec().into();
            *content = frame::verified(BlockData { data, ..content.clone() }).ok()?;
        }
        inner.connection = outer.connection;
        (inner.body.is_request() == outer.body.is_request()).then_some(inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_types::message::sealed::SealedRelay;

    #[test]
    fn the_derivation_of_keys_and_the_frame_s_body_stay_as_they_are() {
        let key = RelayKey([7; KEY_BYTES]).of_node(NodeId(1)).for_cuts();
        let text: String = key.0.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(text, "02f4fcce30ba86960e4db1e7ae457794775a0e81b3e874565efe4bdac33bbd63");
        assert_eq!(encode(&SealedRelay::Order { bytes: SealedBytes(vec![8, 9]) }), [2, 8, 9]);
    }

    #[test]
    fn no_bit_of_a_sealed_message_can_be_changed_nor_its_purpose() {
        let key = RelayKey([7; KEY_BYTES]);
        let SealedBytes(sealed) = key.seal(UP, vec![1, 2, 3]);
        assert_eq!((key.open(UP, &sealed), key.open(ORDER, &sealed)), (Some(vec![1, 2, 3]), None));
        for bit in 0..sealed.len() * 8 {
            let mut changed = sealed.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            assert_eq!((key.open(UP, &changed), key.open(UP, &sealed[..bit / 8])), (None, None));
        }
    }
}

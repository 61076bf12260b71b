//! The record layer of TLS 1.3 (RFC 8446, section 5), in the caller's buffers.
//!
//! rustls copies each record into a vector of its own, even through its unbuffered API. So data connections use its API
//! for kernel TLS: rustls shakes hands and derives every key, and ring encrypts.
//!
//! | bytes | content |
//! |---|---|
//! | 5 | 23, 3, 3, and the length of the rest |
//! | up to 16,385 | encrypted: the content, its type, and any number of zeros |
//! | 16 | the tag, which covers the header too |

use crate::invalid;
use ring::aead::{self, Aad, LessSafeKey, UnboundKey};
use rustls::crypto::cipher::{Iv, Nonce};
use rustls::kernel::KernelConnection;
use rustls::{ConnectionTrafficSecrets, Error, ExtractedSecrets};
use std::io::{self, IoSlice};

pub(super) const HEADER_BYTES: usize = 5;
pub(super) const CONTENT_BYTES_MAX: usize = 1 << 14;
const TAG_BYTES: usize = 16;
const CHANGE_CIPHER_SPEC: u8 = 20;
const ALERT: u8 = 21;
const HANDSHAKE: u8 = 22;
const DATA: u8 = 23;
const KEY_UPDATE: u8 = 24;
/// AES-GCM allows 2^24.5 (RFC 8446, section 5.5).
const RECORDS_PER_KEY: u64 = if cfg!(test) { 100 } else { 1 << 23 };

/// The number of the next record, and the key.
type TrafficSecrets = (u64, ConnectionTrafficSecrets);

/// Either side of a connection.
trait KeySchedule: Send + Sync {
    fn next_for_sending(&mut self) -> Result<TrafficSecrets, Error>;
    fn next_for_receiving(&mut self) -> Result<TrafficSecrets, Error>;
}

impl<Side: Send + Sync> KeySchedule for KernelConnection<Side> {
    fn next_for_sending(&mut self) -> Result<TrafficSecrets, Error> {
        self.update_tx_secret()
    }

    fn next_for_receiving(&mut self) -> Result<TrafficSecrets, Error> {
        self.update_rx_secret()
    }
}

struct TrafficKey {
    key: LessSafeKey,
    iv: Iv,
    records: u64,
}

impl TrafficKey {
    fn new((records, secrets): TrafficSecrets) -> io::Result<Self> {
        let (cipher, key, iv) = match secrets {
            ConnectionTrafficSecrets::Aes128Gcm { key, iv } => (&aead::AES_128_GCM, key, iv),
            ConnectionTrafficSecrets::Aes256Gcm { key, iv } => (&aead::AES_256_GCM, key, iv),
            ConnectionTrafficSecrets::Chacha20Poly1305 { key, iv } => {
                (&aead::CHACHA20_POLY1305, key, iv)
            }
            _ => return Err(invalid("unknown TLS cipher")),
        };
        let key = LessSafeKey::new(UnboundKey::new(cipher, key.as_ref()).map_err(invalid)?);
        Ok(Self { key, iv, records })
    }

    fn next_nonce(&mut self) -> aead::Nonce {
        self.records += 1;
        aead::Nonce::assume_unique_for_key(Nonce::new(&self.iv, self.records - 1).0)
    }

    /// Appends a record with the content that `put` appends.
    fn seal(
        &mut self,
        kind: u8,
        out: &mut Vec<u8>,
        put: impl FnOnce(&mut Vec<u8>),
    ) -> io::Result<()> {
        let (start, nonce) = (out.len(), self.next_nonce());
        out.extend([0; HEADER_BYTES]);
        put(out);
        out.push(kind);
        let (header, rest) = out.split_at_mut(start).1.split_at_mut(HEADER_BYTES);
        let [.., high, low] = (rest.len() + TAG_BYTES).to_be_bytes();
        header.copy_from_slice(&[DATA, 3, 3, high, low]);
        let tag = self.key.seal_in_place_separate_tag(nonce, Aad::from(header), rest);
        let tag = tag.map_err(invalid).inspect_err(|_| out.truncate(start))?;
        out.extend_from_slice(tag.as_ref());
        Ok(())
    }
}

/// The length of the record that these bytes begin, once its header is there.
pub(super) fn record_bytes(arrived: &[u8]) -> io::Result<Option<usize>> {
    let Some(&[kind, major, _, high, low]) = arrived.first_chunk() else { return Ok(None) };
    let rest = usize::from(u16::from_be_bytes([high, low]));
    if !(CHANGE_CIPHER_SPEC..=DATA).contains(&kind)
        || major != 3
        || rest > CONTENT_BYTES_MAX + 1 + TAG_BYTES
    {
        return Err(invalid("not a TLS record"));
    }
    Ok(Some(HEADER_BYTES + rest))
}

/// The keys of both directions.
pub(super) struct RecordLayer {
    schedule: Box<dyn KeySchedule>,
    sending: TrafficKey,
    receiving: TrafficKey,
    /// The peer has asked for a new key. One update answers any number of such requests.
    owes_update: bool,
}

impl RecordLayer {
    pub(super) fn new<Side: Send + Sync + 'static>(
        (secrets, schedule): (ExtractedSecrets, KernelConnection<Side>),
    ) -> io::Result<Self> {
        let (sending, receiving) = (TrafficKey::new(secrets.tx)?, TrafficKey::new(secrets.rx)?);
        Ok(Self { schedule: Box::new(schedule), sending, receiving, owes_update: false })
    }

    /// Appends the records for the first `count` bytes of the slices.
    pub(super) fn seal(
        &mut self,
        slices: &[IoSlice<'_>],
        count: usize,
        out: &mut Vec<u8>,
    ) -> io::Result<()> {
        let (mut slices, mut rest) = (slices.iter(), &[][..]);
        for done in (0..count).step_by(CONTENT_BYTES_MAX) {
            if std::mem::take(&mut self.owes_update) || self.sending.records >= RECORDS_PER_KEY {
                self.sending.seal(HANDSHAKE, out, |out| out.extend([KEY_UPDATE, 0, 0, 1, 0]))?;
                self.sending = TrafficKey::new(self.schedule.next_for_sending().map_err(invalid)?)?;
            }
            self.sending.seal(DATA, out, |out| {
                let end = out.len() + CONTENT_BYTES_MAX.min(count - done);
                while out.len() + rest.len() < end
                    && let Some(next) = slices.next()
                {
                    out.extend_from_slice(std::mem::replace(&mut rest, next));
                }
                out.extend_from_slice(rest.split_off(..end - out.len()).unwrap_or_default());
            })?;
        }
        Ok(())
    }

    /// Decrypts a whole record. Returns how many bytes of data then follow its header; `None` if the peer has closed.
    pub(super) fn open(&mut self, record: &mut [u8]) -> io::Result<Option<usize>> {
        let ((header, rest), nonce) =
            (record.split_at_mut(HEADER_BYTES), self.receiving.next_nonce());
        let opened = self.receiving.key.open_in_place(nonce, Aad::from(header), rest);
        let mut plain = &*opened.map_err(|_| invalid("cannot decrypt a TLS record"))?;
        while let [unpadded @ .., 0] = plain {
            plain = unpadded;
        }
        match plain {
            [data @ .., DATA] => Ok(Some(data.len())),
            [KEY_UPDATE, 0, 0, 1, request @ (0 | 1), HANDSHAKE] => {
                self.owes_update |= *request == 1;
                self.receiving =
                    TrafficKey::new(self.schedule.next_for_receiving().map_err(invalid)?)?;
                Ok(Some(0))
            }
            [_, 0, ALERT] => Ok(None),
            [_, alert, ALERT] => Err(invalid(format!("the peer has sent TLS alert {alert}"))),
            // No node sends session tickets.
            _ => Err(invalid("unexpected TLS message")),
        }
    }
}

//! Decides which clients may connect, by the token of their attachment (design.md 4.8).
//!
//! The zone's public key arrives on the stream from the control plane. The key and the accepted
//! attachments are saved in the node's folder, because I/O of an attached volume must not depend on
//! the control plane: a node that starts without one accepts the same attachments again, however
//! old their tokens are. A damaged file is ignored; a client whose token has expired must then get
//! a new one.
//!
//! The node's secret key for relays comes and is saved with the zone's key.
//!
//! Read-only clients (docs/internals/decisions/0021) belong to no attachment, so nothing is saved about them.
//! Their token must not have expired, unless this node is cut off from the control plane, which
//! alone could renew it.

use crate::sessions::{NewestSession, SessionEnd};
use ashlar_proto::token::{Grant, KEY_BYTES, RelayKey, Rights, TokenVerifier};
use ashlar_types::message::data::TokenRefusal;
use ashlar_types::{Generation, InstallationId, SessionId, VolumeId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Name of the file in the node's folder.
const NAME: &str = "admitted.toml";
/// Version of the file; any other is ignored.
const VERSION: u32 = 1;
/// Most attachments that are remembered: the limit of volumes in a zone.
const ADMITTED_MAX: usize = 10_000;

/// Verifies the tokens of clients.
#[derive(Debug)]
pub(crate) struct AttachTokens {
    folder: PathBuf,
    known: Mutex<KnownAttachments>,
    /// Serialises saves, so that an older state never overwrites a newer one.
    saving: tokio::sync::Mutex<()>,
}

#[derive(Clone, Debug, Default)]
struct KnownAttachments {
    key: Option<TokenVerifier>,
    relay_key: Option<RelayKey>,
    /// Whether the stream to the control plane is open.
    has_control: bool,
    /// Newest accepted attachment of each volume.
    admitted: BTreeMap<VolumeId, Generation>,
    /// Newest session of each of these attachments.
    sessions: BTreeMap<VolumeId, NewestSession>,
    /// Number of changes, and how many of them are saved (or need not be).
    changes: u64,
    saved: u64,
}

#[derive(Debug, Serialize, Deserialize)]
struct SavedAttachments {
    version: u32,
    /// Public key of the zone, in hexadecimal.
    key: Option<String>,
    /// In hexadecimal, from feature level 4.
    relay_key: Option<String>,
    admitted: BTreeMap<String, u64>,
    /// As text, because integers of TOML have 63 bits. Earlier releases ignore it.
    #[serde(default)]
    sessions: BTreeMap<String, String>,
}

impl AttachTokens {
    /// Loads the last saved state.
    pub(crate) fn load(folder: &Path) -> Self {
        let known = read(&folder.join(NAME)).unwrap_or_else(|problem| {
            tracing::warn!(
                %problem,
                "cannot read the saved attachments; clients with expired tokens must attach again"
            );
            KnownAttachments::default()
        });
        let saving = tokio::sync::Mutex::default();
        Self { folder: folder.to_owned(), known: Mutex::new(known), saving }
    }

    /// An empty one, for tests that involve no clients.
    #[cfg(test)]
    pub(crate) fn empty() -> Self {
        Self::load(Path::new("no folder"))
    }

    fn known(&self) -> MutexGuard<'_, KnownAttachments> {
        // No code panics while it holds the lock, and the state is consistent at every step.
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The installation of the saved key.
    pub(crate) fn installation(&self) -> Option<InstallationId> {
        self.known().key.map(|key| InstallationId::of_zone_key(&key.to_bytes()))
    }

    /// Sets the zone's public key, received from the control plane.
    pub(crate) async fn learn(&self, public: &[u8; KEY_BYTES]) {
        let Some(key) = TokenVerifier::from_public(public) else {
            tracing::error!("received a malformed zone key; keeping the previous one");
            return;
        };
        let changed = {
            let mut known = self.known();
            let changed = known.key.replace(key) != Some(key);
            known.changes += u64::from(changed);
            changed
        };
        if changed {
            self.save().await;
        }
    }

    /// Sets this node's key for relays, received on its own stream.
    pub(crate) async fn learn_relay_key(&self, key: RelayKey) {
        if self.known().relay_key.replace(key) != Some(key) {
            self.known().changes += 1;
            self.save().await;
        }
    }

    pub(crate) fn relay_key(&self) -> Option<RelayKey> {
        self.known().relay_key
    }

    /// Records whether the stream to the control plane is open.
    pub(crate) fn note_stream(&self, open: bool) {
        self.known().has_control = open;
    }

    /// Checks the token of a client that connects under an attachment, begins its session, and returns its rights.
    /// `now` is in seconds since 1970.
    ///
    /// # Errors
    /// Why the token is not accepted.
    pub(crate) async fn admit_session(
        &self,
        (volume, generation): (VolumeId, Generation),
        session: SessionId,
        token: &[u8],
        now: u64,
    ) -> Result<(Rights, SessionEnd), TokenRefusal> {
        let (admitted, unsaved) = {
            let mut known = self.known();
            let rights = known.check((volume, generation), token, now)?;
            let (end, is_news) = if known.admitted.get(&volume) == Some(&generation) {
                known.sessions.entry(volume).or_default().begin(session)
            } else {
                (SessionEnd::default(), false)
            };
            known.changes += u64::from(is_news);
            ((rights, end), known.changes > known.saved)
        };
        if unsaved {
            // The unsaved change may be that of another connection of the same attachment.
            self.save().await;
        }
        Ok(admitted)
    }

    /// Checks the token of a snapshot worker, which expires like a reader's.
    ///
    /// # Errors
    /// Why the token is not accepted.
    pub(crate) fn admit_worker(&self, token: &[u8], now: u64) -> Result<(), TokenRefusal> {
        let known = self.known();
        let expires = known.key.ok_or(TokenRefusal::NoKey)?.read_snapshot(token)?;
        if expires <= now && known.has_control { Err(TokenRefusal::Expired) } else { Ok(()) }
    }

    /// Forgets the attachment of a volume of which this node holds no replica any more. The file is
    /// updated with the next accepted client.
    pub(crate) fn forget(&self, volume: VolumeId) {
        let mut known = self.known();
        known.sessions.remove(&volume);
        let forgotten = known.admitted.remove(&volume).is_some();
        known.changes += u64::from(forgotten);
    }

    /// Saves the state. On return all earlier changes are saved, unless the disk failed.
    async fn save(&self) {
        let _turn = self.saving.lock().await;
        let (known, folder) = (self.known().clone(), self.folder.clone());
        let changes = known.changes;
        if changes == known.saved {
            return;
        }
        // This happens only when a client starts or ends, so a blocking thread for the sync is cheap enough.
        let saved = tokio::task::spawn_blocking(move || write(&folder, &known)).await;
        if let Ok(Err(error)) = saved {
            tracing::warn!(%error, "cannot save the accepted attachments");
        }
        self.known().saved = changes;
    }
}

impl KnownAttachments {
    /// Checks a token and returns the client's rights.
    fn check(
        &mut self,
        attachment: (VolumeId, Generation),
        token: &[u8],
        now: u64,
    ) -> Result<Rights, TokenRefusal> {
        let key = self.key.ok_or(TokenRefusal::NoKey)?;
        let Grant { volume, generation, rights, expires } = key.read(token)?;
        if (volume, generation) != attachment {
            return Err(TokenRefusal::OtherAttachment);
        }
        if generation.is_readers() {
            let is_old = expires <= now && self.has_control;
            // Only the filler of a linked clone writes without an attachment.
            let rights =
                if ashlar_proto::token::is_restoring(token) { rights } else { Rights::Read };
            return if is_old { Err(TokenRefusal::Expired) } else { Ok(rights) };
        }
        let newest = self.admitted.get(&volume).copied().unwrap_or_default();
        if generation < newest {
            return Err(TokenRefusal::Superseded);
        }
        if generation == newest {
            return Ok(rights);
        }
        if expires <= now {
            return Err(TokenRefusal::Expired);
        }
        // This happens only with as many volumes as a zone may have.
        if self.admitted.len() >= ADMITTED_MAX && !self.admitted.contains_key(&volume) {
            // Accept the attachment without remembering it: its client will need a valid token next
            // time.
            return Ok(rights);
        }
        self.admitted.insert(volume, generation);
        self.sessions.remove(&volume);
        self.changes += 1;
        Ok(rights)
    }
}

fn read(path: &Path) -> Result<KnownAttachments, String> {
    let text = match fs::read_to_string(path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return Ok(KnownAttachments::default());
        }
        Err(error) => return Err(error.to_string()),
    };
    let kept: SavedAttachments = toml::from_str(&text).map_err(|error| error.to_string())?;
    if kept.version != VERSION {
        return Err(format!("file version {} is not supported, expected {VERSION}", kept.version));
    }
    let key = match kept.key {
        Some(text) => Some(
            parse_key(&text)
                .as_ref()
                .and_then(TokenVerifier::from_public)
                .ok_or("malformed key")?,
        ),
        None => None,
    };
    let parsed = |(volume, generation): (String, u64)| {
        volume.parse().map(|volume: VolumeId| (volume, Generation(generation)))
    };
    let admitted = kept.admitted.into_iter().map(parsed).collect::<Result<_, _>>();
    let admitted = admitted.map_err(|error| error.to_string())?;
    let session = |(volume, number): (&String, &String)| {
        Some((volume.parse().ok()?, NewestSession::saved(SessionId(number.parse().ok()?))))
    };
    let sessions = kept.sessions.iter().map(session).collect::<Option<_>>();
    let sessions = sessions.ok_or("malformed session")?;
    let relay_key = kept.relay_key.as_deref().and_then(parse_key).map(RelayKey);
    Ok(KnownAttachments { key, relay_key, admitted, sessions, ..KnownAttachments::default() })
}

fn parse_key(text: &str) -> Option<[u8; KEY_BYTES]> {
    let number = |at: usize| u8::from_str_radix(text.get(2 * at..2 * at + 2)?, 16).ok();
    let bytes: Vec<u8> = (0..KEY_BYTES).map_while(number).collect();
    (text.len() == 2 * KEY_BYTES).then_some(())?;
    bytes.try_into().ok()
}

/// Replaces the file atomically: a crash leaves the old content or the new one.
fn write(folder: &Path, known: &KnownAttachments) -> io::Result<()> {
    let hex = |key: [u8; KEY_BYTES]| key.iter().map(|byte| format!("{byte:02x}")).collect();
    let admitted = known.admitted.iter().map(|(volume, at)| (volume.to_string(), at.0)).collect();
    let session = |(volume, newest): (&VolumeId, &NewestSession)| {
        Some((volume.to_string(), newest.number?.0.to_string()))
    };
    let sessions = known.sessions.iter().filter_map(session).collect();
    let key = known.key.map(|key| hex(key.to_bytes()));
    let relay_key = known.relay_key.map(|key| hex(key.0));
    let kept = SavedAttachments { version: VERSION, key, relay_key, admitted, sessions };
    let text = toml::to_string(&kept).map_err(io::Error::other)?;
    let path = folder.join(NAME);
    ashlar_env::file::replace_through(&path.with_added_extension("new"), &path, 0o600, |draft| {
        draft.write_all(text.as_bytes())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use ashlar_proto::token::TokenSigner;

    impl AttachTokens {
        async fn admit(
            &self,
            of: (VolumeId, Generation),
            token: &[u8],
            now: u64,
        ) -> Result<Rights, TokenRefusal> {
            Ok(self.admit_session(of, SessionId(1), token, now).await?.0)
        }
    }

    fn volume(uuid: u128) -> VolumeId {
        VolumeId { zone: "a".parse().unwrap(), uuid }
    }

    fn token(signs: &TokenSigner, generation: u64) -> Vec<u8> {
        let (rights, generation) = (Rights::ReadWrite, Generation(generation));
        signs.sign(&Grant { volume: volume(1), generation, rights, expires: 100 })
    }

    #[tokio::test]
    async fn a_token_admits_its_own_attachment_until_it_expires_and_from_then_on_whom_it_admitted()
    {
        let folder = tempfile::tempdir().unwrap();
        let signs = TokenSigner::from_secret(&[7; KEY_BYTES]);
        let attach_tokens = AttachTokens::load(folder.path());
        let attachment = (volume(1), Generation(3));
        let good = token(&signs, 3);
        assert_eq!(attach_tokens.admit(attachment, &good, 50).await, Err(TokenRefusal::NoKey));
        attach_tokens.learn(&signs.public()).await;
        assert_eq!(attach_tokens.admit(attachment, &good, 100).await, Err(TokenRefusal::Expired));
        for other in [(volume(2), Generation(3)), (volume(1), Generation(4))] {
            let refused = attach_tokens.admit(other, &good, 50).await;
            assert_eq!(refused, Err(TokenRefusal::OtherAttachment));
        }
        assert_eq!(attach_tokens.admit(attachment, &good, 99).await, Ok(Rights::ReadWrite));
        assert_eq!(attach_tokens.admit(attachment, &good, 500).await, Ok(Rights::ReadWrite));
        attach_tokens.learn_relay_key(RelayKey([9; KEY_BYTES])).await;
        // A restarted node without a control plane.
        let attach_tokens = AttachTokens::load(folder.path());
        assert_eq!(attach_tokens.relay_key(), Some(RelayKey([9; KEY_BYTES])));
        assert_eq!(attach_tokens.admit(attachment, &good, 500).await, Ok(Rights::ReadWrite));
        let newer = (volume(1), Generation(4));
        let refused = attach_tokens.admit(newer, &token(&signs, 4), 500).await;
        assert_eq!(refused, Err(TokenRefusal::Expired), "it was not accepted before it expired");
        assert!(attach_tokens.admit(newer, &token(&signs, 4), 99).await.is_ok());
        let refused = attach_tokens.admit(attachment, &good, 99).await;
        assert_eq!(refused, Err(TokenRefusal::Superseded));
    }

    #[tokio::test]
    async fn a_reader_comes_in_beside_every_attachment_and_shuts_none_out() {
        let folder = tempfile::tempdir().unwrap();
        let signs = TokenSigner::from_secret(&[7; KEY_BYTES]);
        let attach_tokens = AttachTokens::load(folder.path());
        attach_tokens.learn(&signs.public()).await;
        let reader = (volume(1), Generation::READER);
        // A client without an attachment may only read, whatever its token says.
        let read = token(&signs, 0);
        assert_eq!(attach_tokens.admit(reader, &read, 50).await, Ok(Rights::Read));
        let attached = (volume(1), Generation(3));
        assert_eq!(
            attach_tokens.admit(attached, &token(&signs, 3), 50).await,
            Ok(Rights::ReadWrite)
        );
        assert_eq!(attach_tokens.admit(reader, &read, 50).await, Ok(Rights::Read));
        assert_eq!(
            attach_tokens.admit(attached, &token(&signs, 3), 50).await,
            Ok(Rights::ReadWrite)
        );
        // The token must be valid only while the control plane could renew it.
        attach_tokens.note_stream(true);
        assert_eq!(attach_tokens.admit(reader, &read, 100).await, Err(TokenRefusal::Expired));
        attach_tokens.note_stream(false);
        assert_eq!(attach_tokens.admit(reader, &read, 100).await, Ok(Rights::Read));
    }

    #[tokio::test]
    async fn volumes_that_left_make_room_for_others() {
        let folder = tempfile::tempdir().unwrap();
        let signs = TokenSigner::from_secret(&[7; KEY_BYTES]);
        let attach_tokens = AttachTokens::load(folder.path());
        attach_tokens.learn(&signs.public()).await;
        let others = (10..10 + ADMITTED_MAX as u128).map(|uuid| (volume(uuid), Generation(1)));
        attach_tokens.known().admitted.extend(others);
        let (attachment, good) = ((volume(1), Generation(3)), token(&signs, 3));
        attach_tokens.admit(attachment, &good, 50).await.unwrap();
        let late = attach_tokens.admit(attachment, &good, 500).await;
        assert_eq!(late, Err(TokenRefusal::Expired), "the table is full, so it was not remembered");
        attach_tokens.forget(volume(10));
        attach_tokens.admit(attachment, &good, 50).await.unwrap();
        assert!(attach_tokens.admit(attachment, &good, 500).await.is_ok());
    }

    #[tokio::test]
    async fn no_connection_is_let_in_before_its_attachment_is_saved() {
        let folder = tempfile::tempdir().unwrap();
        let signs = TokenSigner::from_secret(&[7; KEY_BYTES]);
        let attach_tokens = AttachTokens::load(folder.path());
        attach_tokens.learn(&signs.public()).await;
        let (attachment, good) = ((volume(1), Generation(3)), token(&signs, 3));
        // Another save is in progress.
        let turn = attach_tokens.saving.lock().await;
        let mut first = std::pin::pin!(attach_tokens.admit(attachment, &good, 50));
        let mut second = std::pin::pin!(attach_tokens.admit(attachment, &good, 50));
        let mut look = std::task::Context::from_waker(std::task::Waker::noop());
        assert!(first.as_mut().poll(&mut look).is_pending());
        assert!(
            second.as_mut().poll(&mut look).is_pending(),
            "accepted before the save was complete"
        );
        drop(turn);
        assert_eq!(first.await, Ok(Rights::ReadWrite));
        assert_eq!(second.await, Ok(Rights::ReadWrite));
        let again = AttachTokens::load(folder.path());
        assert_eq!(again.admit(attachment, &good, 500).await, Ok(Rights::ReadWrite));
    }

    #[tokio::test]
    async fn a_damaged_file_is_none_and_another_zone_s_token_admits_nobody() {
        let folder = tempfile::tempdir().unwrap();
        let signs = TokenSigner::from_secret(&[7; KEY_BYTES]);
        AttachTokens::load(folder.path()).learn(&signs.public()).await;
        let other = TokenSigner::from_secret(&[8; KEY_BYTES]);
        let attachment = (volume(1), Generation(3));
        let attach_tokens = AttachTokens::load(folder.path());
        let refused = attach_tokens.admit(attachment, &token(&other, 3), 1).await;
        assert_eq!(refused, Err(TokenRefusal::Signature));
        for damage in ["{", "version = 2\n[admitted]", "version = 1\nkey = \"00\"\n[admitted]"] {
            fs::write(folder.path().join(NAME), damage).unwrap();
            let attach_tokens = AttachTokens::load(folder.path());
            let refused = attach_tokens.admit(attachment, &token(&signs, 3), 1).await;
            assert_eq!(refused, Err(TokenRefusal::NoKey), "{damage}");
        }
    }
}

//! Encrypted volumes (docs/security.md). Only clients have the master key; nodes and repository get ciphertext.
//!
//! A volume has a random key. The control plane keeps it wrapped by the master key, and puts it into the tokens.

mod cipher;
mod master_key;

pub use cipher::VolumeCipher;
pub use master_key::{KEY_COMMAND_VARIABLE, KEY_FILE_VARIABLE, KeySource};

use crate::control::ControlError;
use ashlar_proto::reason::ErrorReason;
use ashlar_proto::v1;
use master_key::MasterKey;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};

static SOURCE: OnceLock<Option<KeySource>> = OnceLock::new();

/// Chooses where this process gets the master key, unless it has looked already.
pub fn use_key_source(choose: impl FnOnce() -> Option<KeySource>) -> Option<&'static KeySource> {
    SOURCE.get_or_init(choose).as_ref()
}

/// Where this process gets the master key; by default where the environment says.
#[must_use]
pub fn key_source() -> Option<&'static KeySource> {
    use_key_source(KeySource::from_environment)
}

/// Unwraps the keys of volumes. The master key is read each time, and not kept.
#[derive(Clone, Debug, Default)]
pub struct Keyring {
    /// `None`: that of the process.
    source: Option<KeySource>,
    in_use: Arc<Mutex<BTreeMap<String, Weak<VolumeCipher>>>>,
    /// Bridges the time from an attach to the opening of its volume.
    last: Option<Arc<VolumeCipher>>,
}

impl Keyring {
    pub(crate) fn with_source(source: Option<KeySource>) -> Self {
        Self { source, ..Self::default() }
    }

    fn master(&self) -> Result<MasterKey, ControlError> {
        let source = self.source.as_ref().or_else(|| key_source());
        let source =
            source.ok_or("none is configured: pass --key-file or --key-command".to_owned());
        let refused = |why| {
            refusal(
                ErrorReason::KeyNeeded,
                format!("an encrypted volume needs the master key; {why}"),
            )
        };
        source.and_then(MasterKey::read).map_err(refused)
    }

    /// A wrapped key for a new volume. Blocks.
    ///
    /// # Errors
    /// The master key cannot be read.
    pub fn new_key(&self) -> Result<String, ControlError> {
        let key = self.master()?.wrap_random();
        key.ok_or_else(|| refusal(ErrorReason::KeyNeeded, "the host has no random numbers"))
    }

    /// The cipher for a wrapped key. Blocks unless that is in use.
    ///
    /// # Errors
    /// The master key cannot be read, or is another.
    pub fn cipher(&self, wrapped: &str) -> Result<Arc<VolumeCipher>, ControlError> {
        let in_use = || self.in_use.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(cipher) = in_use().get(wrapped).and_then(Weak::upgrade) {
            return Ok(cipher);
        }
        let why = "the master key is not the one that this volume was created with";
        let key =
            self.master()?.unwrap(wrapped).ok_or_else(|| refusal(ErrorReason::WrongKey, why))?;
        let (cipher, mut in_use) = (Arc::new(VolumeCipher::new(&key)), in_use());
        in_use.retain(|_, cipher| cipher.strong_count() > 0);
        in_use.insert(wrapped.to_owned(), Arc::downgrade(&cipher));
        Ok(cipher)
    }

    /// Checks the master key, so that [`Self::cipher`] will neither block nor fail.
    pub(crate) async fn unlock(&mut self, wrapped: String) -> Result<(), ControlError> {
        self.last = Some(self.in_background(move |keys| keys.cipher(&wrapped)).await?);
        Ok(())
    }

    pub(crate) async fn in_background<T: Send + 'static>(
        &self,
        job: impl FnOnce(&Self) -> Result<T, ControlError> + Send + 'static,
    ) -> Result<T, ControlError> {
        let keys = self.clone();
        let done = tokio::task::spawn_blocking(move || job(&keys)).await;
        done.map_err(|error| refusal(ErrorReason::KeyNeeded, error.to_string()))?
    }
}

/// The dry run that precedes the creation of an encrypted volume, because earlier releases would ignore its key.
#[must_use]
pub fn trial(request: &v1::CreateVolumeRequest) -> v1::CreateVolumeRequest {
    v1::CreateVolumeRequest { dry_run: true, ..request.clone() }
}

/// Checks the answer to a [`trial`].
///
/// # Errors
/// The volume would not be encrypted.
pub fn check_encrypts(answer: &v1::CreateVolumeResponse) -> Result<(), ControlError> {
    let has_key = answer.volume.as_ref().is_some_and(|volume| !volume.encryption_key.is_empty());
    has_key.then_some(()).ok_or_else(|| {
        refusal(ErrorReason::IncorrectState, "the zone's release has no encrypted volumes")
    })
}

pub(crate) fn refusal(reason: ErrorReason, why: impl Into<String>) -> ControlError {
    ControlError::Refused(Box::new(reason.error(why)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reason(command: &str, wrapped: &str) -> Option<ErrorReason> {
        let keys = Keyring::with_source(Some(KeySource::Command(command.into())));
        keys.cipher(wrapped).err().and_then(|error| crate::ClientError::from(error).reason())
    }

    #[test]
    fn a_key_is_unwrapped_only_whole_and_by_its_master_key() {
        let wrapped =
            Keyring::with_source(Some(KeySource::Command("seq 30".into()))).new_key().unwrap();
        assert!(wrapped.len() <= 200);
        assert_eq!(reason("seq 30; echo", &wrapped), None);
        assert_eq!(reason("seq 31", &wrapped), Some(ErrorReason::WrongKey));
        for damaged in [&wrapped[..wrapped.len() - 4], &wrapped[1..], "ashlar-key-1:", ""] {
            assert_eq!(reason("seq 30", damaged), Some(ErrorReason::WrongKey));
        }
        for useless in ["echo short", "seq 30; false", "yes"] {
            assert_eq!(reason(useless, &wrapped), Some(ErrorReason::KeyNeeded), "{useless}");
        }
    }

    #[test]
    fn a_key_of_version_1_is_read() {
        // Made with OpenSSL, by the description in docs/security.md.
        let wrapped = "ashlar-key-1:AQEBAQEBAQEBAQEB6uZGRgKH9WCmoIN3F84j9hDd1zyF4AM8zf7-H6G6u\
                       bvb49BMCn_2gokp2meUb7LmEkMN8l_uSSn9_n7IuXtLglfzM-o62jNB_JQpQYEGrtA";
        let cipher = Keyring::with_source(Some(KeySource::Command("seq 30".into())))
            .cipher(wrapped)
            .unwrap();
        assert_eq!(cipher.decrypt(4_096, &[1; 4_096])[..4], [56, 101, 215, 188]);
    }
}

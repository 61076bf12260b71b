//! Encrypted volumes (docs/operate/encryption.md). Only clients have the master key; nodes and repository get ciphertext.
//!
//! A volume has a random key. The control plane keeps it wrapped by the master key, and puts it into the tokens.

mod cipher;
pub mod files;
mod master_key;

pub use cipher::VolumeCipher;
pub use master_key::{KEY_COMMAND_VARIABLE, KEY_FILE_VARIABLE, KeySource, MasterKey};

use crate::error::ControlError;
use ashlar_proto::reason::ErrorReason;
use ashlar_proto::v1;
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
    /// Volumes without encryption are refused.
    pub(crate) insists: bool,
}

impl Keyring {
    /// With another source than that of the process.
    #[must_use]
    pub fn with_source(source: Option<KeySource>) -> Self {
        Self { source, ..Self::default() }
    }

    /// Where its current key is.
    #[must_use]
    pub fn source(&self) -> Option<&KeySource> {
        self.source.as_ref().or_else(|| key_source())
    }

    /// `needed` is a fingerprint for the message, or empty.
    fn current(&self, needed: &str) -> Result<MasterKey, ControlError> {
        let source = self.source().ok_or("none is configured".to_owned());
        source.and_then(MasterKey::read).map_err(|why| {
            let needs = format!("an encrypted volume needs the master key {needed}");
            let next = "copy it from a host that has it, or pass --key-file or --key-command";
            refusal(ErrorReason::KeyNeeded, format!("{}; {why}; {next}", needs.trim_end()))
        })
    }

    /// The current master key, and then the host's others. Blocks.
    ///
    /// # Errors
    /// The current one cannot be read.
    pub fn master_keys(&self) -> Result<Vec<MasterKey>, ControlError> {
        self.current("").map(with_others)
    }

    /// Gives a request a new wrapped key. Blocks.
    ///
    /// # Errors
    /// The master key cannot be read.
    pub fn with_new_key(
        &self,
        request: v1::CreateVolumeRequest,
    ) -> Result<v1::CreateVolumeRequest, ControlError> {
        let master = self.current("")?;
        let no_random = || refusal(ErrorReason::KeyNeeded, "the host has no random numbers");
        let encryption_key = master.wrap_random().ok_or_else(no_random)?;
        Ok(v1::CreateVolumeRequest { encryption_key, master_key: master.fingerprint, ..request })
    }

    /// The cipher for a wrapped key. Blocks unless that is in use. `needed` is the fingerprint of its master key, or empty.
    ///
    /// # Errors
    /// The master key cannot be read, or is another.
    pub fn cipher(&self, wrapped: &str, needed: &str) -> Result<Arc<VolumeCipher>, ControlError> {
        let in_use = || self.in_use.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(cipher) = in_use().get(wrapped).and_then(Weak::upgrade) {
            return Ok(cipher);
        }
        let current = self.current(needed)?;
        let tried = if current.opens(wrapped) { vec![current] } else { with_others(current) };
        let key = tried.iter().find_map(|master| master.unwrap(wrapped));
        let key = key.ok_or_else(|| wrong_key(needed, &tried))?;
        let (cipher, mut in_use) = (Arc::new(VolumeCipher::new(&key)), in_use());
        in_use.retain(|_, cipher| cipher.strong_count() > 0);
        in_use.insert(wrapped.to_owned(), Arc::downgrade(&cipher));
        Ok(cipher)
    }

    /// Checks the master key, so that [`Self::cipher`] will neither block nor fail. An empty key is no encryption.
    ///
    /// # Errors
    /// As [`Self::cipher`], or it insists on encryption.
    pub async fn unlock(&mut self, wrapped: &str, needed: &str) -> Result<(), ControlError> {
        if wrapped.is_empty() {
            return if self.insists { Err(not_encrypted()) } else { Ok(()) };
        }
        let (wrapped, needed) = (wrapped.to_owned(), needed.to_owned());
        self.last = Some(self.in_background(move |keys| keys.cipher(&wrapped, &needed)).await?);
        Ok(())
    }

    /// Runs a job that blocks.
    ///
    /// # Errors
    /// Those of the job.
    pub async fn in_background<T: Send + 'static>(
        &self,
        job: impl FnOnce(&Self) -> Result<T, ControlError> + Send + 'static,
    ) -> Result<T, ControlError> {
        let keys = self.clone();
        let done = tokio::task::spawn_blocking(move || job(&keys)).await;
        done.map_err(|error| refusal(ErrorReason::KeyNeeded, error.to_string()))?
    }
}

fn with_others(current: MasterKey) -> Vec<MasterKey> {
    let sources = match current.source.clone() {
        KeySource::File(file) => {
            let others = crate::namespace::outside(move || files::others(&file));
            others.into_iter().map(KeySource::File).collect()
        }
        KeySource::Command(command) => vec![KeySource::OtherOfCommand(command)],
        KeySource::OtherOfCommand(_) => Vec::new(),
    };
    let mut all = vec![current];
    for other in sources.iter().filter_map(|source| MasterKey::read(source).ok()) {
        if all.iter().all(|known| known.fingerprint != other.fingerprint) {
            all.push(other);
        }
    }
    all
}

/// The error for a wrapped key that none of these master keys opens.
#[must_use]
pub fn wrong_key(needed: &str, tried: &[MasterKey]) -> ControlError {
    if tried.iter().any(|key| key.fingerprint == needed) {
        let why = format!(
            "its wrapped key is damaged: the master key {needed} does not open it; see `ashlar audit Rewrap`"
        );
        return refusal(ErrorReason::WrongKey, why);
    }
    let needs = if needed.is_empty() { "another master key" } else { "the master key " };
    let next = match tried.first().map(|key| &key.source) {
        Some(KeySource::File(file)) if files::next_of(file).exists() => format!(
            "overwrite no key. If another host has prepared that one, move {} away and put it there",
            files::next_of(file).display()
        ),
        Some(KeySource::File(file)) => format!(
            "overwrite no key, but add that one as {}, or as {}.old-NAME if it is older",
            files::next_of(file).display(),
            file.display()
        ),
        _ => "see `ashlar key check`".to_owned(),
    };
    let tried = tried.iter().map(MasterKey::describe).collect::<Vec<_>>().join(", ");
    refusal(ErrorReason::WrongKey, format!("it needs {needs}{needed}, but {tried}; {next}"))
}

/// The error of a client that insists on encryption.
#[must_use]
pub fn not_encrypted() -> ControlError {
    let why = "the volume is not encrypted, although this host expects that; `ashlar audit` shows who created it";
    refusal(ErrorReason::NotEncrypted, why)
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
        keys.cipher(wrapped, "").err().and_then(|error| crate::ClientError::from(error).reason())
    }

    #[test]
    fn a_key_is_unwrapped_only_whole_and_by_its_master_key() {
        let wrapped = new_key(&Keyring::with_source(Some(KeySource::Command("seq 30".into())))).0;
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

    fn new_key(keys: &Keyring) -> (String, String) {
        let request = keys.with_new_key(Default::default()).unwrap();
        (request.encryption_key, request.master_key)
    }

    fn in_file(content: &[u8]) -> (tempfile::TempDir, std::path::PathBuf, Keyring) {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("volume.key");
        std::fs::write(&file, content).unwrap();
        (folder, file.clone(), Keyring::with_source(Some(KeySource::File(file))))
    }

    #[test]
    fn a_rotation_loses_no_master_key_and_keeps_the_volume_key() {
        let (_folder, file, keys) = in_file(&[b'k'; 32]);
        let ((wrapped, old), next) = (new_key(&keys), files::beside(&file, "next"));
        let new = files::read_or_create(&next).unwrap();
        assert_eq!(files::read_or_create(&next).unwrap().fingerprint, new.fingerprint);
        let rewrapped = keys.current("").unwrap().rewrap(&wrapped, &new).unwrap().to;
        let block = |wrapped: &str| keys.cipher(wrapped, "").unwrap().decrypt(0, &[1; 4_096]);
        assert_eq!(block(&wrapped), block(&rewrapped));
        let kept = files::beside(&file, &format!("old-{old}"));
        std::fs::write(&kept, [b'x'; 32]).unwrap();
        assert!(files::promote(&file).is_err(), "the current key would be lost");
        std::fs::remove_file(kept).unwrap();
        files::promote(&file).unwrap();
        assert_eq!((new_key(&keys).1, block(&wrapped)), (new.fingerprint, block(&rewrapped)));
    }

    #[test]
    fn a_wrong_key_is_named_with_its_source_and_its_oddity() {
        let (_folder, file, keys) = in_file(&[b'k'; 32]);
        let (wrapped, needed) = new_key(&keys);
        for (start, unit, hint) in
            [("\u{feff}", "k", "order mark"), (" ", "k", "white space"), ("", "k\0", "UTF-16")]
        {
            std::fs::write(&file, format!("{start}{}", unit.repeat(32))).unwrap();
            let said = keys.cipher(&wrapped, &needed).unwrap_err().to_string();
            assert!(
                [needed.as_str(), "volume.key has", hint].iter().all(|it| said.contains(it)),
                "{said}"
            );
        }
        assert_eq!(
            reason(
                &format!("[ $ASHLAR_OTHER_KEY ] && echo {} || seq 30", "k".repeat(32)),
                &wrapped
            ),
            None
        );
    }

    #[test]
    fn a_random_key_may_end_in_white_space_and_a_short_text_may_not() {
        for (byte, is_key) in [(0xf7, true), (b'k', false)] {
            let (_folder, _, keys) = in_file(&[[byte; 31].as_slice(), b"\n"].concat());
            assert_eq!(keys.master_keys().is_ok(), is_key);
        }
    }

    #[tokio::test]
    async fn a_client_that_insists_refuses_a_volume_without_a_key() {
        for insists in [false, true] {
            let mut keys = Keyring { insists, ..Keyring::default() };
            assert_eq!(keys.unlock("", "").await.is_err(), insists);
        }
    }

    #[test]
    fn a_key_of_version_1_is_read() {
        // Made with OpenSSL, by the description in docs/operate/encryption.md.
        let wrapped = "ashlar-key-1:AQEBAQEBAQEBAQEB6uZGRgKH9WCmoIN3F84j9hDd1zyF4AM8zf7-H6G6u\
                       bvb49BMCn_2gokp2meUb7LmEkMN8l_uSSn9_n7IuXtLglfzM-o62jNB_JQpQYEGrtA";
        let cipher = Keyring::with_source(Some(KeySource::Command("seq 30".into())))
            .cipher(wrapped, "")
            .unwrap();
        assert_eq!(cipher.decrypt(4_096, &[1; 4_096])[..4], [56, 101, 215, 188]);
    }
}

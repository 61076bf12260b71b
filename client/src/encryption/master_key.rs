//! The master key, and how it wraps the key of a volume.
//!
//! A wrapped key is `ashlar-key-1:` and base64url of a random nonce and the AES-256-GCM of the 64 bytes. The wrapping key
//! is the HKDF-SHA256 of the master key.

use super::cipher::KEY_BYTES;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce};
use ring::hkdf;
use ring::rand::{SystemRandom, generate};
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

/// Names the file with the master key.
pub const KEY_FILE_VARIABLE: &str = "ASHLAR_KEY_FILE";
/// A shell command that prints the master key.
pub const KEY_COMMAND_VARIABLE: &str = "ASHLAR_KEY_COMMAND";

const PREFIX: &str = "ashlar-key-1:";
/// It is not stretched, so it must be no password.
const MASTER_BYTES: RangeInclusive<u64> = 32..=4_096;
const READ_WITHIN: Duration = Duration::from_secs(20);

/// Where the master key comes from.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum KeySource {
    /// The content of a file.
    File(PathBuf),
    /// The output of a shell command.
    Command(OsString),
}

impl KeySource {
    pub(super) fn from_environment() -> Option<Self> {
        let set = |name| std::env::var_os(name).filter(|value| !value.is_empty());
        set(KEY_COMMAND_VARIABLE)
            .map(Self::Command)
            .or_else(|| Some(Self::File(set(KEY_FILE_VARIABLE)?.into())))
    }

    fn content(&self) -> io::Result<Vec<u8>> {
        let (mut bytes, limit) = (Vec::new(), MASTER_BYTES.end() + 1);
        match self {
            Self::File(path) => drop(File::open(path)?.take(limit).read_to_end(&mut bytes)?),
            Self::Command(command) => {
                let mut child = Command::new("sh")
                    .arg("-c")
                    .arg(command)
                    .stdin(Stdio::null())
                    .stdout(Stdio::piped())
                    .spawn()?;
                let read =
                    child.stdout.take().map(|output| output.take(limit).read_to_end(&mut bytes));
                let status = child.wait()?;
                read.transpose()?;
                if !status.success() {
                    return Err(io::Error::other(status.to_string()));
                }
            }
        }
        Ok(bytes)
    }
}

pub(super) struct MasterKey(LessSafeKey);

impl MasterKey {
    pub(super) fn read(source: &KeySource) -> Result<Self, String> {
        // A command may contain a secret.
        let failed = |why: &dyn std::fmt::Display| match source {
            KeySource::File(path) => format!("{}: {why}", path.display()),
            KeySource::Command(_) => format!("the key command: {why}"),
        };
        let ((say, said), source) = (std::sync::mpsc::sync_channel(1), source.clone());
        // A daemon's own namespace may lack the mount with the key.
        let read = move || drop(say.send(crate::mount::outside(move || source.content())));
        ashlar_env::task::spawn_thread("client-key", read).map_err(|error| failed(&error))?;
        let bytes = said
            .recv_timeout(READ_WITHIN)
            .map_err(|_| failed(&format_args!("no answer within {READ_WITHIN:?}")))?;
        let bytes = bytes.map_err(|error| failed(&error))?;
        let trimmed = bytes.trim_ascii_end();
        if ![trimmed, &bytes].iter().all(|bytes| MASTER_BYTES.contains(&(bytes.len() as u64))) {
            return Err(failed(&format_args!("it must have {MASTER_BYTES:?} random bytes")));
        }
        let secret = hkdf::Salt::new(hkdf::HKDF_SHA256, PREFIX.as_bytes()).extract(trimmed);
        let key = secret.expand(&[], &AES_256_GCM).map_err(|error| failed(&error))?;
        Ok(Self(LessSafeKey::new(key.into())))
    }

    pub(super) fn wrap_random(&self) -> Option<String> {
        let random = SystemRandom::new();
        let nonce: [u8; NONCE_LEN] = *generate::<[u8; 16]>(&random).ok()?.expose().first_chunk()?;
        let mut key = generate::<[u8; KEY_BYTES]>(&random).ok()?.expose().to_vec();
        self.0
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut key)
            .ok()?;
        Some(format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode([&nonce[..], &key].concat())))
    }

    pub(super) fn unwrap(&self, wrapped: &str) -> Option<[u8; KEY_BYTES]> {
        let mut bytes = URL_SAFE_NO_PAD.decode(wrapped.strip_prefix(PREFIX)?).ok()?;
        let (nonce, sealed) = bytes.split_first_chunk_mut()?;
        self.0
            .open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::empty(), sealed)
            .ok()?
            .try_into()
            .ok()
    }
}

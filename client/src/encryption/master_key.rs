//! The master key, and how it wraps the key of a volume.
//!
//! A wrapped key is `ashlar-key-1:` and base64url of a random nonce and the AES-256-GCM of the 64 bytes. The wrapping key
//! is the HKDF-SHA256 of the master key.

use super::cipher::KEY_BYTES;
use ashlar_proto::v1;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce};
use ring::hkdf;
use ring::rand::{SystemRandom, generate};
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read};
use std::ops::RangeInclusive;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::mpsc::{Receiver, TryRecvError, sync_channel};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// Names the file with the master key.
pub const KEY_FILE_VARIABLE: &str = "ASHLAR_KEY_FILE";
/// A shell command that prints the master key.
pub const KEY_COMMAND_VARIABLE: &str = "ASHLAR_KEY_COMMAND";
/// Set when that command is asked for a second key, as during a rotation.
const OTHER_KEY_VARIABLE: &str = "ASHLAR_OTHER_KEY";

const PREFIX: &str = "ashlar-key-1:";
/// It is not stretched, so it must be no password.
const MASTER_BYTES: RangeInclusive<usize> = 32..=4_096;
const READ_WITHIN: Duration = Duration::from_secs(20);
/// Of 32 random bytes, the last few may happen to be white space.
const TRIMMED_BYTES_MIN: usize = 26;
/// Most reads that hang. Each keeps a thread, and a standby tries again and again.
const HUNG_MAX: usize = 16;

static HUNG: Mutex<Vec<Receiver<io::Result<Vec<u8>>>>> = Mutex::new(Vec::new());
/// The last pipe that was read, and its key. `--key-file <(...)` gives it once, and a command may need it again.
static PIPED: Mutex<((u64, u64), Vec<u8>)> = Mutex::new(((0, 0), Vec::new()));

/// Where the master key comes from.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum KeySource {
    /// The content of a file.
    File(PathBuf),
    /// The output of a shell command.
    Command(OsString),
    /// The same with `ASHLAR_OTHER_KEY=1`.
    OtherOfCommand(OsString),
}

impl KeySource {
    pub(super) fn from_environment() -> Option<Self> {
        let set = |name| std::env::var_os(name).filter(|value| !value.is_empty());
        set(KEY_COMMAND_VARIABLE)
            .map(Self::Command)
            .or_else(|| Some(Self::File(set(KEY_FILE_VARIABLE)?.into())))
    }

    fn content(&self) -> io::Result<Vec<u8>> {
        let (mut bytes, limit) = (Vec::new(), *MASTER_BYTES.end() as u64 + 1);
        match self {
            Self::File(path) => {
                let file = File::open(path)?;
                (&file).take(limit).read_to_end(&mut bytes)?;
                let found = file.metadata()?;
                if found.file_type().is_fifo() {
                    let mut last = PIPED.lock().unwrap_or_else(PoisonError::into_inner);
                    let pipe = (found.dev(), found.ino());
                    if !bytes.is_empty() || last.0 != pipe {
                        *last = (pipe, bytes);
                    }
                    return Ok(last.1.clone());
                }
            }
            Self::Command(command) | Self::OtherOfCommand(command) => {
                let mut child = Command::new("sh")
                    .arg("-c")
                    .arg(command)
                    .env(
                        OTHER_KEY_VARIABLE,
                        if matches!(self, Self::Command(_)) { "" } else { "1" },
                    )
                    .stdin(Stdio::null())
                    .stdout(Stdio::piped())
                    .spawn()?;
                let read =
                    child.stdout.take().map(|output| output.take(limit).read_to_end(&mut bytes));
                let is_too_long = bytes.len() > *MASTER_BYTES.end();
                if is_too_long {
                    child.kill().ok();
                }
                let status = child.wait()?;
                read.transpose()?;
                if !status.success() && !is_too_long {
                    return Err(io::Error::other(status.to_string()));
                }
            }
        }
        Ok(bytes)
    }

    pub(super) fn read(&self) -> io::Result<Vec<u8>> {
        let hung = || HUNG.lock().unwrap_or_else(PoisonError::into_inner);
        hung().retain(|read| matches!(read.try_recv(), Err(TryRecvError::Empty)));
        if hung().len() >= HUNG_MAX {
            return Err(io::Error::other(
                "earlier reads still hang; end them, or restart this process",
            ));
        }
        let ((say, said), source) = (sync_channel(1), self.clone());
        // A daemon's own namespace may lack the mount with the key.
        let read = move || drop(say.send(crate::namespace::outside(move || source.content())));
        ashlar_env::task::spawn_thread("client-key", read)?;
        said.recv_timeout(READ_WITHIN).unwrap_or_else(|_| {
            hung().push(said);
            Err(io::Error::other(format!("no answer within {READ_WITHIN:?}")))
        })
    }
}

/// It leaves out the command, which may contain a secret.
impl std::fmt::Display for KeySource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::File(path) => write!(f, "{}", path.display()),
            Self::Command(_) => write!(f, "the key command"),
            Self::OtherOfCommand(_) => write!(f, "the key command with {OTHER_KEY_VARIABLE}=1"),
        }
    }
}

/// A master key that has been read.
pub struct MasterKey {
    wrapping: LessSafeKey,
    proof: [u8; 32],
    /// What the zone knows it by.
    pub fingerprint: String,
    /// Where it is from.
    pub source: KeySource,
    /// What an editor or a shell seems to have done to it.
    oddity: Option<&'static str>,
}

impl std::fmt::Debug for MasterKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("MasterKey").field(&self.fingerprint).finish()
    }
}

fn oddity(bytes: &[u8]) -> Option<&'static str> {
    match bytes {
        [0xff, 0xfe, _, 0, ..] | [0xfe, 0xff, 0, ..] | [_, 0, _, 0, ..] | [0, _, 0, ..] => {
            Some("is in UTF-16")
        }
        [0xef, 0xbb, 0xbf, ..] => Some("begins with a byte order mark"),
        _ if !bytes.is_ascii() => None,
        [first, ..] if first.is_ascii_whitespace() => Some("begins with white space"),
        [b'"' | b'\'', ..] => Some("begins with a quote"),
        _ => bytes.contains(&b'\r').then_some("has Windows line endings"),
    }
}

impl MasterKey {
    pub(super) fn read(source: &KeySource) -> Result<Self, String> {
        let failed = |why: &dyn std::fmt::Display| format!("{source}: {why}");
        let bytes = source.read().map_err(|error| failed(&error))?;
        let (trimmed, (least, most)) = (bytes.trim_ascii_end(), MASTER_BYTES.into_inner());
        let trimmed_min = if str::from_utf8(&bytes).is_ok() { least } else { TRIMMED_BYTES_MIN };
        if !MASTER_BYTES.contains(&bytes.len()) || trimmed.len() < trimmed_min {
            return Err(failed(&format_args!("a key has {least} to {most} random bytes")));
        }
        let secret = hkdf::Salt::new(hkdf::HKDF_SHA256, PREFIX.as_bytes()).extract(trimmed);
        let key = secret.expand(&[], &AES_256_GCM).map_err(|error| failed(&error))?;
        let mut proof = [0; 32];
        let expanded = secret.expand(&[b"proof"], hkdf::HKDF_SHA256);
        expanded.and_then(|bytes| bytes.fill(&mut proof)).map_err(|error| failed(&error))?;
        Ok(Self {
            wrapping: LessSafeKey::new(key.into()),
            proof,
            fingerprint: ashlar_proto::master_key::fingerprint(&proof),
            source: source.clone(),
            oddity: oddity(trimmed),
        })
    }

    /// For the message that it is the wrong one.
    #[must_use]
    pub fn describe(&self) -> String {
        let hint = self.oddity.map(|what| format!(" (it {what}, which makes it another key)"));
        format!("{} has {}{}", self.source, self.fingerprint, hint.unwrap_or_default())
    }

    /// Whether it unwraps this key.
    #[must_use]
    pub fn opens(&self, wrapped: &str) -> bool {
        self.unwrap(wrapped).is_some()
    }

    /// Moves a key from this master key to `new`. `None` unless `new` is seen to unwrap the result to the same key.
    #[must_use]
    pub fn rewrap(&self, wrapped: &str, new: &Self) -> Option<v1::KeyRewrap> {
        let key = self.unwrap(wrapped)?;
        // The zone learns a proof only of a master key that is being retired.
        let (to, proof) = match new.opens(wrapped) {
            true => (wrapped.to_owned(), Vec::new()),
            false => (new.wrap(&key)?, self.proof.to_vec()),
        };
        (new.unwrap(&to)? == key).then(|| v1::KeyRewrap { from: wrapped.to_owned(), to, proof })
    }

    pub(super) fn wrap_random(&self) -> Option<String> {
        self.wrap(&generate(&SystemRandom::new()).ok()?.expose())
    }

    fn wrap(&self, key: &[u8; KEY_BYTES]) -> Option<String> {
        let random = SystemRandom::new();
        let nonce: [u8; NONCE_LEN] = *generate::<[u8; 16]>(&random).ok()?.expose().first_chunk()?;
        let mut key = key.to_vec();
        self.wrapping
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut key)
            .ok()?;
        Some(format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode([&nonce[..], &key].concat())))
    }

    pub(super) fn unwrap(&self, wrapped: &str) -> Option<[u8; KEY_BYTES]> {
        let mut bytes = URL_SAFE_NO_PAD.decode(wrapped.strip_prefix(PREFIX)?).ok()?;
        let (nonce, sealed) = bytes.split_first_chunk_mut()?;
        self.wrapping
            .open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::empty(), sealed)
            .ok()?
            .try_into()
            .ok()
    }
}

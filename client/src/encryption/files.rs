//! The files of a host's master keys. No function here overwrites or removes the only copy of a key in use.
//!
//! | file | content |
//! |---|---|
//! | `FILE` | the current key, which wraps new volume keys |
//! | `FILE.next` | the key that the next rotation makes current |
//! | `FILE.old*` | earlier keys |
//! | `FILE.new` | a first key, until every zone has accepted it |

use super::{KeySource, MasterKey};
use ring::rand::{SystemRandom, generate};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// Most earlier keys that are tried.
const EARLIER_MAX: usize = 1_000;

/// `FILE.suffix`.
#[must_use]
pub fn beside(file: &Path, suffix: &str) -> PathBuf {
    let mut name = file.as_os_str().to_owned();
    name.push(format!(".{suffix}"));
    name.into()
}

fn folder_of(file: &Path) -> &Path {
    file.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// The target of a link: replacing the link would leave the earlier key where its owner keeps it.
fn resolved(file: &Path) -> PathBuf {
    file.canonicalize().ok().filter(|_| file.is_symlink()).unwrap_or_else(|| file.to_owned())
}

/// The file of the key that the next rotation makes current.
#[must_use]
pub fn next_of(file: &Path) -> PathBuf {
    beside(&resolved(file), "next")
}

/// The files to try after the current key. That comes again, because the next one may have just taken its place.
pub(super) fn others(file: &Path) -> Vec<PathBuf> {
    let mut places = vec![resolved(file), file.to_owned()];
    places.dedup();
    places.iter().flat_map(|file| others_beside(file)).collect()
}

fn others_beside(file: &Path) -> Vec<PathBuf> {
    let start = beside(Path::new(file.file_name().unwrap_or_default()), "old").into_os_string();
    let all = fs::read_dir(folder_of(file)).into_iter().flatten().flatten();
    let earlier =
        all.filter(|it| it.file_name().as_encoded_bytes().starts_with(start.as_encoded_bytes()));
    let earlier = earlier.take(EARLIER_MAX).map(|entry| entry.path());
    [beside(file, "next"), file.to_owned()].into_iter().chain(earlier).collect()
}

fn read(file: &Path) -> io::Result<MasterKey> {
    MasterKey::read(&KeySource::File(file.to_owned())).map_err(io::Error::other)
}

/// Gives a file another name, unless that is taken, and removes its first name either way.
///
/// # Errors
/// The folder cannot be written.
pub fn publish(draft: &Path, file: &Path) -> io::Result<()> {
    match fs::hard_link(draft, file) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
        _ => File::open(folder_of(file))?.sync_all()?,
    }
    fs::remove_file(draft)
}

/// Writes a file whole, unless it exists. Returns the key that it has then.
fn write_unless_present(file: &Path, content: &[u8]) -> io::Result<MasterKey> {
    let draft = folder_of(file).join(format!(".key-{}", crate::client_token::client_token()));
    let mut open = File::options().write(true).create_new(true).mode(0o600).open(&draft)?;
    let written = open.write_all(content).and_then(|()| open.sync_all());
    written.and_then(|()| publish(&draft, file)).inspect_err(|_| drop(fs::remove_file(&draft)))?;
    read(file)
}

/// The key in a file, which gets a random one if it does not exist.
///
/// # Errors
/// It cannot be written, or has no key.
pub fn read_or_create(file: &Path) -> io::Result<MasterKey> {
    let random = generate::<[u8; 48]>(&SystemRandom::new());
    let random = random.map_err(|_| io::Error::other("the host has no random numbers"))?.expose();
    write_unless_present(file, random.map(|byte| format!("{byte:02x}")).concat().as_bytes())
}

/// Whoever can read the current key can read this one too, as far as this user may arrange that.
fn share_like(file: &Path, access: &fs::Metadata) {
    std::os::unix::fs::chown(file, Some(access.uid()), Some(access.gid()))
        .and_then(|()| fs::set_permissions(file, access.permissions()))
        .ok();
}

/// Creates the next key unless it exists. Returns its file and its fingerprint.
///
/// # Errors
/// As [`read_or_create`].
pub fn prepare(file: &Path) -> io::Result<(PathBuf, String)> {
    let next = next_of(file);
    let key = read_or_create(&next)?;
    share_like(&next, &file.metadata()?);
    Ok((next, key.fingerprint))
}

/// Makes the next key the current one, if there is one, and keeps the current one as an earlier key.
///
/// # Errors
/// One of them is no key, or the folder cannot be written.
pub fn promote(file: &Path) -> io::Result<()> {
    let (astray, next, file) = (beside(file, "next"), next_of(file), &resolved(file));
    if astray.exists() && !next.exists() {
        return Err(io::Error::other(format!(
            "it is a link: move {} to {}",
            astray.display(),
            next.display()
        )));
    }
    if next.symlink_metadata().is_err() {
        return Ok(());
    }
    read(&next)?;
    let (current, access) = (read(file)?, file.metadata()?);
    let old = beside(file, &format!("old-{}", current.fingerprint));
    let kept = write_unless_present(&old, &current.source.read()?)?;
    if kept.fingerprint != current.fingerprint {
        return Err(io::Error::other(format!("{} has another key; rename it", old.display())));
    }
    for path in [&old, &next] {
        share_like(path, &access);
    }
    // An operator's copy may still be only in memory.
    File::open(&next)?.sync_all()?;
    fs::rename(next, file)?;
    File::open(folder_of(file))?.sync_all()
}

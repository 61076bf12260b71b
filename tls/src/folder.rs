//! The folder with the credentials of a process or a user.

use crate::{KeyRequest, TrustPolicy};
use std::fmt;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// A file of the folder. All but the policy are PEM.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsFile {
    /// The authorities that are trusted.
    Authorities,
    /// The key of the one that signs; only members have it.
    AuthorityKey,
    /// The own certificate, then any intermediate ones.
    Certificate,
    /// Its key.
    Key,
    /// See [`TrustPolicy`].
    Policy,
}

impl TlsFile {
    /// Its name, as in a Kubernetes secret.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Authorities => "ca.crt",
            Self::AuthorityKey => "ca.key",
            Self::Certificate => "tls.crt",
            Self::Key => "tls.key",
            Self::Policy => "policy",
        }
    }
}

/// A folder, which need not exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFolder(pub PathBuf);

impl fmt::Display for TlsFolder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.display().fmt(f)
    }
}

fn at(path: &Path) -> impl FnOnce(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

impl TlsFolder {
    /// The content of a file, if it exists.
    ///
    /// # Errors
    /// It cannot be read.
    pub fn read(&self, file: TlsFile) -> io::Result<Option<String>> {
        let path = self.0.join(file.name());
        match ashlar_env::text::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            read => read.map(Some).map_err(at(&path)),
        }
    }

    /// Replaces a file whole or not at all. It belongs to the folder's owner, who alone may read a new key.
    ///
    /// # Errors
    /// It cannot be written.
    pub fn write(&self, file: TlsFile, text: &str) -> io::Result<()> {
        let path = self.0.join(file.name());
        let draft = self.0.join(format!(
            ".{}-{}-{:?}",
            file.name(),
            std::process::id(),
            std::thread::current().id()
        ));
        let mode = if matches!(file, TlsFile::Key | TlsFile::AuthorityKey) { 0o600 } else { 0o644 };
        let fill = |new: &mut File| {
            // Only root can, and only root has to.
            fchown(&*new, Some(fs::metadata(&self.0)?.uid()), None).ok();
            // An operator may have opened it to the group of a service.
            if let Ok(old) = fs::symlink_metadata(&path)
                && old.is_file()
                && fchown(&*new, None, Some(old.gid())).is_ok()
            {
                new.set_permissions(fs::Permissions::from_mode(mode | (old.mode() & 0o040)))?;
            }
            new.write_all(text.as_bytes())
        };
        fs::create_dir_all(&self.0)
            .and_then(|()| ashlar_env::file::replace_through(&draft, &path, mode, fill))
            .map_err(at(&path))
    }

    /// Keeps others from replacing key or certificate until the result is dropped.
    pub(crate) fn lock(&self) -> io::Result<File> {
        let locked = fs::create_dir_all(&self.0)
            .and_then(|()| File::open(&self.0))
            .and_then(|folder| folder.lock().map(|()| folder));
        locked.map_err(at(&self.0))
    }

    /// Writes a whole set. The certificate comes last, because processes begin to use the folder with it.
    ///
    /// # Errors
    /// A file cannot be written.
    pub fn install(
        &self,
        authorities: &str,
        policy: &TrustPolicy,
        request: &KeyRequest,
        certificate: &str,
    ) -> io::Result<()> {
        let _turn = self.lock()?;
        self.write(TlsFile::Authorities, authorities)?;
        self.write(TlsFile::Policy, &policy.to_string())?;
        self.write(TlsFile::Key, &request.key)?;
        self.write(TlsFile::Certificate, certificate)?;
        // QEMU and libnbd look for these names.
        for (name, file) in [
            ("ca-cert.pem", TlsFile::Authorities),
            ("client-cert.pem", TlsFile::Certificate),
            ("client-key.pem", TlsFile::Key),
        ] {
            std::os::unix::fs::symlink(file.name(), self.0.join(name)).ok();
        }
        Ok(())
    }

    /// Whether no process has asked for the policy for this long; if so, this one is taken to do it now.
    #[must_use]
    pub fn take_turn(&self, every: Duration) -> bool {
        let Ok(policy) = File::open(self.0.join(TlsFile::Policy.name())) else { return true };
        let age = policy
            .metadata()
            .and_then(|found| found.modified())
            .ok()
            .and_then(|at| at.elapsed().ok());
        let is_due = age.is_none_or(|age| age >= every);
        if is_due {
            policy.set_modified(SystemTime::now()).ok();
        }
        is_due
    }
}

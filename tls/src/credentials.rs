//! The credentials of a process, as last read from their folder.
//!
//! Once it has had a certificate, a process keeps it until the folder has another complete set. So it never returns to
//! plain TCP, and files can be replaced one by one.

use crate::handshake::TlsKeys;
use crate::token::Fingerprint;
use crate::{
    AuthorityList, CertificateAuthority, CertificateTerms, JoinToken, TlsFile, TlsFolder,
    TrustPolicy, invalid,
};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::{fmt, io};

/// Clones share their state. The default has no folder, and speaks plain TCP.
#[derive(Clone, Default)]
pub struct Credentials(Arc<SharedCredentials>);

#[derive(Default)]
struct SharedCredentials {
    folder: Option<TlsFolder>,
    is_required: bool,
    state: Mutex<TrustState>,
    /// Rises with each change of `state`, so that open connections can check it cheaply.
    version: AtomicU64,
    /// What the folder had at the last look. Held during a look.
    seen: Mutex<Vec<Result<Option<String>, String>>>,
    /// A thread calls `reload`. Otherwise each new connection does.
    is_followed: AtomicBool,
    plain_peers: Mutex<BTreeMap<IpAddr, usize>>,
}

#[derive(Clone, Default)]
pub(crate) enum TrustState {
    #[default]
    Plain,
    /// The folder cannot be used, so no connection can.
    Broken(Arc<str>),
    /// No certificate yet, but a token that names the authority.
    Pinned(Fingerprint),
    Ready(Arc<TlsKeys>, Arc<TrustPolicy>),
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Credentials").field(&self.0.folder).finish()
    }
}

impl Credentials {
    /// Reads a folder. Unless a certificate `is_required`, it may appear later.
    #[must_use]
    pub fn open(folder: PathBuf, is_required: bool) -> Self {
        let folder = Some(TlsFolder(std::path::absolute(&folder).unwrap_or(folder)));
        let credentials =
            Self(Arc::new(SharedCredentials { folder, is_required, ..Default::default() }));
        credentials.reload();
        credentials
    }

    /// For a host that is to get its first certificate.
    #[must_use]
    pub fn pinned(token: &JoinToken) -> Self {
        Self(Arc::new(SharedCredentials {
            state: Mutex::new(TrustState::Pinned(token.authority)),
            ..Default::default()
        }))
    }

    /// Its folder.
    #[must_use]
    pub fn folder(&self) -> Option<&TlsFolder> {
        self.0.folder.as_ref()
    }

    /// The own certificate, if there is one.
    ///
    /// # Errors
    /// The folder cannot be used.
    pub fn own(&self) -> io::Result<Option<CertificateTerms>> {
        match self.current() {
            TrustState::Broken(why) => Err(invalid(why)),
            TrustState::Ready(keys, _) => Ok(Some(keys.own.clone())),
            TrustState::Plain | TrustState::Pinned(_) => Ok(None),
        }
    }

    /// Whether this process has no certificate and needs none.
    #[must_use]
    pub fn is_plain(&self) -> bool {
        matches!(self.current(), TrustState::Plain)
    }

    /// Whether connections without TLS are accepted.
    #[must_use]
    pub fn allows_plain(&self) -> bool {
        self.is_plain() || self.policy().allows_plain
    }

    /// The authority, if this process has its key.
    #[must_use]
    pub fn authority(&self) -> Option<Arc<CertificateAuthority>> {
        if let TrustState::Ready(keys, _) = self.state() { keys.authority.clone() } else { None }
    }

    /// The policy in force.
    #[must_use]
    pub fn policy(&self) -> Arc<TrustPolicy> {
        if let TrustState::Ready(_, policy) = self.state() { policy } else { Arc::default() }
    }

    /// Changes the policy in force, and saves it.
    ///
    /// # Errors
    /// It cannot be saved. It holds nevertheless while the process runs.
    pub fn adopt(&self, change: impl FnOnce(&mut TrustPolicy)) -> io::Result<()> {
        let _no_look = lock(&self.0.seen);
        let (TrustState::Ready(keys, before), Some(folder)) = (self.state(), self.folder()) else {
            return Ok(());
        };
        let mut policy = TrustPolicy::clone(&before);
        change(&mut policy);
        if *before == policy {
            return Ok(());
        }
        let text = policy.to_string();
        self.set(TrustState::Ready(keys, Arc::new(policy)));
        folder.write(TlsFile::Policy, &text)
    }

    /// Saves and uses a renewed certificate, unless the folder has got another key meanwhile.
    ///
    /// # Errors
    /// It is not valid by this host's clock, or cannot be saved. The present one then stays.
    pub fn take_renewal(&self, certificate: &str) -> io::Result<()> {
        let (Some(folder), TrustState::Ready(keys, _)) = (self.folder(), self.state()) else {
            return Ok(());
        };
        let renewed = keys.check_own(certificate)?;
        if renewed.begins_millis > crate::now_millis() {
            return Err(invalid(
                "the renewal is not valid yet: the member's clock is ahead of this host's",
            ));
        }
        let _turn = folder.lock()?;
        self.reload();
        if self.own()?.is_some_and(|own| own.public_key == renewed.public_key) {
            folder.write(TlsFile::Certificate, certificate)?;
            self.reload();
        }
        Ok(())
    }

    /// The authorities that it trusts.
    #[must_use]
    pub fn authorities(&self) -> AuthorityList {
        if let TrustState::Ready(keys, _) = self.state() {
            keys.authorities.clone()
        } else {
            AuthorityList::default()
        }
    }

    /// Saves and uses the authorities of a later step. Only a member is given the key that signs in it.
    ///
    /// # Errors
    /// They would not accept the own certificate, or cannot be saved.
    pub fn take_authorities(&self, certificates: &str, key: Option<&str>) -> io::Result<()> {
        let Some(folder) = self.folder() else { return Ok(()) };
        let _turn = folder.lock()?;
        self.reload();
        let (new, own) = (AuthorityList::read(certificates), self.authorities());
        if new.step <= own.step {
            return Ok(());
        }
        let read = |file| folder.read(file).map(Option::unwrap_or_default);
        let (text, certificate) =
            (new.with_others_of(own).to_string(), read(TlsFile::Certificate)?);
        TlsKeys::new(&certificate, &read(TlsFile::Key)?, &text, key)?.check_own(&certificate)?;
        // The list of the step before has the key's certificate, so a crash in between does no harm.
        key.map(|key| folder.write(TlsFile::AuthorityKey, key)).transpose()?;
        folder.write(TlsFile::Authorities, &text)?;
        self.reload();
        Ok(())
    }

    /// The hosts that have a connection without TLS to this process, although it has a certificate.
    #[must_use]
    pub fn plain_peers(&self) -> Vec<IpAddr> {
        lock(&self.0.plain_peers).keys().copied().collect()
    }

    pub(crate) fn count_plain(&self, peer: IpAddr, change: isize) {
        let mut peers = lock(&self.0.plain_peers);
        match peers.remove(&peer).unwrap_or(0).saturating_add_signed(change) {
            0 => {}
            count => drop(peers.insert(peer, count)),
        }
    }

    /// Changes with every change of certificate or policy.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.0.version.load(Ordering::Acquire)
    }

    /// Promises that the caller's thread will call [`Self::reload`], so that no other waits for the folder's disk.
    pub fn follow(&self) {
        self.0.is_followed.store(true, Ordering::Relaxed);
    }

    /// Takes up changes of the folder.
    pub fn reload(&self) {
        let Some(folder) = self.folder() else { return };
        let read = |file| folder.read(file).map_err(|error| error.to_string());
        let mut seen = lock(&self.0.seen);
        let mut found = vec![read(TlsFile::Certificate)];
        if found != [Ok(None)] {
            found.extend(
                [TlsFile::Key, TlsFile::Authorities, TlsFile::AuthorityKey, TlsFile::Policy]
                    .map(read),
            );
        }
        if found == *seen {
            return;
        }
        match (self.parse(&found), self.state()) {
            (Ok(TrustState::Plain), TrustState::Ready(..)) => {
                tracing::warn!(%folder, "the certificate is gone; keeping the last one")
            }
            (Err(error), TrustState::Ready(..)) => {
                tracing::warn!(%folder, %error, "keeping the last certificate")
            }
            (Ok(state), _) => self.set(state),
            (Err(error), _) => self.set(TrustState::Broken(
                format!("cannot use the certificate in {folder}: {error}").into(),
            )),
        }
        *seen = found;
    }

    fn parse(&self, files: &[Result<Option<String>, String>]) -> io::Result<TrustState> {
        let files: Vec<Option<String>> =
            files.iter().cloned().collect::<Result<_, _>>().map_err(invalid)?;
        match &files[..] {
            [None] if !self.0.is_required => Ok(TrustState::Plain),
            [Some(certificate), Some(key), Some(authorities), authority_key, policy] => {
                let keys = TlsKeys::new(certificate, key, authorities, authority_key.as_deref())?;
                let mut policy: TrustPolicy =
                    policy.as_deref().map(str::parse).transpose()?.unwrap_or_default();
                policy.revoke(self.policy().revoked.clone());
                Ok(TrustState::Ready(Arc::new(keys), Arc::new(policy)))
            }
            _ => Err(invalid("it needs the files ca.crt, tls.crt and tls.key")),
        }
    }

    fn set(&self, state: TrustState) {
        *lock(&self.0.state) = state;
        self.0.version.fetch_add(1, Ordering::Release);
    }

    pub(crate) fn state(&self) -> TrustState {
        lock(&self.0.state).clone()
    }

    /// The state for a new connection.
    pub(crate) fn current(&self) -> TrustState {
        if !self.0.is_followed.load(Ordering::Relaxed) {
            self.reload();
        }
        self.state()
    }
}

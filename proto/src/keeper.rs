//! Keeps the credentials of a long-running process current: follows their folder, asks the zone whom to trust, and
//! renews the certificate. It has a thread of its own, because the folder's disk may hang.

use crate::client::{CallError, ControlPlaneClient, FailedTry, MemberChannel};
use crate::connector::transport_with;
use crate::rpc::Rpc;
use crate::v1;
use ashlar_tls::{CertificateTerms, Credentials, Role, TrustPolicy};
use std::collections::BTreeMap;
use std::io;
use std::time::Duration;
use tonic::Code;

const RELOAD_EVERY: Duration = Duration::from_secs(1);
/// How often nodes and members ask. They enforce revocations.
const SERVERS_ASK_EVERY: Duration = Duration::from_secs(2);
/// How often one of the processes that share a client's folder asks.
const CLIENTS_ASK_EVERY: Duration = Duration::from_secs(10);
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
const PLAIN_PEERS_MAX: usize = 16;

impl v1::Trust {
    /// A policy with this news.
    #[doc(hidden)]
    #[must_use]
    pub fn applied_to(self, mut policy: TrustPolicy) -> TrustPolicy {
        policy.allows_plain = self.allows_plain.unwrap_or(policy.allows_plain);
        policy.revoke(self.revocations());
        policy.members = self.members;
        policy
    }

    /// As in a policy.
    #[doc(hidden)]
    #[must_use]
    pub fn revocations(&self) -> BTreeMap<String, u64> {
        self.revoked.iter().map(|one| (one.name.clone(), one.at_unix_millis)).collect()
    }
}

impl v1::CertificateHolder {
    /// With what a certificate says.
    #[doc(hidden)]
    #[must_use]
    pub fn of(terms: &CertificateTerms) -> Self {
        Self {
            name: terms.subject.to_string(),
            expires_unix_millis: terms.expires_millis,
            life_millis: u64::try_from(terms.life.as_millis()).unwrap_or(u64::MAX),
            hosts: terms.hosts.clone(),
            key_id: terms.key_id(),
            since_unix_millis: terms.since_millis,
            renews: terms.renews,
            authority: terms.authority.clone(),
            ..Default::default()
        }
    }
}

/// The calls that one holder of a certificate makes.
#[derive(Debug)]
pub struct CertificateKeeper {
    credentials: Credentials,
    /// Asked before those that the policy names.
    configured: Vec<String>,
    client: Option<(Vec<String>, ControlPlaneClient)>,
    revoked_digest: u64,
    /// Those with that digest.
    zone_revoked: BTreeMap<String, u64>,
}

impl CertificateKeeper {
    /// For these credentials, and a zone with these members.
    #[must_use]
    pub const fn new(credentials: Credentials, configured: Vec<String>) -> Self {
        Self {
            credentials,
            configured,
            client: None,
            revoked_digest: 0,
            zone_revoked: BTreeMap::new(),
        }
    }

    /// Keeps them until the process ends.
    ///
    /// # Errors
    /// Their folder cannot be used, or the host refuses a thread.
    pub fn start(self) -> io::Result<()> {
        self.credentials.own()?;
        if self.credentials.folder().is_some() {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            self.credentials.follow();
            ashlar_env::task::spawn_thread("certificate", move || runtime.block_on(self.run()))?;
        }
        Ok(())
    }

    async fn run(mut self) {
        let mut last_error = None;
        loop {
            self.credentials.reload();
            let role = self.credentials.own().ok().flatten().map(|own| own.subject.role());
            let every = if matches!(role, Some(Role::Node | Role::Member)) {
                SERVERS_ASK_EVERY
            } else {
                CLIENTS_ASK_EVERY
            };
            if role.is_some()
                && self.credentials.folder().is_some_and(|folder| folder.take_turn(every))
            {
                let error = self.refresh().await.err().map(|error| error.to_string());
                if let (Some(error), None) = (&error, &last_error) {
                    tracing::info!(%error, "cannot refresh the certificate and the revocations; those known still hold");
                }
                last_error = error;
            }
            tokio::time::sleep(RELOAD_EVERY).await;
        }
    }

    /// Renews if that is due, and reports. New authorities need a second round, so that the zone can go on.
    ///
    /// # Errors
    /// The first of these calls.
    #[doc(hidden)]
    pub async fn refresh(&mut self) -> io::Result<()> {
        loop {
            let step = self.credentials.authorities().step;
            let outcome = self.renew(false).await.and(self.report().await);
            if self.credentials.authorities().step == step {
                return outcome;
            }
        }
    }

    /// Renews the certificate if that is due, or `at_once`. Returns whether it did.
    ///
    /// # Errors
    /// No member has signed it, or it cannot be saved.
    pub async fn renew(&mut self, at_once: bool) -> io::Result<bool> {
        let authorities = self.credentials.authorities();
        let is_due = |own: &CertificateTerms| {
            own.is_due() || (own.renews && authorities.has_replaced(&own.authority))
        };
        let Some(own) = self.credentials.own()?.filter(|own| at_once || is_due(own)) else {
            return Ok(false);
        };
        // A member signs the certificate that the connection has shown, and its leader lists that one.
        self.client = None;
        // So a member gets back in however long it was off.
        let certificate = match self.credentials.authority() {
            Some(authority) => authority.sign(&own)?,
            None => self.call(&v1::RenewCertificateRequest {}).await?.certificate,
        };
        self.credentials.take_renewal(&certificate)?;
        self.client = None;
        tracing::info!(name = %own.subject, "renewed the certificate");
        Ok(true)
    }

    /// Tells the zone of the certificate, and adopts its policy.
    ///
    /// # Errors
    /// No leader has answered, or the policy cannot be saved.
    pub async fn report(&mut self) -> io::Result<()> {
        let plain_peers = self
            .credentials
            .plain_peers()
            .iter()
            .take(PLAIN_PEERS_MAX)
            .map(ToString::to_string)
            .collect();
        let holder = v1::CertificateHolder {
            plain_peers,
            allows_plain: self.credentials.allows_plain(),
            authority_step: self.credentials.authorities().step,
            ..Default::default()
        };
        let policy = self.credentials.policy();
        let missing =
            policy.revoked.iter().filter(|(name, at)| self.zone_revoked.get(*name) < Some(at));
        let request = v1::ReportCertificateRequest {
            holder: Some(holder),
            revoked_digest: self.revoked_digest,
            missing: missing
                .map(|(name, at)| v1::Revocation { name: name.clone(), at_unix_millis: *at })
                .collect(),
        };
        let answer = self.call(&request).await?;
        let trust = answer.trust.unwrap_or_default();
        if std::mem::replace(&mut self.revoked_digest, answer.revoked_digest)
            != answer.revoked_digest
        {
            self.zone_revoked = trust.revocations();
        }
        let saved = self.credentials.adopt(|policy| *policy = trust.applied_to(policy.clone()));
        // While plain TCP is allowed, anybody may have answered.
        if let Some(v1::Authorities { certificates, key, .. }) =
            answer.authorities.filter(|_| !policy.allows_plain)
        {
            self.credentials.take_authorities(&certificates, (!key.is_empty()).then_some(&key))?;
        }
        saved
    }

    async fn call<R: Rpc>(&mut self, request: &R) -> io::Result<R::Reply> {
        let members = [&self.configured[..], &self.credentials.policy().members].concat();
        self.client.take_if(|(known, _)| *known != members);
        let (_, client) = self.client.get_or_insert_with(|| {
            let reach = transport_with(self.credentials.clone());
            let channels = members
                .iter()
                .filter_map(|address| MemberChannel::at(address, &*reach, ANSWER_WITHIN).ok());
            (members.clone(), ControlPlaneClient::new(channels.collect(), || 0))
        });
        let may_ask_next = |failed: &FailedTry<'_>| {
            failed.status.is_none_or(|status| status.code() != Code::PermissionDenied)
        };
        client
            .call_once(ANSWER_WITHIN, may_ask_next, |channel| request.send(channel))
            .await
            .map_err(|error| match error {
                CallError::Refused(status) => io::Error::other(status.message()),
                CallError::Unanswered { last, .. } => io::Error::other(last),
            })
    }
}

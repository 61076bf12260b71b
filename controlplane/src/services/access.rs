//! `AccessService`: certificates, tokens, the audit log and backups. Each member answers for itself.

mod rotation;

use crate::errors::api_error;
use crate::member::ZoneBackup;
use crate::pipeline::{CallContext, denied};
use crate::region::Gateway;
use ashlar_controlplane_core::state::trust::TOKEN_MILLIS_MAX;
use ashlar_proto::reason::{ApiError, ErrorReason};
use ashlar_proto::v1;
use ashlar_tls::{
    AuthorityList, CERTIFICATE_LIFE, CertificateAuthority, CertificateName, CertificateTerms,
    Credentials, JoinToken, KeyRequest, Permission, Principal, Role, Subject,
};
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tonic::{Request, Response, Status};

const DAY_MILLIS: u64 = 24 * 3_600_000;
const CERTIFICATE_MILLIS: RangeInclusive<u64> = 10_000..=3_653 * DAY_MILLIS;
const TOKEN_MILLIS: RangeInclusive<u64> = 1..=TOKEN_MILLIS_MAX;
const TOKEN_LIFE: Duration = Duration::from_secs(3_600);
const HOSTS_MAX: usize = 16;
const BACKUP_PART_BYTES: usize = 1 << 20;

/// The names in the certificate of a process with this `host:port`.
#[doc(hidden)]
#[must_use]
pub fn hosts_of(address: &str) -> Vec<String> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    let mut hosts = [host, "localhost", "127.0.0.1"].map(str::to_owned).to_vec();
    hosts.dedup();
    hosts
}

fn life(
    millis: u64,
    allowed: RangeInclusive<u64>,
    default: Duration,
    words: &str,
) -> Result<Duration, ApiError> {
    match millis {
        0 => Ok(default),
        _ if allowed.contains(&millis) => Ok(Duration::from_millis(millis)),
        _ => Err(api_error::invalid("life_millis", words)),
    }
}

fn requested(request: &v1::IssueCertificateRequest) -> Result<CertificateTerms, ApiError> {
    let subject: Subject =
        request.name.parse().map_err(|why: String| api_error::invalid("name", why))?;
    let is_host = |host: &String| {
        host.parse::<std::net::IpAddr>().is_ok()
            || ashlar_env::address::is_host_and_port(&format!("{host}:1"))
    };
    if request.hosts.len() > HOSTS_MAX || !request.hosts.iter().all(is_host) {
        return Err(api_error::invalid(
            "hosts",
            format!("at most {HOSTS_MAX} host names or IP addresses, without ports"),
        ));
    }
    let mut terms = CertificateTerms::new(subject, request.hosts.clone());
    terms.renews = !request.no_renewal;
    terms.public_key = KeyRequest::public_key(&request.csr)
        .map_err(|error| api_error::invalid("csr", error.to_string()))?;
    Ok(terms)
}

/// A certificate in PEM, and what the zone records of it.
fn signed(
    authority: &CertificateAuthority,
    terms: &CertificateTerms,
) -> std::io::Result<(String, v1::CertificateHolder)> {
    let certificate = authority.sign(terms)?;
    let issued = v1::CertificateHolder::of(&CertificateTerms::from_pem(&certificate)?);
    Ok((certificate, issued))
}

fn unless_refused(answer: &v1::RecordTrustResponse) -> Result<(), ApiError> {
    if answer.refusal.is_empty() {
        Ok(())
    } else {
        Err(ErrorReason::PermissionDenied.error(&answer.refusal))
    }
}

fn needs_level(zone: ashlar_types::ZoneId) -> ApiError {
    ErrorReason::UnsupportedVersion
        .error(format!("this needs feature level 4: run `ashlar upgrade finalize --zone {zone}`"))
}

/// Serves `AccessService`.
#[derive(Debug)]
pub(crate) struct AccessDesk {
    gateway: Gateway,
    credentials: Credentials,
    console: watch::Receiver<Option<SocketAddr>>,
}

impl AccessDesk {
    pub(crate) const fn new(
        gateway: Gateway,
        credentials: Credentials,
        console: watch::Receiver<Option<SocketAddr>>,
    ) -> Self {
        Self { gateway, credentials, console }
    }

    /// While a zone moves to TLS anybody may do anything, but not get rights that outlast the move.
    fn authority(&self, caller: &Principal) -> Result<Arc<CertificateAuthority>, ApiError> {
        let why = "this member has no `ca.key`: the zone has no TLS (see `ashlar cluster secure`), or another authority signs for it";
        let authority =
            self.credentials.authority().ok_or_else(|| ErrorReason::IncorrectState.error(why))?;
        if matches!(caller, Principal::Anybody) {
            Err(denied(caller, "this call needs TLS"))
        } else {
            Ok(authority)
        }
    }

    fn members(&self) -> Vec<String> {
        self.gateway.own().member().members().addresses.values().cloned().collect()
    }

    /// Asks all zones for their revocations, which this member may have missed, and checks caller and token against them.
    /// Returns the `since` of what is issued now, and whether this zone records certificates if it has answered.
    async fn catch_up(
        &self,
        context: &CallContext,
        request: &v1::RecordTrustRequest,
    ) -> Result<(u64, Option<bool>), ApiError> {
        let answers = self.gateway.record_in_all(request).await;
        self.gateway.check_origin(context)?;
        answers.values().flatten().try_for_each(unless_refused)?;
        // Every later revocation has a later time than those known, whatever this member's clock says.
        let by_clock =
            if answers.values().all(Result::is_ok) { 0 } else { crate::clock::now().wall_millis };
        let own = answers.get(&self.gateway.zone()).and_then(|answer| answer.as_ref().ok());
        Ok((self.credentials.policy().after_all().max(by_clock), own.map(|answer| answer.records)))
    }

    /// The terms that the caller may have, and its token.
    fn permitted(
        &self,
        caller: &Principal,
        from: Option<SocketAddr>,
        request: &v1::IssueCertificateRequest,
    ) -> Result<(CertificateTerms, Option<JoinToken>), ApiError> {
        let (authority, policy) = (self.authority(caller)?, self.credentials.policy());
        let token =
            (!request.token.is_empty()).then(|| authority.check_token(&request.token, &policy));
        let token = token.transpose().map_err(|why| ErrorReason::Unauthenticated.error(why))?;
        if token.is_none() {
            caller.may(Permission::Administer).map_err(|why| denied(caller, why))?;
        }
        let mut terms = requested(request)?;
        let asked =
            life(request.life_millis, CERTIFICATE_MILLIS, CERTIFICATE_LIFE, "10 s to 10 years");
        terms.life = match token {
            Some(_) => asked
                .ok()
                .filter(|life| request.no_renewal && *life < CERTIFICATE_LIFE)
                .unwrap_or(CERTIFICATE_LIFE),
            None => asked?,
        };
        match &token {
            Some(token) if !token.covers(&terms.subject) => {
                return Err(ErrorReason::PermissionDenied.error(format!(
                    "the token is for {}, not for {}",
                    token.scope, terms.subject
                )));
            }
            Some(token) if policy.revokes(terms.subject.name(), token.since_millis) => {
                return Err(ErrorReason::Unauthenticated
                    .error(JoinToken::revoked_words(terms.subject.name())));
            }
            Some(token)
                if !token.bound_to.is_empty()
                    && !(16..=64).contains(&request.token_secret.len()) =>
            {
                return Err(api_error::invalid(
                    "token_secret",
                    "a token for one use needs 16 to 64 random characters",
                ));
            }
            // Or a client could pass for a member with programs that check only the host.
            Some(token) if !token.scope.is_empty() => {
                terms.hosts =
                    from.map(|from| from.ip().to_canonical().to_string()).into_iter().collect()
            }
            _ => {}
        }
        Ok((terms, token))
    }

    async fn issue(
        &self,
        context: &CallContext,
        from: Option<SocketAddr>,
        request: v1::IssueCertificateRequest,
    ) -> Result<v1::IssueCertificateResponse, ApiError> {
        let caller = &context.principal;
        let (_, token) = self.permitted(caller, from, &request)?;
        let once_in = token.as_ref().and_then(|token| token.bound_to.parse().ok());
        let mut record = v1::RecordTrustRequest {
            token_id: token.as_ref().map(JoinToken::id).unwrap_or_default(),
            token_secret: once_in.map(|_| request.token_secret.clone()).unwrap_or_default(),
            ..Default::default()
        };
        let (since_millis, own_records) = self.catch_up(context, &record).await?;
        let terms = CertificateTerms { since_millis, ..self.permitted(caller, from, &request)?.0 };
        let (authority, policy) = (self.authority(caller)?, self.credentials.policy());
        let (certificate, mut issued) = signed(&authority, &terms)
            .map_err(|error| api_error::invalid("csr", error.to_string()))?;
        issued.issued_by =
            caller.subject().filter(|_| token.is_none()).map_or("token", Subject::name).to_owned();
        issued.authority_step = AuthorityList::read(&authority.certificates).step;
        record.issued = Some(issued);
        let answer = match once_in.or(own_records.map(|_| self.gateway.zone())) {
            Some(zone) => self.gateway.record_in(zone, record.clone()).await.ok(),
            None => None,
        };
        match (answer, once_in) {
            (Some(answer), _) => unless_refused(&answer)?,
            (None, Some(zone)) => {
                return Err(api_error::zone_unreachable(
                    zone,
                    "it must record the use of the token",
                ));
            }
            (None, None) => self.gateway.record_later(self.gateway.zone(), record),
        }
        let revoked = policy
            .revoked
            .iter()
            .map(|(name, at)| v1::Revocation { name: name.clone(), at_unix_millis: *at })
            .collect();
        Ok(v1::IssueCertificateResponse {
            certificate,
            authorities: authority.certificates.clone(),
            authority_key: if terms.subject.role() == Role::Member {
                authority.key.clone()
            } else {
                String::new()
            },
            trust: Some(v1::Trust {
                allows_plain: Some(policy.allows_plain),
                revoked,
                members: self.members(),
            }),
        })
    }

    async fn token(
        &self,
        context: &CallContext,
        request: v1::CreateTokenRequest,
    ) -> Result<v1::CreateTokenResponse, ApiError> {
        let caller = &context.principal;
        let (authority, scope) = (self.authority(caller)?, request.scope);
        caller
            .may(if scope == JoinToken::CONSOLE {
                Permission::View
            } else {
                Permission::Administer
            })
            .map_err(|why| denied(caller, why))?;
        let group = CertificateName::decode(&scope);
        let is_for_clients = group.is(Role::Client)
            && group.is_group()
            && format!("{scope}x").parse::<Subject>().is_ok();
        if !scope.is_empty() && scope != JoinToken::CONSOLE && !is_for_clients {
            return Err(api_error::invalid(
                "scope",
                "empty, `client/`, `client/PROJECT/` or `console`; a PROJECT has up to 64 of a-z A-Z 0-9 _ -",
            ));
        }
        let is_login = scope == JoinToken::CONSOLE;
        let (allowed, words) = if is_login {
            (1..=DAY_MILLIS, "at most a day")
        } else {
            (TOKEN_MILLIS, "at most 30 days")
        };
        let life = life(request.life_millis, allowed, TOKEN_LIFE, words)?;
        let (since_millis, own_records) = self.catch_up(context, &Default::default()).await?;
        let bound_to = match (is_login, request.once, own_records) {
            (true, true, _) => {
                return Err(api_error::invalid("once", "a login is for any number of pages"));
            }
            (true, ..) => caller.subject().map(Subject::to_string).unwrap_or_default(),
            (_, true, None) => return Err(api_error::no_quorum()),
            (_, true, Some(false)) => return Err(needs_level(self.gateway.zone())),
            (_, true, Some(true)) => self.gateway.zone().to_string(),
            _ => String::new(),
        };
        let mut token =
            JoinToken::new(scope, if is_login { Vec::new() } else { self.members() }, life);
        (token.since_millis, token.bound_to) = (since_millis, bound_to);
        let own = self.credentials.own().ok().flatten().map(|own| own.hosts).unwrap_or_default();
        let console = self.console.borrow().map(|at| {
            match own.first().filter(|_| at.ip().is_unspecified()) {
                Some(host) => host.parse().map_or_else(
                    |_| format!("{host}:{}", at.port()),
                    |ip| SocketAddr::new(ip, at.port()).to_string(),
                ),
                None => at.to_string(),
            }
        });
        let hosts: Vec<_> =
            self.members().iter().flat_map(|address| hosts_of(address)).chain(own).collect();
        let console_authority = is_login.then(|| authority.constrained_to(&hosts)).transpose();
        Ok(v1::CreateTokenResponse {
            expires_unix_millis: token.expires_millis,
            token: authority.sign_token(token),
            console_address: console.unwrap_or_default(),
            console_authority: console_authority
                .map_err(|error| ErrorReason::IncorrectState.error(error.to_string()))?
                .unwrap_or_default(),
        })
    }

    async fn backup(&self, context: &CallContext) -> Result<Bytes, ApiError> {
        let has_keys = self.credentials.authority().is_some();
        let authority = has_keys.then(|| self.authority(&context.principal)).transpose()?;
        if has_keys {
            self.catch_up(context, &Default::default()).await?;
        }
        let (authorities, authority_key) =
            authority.map(|one| (one.certificates.clone(), one.key.clone())).unwrap_or_default();
        let (mut backup, policy): (ZoneBackup, _) =
            (self.gateway.own().member().backup().await?, self.credentials.policy().to_string());
        (backup.authorities, backup.authority_key, backup.policy) =
            (authorities, authority_key, policy);
        let file = tokio::task::spawn_blocking(move || backup.to_file().into()).await;
        file.map_err(|error| ErrorReason::ShuttingDown.error(error.to_string()))
    }
}

#[tonic::async_trait]
impl v1::access_service_server::AccessService for AccessDesk {
    async fn issue_certificate(
        &self,
        request: Request<v1::IssueCertificateRequest>,
    ) -> Result<Response<v1::IssueCertificateResponse>, Status> {
        let from = request.remote_addr();
        self.gateway
            .answer_here(request, async |context, request| self.issue(context, from, request).await)
            .await
    }

    async fn renew_certificate(
        &self,
        request: Request<v1::RenewCertificateRequest>,
    ) -> Result<Response<v1::RenewCertificateResponse>, Status> {
        let renew = async |CallContext { principal, .. }: &CallContext, _| match (
            self.authority(principal)?,
            principal,
        ) {
            (authority, Principal::Certified(terms)) if terms.renews => {
                // It is recorded once its holder shows it: the holder may refuse it, or never get it.
                let certificate = authority
                    .sign(terms)
                    .map_err(|error| ErrorReason::IncorrectState.error(error.to_string()))?;
                Ok(v1::RenewCertificateResponse { certificate })
            }
            _ => Err(denied(principal, "this certificate cannot be renewed: ask for a new one")),
        };
        self.gateway.answer_here(request, renew).await
    }

    async fn create_token(
        &self,
        request: Request<v1::CreateTokenRequest>,
    ) -> Result<Response<v1::CreateTokenResponse>, Status> {
        self.gateway
            .answer_here(request, async |context, request| self.token(context, request).await)
            .await
    }

    async fn rotate_authority(
        &self,
        request: Request<v1::RotateAuthorityRequest>,
    ) -> Result<Response<v1::RotateAuthorityResponse>, Status> {
        self.gateway
            .answer_here(request, async |context, request| self.rotate(context, request).await)
            .await
    }

    async fn list_audit(
        &self,
        request: Request<v1::ListAuditRequest>,
    ) -> Result<Response<v1::ListAuditResponse>, Status> {
        self.gateway
            .answer_here(request, async |_, request| {
                self.gateway.pipeline().audit.list(request).await
            })
            .await
    }

    type BackUpStream = BoxStream<'static, Result<v1::BackUpResponse, Status>>;

    async fn back_up(
        &self,
        request: Request<v1::BackUpRequest>,
    ) -> Result<Response<Self::BackUpStream>, Status> {
        let stream = async |context: &CallContext, _| {
            let file = self.backup(context).await?;
            let total = file.len();
            let part = move |at: usize| {
                Ok(v1::BackUpResponse {
                    data: file.slice(at..total.min(at + BACKUP_PART_BYTES)),
                    total: total as u64,
                })
            };
            Ok(futures::stream::iter((0..total).step_by(BACKUP_PART_BYTES).map(part)).boxed())
        };
        self.gateway.answer_here(request, stream).await
    }
}

//! `AccessService`: certificates, tokens, the audit log and backups. Each member answers for itself.

use crate::errors::api_error;
use crate::member::ZoneBackup;
use crate::pipeline::{CallContext, denied};
use crate::region::Gateway;
use ashlar_proto::reason::{ApiError, ErrorReason};
use ashlar_proto::v1;
use ashlar_tls::{
    CERTIFICATE_LIFE, CertificateAuthority, CertificateTerms, Credentials, JoinToken, KeyRequest,
    Permission, Principal, Role, Subject,
};
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;
use tonic::{Request, Response, Status};

const DAY_MILLIS: u64 = 24 * 3_600_000;
const CERTIFICATE_MILLIS: RangeInclusive<u64> = 10_000..=3_653 * DAY_MILLIS;
const TOKEN_MILLIS: RangeInclusive<u64> = 1..=30 * DAY_MILLIS;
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

/// Serves `AccessService`.
#[derive(Debug)]
pub(crate) struct AccessDesk {
    gateway: Gateway,
    credentials: Credentials,
    console: Option<SocketAddr>,
}

impl AccessDesk {
    pub(crate) const fn new(
        gateway: Gateway,
        credentials: Credentials,
        console: Option<SocketAddr>,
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

    fn issue(
        &self,
        caller: &Principal,
        from: Option<SocketAddr>,
        request: v1::IssueCertificateRequest,
    ) -> Result<v1::IssueCertificateResponse, ApiError> {
        let (authority, policy) = (self.authority(caller)?, self.credentials.policy());
        let token =
            (!request.token.is_empty()).then(|| authority.check_token(&request.token, &policy));
        let token = token.transpose().map_err(|why| ErrorReason::Unauthenticated.error(why))?;
        if token.is_none() {
            caller.may(Permission::Administer).map_err(|why| denied(caller, why))?;
        }
        let mut terms = requested(&request)?;
        match token {
            Some(token) if !token.covers(&terms.subject) => {
                return Err(ErrorReason::PermissionDenied.error(format!(
                    "the token is for {}, not for {}",
                    token.scope, terms.subject
                )));
            }
            // Or a client could pass for a member with programs that check only the host.
            Some(token) if !token.scope.is_empty() => {
                terms.hosts =
                    from.map(|from| from.ip().to_canonical().to_string()).into_iter().collect()
            }
            Some(_) => {}
            None => {
                terms.life = life(
                    request.life_millis,
                    CERTIFICATE_MILLIS,
                    CERTIFICATE_LIFE,
                    "10 s to 10 years",
                )?
            }
        }
        // A revocation may be newer than this member's clock.
        let revoked = policy
            .revoked
            .iter()
            .filter(|(name, _)| terms.subject.name().starts_with(*name))
            .map(|(_, at)| at + 1)
            .max();
        terms.since_millis = terms.since_millis.max(revoked.unwrap_or(0));
        let revoked = policy
            .revoked
            .iter()
            .map(|(name, at)| v1::Revocation { name: name.clone(), at_unix_millis: *at })
            .collect();
        Ok(v1::IssueCertificateResponse {
            certificate: authority
                .sign(&terms)
                .map_err(|error| api_error::invalid("csr", error.to_string()))?,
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

    fn token(
        &self,
        caller: &Principal,
        request: v1::CreateTokenRequest,
    ) -> Result<v1::CreateTokenResponse, ApiError> {
        let (authority, scope) = (self.authority(caller)?, request.scope);
        caller
            .may(if scope == JoinToken::CONSOLE {
                Permission::View
            } else {
                Permission::Administer
            })
            .map_err(|why| denied(caller, why))?;
        let is_for_clients = scope.starts_with("client/")
            && scope.ends_with('/')
            && format!("{scope}x").parse::<Subject>().is_ok();
        if !scope.is_empty() && scope != JoinToken::CONSOLE && !is_for_clients {
            return Err(api_error::invalid(
                "scope",
                "empty, `client/`, `client/PROJECT/` or `console`; a PROJECT has up to 64 of a-z A-Z 0-9 _ -",
            ));
        }
        // A login outlasts the revocation of who has asked for it.
        let (allowed, words) = if scope == JoinToken::CONSOLE {
            (1..=DAY_MILLIS, "at most a day")
        } else {
            (TOKEN_MILLIS, "at most 30 days")
        };
        let members = if scope == JoinToken::CONSOLE { Vec::new() } else { self.members() };
        let token = authority.sign_token(
            scope,
            members,
            life(request.life_millis, allowed, TOKEN_LIFE, words)?,
        );
        let expires_unix_millis = JoinToken::read(&token).map_or(0, |token| token.expires_millis);
        Ok(v1::CreateTokenResponse {
            token,
            expires_unix_millis,
            console_address: self.console.map(|at| at.to_string()).unwrap_or_default(),
        })
    }

    async fn backup(&self, caller: &Principal) -> Result<Bytes, ApiError> {
        let has_keys = self.credentials.authority().is_some();
        let authority = has_keys.then(|| self.authority(caller)).transpose()?;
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
            .answer_here(request, async |context, request| {
                self.issue(&context.principal, from, request)
            })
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
            .answer_here(request, async |context, request| self.token(&context.principal, request))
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
            let file = self.backup(&context.principal).await?;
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

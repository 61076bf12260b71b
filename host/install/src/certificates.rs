//! The certificates of an installed host: one for its member, one for each node, and one for its commands and clients.

use std::path::Path;
use std::time::Duration;

use ashlar_admin::connect::ZoneClient;
use ashlar_admin::{Failure, FailureKind};
use ashlar_proto::connector::transport_with;
use ashlar_proto::v1;
use ashlar_tls::{
    AuthorityList, CertificateAuthority, CertificateTerms, Credentials, JoinToken, Role, Subject,
    TlsFile, TlsFolder, TrustPolicy,
};

use super::files::{self, HostService, at};
use super::{refusal, trust};

/// The life of the certificate that a join uses for its own calls.
const BORROWED_MILLIS: u64 = 6 * 3_600_000;

pub(super) fn folder(role: Role) -> TlsFolder {
    let name = match role {
        Role::Member => "member",
        Role::Node => "node",
        Role::Viewer | Role::Client | Role::Operator | Role::Admin => "client",
    };
    TlsFolder(Path::new("/etc/ashlar/tls").join(name))
}

/// The certificate of this host's commands.
pub(super) fn of_commands() -> Option<CertificateTerms> {
    Credentials::open(folder(Role::Client).0, false).own().ok().flatten()
}

pub(super) fn has_authority() -> bool {
    folder(Role::Member).0.join(TlsFile::AuthorityKey.name()).exists()
}

/// The subject of this host that begins with `scope`.
fn of_host(scope: &str) -> Result<Subject, Failure> {
    let name: String = ashlar_host_base::identity::client_name()
        .chars()
        .map(|one| if one.is_ascii_alphanumeric() || one == '.' { one } else { '-' })
        .collect();
    format!("{scope}{name}").parse().map_err(|why| refusal(FailureKind::Usage, why))
}

/// Shows that this is the host that has used a token for one use. It is kept until the next boot, so that a join can be
/// repeated.
fn token_secret() -> Result<String, Failure> {
    let file = Path::new("/run/ashlar-join");
    let new = || {
        let secret = ashlar_admin::connect::client_token();
        let fill = |draft: &mut std::fs::File| std::io::Write::write_all(draft, secret.as_bytes());
        ashlar_env::file::replace_through(&file.with_extension("new"), file, 0o600, fill)
            .map(|()| secret)
    };
    ashlar_env::text::read(file).or_else(|_| new()).map_err(at(file))
}

enum CertificateSigner {
    /// The zone has no TLS.
    Nobody,
    /// The authority on this host.
    Own(Box<CertificateAuthority>, TrustPolicy),
    /// The members, and the token if one was given.
    Members(ZoneClient, String),
}

/// Gets this host its certificates, and its command the right to call.
pub(super) struct Enrolment {
    signer: CertificateSigner,
    /// How the names begin that it may ask for.
    scope: String,
    credentials: Credentials,
    within: Duration,
    /// Holds the admin's certificate of this command, which the host does not keep.
    scratch: Option<tempfile::TempDir>,
}

impl Enrolment {
    /// With the certificate that this host has, if any. `member` signs further ones.
    pub(super) fn as_before(member: &str, within: Duration) -> Result<Self, Failure> {
        let credentials = Credentials::open(folder(Role::Client).0, false);
        let mut enrolment = Self {
            signer: CertificateSigner::Nobody,
            scope: String::new(),
            credentials,
            within,
            scratch: None,
        };
        if !enrolment.credentials.is_plain() {
            enrolment.signer =
                CertificateSigner::Members(enrolment.control(member)?, String::new());
        }
        Ok(enrolment)
    }

    /// With this host's authority, which is created if there is none.
    pub(super) fn founding(policy: TrustPolicy, within: Duration) -> Result<Self, Failure> {
        let home = folder(Role::Member);
        files::give_to(HostService::Member, &home.0)?;
        let authority = CertificateAuthority::found(&home).map_err(at(&home.0))?;
        let (signer, credentials) = (
            CertificateSigner::Own(Box::new(authority), policy),
            Credentials::open(folder(Role::Admin).0, true),
        );
        Ok(Self { signer, scope: String::new(), credentials, within, scratch: None })
    }

    /// With a token. Returns the members that it names too.
    pub(super) fn by_token(text: &str, within: Duration) -> Result<(Self, String), Failure> {
        let token = JoinToken::read(text).filter(|token| token.scope != JoinToken::CONSOLE);
        let token = token.ok_or_else(|| {
            refusal(FailureKind::Usage, "the token is incomplete, or is for the console")
        })?;
        let members = token.members.join(",");
        let pinned = ZoneClient::from_addresses(&members, within)?
            .over(transport_with(Credentials::pinned(&token)));
        let scratch = tempfile::tempdir().map_err(at("a temporary folder"))?;
        let (borrowed, name) = (
            TlsFolder(scratch.path().into()),
            of_host(if token.scope.is_empty() { "admin/" } else { &token.scope })?,
        );
        // So that `issue` refuses a token of another installation before anything is changed.
        if let Ok(Some(known)) = folder(Role::Client).read(TlsFile::Authorities) {
            borrowed.write(TlsFile::Authorities, &known).map_err(at(&borrowed.0))?;
        }
        let request = v1::IssueCertificateRequest {
            name: name.to_string(),
            token: text.to_owned(),
            token_secret: token_secret()?,
            life_millis: BORROWED_MILLIS,
            no_renewal: true,
            ..Default::default()
        };
        trust::issue(&pinned, &borrowed, request).map_err(|failure| {
            match failure.kind() == FailureKind::Conflict && failure.reason().is_none() {
                true => refusal(
                    FailureKind::Conflict,
                    format!("{} belongs to another installation", folder(Role::Client)),
                ),
                false => failure,
            }
        })?;
        let (signer, credentials) = (
            CertificateSigner::Members(pinned, text.to_owned()),
            Credentials::open(borrowed.0, true),
        );
        Ok((
            Self { signer, scope: token.scope, credentials, within, scratch: Some(scratch) },
            members,
        ))
    }

    pub(super) const fn has_tls(&self) -> bool {
        !matches!(self.signer, CertificateSigner::Nobody)
    }

    pub(super) fn is_for_clients(&self) -> bool {
        !self.scope.is_empty()
    }

    pub(super) fn control(&self, members: &str) -> Result<ZoneClient, Failure> {
        Ok(ZoneClient::from_addresses(members, self.within)?
            .over(transport_with(self.credentials.clone())))
    }

    /// The certificate of commands and clients. That of a member's host is an admin's: its root has the authority's key.
    pub(super) fn provide_for_host(&self, has_member: bool, address: &str) -> Result<(), Failure> {
        let scope = if self.is_for_clients() {
            &self.scope
        } else if has_member {
            "admin/"
        } else {
            "client/"
        };
        self.provide(HostService::Renewal, self.unshared(of_host(scope)?, address), address)
    }

    /// Revokes the former certificate of this host's commands, if a join has replaced it by one of another name. Nothing
    /// would renew it, so `cert rotate` would wait for it for ever.
    pub(super) fn revoke_if_replaced(
        &self,
        former: &CertificateTerms,
        members: &[String],
    ) -> Result<(), Failure> {
        let is_admin = self.scratch.is_some() && !self.is_for_clients();
        let name = former.subject.name();
        if !is_admin || of_commands().is_none_or(|new| new.subject == former.subject) {
            return Ok(());
        }
        let control = self.control(&members.join(","))?;
        let trust = control.ask("list certificates", &v1::GetTrustRequest::default())?;
        let is_lasting = |one: &&v1::CertificateHolder| {
            one.name == name
                && !matches!(
                    one.state(),
                    v1::CertificateState::Revoked | v1::CertificateState::Temporary
                )
        };
        let held = Vec::from_iter(trust.issued.iter().filter(is_lasting));
        let is_borrowed =
            self.credentials.own().ok().flatten().is_some_and(|own| own.subject == former.subject);
        if is_borrowed || held.is_empty() || held.iter().any(|one| one.hosts != former.hosts) {
            return Ok(());
        }
        let request = v1::SetTrustRequest { revoke: name.to_owned(), ..Default::default() };
        if let Err(failure) = trust::set_trust(&control, &format!("revoke {name}"), &request) {
            let why = failure.outermost_cause();
            ashlar_admin::internal::warn(&format!(
                "run `ashlar cert revoke {name}` for this host's former certificate: {why}"
            ));
        }
        Ok(())
    }

    /// Adds this host's address to a name that another host has, because a revocation would cut off both.
    fn unshared(&self, subject: Subject, address: &str) -> Subject {
        let CertificateSigner::Members(control, _) = &self.signer else { return subject };
        let here = super::addresses::host_of(address).to_owned();
        let own_key = of_commands().map(|own| v1::CertificateHolder::of(&own).key_id);
        let is_of_other = |one: &v1::CertificateHolder| {
            one.name == subject.name()
                && !one.hosts.contains(&here)
                && Some(&one.key_id) != own_key.as_ref()
                && !matches!(
                    one.state(),
                    v1::CertificateState::Revoked
                        | v1::CertificateState::Temporary
                        | v1::CertificateState::Superseded
                )
        };
        // The hosts of a project may not list certificates.
        let may_list = self.scratch.is_some() && subject.project().is_none();
        let list = || {
            self.control(&control.endpoints().join(","))?
                .ask("list certificates", &v1::GetTrustRequest::default())
        };
        let trust = may_list.then(list).and_then(Result::ok).unwrap_or_default();
        let longer = || format!("{subject}-{}", here.replace(':', "-")).parse().ok();
        trust
            .issued
            .iter()
            .chain(&trust.holders)
            .any(is_of_other)
            .then(longer)
            .flatten()
            .unwrap_or(subject)
    }

    /// Judges a certificate by the authorities and revocations that came with the one which this command has borrowed.
    fn is_good(&self, own: &CertificateTerms, folder: &TlsFolder, hosts: &[String]) -> bool {
        let authorities = |folder: &TlsFolder| folder.read(TlsFile::Authorities).ok().flatten();
        let current =
            self.scratch.as_ref().and_then(|it| authorities(&TlsFolder(it.path().into())));
        let Some(current) = current.filter(|it| Some(it) == authorities(folder).as_ref()) else {
            return false;
        };
        let policy = self.credentials.policy();
        own.renews
            && !own.is_due()
            && hosts.iter().all(|host| own.hosts.contains(host))
            && !AuthorityList::read(&current).has_replaced(&own.authority)
            && !policy.revokes(own.subject.name(), own.since_millis)
            && Credentials::open(folder.0.clone(), false).policy() == policy
            && (own.subject.role() != Role::Member || has_authority())
    }

    /// Makes sure of a certificate for the process at this address. A token replaces the present one, unless that is
    /// as good as a new one.
    pub(super) fn provide(
        &self,
        service: HostService,
        subject: Subject,
        address: &str,
    ) -> Result<(), Failure> {
        let (folder, hosts) = (service.tls_folder(), ashlar_controlplane::hosts_of(address));
        let is_server = matches!(subject.role(), Role::Member | Role::Node);
        let present = Credentials::open(folder.0.clone(), false).own().ok().flatten();
        let is_good = present
            .as_ref()
            .is_some_and(|own| own.subject == subject && self.is_good(own, &folder, &hosts));
        let is_missing = present.is_none_or(|own| is_server && own.subject != subject);
        if is_server && self.has_tls() {
            files::give_to(service, &folder.0)?;
        }
        match &self.signer {
            CertificateSigner::Own(authority, policy) if is_missing => authority
                .equip(&folder, CertificateTerms::new(subject, hosts), policy)
                .map_err(at(&folder.0)),
            CertificateSigner::Members(control, token)
                if is_missing || !(token.is_empty() || is_good) =>
            {
                let (name, token) = (subject.to_string(), token.clone());
                trust::issue(
                    control,
                    &folder,
                    v1::IssueCertificateRequest {
                        name,
                        hosts,
                        token,
                        token_secret: token_secret()?,
                        ..Default::default()
                    },
                )
            }
            _ => Ok(()),
        }
    }
}

//! `ashlar cert`: issues, lists, revokes and renews certificates.

use std::io;
use std::path::PathBuf;

use ashlar_proto::connector::credentials;
use ashlar_proto::keeper::CertificateKeeper;
use ashlar_proto::v1;
use ashlar_tls::{CertificateAuthority, KeyRequest, Subject, TlsFile, TlsFolder, TrustPolicy};
use serde::Serialize;

use crate::connect::{self, ZoneClient, client_token};
use crate::failure::{Failure, FailureKind};
use crate::global::GlobalArgs;
use crate::render::{Renderer, Show, columns, date};
use crate::unreachable_zones::{self, MissingZone};
use crate::{completion, duration, watch};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum CertCommand {
    /// Write a new key and its certificate into a folder, for --tls-dir.
    Issue {
        /// viewer/NAME, client/NAME, client/PROJECT/NAME, operator/NAME, admin/NAME, node/ZONE/NUMBER or
        /// member/ZONE/NUMBER.
        name: Subject,
        /// Created if it does not exist.
        folder: PathBuf,
        /// A name or address at which other programs reach its holder, such as NBD clients. Repeatable.
        #[arg(long = "host", value_name = "HOST")]
        hosts: Vec<String>,
        /// How long it is valid.
        #[arg(long = "for", value_name = "TIME", default_value = "90d", value_parser = duration::parse_span)]
        life: u64,
        /// Its holder cannot renew it.
        #[arg(long)]
        no_renewal: bool,
        /// Replace the certificate in the folder. Running processes take up the new one.
        #[arg(long)]
        replace: bool,
    },
    /// List the certificates that long-running processes have used within a day, and the revocations.
    #[command(alias = "ls")]
    List {
        /// List only this zone.
        #[arg(long, add = completion::zones())]
        zone: Option<String>,
    },
    /// End all certificates of a name in all zones, and their connections. The name can get a new one.
    Revoke {
        /// A certificate's name; the beginning of names, such as client/PROJECT/; or `tokens`, for all tokens and logins.
        name: String,
    },
    /// Renew this command's own certificate. Nodes, members and attach daemons renew theirs by themselves.
    Renew {
        /// Only if a third of its life has passed.
        #[arg(long)]
        if_due: bool,
    },
}

#[derive(Debug, Serialize)]
struct CertificateView {
    name: String,
    folder: String,
    expires_unix_millis: u64,
}

impl Show for CertificateView {
    fn table(&self) -> String {
        format!(
            "the certificate of {} in {} is valid until {}",
            self.name,
            self.folder,
            date(self.expires_unix_millis)
        )
    }
}

pub(crate) fn run(
    command: CertCommand,
    global: &GlobalArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    let control = connect::find(global)?;
    let held = match command {
        CertCommand::List { zone } => return output.show(&list(&control, zone)?),
        CertCommand::Revoke { name } => {
            let is_known = |list: CertificateList| {
                list.certificates.iter().any(|row| row.name.starts_with(&name))
            };
            if name != "tokens" && !list(&control, None).is_ok_and(is_known) {
                crate::failure::warn(&format!(
                    "`ashlar cert list` has no {name}: check the name. It is revoked all the same"
                ));
            }
            let request = v1::SetTrustRequest { revoke: name.clone(), ..Default::default() };
            let zones = set_trust(&control, &format!("revoke {name}"), &request)?;
            return output.show(&RevokedView { name, zones });
        }
        CertCommand::Issue { name, folder, hosts, life, no_renewal, replace } => {
            let folder = TlsFolder(folder);
            if !replace
                && [TlsFile::Key, TlsFile::Authorities]
                    .iter()
                    .any(|file| folder.0.join(file.name()).exists())
            {
                let failure = Failure::new(FailureKind::Conflict, format!("issue {name}"));
                return Err(failure
                    .because(format!("{folder} has a key or an authority"))
                    .try_next("add --replace"));
            }
            let (name, life_millis) = (name.to_string(), life);
            issue(
                &control,
                &folder,
                v1::IssueCertificateRequest {
                    name,
                    hosts,
                    life_millis,
                    no_renewal,
                    ..Default::default()
                },
            )?;
            ashlar_tls::Credentials::open(folder.0, true)
        }
        CertCommand::Renew { if_due } => {
            let mut keeper =
                CertificateKeeper::new(credentials().clone(), control.endpoints().to_vec());
            let renewed = connect::runtime()?.block_on(keeper.renew(!if_due));
            renewed.map_err(|error| {
                Failure::new(FailureKind::Error, "renew the certificate").because(error)
            })?;
            credentials().clone()
        }
    };
    let failed = || Failure::new(FailureKind::Usage, "read the certificate");
    let own = held
        .own()
        .map_err(|error| failed().because(error))?
        .ok_or_else(|| failed().because("this command has none"))?;
    let folder = held.folder().map(ToString::to_string).unwrap_or_default();
    output.show(&CertificateView {
        name: own.subject.to_string(),
        folder,
        expires_unix_millis: own.expires_millis,
    })
}

/// Gives a folder a new key and its certificate. The key never leaves this host.
pub(crate) fn issue(
    control: &ZoneClient,
    folder: &TlsFolder,
    request: v1::IssueCertificateRequest,
) -> Result<(), Failure> {
    let what = format!("get a certificate for {}", request.name);
    let failed = |error: io::Error| Failure::new(FailureKind::Error, &what).because(error);
    let key = KeyRequest::generate().map_err(failed)?;
    let answer =
        control.ask(&what, &v1::IssueCertificateRequest { csr: key.csr.clone(), ..request })?;
    if folder.read(TlsFile::Authorities).map_err(failed)?.is_some_and(|known| {
        !answer.authorities.contains(&known) && !known.contains(&answer.authorities)
    }) {
        return Err(Failure::new(FailureKind::Conflict, &what)
            .because(format!("{folder} belongs to another installation")));
    }
    if !answer.authority_key.is_empty() {
        let authority =
            CertificateAuthority::from_pem(answer.authorities.clone(), answer.authority_key);
        authority.and_then(|authority| authority.save(folder)).map_err(failed)?;
    }
    let policy = answer.trust.unwrap_or_default().applied_to(TrustPolicy::default());
    folder.install(&answer.authorities, &policy, &key, &answer.certificate).map_err(failed)
}

/// Makes the change in every zone that answers, and fails if one does not. Returns the zones.
pub(crate) fn set_trust(
    control: &ZoneClient,
    what: &str,
    request: &v1::SetTrustRequest,
) -> Result<Vec<String>, Failure> {
    let zones = watch::zones(control, None)?;
    let set = |zone: &String| {
        let request = v1::SetTrustRequest {
            zone: zone.clone(),
            client_token: client_token(),
            ..request.clone()
        };
        control.ask(&format!("{what} in zone {zone}"), &request).err()
    };
    zones.iter().filter_map(set).reduce(|first, other| first.because(other)).map_or(Ok(zones), Err)
}

#[derive(Debug, Serialize)]
struct RevokedView {
    name: String,
    zones: Vec<String>,
}

impl Show for RevokedView {
    fn table(&self) -> String {
        format!(
            "revoked {} in zone {}; members and nodes follow within seconds",
            self.name,
            self.zones.join(", ")
        )
    }
}

#[derive(Debug, Serialize)]
struct CertificateRow {
    zone: String,
    name: String,
    expires_unix_millis: Option<u64>,
    heard_millis_ago: Option<u64>,
    revoked_unix_millis: Option<u64>,
}

#[derive(Debug, Default, Serialize)]
struct CertificateList {
    certificates: Vec<CertificateRow>,
    unreachable_zones: Vec<MissingZone>,
}

impl Show for CertificateList {
    fn table(&self) -> String {
        let rows = self.certificates.iter().map(|one| {
            let cells = [
                one.expires_unix_millis.map(date),
                one.heard_millis_ago.map(duration::age),
                one.revoked_unix_millis.map(date),
            ];
            let [expires, heard, revoked] = cells.map(|cell| cell.unwrap_or_else(|| "-".into()));
            [one.zone.clone(), one.name.clone(), expires, heard, revoked]
        });
        unreachable_zones::below(
            columns(["ZONE", "NAME", "EXPIRES", "LAST HEARD", "REVOKED"], rows),
            &self.unreachable_zones,
        )
    }
}

fn list(control: &ZoneClient, named: Option<String>) -> Result<CertificateList, Failure> {
    let (zones, mut list) = (watch::zones(control, named)?, CertificateList::default());
    for zone in &zones {
        let answer =
            match control.ask("list certificates", &v1::GetTrustRequest { zone: zone.clone() }) {
                Err(failure) if zones.len() > 1 => {
                    list.unreachable_zones.push(MissingZone::new(zone, &failure));
                    continue;
                }
                answer => answer?,
            };
        let row =
            |name, (expires_unix_millis, heard_millis_ago), revoked_unix_millis| CertificateRow {
                zone: zone.clone(),
                name,
                expires_unix_millis,
                heard_millis_ago,
                revoked_unix_millis,
            };
        let holders = answer.holders.into_iter().map(|one| {
            row(one.name, (Some(one.expires_unix_millis), Some(one.heard_millis_ago)), None)
        });
        let revoked = answer
            .trust
            .unwrap_or_default()
            .revoked
            .into_iter()
            .map(|one| row(one.name, (None, None), Some(one.at_unix_millis)));
        list.certificates.extend(holders.chain(revoked));
    }
    Ok(list)
}

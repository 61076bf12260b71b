//! `ashlar cert`: issues, lists, revokes and renews certificates, and replaces their authority.

use std::collections::BTreeMap;
use std::path::PathBuf;

use ashlar_admin::{Failure, FailureKind};
use ashlar_cli_base::connect::{self, ZoneClient};
use ashlar_cli_base::global::GlobalArgs;
use ashlar_cli_base::render::{Renderer, Show, columns, date};
use ashlar_cli_base::{completion, duration};
use ashlar_install::trust::issue;
use ashlar_proto::connector::credentials;
use ashlar_proto::keeper::CertificateKeeper;
use ashlar_proto::v1;
use ashlar_tls::{Subject, TlsFile, TlsFolder};
use serde::Serialize;

use crate::output::failure::{inform, warn};
use crate::output::unreachable_zones::{self, MissingZone};
use crate::output::watch;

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
    /// List all certificates and revocations.
    #[command(alias = "ls")]
    List {
        /// List only this zone.
        #[arg(long, add = completion::zones())]
        zone: Option<String>,
    },
    /// End all certificates of a name in all zones, with their connections, tokens and logins. The name can get a new one.
    Revoke {
        /// A certificate's name; the beginning of names, such as client/PROJECT/; or `tokens`, for all tokens and logins.
        name: String,
    },
    /// Renew this command's own certificate, and fetch whom to trust. Nodes, members and attach daemons renew theirs by themselves.
    Renew {
        /// Only if a third of its life has passed.
        #[arg(long)]
        if_due: bool,
    },
    /// Replace the authority of all zones, without unmounting. Repeat it after an interruption.
    ///
    /// It waits twice for every certificate: hosts follow by themselves, and other folders with `cert renew`.
    Rotate {
        /// Do not wait for silent clients, operators and viewers. They then need new certificates, and the command names them.
        #[arg(long)]
        force: bool,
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
        CertCommand::Rotate { force } => return output.show(&rotate(&control, force)?),
        CertCommand::Revoke { name } => return output.show(&revoke(&control, name)?),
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
            let runtime = connect::runtime()?;
            let renewed = runtime.block_on(keeper.renew(!if_due));
            renewed.map_err(|error| {
                Failure::new(FailureKind::Error, "renew the certificate").because(error).try_next("if it has expired, is revoked or has missed a new authority: `ashlar cert issue --replace` by an admin, or `ashlar cluster join TOKEN`")
            })?;
            // A renewal needs no leader.
            if let Err(error) = runtime.block_on(keeper.refresh()) {
                warn(&format!("cannot take up whom the zone trusts: {error}"));
            }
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

#[derive(Debug, Serialize)]
struct NewAuthorityView {
    zones: Vec<String>,
    /// The names of the certificates that `--force` has not waited for.
    locked_out: Vec<String>,
}

impl Show for NewAuthorityView {
    fn table(&self) -> String {
        let locked_out = match self.locked_out.join(", ") {
            names if names.is_empty() => names,
            names => format!(
                "\nlocked out: {names}\na host among them needs `ashlar cluster join TOKEN`, and any other folder `ashlar cert issue NAME FOLDER --replace`"
            ),
        };
        format!(
            "zone {} has a new authority; earlier tokens and logins have ended{locked_out}\nnext: `ashlar controlplane backup` of each zone, because older backups lack its key, and one more `ashlar --tls-dir FOLDER cert renew` for folders that no host renews, which trust the old one until then",
            self.zones.join(", ")
        )
    }
}

fn rotate(control: &ZoneClient, force: bool) -> Result<NewAuthorityView, Failure> {
    const NAMED_MAX: usize = 8;
    let (admin, mut said) = (control.admin(), String::new());
    let mut locked_out = Vec::new();
    let progress = |now: &v1::RotateAuthorityResponse| {
        locked_out.clone_from(&now.locked_out);
        let mut names: Vec<_> = now.waits_for.iter().take(NAMED_MAX).cloned().collect();
        names.extend(
            (now.waits_for.len() > NAMED_MAX)
                .then(|| format!("{} more", now.waits_for.len() - NAMED_MAX)),
        );
        let line = format!(
            "step {} of 3 waits for {}. Hosts follow by themselves; other folders need `ashlar --tls-dir FOLDER cert renew`",
            now.step % 3 + 1,
            names.join(", ")
        );
        if !names.is_empty() && std::mem::replace(&mut said, line) != said {
            inform(&said);
        }
    };
    let zones = connect::block_on(admin.cells(None))?;
    connect::block_on(admin.rotate_authority(force, progress))?;
    Ok(NewAuthorityView { zones, locked_out })
}

fn revoke(control: &ZoneClient, name: String) -> Result<RevokedView, Failure> {
    let is_known = |list: CertificateList| {
        !list.unreachable_zones.is_empty()
            || list
                .certificates
                .iter()
                .any(|row| row.name == name || (name.ends_with('/') && row.name.starts_with(&name)))
    };
    let is_known = name == "tokens" || list(control, None).map_or(true, is_known);
    let zones = connect::block_on(control.admin().revoke(&name))?;
    if !is_known {
        warn(&format!(
            "`ashlar cert list` has no {name}: check the name; that of a group ends with `/`. It is revoked all the same"
        ));
    }
    Ok(RevokedView { name, zones })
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

#[derive(Debug, Default, Serialize)]
struct CertificateRow {
    zone: String,
    name: String,
    expires_unix_millis: Option<u64>,
    heard_millis_ago: Option<u64>,
    revoked_unix_millis: Option<u64>,
    state: Option<String>,
    issued_by: Option<String>,
    hosts: Vec<String>,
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
                one.state.clone(),
                one.issued_by.clone(),
                one.expires_unix_millis.map(date),
                one.heard_millis_ago.map(duration::age),
                one.revoked_unix_millis.map(date),
            ];
            let [state, by, expires, heard, revoked] =
                cells.map(|cell| cell.unwrap_or_else(|| "-".into()));
            [one.zone.clone(), one.name.clone(), state, by, expires, heard, revoked]
        });
        unreachable_zones::below(
            columns(
                ["ZONE", "NAME", "STATE", "ISSUED BY", "EXPIRES", "LAST HEARD", "REVOKED"],
                rows,
            ),
            &self.unreachable_zones,
        )
    }
}

fn list(control: &ZoneClient, named: Option<String>) -> Result<CertificateList, Failure> {
    let (zones, mut list) = (watch::zones(control, named)?, CertificateList::default());
    for zone in &zones {
        let answer = match control.ask(
            "list certificates",
            &v1::GetTrustRequest { zone: zone.clone(), ..Default::default() },
        ) {
            Err(failure) if zones.len() > 1 => {
                list.unreachable_zones.push(MissingZone::new(zone, &failure));
                continue;
            }
            answer => answer?,
        };
        let mut rows = BTreeMap::new();
        for (one, is_heard) in answer
            .issued
            .iter()
            .map(|one| (one, false))
            .chain(answer.holders.iter().map(|one| (one, true)))
        {
            let state = match one.state() {
                v1::CertificateState::Unspecified => None,
                _ if one.expires_unix_millis < connect::unix_millis() => Some("expired".to_owned()),
                state => Some(format!("{state:?}").to_lowercase()),
            };
            let row = rows.entry((&one.name, &one.key_id)).or_insert_with(|| CertificateRow {
                zone: zone.clone(),
                name: one.name.clone(),
                state,
                issued_by: Some(one.issued_by.clone()).filter(|by| !by.is_empty()),
                hosts: one.hosts.clone(),
                ..Default::default()
            });
            row.expires_unix_millis = row.expires_unix_millis.max(Some(one.expires_unix_millis));
            row.heard_millis_ago = is_heard.then_some(one.heard_millis_ago);
        }
        let revoked =
            answer.trust.unwrap_or_default().revoked.into_iter().map(|one| CertificateRow {
                zone: zone.clone(),
                name: one.name,
                revoked_unix_millis: Some(one.at_unix_millis),
                ..Default::default()
            });
        list.certificates.extend(rows.into_values().chain(revoked));
    }
    Ok(list)
}

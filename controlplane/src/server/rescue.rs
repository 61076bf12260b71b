//! `ashlar controlplane rescue`: opens the surviving member's data directory, checks that no other member is running,
//! and makes this member the zone's only one (`controlplane/member/src/rescue.rs`). A restore does the same with a
//! backup.

use crate::config::{CheckedConfig, MemberSettings};
use crate::member::{self, RescueError, RescueRequest, RescueResult, ZoneBackup};
use crate::server::{ServerError, open_disks};
use anyhow::{Context, ensure};
use ashlar_env::crash::{self, CrashNote};
use ashlar_env::listener;
use ashlar_proto::connector::transport;
use ashlar_tls::{
    AuthorityList, CertificateAuthority, CertificateTerms, Credentials, Subject, TlsFolder,
    TrustPolicy,
};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, io};
use tokio::time::{sleep, timeout};

/// How long a member that was named as lost has to answer, if it runs after all.
const ANSWERS_WITHIN: Duration = Duration::from_secs(1);
/// How long its address may accept connections after it was killed.
const ENDS_WITHIN: Duration = Duration::from_secs(2);
const POLL_EVERY: Duration = Duration::from_millis(50);

/// Makes a member its zone's only one. With `dry_run`, nothing changes.
///
/// # Errors
/// The member is running, a lost member answers, or another [`RescueError`].
pub fn rescue(
    config: &MemberSettings,
    request: &RescueRequest,
    dry_run: bool,
) -> Result<RescueResult, ServerError> {
    let checked = config.checked()?;
    crate::server::folder::check(&checked)?;
    rescue_checked(&checked, request, None, dry_run)
}

/// Makes a member without data its zone's only one, with the state and the keys in a backup. With `dry_run`, nothing
/// changes.
///
/// # Errors
/// As [`rescue`], or the backup is not of this member's zone.
#[doc(hidden)]
pub fn restore(
    (config, tls): (&MemberSettings, &TlsFolder),
    file: &[u8],
    request: &RescueRequest,
    dry_run: bool,
) -> anyhow::Result<RescueResult> {
    let (backup, mut checked) =
        (ZoneBackup::from_file(file).map_err(anyhow::Error::msg)?, config.checked()?);
    let (folder, id) = (checked.data_dir.clone(), config.member);
    ensure!(backup.zone == config.zone, "the backup is of zone {}", backup.zone);
    let address = backup
        .members
        .get(&id)
        .with_context(|| format!("`member` must be one of {:?}", backup.members.keys()))?;
    ensure!(
        !folder.join("log").exists(),
        "{} has a member's data: rescue that, or move it away",
        folder.display()
    );
    crate::server::folder::check(&checked)?;
    let hosts = crate::services::access::hosts_of(address);
    let ZoneBackup { authorities, authority_key, policy, position, .. } = backup.clone();
    // A member that starts must never find the state without its rescue, so `log` gets its name last.
    let draft = folder.join("restoring");
    fs::remove_dir_all(&draft).ok();
    (checked.data_dir, checked.member.addresses) = (draft.clone(), backup.members.clone());
    backup.unpack(&checked.member, open_disks(&checked)?)?;
    let request = RescueRequest { rolled_back: true, ..request.clone() };
    let outcome = rescue_checked(&checked, &request, Some(position), dry_run);
    if outcome.is_ok() && !dry_run {
        if !authority_key.is_empty() {
            // What the member has learned since the backup stays.
            let (present, list) =
                (Credentials::open(tls.0.clone(), false), AuthorityList::read(&authorities));
            let mut authority =
                Arc::new(CertificateAuthority::from_pem(authorities, authority_key)?);
            let mut policy: TrustPolicy = policy.parse()?;
            if present.authorities().follows(&list) {
                authority = present
                    .authority()
                    .filter(|_| present.authorities().step >= list.step)
                    .unwrap_or(authority);
                policy.revoke(present.policy().revoked.clone());
                policy.allows_plain &= present.allows_plain();
            }
            authority.save(tls)?;
            authority.equip(
                tls,
                CertificateTerms::new(Subject::member(&config.zone, id), hosts),
                &policy,
            )?;
        }
        crate::server::join::skip(&folder)?;
        for part in ["snapshots", "meta", "log"] {
            fs::remove_dir_all(folder.join(part)).ok();
            fs::rename(draft.join(part), folder.join(part))?;
            fs::File::open(&folder)?.sync_all()?;
        }
    }
    fs::remove_dir_all(&draft)?;
    Ok(outcome?)
}

fn rescue_checked(
    checked: &CheckedConfig,
    request: &RescueRequest,
    backed_up: Option<u64>,
    dry_run: bool,
) -> Result<RescueResult, ServerError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(ServerError::Thread)?;
    let listen = checked.listen;
    let bound = runtime.block_on(listener::listen(listen));
    if bound.is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse) {
        return Err(RescueError::Runs(checked.member.raft.id).into());
    }
    let disks = open_disks(checked)?;
    crash::note_in(&checked.data_dir, &ashlar_proto::v1::Build::current().word());
    let crashes = CrashNote::parse_all(&crash::notes_in(&checked.data_dir));
    let planned =
        member::rescue_as_of(&checked.member, disks.clone(), (request, None, &crashes), true)?;
    if let Some((member, address)) = runtime.block_on(answering(&planned.removed)) {
        return Err(RescueError::Lives(member, address).into());
    }
    if dry_run {
        return Ok(planned);
    }
    Ok(member::rescue_as_of(&checked.member, disks, (request, backed_up, &crashes), false)?)
}

/// A lost member whose address keeps accepting connections. A killed process's address accepts them only until the
/// kernel has cleaned it up.
async fn answering(members: &BTreeMap<u64, String>) -> Option<(u64, String)> {
    let deadline = Instant::now() + ENDS_WITHIN;
    for (member, address) in members {
        while let Ok(Ok(_)) = timeout(ANSWERS_WITHIN, transport().knock(address)).await {
            if Instant::now() >= deadline {
                return Some((*member, address.clone()));
            }
            sleep(POLL_EVERY).await;
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_member_that_has_just_been_killed_does_not_run() {
        let any = "127.0.0.1:0".parse().unwrap();
        let running = listener::listen(any).await.unwrap();
        let members = BTreeMap::from([(2, running.local_addr().unwrap().to_string())]);
        assert!(answering(&members).await.is_some());
        let killed = listener::listen(any).await.unwrap();
        let members = BTreeMap::from([(2, killed.local_addr().unwrap().to_string())]);
        let ends = async {
            // It still accepts one connection.
            killed.accept().await.unwrap();
            drop(killed);
        };
        assert_eq!(tokio::join!(answering(&members), ends).0, None);
    }
}

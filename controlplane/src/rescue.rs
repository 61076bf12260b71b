//! `ashlar controlplane rescue`: opens the surviving member's data directory, checks that no other member is running,
//! and makes this member the zone's only one (`member/rescue.rs`).

use crate::config::MemberSettings;
use crate::member::{self, RescueError, RescueRequest, RescueResult};
use crate::server::{ServerError, open_disks};
use ashlar_env::listener;
use ashlar_proto::connector::transport;
use std::collections::BTreeMap;
use std::io;
use std::time::{Duration, Instant};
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
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(ServerError::Thread)?;
    let checked = config.checked()?;
    crate::folder::check(&checked)?;
    let listen = checked.listen;
    let bound = runtime.block_on(listener::listen(listen));
    if bound.is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse) {
        return Err(RescueError::Runs(checked.member.raft.id).into());
    }
    let disks = open_disks(&checked)?;
    let planned = member::rescue(&checked.member, disks.clone(), request, true)?;
    if let Some((member, address)) = runtime.block_on(answering(&planned.removed)) {
        return Err(RescueError::Lives(member, address).into());
    }
    if dry_run {
        return Ok(planned);
    }
    Ok(member::rescue(&checked.member, disks, request, false)?)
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

//! Guards changes that members of an earlier release cannot apply.
//!
//! Such a member exits when it finds the command in its log, and again on every restart. So every other member is first
//! probed for support of the call. Version numbers cannot decide this: they may be equal.

use super::{LEADER_POLL, LocalCalls};
use crate::hop::Hop;
use crate::methods::{Reply, Request, send};
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_proto::v1;
use futures::future::join_all;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

/// Timeout for probing a member, as a share of the caller's remaining time; the rest is for the removal itself. A slow
/// disk alone can stall a member for a second or two. All members are probed concurrently.
fn member_probe_timeout(left: Duration) -> Duration {
    left / 2
}

impl LocalCalls {
    /// Executes a request on the local member, if all other members support the resulting command.
    pub(super) async fn execute(
        &self,
        request: &Request,
        until: Instant,
    ) -> Result<Reply, ApiError> {
        let left = || until.saturating_duration_since(Instant::now());
        if let Request::RemoveNode(removal) = request {
            let dry_run = v1::RemoveNodeRequest { dry_run: true, ..removal.clone() };
            let checked = self.member.call(Request::RemoveNode(dry_run), left()).await?;
            // Otherwise it was already executed under the same client token.
            if matches!(&checked, Reply::RemoveNode(reply) if reply.dry_run) {
                self.check_all_support_removal(until).await?;
            } else {
                return Ok(checked);
            }
        }
        self.member.call(request.clone(), left()).await
    }

    async fn check_all_support_removal(&self, until: Instant) -> Result<(), ApiError> {
        let leader = self.member.leadership().borrow().leader;
        let mut others = self.member.members().addresses.clone();
        others.retain(|id, _| Some(*id) != leader);
        let asked = others.into_iter().map(|(member, address)| async move {
            (member, self.probe_removal_support(&address, until).await)
        });
        let answers = join_all(asked).await;
        let obstacles: Vec<String> =
            answers.iter().filter_map(|(member, answer)| obstacle(*member, answer)).collect();
        if obstacles.is_empty() {
            return Ok(());
        }
        let text = format!(
            "every member must support node removal, or it exits when a node is removed: {}",
            obstacles.join("; ")
        );
        Err(ApiError::new(Reason::UnsupportedVersion, text))
    }

    /// Probes a member by asking it to remove an impossible node, which it rejects if it supports the call. A
    /// restarting member accepts no connections yet, so the probe is retried until its timeout.
    async fn probe_removal_support(&self, address: &str, until: Instant) -> Result<(), Status> {
        let silence = || Status::deadline_exceeded("no answer in time");
        let channel = self.channel_to(address).ok_or_else(silence)?;
        let began = Instant::now();
        let until = began + member_probe_timeout(until.saturating_duration_since(began));
        loop {
            let left = until.saturating_duration_since(Instant::now());
            let nobody = v1::RemoveNodeRequest { node: 0, dry_run: true, ..Default::default() };
            let asked = send(channel.clone(), Request::RemoveNode(nobody), left, Hop::Leader);
            let answer = timeout(left, asked).await.unwrap_or_else(|_| Err(silence())).map(drop);
            let is_silent = answer.as_ref().is_err_and(is_probe_unanswered);
            if !is_silent || Instant::now() + LEADER_POLL >= until {
                return answer;
            }
            sleep(LEADER_POLL).await;
        }
    }
}

/// Whether the probe got no answer. A member without support for the call does answer.
fn is_probe_unanswered(status: &Status) -> bool {
    status.code() != Code::Unimplemented && ApiError::from_status(status).is_none()
}

/// Why this probe result blocks the removal of a node, and the remedy.
fn obstacle(member: u64, answer: &Result<(), Status>) -> Option<String> {
    match answer {
        Err(status) if status.code() == Code::Unimplemented => {
            Some(format!("member {member} does not support it: upgrade it first"))
        }
        Err(status) if is_probe_unanswered(status) => Some(format!(
            "member {member} does not answer: start it, or remove it (`ashlar controlplane remove \
             {member}`)"
        )),
        Ok(()) | Err(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::errors::api_error;
    use crate::machine::tests::lone_member;
    use ashlar_proto::connector::TcpConnector;
    use std::sync::Arc;

    #[test]
    fn a_member_that_stands_still_for_a_moment_is_waited_for() {
        // The time left to a command that calls the first of three members.
        assert!(member_probe_timeout(Duration::from_millis(4_850)) > Duration::from_secs(2));
    }

    #[tokio::test]
    async fn a_member_that_takes_no_connections_may_be_starting_and_is_asked_again() {
        let calls = LocalCalls::new(lone_member(), Arc::new(TcpConnector));
        let asked = Instant::now();
        let answer =
            calls.probe_removal_support("127.0.0.1:1", asked + Duration::from_secs(1)).await;
        assert!(is_probe_unanswered(&answer.unwrap_err()));
        assert!(asked.elapsed() >= Duration::from_millis(300), "{:?}", asked.elapsed());
    }

    #[test]
    fn only_a_member_that_refuses_the_node_knows_the_call() {
        let said = |status: Status| obstacle(2, &Err(status)).unwrap_or_default();
        assert_eq!(said(api_error::invalid("node", "no node has number 0").into()), "");
        assert_eq!(said(api_error::no_quorum().into()), "", "a follower refuses all calls");
        assert!(
            said(Status::unimplemented("")).contains("member 2 does not support it: upgrade it")
        );
        for silent in [Status::unavailable("refused"), Status::deadline_exceeded("late")] {
            assert!(said(silent).contains("member 2 does not answer"));
        }
    }
}

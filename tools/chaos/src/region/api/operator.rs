//! An operator's calls: the members of a zone, and the limit on rebuilding replicas.

use std::time::Instant;

use ashlar_client::volume::client_token;
use ashlar_proto::client::CallError;
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_proto::rpc::Rpc;
use ashlar_proto::v1;
use tokio::time::sleep;
use tonic::Status;

use super::{ASK_INTERVAL, CALL_WITHIN, ZoneApi, explain};

impl ZoneApi {
    /// The members, as the leader sees them.
    pub(crate) async fn list_members(&mut self) -> anyhow::Result<Vec<v1::Member>> {
        let request = v1::ListMembersRequest { zone: self.zone.clone(), ..Default::default() };
        let answer = self.call(CALL_WITHIN, &request);
        Ok(answer.await.map_err(explain)?.members)
    }

    /// Adds a member that will listen at this address.
    pub(crate) async fn add_member(
        &mut self,
        address: String,
    ) -> anyhow::Result<v1::AddMemberResponse> {
        let (client_token, zone) = (client_token(), self.zone.clone());
        let request = v1::AddMemberRequest { address, client_token, zone, dry_run: false };
        self.change_members(&request).await
    }

    /// Removes a member.
    pub(crate) async fn remove_member(&mut self, member: u64) -> anyhow::Result<()> {
        let (client_token, zone) = (client_token(), self.zone.clone());
        let request = v1::RemoveMemberRequest { member, client_token, zone, ..Default::default() };
        let answer = self.change_members(&request);
        answer.await.map(drop)
    }

    /// Repeats a call while another change is pending, or too many members are away.
    async fn change_members<R: Rpc>(&mut self, request: &R) -> anyhow::Result<R::Reply> {
        let deadline = Instant::now() + CALL_WITHIN;
        let is_for_now = |status: &Status| {
            let reason = ApiError::from_status(status).map(|error| error.reason);
            matches!(reason, Some(Reason::MemberChangePending | Reason::QuorumAtRisk))
        };
        loop {
            match self.call(CALL_WITHIN, request).await {
                Err(CallError::Refused(why)) if is_for_now(&why) && Instant::now() < deadline => {
                    sleep(ASK_INTERVAL).await;
                }
                answer => return answer.map_err(explain),
            }
        }
    }

    /// The limit that an operator has set; empty if there is none.
    pub(crate) async fn remirror_limit(&mut self) -> anyhow::Result<v1::RemirrorLimit> {
        let budget = self.status(CALL_WITHIN).await?.remirror_budget;
        Ok(budget.and_then(|budget| budget.limit).unwrap_or_default())
    }

    /// Replaces that limit.
    pub(crate) async fn set_remirror_limit(
        &mut self,
        limit: v1::RemirrorLimit,
    ) -> anyhow::Result<()> {
        let (limit, client_token, zone) = (Some(limit), client_token(), self.zone.clone());
        let request = v1::LimitRemirrorsRequest { limit, client_token, zone, ..Default::default() };
        let answer = self.call(CALL_WITHIN, &request);
        answer.await.map(drop).map_err(explain)
    }
}

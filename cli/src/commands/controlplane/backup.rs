//! `ashlar controlplane backup`. `rescue.rs` restores.

use std::path::Path;
use std::time::Duration;

use ashlar_admin::Failure;
use ashlar_cli_base::connect::{self, ZoneClient};
use ashlar_proto::rpc::Rpc;
use ashlar_proto::v1;
use tonic::{Response, Status};

use crate::commands::support::WrittenView;

const WHAT: &str = "back up the control plane";
/// The largest state has some hundred MiB.
const BACKUP_WITHIN: Duration = Duration::from_secs(120);

pub(super) fn run(control: &ZoneClient, zone: String, file: &Path) -> Result<WrittenView, Failure> {
    WrittenView::write(file, || {
        let members =
            control.ask(WHAT, &v1::ListMembersRequest { zone, ..Default::default() })?.members;
        let leader = ZoneClient::of(
            members
                .into_iter()
                .filter(|member| member.leader)
                .map(|member| member.address)
                .collect(),
        );
        let fetch = |channel| async {
            let (mut parts, mut content, mut total) =
                (v1::BackUpRequest {}.send(channel).await?.into_inner(), Vec::new(), None);
            while let Some(part) = parts.message().await? {
                content.extend_from_slice(&part.data);
                total = Some(part.total);
            }
            if total == Some(content.len() as u64) {
                Ok(Response::new(content))
            } else {
                Err(Status::unavailable("the backup is incomplete"))
            }
        };
        connect::block_on(leader.try_call(
            WHAT,
            BACKUP_WITHIN.max(control.within()),
            Duration::ZERO,
            fetch,
        ))
    })
}

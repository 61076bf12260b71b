//! `snapshot create --no-wait`: ends within `--timeout`, because a file system may be frozen meanwhile.

use std::cell::RefCell;

use ashlar_admin::{Failure, FailureKind};
use ashlar_cli_base::connect::{ZoneClient, client_token};
use ashlar_cli_base::render::Renderer;
use ashlar_proto::v1;
use tokio::time::timeout;

use super::calls::SnapshotCalls;

/// Returns once the moment is fixed. Otherwise cancels the operation, which would cut after the thaw.
pub(super) async fn cut(
    zone: &ZoneClient,
    what: &str,
    request: v1::CreateSnapshotRequest,
    output: &Renderer,
) -> Result<v1::SnapshotProgress, Failure> {
    let (calls, last) =
        (SnapshotCalls::Zone(zone.clone()), RefCell::new(v1::SnapshotProgress::default()));
    let is_cut = |now: &v1::SnapshotProgress| {
        last.replace(now.clone());
        now.phase == "upload"
    };
    let to_cancel = zone.within() / 5;
    if let Ok(ended) =
        timeout(zone.within() - to_cancel, calls.follow(what, request, output.format(), is_cut))
            .await
    {
        return ended;
    }
    let v1::SnapshotProgress { operation, phase, .. } = last.take();
    let late = Failure::new(FailureKind::Timeout, what);
    if operation.is_empty() {
        return Err(late
            .because("no member has answered within --timeout")
            .try_next("ashlar health"));
    }
    let cancel =
        v1::CancelOperationRequest { operation, client_token: client_token(), dry_run: false };
    let late = late.because(format!("there was no cut within --timeout (it waited for: {phase})"));
    Err(match timeout(to_cancel, zone.call(what, to_cancel, &cancel)).await {
        Ok(Ok(_)) => late.try_next(
            "it is cancelled; `ashlar operation list` shows what the workers are busy with",
        ),
        _ => late.try_next(format!(
            "ashlar operation cancel {}, or it cuts at a later moment",
            cancel.operation
        )),
    })
}

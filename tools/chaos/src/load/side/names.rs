//! Forced attaches and deletes by name in another zone, as a failover script makes them.
//!
//! A bare name needs every zone's answer. If it is refused, the error must give the option that helps, and it must help.

use std::time::Duration;

use anyhow::{Context, ensure};
use ashlar_bench::control::{NamedCaller, ZoneTarget};
use ashlar_client::volume::client_token;
use ashlar_proto::rpc::Rpc;
use ashlar_proto::v1;
use tokio::time::sleep;

use super::SideLoadProgress;
use crate::region::api::ZoneApi;
use crate::scenario::Observed;

const PACE: Duration = Duration::from_millis(300);

/// Calls until stopped; returns the number of volumes.
pub(super) async fn run(
    target: ZoneTarget,
    prefix: String,
    progress: SideLoadProgress,
) -> anyhow::Result<u64> {
    let (caller, zone) = (NamedCaller::new(&target, &prefix, 0)?, target.zone);
    let (mut api, mut rounds) = (ZoneApi::new(&zone, target.endpoints)?, 0);
    let attach = |volume| v1::AttachVolumeRequest {
        volume,
        client_name: prefix.clone(),
        force: true,
        client_token: client_token(),
        ..Default::default()
    };
    while !progress.is_ending() {
        let name = format!("{prefix}{rounds}");
        let created = caller.retrying(caller.create_request(name.clone())).await?;
        api.await_volume(&created.volume.unwrap_or_default().id).await?;
        progress.answered();
        by_name(&caller, (&zone, &name), attach, &progress).await.context("attach by force")?;
        by_name(&caller, (&zone, &name), NamedCaller::delete_request, &progress)
            .await
            .context("delete")?;
        rounds += 1;
        sleep(PACE).await;
    }
    Ok(rounds)
}

async fn by_name<R: Rpc>(
    caller: &NamedCaller,
    (zone, name): (&str, &str),
    request: impl Fn(String) -> R,
    progress: &SideLoadProgress,
) -> anyhow::Result<()> {
    if let Err(refusal) = caller.once(request(name.to_owned())).await {
        let text = refusal.message();
        ensure!(text.contains(&format!("--zone {zone}")), "the error gives no command: {text}");
        caller.once(request(format!("{zone}/{name}"))).await.context("with its zone")?;
        progress.count(Observed::CallsWithZone, 1);
    }
    progress.answered();
    Ok(())
}

//! What a caller that takes no part in a flood gets. Measured calls are never retried.

use std::time::{Duration, Instant};

use ashlar_client::volume::client_token;
use ashlar_proto::client::root_cause;
use ashlar_proto::v1;
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::caller::NamedCaller;

/// Pause between two probes.
const PACE: Duration = Duration::from_millis(200);
/// A zone has recovered when this many probes in a row are quick.
const QUICK_IN_A_ROW: usize = 3;
/// A quick probe takes at most twice as long as in a quiet zone, plus this.
const NOISE: Duration = Duration::from_millis(100);

/// The outcomes of a repeated call.
#[derive(Clone, Debug, Default)]
pub struct ProbeResults {
    /// Latencies of those that succeeded.
    pub took: Vec<Duration>,
    /// Errors of the others.
    pub errors: Vec<String>,
}

impl ProbeResults {
    /// Times a call, and returns its reply.
    pub async fn time<T>(&mut self, call: impl Future<Output = Result<T, Status>>) -> Option<T> {
        let began = Instant::now();
        let outcome = call.await;
        match &outcome {
            Ok(_) => self.took.push(began.elapsed()),
            Err(status) => self.errors.push(root_cause(status)),
        }
        outcome.ok()
    }

    /// A percentile of the latencies, if any call succeeded.
    #[must_use]
    pub fn percentile(&self, percent: usize) -> Option<Duration> {
        let mut took = self.took.clone();
        took.sort_unstable();
        took.get((took.len() * percent).div_ceil(100).saturating_sub(1)).copied()
    }
}

/// Attaches and detaches a volume while `goes_on` holds, and at least once.
pub async fn probe_attaches(
    caller: &NamedCaller,
    volume: &str,
    results: &mut ProbeResults,
    goes_on: impl Fn() -> bool,
) {
    loop {
        let attach = v1::AttachVolumeRequest {
            volume: volume.to_owned(),
            client_name: "probe".to_owned(),
            client_token: client_token(),
            // An earlier call that failed may have left it attached.
            force: !results.errors.is_empty(),
            ..Default::default()
        };
        if let Some(attached) = results.time(caller.once(attach)).await {
            let (volume, generation) =
                (volume.to_owned(), attached.map.unwrap_or_default().generation);
            let detach = v1::DetachVolumeRequest {
                volume,
                generation,
                client_token: client_token(),
                ..Default::default()
            };
            results.errors.extend(
                caller
                    .once(detach)
                    .await
                    .err()
                    .map(|status| format!("detach: {}", root_cause(&status))),
            );
        }
        if !goes_on() {
            return;
        }
        sleep(PACE).await;
    }
}

/// The time to list a page, and to create and delete a volume whose name has this prefix.
///
/// # Errors
/// That of the first call that fails.
pub async fn response_time(caller: &NamedCaller, prefix: &str) -> Result<Duration, Status> {
    let began = Instant::now();
    caller.list_page().await?;
    let created =
        caller.once(caller.create_request(format!("{prefix}{:x}", rand::random::<u64>()))).await?;
    caller.once(NamedCaller::delete_request(created.volume.unwrap_or_default().id)).await?;
    Ok(began.elapsed())
}

/// The time until the [`response_time`] is near that of the `quiet` zone again; `None` if it is not `within` this time.
pub async fn recovery_time(
    caller: &NamedCaller,
    prefix: &str,
    quiet: Duration,
    within: Duration,
) -> Option<Duration> {
    let (began, mut quick) = (Instant::now(), Vec::new());
    while quick.len() < QUICK_IN_A_ROW && (!quick.is_empty() || began.elapsed() < within) {
        let asked = began.elapsed();
        match timeout(within, response_time(caller, prefix)).await {
            Ok(Ok(took)) if took <= quiet * 2 + NOISE => quick.push(asked),
            _slow => {
                quick.clear();
                sleep(PACE).await;
            }
        }
    }
    quick.first().copied()
}

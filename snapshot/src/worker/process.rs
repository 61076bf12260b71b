//! The worker's process: serves its member on a socket, and runs the steps that it claims from the zone.

use super::{ControlCalls, SnapshotWorker};
use crate::operations::failure_text;
use crate::progress::WorkProgress;
use crate::repository::counting;
use crate::service::WorkerService;
use crate::{SnapshotError, WorkerSettings};
use ashlar_client::control::ControlPlane;
use ashlar_proto::caller::REQUEST_ID_HEADER;
use ashlar_proto::v1::report_operation_request::Report;
use ashlar_proto::v1::{self, snapshot_service_server::SnapshotServiceServer};
use futures::stream::{FuturesUnordered, StreamExt, TryStreamExt};
use std::error::Error;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::net::UnixListener;
use tokio::time::{Instant, sleep};
use tokio_stream::wrappers::UnixListenerStream;

/// Interval between claims while there is no work.
const CLAIM_EVERY: Duration = Duration::from_millis(500);
/// Intervals between reports: after a change of phase, which a frozen application may wait for, and otherwise.
const REPORT_EVERY: [Duration; 2] = [Duration::from_millis(20), Duration::from_millis(500)];
/// Steps that move data, and how many of each a worker runs at a time. Others are not limited here.
const STEPS_AT_ONCE: [(&str, usize); 6] =
    [("upload", 4), ("copy", 1), ("verify", 1), ("fill", 16), ("revert", 4), ("flatten", 2)];

/// Runs the worker of a member, which listens at `address` and keeps its state in `folder`. Returns only on failure.
///
/// # Errors
/// The socket or the address cannot be used.
pub async fn run(
    settings: tokio::sync::watch::Receiver<WorkerSettings>,
    (name, address): (String, String),
    folder: &Path,
    listener: std::os::unix::net::UnixListener,
) -> Result<(), Box<dyn Error>> {
    let control = ControlCalls::new(ControlPlane::new(&[address])?);
    // Once the member answers, it has checked that the folder is its own.
    let zone = loop {
        match control.call(&v1::ListZonesRequest {}).await {
            Ok(region) => {
                control.set_zones(&region.clone().with_cells().zones);
                break region.zone;
            }
            Err(error) => tracing::debug!(%error, "waiting for the member"),
        }
        sleep(CLAIM_EVERY).await;
    };
    let remembered = Some(folder.join("repository"));
    let worker = Arc::new(SnapshotWorker {
        control: Some(control.clone()),
        zone,
        remembered,
        status: Mutex::new(v1::WorkerStatus { name, ..Default::default() }),
        ..SnapshotWorker::new(settings)
    });
    let service = SnapshotServiceServer::new(WorkerService(Arc::clone(&worker)));
    listener.set_nonblocking(true)?;
    // Anybody can connect to an abstract socket, but calls must pass the member's checks.
    let parent = Some(nix::unistd::getppid().as_raw());
    let incoming =
        UnixListenerStream::new(UnixListener::from_std(listener)?).try_filter(move |peer| {
            std::future::ready(peer.peer_cred().is_ok_and(|peer| peer.pid() == parent))
        });
    let span = |call: &tonic::codegen::http::Request<()>| {
        let id = call.headers().get(REQUEST_ID_HEADER).and_then(|id| id.to_str().ok());
        tracing::info_span!("call", path = call.uri().path(), id)
    };
    let server =
        tonic::transport::Server::builder().trace_fn(span).serve_with_incoming(service, incoming);
    tokio::select! {
        served = server => served?,
        () = claim(&worker, &control) => {}
        () = worker.chores(&control), if worker.has_repository() => {}
    }
    Ok(())
}

async fn claim(worker: &Arc<SnapshotWorker>, control: &ControlCalls) {
    let (mut running, mut steps) = (FuturesUnordered::new(), Vec::<String>::new());
    loop {
        let is_full = |&(step, most): &(&str, usize)| {
            steps.iter().filter(|name| *name == step).count() >= most
        };
        let request = v1::ClaimOperationRequest {
            except_steps: STEPS_AT_ONCE
                .into_iter()
                .filter(is_full)
                .map(|(step, _)| step.to_owned())
                .collect(),
            takes_steps_without_repository: true,
            ..worker.claim_request()
        };
        if let Ok(v1::ClaimOperationResponse { operation: Some(operation), attempt, .. }) =
            worker.claim(control, &request).await
        {
            steps.push(operation.step.clone());
            let (worker, control) = (Arc::clone(worker), control.clone());
            running.push(ashlar_env::task::spawn_named("step", async move {
                crate::repository::patiently(attempt_step(&worker, &control, &operation, attempt))
                    .await;
                operation.step
            }));
            continue;
        }
        tokio::select! {
            Some(Ok(step)) = running.next() => {
                steps.iter().position(|name| *name == step).map(|at| steps.swap_remove(at));
            }
            () = worker.has_work.notified() => {}
            () = sleep(CLAIM_EVERY) => {}
        }
    }
}

/// Runs a step until it ends or its claim does. Without a control plane it goes on.
async fn attempt_step(
    worker: &SnapshotWorker,
    control: &ControlCalls,
    operation: &v1::Operation,
    attempt: u32,
) {
    let report = |report| {
        send(
            control,
            v1::ReportOperationRequest {
                operation: operation.id.clone(),
                attempt,
                report: Some(report),
            },
        )
    };
    let (progress, transferred) = (WorkProgress::default(), Arc::<AtomicU64>::default());
    let keep_claim = async {
        let (mut phase, mut sent) = (String::new(), Instant::now());
        loop {
            sleep(REPORT_EVERY[0]).await;
            let transferred_bytes = transferred.load(Ordering::Relaxed);
            let now = v1::OperationProgress { transferred_bytes, ..progress.get() };
            if now.phase != phase || sent.elapsed() >= REPORT_EVERY[1] {
                (phase, sent) = (now.phase.clone(), Instant::now());
                if report(Report::Progress(now)).await {
                    return;
                }
            }
        }
    };
    let outcome: Result<String, SnapshotError> = tokio::select! {
        outcome = counting(Arc::clone(&transferred), worker.step(operation, &progress)) => outcome,
        () = keep_claim => return,
    };
    let end = match outcome {
        Ok(output) => Report::Done(v1::StepDone { result: output.clone(), output: output.into() }),
        Err(error) => {
            tracing::warn!(operation = operation.id, step = operation.step, "{error}");
            worker.note(&error);
            let permanent = error.is_permanent() && !operation.compensating;
            Report::Failed(v1::StepFailed { error: failure_text(&error), permanent })
        }
    };
    while !report(end.clone()).await {
        sleep(CLAIM_EVERY).await;
    }
}

/// Returns whether the claim has ended.
async fn send(control: &ControlCalls, report: v1::ReportOperationRequest) -> bool {
    match control.call(&report).await {
        Ok(answer) => answer.stop,
        Err(error) => error.is_permanent(),
    }
}

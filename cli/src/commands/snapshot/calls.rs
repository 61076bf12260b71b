//! Makes the calls of `SnapshotService`: to a member, or on a repository within this process.

use std::sync::Arc;
use std::time::{Duration, Instant};

use ashlar_admin::connect::from_status;
use ashlar_admin::{Failure, FailureKind, internal};
use ashlar_cli_base::connect::{self, ZoneClient};
use ashlar_cli_base::global::GlobalArgs;
use ashlar_cli_base::render::Format;
use ashlar_client::snapshot_name::SnapshotUse;
use ashlar_proto::reason::ErrorReason;
use ashlar_proto::v1;
use ashlar_snapshot::{LongCall, SnapshotWorker, UnaryCall};
use ashlar_types::backoff::{Backoff, BackoffPolicy};
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use indicatif::ProgressBar;
use tonic::Status;

use crate::commands::transfer;
use crate::output::failure;

/// The shortest and the longest time for which a read in the middle of long work is repeated.
const PATIENCE: [Duration; 2] = [Duration::from_secs(60), Duration::from_secs(600)];
const BETWEEN_TRIES: BackoffPolicy =
    BackoffPolicy { first: Duration::from_millis(200), max: Duration::from_secs(10) };

#[derive(Debug)]
pub(crate) enum SnapshotCalls {
    Zone(ZoneClient),
    Direct(Arc<SnapshotWorker>),
}

impl SnapshotCalls {
    pub(crate) fn new(repository: Option<&str>, global: &GlobalArgs) -> Result<Self, Failure> {
        match repository {
            Some(repository) => Ok(Self::Direct(SnapshotWorker::direct(repository))),
            None => connect::find(global).map(Self::Zone),
        }
    }

    pub(crate) async fn ask<R: UnaryCall>(
        &self,
        what: &str,
        request: R,
    ) -> Result<R::Reply, Failure> {
        match self {
            Self::Zone(zone) => zone.call(what, zone.within(), &request).await,
            Self::Direct(worker) => {
                request.serve(worker).await.map_err(|error| from_status(what, &error.into()))
            }
        }
    }

    /// Repeats a read while the repository or the zone fails, for about as long as the work that would be lost.
    pub(super) async fn ask_patiently<R: UnaryCall>(
        &self,
        what: &str,
        request: R,
        began: Instant,
    ) -> Result<R::Reply, Failure> {
        let patience = began.elapsed().clamp(PATIENCE[0], PATIENCE[1]);
        let (mut waits, mut failed) = (Backoff::new(BETWEEN_TRIES), None);
        loop {
            let failure = match self.ask(what, request.clone()).await {
                Err(failure) if may_pass(&failure) => failure,
                outcome => return outcome,
            };
            if failed.get_or_insert_with(Instant::now).elapsed() > patience {
                return Err(failure);
            }
            if waits.attempts() == 0 {
                failure::warn(&format!("trying again: {}", failure.outermost_cause()));
            }
            tokio::time::sleep(waits.next_wait(connect::jitter())).await;
        }
    }

    pub(super) async fn qualified(&self, snapshot: &str) -> String {
        match self {
            Self::Zone(client) => internal::qualified(client, snapshot).await,
            Self::Direct(_) => snapshot.to_owned(),
        }
    }

    /// The snapshot that a name means for this purpose. Warns of what the name has passed over.
    pub(super) async fn resolve(
        &self,
        what: &str,
        snapshot: &str,
        purpose: SnapshotUse,
    ) -> Result<v1::Snapshot, Failure> {
        if let Self::Zone(zone) = self {
            return zone.admin().resolve_snapshot(what, snapshot, purpose).await;
        }
        let request = v1::GetSnapshotRequest { snapshot: snapshot.to_owned() };
        let found = Box::pin(self.ask(what, request)).await?.snapshot.unwrap_or_default();
        found.warnings.iter().for_each(|warning| failure::warn(warning));
        Ok(found)
    }

    /// Shows the progress of long work, and returns its last message, or the first that `is_enough` accepts.
    pub(super) async fn follow<R: LongCall>(
        &self,
        what: &str,
        request: R,
        format: Format,
        is_enough: impl Fn(&v1::SnapshotProgress) -> bool,
    ) -> Result<v1::SnapshotProgress, Failure> {
        internal::follow(what, || self.start(what, request.clone()), bars(format), is_enough).await
    }

    async fn start<R: LongCall>(
        &self,
        what: &str,
        request: R,
    ) -> Result<BoxStream<'static, Result<v1::SnapshotProgress, Status>>, Failure> {
        Ok(match self {
            Self::Zone(zone) => zone.call(what, zone.within(), &request).await?.boxed(),
            Self::Direct(worker) => {
                let stream = request.serve(worker).await;
                stream.map_err(|error| from_status(what, &error.into()))?.err_into().boxed()
            }
        })
    }
}

impl internal::KeyedSnapshots for SnapshotCalls {
    fn list(
        &self,
        request: v1::ListSnapshotsRequest,
    ) -> BoxFuture<'_, Result<v1::ListSnapshotsResponse, Failure>> {
        Box::pin(self.ask("list snapshots", request))
    }

    fn rewrap(
        &self,
        request: v1::RewrapSnapshotKeyRequest,
    ) -> BoxFuture<'_, Result<v1::GetSnapshotResponse, Failure>> {
        Box::pin(async {
            self.ask(&format!("rewrap the key of {}", request.snapshot), request).await
        })
    }
}

fn may_pass(failure: &Failure) -> bool {
    let reason = failure.exact_reason();
    matches!(reason, Some(ErrorReason::RepositoryFailed | ErrorReason::NoRepository))
        || matches!(failure.kind(), FailureKind::Unavailable | FailureKind::Timeout)
}

pub(super) fn bars(format: Format) -> internal::ProgressSink {
    let mut shown = PhaseBar { format, bar: ProgressBar::hidden(), phase: String::new() };
    Box::new(move |now| shown.show(now))
}

/// One bar for each phase.
struct PhaseBar {
    format: Format,
    bar: ProgressBar,
    phase: String,
}

impl PhaseBar {
    fn show(&mut self, now: &v1::SnapshotProgress) {
        if now.phase != self.phase {
            self.bar.finish_and_clear();
            self.bar = transfer::bar(now.total, now.phase.clone(), self.format);
            self.phase.clone_from(&now.phase);
            // Such a phase has the cause of a wait, which a log should show too.
            if self.bar.is_hidden() && now.phase.contains(": ") {
                failure::warn(&format!("{}: {}", now.operation, now.phase));
            }
        }
        self.bar.set_length(now.total);
        self.bar.set_position(now.done);
    }
}

impl Drop for PhaseBar {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}

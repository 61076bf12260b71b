//! Makes the calls of `SnapshotService`: to a member, or on a repository within this process.

use std::sync::Arc;

use ashlar_host::internal::from_status;
use ashlar_proto::client::is_broken;
use ashlar_proto::reason::{ApiError, ErrorReason};
use ashlar_proto::v1;
use ashlar_snapshot::{LongCall, SnapshotWorker, UnaryCall};
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use indicatif::ProgressBar;
use tonic::Status;

use crate::connect::{self, ZoneClient};
use crate::failure::{self, Failure, FailureKind};
use crate::global::GlobalArgs;
use crate::render::Format;
use crate::transfer;

/// Streams that may break, as when a member restarts, before a command gives up. The work goes on.
const BREAKS_MAX: usize = 5;

#[derive(Debug)]
pub(crate) enum SnapshotCalls {
    Zone(ZoneClient),
    Direct(Arc<SnapshotWorker>),
}

impl SnapshotCalls {
    pub(super) fn new(repository: Option<&str>, global: &GlobalArgs) -> Result<Self, Failure> {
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

    pub(crate) async fn snapshot(
        &self,
        what: &str,
        snapshot: &str,
    ) -> Result<v1::Snapshot, Failure> {
        let request = v1::GetSnapshotRequest { snapshot: snapshot.to_owned() };
        Ok(self.ask(what, request).await?.snapshot.unwrap_or_default())
    }

    /// Shows the progress of long work, and returns its last message, or the first that `is_enough` accepts.
    pub(super) async fn follow<R: LongCall>(
        &self,
        what: &str,
        request: R,
        format: Format,
        is_enough: impl Fn(&v1::SnapshotProgress) -> bool,
    ) -> Result<v1::SnapshotProgress, Failure> {
        let mut shown = PhaseBar { format, bar: ProgressBar::hidden(), phase: String::new() };
        for _ in 0..BREAKS_MAX {
            let mut stream = self.start(what, request.clone()).await?;
            loop {
                match stream.try_next().await {
                    Ok(Some(now)) if now.phase == "done" || is_enough(&now) => return Ok(now),
                    Ok(Some(now)) => shown.show(&now),
                    Err(status) if !has_broken(&status) => return Err(from_status(what, &status)),
                    // The same token finds the same operation, through any member.
                    Ok(None) | Err(_) => break,
                }
            }
        }
        Err(Failure::new(FailureKind::Unavailable, what)
            .because("members keep ending the call")
            .try_next("ashlar operation list"))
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

fn has_broken(status: &Status) -> bool {
    let reason = ApiError::from_status(status).map(|error| error.exact_reason());
    is_broken(status) || reason.is_none_or(|reason| reason == Some(ErrorReason::ShuttingDown))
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

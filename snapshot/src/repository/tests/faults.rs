//! A store in memory whose requests take random times, and fail as a test says.

use crate::repository::lock;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt, stream};
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::*;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::sleep;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Fault {
    /// The caller never goes on.
    Crash,
    Refuse,
    /// It takes effect, and the client's retry finds that.
    LoseReply,
    /// It takes effect a minute later.
    Pause,
}

#[derive(Debug)]
pub(super) struct FaultyStore {
    pub(super) inner: InMemory,
    pub(super) crashed: Notify,
    plan: Mutex<Plan>,
    this: Weak<Self>,
}

#[derive(Debug)]
struct Plan {
    rng: SmallRng,
    /// Requests until the fault.
    next: Option<(usize, Fault)>,
    /// Share of the requests with a random fault.
    rate: f64,
    ignores_conditions: bool,
}

impl FaultyStore {
    pub(super) fn new(seed: u64) -> Arc<Self> {
        let plan = Plan {
            rng: SmallRng::seed_from_u64(seed),
            next: None,
            rate: 0.0,
            ignores_conditions: false,
        };
        Arc::new_cyclic(|this| Self {
            inner: InMemory::new(),
            crashed: Notify::new(),
            plan: Mutex::new(plan),
            this: this.clone(),
        })
    }

    pub(super) fn fail_at(&self, request: usize, fault: Fault) {
        lock(&self.plan).next = Some((request, fault));
    }

    pub(super) fn fail_at_random(&self, rate: f64) {
        lock(&self.plan).rate = rate;
    }

    pub(super) fn ignore_conditions(&self) {
        lock(&self.plan).ignores_conditions = true;
    }

    /// Ends all faults. Returns whether the planned one has happened.
    pub(super) fn heal(&self) -> bool {
        let mut plan = lock(&self.plan);
        plan.rate = 0.0;
        plan.next.take().is_none()
    }

    async fn pass<T>(
        &self,
        request: impl Future<Output = Result<T>>,
        lost: fn() -> Error,
    ) -> Result<T> {
        let (fault, [before, after]) = {
            let Plan { rng, next, rate, .. } = &mut *lock(&self.plan);
            let planned = next.take_if(|(left, _)| *left == 0).map(|(_, fault)| fault);
            next.iter_mut().for_each(|(left, _)| *left -= 1);
            let random = rng
                .random_bool(*rate)
                .then(|| [Fault::Refuse, Fault::LoseReply, Fault::Pause][rng.random_range(0..3)]);
            (planned.or(random), [(); 2].map(|()| Duration::from_millis(rng.random_range(1..20))))
        };
        sleep(if fault == Some(Fault::Pause) { Duration::from_secs(60) } else { before }).await;
        match fault {
            Some(Fault::Refuse) => return Err(refused()),
            Some(Fault::Crash) => {
                self.crashed.notify_one();
                std::future::pending().await
            }
            _ => {}
        }
        let answer = request.await;
        sleep(after).await;
        if fault == Some(Fault::LoseReply) { Err(lost()) } else { answer }
    }
}

fn refused() -> Error {
    Error::Generic { store: "test", source: "injected".into() }
}

impl std::fmt::Display for FaultyStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("faulty")
    }
}

#[async_trait::async_trait]
impl ObjectStore for FaultyStore {
    async fn put_opts(
        &self,
        path: &Path,
        payload: PutPayload,
        options: PutOptions,
    ) -> Result<PutResult> {
        let exists = || Error::AlreadyExists { path: String::new(), source: "injected".into() };
        let lost = if options.mode == PutMode::Create { exists } else { refused };
        let options =
            if lock(&self.plan).ignores_conditions { PutOptions::default() } else { options };
        self.pass(self.inner.put_opts(path, payload, options), lost).await
    }

    async fn put_multipart_opts(
        &self,
        _: &Path,
        _: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        unreachable!("not used")
    }

    async fn get_opts(&self, path: &Path, options: GetOptions) -> Result<GetResult> {
        self.pass(self.inner.get_opts(path, options), refused).await
    }

    fn delete_stream(
        &self,
        paths: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        let this = self.this.upgrade().unwrap();
        let delete = move |path| {
            let this = Arc::clone(&this);
            async move { this.pass(this.inner.delete(&path), refused).await.map(|()| path) }
        };
        paths.and_then(delete).boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let (this, prefix) = (self.this.upgrade().unwrap(), prefix.cloned());
        let list =
            async move { this.pass(async { Ok(this.inner.list(prefix.as_ref())) }, refused).await };
        stream::once(list).try_flatten().boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.pass(self.inner.list_with_delimiter(prefix), refused).await
    }

    async fn copy_opts(&self, _: &Path, _: &Path, _: CopyOptions) -> Result<()> {
        unreachable!("not used")
    }
}

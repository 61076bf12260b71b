//! Sends HTTP requests to a bucket, and ends one only when none of its bytes has moved for a while.
//!
//! A fixed deadline would throw away uploads that share a slow link. What this process has handed to the kernel cannot
//! be watched any further, so a request may be silent for as long as those bytes could need on a very slow link.

use crate::repository::{RECORD_BYTES_MAX, lock};
use bytes::Bytes;
use futures::{TryStreamExt, stream};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tonic::codegen::Body;

/// How long a request may be silent while nothing is on its way to the bucket.
pub(super) const SILENCE_MIN: Duration = Duration::from_secs(30);
/// The most that it may ever be. An operation's step that stands still for ten minutes loses all its requests.
const SILENCE_MAX: Duration = Duration::from_secs(540);
/// What the buffers of a connection hold at most, with Linux's default limits at both ends.
const BUFFERED_BYTES_MAX: u64 = 10 << 20;
/// The slowest link that is waited for.
const BYTES_PER_SECOND_MIN: u64 = 16 << 10;
const LOOK_EVERY: Duration = Duration::from_secs(1);

tokio::task_local! {
    /// Counts the bytes that the requests of an operation's step send and receive.
    static TRANSFERRED: Arc<AtomicU64>;
}

/// Runs work, and adds to `transferred` what its requests move. Tasks that it spawns are not included.
pub(crate) fn counting<F: Future>(
    transferred: Arc<AtomicU64>,
    work: F,
) -> impl Future<Output = F::Output> {
    TRANSFERRED.scope(transferred, work)
}

/// The connections to one bucket.
#[derive(Clone, Debug)]
pub(super) struct BucketLink {
    client: reqwest::Client,
    /// What the unanswered requests may still have in buffers. They all share the link.
    buffered: Arc<AtomicU64>,
}

/// What one request has moved.
struct RequestTraffic {
    link_buffered: Arc<AtomicU64>,
    transferred: Option<Arc<AtomicU64>>,
    /// When it last moved a byte, and its part of `link_buffered`.
    last: Mutex<(Instant, u64)>,
}

impl RequestTraffic {
    fn begin(link_buffered: &Arc<AtomicU64>) -> Arc<Self> {
        Arc::new(Self {
            link_buffered: Arc::clone(link_buffered),
            transferred: TRANSFERRED.try_with(Arc::clone).ok(),
            last: Mutex::new((Instant::now(), 0)),
        })
    }

    fn on_sent(&self, bytes: u64) {
        self.on_moved(bytes, |buffered| buffered.min(BUFFERED_BYTES_MAX) + bytes);
    }

    /// A server that answers has read the request.
    fn on_received(&self, bytes: u64) {
        self.on_moved(bytes, |_| 0);
    }

    fn on_moved(&self, bytes: u64, buffered: impl FnOnce(u64) -> u64) {
        let mut last = lock(&self.last);
        let (before, after) = (last.1, buffered(last.1));
        self.link_buffered.fetch_add(after, Ordering::Relaxed);
        self.link_buffered.fetch_sub(before, Ordering::Relaxed);
        *last = (Instant::now(), after);
        self.transferred.iter().for_each(|sum| _ = sum.fetch_add(bytes, Ordering::Relaxed));
    }

    /// Returns once the request has been silent for too long, with that time.
    async fn stalled(&self) -> Duration {
        let (mut since, mut allowed) = (lock(&self.last).0, SILENCE_MIN);
        loop {
            let moved = lock(&self.last).0;
            if moved != since {
                (since, allowed) = (moved, SILENCE_MIN);
            }
            // The time that other requests have taken of the link stays granted after they have ended.
            let to_drain = Duration::from_secs(
                self.link_buffered.load(Ordering::Relaxed) / BYTES_PER_SECOND_MIN,
            );
            allowed = allowed.max(SILENCE_MIN + to_drain).min(SILENCE_MAX);
            if since.elapsed() >= allowed {
                return allowed;
            }
            sleep(LOOK_EVERY).await;
        }
    }
}

impl Drop for RequestTraffic {
    fn drop(&mut self) {
        self.on_received(0);
    }
}

impl BucketLink {
    pub(super) fn over(client: reqwest::Client) -> Self {
        Self { client, buffered: Arc::default() }
    }

    /// Reads the whole reply, so that a try includes its content.
    async fn exchange(
        &self,
        request: HttpRequest,
        traffic: &Arc<RequestTraffic>,
    ) -> Result<HttpResponse, HttpError> {
        let (head, mut content) = request.into_parts();
        let mut request =
            self.client.request(head.method, head.uri.to_string()).headers(head.headers);
        request = match content.as_bytes().cloned() {
            // Only what is not an object comes in one piece, such as a list of objects to delete.
            Some(small) => request.body(small),
            None => {
                let traffic = Arc::clone(traffic);
                let frames =
                    stream::poll_fn(move |context| Pin::new(&mut content).poll_frame(context));
                let pieces = frames.map_ok(|frame| frame.into_data().unwrap_or_default());
                request.body(reqwest::Body::wrap_stream(
                    pieces.inspect_ok(move |piece| traffic.on_sent(piece.len() as u64)),
                ))
            }
        };
        let mut reply = request.send().await.map_err(classified)?;
        traffic.on_received(0);
        let mut received = Vec::new();
        // The caller refuses a larger object unread, by the length in its head.
        while reply.content_length().is_none_or(|length| length <= RECORD_BYTES_MAX)
            && let Some(piece) = reply.chunk().await.map_err(classified)?
        {
            traffic.on_received(piece.len() as u64);
            received.extend_from_slice(&piece);
            if received.len() as u64 > RECORD_BYTES_MAX {
                return Err(HttpError::new_boxed(
                    HttpErrorKind::InvalidRequest,
                    "its reply does not end".into(),
                ));
            }
        }
        let mut response = HttpResponse::new(Bytes::from(received).into());
        (*response.status_mut(), *response.headers_mut()) =
            (reply.status(), std::mem::take(reply.headers_mut()));
        Ok(response)
    }
}

/// Sorts an error into the kinds by which `retry.rs` decides.
fn classified(error: reqwest::Error) -> HttpError {
    let kind = if error.is_builder() {
        HttpErrorKind::InvalidRequest
    } else if error.is_timeout() {
        HttpErrorKind::Timeout
    } else if error.is_connect() {
        HttpErrorKind::Connect
    } else {
        HttpErrorKind::Interrupted
    };
    HttpError::new(kind, error.without_url())
}

#[async_trait::async_trait]
impl HttpService for BucketLink {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let traffic = RequestTraffic::begin(&self.buffered);
        tokio::select! {
            reply = self.exchange(request, &traffic) => reply,
            silence = traffic.stalled() => {
                Err(HttpError::new_boxed(HttpErrorKind::Timeout, format!("no answer in {silence:?}").into()))
            }
        }
    }
}

impl HttpConnector for BucketLink {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_request_ends_only_when_no_byte_has_moved_for_as_long_as_the_buffers_could_need() {
        let (link, began) = (Arc::default(), Instant::now());
        assert_eq!(RequestTraffic::begin(&link).stalled().await, SILENCE_MIN);
        let (upload, lookup) = (RequestTraffic::begin(&link), RequestTraffic::begin(&link));
        upload.on_sent(100 * BYTES_PER_SECOND_MIN);
        assert_eq!(
            lookup.stalled().await,
            SILENCE_MIN + Duration::from_secs(100),
            "it waits behind the upload"
        );
        let trickle = async {
            while began.elapsed() < Duration::from_secs(3_600) {
                upload.on_sent(1 << 20);
                sleep(Duration::from_secs(60)).await;
            }
            std::future::pending::<Duration>().await
        };
        let silence = tokio::select! { biased; never = trickle => never, silence = upload.stalled() => silence };
        assert!(silence == SILENCE_MAX && began.elapsed() > Duration::from_secs(3_600));
        drop(upload);
        assert_eq!(link.load(Ordering::Relaxed), 0);
    }
}

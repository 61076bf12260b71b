//! A read-only HTTP server for metrics and the console. It answers one request per connection.
//!
//! Watching a process must not harm it: an address that cannot be used is retried, and connections are bounded. A
//! process with a certificate answers only viewers, and browsers that have logged in.

use crate::Exposition;
use ashlar_env::address::{is_private, resolve};
use ashlar_env::task::{Task, spawn_named};
use ashlar_proto::connector::credentials;
use ashlar_tls::{JoinToken, Permission, Principal};
use hyper::body::Incoming;
use hyper::header::{self, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use std::collections::VecDeque;
use std::convert::Infallible;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// Most open connections. One more closes the oldest, so that idle ones keep nobody out.
const CONNECTIONS_MAX: usize = 128;
/// While all are open, the next is accepted only after this pause. So each has over a second, and a crowd waits in the
/// kernel.
const FULL_PAUSE: Duration = Duration::from_millis(10);
/// Least time between two gatherings of the metrics.
const GATHER_EVERY: Duration = Duration::from_millis(250);
/// Time for a request and its answer.
const EXCHANGE_WITHIN: Duration = Duration::from_secs(15);
/// Most bytes of a request's head.
const HEAD_BYTES_MAX: usize = 16 << 10;
/// Pause after the host has refused the address or a connection.
const RETRY_AFTER: Duration = Duration::from_secs(1);

const LOGIN_COOKIE: &str = "__Host-ashlar=";

/// Parses the key `http_listen`; empty means no listener.
///
/// # Errors
/// The problem and its remedy.
pub fn listen_address(text: &str, insecure: bool) -> Result<Option<SocketAddr>, String> {
    if text.is_empty() {
        return Ok(None);
    }
    match resolve(text) {
        Ok(address) if insecure || is_private(address.ip()) => Ok(Some(address)),
        Ok(address) => Err(format!(
            "{} is neither loopback nor private, which needs TLS or `insecure`",
            address.ip()
        )),
        Err(error) => Err(error.to_string()),
    }
}

/// Parses a zone's setting, in which `:PORT` stands for the process's `own` address.
///
/// # Errors
/// The problem and its remedy.
pub fn of_setting(text: &str, own: IpAddr) -> Result<Option<SocketAddr>, String> {
    match text.strip_prefix(':').and_then(|port| port.parse().ok()) {
        Some(port) => Ok(Some(SocketAddr::new(own, port))),
        None => listen_address(text, !credentials().is_plain())
            .map_err(|_| "without TLS, give `:PORT` for each process's own address".to_owned()),
    }
}

/// The address in the zone's setting if there is one, and otherwise that in the process's file.
#[must_use]
pub fn chosen(
    setting: Option<&String>,
    own: IpAddr,
    in_file: Option<SocketAddr>,
) -> Option<SocketAddr> {
    setting.map_or(Ok(in_file), |text| of_setting(text, own)).unwrap_or_else(|why| {
        tracing::warn!(why, "cannot use the zone's http_listen");
        in_file
    })
}

/// A GET request.
#[derive(Debug)]
pub struct HttpGet {
    /// Without the query.
    pub path: String,
    /// Who asks.
    pub peer: SocketAddr,
    /// What its connection has proven.
    pub visitor: Principal,
}

/// An answer.
#[derive(Clone, Debug)]
pub struct HttpPage(Response<String>);

impl HttpPage {
    /// Content of this media type.
    #[must_use]
    pub fn new(media_type: &'static str, body: impl Into<String>) -> Self {
        let mut response = Response::new(body.into());
        let policy = "default-src 'self'; img-src data:; frame-ancestors 'none'";
        for (name, value) in [
            (header::CONTENT_TYPE, media_type),
            (header::CONTENT_SECURITY_POLICY, policy),
            (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
            (header::CACHE_CONTROL, "no-store"),
        ] {
            response.headers_mut().insert(name, HeaderValue::from_static(value));
        }
        Self(response)
    }

    /// The answer to a scrape.
    #[must_use]
    pub fn metrics(metrics: Exposition) -> Self {
        Self::new(prometheus_client::encoding::prometheus_text::CONTENT_TYPE, metrics.into_text())
    }

    /// The answer to an unknown path.
    #[must_use]
    pub fn not_found() -> Self {
        Self::refusal(StatusCode::NOT_FOUND, "no such page; metrics are at /metrics\n")
    }

    fn refusal(status: StatusCode, why: &str) -> Self {
        let mut page = Self::new("text/plain; charset=utf-8", why);
        *page.0.status_mut() = status;
        page
    }
}

/// The last metrics, and when their gathering began. Scrapes that wait together share one, so their number costs little.
#[derive(Debug, Default)]
struct SharedScrapes(Mutex<Option<(Instant, HttpPage)>>);

impl SharedScrapes {
    /// Metrics that are not older than this call.
    async fn next<F: Future<Output = HttpPage>>(&self, gather: impl FnOnce() -> F) -> HttpPage {
        let asked = Instant::now();
        let mut last = self.0.lock().await;
        match &*last {
            Some((began, page)) if *began >= asked => return page.clone(),
            Some((began, _)) => sleep_until(*began + GATHER_EVERY).await,
            None => {}
        }
        last.insert((Instant::now(), gather().await)).1.clone()
    }
}

/// Serves at an address that may change, until its sender is dropped.
pub async fn serve_at<F: Future<Output = HttpPage> + Send + 'static>(
    mut addresses: watch::Receiver<Option<SocketAddr>>,
    answer: impl Fn(HttpGet) -> F + Clone + Send + Sync + 'static,
) {
    loop {
        let address = *addresses.borrow();
        let _server =
            address.map(|at| spawn_named("http", serve(at, answer.clone())).abort_on_drop());
        if addresses.wait_for(|new| *new != address).await.is_err() {
            return;
        }
    }
}

/// Serves until it is dropped.
pub async fn serve<F: Future<Output = HttpPage> + Send + 'static>(
    address: SocketAddr,
    answer: impl Fn(HttpGet) -> F + Clone + Send + Sync + 'static,
) -> Infallible {
    let mut has_warned = false;
    let listener = loop {
        match ashlar_env::listener::listen(address).await {
            Ok(listener) => break listener,
            Err(error) if !std::mem::replace(&mut has_warned, true) => {
                tracing::warn!(%address, %error, "cannot serve HTTP until this address is free");
            }
            Err(_) => {}
        }
        sleep(RETRY_AFTER * 5).await;
    };
    tracing::info!(%address, "serving HTTP");
    let (mut open, scrapes) = (VecDeque::<Task<()>>::new(), Arc::new(SharedScrapes::default()));
    let answer = move |get: HttpGet| {
        let (scrapes, answer) = (Arc::clone(&scrapes), answer.clone());
        async move {
            if get.path == "/metrics" {
                scrapes.next(|| answer(get)).await
            } else {
                answer(get).await
            }
        }
    };
    loop {
        if open.len() >= CONNECTIONS_MAX {
            sleep(FULL_PAUSE).await;
        }
        let Ok((stream, peer)) = listener.accept().await else {
            sleep(RETRY_AFTER).await;
            continue;
        };
        open.retain(|task| !task.is_finished());
        open.drain(..open.len().saturating_sub(CONNECTIONS_MAX - 1));
        let exchange = exchange(stream, (address.ip(), peer), answer.clone());
        open.push_back(spawn_named("http", exchange).abort_on_drop());
    }
}

async fn exchange<F: Future<Output = HttpPage> + Send + 'static>(
    stream: TcpStream,
    (own, peer): (IpAddr, SocketAddr),
    answer: impl Fn(HttpGet) -> F + Send + Sync + 'static,
) {
    let Ok(stream) = credentials().accept(stream, Some("http/1.1")).await else { return };
    let visitor = (stream.peer().clone(), stream.is_encrypted());
    let service = service_fn(move |request: Request<Incoming>| {
        let host = request.headers().get(header::HOST).and_then(|host| host.to_str().ok());
        let page = if ![Method::GET, Method::HEAD].contains(request.method()) {
            let mut page =
                HttpPage::refusal(StatusCode::METHOD_NOT_ALLOWED, "this server only reads\n");
            page.0.headers_mut().insert(header::ALLOW, HeaderValue::from_static("GET, HEAD"));
            Err(page)
        } else if host.is_none() && request.version() == hyper::Version::HTTP_11 {
            Err(HttpPage::refusal(StatusCode::BAD_REQUEST, "the header Host is missing\n"))
        } else if own.is_loopback() && !host.is_none_or(is_local_name) {
            Err(HttpPage::refusal(
                StatusCode::FORBIDDEN,
                "on loopback, use `localhost` or the address\n",
            ))
        } else if let Some(page) = turn_away(&request, &visitor) {
            Err(page)
        } else {
            Ok(answer(HttpGet {
                path: request.uri().path().to_owned(),
                peer,
                visitor: visitor.0.clone(),
            }))
        };
        async move {
            Ok::<_, Infallible>(match page {
                Ok(page) => page.await.0,
                Err(refusal) => refusal.0,
            })
        }
    });
    let mut server = http1::Builder::new();
    server.keep_alive(false).half_close(true).max_buf_size(HEAD_BYTES_MAX);
    if let Ok(Err(error)) =
        timeout(EXCHANGE_WITHIN, server.serve_connection(TokioIo::new(stream), service)).await
    {
        tracing::debug!(%error, "an HTTP connection failed");
    }
}

/// The answer to a login, or to somebody who may not see the page.
fn turn_away(
    request: &Request<Incoming>,
    (visitor, is_encrypted): &(Principal, bool),
) -> Option<HttpPage> {
    let is_valid = |token: &&str| {
        let checked = credentials()
            .authority()
            .map(|authority| authority.check_token(token, &credentials().policy()));
        *is_encrypted && matches!(checked, Some(Ok(token)) if token.scope == JoinToken::CONSOLE)
    };
    let given = request.uri().query().and_then(|query| query.strip_prefix("token="));
    if let Some(token) = given.filter(|_| request.uri().path() == "/login").filter(is_valid) {
        let mut page = HttpPage::refusal(StatusCode::SEE_OTHER, "");
        let cookie = format!("{LOGIN_COOKIE}{token}; Path=/; Secure; HttpOnly; SameSite=Lax");
        page.0.headers_mut().extend(cookie.parse().map(|cookie| (header::SET_COOKIE, cookie)));
        page.0.headers_mut().insert(header::LOCATION, HeaderValue::from_static("/"));
        return Some(page);
    }
    let why = visitor.may(Permission::View).err()?;
    let cookies =
        request.headers().get_all(header::COOKIE).into_iter().filter_map(|all| all.to_str().ok());
    let mut tokens = cookies
        .flat_map(|all| all.split("; "))
        .filter_map(|cookie| cookie.strip_prefix(LOGIN_COOKIE));
    let why = format!(
        "{why}. Use https, with a viewer's certificate or the link from `ashlar console`\n"
    );
    (!tokens.any(|token| is_valid(&token))).then(|| HttpPage::refusal(StatusCode::FORBIDDEN, &why))
}

/// A web site whose own name resolves to loopback must not be able to read through its visitor's browser.
fn is_local_name(host: &str) -> bool {
    let name = host.rsplit_once(':').map_or(host, |(name, _port)| name);
    name.eq_ignore_ascii_case("localhost")
        || name.starts_with('[')
        || name.parse::<IpAddr>().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[tokio::test]
    async fn a_crowd_of_scrapers_is_answered_from_few_gatherings() {
        use std::sync::atomic::{AtomicUsize, Ordering};
        static GATHERED: AtomicUsize = AtomicUsize::new(0);
        let scrapes = Arc::new(SharedScrapes::default());
        let gather = || async {
            HttpPage::new("text/plain", GATHERED.fetch_add(1, Ordering::Relaxed).to_string())
        };
        let scrape = |_| {
            let scrapes = Arc::clone(&scrapes);
            spawn_named("test", async move { scrapes.next(gather).await.0.into_body() })
        };
        for scraper in (0..100).map(scrape).collect::<Vec<_>>() {
            scraper.await.unwrap();
        }
        assert_eq!(scrapes.next(gather).await.0.into_body(), "2", "a later one gets new figures");
    }

    #[tokio::test]
    async fn idle_connections_keep_nobody_out_and_only_local_reads_are_answered() {
        let address = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let echo = |get: HttpGet| async { HttpPage::new("text/plain", get.path) };
        let _server = spawn_named("test", serve(address, echo)).abort_on_drop();
        let mut idle = Vec::new();
        while idle.len() < 2 * CONNECTIONS_MAX {
            idle.extend(TcpStream::connect(address).await);
            tokio::task::yield_now().await;
        }
        for (request, wanted) in [
            ("GET /a?b HTTP/1.1\r\nHost: localhost:1", "\r\n\r\n/a"),
            ("GET /a HTTP/1.1\r\nHost: rebound.example:1", " 403 "),
            ("POST /a HTTP/1.1\r\nHost: 127.0.0.1", " 405 "),
            ("PUT /a HTTP/1.1\r\nHost: 127.0.0.1", "allow: GET, HEAD"),
            ("GET /a HTTP/1.1", " 400 "),
        ] {
            let (mut stream, mut answer) =
                (TcpStream::connect(address).await.unwrap(), String::new());
            stream.write_all(format!("{request}\r\n\r\n").as_bytes()).await.unwrap();
            stream.read_to_string(&mut answer).await.unwrap();
            assert!(answer.contains(wanted), "{answer}");
        }
        let closed = timeout(EXCHANGE_WITHIN / 2, idle.swap_remove(0).read(&mut [0])).await;
        assert!(closed.is_ok(), "the oldest is still open");
    }
}

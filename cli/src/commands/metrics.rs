//! `ashlar metrics`: the metrics of this host's attach daemons. One listener serves them all, as they come and go.

use std::convert::Infallible;
use std::io::Write;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ashlar_admin::{Failure, FailureKind};
use ashlar_cli_base::global::GlobalArgs;
use ashlar_cli_base::{connect, logging};
use ashlar_client::activity::{REQUEST_KINDS, RequestCounts};
use ashlar_client::daemon::{self, DaemonStatus};
use ashlar_host::process;
use ashlar_monitor::Exposition;
use ashlar_monitor::http::{self, HttpGet, HttpPage};
use ashlar_types::VolumeId;

use crate::commands::attach::AttachFolder;

/// Options of `ashlar metrics`.
#[derive(Debug, clap::Args)]
pub(crate) struct MetricsArgs {
    /// Serve them at http://IP:PORT/metrics until stopped; by https if this host has a certificate.
    #[arg(long, value_name = "IP:PORT")]
    listen: Option<SocketAddr>,
    /// Allow an address that is neither loopback nor private.
    #[arg(long, requires = "listen")]
    insecure: bool,
    #[command(flatten)]
    place: AttachFolder,
}

pub(crate) fn run(arguments: &MetricsArgs, global: &GlobalArgs) -> Result<(), Failure> {
    let root = arguments.place.root(global);
    let Some(address) = arguments.listen else {
        process::end_on_broken_pipe();
        let printed = std::io::stdout().write_all(scrape(&root).into_text().as_bytes());
        return printed
            .map_err(|error| Failure::new(FailureKind::Error, "print the metrics").because(error));
    };
    let failed = |kind| Failure::new(kind, format!("serve metrics at {address}"));
    http::listen_address(
        &address.to_string(),
        arguments.insecure || !ashlar_proto::connector::credentials().allows_plain(),
    )
    .map_err(|why| failed(FailureKind::Usage).because(why))?;
    // The server would keep trying, which suits only a process that has other work.
    std::net::TcpListener::bind(address)
        .map_err(|error| failed(FailureKind::Error).because(error))?;
    process::die_with_parent();
    logging::start("info");
    ashlar_cli_base::secrets::keep_for(global)?;
    connect::runtime().map(|runtime| runtime.block_on(serve(address, root))).map(drop)
}

/// Serves the metrics of the attachments in a folder until it is dropped.
pub(crate) async fn serve(address: SocketAddr, root: PathBuf) -> Infallible {
    let page = move |get: HttpGet| {
        let root = root.clone();
        async move {
            if get.path != "/metrics" {
                return HttpPage::not_found();
            }
            let scraped = tokio::task::spawn_blocking(move || scrape(&root));
            scraped.await.map_or_else(|_| HttpPage::not_found(), HttpPage::metrics)
        }
    };
    http::serve(address, page).await
}

fn scrape(root: &Path) -> Exposition {
    let (mut out, kept) = (Exposition::of_process(&[("process", "client")]), daemon::list(root));
    std::thread::scope(|scope| {
        // All at once: a daemon that hangs takes a second.
        let asked: Vec<_> =
            kept.iter().map(|(folder, ..)| scope.spawn(|| daemon::figures(folder))).collect();
        for ((_, id, name), answer) in kept.iter().zip(asked) {
            let zone = id.parse().map(|id: VolumeId| id.zone.to_string()).unwrap_or_default();
            let labels = [("zone", zone.as_str()), ("volume", id), ("name", name)];
            let report = answer.join().ok().and_then(Result::ok);
            out.gauge(
                "client_up",
                "Whether the daemon of an attachment answers.",
                &labels,
                report.is_some(),
            );
            report.inspect(|report| expose(&mut out, labels, report));
        }
    });
    out
}

fn expose(
    out: &mut Exposition,
    labels: [(&'static str, &str); 3],
    (status, counts): &(DaemonStatus, Vec<RequestCounts>),
) {
    out.gauge(
        "client_fenced",
        "Whether the attachment was taken from this host.",
        &labels,
        status.fenced.is_some(),
    );
    out.gauge(
        "client_nodes_down",
        "Nodes that it needs and cannot reach.",
        &labels,
        status.nodes_down.len(),
    );
    out.gauge("client_requests", "Requests in progress.", &labels, status.requests);
    out.gauge(
        "client_oldest_request_seconds",
        "Age of the oldest of them.",
        &labels,
        Duration::from_millis(status.waiting_millis),
    );
    for (op, counts) in REQUEST_KINDS.into_iter().zip(counts) {
        let labels = [&labels[..], &[("op", op)]].concat();
        out.histogram(
            "client_request_seconds",
            "Latency of the requests that succeeded.",
            &labels,
            counts.latencies,
        );
        out.counter(
            "client_bytes_total",
            "Bytes of the requests that succeeded.",
            &labels,
            counts.bytes,
        );
        out.counter("client_errors_total", "Requests that failed.", &labels, counts.errors);
    }
}

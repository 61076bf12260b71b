//! The console: one read-only document, and the JSON that its pages poll. The same listener serves the member's metrics.
//!
//! Its questions are ordinary calls of the caller `HOST/console`, so they are routed, shed and throttled like any other.
//! The page asks about each zone separately, so one that is down delays no other.

mod pages;
mod tables;

use crate::health;
use crate::methods::{Reply, Request, wrong_reply};
use crate::metrics;
use crate::region::Gateway;
use crate::services::snapshots::SnapshotProxy;
use ashlar_monitor::http::{self, HttpGet, HttpPage};
use ashlar_proto::caller::CALLER_HEADER;
use ashlar_proto::v1::{self, snapshot_service_server::SnapshotService};
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::sync::watch;
use tonic::metadata::MetadataValue;
use tonic::transport::server::TcpConnectInfo;
use tonic::{Code, Status};

/// A zone that takes longer is shown as down. An election fits.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);
/// Rows of a table that has no natural end.
const ROWS_MAX: u32 = 50;

/// Makes one call, whose request and reply have this name.
macro_rules! ask {
    ($console:ident, $peer:ident, $call:ident, $request:expr) => {
        async {
            match Box::pin($console.gateway.answer(call($peer, Request::$call($request)))).await? {
                Reply::$call(reply) => Ok(reply),
                other => Err(wrong_reply(&other)),
            }
        }
    };
}

use ask;

fn call<M>(peer: SocketAddr, message: M) -> tonic::Request<M> {
    let mut request = tonic::Request::new(message);
    request.set_timeout(ANSWER_WITHIN);
    request.metadata_mut().insert(CALLER_HEADER, MetadataValue::from_static("console"));
    request.extensions_mut().insert(TcpConnectInfo { local_addr: None, remote_addr: Some(peer) });
    request
}

#[derive(Clone, Debug)]
pub(crate) struct Console {
    member: u64,
    gateway: Gateway,
    snapshots: SnapshotProxy,
}

impl Console {
    pub(crate) const fn new(member: u64, gateway: Gateway, snapshots: SnapshotProxy) -> Self {
        Self { member, gateway, snapshots }
    }

    pub(crate) async fn serve(self, address: watch::Receiver<Option<SocketAddr>>) {
        let (own, mut listener) = (self.gateway.own().clone(), address.clone());
        let history = async move {
            if listener.wait_for(Option::is_some).await.is_ok() {
                Box::pin(own.keep_history()).await;
            }
        };
        tokio::join!(history, http::serve_at(address, move |get| Box::pin(self.clone().page(get))));
    }

    async fn page(self, HttpGet { path, peer, visitor }: HttpGet) -> HttpPage {
        self.gateway.note_shown(&visitor);
        let data = match path.split('/').skip(1).collect::<Vec<_>>().as_slice() {
            [""] => {
                return HttpPage::new(
                    "text/html; charset=utf-8",
                    include_str!("console/page.html"),
                );
            }
            ["page.css"] => {
                return HttpPage::new("text/css; charset=utf-8", include_str!("console/page.css"));
            }
            ["page.js"] => {
                return HttpPage::new(
                    "text/javascript; charset=utf-8",
                    include_str!("console/page.js"),
                );
            }
            ["metrics"] => {
                return HttpPage::metrics(metrics::scrape(self.member, &self.gateway).await);
            }
            ["data", "region"] => {
                let v1::ListZonesResponse { zone, zones, .. } = self.gateway.zones().with_cells();
                let titles = Vec::from_iter(
                    zones.iter().map(|one| v1::Zone::title(&one.name, &one.part_of)),
                );
                let zones: Vec<String> = zones.into_iter().map(|zone| zone.name).collect();
                json!({"server": format!("member-{} of zone {zone}", self.member), "zone": zone, "zones": zones, "titles": titles})
            }
            ["data", "health", zone] => self.health(peer, zone).await,
            ["data", "tables", zone, prefix] => Box::pin(self.tables(peer, zone, prefix)).await,
            ["data", "page", zone, kind, id] => Box::pin(self.details(peer, zone, kind, id)).await,
            ["data", "history", zone] => self.history(peer, zone).await,
            ["data", "incidents", zone] => {
                let request =
                    v1::ListIncidentsRequest { zone: (*zone).into(), ..Default::default() };
                json!([tables::of(
                    "Incidents",
                    ask!(self, peer, ListIncidents, request).await,
                    |list| pages::incidents(&list.incidents)
                )])
            }
            ["data", "snapshots"] => {
                let list = self.snapshots.list_snapshots(call(peer, Default::default())).await;
                json!([tables::of(
                    "Snapshots",
                    list.map(tonic::Response::into_inner),
                    tables::snapshots
                )])
            }
            _ => return HttpPage::not_found(),
        };
        HttpPage::new("application/json", data.to_string())
    }

    async fn status(&self, peer: SocketAddr, zone: &str) -> Result<v1::GetHealthResponse, Status> {
        ask!(
            self,
            peer,
            GetHealth,
            v1::GetHealthRequest { zone: zone.to_owned(), with_status: true, ..Default::default() }
        )
        .await
    }

    /// A zone's problems, and the figures of its plots.
    async fn health(&self, peer: SocketAddr, zone: &str) -> Value {
        // Without the status it is never shed.
        let request = v1::GetHealthRequest { zone: zone.to_owned(), ..Default::default() };
        let mut incident = String::new();
        let (checks, figures) = match ask!(self, peer, GetHealth, request).await {
            Ok(v1::GetHealthResponse { health, sample, .. }) => {
                let health = health.unwrap_or_default();
                incident = health.incident;
                (health.checks, figures(sample.unwrap_or_default()))
            }
            Err(error) if error.code() == Code::ResourceExhausted => {
                (vec![health::shedding(error.message())], Value::Null)
            }
            Err(error) => (vec![health::unanswered(error.message())], Value::Null),
        };
        let worst =
            checks.iter().filter(|check| health::counts(check)).map(v1::HealthCheck::outcome).max();
        let problems = checks.iter().filter(|check| check.outcome() != v1::HealthOutcome::Ok).map(|check| {
            let v1::HealthCheck { code, cause, effect, remedy, root_cause, .. } = check;
            let state = if check.muted { "muted".into() } else if check.risk { "risk".into() } else { tables::word(check.outcome()) };
            json!({"state": state, "code": code, "cause": cause, "effect": effect, "remedy": remedy,
                "root": root_cause, "isSymptom": health::causes::is_symptom(code)})
        });
        json!({"state": tables::word(worst.unwrap_or(v1::HealthOutcome::Ok)), "problems": problems.collect::<Vec<_>>(), "figures": figures, "incident": incident})
    }

    /// Each sample with its age. This zone's need no leader.
    async fn history(&self, peer: SocketAddr, zone: &str) -> Value {
        let request = v1::GetHealthRequest {
            zone: zone.into(),
            with_status: true,
            with_history: true,
            ..Default::default()
        };
        let samples = match zone == self.gateway.zone().to_string() {
            true => Ok(self.gateway.own().history.samples()),
            false => ask!(self, peer, GetHealth, request).await.map(|answer| answer.history),
        };
        let aged =
            |sample: v1::ZoneSample| json!({"ago": sample.millis_ago, "figures": figures(sample)});
        samples.map_or(Value::Null, |all| all.into_iter().map(aged).collect())
    }

    /// The tables of a zone. Only volumes whose name begins with `prefix` are listed.
    async fn tables(&self, peer: SocketAddr, zone: &str, prefix: &str) -> Value {
        let (name, filter) = (
            || zone.to_owned(),
            if prefix.is_empty() { String::new() } else { format!("name={prefix}*") },
        );
        let (status, volumes, operations, events) = tokio::join!(
            self.status(peer, zone),
            ask!(
                self,
                peer,
                ListVolumes,
                v1::ListVolumesRequest {
                    zone: name(),
                    filter,
                    page_size: ROWS_MAX,
                    ..Default::default()
                }
            ),
            ask!(
                self,
                peer,
                ListOperations,
                v1::ListOperationsRequest { zone: name(), ..Default::default() }
            ),
            ask!(self, peer, ListEvents, v1::ListEventsRequest { zone: name(), newest: ROWS_MAX }),
        );
        let total =
            status.as_ref().ok().and_then(|answer| answer.volumes).unwrap_or_default().total;
        let status = status.map(|answer| answer.status.unwrap_or_default());
        let troubled = status
            .iter()
            .flat_map(|status| &status.volumes)
            .filter(|volume| volume.name.starts_with(prefix));
        // Without a leader, a member can still say which others it hears.
        let members = match &status {
            Err(error) if error.code() != Code::ResourceExhausted => {
                let consistency = v1::Consistency::Stale.into();
                let request = v1::ListMembersRequest { zone: name(), consistency };
                ask!(self, peer, ListMembers, request).await.map(|list| list.members)
            }
            status => status.clone().map(|status| status.members),
        };
        let volumes = volumes.map(|list| (troubled.cloned().chain(list.volumes).collect(), total));
        let capacity = status
            .as_ref()
            .map(|status| *status.capacity.clone().unwrap_or_default())
            .map_err(Clone::clone);
        json!([
            tables::of("Nodes and networks", status, tables::nodes),
            tables::of("Capacity", capacity, tables::capacity),
            tables::of("Events", events, tables::events),
            tables::of("Volumes", volumes, tables::volumes),
            tables::of("Control plane", members, tables::members),
            tables::of("Operations", operations, tables::operations),
        ])
    }
}

/// The counters start anew with each term.
fn figures(sample: v1::ZoneSample) -> Value {
    let (io, timed) = (sample.io.unwrap_or_default(), sample.latency.unwrap_or_default());
    if sample.term == 0 {
        return Value::Null;
    }
    json!({
        "term": sample.term,
        "requests": io.reads.wrapping_add(io.writes),
        "bytes": io.read_bytes.wrapping_add(io.written_bytes),
        "reads": timed.reads,
        "readMicros": timed.read_micros,
        "writes": timed.writes,
        "writeMicros": timed.write_micros,
        "shed": sample.shed,
        "stuck": sample.stuck,
        "rebuilds": sample.rebuilds,
    })
}

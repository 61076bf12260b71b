//! One real cell beside 99 that only answer lookups and lists; and a flood of one project.

use super::{WITHIN, start};
use ashlar_admin::connect::{ZoneClient, block_on};
use ashlar_proto::v1;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tonic::body::Body;
use tonic::codegen::http;
use tonic::transport::server::{Server, TcpIncoming};

const STUBS: u64 = 99;
const VOLUMES_EACH: u128 = 10_000;
const PROJECTS_EACH: u64 = 100;

/// Runs `work` while 96 callers list a project's volumes through these members, as fast as they can.
pub(super) fn during_flood(members: &[String], project: &str, work: impl FnOnce()) {
    let (is_over, began) = (AtomicBool::new(false), std::time::Instant::now());
    let list = v1::ListVolumesRequest { filter: format!("name={project}.*"), ..Default::default() };
    let call = async |member: &String| {
        let client = ZoneClient::of(vec![member.clone()]);
        while !is_over.load(Relaxed) && began.elapsed() < WITHIN {
            client.call("flood", Duration::from_secs(1), &list).await.ok();
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(|| {
            block_on(async {
                Ok(futures::future::join_all(members.iter().cycle().take(96).map(call)).await)
            })
        });
        work();
        is_over.store(true, Relaxed);
    });
}

#[derive(Default)]
struct StubCounts {
    lookups: AtomicU64,
    lists: AtomicU64,
    digest: AtomicU64,
}

async fn unary<M: prost::Message + Default + 'static, R: prost::Message + 'static>(
    request: http::Request<Body>,
    answer: impl Fn(M) -> R,
) -> http::Response<Body> {
    let answer = tower::service_fn(|request: tonic::Request<M>| {
        std::future::ready(Ok(tonic::Response::new(answer(request.into_inner()))))
    });
    tonic::server::Grpc::new(tonic_prost::ProstCodec::<R, M>::default())
        .unary(answer, request)
        .await
}

async fn answer(
    cell: u64,
    counts: Arc<StubCounts>,
    request: http::Request<Body>,
) -> Result<http::Response<Body>, Infallible> {
    let volume = |number: u128| v1::Volume {
        id: format!("vol-c{cell:02}-{number:032x}"),
        name: format!("p{cell}-0.volume-{number}"),
        ..Default::default()
    };
    let page = |list: v1::ListVolumesRequest| {
        counts.lists.fetch_add(1, Relaxed);
        let first = list.page_token.parse().map_or(0, |id: ashlar_types::VolumeId| id.uuid + 1);
        let end = VOLUMES_EACH.min(first + u128::from(list.page_size));
        let next_page_token = if end < VOLUMES_EACH { volume(end - 1).id } else { String::new() };
        v1::ListVolumesResponse {
            volumes: (first..end).map(volume).collect(),
            next_page_token,
            ..Default::default()
        }
    };
    Ok(match request.uri().path().rsplit('/').next().unwrap() {
        "ListVolumes" => unary(request, page).await,
        "GetVolume" => {
            counts.lookups.fetch_add(1, Relaxed);
            unary(request, |()| v1::GetVolumeResponse {
                volume: Some(volume(0)),
                ..Default::default()
            })
            .await
        }
        "ShareCells" => {
            unary(request, |()| v1::ShareCellsResponse {
                digest: counts.digest.load(Relaxed),
                revision: None,
            })
            .await
        }
        _ => unary(request, |()| ()).await,
    })
}

/// Returns their directory.
fn start_stubs(
    runtime: &tokio::runtime::Runtime,
    counts: &Arc<StubCounts>,
) -> v1::ShareCellsRequest {
    let mut share = v1::ShareCellsRequest {
        sender: "a".into(),
        part_of: "a".into(),
        cells: vec![v1::CellMembers { cell: "a".into(), members: Vec::new() }],
        ..Default::default()
    };
    for number in 0..STUBS {
        let (_context, counts, cell) =
            (runtime.enter(), Arc::clone(counts), format!("c{number:02}"));
        let incoming = TcpIncoming::bind("127.0.0.1:0".parse().unwrap()).unwrap();
        share.projects.extend((0..PROJECTS_EACH).map(|at| v1::PlacedProject {
            project: format!("p{number}-{at}"),
            cell: cell.clone(),
        }));
        share.cells.push(v1::CellMembers {
            cell,
            members: vec![incoming.local_addr().unwrap().to_string()],
        });
        let service =
            tower::service_fn(move |request| answer(number, Arc::clone(&counts), request));
        drop(ashlar_env::task::spawn_named(
            "stub",
            Server::builder().serve_with_incoming(service, incoming),
        ));
    }
    share
}

#[test]
#[allow(clippy::print_stderr, reason = "docs/operate/scale.md has these figures")]
fn a_hundred_cells_cost_a_gateway_few_calls_and_little_memory() {
    let (cluster, members) = start(&[]);
    let peak_mib = || {
        let status =
            std::fs::read_to_string(format!("/proc/{}/status", cluster.pid("member-1").unwrap()))
                .unwrap();
        status
            .split_whitespace()
            .skip_while(|word| *word != "VmHWM:")
            .nth(1)
            .unwrap()
            .parse::<u64>()
            .unwrap()
            >> 10
    };
    let (alone, counts, runtime) =
        (peak_mib(), Arc::<StubCounts>::default(), tokio::runtime::Runtime::new().unwrap());
    let share = start_stubs(&runtime, &counts);
    let client = ZoneClient::of(members).with_timeout(WITHIN);
    for _entry in 0..4 {
        counts.digest.store(client.ask("share", &share).unwrap().digest, Relaxed);
    }

    // The fewest of some tries, because a call that is late is repeated.
    let calls = |count: &AtomicU64, ask: &dyn Fn()| {
        (0..3)
            .map(|_| {
                count.store(0, Relaxed);
                ask();
                count.load(Relaxed)
            })
            .min()
            .unwrap()
    };
    let get = v1::GetVolumeRequest { volume: "p98-99.db".into(), ..Default::default() };
    assert_eq!(
        calls(&counts.lookups, &|| assert!(
            client.ask("get", &get).unwrap().volume.unwrap().id.starts_with("vol-c98-")
        )),
        1
    );
    for (filter, page_token, last, most) in [
        ("name=p7-3.*", String::new(), "vol-c07-", 1),
        ("", format!("vol-c40-{:032x}", VOLUMES_EACH - 9), "vol-c41-", 16),
    ] {
        let list = v1::ListVolumesRequest {
            zone: "a".into(),
            filter: filter.into(),
            page_token,
            page_size: 1_000,
            ..Default::default()
        };
        let page = || ashlar_tests::wait::until_ok("a page", WITHIN, || client.ask("list", &list));
        assert_eq!(
            calls(&counts.lists, &|| assert!(page().volumes[999].id.starts_with(last))),
            most
        );
    }
    eprintln!("a member takes {alone} MiB alone, and {} MiB beside {STUBS} cells", peak_mib());
    assert!(peak_mib() < alone + 150);
}

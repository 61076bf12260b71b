//! The manual's table of roles, for every call of the schema and every listener.

mod node;
mod project;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;

use ashlar_proto::connector::{Transport, transport_with};
use ashlar_proto::frame::{Frame, FrameQueue, push_frame};
use ashlar_proto::link::DataStream;
use ashlar_proto::v1;
use ashlar_tests::cluster::Cluster;
use ashlar_tests::needs::{self, Need};
use ashlar_tests::{binary, wait};
use ashlar_tls::{
    CertificateAuthority, CertificateTerms, Credentials, JoinToken, TlsFile, TlsFolder, TrustPolicy,
};
use ashlar_types::message::data::{DATA_PROTOCOL_VERSION, Hello, HelloRole, Lane, Network};
use ashlar_types::{Generation, NodeId, SessionId, StartNumber};
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};

use super::{SMALL, WITHIN, issue, path};
use crate::surface::Raw;

/// The node and the member have numbers that no process has, and say so.
const ROLES: [(&str, &str); 7] = [
    ("viewer", "viewer/v"),
    ("project", "client/p/c"),
    ("client", "client/c"),
    ("operator", "operator/o"),
    ("admin", "admin/a"),
    ("node", "node/a/9"),
    ("member", "member/a/9"),
];

struct Caller {
    /// Its role, or what is wrong with its certificate.
    kind: &'static str,
    credentials: Credentials,
}

impl Caller {
    fn reach(&self) -> Transport {
        transport_with(self.credentials.clone())
    }
}

/// Connects with a new certificate of this name.
fn reach_as(cluster: &Cluster, name: &str) -> Transport {
    transport_with(Credentials::open(issue(cluster, name).into(), true))
}

/// The manual's first column, by each name in its second.
struct RoleTable(BTreeMap<String, String>);

impl RoleTable {
    fn read() -> Self {
        let page =
            std::fs::read_to_string(binary::repository().join("docs/operate/security.md")).unwrap();
        let rows = page
            .lines()
            .skip_while(|line| *line != "| who | may use |")
            .take_while(|line| !line.is_empty());
        let cells = rows.filter_map(|row| row.strip_prefix("| ")?.split_once(" | "));
        Self(
            cells
                .flat_map(|(who, what)| {
                    what.split('`').skip(1).step_by(2).map(move |name| (name.into(), who.into()))
                })
                .collect(),
        )
    }

    fn allows(&self, caller: &Caller, name: &str) -> bool {
        let who = self
            .0
            .get(name)
            .unwrap_or_else(|| panic!("docs/operate/security.md does not say who may use {name}"));
        match name {
            "Session" | "mirroring" => caller.kind == "node",
            _ => caller.kind == "member" || who.split(", ").any(|role| role == caller.kind),
        }
    }
}

fn callers(cluster: &Cluster) -> Vec<Caller> {
    let open =
        |kind, folder: String| Caller { kind, credentials: Credentials::open(folder.into(), true) };
    let mut all: Vec<_> =
        ROLES.into_iter().map(|(kind, name)| open(kind, issue(cluster, name))).collect();
    all.push(open("revoked", issue(cluster, "admin/revoked")));
    cluster.line("cert revoke admin/revoked");
    let own =
        CertificateAuthority::found(&TlsFolder(path(cluster, "tls/authority").into())).unwrap();
    for (kind, authority, life) in [
        ("expired", &own, Duration::ZERO),
        ("foreign", &CertificateAuthority::generate().unwrap(), WITHIN * 9),
    ] {
        let (folder, terms) = (
            TlsFolder(path(cluster, kind).into()),
            CertificateTerms::new("admin/a".parse().unwrap(), Vec::new()),
        );
        authority
            .equip(&folder, CertificateTerms { life, ..terms }, &TrustPolicy::default())
            .unwrap();
        folder.write(TlsFile::Authorities, &own.certificates).unwrap();
        all.push(open(kind, folder.to_string()));
    }
    let token = JoinToken::read(cluster.line("cluster token").trim()).unwrap();
    all.push(Caller { kind: "missing", credentials: Credentials::pinned(&token) });
    all.push(Caller { kind: "plain", credentials: Credentials::default() });
    for process in ["member-1", "node-1", "admin"] {
        let policy =
            || std::fs::read_to_string(path(cluster, &format!("tls/{process}/policy"))).unwrap();
        wait::until("the revocation to spread", WITHIN, || {
            policy().contains("admin/revoked").then_some(())
        });
    }
    cluster
        .refuses_soon(&format!("--tls-dir {} zone list", path(cluster, "expired")), "has expired");
    all
}

async fn call(channel: &Channel, path: &str, message: Vec<u8>) -> Result<(), Status> {
    let (mut client, mut request) =
        (tonic::client::Grpc::new(channel.clone()), Request::new(tokio_stream::iter([message])));
    request.set_timeout(WITHIN);
    client.ready().await.unwrap();
    client.streaming(request, path.parse().unwrap(), Raw).await.map(drop)
}

/// Empty, and so without effect, unless the caller must say who it is.
fn request(name: &str, number: u32) -> Vec<u8> {
    let registration = v1::Registration {
        version: 1,
        zone: "a".into(),
        node: number,
        start: 1,
        ..Default::default()
    };
    match name {
        "Session" => v1::NodeUp { message: Some(v1::node_up::Message::Registration(registration)) }
            .encode_to_vec(),
        "Exchange" => v1::RaftEnvelope {
            version: 1,
            zone: "a".into(),
            from: number.into(),
            to: 1,
            ..Default::default()
        }
        .encode_to_vec(),
        _ => Vec::new(),
    }
}

async fn check_calls(table: &RoleTable, caller: &Caller, member: &str) {
    let channel = caller
        .reach()
        .connect(&Endpoint::from_shared(format!("http://{member}")).unwrap())
        .await
        .unwrap();
    let is_known = ROLES.iter().any(|(kind, _)| *kind == caller.kind);
    let schema = prost_types::FileDescriptorSet::decode(ashlar_proto::FILE_DESCRIPTOR_SET).unwrap();
    for service in schema
        .file
        .iter()
        .filter(|file| file.package() == "ashlar.v1")
        .flat_map(|file| &file.service)
    {
        for name in service.method.iter().map(prost_types::MethodDescriptorProto::name) {
            let path = format!("/ashlar.v1.{}/{name}", service.name());
            let answer = call(&channel, &path, request(name, 9)).await;
            // An empty request names no volume of a project.
            let is_denial = |status: &&Status| {
                matches!(status.code(), Code::PermissionDenied | Code::Unauthenticated)
                    && !status.message().contains("may only use")
            };
            let wanted = (!table.allows(caller, name)).then_some(if is_known {
                Code::PermissionDenied
            } else {
                Code::Unauthenticated
            });
            assert_eq!(
                answer.as_ref().err().filter(is_denial).map(Status::code),
                wanted,
                "{} calls {name}: {answer:?}",
                caller.kind
            );
            if is_known && ["Session", "Exchange"].contains(&name) {
                assert_eq!(
                    call(&channel, &path, request(name, 2)).await.unwrap_err().code(),
                    Code::PermissionDenied,
                    "as another"
                );
            }
        }
    }
    call(&channel, "/grpc.health.v1.Health/Check", Vec::new()).await.unwrap();
    assert_eq!(
        call(&channel, "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", Vec::new())
            .await
            .is_ok(),
        is_known
    );
}

/// Whether the node answers a hello at all.
async fn is_heard(caller: &Caller, address: SocketAddr, role: HelloRole) -> bool {
    let zone = "a".parse().unwrap();
    // A token pins the authority, which only members show.
    let Ok(mut stream) = DataStream::dial(&*caller.reach(), (zone, NodeId(1)), address, None).await
    else {
        return false;
    };
    let mut queue = FrameQueue::default();
    push_frame(&Frame::Hello(Hello { version: DATA_PROTOCOL_VERSION, zone, role }), &mut queue);
    stream.write_all(&mut queue).await.unwrap();
    stream.read_some(&mut bytes::BytesMut::new()).await.is_ok_and(|count| count > 0)
}

async fn get(caller: &Caller, address: &str, path: &str, header: &str) -> String {
    let Ok(mut stream) =
        caller.credentials.connect(|_| Ok(()), || TcpStream::connect(address)).await
    else {
        return String::new();
    };
    stream
        .write_all(
            format!("GET {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n{header}\r\n")
                .as_bytes(),
        )
        .await
        .unwrap();
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).await.ok();
    String::from_utf8_lossy(&answer).into_owned()
}

#[test]
fn every_caller_gets_what_the_manual_says_from_every_call_and_listener() {
    let cluster = Cluster::start(&SMALL);
    let (table, callers, member) =
        (RoleTable::read(), callers(&cluster), cluster.members().remove(0));
    let node = &cluster.must_status()["nodes"][0];
    let networks = ["primary_address", "replication_address"]
        .map(|key| node[key].as_str().unwrap().parse().unwrap());
    let volume = cluster.json("volume show demo")["id"].as_str().unwrap().parse().unwrap();
    let targets = std::fs::read_to_string(path(&cluster, "config/prometheus.yml")).unwrap();
    let targets: Vec<&str> = targets
        .lines()
        .filter_map(|line| line.trim().strip_prefix("- "))
        .filter(|one| one.starts_with("127."))
        .collect();
    assert_eq!(targets.len(), 5, "a member, three nodes and the clients");
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        for caller in &callers {
            check_calls(&table, caller, &member).await;
            let client = HelloRole::Client {
                volume,
                generation: Generation(1),
                session: SessionId(1),
                token: Vec::new(),
            };
            assert_eq!(
                is_heard(caller, networks[0], client).await,
                table.allows(caller, "I/O"),
                "{}",
                caller.kind
            );
            for ((address, network), number) in networks
                .into_iter()
                .zip([Network::Primary, Network::Replication])
                .flat_map(|one| [(one, 9), (one, 2)])
            {
                let peer = HelloRole::Node {
                    node: NodeId(number),
                    stores: Vec::new(),
                    start: StartNumber(1),
                    network,
                    lane: Lane::Data,
                };
                assert_eq!(
                    is_heard(caller, address, peer).await,
                    number == 9 && table.allows(caller, "mirroring"),
                    "{}",
                    caller.kind
                );
            }
            for target in [targets[0], targets[1], targets[4]] {
                let answer = get(caller, target, "/metrics", "").await;
                assert_eq!(
                    answer.starts_with("HTTP/1.1 200"),
                    table.allows(caller, "HTTP"),
                    "{} at {target}: {answer:.300}",
                    caller.kind
                );
            }
        }
        let browser = callers.iter().find(|caller| caller.kind == "missing").unwrap();
        check_login(&cluster, browser).await;
    });
    if needs::has_all("NBD with TLS", &[Need::Tool("nbdinfo"), Need::Tool("qemu-io")]) {
        check_nbd(&cluster, &table, &callers);
    }
}

async fn check_login(cluster: &Cluster, browser: &Caller) {
    let link = cluster.json("console")["url"].as_str().unwrap().to_owned();
    let host_token = cluster.line("cluster token");
    let (console, login) = link[8..].split_at(link.find("/login").unwrap() - 8);
    let answer = get(browser, console, login, "").await;
    let cookie = answer
        .lines()
        .find_map(|line| line.strip_prefix("set-cookie: ")?.split(';').next())
        .unwrap();
    assert!(
        get(browser, console, "/", &format!("cookie: {cookie}\r\n"))
            .await
            .starts_with("HTTP/1.1 200")
    );
    for wrong in [
        String::new(),
        format!("cookie: {cookie}A\r\n"),
        format!("cookie: __Host-ashlar={}\r\n", host_token.trim()),
    ] {
        assert!(get(browser, console, "/", &wrong).await.starts_with("HTTP/1.1 403"), "{wrong}");
    }
}

fn check_nbd(cluster: &Cluster, table: &RoleTable, callers: &[Caller]) {
    cluster.line("volume create disk --size 64MiB --wait");
    let host = issue(cluster, "client/host");
    let attached =
        cluster.json(&format!("--tls-dir {host} attach disk --no-fuse --nbd-listen 127.0.0.1:0"));
    let address: SocketAddr = attached["nbd_listen"].as_str().unwrap().parse().unwrap();
    for caller in callers {
        let uri = match caller.credentials.folder() {
            Some(folder) => format!("nbds://{address}/disk?tls-certificates={folder}"),
            None if caller.kind == "plain" => format!("nbd://{address}/disk"),
            None => format!("nbds://{address}/disk?tls-verify-peer=false"),
        };
        let asked = Command::new("nbdinfo").args(["--size", &uri]).output().unwrap();
        assert_eq!(
            asked.stdout == b"67108864\n",
            table.allows(caller, "NBD"),
            "{}: {asked:?}",
            caller.kind
        );
    }
    let object = format!("tls-creds-x509,id=tls,endpoint=client,dir={}", path(cluster, "client-c"));
    let drive =
        format!("driver=nbd,host=127.0.0.1,port={},export=disk,tls-creds=tls", address.port());
    let used = Command::new("qemu-io")
        .args([
            "--object",
            &object,
            "--image-opts",
            &drive,
            "-c",
            "write -P 7 0 8M",
            "-c",
            "read -P 7 0 8M",
        ])
        .output()
        .unwrap();
    assert!(used.status.success(), "{used:?}");
}

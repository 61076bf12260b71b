//! Certificates over the years: revocations, tokens, wrong clocks and a new authority.

use std::fs;
use std::io::Read;
use std::net::TcpListener;
use std::process::Command;

use ashlar_admin::connect::ZoneClient;
use ashlar_proto::connector::transport_with;
use ashlar_proto::v1;
use ashlar_tests::cluster::Cluster;
use ashlar_tests::needs::{self, Need};
use ashlar_tests::wait;
use ashlar_tests::writer::{self, Writer};
use ashlar_tls::{CertificateTerms, Credentials, JoinToken, KeyRequest, TlsFolder};

use super::{SMALL, WITHIN, issue, path};
use crate::settings::soon;

fn client(cluster: &Cluster, credentials: Credentials) -> ZoneClient {
    ZoneClient::from_addresses(&cluster.members()[0], WITHIN)
        .unwrap()
        .over(transport_with(credentials))
}

fn admin(cluster: &Cluster) -> ZoneClient {
    client(cluster, Credentials::open(path(cluster, "tls/admin").into(), true))
}

/// As `cluster join` does it on the host with this name.
fn join(cluster: &Cluster, token: &str, name: &str) -> Result<(), String> {
    let request = v1::IssueCertificateRequest {
        name: name.into(),
        csr: KeyRequest::generate().unwrap().csr,
        token: token.trim().into(),
        token_secret: format!("the secret of {name}"),
        ..Default::default()
    };
    let pinned = client(cluster, Credentials::pinned(&JoinToken::read(token.trim()).unwrap()));
    pinned.ask("join", &request).map(drop).map_err(|failure| failure.summary())
}

fn shell(cluster: &Cluster, script: &str) -> bool {
    Command::new("sh")
        .args(["-c", script])
        .current_dir(cluster.folder())
        .output()
        .unwrap()
        .status
        .success()
}

#[test]
fn a_revocation_reaches_a_zone_that_was_down_and_a_zone_can_be_removed() {
    let cluster = Cluster::start_region(&[&SMALL[..], &["--zones", "2"]].concat());
    let of_b = cluster.json("zone list")["zones"][1]["members"][0].as_str().unwrap().to_owned();
    let thief = format!("--tls-dir {} --endpoint {of_b}", issue(&cluster, "admin/stolen"));
    cluster.line("volume create v --size 4MiB --zone a");
    cluster.line("dev stop b-member-1");
    cluster.refuses("--timeout 5 cert revoke member/b/1", "zone remove b --force");
    let (_, _, said) = cluster.ashlar(&["cert", "revoke", "admin/stolen"]);
    assert!(said.contains("it is revoked in zone a"), "{said}");
    wait::until("health to name zone b", WITHIN, || {
        cluster.ashlar(&["health", "--zone", "a"]).1.contains("ZONE_REVOCATIONS").then_some(())
    });
    cluster.line("dev start b-member-1");
    cluster.refuses(&format!("{thief} volume delete a/v"), "is revoked");
    cluster.refuses_soon(&format!("{thief} volume list --zone b"), "is revoked");
    cluster.await_health("ZONE_REVOCATIONS", false);

    soon(&cluster, "volume create w --size 4MiB --zone b");
    cluster.refuses_soon("zone remove b", "it has volumes");
    cluster.line("volume delete b/w --purge");
    cluster.line("zone remove b");
    cluster.line("dev stop b-member-1");
    assert_eq!(cluster.json("zone list")["zones"].as_array().unwrap().len(), 1);
    assert!(cluster.line("cert list").contains("member/b/"));
    cluster.line("cert revoke admin/stolen");
    cluster.refuses("cert revoke node/a/", "INVALID_PARAMETER");
    // As a zone must that has missed a removal.
    cluster.line("cert revoke member/gone/");
}

#[test]
fn a_revocation_ends_tokens_and_outlives_a_restore() {
    let cluster = Cluster::start(&SMALL);
    let [token, unused] = [(); 2].map(|()| cluster.line("cluster token --client"));
    let thief = format!("--tls-dir {} volume list", issue(&cluster, "client/thief"));
    join(&cluster, &token, "client/thief").unwrap();
    cluster.line(&format!("controlplane backup {}", path(&cluster, "backup")));
    cluster.line("cert revoke client/thief");
    for (token, name) in
        [(&token, "client/thief"), (&token, "client/renamed"), (&unused, "client/thief")]
    {
        assert!(join(&cluster, token, name).unwrap_err().contains("revoked with client/thief"));
    }
    join(&cluster, &unused, "client/other").unwrap();
    let once = cluster.line("cluster token --client --once");
    (0..2).for_each(|_| join(&cluster, &once, "client/thief").unwrap());
    assert!(join(&cluster, &once, "client/second").unwrap_err().contains("for one use"));

    let node = client(&cluster, Credentials::open(path(&cluster, "tls/node-1").into(), true));
    let missing = vec![v1::Revocation { name: "admin/dev".into(), at_unix_millis: 1 << 47 }];
    let answer =
        node.ask("report", &v1::ReportCertificateRequest { missing, ..Default::default() });
    assert_eq!(answer.unwrap().trust.unwrap().revoked.len(), 1, "a node revokes nobody");

    wait::until("a node to know it", WITHIN, || {
        shell(&cluster, "grep thief tls/node-1/policy").then_some(())
    });
    cluster.line("dev stop member-1");
    assert!(shell(&cluster, "rm -r data/member-1 tls/member-1"));
    let [backup, config] = ["backup", "config/member-1.toml"].map(|name| path(&cluster, name));
    cluster.line(&format!("controlplane restore {backup} --config {config}"));
    cluster.line("dev start member-1");
    cluster.refuses_soon(&thief, "is revoked");
}

#[test]
fn a_wrong_clock_destroys_no_certificate_and_an_idle_one_is_warned_of() {
    if !needs::has_all("wrong clocks", &[Need::Tool("faketime")]) {
        return;
    }
    let cluster = Cluster::start(&[&SMALL[..], &["--clocks"]].concat());
    let set_clock = |days: i64| {
        fs::write(path(&cluster, "clock"), format!("{:+}", days * 86_400)).unwrap();
        fs::rename(path(&cluster, "clock"), path(&cluster, "clocks/member-1")).unwrap();
    };
    let terms = |folder: &str| Credentials::open(folder.into(), true).own().unwrap().unwrap();
    let (member, idle) = (path(&cluster, "tls/member-1"), issue(&cluster, "viewer/prometheus"));
    let is_early = || terms(&member).begins_millis > ashlar_admin::connect::unix_millis();
    set_clock(70);
    wait::until("the member to renew", WITHIN, || is_early().then_some(()));
    cluster.await_health("viewer/prometheus expires", true);
    let before = terms(&idle);
    cluster.refuses_soon(&format!("--tls-dir {idle} cert renew"), "clock is ahead");
    assert_eq!(terms(&idle), before);
    // It is recorded after the refused renewal would have been.
    let unlisted = TlsFolder(path(&cluster, "unlisted").into());
    let authority = Credentials::open(member.clone().into(), true).authority().unwrap();
    authority
        .equip(
            &unlisted,
            CertificateTerms::new("viewer/unlisted".parse().unwrap(), Vec::new()),
            &Default::default(),
        )
        .unwrap();
    cluster.line(&format!("--tls-dir {unlisted} zone list"));
    cluster.await_health("viewer/unlisted expires", true);
    let listed = admin(&cluster).ask("list", &v1::GetTrustRequest::default()).unwrap().issued;
    assert!(
        listed.iter().any(|one| (&one.key_id, one.expires_unix_millis)
            == (&before.key_id(), before.expires_millis))
    );
    let early = issue(&cluster, "viewer/early");
    set_clock(0);
    wait::until("the member to renew again", WITHIN, || (!is_early()).then_some(()));
    cluster.line("cert revoke viewer/early");
    cluster.refuses_soon(&format!("--tls-dir {early} volume list"), "is revoked");
    set_clock(70);
    cluster.await_health("viewer/prometheus expires", true);
    cluster.line("cert revoke viewer/prometheus");
    cluster.await_health("viewer/prometheus", false);
}

#[test]
fn the_authority_is_replaced_under_a_writer() {
    if !needs::has_all("new authority", &[Need::Fuse]) {
        return;
    }
    let cluster = Cluster::start(&["--tls", "--no-mount", "--nodes", "3"]);
    cluster.line("volume create db --size 64MiB --wait");
    cluster.line("attach db");
    let writer = Writer::start(&cluster.fuse_file("db"), 256);
    let (laptop, token) = (issue(&cluster, "operator/ada"), cluster.line("cluster token"));
    assert!(shell(&cluster, "cp -r tls/member-1 stolen"));
    let step = |from_step| {
        admin(&cluster).ask("rotate", &v1::RotateAuthorityRequest { from_step, force: false })
    };
    wait::until_ok("the first step", WITHIN, || step(Some(0)));
    wait::until("all but one to follow", WITHIN, || {
        step(Some(1)).ok().filter(|now| now.waits_for == ["operator/ada"])
    });
    cluster.await_health("ZONE_AUTHORITY", true);
    assert_eq!(step(Some(1)).unwrap().step, 1);
    let mut rotation = cluster.command();
    rotation.env("ASHLAR_DEV_DIR", cluster.folder()).args(["--timeout", "60", "cert", "rotate"]);
    let mut rotation = rotation.spawn().unwrap();
    let end = wait::until("the new authority", WITHIN, || {
        drop(cluster.ashlar(&["--tls-dir", &laptop, "cert", "renew", "--if-due"]));
        rotation.try_wait().unwrap()
    });
    assert!(end.success());
    cluster.line(&format!("--tls-dir {laptop} volume list"));
    assert!(shell(&cluster, "cat tls/admin/ca.crt >>stolen/ca.crt && ! ls tls/node-*/ca.key"));
    for member in cluster.members() {
        cluster.refuses_soon(
            &format!("--tls-dir {} --endpoint {member} volume list", path(&cluster, "stolen")),
            "unknown authority",
        );
    }
    let request = v1::IssueCertificateRequest { token: token.trim().into(), ..Default::default() };
    assert!(admin(&cluster).ask("join", &request).unwrap_err().summary().contains("was replaced"));
    join(&cluster, &cluster.line("cluster token"), "client/new").unwrap();
    cluster.kill("node-1");
    cluster.wait_whole(WITHIN);
    let before = writer.count();
    wait::until("more writes", WITHIN, || (writer.count() > before + 50).then_some(()));
    let (file, seen) = (writer.path().to_owned(), writer.finish());
    assert_eq!(seen.error, None);
    writer::assert_there(&file, &seen);
}

#[test]
fn the_network_gets_no_plain_call_after_the_move_and_no_site_of_a_browser() {
    if !needs::has_all("browsers", &[Need::Tool("openssl"), Need::Tool("curl")]) {
        return;
    }
    let cluster = Cluster::start(&SMALL);
    let allow_plain = |allows: bool| {
        let (allows_plain, client_token) = (Some(allows), allows.to_string());
        admin(&cluster)
            .ask("move", &v1::SetTrustRequest { allows_plain, client_token, ..Default::default() })
            .unwrap();
        let is_known = format!("grep 'plain {allows}' tls/member-1/policy");
        wait::until("the member to follow", WITHIN, || shell(&cluster, &is_known).then_some(()));
    };
    allow_plain(true);
    let folders = ["admin/ada", "client/host"].map(|name| issue(&cluster, name));
    allow_plain(false);
    wait::until("a renewal to end the move", WITHIN, || {
        cluster.line(&format!("--tls-dir {} cert renew --if-due", folders[1]));
        shell(&cluster, "grep 'plain false' client-host/policy").then_some(())
    });
    let mock = TcpListener::bind("127.0.0.1:0").unwrap();
    mock.set_nonblocking(true).unwrap();
    let mut first_bytes = Vec::new();
    for folder in &folders {
        let line = format!(
            "--tls-dir {folder} --endpoint {} --timeout 2 zone list",
            mock.local_addr().unwrap()
        );
        let mut command = cluster
            .command()
            .args(line.split(' '))
            .stderr(std::process::Stdio::null())
            .spawn()
            .unwrap();
        wait::until("the command to give up", WITHIN, || {
            mock.accept().and_then(|(stream, _)| stream.take(1).read_to_end(&mut first_bytes)).ok();
            command.try_wait().unwrap()
        });
    }
    first_bytes.dedup();
    assert_eq!(first_bytes, [0x16], "only handshakes");

    let viewer = issue(&cluster, "viewer/ada");
    let login = cluster
        .json(&format!("--tls-dir {viewer} console --authority {}", path(&cluster, "console.crt")));
    let visit = format!("curl --noproxy '*' --fail --cacert console.crt {}", login["url"]);
    assert!(shell(&cluster, &visit));
    for (host, folder) in [("www.example.com", "site"), ("192.0.2.1", "address")] {
        cluster.line(&format!("cert issue client/site {} --host {host}", path(&cluster, folder)));
        let verifies = |authority| {
            shell(
                &cluster,
                &format!(
                    "openssl verify -CAfile {authority} -untrusted site/ca.crt {folder}/tls.crt"
                ),
            )
        };
        assert!(verifies("site/ca.crt") && !verifies("console.crt"));
    }
    cluster.line("cert revoke viewer/ada");
    wait::until("the login to end", WITHIN, || (!shell(&cluster, &visit)).then_some(()));

    let script = "openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-384 -nodes -subj /CN=x -keyout key -out csr &&
        openssl pkey -in key -pubout -outform der -out public";
    assert!(shell(&cluster, script));
    let (name, csr) = ("viewer/x".into(), fs::read_to_string(path(&cluster, "csr")).unwrap());
    let issued = admin(&cluster)
        .ask("issue", &v1::IssueCertificateRequest { name, csr, ..Default::default() });
    let terms = CertificateTerms::from_pem(&issued.unwrap().certificate).unwrap();
    assert_eq!(terms.public_key, fs::read(path(&cluster, "public")).unwrap());
}

#[test]
fn a_replacement_of_the_authority_outlives_a_restore_and_lists_whom_it_locks_out() {
    let cluster = Cluster::start(&SMALL);
    let idle = issue(&cluster, "viewer/idle");
    assert!(shell(&cluster, "chmod 640 viewer-idle/tls.key"));
    cluster.line(&format!("cert issue viewer/idle {idle} --replace"));
    assert!(shell(&cluster, "test $(stat -c %a viewer-idle/tls.key) = 640"));
    cluster.refuses(&format!("cert issue viewer/ghost {idle}/tls.key/folder"), "no folder");
    let [backup, config] = ["backup", "config/member-1.toml"].map(|name| path(&cluster, name));
    cluster.line(&format!("controlplane backup {backup}"));
    admin(&cluster)
        .ask("rotate", &v1::RotateAuthorityRequest { from_step: Some(0), force: false })
        .unwrap();
    wait::until("the first step", WITHIN, || {
        shell(&cluster, "grep 'step 1' tls/member-1/ca.crt").then_some(())
    });
    cluster.line("dev stop member-1");
    cluster.line("cert renew --if-due");
    assert!(shell(&cluster, "rm -r data/member-1"));
    cluster.line(&format!("controlplane restore {backup} --config {config}"));
    cluster.line("dev start member-1");
    cluster.await_health("ZONE_AUTHORITY", true);
    cluster.line("cert rotate --force");
    let listed = cluster.json("cert list")["certificates"].as_array().unwrap().clone();
    let viewers = listed.iter().filter(|one| one["name"].as_str().unwrap().starts_with("viewer/"));
    assert_eq!(viewers.map(|one| &one["state"]).collect::<Vec<_>>(), ["revoked"; 2]);
    cluster.wait_whole(WITHIN);
}

/// As the keeper of that folder does, if it can write nothing there.
fn report(cluster: &Cluster, folder: &str) -> Result<(), String> {
    let holder = client(cluster, Credentials::open(folder.into(), true));
    let answer = holder.ask("report", &v1::ReportCertificateRequest::default());
    answer.map(drop).map_err(|failure| failure.summary())
}

#[test]
fn a_forced_rotation_names_the_certificates_that_it_locks_out() {
    let cluster = Cluster::start(&SMALL);
    let laptop = issue(&cluster, "operator/ada");
    let rotated = cluster.json("--timeout 60 cert rotate --force");
    assert_eq!(rotated["locked_out"], serde_json::json!(["operator/ada"]));
    cluster.refuses_soon(&format!("--tls-dir {laptop} volume list"), "authority");
    let calls = cluster.json("audit RotateAuthority")["entries"].as_array().unwrap().len();
    assert!((1..=4 * cluster.members().len()).contains(&calls), "{calls} entries for three steps");
}

#[test]
fn a_newer_certificate_of_the_same_name_hides_no_holder_from_health() {
    if !needs::has_all("late holders", &[Need::Tool("faketime")]) {
        return;
    }
    let cluster = Cluster::start(&[&SMALL[..], &["--clocks"]].concat());
    for (name, life) in [("expires", "90d"), ("expired", "69d")] {
        cluster.line(&format!("cert issue client/{name} {} --for {life}", path(&cluster, name)));
        let newer = path(&cluster, &format!("{name}-newer"));
        cluster.line(&format!("cert issue client/{name} {newer} --for 900d"));
    }
    assert!(shell(&cluster, "echo +$((70 * 86400)) >clock && mv clock clocks/member-1"));
    for name in ["expires", "expired"] {
        wait::until_ok("a warning", WITHIN, || {
            drop(report(&cluster, &path(&cluster, name)));
            report(&cluster, &path(&cluster, &format!("{name}-newer")))?;
            let said = cluster.ashlar(&["health"]).1;
            if said.contains(&format!("client/{name} {name} at")) { Ok(()) } else { Err(said) }
        });
        soon(&cluster, &format!("cert revoke client/{name}"));
        cluster.await_health(&format!("client/{name}"), false);
    }
}

#[test]
fn a_new_authority_waits_for_every_copy_of_a_clients_folder() {
    let cluster = Cluster::start(&SMALL);
    let node = issue(&cluster, "client/kubernetes");
    assert!(shell(&cluster, "cp -r client-kubernetes secret"));
    let step = |from_step| {
        let request = v1::RotateAuthorityRequest { from_step, force: false };
        admin(&cluster).ask("rotate", &request).map_err(|failure| failure.summary())
    };
    wait::until_ok("the first step", WITHIN, || step(Some(0)));
    wait::until_ok("a wait for the secret alone", WITHIN, || {
        report(&cluster, &path(&cluster, "secret"))?;
        soon(&cluster, "cert renew --if-due");
        soon(&cluster, &format!("--tls-dir {node} cert renew --if-due"));
        let waits_for = step(None)?.waits_for;
        if waits_for == ["client/kubernetes"] { Ok(()) } else { Err(format!("{waits_for:?}")) }
    });
}

#[test]
fn only_a_host_itself_or_an_admin_reports_its_drives_and_no_text_leaves_its_command() {
    let cluster = Cluster::start(&SMALL);
    let node =
        admin(&cluster).ask("list", &v1::ListNodesRequest::default()).unwrap().nodes.remove(0);
    let drive =
        v1::ReportedDrive { node: node.id, mount_point: "/srv/1".into(), ..Default::default() };
    let report = v1::ReportHostRequest {
        name: "h1".into(),
        address: node.primary_address.rsplit_once(':').unwrap().0.into(),
        drives: vec![drive.clone()],
        caller: "admin/me".into(),
        ..Default::default()
    };
    let send = |name: &str, report: &v1::ReportHostRequest| {
        let folder = path(&cluster, &format!("reporter-{}", name.replace('/', "-")));
        cluster.must(&["cert", "issue", name, &folder, "--replace"]);
        let caller = client(&cluster, Credentials::open(folder.into(), true));
        caller.ask("report", report).err().and_then(|failure| failure.reason().map(str::to_owned))
    };
    let (own, denied) = (format!("node/a/{}", node.id), Some("PERMISSION_DENIED".to_owned()));
    for stranger in ["viewer/v", "client/c", "client/shop/c", "operator/o", "node/a/77"] {
        assert_eq!(send(stranger, &report), denied, "{stranger}");
    }
    assert_eq!(send(&own, &v1::ReportHostRequest { member: 1, ..report.clone() }), denied);
    let breaks_out = v1::ReportedDrive { mount_point: "/srv` and `reboot".into(), ..drive };
    for bad in [
        v1::ReportHostRequest { name: "h1; reboot".into(), ..report.clone() },
        v1::ReportHostRequest { drives: vec![breaks_out], ..report.clone() },
    ] {
        assert_eq!(send(&own, &bad).as_deref(), Some("INVALID_PARAMETER"));
    }
    assert!(!cluster.line("drive list").contains("/srv"));
    assert_eq!(send(&own, &report), None);
    assert!(cluster.line("drive list --host h1").contains("/srv/1"));
}

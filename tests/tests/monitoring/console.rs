//! The console in a headless Chromium.

use super::*;

/// The page after its script has run for a few seconds. The browser resolves no name, so it reaches only loopback.
fn page(url: &str) -> String {
    let profile = tempfile::tempdir().unwrap();
    output_of(
        Command::new("chromium")
            .args([
                "--headless",
                "--no-sandbox",
                "--disable-gpu",
                "--no-proxy-server",
                "--disable-background-networking",
            ])
            .args([
                "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.*",
                "--timeout=4000",
                "--virtual-time-budget=3000",
            ])
            .arg(format!("--user-data-dir={}", profile.path().display()))
            .args(["--dump-dom", url]),
    )
}

fn await_page(url: &str, parts: &[&str]) -> String {
    wait::until_ok(&parts.join(", "), WITHIN, || {
        let page = page(url);
        if parts.iter().all(|part| page.contains(part)) { Ok(page) } else { Err(page) }
    })
}

#[test]
fn the_console_shows_faults_beside_a_dead_zone_and_text_stays_text() {
    if !needs::has_all("console", &[Need::Tool("chromium")]) {
        return;
    }
    let mut cluster =
        Cluster::start_region(&["--zones", "2", "--members", "1", "--nodes", "3", "--no-mount"]);
    let url = printed(&mut cluster, "console: ");
    must(&cluster, "snapshot create demo --name first");
    await_page(
        &url,
        &["<title>Ashlar: ok", ">demo<", ">first<", ">node-3<", ">succeeded<", "<path"],
    );

    let markup = "<img src=x onerror=alert(1)>";
    cluster.must(&[
        "throttle",
        "set",
        "--zone",
        "a",
        "--api",
        "GrowVolume",
        "--rate",
        "0",
        "--reason",
        markup,
    ]);
    cluster.signal("a-node-2", Signal::SIGSTOP);
    cluster.signal("b-member-1", Signal::SIGSTOP);
    let page = await_page(
        &url,
        &["zone b · ZONE_ANSWERS", "zone a · ZONE_NODES_UP", ">node-dead<", "&lt;img src=x"],
    );
    assert!(
        !page.contains("<img") && page.find("ZONE_ANSWERS") < page.find("ZONE_NODES_UP"),
        "{page}"
    );

    let page = await_page(
        &url,
        &["Zone a: node-2 is down", "(who is affected)", "class=\"bar\"", "Mean write"],
    );
    let follow = |page: &str, kind: &str, parts: &[&str]| {
        let address = page.split('"').find(|it| it.starts_with(&format!("#/a/{kind}/"))).unwrap();
        await_page(&format!("{}/{address}", url.trim_end_matches('/')), parts)
    };
    follow(&page, "incident", &[">Timeline<", "node-2 is dead"]);
    follow(&page, "volume", &[">Findings<", ">Replicas<"]);
    follow(&page, "operation", &[">Attempts<"]);
    follow(&page, "host", &[">Disks<", ">Control plane<"]);
    follow(&follow(&page, "node", &[">replication network<"]), "disk", &["scrubs done"]);
    cluster.signal("a-node-2", Signal::SIGCONT);
    cluster.signal("b-member-1", Signal::SIGCONT);
    must(&cluster, "throttle set --zone a --caller console --rate 0");
    let page = await_page(&url, &["caller=console", "<title>Ashlar: warning", ">Volumes<"]);
    assert!(!page.contains(">demo<"), "its calls are refused: {page}");
    cluster.stop();
}

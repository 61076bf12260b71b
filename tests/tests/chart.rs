//! The Helm chart as it is rendered, and its script that renews the secret (docs/use/kubernetes-driver.md).
//! `containers/kubernetes.rs` installs the chart, and runs its pods.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests panic on failure")]

use std::fs;
use std::process::Command;
use std::time::Duration;

use ashlar_tests::cluster::Cluster;
use ashlar_tests::needs::{self, Need};
use ashlar_tests::{binary, wait};
use ashlar_tls::CertificateTerms;
use serde_json::Value;

const WITHIN: Duration = Duration::from_secs(120);

fn render(version: &str, values: &str) -> String {
    try_render(version, values).unwrap()
}

/// With single blanks for all white space. The error is what Helm has printed.
fn try_render(version: &str, values: &str) -> Result<String, String> {
    let mut helm = Command::new("helm");
    helm.args(["template", "ashlar", "packaging/chart", "--kube-version", version]);
    helm.args(["--set", "image=ashlar,endpoint=127.0.0.1:7100", "--set", values]);
    let output = helm.current_dir(binary::repository()).output().unwrap();
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).into_owned());
    }
    Ok(String::from_utf8(output.stdout).unwrap().split_whitespace().collect::<Vec<_>>().join(" "))
}

/// The version of Kubernetes, values, what the result has, and what it lacks.
const CASES: [(&str, &str, &[&str], &[&str]); 6] = [
    (
        "1.34.0",
        "storageClasses.small.iops=1000000,nodeSelector.disk=yes,snapshots=true,sidecars.resizer=own:1",
        &[
            r#"parameters: iops: "1000000" ---"#,
            r#"nodeSelector: {"disk":"yes"}"#,
            "image: own:1",
            "name: wait-for-package",
            "storageCapacity: true",
            "--enable-capacity",
            "[csistoragecapacities]",
            "cert renew --if-due",
            r#"[secrets], resourceNames: ["ashlar"], verbs: [patch]"#,
        ],
        &["--feature-gates", "is-default-class", "groupsnapshot"],
    ),
    (
        "1.34.0",
        "storageClasses.a.reclaimPolicy=Retain,storageClasses.a.default=true,storageClasses.a.copies=2,\
         storageClasses.a.mountOptions={discard,nosuid},storageClasses.b.mountOptions=sync",
        &[
            r#"name: a annotations: {storageclass.kubernetes.io/is-default-class: "true"}"#,
            r#"reclaimPolicy: Retain mountOptions: ["discard","nosuid"]"#,
            r#"reclaimPolicy: Delete mountOptions: ["sync"]"#,
            r#"parameters: copies: "2" ---"#,
        ],
        &[],
    ),
    (
        "1.31.9",
        "sidecarArgs.attacher={--timeout=5m},sidecarArgs.registrar={--v=5},controllerNodeSelector.a=b",
        &[
            "RecoverVolumeExpansionFailure=false",
            r#"--timeout=60s - "--timeout=5m""#,
            r#"csi.sock - "--v=5""#,
            r#"nodeSelector: {"a":"b"}"#,
        ],
        &[],
    ),
    (
        "1.34.0",
        "snapshots=true,groupSnapshots=true,secret=",
        &["CSIVolumeGroupSnapshot=true", "kind: VolumeGroupSnapshotClass"],
        &["[secrets]", "/secret"],
    ),
    (
        "1.34.0",
        "project=shop,renewSecret=false",
        &["storageCapacity: false"],
        &["--enable-capacity", "[secrets]", "name: renewer"],
    ),
    // As after `helm upgrade --reuse-values` from the first chart.
    (
        "1.34.0",
        "imagePullPolicy=null,renewSecret=null,controllerNodeSelector=null,capacity=null,sidecarArgs=null",
        &["name: renewer", "storageCapacity: false"],
        &[": null"],
    ),
];

#[test]
fn each_value_of_the_chart_reaches_its_place() {
    if !needs::has_all("chart", &[Need::Tool("helm")]) {
        return;
    }
    for (version, values, has, lacks) in CASES {
        let text = render(version, values);
        has.iter().for_each(|words| assert!(text.contains(words), "no {words} in {text}"));
        lacks.iter().for_each(|words| assert!(!text.contains(words), "{words} in {text}"));
        let count = |words| text.matches(words).count();
        assert_eq!(count(" image: "), count(" imagePullPolicy: IfNotPresent "), "{text}");
    }
    assert!(!render("1.34.0", "imagePullPolicy=Never").contains("IfNotPresent"));
}

#[test]
fn a_certificate_that_is_due_is_written_back_unless_the_secret_has_changed() {
    if !needs::has_all("renewer", &[Need::Tool("faketime")]) {
        return;
    }
    let cluster = Cluster::start(&["--tls", "--no-mount", "--members", "1", "--nodes", "3"]);
    let secret = cluster.folder().join("secret");
    cluster.line(&format!("cert issue client/kubernetes {}", secret.display()));
    fs::write(secret.join("token"), "").unwrap();
    let shell = |days: u32, script: &str| {
        let mut command = Command::new("sh");
        let mocks = r#"curl() { cat changes >&3; echo 200; }; ashlar() { faketime -f "$LATER" "$ASHLAR" "$@"; }"#;
        command.args(["-c", &format!("exec 3>&1 >&2; {mocks}; {script}")]);
        command.env("LATER", format!("+{days}d")).env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
        command.env("ASHLAR", binary::ashlar()).env("ASHLAR_ENDPOINT", &cluster.members()[0]);
        command.env("SECRET_DIR", &secret).env("ACCOUNT_DIR", &secret);
        command.envs(
            ["SECRET", "KUBERNETES_SERVICE_HOST", "KUBERNETES_SERVICE_PORT"].map(|name| (name, "")),
        );
        wait::until_ok(script, WITHIN, || {
            let output = command.current_dir(binary::repository()).output().unwrap();
            let [said, errors] =
                [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap());
            if output.status.success() { Ok(said) } else { Err(errors) }
        })
    };
    assert_eq!(shell(29, ". packaging/chart/renew.sh"), "");
    let old = fs::read_to_string(secret.join("tls.crt")).unwrap();
    let terms = |text: &str| CertificateTerms::from_pem(text).unwrap();
    wait::until("a later expiry", WITHIN, || {
        let patch: Vec<Value> =
            serde_json::from_str(&shell(31, ". packaging/chart/renew.sh")).unwrap();
        let [expected, new] = ["test", "replace"].map(|op| {
            let step =
                patch.iter().find(|step| step["op"] == op && step["path"] == "/data/tls.crt");
            shell(0, &format!("echo {} | base64 -d >&3", step.unwrap()["value"]))
        });
        assert_eq!((&expected, terms(&new).public_key), (&old, terms(&old).public_key));
        (terms(&new).expires_millis > terms(&old).expires_millis).then_some(())
    });
}

const ZONE_IN_PODS: &str = "endpoint=,cluster.enabled=true";

#[test]
fn the_values_of_a_zone_in_pods_reach_their_places() {
    if !needs::has_all("chart", &[Need::Tool("helm")]) {
        return;
    }
    let plain = render("1.34.0", &format!("{ZONE_IN_PODS},storageClasses.other.default=false"));
    for words in
        ["is-default-class", "--node-selector=ashlar.dev/storage=true", "name: health-monitor"]
    {
        assert!(plain.contains(words), "no {words} in {plain}");
    }
    for words in ["nsenter", "name: renewer", "PodMonitor", "--capacity="] {
        assert!(!plain.contains(words), "{words} in {plain}");
    }
    let values = "cluster.nodeSelector.disk=true,cluster.drives={/mnt/a b},cluster.capacity=1000000000000,\
        cluster.replicationNetwork=10.2.0.0/24,cluster.prometheusOperator=true,storageClasses.ashlar.default=false";
    let text = render("1.29.0", &format!("{ZONE_IN_PODS},{values}"));
    for words in [
        r#""--node-selector=disk=true""#,
        r#"nodeSelector: {"disk":"true"}"#,
        r#""--drive=/mnt/a b""#,
        r#"hostPath: {path: "/mnt/a b", type: Directory}"#,
        "--capacity=1000000000000",
        "--replication-network=10.2.0.0/24",
        "alert: AshlarNoLeader",
    ] {
        assert!(text.contains(words), "no {words} in {text}");
    }
    assert!(!text.contains("is-default-class") && !text.contains("ashlar.dev/storage"), "{text}");
}

#[test]
fn values_with_which_a_zone_in_pods_would_be_unsafe_are_refused() {
    if !needs::has_all("chart", &[Need::Tool("helm")]) {
        return;
    }
    for (values, words) in [
        ("endpoint=10.0.0.1:7100", "give only one of the two"),
        ("cluster.tolerations[0].operator=Exists", "would let every drain pass"),
        ("cluster.drive={/mnt/a}", "cluster.drive is not a value"),
        ("cluster.drives=/mnt/a", "must be a list"),
        ("cluster.drives={/mnt/a,/mnt/a}", "must be different folders"),
        ("cluster.dataDir=data", "must be the full path"),
        ("drives={/mnt/a}", "write cluster.drives"),
        ("cluster.drives={/dev/sdb}", "is a device"),
        ("cluster.capacity=50%", "must be a size"),
        ("cluster.capacity=50MiB", "must be a size"),
        ("cluster.primaryNetwork=eth1", "must be a network"),
        ("cluster.initialNodes=0", "a number from 1"),
    ] {
        let said = try_render("1.34.0", &format!("{ZONE_IN_PODS},{values}")).unwrap_err();
        assert!(said.contains(words), "{values}: {said}");
    }
}

/// Helm reads no file outside a chart, and warns of each symbolic link.
#[test]
fn the_chart_has_a_copy_of_the_present_alert_rules() {
    let [rules, copy] = ["monitor/alerts.yml", "packaging/chart/files/alerts.yml"];
    let read = |file| fs::read(binary::repository().join(file)).unwrap();
    assert!(read(rules) == read(copy), "run: cp {rules} {copy}");
}

//! The Helm chart as it is rendered, and its script that renews the secret (docs/use/kubernetes.md). No Kubernetes runs.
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

/// With single blanks for all white space.
fn render(version: &str, values: &str) -> String {
    let mut helm = Command::new("helm");
    helm.args(["template", "ashlar", "packaging/chart", "--kube-version", version]);
    helm.args(["--set", "image=ashlar,endpoint=127.0.0.1:7100", "--set", values]);
    let output = helm.current_dir(binary::repository()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().split_whitespace().collect::<Vec<_>>().join(" ")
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

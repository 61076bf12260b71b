//! A zone that a release has stored (`tests/released/`) opens whole with today's binary, has all its volumes with their
//! content, and keeps new writes across a restart.
//!
//! The stored zone and what is expected of it never change: if this test fails, an upgrade would.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests panic on failure")]

use std::fs::{self, File};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use ashlar_tests::cluster::Cluster;
use ashlar_tests::nbd::NbdDaemon;
use ashlar_tests::needs::{self, Need};
use ashlar_tests::{binary, wait};
use serde_json::{Value, json};

use crate::checksum_table::{await_converted, is_converted};

pub(crate) const NEEDS: &[Need] = &[
    Need::Root,
    Need::Tool("ip"),
    Need::Tool("nsenter"),
    Need::Tool("tar"),
    Need::Tool("timeout"),
    Need::Tool("sha256sum"),
    Need::Tool("qemu-io"),
];

const WITHIN: Duration = Duration::from_secs(120);

/// What is known of a stored zone.
struct StoredZone {
    commit: &'static str,
    /// The store of each node. A node that had created a new store would be filled by the others, and the zone would still
    /// be whole.
    stores: [&'static str; 4],
    /// The volumes that have content, and its SHA-256 as it was recorded with the release.
    contents: &'static [(&'static str, &'static str)],
    chunks: u64,
    /// What `ashlar volume list` reports. It may have more fields.
    volumes: fn() -> Vec<Value>,
    /// Checks what else it has.
    check_more: fn(&Cluster),
    /// Its stores have the checksum table already, so `upgrade finalize` does not convert them.
    has_checksum_table: bool,
}

const FIRST: StoredZone = StoredZone {
    commit: "69206d0",
    chunks: 18,
    volumes: first_volumes,
    check_more: |_| (),
    has_checksum_table: false,
    stores: [
        "eb6062f1fe0e4fd45002cab60fc20a40",
        "bbb7c0bfa18daa196f5ecb85b5edc9b0",
        "2282c159626f94b7f003d2c9fa637457",
        "7c270fd957e8074739553508d02a0ec9",
    ],
    contents: &[
        ("kept", "b47902cb2551f8ebb9c61c56a23e9281b9822857c13dfdb7373d637d38a17d82"),
        ("pair", "3a0cc8ce646360ff61768fd6c9ddd756b76686de622b9696fb0972346df7e9ea"),
    ],
};

const SECOND: StoredZone = StoredZone {
    commit: "98057294",
    chunks: 19,
    volumes: second_volumes,
    check_more: |_| (),
    has_checksum_table: false,
    stores: [
        "0a8768ba2fee24e8083fde2d458d7ed2",
        "7e594c8b6d28d144dc8abd00fa48cb65",
        "79f6a3d65db73530824b032ef2f94819",
        "9e9eced3d7338fd4f969c060e50e159b",
    ],
    contents: &[
        ("kept", "19f833836be21711058681a66140cad71695de4a1981f9960b70831a223e8d8e"),
        ("pair", "168ab1ac0d318421ccf934d6ae2261a05dd7d9e701175359fff024d545840b8f"),
    ],
};

const THIRD: StoredZone = StoredZone {
    commit: "91f60c66",
    chunks: 22,
    volumes: third_volumes,
    check_more: check_third,
    has_checksum_table: false,
    stores: [
        "2e9778ed0c01db4aa76bf72013cb9de2",
        "00aaf6032bce41e38d911df283665d64",
        "5ff7d3cece20cada9e8e10a1f1f64ddd",
        "5c14003e9683e4dfcc88a559975f7b72",
    ],
    contents: &[("kept", KEPT), ("secret", SECRET), ("restored", KEPT_FIRST)],
};

const FOURTH: StoredZone = StoredZone {
    commit: "24d60307",
    chunks: 24,
    volumes: fourth_volumes,
    check_more: check_fourth,
    has_checksum_table: true,
    stores: [
        "cf7bc8d02e9ff372f2d3a256e98f44d5",
        "79608c121659c72f584adb1338635233",
        "fcc5474a07bf35f383c1439a53de3386",
        "7af762d28180efdbcbf2791144e5eb4b",
    ],
    contents: &[
        ("base", "939888b1f9460821f57296106d3539e972c5638f6a938b2ba2cb8428ba38c767"),
        ("child", "5084128f3304ec9167076a06f5d06f75e05b2841ced52c2f5b89ffd3e7d3c07c"),
        ("undone", BASE_LATER),
        ("secret", "1d6956e46a1c9434231a1058a3ac139428d467950c2bcc3e499675236292e346"),
        ("secretchild", "ab00460bd5fe3446676b8068da7d0606a6a487d23a2fc84092d071957a01d44a"),
    ],
};

const BASE_OFFSITE: &str = "15998312dcacc2717ffa27e505403b77e9cbea3c9b6646e7e9da5f04f16afe3e";
const BASE_LATER: &str = "41e327afbfa3498f954726275d57d87ac157896037f6c2d009830a81e6d54bd5";
const KEPT: &str = "7fadffdec92d972c48de9c6074d5b15fd3dae46cd6a9259e45947e2b1f81bc2e";
const KEPT_FIRST: &str = "f68ba1a8fc0d4a503e57cdfb2d29a88ead57ed3cbda331694981c1bec32943b1";
const KEPT_SECOND: &str = "d12d792f83793073ad86f1c9880b548c1d0643c08a036c48ec5d42fe9291ccfd";
const SECRET: &str = "0b7302a6952ee6662ff0f74418c20027befbac28031590d302d5513367d9f08b";

/// The new write. It begins and ends inside blocks, whose other bytes must stay.
const WRITE_OFFSET: usize = 512;
const WRITE_BYTES: usize = 2 << 20;
const WRITE_PATTERN: u8 = 0xa5;

fn first_volumes() -> Vec<Value> {
    vec![
        json!({
            "name": "demo", "id": "vol-a-01a29410c5cb7f2d99e228203b3b4d57", "state": "in-use",
            "size_bytes": 1_073_741_824, "chunk_bytes": 67_108_864, "growing_to_bytes": 0,
            "copies_wanted": 3, "copies_min": 2, "error_after_millis": 0,
            "generation": 1, "created_unix_millis": 1_797_780_456_907_u64
        }),
        json!({
            "name": "kept", "id": "vol-a-01a29410c7057a6f82956b382a6f793f", "state": "available",
            "size_bytes": 67_108_864, "chunk_bytes": 67_108_864, "growing_to_bytes": 0,
            "copies_wanted": 3, "copies_min": 2, "error_after_millis": 0,
            "generation": 2, "created_unix_millis": 1_797_780_457_221_u64
        }),
        json!({
            "name": "pair", "id": "vol-a-01a29410c7b07f88bdd3c89d5772cccc", "state": "available",
            "size_bytes": 10_485_760, "chunk_bytes": 67_108_864, "growing_to_bytes": 0,
            "copies_wanted": 2, "copies_min": 1, "error_after_millis": 0,
            "generation": 4, "created_unix_millis": 1_797_780_457_392_u64
        }),
    ]
}

fn second_volumes() -> Vec<Value> {
    vec![
        json!({
            "name": "demo", "id": "vol-a-01a2c92890d57a8ca8e95ee517a80e64", "state": "in-use",
            "size_bytes": 1_073_741_824, "chunk_bytes": 67_108_864, "growing_to_bytes": 0,
            "copies_wanted": 3, "copies_min": 2, "error_after_millis": 0,
            "generation": 1, "created_unix_millis": 1_798_671_208_661_u64
        }),
        json!({
            "name": "kept", "id": "vol-a-01a2c92891f074a69ec20cdab481892b", "state": "available",
            "size_bytes": 134_217_728, "chunk_bytes": 67_108_864, "growing_to_bytes": 0,
            "copies_wanted": 3, "copies_min": 2, "error_after_millis": 0,
            "generation": 4, "created_unix_millis": 1_798_671_208_944_u64
        }),
        json!({
            "name": "pair", "id": "vol-a-01a2c92893027fe2b681be0babda81c4", "state": "available",
            "size_bytes": 10_485_760, "chunk_bytes": 67_108_864, "growing_to_bytes": 0,
            "copies_wanted": 2, "copies_min": 1, "error_after_millis": 0,
            "generation": 4, "created_unix_millis": 1_798_671_209_218_u64
        }),
    ]
}

fn third_volumes() -> Vec<Value> {
    let volume = |name, id: &str, mebibytes: u64, iops_max, created: u64| {
        json!({
            "name": name, "id": format!("vol-a-01a2cf03{id}"), "size_bytes": mebibytes << 20,
            "chunk_bytes": 67_108_864, "copies_wanted": 3, "copies_min": 2, "iops_max": iops_max,
            "encrypted": name == "secret", "restore": null, "created_unix_millis": created
        })
    };
    vec![
        volume("demo", "4ba87727a0c140ea7a7bad4a", 1024, 0, 1_798_769_429_416),
        volume("kept", "4f297365b0ef803d704cd4e8", 128, 5_000, 1_798_769_430_313),
        volume("secret", "50c3785a9ce5062770f89567", 16, 0, 1_798_769_430_723),
        volume("restored", "80a173a5844e5b6e0d05f360", 128, 0, 1_798_769_442_977),
    ]
}

fn fourth_volumes() -> Vec<Value> {
    let volume = |name: &str, id: &str, mebibytes: u64| {
        json!({
            "name": name, "id": format!("vol-a-01a2e0f7{id}"), "size_bytes": mebibytes << 20,
            "copies_wanted": 3, "copies_min": 2, "encrypted": name.starts_with("secret")
        })
    };
    vec![
        volume("demo", "1a687a029926d4c86d105e6b", 1024),
        volume("base", "1b6d7be5b08bfc177a64c352", 128),
        volume("child", "1ec475d8acd35a957de43bba", 128),
        volume("secret", "1ffc76dfaa25caf1d42da1bd", 16),
        volume("secretchild", "22147aa3b5c66b819a23c0e5", 16),
        volume("undone", "22777dbd85b78eae656ec915", 128),
    ]
}

/// Each snapshot in the repository has the content with this SHA-256.
fn assert_snapshots(cluster: &Cluster, snapshots: &[(&str, &str)]) {
    let exports = tempfile::tempdir().unwrap();
    for (snapshot, wanted) in snapshots {
        let file = exports.path().join(snapshot);
        cluster.line(&format!("snapshot export {snapshot} {}", file.display()));
        assert_eq!(sha256(cluster, &file), *wanted, "the content of {snapshot}");
    }
}

/// Checks the local snapshots and backups of the zone that 24d60307 has stored.
fn check_fourth(cluster: &Cluster) {
    assert_snapshots(cluster, &[("base@offsite", BASE_OFFSITE), ("base@later", BASE_LATER)]);
    let local = ["one", "two", "undo-1"].map(|name| json!({"name": name, "grade": "consistent"}));
    assert_has(&cluster.json("snapshot list base --local")["snapshots"], &local);
}

/// Its snapshots, schedule and quota. The schedule may have become due since.
fn check_third(cluster: &Cluster) {
    let snapshots = [
        ("kept@first", KEPT_FIRST),
        ("kept@second", KEPT_SECOND),
        ("kept@8da790c1", KEPT),
        ("secret@first", SECRET),
    ];
    assert_snapshots(cluster, &snapshots);
    let schedule = json!({
        "name": "weekly", "volumes": [third_volumes()[1]["id"]], "interval_millis": 604_800_000, "keep": 4
    });
    assert_has(&cluster.json("snapshot schedule list")["schedules"], &[schedule]);
    let quota = json!({"project": "shop", "volumes_max": 5, "bytes_max": null});
    assert_has(&cluster.json("quota list")["quotas"], &[quota]);
}

/// A command for `program` that is killed after [`WITHIN`]: reads and writes of a volume wait without a limit.
fn bounded(cluster: &Cluster, program: impl AsRef<Path>) -> Command {
    let mut command = cluster.netns().command("timeout");
    command.args(["--foreground", "--signal=KILL"]).arg(WITHIN.as_secs().to_string());
    command.arg(program.as_ref()).env("ASHLAR_DEV_DIR", cluster.folder());
    command
}

/// Runs a command that must succeed; returns its output.
fn must(command: &mut Command) -> String {
    let output = command.output().unwrap();
    let said = String::from_utf8_lossy(&output.stdout).into_owned();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {}: {said}{error}", output.status);
    said
}

pub(crate) fn unpack(commit: &str, folder: &Path) {
    let archive =
        File::open(binary::repository().join(format!("tests/released/{commit}.tar.zst"))).unwrap();
    let mut tar = Command::new("tar")
        .args(["--extract", "--no-same-owner", "--file", "-", "--directory"])
        .arg(folder)
        .stdin(Stdio::piped())
        .spawn()
        .unwrap();
    let decoded = zstd::stream::copy_decode(archive, tar.stdin.take().unwrap());
    let status = tar.wait().unwrap();
    assert!(decoded.is_ok() && status.success(), "unpack the zone: {decoded:?}, tar: {status}");
}

/// Waits until the zone is whole with the members, stores and chunks that it had.
fn wait_whole(cluster: &Cluster, zone: &StoredZone) {
    cluster.wait_whole(WITHIN);
    wait::until_ok("the zone to be as it was stored", WITHIN, || {
        let status = cluster.must_status();
        let members = status["members"].as_array().unwrap().iter();
        let reachable = members.filter(|member| member["reachable"] == true).count();
        let nodes = status["nodes"].as_array().unwrap().iter();
        let stores: Vec<&str> = nodes.filter_map(|node| node["stores"][0]["id"].as_str()).collect();
        let is_as_stored =
            reachable == 3 && stores == zone.stores && status["chunks"]["whole"] == zone.chunks;
        if is_as_stored { Ok(()) } else { Err(status.to_string()) }
    });
}

/// Each entry of the list has the fields of the stored one.
fn assert_has(list: &Value, stored: &[Value]) {
    let listed = list.as_array().unwrap();
    assert_eq!(listed.len(), stored.len(), "{list}");
    for (found, wanted) in listed.iter().zip(stored) {
        for (field, value) in wanted.as_object().unwrap() {
            assert_eq!(&found[field.as_str()], value, "{field} of {found}");
        }
    }
}

/// Writes the whole content of a volume to a new file; returns the command's report.
fn export(cluster: &Cluster, volume: &str, file: &Path) -> Value {
    let mut command = bounded(cluster, binary::ashlar());
    command.args(["--timeout", "60", "volume", "export", volume]).arg(file);
    serde_json::from_str(&must(command.args(["--form", "raw", "-o", "json"]))).unwrap()
}

fn sha256(cluster: &Cluster, file: &Path) -> String {
    must(bounded(cluster, "sha256sum").arg(file)).split(' ').next().unwrap().to_owned()
}

/// Does the new write on an NBD socket (`write`), or checks that it is there (`read`).
fn pattern(cluster: &Cluster, verb: &str, socket: &Path) {
    let request = format!("{verb} -P {WRITE_PATTERN} {WRITE_OFFSET} {WRITE_BYTES}");
    let uri = format!("nbd+unix:///?socket={}", socket.display());
    must(bounded(cluster, "qemu-io").args(["-f", "raw", "-c"]).arg(request).arg(uri));
}

#[test]
fn the_zone_that_69206d0_stored_opens_whole_and_keeps_new_writes() {
    opens_whole(&FIRST);
}

#[test]
fn the_zone_that_98057294_stored_opens_whole_and_keeps_new_writes() {
    opens_whole(&SECOND);
}

#[test]
fn the_zone_that_91f60c66_stored_opens_whole_with_its_snapshots_and_keeps_new_writes() {
    opens_whole(&THIRD);
}

#[test]
fn the_zone_that_24d60307_stored_opens_whole_with_its_layers_and_keeps_new_writes() {
    opens_whole(&FOURTH);
}

fn opens_whole(zone: &StoredZone) {
    if !needs::has_all("released", NEEDS) {
        return;
    }
    let exports = tempfile::tempdir().unwrap();
    let before = |volume: &str| exports.path().join(format!("{volume}-before"));
    let mut cluster = Cluster::start_stored(&["--no-mount"], |folder| unpack(zone.commit, folder));
    wait_whole(&cluster, zone);
    // Before the exports: each attaches its volume, which begins a generation.
    assert_has(&cluster.json("volume list")["volumes"], &(zone.volumes)());
    (zone.check_more)(&cluster);

    for (volume, wanted) in zone.contents {
        export(&cluster, volume, &before(volume));
        assert_eq!(sha256(&cluster, &before(volume)), *wanted, "the content of {volume}");
    }
    // It was never written.
    let demo = export(&cluster, "demo", &before("demo"));
    assert!(demo["size_bytes"] == 1_073_741_824 && demo["data_bytes"] == 0, "{demo}");

    for (volume, _) in zone.contents {
        pattern(&cluster, "write", &NbdDaemon::new(&cluster, volume).socket);
        cluster.must(&["detach", volume]);
    }
    // Through the attachment that the release made.
    pattern(&cluster, "write", &cluster.socket());

    let is_as_stored = |node| is_converted(&cluster, node) == zone.has_checksum_table;
    assert!((1..=4).all(is_as_stored), "a rollback would fail");
    assert!(cluster.must(&["upgrade", "finalize"]).contains("is now at feature level"));
    await_converted(&cluster, 1..=4);
    cluster.stop();
    cluster.start_again();
    wait_whole(&cluster, zone);
    for (volume, _) in zone.contents {
        let mut wanted = fs::read(before(volume)).unwrap();
        wanted[WRITE_OFFSET..WRITE_OFFSET + WRITE_BYTES].fill(WRITE_PATTERN);
        let after = exports.path().join(format!("{volume}-after"));
        export(&cluster, volume, &after);
        let is_same = fs::read(after).unwrap() == wanted;
        assert!(is_same, "{volume} is not what it was with the new write on top");
    }
    pattern(&cluster, "read", &cluster.socket());
    (zone.check_more)(&cluster);
    cluster.stop();
}

//! Encrypted volumes: who can read them, and that everything else works as with others.

use std::fs;
use std::process::{Child, Command};

use ashlar_client::{Client, ErrorReason};
use ashlar_env::rng::{Rng, SeededRng};
use ashlar_tests::cluster::Cluster;
use ashlar_tests::needs::{self, Need};
use ashlar_tests::wait;
use ashlar_tests::writer::{self, Writer};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::{SMALL, WITHIN, issue, path};
use crate::settings::soon;

const MIB: usize = 1 << 20;

/// Does not compress, and has a text in each block.
fn content(text: &str, bytes: usize) -> Vec<u8> {
    let mut random = SeededRng::system();
    let mut all: Vec<u8> = (0..bytes / 8).flat_map(|_| random.next_u64().to_le_bytes()).collect();
    all.chunks_mut(4096)
        .for_each(|block| block[100..][..text.len()].copy_from_slice(text.as_bytes()));
    all
}

fn is_in(cluster: &Cluster, folder: &str, text: &str) -> bool {
    Command::new("grep")
        .args(["-rqF", text, &path(cluster, folder)])
        .env("LC_ALL", "C")
        .status()
        .unwrap()
        .success()
}

/// As on a host that has not got the key.
fn without_key<T>(cluster: &Cluster, work: impl FnOnce() -> T) -> T {
    let (key, away) = (path(cluster, "volume.key"), path(cluster, "away"));
    fs::rename(&key, &away).unwrap();
    let result = work();
    assert!(!fs::exists(&key).unwrap(), "a second key was made");
    fs::rename(away, key).unwrap();
    result
}

#[test]
fn nodes_and_repository_hold_no_plaintext_and_only_the_master_key_restores_it_in_another_zone() {
    let cluster = Cluster::start_region(&[&["--zones", "2", "--small"][..], &SMALL].concat());
    let (image, copy) = (path(&cluster, "image"), path(&cluster, "copy"));
    let mut secret =
        [content("top secret", 5 * MIB), vec![0; MIB], content("top secret", MIB)].concat();
    for (name, bytes, option) in
        [("open", &content("well known", MIB), ""), ("vault", &secret, "--encrypted")]
    {
        fs::write(&image, bytes).unwrap();
        cluster.line(&format!("volume import {image} --name {name} --zone a {option}"));
        cluster.line(&format!("snapshot create {name} --name first"));
    }
    assert_eq!(cluster.json("volume show vault")["encrypted"], true);
    without_key(&cluster, || {
        cluster.refuses(
            &format!("volume import {image} --name more --zone b --encrypted"),
            "a/vault uses the master key",
        );
    });
    for folder in ["data", "snapshots"] {
        assert!(
            is_in(&cluster, folder, "well known") && !is_in(&cluster, folder, "top secret"),
            "{folder}"
        );
    }
    let exports = |command: &str, wanted: &[u8]| {
        cluster.line(&format!("{command} {copy}"));
        assert!(fs::read(&copy).unwrap() == wanted, "{command}");
        fs::remove_file(&copy).unwrap();
    };
    exports("snapshot export vault@first", &secret);
    cluster.line("attach vault --no-fuse");
    let generation = cluster.json("volume show vault")["generation"].clone();
    fs::write(&image, "a".repeat(32)).unwrap();
    for (key, reason) in [(image.as_str(), "WRONG_KEY"), ("/no/such/key", "KEY_NEEDED")] {
        cluster.refuses(
            &format!("--key-file {key} attach vault --force --state {copy}.state"),
            reason,
        );
        cluster.refuses(&format!("--key-file {key} snapshot export vault@first {copy}"), reason);
    }
    assert_eq!(cluster.json("volume show vault")["generation"], generation, "nobody is fenced");
    exports("volume export vault", &secret);

    cluster.line("dev stop a-member-1 a-node-1 a-node-2 a-node-3");
    let member = cluster.json("controlplane members --zone b")["members"][0]["address"]
        .as_str()
        .unwrap()
        .to_owned();
    let in_b = format!("--endpoint {member}");
    cluster
        .line(&format!("{in_b} volume create filled --zone b --from-snapshot vault@first --wait"));
    exports(&format!("{in_b} volume export b/filled"), &secret);
    // A client that attaches at once fills it itself.
    cluster.line(&format!("{in_b} volume create used --zone b --from-snapshot vault@first"));
    tokio::runtime::Runtime::new().unwrap().block_on(use_by_library(
        &cluster,
        &member,
        &mut secret,
    ));
    wait::until("the restore to end", WITHIN, || {
        cluster.json(&format!("{in_b} volume show b/used"))["restore"].is_null().then_some(())
    });
    // Where the bitmap of the restore was.
    cluster.line(&format!("{in_b} volume grow b/used 8MiB --wait"));
    secret.resize(8 * MIB, 0);
    exports(&format!("{in_b} volume export b/used"), &secret);
    assert!(!is_in(&cluster, "data", "top secret"));
}

async fn use_by_library(cluster: &Cluster, member: &str, secret: &mut [u8]) {
    let builder = || Client::builder([member]).tls_dir(path(cluster, "tls/admin"));
    let wrong = builder().key_command("seq 30").connect().await.unwrap();
    assert_eq!(
        wrong.attach("b/used").send().await.unwrap_err().reason(),
        Some(ErrorReason::WrongKey)
    );
    assert!(wrong.create_volume("own", 1 << 20).encrypted(true).send().await.unwrap().encrypted);
    let client = builder()
        .key_command(format!("cat {}", path(cluster, "volume.key")))
        .connect()
        .await
        .unwrap();
    let volume = client.attach("b/used").send().await.unwrap();
    for at in [4090, 5 * MIB + 7, 7 * MIB - 10] {
        volume.write(at as u64, "top secret".into()).await.unwrap();
        secret[at..][..10].copy_from_slice(b"top secret");
    }
    volume.discard(8000, 9000).await.unwrap();
    secret[8000..17_000].fill(0);
    assert!(volume.read(0, 7 << 20).await.unwrap() == *secret);
    volume.detach(WITHIN).await.unwrap();
}

#[test]
fn no_second_master_key_is_made_and_after_a_rotation_under_a_writer_the_new_one_opens_everything() {
    if !needs::has_all("key rotation", needs::MOUNT) {
        return;
    }
    let cluster = Cluster::start(&SMALL);
    let [key, old_key, offsite, copy] =
        ["volume.key", "retired", "offsite", "copy"].map(|name| path(&cluster, name));
    let create = |name: &str| format!("volume create shop.{name} --size 4MiB --encrypted");
    let shop = format!("--tls-dir {}", issue(&cluster, "client/shop/web"));
    // One host has made its key, and no volume yet.
    cluster.line(&format!("{shop} {} --dry-run", create("db")));
    without_key(&cluster, || cluster.refuses(&create("db"), "exists already"));
    cluster.line("volume recycle-bin 1h");
    for name in ["db", "binned", "gone"] {
        cluster.line(&format!("{} --wait", create(name)));
    }
    cluster.line("snapshot create shop.gone --name last");
    fs::create_dir(&offsite).unwrap();
    let own = path(&cluster, "snapshots");
    cluster.line(&format!("snapshot copy shop.gone@last --repository {own} --to {offsite}"));
    cluster.line("snapshot delete shop.gone@last");
    cluster.line("volume delete shop.gone --purge --force");
    cluster.line("volume delete shop.binned");
    let needed = || cluster.json("volume show shop.db")["master_key"].as_str().unwrap().to_owned();
    let old = needed();
    without_key(&cluster, || cluster.refuses("attach shop.db", &old));

    cluster.line("attach shop.db");
    let writer = Writer::start(&cluster.fuse_file("shop.db"), 256);
    let new = cluster.json("key rotate --prepare")["fingerprint"].as_str().unwrap().to_owned();
    assert_eq!(cluster.json(&format!("{shop} key rotate"))["rewrapped"], 3);
    assert_eq!(cluster.json("key rotate")["rewrapped"], 0);
    assert_eq!(cluster.json(&format!("key rotate --repository {offsite}"))["rewrapped"], 1);
    assert_eq!(needed(), new);
    let audit = cluster.line("audit Rewrap");
    assert!(audit.contains(&new) && !audit.contains("proof"), "{audit}");
    assert!(cluster.line("events").contains(&new));
    let before = writer.count();
    wait::until("more writes", WITHIN, || (writer.count() > before + 20).then_some(()));
    let written = writer.finish();

    fs::rename(format!("{key}.old-{old}"), &old_key).unwrap();
    cluster.refuses(
        &format!("--key-file {old_key} key check"),
        &format!("{new}, but {old_key} has {old}"),
    );
    let mut check = cluster.command();
    check.env("ASHLAR_DEV_DIR", cluster.folder()).env("ASHLAR_KEY_COMMAND", "seq 30");
    assert!(
        check
            .args(["--key-file", &key, "--timeout", "60", "key", "check"])
            .status()
            .unwrap()
            .success()
    );
    cluster.line(&format!("snapshot --repository {offsite} export shop.gone@last {copy}"));
    cluster.line("detach shop.db");
    cluster.line("attach shop.db");
    writer::assert_there(&cluster.fuse_file("shop.db"), &written);
    let (code, _, said) =
        cluster.answer(&["--key-file", &old_key, "volume", "clone", "shop.db", "twin"]);
    assert!(code == 0 && said.contains("will not be able to open"), "{said}");
}

struct Standby(Child);

impl Drop for Standby {
    fn drop(&mut self) {
        kill(Pid::from_raw(self.0.id().cast_signed()), Signal::SIGTERM).ok();
        self.0.wait().ok();
    }
}

#[test]
fn a_host_insists_on_encryption_on_its_mount_options_and_on_its_nbd_clients() {
    let tools = ["nbdinfo", "findmnt", "mkfs.ext4"].map(Need::Tool);
    if !needs::has_all("a host that insists", &[needs::MOUNT, &tools].concat()) {
        return;
    }
    let cluster = Cluster::start(&SMALL);
    let folder = path(&cluster, "place");
    cluster.line("volume create e --size 16MiB --encrypted --wait");
    let [host, listed, other] =
        ["client/host", "client/vm", "client/vm2"].map(|name| issue(&cluster, name));
    let attached = cluster
        .json(&format!("--tls-dir {host} attach e --nbd-listen 127.0.0.1:0 --nbd-allow client/vm"));
    let address = attached["nbd_listen"].as_str().unwrap();
    for (client, is_served) in [(listed, true), (other, false)] {
        let uri = format!("nbds://{address}/e/ro?tls-certificates={client}");
        let asked = Command::new("nbdinfo").args(["--size", &uri]).output().unwrap();
        assert_eq!(asked.status.success(), is_served, "{asked:?}");
    }
    // No remount changes `data`.
    cluster.line(&format!(
        "mount e {folder} --mkfs ext4 --options encrypted,nosuid,_netdev,data=writeback"
    ));
    let shown = Command::new("findmnt").args(["-no", "OPTIONS", &folder]).output().unwrap();
    let shown = String::from_utf8_lossy(&shown.stdout);
    assert!(shown.contains("nosuid") && shown.contains("data=writeback"), "{shown}");
    cluster.line(&format!("umount {folder}"));
    cluster.refuses(&format!("mount e {folder} --options nonsense"), "options nonsense");
    cluster.line("detach e");
    standby_is_unfit_until_it_has_key_and_folder(&cluster);

    cluster.line("volume delete e --force");
    cluster.line("volume create e --size 16MiB --wait");
    cluster.refuses("attach e", "attach/e/encrypted");
    fs::remove_file(path(&cluster, "attach/e/encrypted")).unwrap();
    let generation = cluster.json("attach e")["generation"].clone();
    cluster.refuses(&format!("mount e {folder} --encrypted"), "NOT_ENCRYPTED");
    cluster.refuses(&format!("attach e --force --encrypted --state {folder}.2"), "NOT_ENCRYPTED");
    cluster.refuses(
        &format!("attach e --force --state {folder}{}", "x".repeat(100)),
        "a shorter folder",
    );
    assert_eq!(cluster.json("volume show e")["generation"], generation, "nobody is fenced");
}

fn standby_is_unfit_until_it_has_key_and_folder(cluster: &Cluster) {
    let folder = path(cluster, "service");
    let state = || cluster.json("standby e --status")["hosts"][0]["state"].clone();
    let is_unfit = |cause: &str| {
        wait::until(cause, WITHIN, || {
            let (_, said, _) = cluster.answer(&["health", "-o", "json"]);
            (said.contains("ZONE_STANDBYS") && said.contains(cause) && state() == "unfit")
                .then_some(())
        });
    };
    fs::write(&folder, "").unwrap();
    let _standby = without_key(cluster, || {
        let mut command = cluster.command();
        command.args(["--timeout", "60", "standby", "e", "--mount", &folder, "--", "sleep", "1d"]);
        let standby = Standby(command.env("ASHLAR_DEV_DIR", cluster.folder()).spawn().unwrap());
        is_unfit("KEY_NEEDED");
        standby
    });
    is_unfit("cannot mount on");
    fs::remove_file(&folder).unwrap();
    wait::until("the takeover", WITHIN, || (state() == "active").then_some(()));
}

#[test]
fn a_rotation_misses_no_repository_and_no_late_host_undoes_it() {
    let cluster = Cluster::start_region(&[&SMALL[..], &["--zones", "2"]].concat());
    let [key, vault, late, own, empty] =
        ["volume.key", "vault", "late", "of-b", "empty"].map(|name| path(&cluster, name));
    [&own, &empty].into_iter().try_for_each(fs::create_dir).unwrap();
    cluster.line("volume create db --size 4MiB --zone b --encrypted --wait");
    cluster.line(&format!("config set snapshots.repository {own} --zone b"));
    wait::until("the new repository", WITHIN, || {
        soon(&cluster, "snapshot accept-repository --zone b").contains(&own).then_some(())
    });
    soon(&cluster, "snapshot create b/db");
    fs::copy(&key, &late).and_then(|_| fs::rename(&key, &vault)).unwrap();
    std::os::unix::fs::symlink(&vault, &key).unwrap();
    cluster.line("key rotate --prepare");
    assert!(cluster.line("key rotate").contains("copies and backups are not counted"));
    assert_eq!(cluster.json(&format!("key check --repository {own}"))["keys"][0]["snapshots"], 1);
    assert_ne!(fs::read(&vault).unwrap(), fs::read(&late).unwrap());
    fs::copy(&key, format!("{late}.old-other")).unwrap();
    cluster.refuses(&format!("--key-file {late} key rotate"), "is retired");
    cluster.line(&format!("--key-file {late} key rotate --prepare"));
    cluster.line(&format!("--key-file {late} volume create late --size 4MiB --zone a --encrypted"));
    cluster.refuses(&format!("--key-file {late} key rotate"), "a key of its own");
    crate::snapshots::bad_days::exchange(&own, &empty);
    cluster.refuses_soon("key check", "NO_REPOSITORY");
}

#[test]
fn a_key_from_a_pipe_imports_and_still_counts_for_the_backups_of_a_removed_zone() {
    let cluster = Cluster::start_region(&[&["--zones", "2", "--small"][..], &SMALL].concat());
    soon(&cluster, "volume create first --size 4MiB --zone a --encrypted");
    fs::write(path(&cluster, "image"), content("secret", MIB)).unwrap();
    let import = "$0 --timeout 60 --key-file <(cat volume.key) volume import image --name db --zone b --encrypted";
    let mut shell = Command::new("bash");
    shell.args(["-c", import]).arg(ashlar_tests::binary::ashlar()).current_dir(cluster.folder());
    assert!(shell.env("ASHLAR_DEV_DIR", cluster.folder()).output().unwrap().status.success());
    cluster.line("snapshot create b/db --name last");
    cluster.line("volume delete b/db --purge");
    cluster.refuses("volume revert db@last", "snapshot restore snap-b-");

    cluster.line("zone remove b");
    cluster.line("dev stop b-member-1");
    let report = wait::until("the snapshot to be a stranger's", WITHIN, || {
        Some(cluster.answer(&["key", "check", "-o", "json"]).1)
            .filter(|said| said.contains("other installations"))
    });
    let key = &serde_json::from_str::<serde_json::Value>(&report).unwrap()["keys"][0];
    assert_eq!(key["snapshots"], 1);

    cluster.line("volume delete first --purge");
    let said = cluster.line(&format!("--key-file {} key check", path(&cluster, "none")));
    let needed = key["fingerprint"].as_str().unwrap();
    assert!(said.contains(&format!("{needed}, which this host lacks")), "{said}");
}

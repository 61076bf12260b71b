//! Encrypted volumes: who can read them, and that everything else works as with others.

use std::fs;
use std::process::Command;

use ashlar_client::{Client, ErrorReason};
use ashlar_env::rng::{Rng, SeededRng};
use ashlar_tests::cluster::Cluster;

use super::{SMALL, WITHIN, path};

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
    ashlar_tests::wait::until("the restore to end", WITHIN, || {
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

//! Commands leave alone what they find at a path that the user has named.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests panic on failure")]

use std::fs;
use std::os::unix::net::UnixListener;
use std::process::Command;

use ashlar_tests::binary;
use ashlar_tests::cluster::Cluster;

#[test]
fn a_file_of_the_user_is_neither_replaced_nor_removed() {
    let mut harmful = Vec::new();
    for (file, command) in [
        ("vm.img", "nbd --socket vm.img --state s"),
        ("vm.img", "attach v --foreground --nbd vm.img --state s --endpoint NOBODY"),
        ("s/v/format", "attach v --foreground --state s --endpoint NOBODY"),
        ("vm.img", "dev compose --file vm.img"),
        ("vm.img", "chaos run kill-primary --report vm.img"),
        ("vm.img", "chaos soak --report vm.img"),
        ("vm.img", "sim april-2011 --plot vm.img"),
        ("clocks/mine", "dev --no-mount --small --dir ."),
        ("lock", "dev --no-mount --small --dir ."),
    ] {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join(file);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(&file, "mine").unwrap();
        let unanswered = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let command = command.replace("NOBODY", &unanswered.local_addr().unwrap().to_string());
        let mut run = Command::new("timeout");
        run.args(["-k", "10", "10"]).arg(binary::ashlar()).args(command.split(' '));
        let output = run.current_dir(&folder).output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        let is_kept = fs::read(&file).is_ok_and(|content| content == b"mine");
        if !is_kept || output.status.success() || !error.contains("choose another") {
            harmful.push(format!("{command}: kept: {is_kept}"));
        }
    }
    assert!(harmful.is_empty(), "{harmful:#?}");
}

#[test]
fn earlier_output_is_replaced() {
    let file = tempfile::NamedTempFile::new().unwrap();
    for nodes in ["3", "4"] {
        binary::run(&["dev", "compose", "--nodes", nodes, "--file", file.path().to_str().unwrap()]);
        assert!(fs::read_to_string(&file).unwrap().contains(&format!("--nodes {nodes}")));
    }
}

#[test]
fn only_a_socket_without_a_listener_is_replaced() {
    let mut cluster = Cluster::start(&["--no-mount"]);
    cluster.must(&["volume", "create", "v", "--size", "64MiB", "--wait"]);
    let attach = |at: &std::path::Path| {
        cluster.answer(&["attach", "v", "--no-fuse", "--nbd", at.to_str().unwrap()])
    };
    let (code, _, error) = attach(&cluster.socket());
    assert!(code != 0 && error.contains("is listening"), "{error}");
    cluster.must(&["attach", "v", "--dry-run"]);

    let stale = cluster.folder().join("a b");
    drop(UnixListener::bind(&stale).unwrap());
    let (_, shown, error) = attach(&stale);
    assert!(shown.contains("nbd+unix:///v?socket=") && shown.contains("a%20b"), "{shown}{error}");
    fs::remove_file(&stale).unwrap();
    fs::write(&stale, "mine").unwrap();
    cluster.must(&["detach", "v"]);
    assert_eq!(fs::read(&stale).unwrap(), b"mine");
    cluster.stop();
}

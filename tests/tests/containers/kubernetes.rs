//! The chart's zone in pods (docs/use/kubernetes.md). Helm installs it into a real API server, and
//! `kubernetes/cluster.sh` runs the pods' own commands as processes. The test plays the CSI sidecars.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use ashlar_tests::needs::Need;
use ashlar_tests::permit::ClusterPermit;
use ashlar_tests::{bare_mounts, binary};

use super::*;

/// A power cut of all hosts, with new addresses, takes several rounds of each pod.
const SETTLES_WITHIN: Duration = Duration::from_secs(240);
const STAGED: &str = "/var/lib/kubelet/staged";

struct Kubernetes {
    /// Its namespaces last until its input closes.
    holder: Child,
    work: tempfile::TempDir,
    _turn: ClusterPermit,
}

impl Drop for Kubernetes {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.try_run("tail -n 25 \"$work\"/logs/*-n?").unwrap_or_default());
        }
        drop(self.holder.stdin.take());
        self.holder.wait().ok();
    }
}

fn script() -> PathBuf {
    binary::repository().join("tests/tests/containers/kubernetes/cluster.sh")
}

impl Kubernetes {
    fn start() -> Option<Self> {
        let tools = ["helm", "kube-apiserver", "etcd", "jq", "curl", "openssl", "ip", "nsenter"];
        if !needs::has_all("kubernetes", &[needs::MOUNT, &tools.map(Need::Tool)].concat()) {
            return None;
        }
        let (_turn, work) = (ClusterPermit::shared(), tempfile::tempdir().unwrap());
        let mut hold = bare_mounts::command(script().to_str().unwrap());
        hold.arg("hold").env("work", work.path()).env("ashlar", binary::ashlar());
        let mut holder = hold.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let said = BufReader::new(holder.stdout.take().unwrap()).lines().next();
        let kubernetes = Self { holder, work, _turn };
        assert_eq!(said.unwrap().unwrap(), "ready");
        Some(kubernetes)
    }

    /// A command that runs shell commands with the script's functions.
    fn command(&self, commands: &str) -> Command {
        let child_of = |pid: &str| {
            fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"))
                .unwrap()
                .trim()
                .to_owned()
        };
        let init = child_of(&child_of(&self.holder.id().to_string()));
        let mut command = Command::new("nsenter");
        // A process may move to a pod's cgroup only from inside the namespace's part of the tree.
        command.args(["--target", &init, "--mount", "--net", "--pid", "--"]);
        command.args(["sh", "-c", r#"echo 0 >/sys/fs/cgroup/cgroup.procs && exec "$@""#, "sh"]);
        command.args(["timeout", "120"]).arg(script()).arg(commands);
        command.env("work", self.work.path()).env("ashlar", binary::ashlar()).stdin(Stdio::null());
        command
    }

    /// Returns what the commands have printed, as an error if they have failed.
    fn try_run(&self, commands: &str) -> Result<String, String> {
        let output = self.command(commands).output().unwrap();
        let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        if output.status.success() { Ok(said) } else { Err(said) }
    }

    #[track_caller]
    fn run(&self, commands: &str) -> String {
        self.try_run(commands).unwrap_or_else(|said| panic!("{commands}: {said}"))
    }

    /// Waits until the commands succeed.
    fn until(&self, commands: &str) -> String {
        wait::until_ok(commands, SETTLES_WITHIN, || self.try_run(commands))
    }

    /// Waits until the commands fail with these words.
    fn until_refused(&self, commands: &str, words: &str) {
        wait::until_ok(words, SETTLES_WITHIN, || match self.try_run(commands) {
            Err(said) if said.contains(words) => Ok(()),
            Ok(said) | Err(said) => Err(format!("{commands} says: {said}")),
        });
    }

    /// Starts a pod of the driver. Its log goes to the test's output.
    fn driver(&self, kind: &str, node: &str) -> Plugin {
        self.run(&format!("start {kind} {node}"));
        let socket = match kind {
            "controller" => format!("volumes/controller-{node}/socket/csi.sock"),
            _ => format!("nodes/{node}/var/lib/kubelet/plugins/csi.ashlar.dev/csi.sock"),
        };
        let log = self.command(&format!("cat \"$work/logs/{kind}-{node}\""));
        Plugin::spawn(log, self.work.path().join(socket))
    }

    /// Creates a volume, and mounts it on the node n4, which stores nothing. Returns its id.
    fn mount_on_n4(&self) -> String {
        self.until("mount_secret");
        let (controller, plugin) = (self.driver("controller", "n4"), self.driver("node", "n4"));
        let id = controller.create(volume("db", 128, "ext4", &[])).volume_id;
        let stage = StageRequest { staging_path: STAGED.into(), ..plugin.stage(&id, "ext4") };
        controller.allow("n4", stage.clone()).unwrap();
        plugin.twice::<Empty>("Node/NodeStageVolume", stage);
        self.run("end controller-n4");
        id
    }

    /// Writes a file to that volume, and reads it back past the cache.
    fn write_file(&self, name: &str) {
        let file = format!("\"$work/nodes/n4{STAGED}/{name}\"");
        self.run(&format!("echo {name} | dd of={file} conv=fsync status=none"));
        assert_eq!(self.run(&format!("dd if={file} iflag=direct bs=4k status=none")).trim(), name);
    }

    fn installation(&self) -> String {
        self.until("secret_key ashlar-zone installation")
    }
}

const ALL_READY: &str = "for node in n1 n2 n3; do guard_ready $node; ready $node; done";

#[test]
fn the_charts_pods_form_a_zone_that_outlasts_them_their_release_and_their_addresses() {
    let Some(cluster) = Kubernetes::start() else { return };
    cluster.run("for node in n1 n2 n3 n4; do add_node $node; done; install");
    cluster.run("label n1; label n2; start storage n1; start storage n2");
    cluster.until_refused("ready n1", "a new zone needs 3 nodes");
    cluster.run("label n3");
    cluster.until_refused("ready n1", "no storage pod has run on n3 yet");
    cluster.run("start storage n3");
    cluster.until(ALL_READY);
    cluster.until_refused(
        "install --set cluster.dataDir=/var/lib/other",
        "cluster.dataDir cannot change",
    );
    cluster.until_refused(
        "install --set cluster.nodeSelector.disk=ssd",
        "would stop the storage pod of n1",
    );
    cluster.until_refused(
        "install --set storageClasses.ashlar.copies=2",
        "kubectl delete storageclass",
    );
    let (installation, volume) = (cluster.installation(), cluster.mount_on_n4());
    assert_eq!(cluster.run("guards").trim(), "3");
    cluster.write_file("first");
    for (node, port) in [(1, 7180), (1, 7080), (4, 7181)] {
        cluster.until(&format!("scrape 10.1.0.{node} {port} | grep -c ^ashlar_"));
    }
    a_node_cannot_become_an_admin(&cluster);

    // The daemon outlives its pod and that pod's files, and its holder can still start it again.
    cluster.run("end node-n4; pkill -KILL -f '^/usr/bin/ashlar attach '");
    cluster.write_file("without-its-pod");

    only_the_host_that_was_down_is_unready(&cluster);

    // Everything in Kubernetes is lost, two hosts have other addresses, and the first one's disk is not mounted.
    cluster.run(
        r#"for node in n1 n2 n3; do end storage-$node; done
        helm uninstall ashlar; api /api/v1/namespaces/ashlar/secrets -X DELETE
        mv "$work/nodes/n1$(data_dir)" "$work/nodes/n1/away"
        set_address n2 12; set_address n3 13
        install; for node in n1 n2 n3; do start storage $node; done"#,
    );
    cluster.until("ready n2; ready n3");
    assert_eq!(cluster.installation(), installation);
    cluster.until_refused("ready n1", "controlplane remove 1");
    // Its member has missed the move of the leader, and no member is left at an address that the daemon knows.
    cluster.run(
        r#"end storage-n1; set_address n1 11; rm -r "$work/nodes/n1$(data_dir)"
        mv "$work/nodes/n1/away" "$work/nodes/n1$(data_dir)"; start storage n1"#,
    );
    cluster.until(ALL_READY);
    cluster.until("mount_secret; grep -q 10.1.0.11: \"$work/volumes/driver/endpoint\"");
    let plugin = cluster.driver("node", "n4");
    cluster.write_file("after-the-move");
    assert_eq!(cluster.run(&format!("cat \"$work/nodes/n4{STAGED}/first\"")).trim(), "first");
    let staged = VolumeAtPath { volume_id: volume, path: STAGED.into() };
    plugin.twice::<Empty>("Node/NodeUnstageVolume", staged);
    assert_eq!(cluster.run("losetup --list | grep -c \"${work##*/}\" || true").trim(), "0");
}

fn a_node_cannot_become_an_admin(cluster: &Kubernetes) {
    let user = cluster.run("ps -o uid= -p \"$(pgrep -of 'ashlar node run')\"");
    let account = "/var/run/secrets/kubernetes.io/serviceaccount/token";
    for file in ["/etc/ashlar/tls/member/ca.key", "/etc/ashlar/tls/client/tls.key", account] {
        let read = format!(
            "inside storage-n1 setpriv --reuid {0} --regid {0} --clear-groups cat {file}",
            user.trim()
        );
        assert!(cluster.try_run(&read).unwrap_err().contains("Permission denied"), "{file}");
    }
}

/// Kubernetes replaces all unready pods at once, and lets an unready guard go.
fn only_the_host_that_was_down_is_unready(cluster: &Kubernetes) {
    // At this rate, n3 needs a minute to catch up.
    cluster.run("inside storage-n1 ashlar remirror limit --copy-rate 1MiB; end storage-n3");
    cluster.run(&format!(
        "head -c 64M /dev/urandom | dd of=\"$work/nodes/n4{STAGED}/large\" bs=1M conv=fsync"
    ));
    cluster.until_refused("guard_ready n3", "no storage pod answers");
    cluster.until("events | grep 'Warning ZONE_NODES_UP .*storage pod on n3'");
    cluster.until("guard_ready n1; guard_ready n2");
    cluster.run("start storage n3");
    cluster.until_refused("guard_ready n3", "replicas not in sync yet");
    assert!(cluster.try_run("ready n3").is_err());
    cluster.run("inside storage-n1 ashlar remirror limit --clear");
    cluster.until(ALL_READY);
}

#[test]
#[ignore = "nightly"]
fn hosts_exchange_addresses_keep_their_drives_and_one_is_replaced_by_a_fourth() {
    let Some(cluster) = Kubernetes::start() else { return };
    cluster.run("install; for node in n1 n2 n3; do add_node $node; label $node; done");
    cluster.run("for node in n1 n2 n3; do start storage $node; done");
    cluster.until(ALL_READY);
    cluster.run("inside storage-n1 ashlar --timeout 60 volume create db --size 64MiB --wait");

    cluster.run("end storage-n1; end storage-n2; set_address n1 2; set_address n2 1");
    cluster.run("start storage n1; start storage n2");
    cluster.until(
        r#"[[ $(grep -c 'has joined the zone' "$work"/logs/storage-n[12] | xargs) == *:2*:2 ]]"#,
    );
    cluster.until(ALL_READY);

    // An upgrade that names other drives halts at its first pod, and the rollback loses nothing.
    cluster
        .run(r#"mkdir -p "$work/nodes/n3/mnt/other"; install --set 'cluster.drives={/mnt/other}'"#);
    cluster.run("end storage-n3; start storage n3");
    cluster.until_refused("ready n3", "cluster.drives no longer names it");
    for (value, words) in [
        ("cluster.drives={$(data_dir)/drive,/mnt/other}", "on the same file system"),
        ("cluster.replicationNetwork=10.9.0.0/24", "none of its addresses"),
    ] {
        cluster.run(&format!("install --set \"{value}\"; end storage-n3; start storage n3"));
        cluster.until_refused("ready n3", words);
    }
    cluster.run("install --reset-values; end storage-n3; start storage n3");
    cluster.until(ALL_READY);
    cluster.run("inside storage-n1 ashlar --timeout 60 cert revoke admin/n3");
    cluster.until("[ $(grep -c 'has joined the zone' \"$work/logs/storage-n3\") = 2 ]; ready n3");

    cluster.run("add_node n4; label n4; start storage n4");
    cluster.until("ready n4; [ $(guards) = 4 ]");
    let advice = cluster.run("inside storage-n3 ashlar --timeout 60 host retire n1");
    assert!(advice.contains("remove the storage label of n1"), "{advice}");
    cluster.until_refused("guard_ready n1", "If the host was retired, remove its node's label");
    cluster.until("inside storage-n4 ashlar controlplane members | grep '10.1.0.4:7100 .* up'");
    cluster.run("unlabel n1; end storage-n1");
    cluster.until("[ $(guards) = 3 ]; for node in n2 n3 n4; do guard_ready $node; inside storage-$node ashlar audit; done");

    // The retired host had the authority's key.
    let authority = cluster.run("secret_key ashlar-client ca.crt");
    cluster.until("inside storage-n2 ashlar --timeout 60 cert rotate");
    cluster.until(
        "scrape 10.1.0.4 7080 | grep -c ^ashlar_; for node in n2 n3 n4; do guard_ready $node; done",
    );
    assert_ne!(cluster.run("secret_key ashlar-client ca.crt"), authority);
}

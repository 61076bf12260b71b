//! The CSI driver and the Docker plugin, over their sockets (docs/use/containers.md).
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::cast_possible_truncation,
    reason = "tests panic on failure"
)]

mod docker;
mod file_systems;
mod kubernetes;
mod migration;
mod orders;
mod sources;

use std::fs;
use std::io::{Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

use ashlar_containers::wire::*;
use ashlar_tests::cluster::{Cluster, is_mounted};
use ashlar_tests::{needs, wait};
use tonic::{Code, Status};

const WITHIN: Duration = Duration::from_secs(120);
const MIB: i64 = 1 << 20;

pub(crate) struct Plugin {
    process: Child,
    socket: PathBuf,
}

impl Drop for Plugin {
    fn drop(&mut self) {
        self.process.kill().ok();
        self.process.wait().ok();
    }
}

impl Plugin {
    /// Each name is a host with attachments of its own.
    fn start(cluster: &Cluster, name: &str, arguments: &str) -> Self {
        Self::start_as(cluster.command(), cluster, name, arguments)
    }

    fn start_as(mut command: Command, cluster: &Cluster, name: &str, arguments: &str) -> Self {
        let socket = cluster.folder().join(format!("{name}.sock"));
        command.args(arguments.split(' ')).args(["--timeout", "60", "--socket"]);
        let scheme = if arguments.starts_with("csi") { "unix://" } else { "" };
        command.arg(format!("{scheme}{}", socket.display()));
        command
            .arg("--state")
            .arg(cluster.folder().join(name))
            .env("ASHLAR_DEV_DIR", cluster.folder());
        Self::spawn(command, socket)
    }

    pub(crate) fn spawn(mut command: Command, socket: PathBuf) -> Self {
        let plugin = Self { process: command.spawn().unwrap(), socket };
        wait::until("the plugin", WITHIN, || {
            std::os::unix::net::UnixStream::connect(&plugin.socket).ok()
        });
        plugin
    }

    fn csi(cluster: &Cluster, name: &str) -> Self {
        Self::start(cluster, name, &format!("csi --node-name {name}"))
    }

    fn call<A>(&self, path: &str, request: impl prost::Message + 'static) -> Result<A, Status>
    where
        A: prost::Message + Default + 'static,
    {
        wait::for_started_programs();
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(
            async {
                let endpoint =
                    tonic::transport::Endpoint::new(format!("unix://{}", self.socket.display()));
                let channel = endpoint
                    .unwrap()
                    .connect()
                    .await
                    .map_err(|error| Status::from_error(error.into()))?;
                let mut client = tonic::client::Grpc::new(channel);
                client.ready().await.unwrap();
                let (path, codec) = (
                    format!("/csi.v1.{path}").parse().unwrap(),
                    tonic_prost::ProstCodec::default(),
                );
                Ok(client.unary(tonic::Request::new(request), path, codec).await?.into_inner())
            },
        )
    }

    /// As an orchestrator does: again while the work is under way, and once more because it missed the answer.
    #[track_caller]
    fn twice<A>(&self, path: &str, request: impl prost::Message + Clone + 'static) -> A
    where
        A: prost::Message + Default + PartialEq + std::fmt::Debug + 'static,
    {
        let first: A = wait::until_ok(path, WITHIN, || match self.call(path, request.clone()) {
            Err(status) if status.code() == Code::Aborted => Err(status),
            other => Ok(other.unwrap()),
        });
        assert_eq!(self.call::<A>(path, request).unwrap(), first, "{path}");
        first
    }

    fn refusal(&self, path: &str, request: impl prost::Message + 'static) -> Code {
        self.call::<Empty>(path, request).unwrap_err().code()
    }

    fn create(&self, request: CreateVolumeRequest) -> Volume {
        self.twice::<VolumeEntry>("Controller/CreateVolume", request).volume.unwrap()
    }

    pub(crate) fn stage(&self, id: &str, file_system: &str) -> StageRequest {
        let staging_path = format!("{}.{id}", self.socket.display());
        StageRequest {
            volume_id: id.into(),
            staging_path,
            capability: Some(access(file_system)),
            ..Default::default()
        }
    }

    fn publish(&self, id: &str, file_system: &str, readonly: bool) -> PathBuf {
        self.publish_as(self.stage(id, file_system), readonly)
    }

    fn publish_as(&self, stage: StageRequest, readonly: bool) -> PathBuf {
        self.twice::<Empty>("Node/NodeStageVolume", stage.clone());
        let request = publication(stage, readonly);
        self.twice::<Empty>("Node/NodePublishVolume", request.clone());
        request.target_path.into()
    }

    pub(crate) fn allow(&self, node: &str, stage: StageRequest) -> Result<Empty, Status> {
        let StageRequest { volume_id, capability, context, .. } = stage;
        let request = ControllerPublishRequest {
            volume_id,
            node_id: format!("{node}@a"),
            capability,
            context,
        };
        self.call("Controller/ControllerPublishVolume", request)
    }

    pub(crate) fn fence(&self, node: &str, id: &str) -> Result<Empty, Status> {
        let request =
            ControllerUnpublishRequest { volume_id: id.into(), node_id: format!("{node}@a") };
        self.call("Controller/ControllerUnpublishVolume", request)
    }

    fn snapshot(&self, id: &str) -> Option<ContentSource> {
        let take = CreateSnapshotRequest {
            source_volume_id: id.into(),
            name: id.into(),
            ..Default::default()
        };
        let taken = wait::until("the snapshot", WITHIN, || {
            let taken: SnapshotEntry =
                self.call("Controller/CreateSnapshot", take.clone()).unwrap();
            taken.snapshot.filter(|snapshot| snapshot.ready_to_use)
        });
        from_snapshot(&taken)
    }

    fn statistics(&self, id: &str, path: &Path) -> Statistics {
        let at = VolumeAtPath { volume_id: id.into(), path: path.display().to_string() };
        self.call("Node/NodeGetVolumeStats", at).unwrap()
    }

    fn unpublish(&self, id: &str) {
        let staged = self.stage(id, "").staging_path;
        let at = |path| VolumeAtPath { volume_id: id.into(), path };
        for readonly in [false, true] {
            self.twice::<Empty>("Node/NodeUnpublishVolume", at(format!("{staged}.{readonly}")));
        }
        self.twice::<Empty>("Node/NodeUnstageVolume", at(staged.clone()));
        assert!(!is_mounted(Path::new(&staged)));
    }
}

fn publication(stage: StageRequest, readonly: bool) -> PublishRequest {
    let StageRequest { volume_id, staging_path, capability, context } = stage;
    let target_path = format!("{staging_path}.{readonly}");
    PublishRequest { volume_id, staging_path, target_path, capability, readonly, context }
}

fn from_snapshot(taken: &Snapshot) -> Option<ContentSource> {
    Some(ContentSource { snapshot: Some(Id { id: taken.snapshot_id.clone() }), volume: None })
}

/// What a power cut leaves of an attachment: its folder.
fn cut_power(home: &Path) {
    let daemon = wait::until_ok("the daemon", WITHIN, || {
        ashlar_client::daemon::is_locked(home)
            .then(|| ashlar_client::daemon::status(home))
            .transpose()
    });
    let Some(daemon) = daemon else { return };
    let signal =
        |name: &str| Command::new("kill").args([name, &daemon.pid.to_string()]).status().unwrap();
    let file = home.join("fuse/volume");
    for bind in ashlar_client::mount::device_binds_of(&file) {
        nix::mount::umount2(&bind, nix::mount::MntFlags::MNT_DETACH).unwrap();
    }
    signal("-STOP");
    ashlar_client::holder::let_go(home).unwrap();
    signal("-KILL");
    wait::until("its end", WITHIN, || (!ashlar_client::daemon::is_locked(home)).then_some(()));
    drop(ashlar_client::mount::abandon(&file));
}

fn is_attached(cluster: &Cluster, volume: &str) -> bool {
    cluster.json(&format!("volume show {volume}"))["attachment"].is_object()
}

/// The seeds of a test against a model.
fn seeds() -> std::ops::Range<u64> {
    let first = std::env::var("ASHLAR_SEED").map_or(1, |seed| seed.parse().unwrap());
    first..first + ashlar_tests::sized(2, 40)
}

fn in_mode(file_system: &str, value: i32) -> VolumeCapability {
    VolumeCapability { access_mode: Some(Kind { value }), ..access(file_system) }
}

fn access(file_system: &str) -> VolumeCapability {
    // A remount could not set these.
    let flag = if file_system == "xfs" { "logbsize=256k" } else { "relatime" };
    let mount = MountVolume {
        fs_type: file_system.into(),
        mount_flags: vec!["nosuid".into(), flag.into()],
    };
    let is_block = file_system == "block";
    VolumeCapability {
        block: is_block.then_some(Empty {}),
        mount: (!is_block).then_some(mount),
        access_mode: Some(Kind { value: 1 }),
    }
}

fn size(mib: i64) -> Option<CapacityRange> {
    Some(CapacityRange { required_bytes: mib * MIB, limit_bytes: 0 })
}

fn volume(
    name: &str,
    mib: i64,
    file_system: &str,
    parameters: &[(&str, &str)],
) -> CreateVolumeRequest {
    CreateVolumeRequest {
        name: name.into(),
        capacity_range: size(mib),
        capabilities: vec![access(file_system)],
        parameters: parameters
            .iter()
            .map(|(key, value)| ((*key).into(), (*value).into()))
            .collect(),
        ..Default::default()
    }
}

fn zone() -> Option<Cluster> {
    let needed = [needs::MOUNT, &["xfs_growfs", "curl"].map(needs::Need::Tool)].concat();
    needs::has_all("containers", &needed).then(|| Cluster::start(&["--no-mount", "--members", "1"]))
}

fn write(file: &Path, text: &str) -> std::io::Result<()> {
    fs::write(file, text)?;
    fs::File::open(file)?.sync_all()
}

fn grow_to_600_mib(one: &Plugin, id: &str, folder: &Path) {
    let (volume_id, path) = (id.to_owned(), folder.display().to_string());
    one.twice::<ExpandResponse>(
        "Controller/ControllerExpandVolume",
        ExpandRequest { volume_id: id.to_owned(), capacity_range: size(600) },
    );
    one.twice::<Capacity>(
        "Node/NodeExpandVolume",
        NodeExpandRequest {
            volume_id: id.to_owned(),
            path: path.clone(),
            capacity_range: size(600),
        },
    );
    let seen: Statistics =
        one.call("Node/NodeGetVolumeStats", VolumeAtPath { volume_id, path }).unwrap();
    assert!(seen.usage[0].total > 500 << 20 && !seen.condition.unwrap().abnormal);
}

#[test]
fn a_csi_volume_is_mounted_grown_snapshotted_and_cloned_while_its_driver_restarts() {
    let Some(cluster) = zone() else { return };
    fs::write(cluster.folder().join("volume.key"), [b'k'; 32]).unwrap();
    let one = Plugin::csi(&cluster, "one");
    let (name, class) =
        ("ä ".repeat(42), [("copies", "2"), ("iops", "50000"), ("encrypted", "true")]);
    let id = one.create(volume(&name, 300, "xfs", &class)).volume_id;
    let create = "Controller/CreateVolume";
    assert_eq!(one.refusal(create, volume(&name, 400, "xfs", &class)), Code::AlreadyExists);
    assert_eq!(one.refusal(create, volume(&name, 300, "xfs", &[])), Code::AlreadyExists);
    assert_eq!(one.refusal(create, volume("b", 1, "", &[("copy", "2")])), Code::InvalidArgument);
    assert_eq!(one.refusal(create, volume("b", 1 << 23, "", &[])), Code::ResourceExhausted);
    let folder = one.publish(&id, "xfs", false);
    assert!(ashlar_env::mounts::at(&folder).unwrap().has_option("logbsize=256k"));
    drop(one);
    write(&folder.join("file"), "kept").unwrap();

    let one = Plugin::csi(&cluster, "one");
    assert!(write(&one.publish(&id, "xfs", true).join("file"), "no").is_err());
    assert_eq!(
        one.refusal("Controller/DeleteVolume", Id { id: id.clone() }),
        Code::FailedPrecondition
    );
    grow_to_600_mib(&one, &id, &folder);

    let take = CreateSnapshotRequest {
        source_volume_id: id.clone(),
        name: "s".into(),
        ..Default::default()
    };
    let snapshot = wait::until("the snapshot", WITHIN, || {
        let taken: SnapshotEntry = one.call("Controller/CreateSnapshot", take.clone()).unwrap();
        write(&folder.join("file"), "later").unwrap();
        taken.snapshot.filter(|snapshot| snapshot.ready_to_use)
    });
    let restore =
        ContentSource { snapshot: Some(Id { id: snapshot.snapshot_id.clone() }), volume: None };
    let clone = ContentSource { snapshot: None, volume: Some(Id { id: id.clone() }) };
    one.create(volume("blank", 600, "xfs", &class));
    for taken in [&name, "blank"] {
        let over = CreateVolumeRequest {
            source: Some(restore.clone()),
            ..volume(taken, 600, "xfs", &class)
        };
        assert_eq!(one.refusal(create, over), Code::AlreadyExists);
    }
    for (text, source, mib) in [("kept", restore, 900), ("later", clone, 600)] {
        let copy = one.create(CreateVolumeRequest {
            source: Some(source),
            ..volume(text, mib, "xfs", &class)
        });
        assert_eq!(copy.capacity_bytes, (mib * MIB).unsigned_abs());
        let refused = one.refusal("Node/NodeStageVolume", one.stage(&copy.volume_id, "ext4"));
        assert_eq!(refused, Code::FailedPrecondition, "content is never formatted");
        assert_eq!(
            fs::read_to_string(one.publish(&copy.volume_id, "", false).join("file")).unwrap(),
            text
        );
        one.unpublish(&copy.volume_id);
    }
    one.unpublish(&id);
    one.twice::<Empty>("Controller/DeleteVolume", Id { id });
    let listed: SnapshotList = one.twice("Controller/ListSnapshots", ListRequest::default());
    assert_eq!(listed.entries, [SnapshotEntry { snapshot: Some(snapshot.clone()) }]);
    one.twice::<Empty>("Controller/DeleteSnapshot", Id { id: snapshot.snapshot_id });
    assert_eq!(
        one.twice::<VolumeList>("Controller/ListVolumes", ListRequest::default()).entries.len(),
        3
    );
}

#[test]
fn unpublishing_fences_a_csi_node_that_does_nothing_and_a_killed_stage_is_finished() {
    let Some(cluster) = zone() else { return };
    let (one, two) = (Plugin::csi(&cluster, "one"), Plugin::csi(&cluster, "two"));
    let id = two.create(volume("db", 64, "", &[])).volume_id;
    std::thread::scope(|threads| {
        threads.spawn(|| one.call::<Empty>("Node/NodeStageVolume", one.stage(&id, "")));
        wait::until("the stage to begin", WITHIN, || {
            cluster.folder().join("one").join(&id).join("fuse/volume").exists().then_some(())
        });
        Command::new("kill").args(["-9", &one.process.id().to_string()]).status().unwrap();
    });
    let one = Plugin::csi(&cluster, "one");
    let old = one.publish(&id, "", false).join("file");
    write(&old, "one").unwrap();
    let allow = ControllerPublishRequest {
        volume_id: id.clone(),
        node_id: "two@a".into(),
        capability: Some(access("")),
        ..Default::default()
    };
    let fence = |node: &str| {
        let request = ControllerUnpublishRequest { volume_id: id.clone(), node_id: node.into() };
        two.twice::<Empty>("Controller/ControllerUnpublishVolume", request);
    };
    fence("three@a");
    assert_eq!(
        two.refusal("Controller/ControllerPublishVolume", allow.clone()),
        Code::FailedPrecondition
    );
    fence("one@a");
    two.twice::<Empty>("Controller/ControllerPublishVolume", allow);
    let new = two.publish(&id, "", false).join("file");
    assert_eq!(one.refusal("Node/NodeStageVolume", one.stage(&id, "")), Code::FailedPrecondition);
    assert!(write(&old, "late").is_err(), "the host's folder is not uncovered");
    one.unpublish(&id);
    assert_eq!(fs::read_to_string(&new).unwrap(), "one");
    write(&new, "two").unwrap();
    two.unpublish(&id);

    let id = one.create(volume("raw", 8, "block", &[])).volume_id;
    let open = |path: PathBuf| fs::File::options().read(true).write(true).open(path).unwrap();
    let path = one.publish(&id, "block", false);
    open(path.clone()).write_all_at(b"raw", 512).unwrap();
    let grow = NodeExpandRequest {
        volume_id: id.clone(),
        path: path.display().to_string(),
        capacity_range: size(16),
    };
    one.twice::<Capacity>("Node/NodeExpandVolume", grow);
    assert_eq!(open(path).seek(SeekFrom::End(0)).unwrap(), 16 << 20);
    let staged = VolumeAtPath { volume_id: id.clone(), path: one.stage(&id, "").staging_path };
    assert_eq!(
        one.refusal("Node/NodeUnstageVolume", staged),
        Code::FailedPrecondition,
        "it is still published"
    );
    one.unpublish(&id);
    let mut read = [0; 3];
    open(two.publish(&id, "block", false)).read_exact_at(&mut read, 512).unwrap();
    assert_eq!(&read, b"raw");
    two.unpublish(&id);
}

#[test]
fn a_raw_block_path_reaches_no_other_volume_after_a_forced_detach() {
    let Some(cluster) = zone() else { return };
    let node = Plugin::csi(&cluster, "one");
    let [old, new] =
        ["old", "new"].map(|name| node.create(volume(name, 8, "block", &[])).volume_id);
    let path = node.publish(&old, "block", false);
    let device = ashlar_env::mounts::at(&path).unwrap().root;
    // The kernel raises it whenever the device gets or loses a file.
    let life = || fs::read_to_string(format!("/sys/block{}/diskseq", device.display())).unwrap();
    let before = life();
    let (folder, shown) = (cluster.folder().display().to_string(), path.display().to_string());
    let here = |line: &str| format!("{line} --state {folder}/one");
    cluster.refuses(&here(&format!("mount {old} {folder}/m --mkfs ext4")), "raw block");
    cluster.refuses(&here(&format!("detach {old} --dry-run")), &shown);
    cluster.refuses(&here(&format!("detach {old}")), &shown);
    let is_abnormal = || {
        let at = VolumeAtPath { volume_id: old.clone(), path: shown.clone() };
        node.call::<Statistics>("Node/NodeGetVolumeStats", at).unwrap().condition.unwrap().abnormal
    };
    assert!(!is_abnormal());
    cluster.line(&here(&format!("detach {old} --force")));
    let other = node.publish(&new, "block", false);
    assert!(write(&path, "late").is_err());
    assert!(fs::read(other).unwrap().iter().all(|byte| *byte == 0));
    node.unpublish(&new);
    node.twice::<Empty>("Node/NodeStageVolume", node.stage(&old, "block"));
    assert!(is_abnormal());
    assert_eq!(life(), before);
    // As a driver that was killed in the middle of its call.
    nix::mount::umount(&path).unwrap();
    node.unpublish(&old);
    wait::until("the device to be freed", WITHIN, || (life() != before).then_some(()));
}

#[test]
fn unstaging_leaves_no_mount_of_a_daemon_that_died_with_its_holder() {
    let Some(cluster) = zone() else { return };
    let node = Plugin::csi(&cluster, "one");
    let id = node.create(volume("raw", 8, "block", &[])).volume_id;
    node.publish(&id, "block", false);
    let home = cluster.folder().join("one").join(&id);
    let daemon = ashlar_client::daemon::status(&home).unwrap().pid;
    ashlar_client::holder::let_go(&home).unwrap();
    Command::new("kill").args(["-9", &daemon.to_string()]).status().unwrap();
    wait::until("its end", WITHIN, || fs::File::open(home.join("fuse/volume")).err());
    node.unpublish(&id);
    assert!(ashlar_env::mounts::at(&home.join("fuse")).is_none());
}

#[test]
fn a_format_that_a_dead_csi_node_began_is_done_again_by_another() {
    let Some(cluster) = zone() else { return };
    let (one, two) = (Plugin::csi(&cluster, "one"), Plugin::csi(&cluster, "two"));
    let id =
        one.create(volume("slow", 64, "", &[("bandwidth", "1MiB"), ("iops", "100")])).volume_id;
    let file = cluster.folder().join("one").join(&id).join("fuse/volume");
    std::thread::scope(|threads| {
        threads.spawn(|| one.call::<Empty>("Node/NodeStageVolume", one.stage(&id, "")));
        wait::until("the format", WITHIN, || {
            ashlar_client::mount::is_half_formatted(&file).then_some(())
        });
        Command::new("kill").args(["-9", &one.process.id().to_string()]).status().unwrap();
    });
    let fence = ControllerUnpublishRequest { volume_id: id.clone(), node_id: "one@a".into() };
    two.twice::<Empty>("Controller/ControllerUnpublishVolume", fence);
    write(&two.publish(&id, "", false).join("file"), "new").unwrap();
    two.unpublish(&id);
    Plugin::csi(&cluster, "one").unpublish(&id);
}

//! CSI calls in any order, late and repeated, between restarts and power cuts. A model knows each outcome.

use ashlar_env::rng::{Rng, SeededRng};

use super::*;

const NODES: [&str; 2] = ["one", "two"];

#[derive(Clone, Copy, Debug)]
enum Step {
    Allow,
    Stage,
    Publish,
    Unpublish,
    Unstage,
    Fence,
    Restart,
    PowerCut,
}
use Step::*;

#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum Staged {
    #[default]
    No,
    Live,
    /// Its writes may still succeed.
    Fenced,
    /// Another node has attached the volume since.
    Overtaken,
}

struct Model<'a> {
    cluster: &'a Cluster,
    drivers: [Option<Plugin>; 2],
    id: String,
    kind: &'static str,
    owner: Option<usize>,
    staged: [Staged; 2],
    published: [bool; 2],
    value: u64,
    trace: String,
}

impl<'a> Model<'a> {
    fn new(cluster: &'a Cluster, name: &str, kind: &'static str) -> Self {
        let drivers = NODES.map(|node| Plugin::csi(cluster, node));
        let id = drivers[0].create(volume(name, 32, kind, &[])).volume_id;
        let (drivers, trace) = (drivers.map(Some), name.to_owned());
        let (owner, staged, published, value) = Default::default();
        let mut model = Self { cluster, drivers, id, kind, owner, staged, published, value, trace };
        model.take(0, &[Allow]);
        model
    }

    fn driver(&self, node: usize) -> &Plugin {
        self.drivers[node].as_ref().unwrap()
    }

    fn take(&mut self, node: usize, steps: &[Step]) {
        for &step in steps {
            self.trace += &format!(", {step:?} {}", NODES[node]);
            let (wanted, outcome) = (self.predict(node, step), self.call(node, step));
            let code = outcome.as_ref().err().map(Status::code);
            assert_eq!(
                code,
                (!wanted).then_some(Code::FailedPrecondition),
                "{outcome:?}: {}",
                self.trace
            );
            (0..2).for_each(|node| self.check(node));
        }
    }

    fn predict(&mut self, node: usize, step: Step) -> bool {
        let has_folder = Path::new(&self.driver(node).stage(&self.id, "").staging_path).exists();
        let (is_owner, is_live) = (self.owner == Some(node), self.staged[node] == Staged::Live);
        match step {
            Allow => return *self.owner.get_or_insert(node) == node,
            Fence if is_owner => {
                self.owner = None;
                self.staged[node] = if is_live { Staged::Fenced } else { self.staged[node] };
            }
            Stage | Publish if self.published[node] => return is_live,
            Publish if !has_folder => return false,
            Stage | Publish => {
                self.staged[node] = if is_owner { Staged::Live } else { Staged::No };
                self.published[node] = is_owner && matches!(step, Publish);
                if is_owner && self.staged[1 - node] == Staged::Fenced {
                    self.staged[1 - node] = Staged::Overtaken;
                }
                return is_owner;
            }
            Unpublish => self.published[node] = false,
            Unstage if self.published[node] => return false,
            Unstage | PowerCut => (self.staged[node], self.published[node]) = (Staged::No, false),
            Fence | Restart => {}
        }
        true
    }

    fn call(&mut self, node: usize, step: Step) -> Result<Empty, Status> {
        let (driver, name) = (self.driver(node), NODES[node]);
        let stage = driver.stage(&self.id, self.kind);
        let (folder, publish) = (stage.staging_path.clone(), publication(stage.clone(), false));
        let at = |path| VolumeAtPath { volume_id: self.id.clone(), path };
        match step {
            Allow => driver.allow(name, stage),
            Fence => driver.fence(name, &self.id),
            Stage => {
                fs::create_dir(folder).ok();
                driver.call("Node/NodeStageVolume", stage)
            }
            Publish => driver.call("Node/NodePublishVolume", publish),
            Unpublish => driver.call("Node/NodeUnpublishVolume", at(publish.target_path)),
            Unstage => driver
                .call("Node/NodeUnstageVolume", at(folder.clone()))
                .inspect(|_| drop(fs::remove_dir(folder))),
            Restart | PowerCut => {
                self.drivers[node] = None;
                if matches!(step, PowerCut) {
                    cut_power(&self.cluster.folder().join(name).join(&self.id));
                }
                self.drivers[node] = Some(Plugin::csi(self.cluster, name));
                Ok(Empty {})
            }
        }
    }

    fn check(&mut self, node: usize) {
        let paths = publication(self.driver(node).stage(&self.id, self.kind), false);
        let [folder, target] = [paths.staging_path, paths.target_path].map(PathBuf::from);
        let (is_block, trace) = (self.kind == "block", &self.trace);
        let mounts = [!is_block && self.staged[node] != Staged::No, self.published[node]];
        assert_eq!([is_mounted(&folder), is_mounted(&target)], mounts, "{trace}");
        let path = if is_block { target } else { target.join("file") };
        let swap = |next: u64| {
            let file = fs::File::options()
                .read(true)
                .write(true)
                .create(true)
                .truncate(false)
                .open(&path)?;
            let mut last = [0; 8];
            let count = file.read_at(&mut last, 0)?;
            file.write_all_at(&next.to_le_bytes(), 0)?;
            file.sync_all().map(|()| if count == 0 { 0 } else { u64::from_le_bytes(last) })
        };
        match (self.published[node], self.staged[node]) {
            (true, Staged::Live) => {
                assert_eq!(swap(self.value + 1).map_err(|it| it.kind()), Ok(self.value), "{trace}");
                self.value += 1;
            }
            (true, Staged::Overtaken) => assert!(swap(u64::MAX).is_err(), "{trace}"),
            _ => {}
        }
    }

    fn end(mut self) {
        for node in 0..2 {
            self.take(node, &[Unpublish, Unstage, Fence]);
        }
        assert!(!is_attached(self.cluster, &self.id), "{}", self.trace);
        self.driver(0).twice::<Empty>("Controller/DeleteVolume", Id { id: self.id.clone() });
    }
}

#[test]
fn calls_in_any_order_leave_no_volume_locked_and_no_mount_wrong() {
    let Some(cluster) = zone() else { return };
    let all = [Allow, Stage, Publish, Unpublish, Unstage, Fence, Restart, PowerCut];
    for seed in seeds() {
        let kind = ["ext4", "block", "xfs"][seed as usize % 3];
        let (mut model, mut rng) =
            (Model::new(&cluster, &format!("seed-{seed}"), kind), SeededRng::new(seed));
        for _ in 0..30 {
            let (node, first) = (rng.below(2) as usize, rng.below(8) as usize);
            match rng.below(5) {
                // The pod moves here, as from a dead node.
                0 => {
                    model.take(1 - node, &[Fence]);
                    model.take(node, &all[..3]);
                }
                1 => model.take(node, &all[first..all.len().min(first + 2)]),
                _ => model.take(node, &[all[first]]),
            }
        }
        model.end();
    }
}

#[test]
fn a_publish_after_a_power_cut_stages_again() {
    let Some(cluster) = zone() else { return };
    let mut model = Model::new(&cluster, "db", "ext4");
    model.take(0, &[Stage, Publish, PowerCut, Publish]);
    model.end();
}

#[test]
fn a_late_stage_locks_no_node_out_and_a_forced_detach_ends_a_publication() {
    let Some(cluster) = zone() else { return };
    let mut model = Model::new(&cluster, "db", "block");
    model.take(0, &[Fence, Stage, Allow]);
    model.take(1, &[Allow]);
    cluster.line("detach csi-db --force");
    model.owner = None;
    model.take(1, &[Allow, Stage, Publish]);
    model.end();
}

#[test]
fn a_target_is_not_taken_for_the_staging_path_of_the_same_name() {
    let Some(cluster) = zone() else { return };
    let node = Plugin::csi(&cluster, "one");
    let id = node.create(volume("db", 16, "", &[])).volume_id;
    let [staging_path, target_path] =
        ["staging", "alloc"].map(|it| format!("{}/{it}/rw", cluster.folder().display()));
    let at = VolumeAtPath { volume_id: id.clone(), path: staging_path.clone() };
    let stage = StageRequest { staging_path, ..node.stage(&id, "") };
    node.twice::<Empty>("Node/NodeStageVolume", stage.clone());
    node.twice::<Empty>(
        "Node/NodePublishVolume",
        PublishRequest { target_path, ..publication(stage, false) },
    );
    assert_eq!(node.refusal("Node/NodeUnstageVolume", at.clone()), Code::FailedPrecondition);
    assert!(is_mounted(Path::new(&at.path)));
}

#[test]
fn new_volumes_are_staged_all_at_once() {
    let Some(cluster) = zone() else { return };
    let node = Plugin::csi(&cluster, "one");
    let ids = Vec::from_iter(
        (0..12).map(|n| node.create(volume(&format!("v{n}"), 16, "", &[])).volume_id),
    );
    std::thread::scope(|threads| {
        for id in &ids {
            threads.spawn(|| write(&node.publish(id, "", false).join("file"), id).unwrap());
        }
    });
    ids.iter().for_each(|id| node.unpublish(id));
}

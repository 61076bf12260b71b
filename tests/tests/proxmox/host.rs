//! A Proxmox host for tests: the plugin in taint mode, over the stand-ins in this directory.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::Command;

use ashlar_tests::cluster::Cluster;
use ashlar_tests::{binary, wait};
use serde_json::{Value, json};

/// The name of the storage, and so of its project.
pub(super) const STORAGE: &str = "pve";

pub(super) struct ProxmoxHost<'a> {
    cluster: &'a Cluster,
    name: &'static str,
    /// The storage's section of `storage.cfg`.
    pub(super) config: Value,
}

impl<'a> ProxmoxHost<'a> {
    /// The two hosts of a Proxmox cluster that has a storage with these properties.
    pub(super) fn pair(cluster: &'a Cluster, mut config: Value) -> [Self; 2] {
        config["type"] = "ashlar".into();
        let storages = json!({ STORAGE: config }).to_string();
        fs::write(cluster.folder().join("storages.json"), storages).unwrap();
        ["one", "two"].map(|name| Self { cluster, name, config: config.clone() })
    }

    fn run(&self, call: &Value, migrated_from: &str) -> Result<Value, String> {
        let stand_ins = binary::repository().join("tests/tests/proxmox");
        let plugin = binary::repository().join("packaging/proxmox");
        let file = self.cluster.folder().join("call.json");
        fs::write(&file, call.to_string()).unwrap();
        wait::for_started_programs();
        // Taint mode ignores `PERL5LIB`, which is for the call that the plugin makes on the other host.
        let perl = r#"perl -T -I "$STAND_IN_DIR" -I "$STAND_IN_PLUGIN" "$STAND_IN_DIR/call.pl" "$STAND_IN_CALL""#;
        let output = Command::new(stand_ins.join("on"))
            .args([self.name, "--", perl])
            .env("STAND_IN_CALL", file)
            .env("STAND_IN_DIR", &stand_ins)
            .env("STAND_IN_PLUGIN", &plugin)
            .env("STAND_IN_CLUSTER", self.cluster.folder())
            .env("STAND_IN_PROGRAM", binary::ashlar())
            .env("PERL5LIB", std::env::join_paths([&stand_ins, &plugin]).unwrap())
            .env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin")
            .env("PVE_MIGRATED_FROM", migrated_from)
            .env("ASHLAR_DEV_DIR", self.cluster.folder())
            .output()
            .unwrap();
        let diagnostics = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(!diagnostics.contains(".pm line "), "Perl complains in {call}: {diagnostics}");
        match output.status.success() {
            true => Ok(serde_json::from_slice(&output.stdout).unwrap()),
            false => Err(diagnostics),
        }
    }

    /// Calls a method with the storage and then these arguments. Returns its results, or its error.
    pub(super) fn try_call(&self, method: &str, arguments: &Value) -> Result<Value, String> {
        self.run(&self.call_of(method, arguments), "")
    }

    /// Proxmox's interface has both orders of the storage's name and configuration.
    fn call_of(&self, method: &str, arguments: &Value) -> Value {
        let is_config_first =
            method.starts_with("volume_") || ["clone_image", "rename_volume"].contains(&method);
        let mut call = match is_config_first {
            true => vec![method.into(), self.config.clone(), STORAGE.into()],
            false => vec![method.into(), STORAGE.into(), self.config.clone()],
        };
        call.extend(arguments.as_array().unwrap().iter().cloned());
        call.into()
    }

    /// Calls a method with exactly these arguments.
    pub(super) fn call_exactly(&self, call: &Value) -> Result<Value, String> {
        self.run(call, "")
    }

    /// Repeats a call whose list or status has given up, which they do after three seconds also on a busy host.
    fn answer(&self, method: &str, arguments: &Value) -> Result<Value, String> {
        wait::until_ok(method, super::WITHIN, || match self.try_call(method, arguments) {
            Err(error) if error.contains("list volumes") || method == "status" => Err(error),
            outcome => Ok(outcome),
        })
    }

    /// Calls a method that must succeed.
    pub(super) fn call(&self, method: &str, arguments: &Value) -> Value {
        self.answer(method, arguments)
            .unwrap_or_else(|error| panic!("{method}{arguments}: {error}"))
    }

    pub(super) fn refuses(&self, method: &str, arguments: &Value, words: &str) {
        let error = self.answer(method, arguments).expect_err(words);
        assert!(error.contains(words), "{method}{arguments}: {error}");
    }

    /// Allocates the guest's next disk, and returns its name.
    pub(super) fn allocate(&self, vmid: u32, kibibytes: u64) -> String {
        text(&self.call("alloc_image", &json!([vmid, "raw", null, kibibytes]))[0])
    }

    /// The names of all disks.
    pub(super) fn disks(&self) -> Vec<String> {
        let images = self.call("list_images", &json!([]));
        let mut names: Vec<_> =
            images[0].as_array().unwrap().iter().map(|image| text(&image["volid"])).collect();
        names.sort();
        names
    }

    fn path(&self, disk: &str, snapshot: Option<&str>) -> PathBuf {
        let found = self.call_exactly(&json!(["path", self.config, disk, STORAGE, snapshot]));
        text(&found.unwrap()[0]).into()
    }

    /// Activates a disk and opens it, as the start of a guest does.
    pub(super) fn start(&self, disk: &str) -> Guest {
        self.call("activate_volume", &json!([disk]));
        self.open(disk)
    }

    pub(super) fn open(&self, disk: &str) -> Guest {
        Guest(File::options().read(true).write(true).open(self.path(disk, None)).unwrap())
    }

    /// Starts the target of a live migration.
    pub(super) fn receive(&self, disk: &str, source: &Self, is_writable: bool) -> Guest {
        self.run(&self.call_of("activate_volume", &json!([disk])), source.name).unwrap();
        Guest(File::options().read(true).write(is_writable).open(self.path(disk, None)).unwrap())
    }

    /// Activates a snapshot or a template and reads its first byte. As in Proxmox, it stays active.
    pub(super) fn peek(&self, disk: &str, snapshot: Option<&str>) -> u8 {
        self.call("activate_volume", &json!([disk, snapshot]));
        Guest(File::open(self.path(disk, snapshot)).unwrap()).read()
    }

    pub(super) fn stop(&self, disk: &str, guest: Guest) {
        drop(guest);
        self.call("deactivate_volume", &json!([disk]));
    }

    /// Moves the configuration of a guest with this disk to this host.
    pub(super) fn own(&self, disk: &str) {
        for host in ["one", "two"] {
            let guests = self.cluster.folder().join(format!("{host}.guests/qemu-server"));
            // The other host has a guest whose disk has a longer name.
            let suffix = if host == self.name { "" } else { "0" };
            fs::create_dir_all(&guests).unwrap();
            let configuration = format!("memory: 64\nscsi0: {STORAGE}:{disk}{suffix},size=8M\n");
            fs::write(guests.join("100.conf"), configuration).unwrap();
        }
    }

    /// The directory of this host's attachment of a disk.
    pub(super) fn attachment(&self, disk: &str) -> PathBuf {
        self.cluster.folder().join(self.name).join(format!("{STORAGE}.{disk}"))
    }
}

/// A guest's disk, open as QEMU has it.
pub(super) struct Guest(pub(super) File);

impl Guest {
    pub(super) fn write(&self, byte: u8) -> bool {
        self.0.write_all_at(&[byte; 4096], 0).is_ok()
    }

    pub(super) fn read(&self) -> u8 {
        let mut block = [0; 4096];
        self.0.read_exact_at(&mut block, 0).unwrap();
        block[0]
    }
}

pub(super) fn text(value: &Value) -> String {
    value.as_str().unwrap().to_owned()
}

//! A repository in a real MinIO.

use super::bad_days::await_health;
use super::*;
use ashlar_tests::needs::{self, Need};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::net::{TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};

pub(super) const KEYS: [&str; 2] = ["ashlar", "ashlar-secret"];

/// A server with the bucket `backups`.
pub(super) struct Minio {
    server: Child,
    pub(super) folder: tempfile::TempDir,
    pub(super) address: String,
}

impl Minio {
    pub(super) fn start() -> Self {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir_all(folder.path().join("disk/backups")).unwrap();
        let address = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
        let server = Command::new("minio")
            .args(["server", "--quiet", "--address", &address])
            .arg(folder.path().join("disk"))
            .env_clear()
            .envs([("PATH", std::env::var_os("PATH").unwrap()), ("HOME", folder.path().into())])
            .envs([
                ("MINIO_UPDATE", "off"),
                ("MINIO_BROWSER", "off"),
                ("MINIO_ROOT_USER", KEYS[0]),
                ("MINIO_ROOT_PASSWORD", KEYS[1]),
            ])
            .env("MINIO_PROMETHEUS_AUTH_TYPE", "public")
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let minio = Self { server, folder, address };
        minio.set_secret(KEYS[1]);
        wait::until("MinIO to listen", WITHIN, || TcpStream::connect(&minio.address).ok());
        wait::until("MinIO to serve", WITHIN, || {
            let said = ashlar_tests::binary::run(&[
                "snapshot",
                "list",
                "--repository",
                &minio.location("none"),
            ])
            .stderr;
            String::from_utf8_lossy(&said).contains("holds no repository").then_some(())
        });
        minio
    }

    fn set_secret(&self, secret: &str) {
        let keys = format!("aws_access_key_id = {}\naws_secret_access_key = {secret}\n", KEYS[0]);
        fs::write(self.folder.path().join("keys"), keys).unwrap();
    }

    pub(super) fn location(&self, prefix: &str) -> String {
        format!(
            "s3://backups/{prefix}?endpoint=http://{}&credentials={}/keys",
            self.address,
            self.folder.path().display()
        )
    }

    fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(self.server.id().try_into().unwrap()), signal).unwrap();
    }
}

impl Drop for Minio {
    fn drop(&mut self) {
        self.server.kill().ok();
        self.server.wait().ok();
    }
}

#[test]
fn a_new_installation_restores_from_a_bucket_and_its_bad_days_are_named() {
    if !needs::has_all("s3", &[Need::Tool("minio")]) {
        return;
    }
    let minio = Minio::start();
    let (first, second) = (minio.location("first"), minio.location("second"));
    let start = |repository| {
        Cluster::start(&[
            "--no-mount",
            "--members",
            "1",
            "--nodes",
            "3",
            "--repository",
            repository,
        ])
    };
    let cluster = start(&first);
    let db = volume(&cluster, "db", "128MiB");
    db.write(whole(63..65), 2, 1);
    take(&cluster, "db --name old");
    db.write(whole(63..65), 2, 2);
    take(&cluster, "db");
    json(&cluster, "snapshot delete db@old --purge");
    json(&cluster, &format!("snapshot copy db@latest --repository {first} --to {second}"));
    assert!(
        refused(&cluster, &format!("snapshot copy db@latest --to {second}"), 2).contains("copy_to")
    );

    minio.set_secret("wrong-secret");
    let said = refused(&cluster, &format!("snapshot list --repository {first}"), 4);
    assert!(said.contains("refuses the credentials") && !said.contains("wrong-secret"), "{said}");
    minio.set_secret(KEYS[1]);
    minio.signal(Signal::SIGSTOP);
    assert!(refused(&cluster, "snapshot create db --timeout 2", 7).contains("did not answer"));
    db.write(whole(0..1), 1, 3);
    minio.signal(Signal::SIGCONT);
    drop((db, cluster));

    let cluster = start(&second);
    json(&cluster, "volume create db --from-snapshot db@latest --wait");
    assert_eq!(versions(&cluster, "volume export db"), blocks(63..65, 2));
    minio.signal(Signal::SIGKILL);
    assert!(refused(&cluster, "snapshot create db", 4).contains("Connection refused"));
    await_health(&cluster, "Connection refused", true);
}

//! A repository in a real MinIO.

mod proxy;

use super::*;
use ashlar_tests::needs::{self, Need};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use proxy::{Fault, Proxy};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::AtomicUsize;

pub(super) const KEYS: [&str; 2] = ["ashlar", "ashlar-secret"];

/// A server with the bucket `backups`.
pub(super) struct Minio {
    server: Child,
    pub(super) folder: tempfile::TempDir,
    pub(super) address: String,
}

impl Minio {
    pub(super) fn start() -> Self {
        Self::start_with(None)
    }

    /// With TLS, if it gets the folder of [`certificates`] and one of their names.
    fn start_with(certificate: Option<(&Path, &str)>) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let mut endpoint = "endpoint=http".to_owned();
        if let Some((from, name)) = certificate {
            let to = folder.path().join(".minio/certs");
            fs::create_dir_all(&to).unwrap();
            fs::copy(from.join(format!("{name}.crt")), to.join("public.crt")).unwrap();
            fs::copy(from.join(format!("{name}.key")), to.join("private.key")).unwrap();
            endpoint = format!("ca={}/public.crt&endpoint=https", to.display());
        }
        fs::create_dir_all(folder.path().join("disk/backups")).unwrap();
        let address = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
        let server = Command::new("minio")
            .args(["server", "--quiet", "--address", &address])
            .arg("--certs-dir")
            .args([".minio/certs", "disk"].map(|name| folder.path().join(name)))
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
                &minio.location_by("none", &format!("{endpoint}://{}", minio.address)),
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
        self.location_by(prefix, &format!("endpoint=http://{}", self.address))
    }

    fn location_by(&self, prefix: &str, options: &str) -> String {
        format!("s3://backups/{prefix}?{options}&credentials={}/keys", self.folder.path().display())
    }

    /// Gets temporary keys. Returns their token, and the text of their file.
    fn session(&self) -> (String, String) {
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--noproxy", "*", "--aws-sigv4", "aws:amz:us-east-1:sts"])
            .args(["--user", &KEYS.join(":"), "--data", "Action=AssumeRole&Version=2011-06-15"])
            .arg(format!("http://{}/", self.address));
        // MinIO serves objects before it has loaded its users.
        let answer = wait::until_ok("temporary keys", WITHIN, || {
            let answer = String::from_utf8(curl.output().unwrap().stdout).unwrap();
            if answer.contains("<SessionToken>") { Ok(answer) } else { Err(answer) }
        });
        let [id, secret, token] = ["<AccessKeyId>", "<SecretAccessKey>", "<SessionToken>"]
            .map(|tag| answer.split_once(tag).unwrap().1.split_once('<').unwrap().0);
        let keys = format!(
            "aws_access_key_id = {id}\naws_secret_access_key = {secret}\naws_session_token = {token}\n"
        );
        (token.to_owned(), keys)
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
    let cluster = start_zone(&first);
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

    let cluster = start_zone(&second);
    json(&cluster, "volume create db --from-snapshot db@latest --wait");
    assert_eq!(versions(&cluster, "volume export db"), blocks(63..65, 2));
    minio.signal(Signal::SIGKILL);
    assert!(refused(&cluster, "snapshot create db", 4).contains("Connection refused"));
    cluster.await_health("Connection refused", true);
}

fn start_zone(repository: &str) -> Cluster {
    Cluster::start(&["--no-mount", "--members", "1", "--nodes", "3", "--repository", repository])
}

/// The error of `snapshot list` on a host that trusts only the authorities in this file.
fn listing_error(location: &str, authorities: &Path) -> String {
    let mut list = Command::new(ashlar_tests::binary::ashlar());
    list.args(["snapshot", "list", "--repository", location]);
    list.env("SSL_CERT_FILE", authorities).env_remove("SSL_CERT_DIR");
    String::from_utf8(list.output().unwrap().stderr).unwrap()
}

#[test]
fn a_failing_server_costs_an_upload_a_pause_and_no_second_attempt() {
    if !needs::has_all("s3", &[Need::Tool("minio")]) {
        return;
    }
    let minio = Minio::start();
    let (proxy, packs, catalogs) =
        (Proxy::before(&minio.address), AtomicUsize::new(0), AtomicUsize::new(0));
    let cluster = start_zone(&minio.location_by("p", &proxy.endpoint()));
    volume(&cluster, "db", "8MiB").write(whole(0..2), 2, 1);
    proxy.decide(move |head| {
        let next = |count: &AtomicUsize| count.fetch_add(1, Ordering::SeqCst);
        if head.starts_with("PUT") && !head.contains("x-amz-checksum-sha256") {
            Some(Fault::Answer(400, "ObjectLockNeedsAChecksum"))
        } else if head.starts_with("PUT") && head.contains("/data/") {
            (next(&packs) < 6).then_some(Fault::Answer(503, "SlowDown"))
        } else if head.starts_with("PUT")
            && head.contains("/catalog/")
            && head.contains("if-none-match")
        {
            let faults = [Fault::Answer(400, "RequestTimeout"), Fault::Reset, Fault::LoseReply];
            faults.get(next(&catalogs) % 4).copied()
        } else {
            None
        }
    });
    take(&cluster, "db --no-recut");
    assert_eq!(listed(&cluster, "db").len(), 1);

    let reads = AtomicUsize::new(0);
    proxy.decide(move |head| {
        let is_read = head.starts_with("GET") && head.contains("/data/");
        (is_read && reads.fetch_add(1, Ordering::SeqCst) < 2).then_some(Fault::CutReply)
    });
    let direct = format!("--repository {}", minio.location_by("p", &proxy.endpoint()));
    assert_eq!(versions(&cluster, &format!("snapshot {direct} export db@latest")), blocks(0..2, 1));
    for place in ["", &direct] {
        let reads = AtomicUsize::new(0);
        proxy.decide(move |head| {
            let is_refused = head.contains("range: ") && reads.fetch_add(1, Ordering::SeqCst) < 12;
            is_refused.then_some(Fault::Answer(503, "SlowDown"))
        });
        let export = format!("snapshot export db@latest {place}");
        assert_eq!(versions(&cluster, export.trim_end()), blocks(0..2, 1));
    }
    proxy.decide(|_| Some(Fault::Answer(503, "SlowDown")));
    assert!(refused(&cluster, &format!("snapshot {direct} list"), 4).contains("SlowDown"));
    cluster.await_health("SlowDown", true);
}

#[test]
fn a_slow_link_only_makes_an_upload_slow() {
    use ashlar_env::rng::{Rng, SeededRng};
    if !needs::has_all("s3", &[Need::Tool("minio")]) {
        return;
    }
    let minio = Minio::start();
    let proxy = Proxy::before(&minio.address);
    let cluster = start_zone(&minio.location_by("p", &proxy.endpoint()));
    // The small size takes longer than a request may be silent. The large one is 128 MiB at 3 Mbit/s.
    let (bytes, bytes_per_second) =
        if ashlar_tests::is_night() { (128 * MIB, 375_000) } else { (MIB, 26 << 10) };
    let (mut content, image) = (vec![0; bytes.try_into().unwrap()], cluster.folder().join("image"));
    SeededRng::new(1).fill(&mut content);
    fs::write(&image, content).unwrap();
    cluster.line(&format!("volume import {} --name db", image.display()));
    proxy.uplink.lock().unwrap().bytes_per_second = bytes_per_second;
    let began = std::time::Instant::now();
    let mut create = cluster.command();
    let mut create = create
        .args(["snapshot", "create", "db"])
        .env("ASHLAR_DEV_DIR", cluster.folder())
        .spawn()
        .unwrap();
    let needed = Duration::from_secs(bytes / bytes_per_second);
    let sent = || proxy.uplink.lock().unwrap().sent;
    let status = wait::until("the upload", needed + WITHIN, || {
        assert!(sent() <= bytes * 6 / 5, "a request was thrown away, and sent again");
        create.try_wait().unwrap()
    });
    assert!(status.success());
    let times = began.elapsed().div_duration_f64(needed);
    eprintln!(
        "{times:.3} times the time and {:.3} times the bytes that the link needs",
        sent() as f64 / bytes as f64
    );
}

#[test]
fn an_upload_outlasts_its_session_token() {
    if !needs::has_all("s3", &[Need::Tool("minio"), Need::Tool("curl")]) {
        return;
    }
    let minio = Minio::start();
    let ((old_token, old), (_, renewed)) = (minio.session(), minio.session());
    let (proxy, file) = (Proxy::before(&minio.address), minio.folder.path().join("keys"));
    fs::write(&file, old).unwrap();
    let cluster = start_zone(&minio.location_by("p", &proxy.endpoint()));
    volume(&cluster, "db", "8MiB").write(whole(0..2), 2, 1);
    let refusals = AtomicUsize::new(0);
    proxy.decide(move |head| {
        let has_expired = head.contains("/data/") && head.contains(&old_token);
        // The new keys come late.
        if has_expired && refusals.fetch_add(1, Ordering::SeqCst) == 2 {
            fs::write(&file, &renewed).unwrap();
        }
        has_expired.then_some(Fault::Answer(400, "ExpiredToken"))
    });
    take(&cluster, "db --no-recut");
    assert_eq!(versions(&cluster, "snapshot export db@latest"), blocks(0..2, 1));
}

/// Makes `authority`, `signed` by it, and `own`, which is self-signed as by the usual recipe.
fn certificates() -> tempfile::TempDir {
    let folder = tempfile::tempdir().unwrap();
    let signed = "-CA authority.crt -CAkey authority.key -addext basicConstraints=CA:FALSE \
                  -addext subjectAltName=IP:127.0.0.1";
    for (name, more) in [("authority", ""), ("own", ""), ("signed", signed)] {
        let line = format!(
            "req -config /etc/ssl/openssl.cnf -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={name} \
             -keyout {name}.key -out {name}.crt {more}"
        );
        let made =
            Command::new("openssl").args(line.split_whitespace()).current_dir(&folder).output();
        assert!(made.as_ref().unwrap().status.success(), "{made:?}");
    }
    folder
}

#[test]
fn https_works_with_the_hosts_authorities_an_own_one_and_a_pinned_certificate() {
    if !needs::has_all("s3", &[Need::Tool("minio"), Need::Tool("openssl")]) {
        return;
    }
    let made = certificates();
    let [authority, own, key] =
        ["authority.crt", "own.crt", "own.key"].map(|name| made.path().join(name));
    let [signed, pinned] =
        ["signed", "own"].map(|name| Minio::start_with(Some((made.path(), name))));
    let at = |minio: &Minio, ca: Option<&Path>| {
        let ca = ca.map(|file| format!("&ca={}", file.display())).unwrap_or_default();
        minio.location_by("p", &format!("endpoint=https://{}{ca}", minio.address))
    };
    let by_name = at(&signed, Some(&authority)).replace("127.0.0.1", "localhost");
    for (location, host_trusts, wanted) in [
        (at(&signed, None), &authority, "holds no repository"),
        (at(&signed, None), &own, "unknown authority; add ca=FILE"),
        (at(&signed, None), &key, "install the package ca-certificates"),
        (at(&signed, Some(&own)), &authority, "unknown authority"),
        (at(&signed, Some(&key)), &authority, "holds no certificate"),
        (by_name, &own, "for another name"),
        (at(&pinned, None), &own, "self-signed; add ca=FILE"),
        (at(&pinned, Some(&authority)), &own, "self-signed"),
        (signed.location("p"), &own, "begin the endpoint with https://"),
    ] {
        let said = listing_error(&location, host_trusts);
        assert!(said.contains(wanted), "{location}: {said}");
    }

    let (first, second) = (at(&signed, Some(&authority)), at(&pinned, Some(&own)));
    let cluster = start_zone(&first);
    volume(&cluster, "db", "8MiB").write(whole(0..2), 2, 1);
    take(&cluster, "db");
    json(&cluster, &format!("snapshot copy db@latest --repository {first} --to {second}"));
    let export = format!("snapshot --repository {second} export db@latest");
    assert_eq!(versions(&cluster, &export), blocks(0..2, 1));
}

#[test]
fn mistakes_in_a_location_are_named() {
    if !needs::has_all("s3", &[Need::Tool("minio")]) {
        return;
    }
    let minio = Minio::start();
    minio.set_secret(&format!("{}  # rotated in May", KEYS[1]));
    let (location, public) = (minio.location("p"), Path::new("/etc/ssl/certs/ca-certificates.crt"));
    for (location, wanted) in [
        (location.clone(), "is the prefix"),
        (location.replace("backups", "backup"), "the bucket does not exist"),
        (location.replace("http:", "https:"), "begin the endpoint with http://"),
    ] {
        let said = listing_error(&location, public);
        assert!(said.contains(wanted), "{location}: {said}");
    }
}

#[test]
fn others_can_read_nothing_in_a_folder_and_its_owner_everything() {
    if !needs::has_all("a folder of another user", &[Need::Root]) {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    std::os::unix::fs::chown(&folder, Some(4_242), Some(4_242)).unwrap();
    let cluster = start_zone(folder.path().to_str().unwrap());
    volume(&cluster, "db", "8MiB").write(whole(0..1), 1, 1);
    take(&cluster, "db");
    // The worker may be writing a file.
    wait::until_ok("all files to be closed", WITHIN, || {
        let wrong = "-mindepth 1 ( -perm /007 -o ! -uid 4242 )".split(' ');
        let found = Command::new("find").arg(folder.path()).args(wrong).output().unwrap().stdout;
        if found.is_empty() { Ok(()) } else { Err(String::from_utf8(found).unwrap()) }
    });
}

//! `ashlar volume export` and `import` on a zone of real processes: round trips, preserved holes, resuming after a
//! kill, transfers that must not be resumed, and volumes that are written meanwhile.
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::panic,
    reason = "tests panic on failure"
)]

use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use ashlar_tests::cluster::Cluster;
use ashlar_tests::needs::{self, Need};
use ashlar_tests::{binary, wait};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

const MIB: u64 = 1 << 20;
/// Content of the transfers that are killed: this many pieces of 4 MiB.
const KILLED_BYTES: u64 = 96 * MIB;
const PIECES: usize = 24;
/// Maximum number of attempts at such a transfer.
const BEGUN_MAX: usize = 10;

/// Deterministic pseudo-random content.
fn noise(len: u64, seed: u64) -> Vec<u8> {
    let mut state = seed | 1;
    let words = (0..len / 8).flat_map(|_| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state.to_le_bytes()
    });
    words.collect()
}

/// A sparse file: noise here and there, an odd length.
fn sparse_file(path: &Path) -> Vec<u8> {
    let file = File::create(path).unwrap();
    file.set_len(40 * MIB + 1234).unwrap();
    file.write_all_at(&noise(MIB, 1), 3 * MIB).unwrap();
    file.write_all_at(&noise(4096, 2), 17 * MIB + 4096).unwrap();
    file.write_all_at(b"the end", 40 * MIB + 1200).unwrap();
    fs::read(path).unwrap()
}

fn json(cluster: &Cluster, arguments: &[&str]) -> Value {
    serde_json::from_str(&cluster.must(&[arguments, &["-o", "json"]].concat())).unwrap()
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// Starts a transfer, and kills it once it has recorded this many of its [`PIECES`]. If it gets further before this
/// thread can check, it is left to finish, undone, and started again.
fn kill_midway(
    cluster: &Cluster,
    arguments: &[&str],
    notes: &Path,
    pieces: usize,
    undo: impl Fn(),
) {
    for _ in 0..BEGUN_MAX {
        let mut child: Child = Command::new(binary::ashlar())
            .args(arguments)
            .env("ASHLAR_DEV_DIR", cluster.folder())
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        let process = Pid::from_raw(i32::try_from(child.id()).unwrap());
        let ended = wait::until("some pieces to be done", Duration::from_secs(60), || {
            if let Some(status) = child.try_wait().unwrap() {
                return Some(Some(status));
            }
            // Pause it while its state file is read.
            kill(process, Signal::SIGSTOP).unwrap();
            let noted = fs::read_to_string(notes).unwrap_or_default();
            if (pieces..PIECES).contains(&noted.matches("\"piece\"").count()) {
                return Some(None);
            }
            kill(process, Signal::SIGCONT).unwrap();
            None
        });
        let Some(status) = ended else {
            child.kill().unwrap();
            child.wait().unwrap();
            return;
        };
        assert!(status.success(), "{arguments:?}: {status}");
        undo();
    }
    panic!("it always ended before it could be killed");
}

struct Scene {
    cluster: Cluster,
    folder: tempfile::TempDir,
}

impl Scene {
    fn start() -> Self {
        let cluster = Cluster::start(&["--no-mount", "--members", "1", "--nodes", "3"]);
        Self { cluster, folder: tempfile::tempdir().unwrap() }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn attached(&self, volume: &str) -> bool {
        !json(&self.cluster, &["volume", "show", volume])["attachment"].is_null()
    }
}

#[test]
fn content_comes_back_as_it_was_in_every_form_and_holes_stay_holes() {
    let mut scene = Scene::start();
    let cluster = &scene.cluster;
    let source = scene.path("source");
    let mut content = sparse_file(&source);
    let imported = json(cluster, &["volume", "import", text(&source), "--name", "one"]);
    // A volume is a whole number of blocks.
    content.resize(content.len().next_multiple_of(4096), 0);
    assert_eq!(imported["size_bytes"], content.len(), "{imported}");
    assert_eq!(imported["data_bytes"], MIB + 4096 + 1234, "{imported}");
    assert!(!scene.attached("one"), "the attachment was given back");

    let (raw, packed) = (scene.path("raw"), scene.path("packed.zst"));
    let exported = json(cluster, &["volume", "export", "one", text(&raw)]);
    assert_eq!(fs::read(&raw).unwrap(), content);
    assert_eq!(exported["crc32c"], imported["crc32c"]);
    assert!(fs::metadata(&raw).unwrap().blocks() * 512 < 4 * MIB, "it is not sparse");
    let also = json(cluster, &["volume", "export", "one", text(&packed)]);
    assert_eq!(also["crc32c"], imported["crc32c"]);
    assert!(fs::metadata(&packed).unwrap().len() < 2 * MIB, "holes take room");
    for notes in ["source.ashlar-import", "raw.ashlar-export", "packed.zst.ashlar-export"] {
        assert!(!scene.path(notes).exists(), "{notes} is left");
    }

    let again = json(cluster, &["volume", "import", text(&packed), "--name", "two"]);
    assert_eq!(
        (&again["crc32c"], &again["size_bytes"]),
        (&imported["crc32c"], &imported["size_bytes"])
    );
    let pipe = Command::new(binary::ashlar())
        .args(["volume", "export", "two", "-"])
        .env("ASHLAR_DEV_DIR", cluster.folder())
        .output()
        .unwrap();
    assert!(pipe.stdout == content, "{}", String::from_utf8_lossy(&pipe.stderr));
    assert!(String::from_utf8_lossy(&pipe.stderr).contains("not verified"));

    let import_piped = |arguments: &[&str]| {
        let mut child = Command::new(binary::ashlar())
            .args(["volume", "import", "-", "--copies", "1"])
            .args(arguments)
            .env("ASHLAR_DEV_DIR", cluster.folder())
            .stdin(Stdio::piped())
            .spawn()
            .unwrap();
        child.stdin.take().unwrap().write_all(&content[..5_000_000]).unwrap();
        assert!(child.wait().unwrap().success());
    };
    import_piped(&["--name", "three", "--size", "8MiB"]);
    import_piped(&["--name", "four"]);
    let four = json(cluster, &["volume", "show", "four"]);
    assert_eq!(four["size_bytes"], 5_000_000u64.next_multiple_of(4096), "{four}");
    let last = scene.path("last");
    cluster.must(&["volume", "export", "three", text(&last)]);
    let mut wanted = content[..5_000_000].to_vec();
    wanted.resize(8 << 20, 0);
    assert!(fs::read(&last).unwrap() == wanted);
    scene.cluster.stop();
}

#[test]
#[ignore = "slow"]
fn a_killed_import_goes_on_and_a_changed_file_is_refused() {
    let mut scene = Scene::start();
    let cluster = &scene.cluster;
    let source = scene.path("source");
    let content = noise(KILLED_BYTES, 3);
    fs::write(&source, &content).unwrap();
    let import = ["volume", "import", text(&source), "--name", "one"];
    let notes = scene.path("source.ashlar-import");
    kill_midway(cluster, &import, &notes, 3, || {
        cluster.must(&["volume", "delete", "one"]);
    });
    assert!(scene.attached("one"), "killed, it gave nothing back");

    // The same length and time, another byte in a piece that was done.
    let kept = fs::metadata(&source).unwrap().modified().unwrap();
    let change = |byte: u8| {
        let file = File::options().write(true).open(&source).unwrap();
        file.write_all_at(&[byte], 5 * MIB).unwrap();
        file.set_modified(kept).unwrap();
    };
    let there = content[5 << 20];
    change(!there);
    let (code, _, error) = cluster.answer(&import);
    assert_eq!(code, 4, "{error}");
    assert!(error.contains("has changed since the last run"), "{error}");
    change(there);
    cluster.line("volume rename one other");
    cluster.refuses(&import.join(" "), "has been renamed from one to other");
    cluster.line("volume rename other one");
    let done = json(cluster, &import);
    assert!(done["resumed_pieces"].as_u64().unwrap() >= 3, "{done}");
    let back = scene.path("back");
    cluster.must(&["volume", "export", "one", text(&back)]);
    assert!(fs::read(&back).unwrap() == content, "the content is another one");
    let (code, _, error) = cluster.answer(&["volume", "import", text(&source), "--name", "one"]);
    assert_eq!(code, 4, "the name is taken: {error}");
    scene.cluster.stop();
}

#[test]
#[ignore = "slow"]
fn a_killed_export_goes_on_from_what_is_right_and_not_after_a_stranger() {
    let mut scene = Scene::start();
    let cluster = &scene.cluster;
    let source = scene.path("source");
    let content = noise(KILLED_BYTES, 4);
    fs::write(&source, &content).unwrap();
    cluster.must(&["volume", "import", text(&source), "--name", "one"]);
    for (name, form) in [("raw", "raw"), ("packed", "zstd")] {
        let file = scene.path(name);
        let export = ["volume", "export", "one", text(&file), "--form", form];
        let notes = scene.path(&format!("{name}.ashlar-export"));
        kill_midway(cluster, &export, &notes, 4, || fs::remove_file(&file).unwrap());
        // The second piece is damaged: everything from there on is transferred again.
        let damaged = File::options().write(true).open(&file).unwrap();
        damaged.write_all_at(b"damaged by hand", 6 * MIB).unwrap();
        let done = json(cluster, &export);
        assert_eq!(done["resumed_pieces"], 1, "{done}");
        assert!(!scene.attached("one"), "{done}");
    }
    assert!(fs::read(scene.path("raw")).unwrap() == content, "the content is another one");
    cluster.must(&[
        "volume",
        "import",
        text(&scene.path("packed")),
        "--name",
        "two",
        "--form",
        "zstd",
    ]);
    let two = scene.path("two");
    cluster.must(&["volume", "export", "two", text(&two)]);
    assert!(fs::read(&two).unwrap() == content, "the content is another one");

    // Another client may have written between two runs.
    let file = scene.path("late");
    let export = ["volume", "export", "one", text(&file)];
    let notes = scene.path("late.ashlar-export");
    kill_midway(cluster, &export, &notes, 1, || fs::remove_file(&file).unwrap());
    cluster.must(&["detach", "one", "--force"]);
    cluster.must(&["attach", "one", "--no-fuse"]);
    cluster.must(&["detach", "one"]);
    let (code, _, error) = cluster.answer(&export);
    assert_eq!(code, 4, "{error}");
    assert!(error.contains("another client was attached"), "{error}");
    scene.cluster.stop();
}

#[test]
fn what_cannot_be_transferred_is_refused_and_nothing_stays_attached() {
    let mut scene = Scene::start();
    let cluster = &scene.cluster;
    let there = scene.path("there");
    fs::write(&there, b"not to be lost").unwrap();
    cluster.must(&["volume", "create", "one", "--size", "16MiB"]);
    let refused = |arguments: &[&str], wanted: i32, why: &str| {
        let (code, _, error) = cluster.answer(arguments);
        assert_eq!(code, wanted, "{arguments:?}: {error}");
        assert!(error.contains(why), "{arguments:?}: {error}");
    };
    refused(&["volume", "export", "one", text(&there)], 4, "already exists");
    assert_eq!(fs::read(&there).unwrap(), b"not to be lost");
    let new = scene.path("new");
    // For a host without this attachment, the volume is attached elsewhere.
    let elsewhere = ["volume", "export", "demo", text(&new), "--state", text(scene.folder.path())];
    refused(&elsewhere, 4, "on that host, as the user that attached it: ashlar volume export demo");
    assert!(!new.exists(), "an empty file looks like a backup");
    assert!(!scene.path("new.ashlar-export").exists(), "notes of nothing are left");
    refused(&["volume", "export", "nothing", text(&new)], 3, "");
    refused(&["volume", "import", "/no/such/file", "--name", "x"], 3, "No such file");
    refused(&["volume", "import", "-", "--name", "x"], 2, "--size");
    refused(&["volume", "import", "-", "--name", "x", "--size", "1MiB"], 2, "input is empty");
    let import = ["volume", "import", text(&there), "--name", "x", "--size"];
    refused(&[&import[..], &["10"]].concat(), 2, "do you mean 10GiB or 10MiB?");
    cluster.must(&[&import[..], &["4KiB"]].concat());
    refused(&["volume", "show", "y"], 3, "");
    refused(&["volume", "import", text(&there), "--name", "y", "--size", "0"], 2, "at least that");
    let garbage = scene.path("garbage.zst");
    fs::write(&garbage, b"no frame of zstd").unwrap();
    refused(&["volume", "import", text(&garbage), "--name", "z"], 1, "garbage.zst");
    let image = scene.path("disk.img");
    fs::write(&image, b"QFI\xfb\0\0\0\x03 and so on").unwrap();
    let import = ["volume", "import", text(&image), "--name", "w"];
    refused(&import, 2, "qemu-img convert -f qcow2");
    refused(&["volume", "show", "w"], 3, "");
    cluster.must(&[&import[..], &["--raw"]].concat());

    // The remedy in the refusal works: the deleted volume's state file does not interfere.
    let packed = scene.path("one.zst");
    cluster.must(&["volume", "export", "one", text(&packed)]);
    let import = ["volume", "import", text(&packed), "--name", "u", "--size"];
    refused(&[&import[..], &["4MiB"]].concat(), 2, "delete the volume");
    cluster.must(&["volume", "delete", "u"]);
    cluster.must(&[&import[..], &["16MiB"]].concat());

    // No space for the first piece.
    let (source, full) = (scene.path("noise"), scene.path("full.zst"));
    fs::write(&source, noise(8 * MIB, 6)).unwrap();
    cluster.must(&["volume", "import", text(&source), "--name", "noise"]);
    let limited = "trap '' XFSZ; ulimit -f 2000; exec \"$0\" volume export noise \"$1\"";
    let mut export = Command::new("sh");
    export.args(["-c", limited]).arg(binary::ashlar()).arg(&full);
    let output = export.env("ASHLAR_DEV_DIR", cluster.folder()).output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && error.contains("File too large"), "{error}");
    assert!(!full.exists(), "a part of a piece looks like a backup");

    // The reader of the pipe is gone from the start.
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let output = Command::new(binary::ashlar())
        .args(["volume", "export", "one", "-"])
        .env("ASHLAR_DEV_DIR", cluster.folder())
        .stdout(writer)
        .output()
        .unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{error}");
    assert!(error.contains("Broken pipe"), "{error}");
    assert!(!scene.attached("one"), "the attachment was given back");
    scene.cluster.stop();
}

/// Writes a counter to two distant places in turn, each time after the other write was acknowledged.
struct Counting {
    stop: Arc<AtomicBool>,
    count: Arc<AtomicU64>,
    /// Returns the longest write.
    thread: JoinHandle<Duration>,
}

impl Counting {
    const PLACES: [u64; 2] = [70 * MIB + 8192, MIB / 2];

    fn start(volume: &Path) -> Self {
        let (stop, count) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let file = File::options().write(true).open(volume).unwrap();
        let (stopped, counted) = (stop.clone(), count.clone());
        let thread = std::thread::spawn(move || {
            let mut longest = Duration::ZERO;
            for number in 1_u64.. {
                for place in Self::PLACES {
                    let began = Instant::now();
                    file.write_all_at(&number.to_le_bytes(), place).unwrap();
                    longest = longest.max(began.elapsed());
                }
                counted.store(number, Ordering::Release);
                if stopped.load(Ordering::Acquire) {
                    break;
                }
            }
            longest
        });
        Self { stop, count, thread }
    }

    /// Waits until the writer has made progress; returns its position.
    fn next(&self) -> u64 {
        let before = self.count.load(Ordering::Acquire);
        wait::until("writes to go on", Duration::from_secs(60), || {
            let now = self.count.load(Ordering::Acquire);
            (now > before + 1).then_some(now)
        })
    }

    fn end(self) -> Duration {
        self.stop.store(true, Ordering::Release);
        self.thread.join().unwrap()
    }
}

#[test]
#[ignore = "slow"]
fn a_volume_that_is_written_is_exported_as_it_was_at_one_moment() {
    if !needs::has_all("export of an attached volume", &[Need::Root, Need::Fuse]) {
        return;
    }
    let mut scene = Scene::start();
    let cluster = &scene.cluster;
    let source = scene.path("source");
    let content = noise(96 * MIB, 5);
    fs::write(&source, &content).unwrap();
    cluster.must(&["volume", "import", text(&source), "--name", "live"]);
    let attached = json(cluster, &["attach", "live"]);
    let writer = Counting::start(Path::new(attached["fuse_file"].as_str().unwrap()));
    let check = |exported: &[u8], before: u64| {
        let [first, second] = Counting::PLACES.map(|place| {
            let at = usize::try_from(place).unwrap();
            u64::from_le_bytes(exported[at..at + 8].try_into().unwrap())
        });
        assert!(first == second || first == second + 1, "{first} was written before {second}");
        assert!(second >= before, "{before} was acknowledged before the export, not {second}");
        assert!(writer.next() > first, "writes go on");
        let mut rest = exported.to_vec();
        for place in Counting::PLACES {
            let at = usize::try_from(place).unwrap();
            rest[at..at + 8].copy_from_slice(&content[at..at + 8]);
        }
        assert!(rest == content, "unwritten bytes differ");
    };
    let raw = scene.path("raw");
    let before = writer.next();
    let exported = json(cluster, &["volume", "export", "live", text(&raw)]);
    assert!(exported["attached"] == true && exported["verified"] == true, "{exported}");
    check(&fs::read(&raw).unwrap(), before);

    let before = writer.next();
    let mut pipe = Command::new(binary::ashlar());
    pipe.args(["volume", "export", "live", "-"]).env("ASHLAR_DEV_DIR", cluster.folder());
    let mut pipe = pipe.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut exported = vec![0];
    pipe.stdout.as_mut().unwrap().read_exact(&mut exported).unwrap();
    // The export stalls while its pipe is not read, but writes do not wait for it.
    writer.next();
    let piped = pipe.wait_with_output().unwrap();
    assert!(piped.status.success(), "{}", String::from_utf8_lossy(&piped.stderr));
    exported.extend(piped.stdout);
    check(&exported, before);

    let before = writer.next();
    let packed = scene.path("packed.zst");
    let exported = json(cluster, &["volume", "export", "live", text(&packed)]);
    let imported = json(cluster, &["volume", "import", text(&packed), "--name", "back"]);
    assert_eq!(exported["crc32c"], imported["crc32c"]);
    let back = scene.path("back");
    cluster.must(&["volume", "export", "back", text(&back)]);
    check(&fs::read(&back).unwrap(), before);

    let (code, _, error) = cluster.answer(&["volume", "export", "live", text(&raw)]);
    assert!(code == 4 && error.contains("already exists"), "{code}: {error}");
    assert!(
        !scene.path("raw.ashlar-part").exists() && !scene.path("packed.zst.ashlar-part").exists()
    );
    let longest = writer.end();
    // Far above what a write waits for a part that is about to be copied, on any host.
    assert!(longest < Duration::from_secs(30), "a write waited for {longest:?}");
    cluster.must(&["detach", "live"]);
    scene.cluster.stop();
}

#[test]
fn the_export_of_a_mounted_volume_can_be_mounted_and_has_what_was_written() {
    if !needs::has_all("export of a mounted volume", needs::MOUNT) {
        return;
    }
    let mut scene = Scene::start();
    let cluster = &scene.cluster;
    cluster.must(&["volume", "create", "used", "--size", "64MiB"]);
    let (used, copy) = (cluster.folder().join("used"), cluster.folder().join("copy"));
    cluster.must(&["mount", "used", text(&used), "--mkfs", "ext4"]);
    fs::write(used.join("letter"), "not synced by anybody").unwrap();
    let itself = used.join("backup");
    let (code, _, error) = cluster.answer(&["volume", "export", "used", text(&itself)]);
    assert!(code == 4 && error.contains("the volume itself"), "{code}: {error}");
    assert_eq!(fs::read_dir(&used).unwrap().count(), 2, "the letter and lost+found");
    let file = scene.path("file");
    cluster.must(&["volume", "export", "used", text(&file)]);
    cluster.must(&["volume", "import", text(&file), "--name", "copy"]);
    cluster.must(&["mount", "copy", text(&copy)]);
    assert_eq!(fs::read_to_string(copy.join("letter")).unwrap(), "not synced by anybody");
    for (volume, place) in [("copy", &copy), ("used", &used)] {
        cluster.must(&["umount", text(place)]);
        cluster.must(&["detach", volume]);
    }
    scene.cluster.stop();
}

#[test]
fn a_state_file_gives_no_right_to_another_file_and_its_copy_none_to_the_volume() {
    let mut scene = Scene::start();
    let cluster = &scene.cluster;
    let (file, notes) = (scene.path("out"), scene.path("out.ashlar-export"));
    let (source, aside) = (scene.path("source"), scene.path("aside"));
    fs::write(&source, noise(KILLED_BYTES, 4)).unwrap();
    cluster.must(&["volume", "import", text(&source), "--name", "one", "--copies", "1"]);
    let export = ["volume", "export", "one", text(&file)];
    let refused = |cause: &str| {
        let (code, _, error) = cluster.answer(&export);
        assert!(code != 0 && error.contains(cause), "{cause}: {error}");
    };
    kill_midway(cluster, &export, &notes, 1, || fs::remove_file(&file).unwrap());
    for (path, cause) in [(&file, "already exists"), (&notes, "not the state file")] {
        fs::rename(path, &aside).unwrap();
        fs::write(path, "mine").unwrap();
        refused(cause);
        assert_eq!(fs::read(path).unwrap(), b"mine");
        fs::rename(&aside, path).unwrap();
    }
    fs::rename(&notes, &aside).unwrap();
    fs::copy(&aside, &notes).unwrap();
    refused("is a copy");
    fs::rename(&aside, &notes).unwrap();
    assert_ne!(json(cluster, &export)["resumed_pieces"], 0);
    scene.cluster.stop();
}

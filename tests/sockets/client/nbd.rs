//! The NBD export as real clients see it: nbdinfo, nbdcopy, nbdkit, qemu-img, qemu-io, fio, nbdfuse; many volumes at
//! one address; and how it handles clients that send garbage.

use super::support::{MemoryServer, have, noise, output, run, wait_for};
use crate::apart::in_turn_to_mount;
use ashlar_client::export::nbd::{Export, Listener, Offer, serve_front};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio};
use std::sync::mpsc::channel;
use tokio::sync::oneshot::Sender;
use tokio_util::sync::CancellationToken;

#[test]
fn nbdinfo_sees_size_name_and_abilities() {
    if !have(&["nbdinfo"]) {
        return;
    }
    let server = MemoryServer::start(64 << 20, false);
    let info = run(Command::new("nbdinfo").arg("--json").arg(server.uri()));
    for expected in [
        "\"export-name\": \"demo\"",
        "\"export-size\": 67108864",
        "\"is_read_only\": false",
        "\"can_flush\": true",
        "\"can_fua\": true",
        "\"can_trim\": true",
        "\"can_zero\": true",
        "\"can_multi_conn\": true",
        "\"can_cache\": true",
        "\"can_fast_zero\": true",
        "\"base:allocation\"",
        "\"block_size_preferred\": 4096",
        "\"structured\": true",
    ] {
        assert!(info.contains(expected), "{expected} is not in {info}");
    }
    let list = format!("nbd+unix:///?socket={}", server.socket().display());
    assert!(run(Command::new("nbdinfo").arg("--list").arg(list)).contains("demo"));
    let other = format!("nbd+unix:///other?socket={}", server.socket().display());
    assert!(!output(Command::new("nbdinfo").arg(other)).status.success());
}

#[test]
fn nbdcopy_brings_back_what_it_took_with_many_connections() {
    if !have(&["nbdcopy"]) {
        return;
    }
    let server = MemoryServer::start(32 << 20, false);
    let (from, to) = (server.dir.path().join("from"), server.dir.path().join("to"));
    let mut content = noise(1, 32 << 20);
    content[5 << 20..9 << 20].fill(0);
    std::fs::write(&from, &content).unwrap();
    run(Command::new("nbdcopy").arg("--connections=4").arg("--flush").arg(&from).arg(server.uri()));
    run(Command::new("nbdcopy").arg("--connections=4").arg(server.uri()).arg(&to));
    assert!(std::fs::read(&to).unwrap() == content);
}

#[test]
fn qemu_converts_compares_and_patterns_hold_at_any_alignment() {
    if !have(&["qemu-img", "qemu-io"]) {
        return;
    }
    let server = MemoryServer::start(32 << 20, false);
    let image = server.dir.path().join("image");
    std::fs::write(&image, noise(2, 32 << 20)).unwrap();
    let uri = server.uri();
    run(Command::new("qemu-img")
        .args(["convert", "-n", "-f", "raw", "-O", "raw"])
        .arg(&image)
        .arg(&uri));
    run(Command::new("qemu-img").args(["compare", "-f", "raw", "-F", "raw"]).arg(&image).arg(&uri));
    let script = [
        "write -P 0xa5 512 1024",
        "read -P 0xa5 512 1024",
        "write -P 0x11 1048576 3145728",
        "write -z -u 1049088 12288",
        "read -P 0 1049088 12288",
        "read -P 0x11 1048576 512",
        "discard 2097152 65536",
        "read -P 0 2097152 65536",
        "write -f -P 0x77 4096 512",
        "flush",
        "read -P 0x77 4096 512",
    ];
    let mut command = Command::new("qemu-io");
    command.args(["-f", "raw"]);
    for line in script {
        command.args(["-c", line]);
    }
    let said = run(command.arg(&uri));
    assert!(!said.contains("verification failed"), "{said}");
}

/// 16 MiB with data in the first 64 KiB and in one block at 1 MiB, and how `nbdinfo` shows that.
fn sparse() -> (MemoryServer, Value) {
    let server = MemoryServer::start(16 << 20, false);
    let write = ["-c", "write -P 1 0 64k", "-c", "write -P 2 1M 4k"];
    run(Command::new("qemu-io").args(["-f", "raw"]).args(write).arg(server.uri()));
    let extents =
        [(0, 65_536, 0), (65_536, 983_040, 3), (1 << 20, 4_096, 0), (1_052_672, 15_724_544, 3)];
    let shown = extents.map(|(offset, length, kind)| {
        let text = if kind == 0 { "data" } else { "hole,zero" };
        json!({ "offset": offset, "length": length, "type": kind, "description": text })
    });
    (server, json!(shown))
}

#[test]
fn tools_see_where_there_is_data_and_copy_nothing_else() {
    if !have(&["nbdinfo", "nbdcopy", "qemu-img", "qemu-io"]) {
        return;
    }
    let (server, extents) = sparse();
    let map = run(Command::new("nbdinfo").args(["--map", "--json"]).arg(server.uri()));
    assert_eq!(serde_json::from_str::<Value>(&map).unwrap(), extents);
    let map =
        run(Command::new("qemu-img").args(["map", "--output=json", "-f", "raw"]).arg(server.uri()));
    let map: Value = serde_json::from_str(&map).unwrap();
    let data = |extent: &Value| (extent["start"].clone(), extent["data"].clone());
    let seen: Vec<_> = map.as_array().unwrap().iter().map(data).collect();
    let wanted = [(0, true), (65_536, false), (1 << 20, true), (1_052_672, false)];
    assert_eq!(seen, wanted.map(|(start, data)| (json!(start), json!(data))));
    let copy = server.dir.path().join("copy");
    run(Command::new("nbdcopy").arg(server.uri()).arg(&copy));
    let copied = std::fs::metadata(&copy).unwrap();
    assert_eq!(copied.len(), 16 << 20);
    assert!(copied.blocks() * 512 < 1 << 20, "{} bytes are taken", copied.blocks() * 512);
}

#[test]
fn nbdkit_passes_everything_on() {
    if !have(&["nbdkit", "nbdinfo", "nbdcopy", "qemu-io"]) {
        return;
    }
    let (server, extents) = sparse();
    let through = |command: &str| {
        let uri = format!("uri={}", server.uri());
        run(Command::new("nbdkit").args(["-U", "-", "nbd", &uri, "--run", command]))
    };
    let map = through("nbdinfo --map --json \"$uri\"");
    assert_eq!(serde_json::from_str::<Value>(&map).unwrap(), extents);
    let (from, to) = (server.dir.path().join("from"), server.dir.path().join("to"));
    std::fs::write(&from, noise(4, 16 << 20)).unwrap();
    through(&format!("nbdcopy {} \"$uri\"", from.display()));
    run(Command::new("nbdcopy").arg(server.uri()).arg(&to));
    assert!(std::fs::read(&to).unwrap() == std::fs::read(&from).unwrap());
}

#[test]
fn the_same_is_served_over_tcp_and_never_by_mistake_to_the_world() {
    if !have(&["nbdinfo", "qemu-io"]) {
        return;
    }
    let server = MemoryServer::start(1 << 20, false);
    let uri = format!("nbd://{}/demo", server.address);
    let write = ["-f", "raw", "-c", "write -P 5 0 1M"];
    run(Command::new("qemu-io").args(write).arg(&uri));
    let read = ["-f", "raw", "-c", "read -P 5 0 1M"];
    run(Command::new("qemu-io").args(read).arg(server.uri()));
    assert_eq!(run(Command::new("nbdinfo").arg("--size").arg(&uri)).trim(), "1048576");
    for public in ["0.0.0.0:0", "[::]:0"] {
        let refused = Listener::tcp(public.parse().unwrap(), false).unwrap_err().to_string();
        assert!(refused.contains("--insecure"), "{refused}");
    }
}

/// One address for several servers, in a thread of its own.
fn front(servers: &[&MemoryServer]) -> (SocketAddr, Sender<()>) {
    let offers: Vec<Offer> = servers
        .iter()
        .map(|server| {
            let info = &server.device.info;
            let (name, id) = (info.name.clone(), info.id.clone());
            let (size_bytes, read_only) = (server.device.size_bytes(), info.read_only);
            let export = Export { name, id, size_bytes, read_only };
            Offer { export, daemon: server.dir.path().join("front.sock") }
        })
        .collect();
    let (tell, told) = channel();
    let (end, ended) = tokio::sync::oneshot::channel::<()>();
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async move {
            let listener = Listener::tcp("127.0.0.1:0".parse().unwrap(), false).unwrap();
            tell.send(listener.address().unwrap()).unwrap();
            let served = serve_front(move || offers.clone(), listener, CancellationToken::new());
            tokio::select! {
                served = served => served.unwrap(),
                _ended = ended => {}
            }
        });
    });
    (told.recv_timeout(crate::wait::TIMEOUT).unwrap(), end)
}

#[test]
fn one_address_serves_many_volumes_by_name_and_id() {
    if !have(&["nbdinfo", "qemu-img", "qemu-io", "qemu-nbd"]) {
        return;
    }
    let (one, mut two) =
        (MemoryServer::named("one", 1 << 20, false), MemoryServer::named("two", 2 << 20, true));
    let (address, _end) = front(&[&one, &two]);
    let at = |name: &str| format!("nbd://{address}/{name}");
    for listed in [
        run(Command::new("nbdinfo").arg("--list").arg(at(""))),
        run(Command::new("qemu-nbd")
            .args(["--list", "-b", "127.0.0.1", "-p"])
            .arg(address.port().to_string())),
    ] {
        assert!(listed.contains("one") && listed.contains("two"), "{listed}");
    }
    let size = |name| run(Command::new("nbdinfo").arg("--size").arg(at(name))).trim().to_owned();
    assert_eq!((size("one"), size("vol-a-two")), ("1048576".to_owned(), "2097152".to_owned()));
    let write = ["-f", "raw", "-c", "write -P 5 0 1M", "-c", "read -P 5 0 1M"];
    run(Command::new("qemu-io").args(write).arg(at("one")));
    assert!(!output(Command::new("qemu-io").args(write).arg(at("two"))).status.success());
    run(Command::new("qemu-io").args(["-f", "raw", "-c", "read -P 5 0 1M"]).arg(one.uri()));
    // There is no default export, and the error names a volume whose daemon is not running.
    assert!(!output(Command::new("nbdinfo").arg(at(""))).status.success());
    two.stop();
    let refused = output(Command::new("qemu-io").args(["-r", "-f", "raw"]).arg(at("two")));
    let said = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(!refused.status.success() && said.contains("ashlar attach two"), "{said}");
    assert_eq!(size("one"), "1048576");
}

#[test]
fn a_client_outlives_the_front_that_it_came_by() {
    if !have(&["nbdkit", "qemu-io"]) {
        return;
    }
    let server = MemoryServer::start(1 << 20, false);
    let (address, end) = front(&[&server]);
    let mut child = Command::new("qemu-io")
        .args(["-f", "raw"])
        .arg(format!("nbd://{address}/demo"))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut says = child.stdin.take().unwrap();
    let mut hears = BufReader::new(child.stdout.take().unwrap());
    let mut until = |wanted: &str| {
        let mut line = String::new();
        while !line.contains(wanted) {
            line.clear();
            assert!(hears.read_line(&mut line).unwrap() > 0, "it ended before {wanted}");
        }
    };
    writeln!(says, "write -P 3 0 4k").unwrap();
    until("wrote 4096/4096");
    drop(end);
    wait_for("the front to be gone", || TcpStream::connect(address).is_err());
    writeln!(says, "write -P 4 4k 4k").unwrap();
    until("wrote 4096/4096");
    writeln!(says, "quit").unwrap();
    assert!(child.wait().unwrap().success());
}

#[test]
fn fio_verifies_random_writes_at_depth_32() {
    if !have(&["fio"]) {
        return;
    }
    let server = MemoryServer::start(16 << 20, false);
    run(Command::new("fio").args([
        "--name=verify",
        "--ioengine=nbd",
        &format!("--uri={}", server.uri()),
        "--rw=randwrite",
        "--bs=4k",
        "--iodepth=32",
        "--size=16m",
        "--verify=crc32c",
        "--verify_state_save=0",
        "--do_verify=1",
        "--verify_fatal=1",
    ]));
}

#[test]
fn nbdfuse_presents_the_export_as_a_file() {
    if !(have(&["nbdfuse", "root", "/dev/fuse"]) && in_turn_to_mount()) {
        return;
    }
    let server = MemoryServer::start(1 << 20, false);
    let file = server.dir.path().join("file");
    std::fs::write(&file, b"").unwrap();
    let mut child = Command::new("nbdfuse").arg(&file).arg(server.uri()).spawn().unwrap();
    wait_for("nbdfuse", || std::fs::metadata(&file).is_ok_and(|m| m.len() == 1 << 20));
    std::fs::OpenOptions::new().write(true).open(&file).unwrap().write_all(b"through").unwrap();
    // A child that another test is starting may have the file open for a moment.
    wait_for("the file to be closed", || {
        output(Command::new("fusermount3").arg("-u").arg(&file)).status.success()
    });
    assert!(child.wait().unwrap().success());
    let read = run(Command::new("qemu-io")
        .args(["-r", "-f", "raw", "-c", "read -v 0 8"])
        .arg(server.uri()));
    assert!(read.contains("through"), "{read}");
}

#[test]
fn a_read_only_export_refuses_writes() {
    if !have(&["nbdinfo", "qemu-io"]) {
        return;
    }
    let server = MemoryServer::start(1 << 20, true);
    let info = run(Command::new("nbdinfo").arg("--json").arg(server.uri()));
    assert!(info.contains("\"is_read_only\": true"));
    let write = ["-f", "raw", "-c", "write 0 4096"];
    assert!(!output(Command::new("qemu-io").args(write).arg(server.uri())).status.success());
}

#[test]
fn garbage_and_huge_lengths_close_only_their_own_connection() {
    let server = MemoryServer::start(1 << 20, false);
    let mut option = b"\0\0\0\x03IHAVEOPT\0\0\0\x07\xff\xff\xff\xff".to_vec();
    option.resize(4096, 0);
    for garbage in [b"GET / HTTP/1.1\r\n\r\n".to_vec(), noise(3, 65_536), option] {
        let mut stream = UnixStream::connect(server.socket()).unwrap();
        // The other side may close while we write.
        drop(stream.write_all(&garbage));
        let mut rest = vec![];
        drop(stream.read_to_end(&mut rest));
        assert!(rest.len() < 4096, "only the greeting, perhaps replies");
    }
    // A complete handshake, then a write of 4 GiB.
    let mut stream = UnixStream::connect(server.socket()).unwrap();
    let mut start = b"\0\0\0\x03IHAVEOPT\0\0\0\x01\0\0\0\x04demo".to_vec();
    start.extend_from_slice(
        b"\x25\x60\x95\x13\0\0\0\x01\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\xff\xff\xff\xff",
    );
    stream.write_all(&start).unwrap();
    let mut rest = vec![];
    drop(stream.read_to_end(&mut rest));
    assert_eq!(rest.len(), 18 + 10);
    if have(&["nbdinfo"]) {
        run(Command::new("nbdinfo").arg("--size").arg(server.uri()));
    }
}

#[test]
fn a_client_beyond_64_is_turned_away_until_another_one_leaves() {
    let server = MemoryServer::start(1 << 20, false);
    let connected = || {
        let mut client = UnixStream::connect(server.socket()).unwrap();
        client.write_all(b"\0\0\0\x03IHAVEOPT\0\0\0\x01\0\0\0\x04demo").ok()?;
        client.read_exact(&mut [0; 18 + 10]).ok()?;
        Some(client)
    };
    let mut clients: Vec<UnixStream> = (0..64).map(|_| connected().unwrap()).collect();
    assert!(connected().is_none(), "65 are served");
    assert_told_the_limit(UnixStream::connect(server.socket()).unwrap());
    drop(clients.pop());
    wait_for("a place", || connected().is_some());
}

#[test]
fn at_one_address_for_many_volumes_each_has_64_clients() {
    let (full, other) =
        (MemoryServer::start(1 << 20, false), MemoryServer::named("else", 1 << 20, false));
    let (address, _end) = front(&[&full, &other]);
    let connected = |name: &[u8]| {
        let mut client = TcpStream::connect(address).unwrap();
        client.write_all(&[b"\0\0\0\x03IHAVEOPT\0\0\0\x01\0\0\0\x04", name].concat()).unwrap();
        client.read_exact(&mut [0; 18 + 10]).unwrap();
        client
    };
    let _clients: Vec<TcpStream> = (0..64).map(|_| connected(b"demo")).collect();
    assert_told_the_limit(TcpStream::connect(address).unwrap());
    connected(b"else");
}

/// Selects the export `demo` with GO, which allows an error reply.
fn assert_told_the_limit(mut client: impl Read + Write) {
    client.write_all(b"\0\0\0\x03IHAVEOPT\0\0\0\x07\0\0\0\x0a\0\0\0\x04demo\0\0").unwrap();
    let mut head = [0; 18 + 20];
    client.read_exact(&mut head).unwrap();
    assert_eq!(head[18 + 12..18 + 16], [0x80, 0, 0, 2], "not refused by policy");
    let mut why = String::new();
    client.read_to_string(&mut why).unwrap();
    assert!(why.contains("at most 64 connections"), "{why}");
}

#[test]
fn a_client_that_leaves_in_the_middle_harms_nobody() {
    if !have(&["nbdinfo"]) {
        return;
    }
    let server = MemoryServer::start(1 << 20, false);
    for cut in [3, 20, 40, 60, 70, 100] {
        let mut stream = UnixStream::connect(server.socket()).unwrap();
        let mut start = b"\0\0\0\x03IHAVEOPT\0\0\0\x01\0\0\0\x04demo".to_vec();
        let request = b"\x25\x60\x95\x13\0\0\0\x01\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x10\0";
        start.extend_from_slice(request);
        start.resize(200, 7);
        drop(stream.write_all(&start[..cut]));
    }
    assert_eq!(run(Command::new("nbdinfo").arg("--size").arg(server.uri())).trim(), "1048576");
}

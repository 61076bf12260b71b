//! The minimum cost of three copies: a client, a primary and two secondaries that only forward writes over TCP.
//!
//! They are processes, as in a zone, because switching between processes costs more than between threads. Each forwards
//! what it reads immediately. Nothing is parsed, checksummed or stored.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use nix::time::clock_getcpuclockid;
use nix::unistd::Pid;

use crate::{Cost, WriteLoad, own_cpu};

/// First argument that makes this program run as a node.
pub(crate) const NODE: &str = "fan-out-node";

/// Maximum size of one read.
const READ_BYTES: usize = 1 << 20;

/// A node process; stopped when dropped.
struct RunningNode {
    process: Child,
    port: String,
}

impl RunningNode {
    fn start(bytes: usize, secondaries: &[&str]) -> anyhow::Result<Self> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args([NODE, &bytes.to_string()]).args(secondaries).stdout(Stdio::piped());
        let mut node = Self { process: command.spawn()?, port: String::new() };
        let output = node.process.stdout.take().context("a node has no output")?;
        node.port = BufReader::new(output).lines().next().context("a node has ended")??;
        Ok(node)
    }

    fn cpu(&self) -> anyhow::Result<Duration> {
        let process = Pid::from_raw(i32::try_from(self.process.id())?);
        Ok(clock_getcpuclockid(process)?.now()?.into())
    }
}

impl Drop for RunningNode {
    fn drop(&mut self) {
        // It may already have exited when its connection closed.
        self.process.kill().ok();
        self.process.wait().ok();
    }
}

pub(crate) fn measure(load: WriteLoad) -> anyhow::Result<Cost> {
    let (second, third) =
        (RunningNode::start(load.bytes, &[])?, RunningNode::start(load.bytes, &[])?);
    let primary = RunningNode::start(load.bytes, &[&second.port, &third.port])?;
    let cpu = || anyhow::Ok(own_cpu()? + primary.cpu()? + second.cpu()? + third.cpu()?);
    let mut stream = connect(&primary.port)?;
    let (began, before) = (Instant::now(), cpu()?);
    let writes = write(&mut stream, load)?;
    Ok(Cost { name: "fan-out", writes, elapsed: began.elapsed(), cpu: cpu()? - before })
}

/// Keeps the writes of the load in flight. Returns how many were acknowledged, each by one byte.
fn write(primary: &mut TcpStream, load: WriteLoad) -> anyhow::Result<usize> {
    let (content, mut acknowledgements) =
        (vec![0x5a; load.bytes * load.depth], vec![0; load.depth]);
    let (began, mut room, mut writes) = (Instant::now(), load.depth, 0);
    while writes == 0 || began.elapsed() < load.time {
        primary.write_all(content.split_at(room * load.bytes).0)?;
        room = primary.read(&mut acknowledgements)?;
        ensure!(room > 0, "the primary has ended");
        writes += room;
    }
    Ok(writes)
}

fn connect(port: &str) -> anyhow::Result<TcpStream> {
    let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port.parse()?))?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Prints its port, and serves one connection with writes of the given size. `secondaries` are ports.
pub(crate) fn node(bytes: usize, secondaries: &[&str]) -> anyhow::Result<()> {
    ensure!(bytes > 0, "a write has content");
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let secondaries = secondaries.iter().map(|port| connect(port)).collect::<Result<_, _>>()?;
    println!("{}", listener.local_addr()?.port());
    serve(&listener, bytes, secondaries).map(drop)
}

/// Returns how many writes have arrived when the connection ends.
fn serve(
    listener: &TcpListener,
    bytes: usize,
    mut secondaries: Vec<TcpStream>,
) -> anyhow::Result<usize> {
    let (mut from, _) = listener.accept()?;
    from.set_nodelay(true)?;
    let (mut buffer, mut arrived) = (vec![0; READ_BYTES], 0);
    // A client that exits with writes in flight resets the connection.
    while let Ok(count @ 1..) = from.read(&mut buffer) {
        for secondary in &mut secondaries {
            secondary.write_all(buffer.split_at(count).0)?;
        }
        let complete = (arrived + count) / bytes - arrived / bytes;
        arrived += count;
        let acknowledgements = buffer.split_at_mut(complete).0;
        for secondary in &mut secondaries {
            secondary.read_exact(acknowledgements)?;
        }
        if from.write_all(acknowledgements).is_err() {
            break;
        }
    }
    Ok(arrived / bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_is_acknowledged_when_both_secondaries_have_it() {
        let load = WriteLoad { bytes: 1 << 20, depth: 4, time: Duration::from_millis(20) };
        let [first, second, third] =
            [(); 3].map(|()| TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap());
        let to =
            |node: &TcpListener| connect(&node.local_addr().unwrap().port().to_string()).unwrap();
        std::thread::scope(|scope| {
            let secondaries = [&second, &third]
                .map(|node| scope.spawn(move || serve(node, load.bytes, Vec::new())));
            scope.spawn(|| serve(&first, load.bytes, vec![to(&second), to(&third)]).unwrap());
            let writes = write(&mut to(&first), load).unwrap();
            for arrived in secondaries.map(|node| node.join().unwrap().unwrap()) {
                assert!((writes..=writes + load.depth).contains(&arrived), "{arrived} of {writes}");
            }
        });
    }
}

//! The NBD and the FUSE export in front of a device that stores nothing. fio writes to them; its CPU time is not
//! counted.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use anyhow::{Context, ensure};
use ashlar_client::device::{
    BlockDevice, Completion, Content, DeviceInfo, Io, SUBMISSIONS_MAX, Submission,
};
use ashlar_client::export::{fuse, nbd};
use ashlar_env::task::spawn_named;
use tokio::process::Command;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use crate::{Cost, WriteLoad, own_cpu};

/// Bytes that were written to a device.
type WrittenBytes = Arc<AtomicUsize>;

pub(crate) fn nbd(load: WriteLoad, folder: &Path) -> anyhow::Result<Cost> {
    runtime()?.block_on(async {
        let ((device, written), stop) = (device(), CancellationToken::new());
        let (listener, stopped) = (nbd::Listener::unix(&folder.join("nbd.sock"))?, stop.clone());
        let server =
            spawn_named("nbd", async move { nbd::serve_on(device, listener, stopped).await });
        let target = ["--ioengine=nbd", "--uri=nbd+unix:///?socket=nbd.sock"];
        let cost = fio("nbd", load, (folder, &target), &written).await;
        stop.cancel();
        server.await??;
        cost
    })
}

/// Needs permission to mount.
pub(crate) fn fuse(load: WriteLoad, folder: &Path) -> anyhow::Result<Cost> {
    runtime()?.block_on(async {
        let (device, written) = device();
        let place = folder.join("mounted");
        std::fs::create_dir(&place)?;
        let file = fuse::mount(device, &place).context("mount a FUSE file")?;
        let target =
            ["--ioengine=libaio", "--direct=1", &format!("--filename=mounted/{}", fuse::FILE_NAME)];
        let cost = fio("fuse", load, (folder, &target), &written).await;
        tokio::task::spawn_blocking(|| file.unmount().map_err(|(_, error)| error)).await??;
        cost
    })
}

/// The same runtime as in the attach daemon.
fn runtime() -> std::io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()
}

/// A device of 1 GiB that acknowledges everything at once.
fn device() -> (BlockDevice, WrittenBytes) {
    let (queue, mut submissions) = mpsc::channel(SUBMISSIONS_MAX);
    let written = WrittenBytes::default();
    let counted = written.clone();
    spawn_named("device", async move {
        while let Some(Submission { commands, sink }) = submissions.recv().await {
            let mut completions = Vec::with_capacity(commands.len());
            for command in commands {
                if let Io::Write { data, .. } = command.io {
                    counted.fetch_add(data.len(), Ordering::Relaxed);
                }
                completions.push(Completion { tag: command.tag, result: Ok(Content::default()) });
            }
            sink.complete(&mut completions);
        }
    });
    let info = DeviceInfo { name: "ladder".to_owned(), id: "ladder".to_owned(), read_only: false };
    (BlockDevice { info: Arc::new(info), size: watch::channel(1 << 30).1, queue }, written)
}

/// Runs the load with fio, in this folder and with these options. Its startup counts as time without writes.
async fn fio(
    name: &'static str,
    load: WriteLoad,
    (folder, target): (&Path, &[&str]),
    written: &WrittenBytes,
) -> anyhow::Result<Cost> {
    let WriteLoad { bytes, depth, time } = load;
    let options =
        format!("--bs={bytes} --iodepth={depth} --time_based --runtime={}", time.as_secs());
    let mut fio = Command::new("fio");
    fio.args(["--name=ladder", "--thread", "--norandommap", "--rw=randwrite"]);
    fio.args(options.split(' ')).args(target).current_dir(folder);
    let (began, before) = (Instant::now(), own_cpu()?);
    let ended = fio.output().await.context("run fio")?;
    ensure!(ended.status.success(), "fio has failed: {}", String::from_utf8_lossy(&ended.stderr));
    let writes = written.load(Ordering::Relaxed) / bytes;
    Ok(Cost { name, writes, elapsed: began.elapsed(), cpu: own_cpu()? - before })
}

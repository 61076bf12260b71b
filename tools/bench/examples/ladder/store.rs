//! One store: records go to its journal, and their blocks to the data file later.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use ashlar_env::rng::{Rng, SeededRng};
use ashlar_node::store::{Events, NoSpace, Owner, Store, StoreEvent, StoreOptions};
use ashlar_node_core::record::{JournalSeq, Record};
use ashlar_types::{BLOCK_SIZE, BlockData, BlockRange, NodeId};

use crate::{Cost, WriteLoad, chunk, own_cpu};

/// Bytes that are overwritten: one node's share of a 1 GiB volume on four nodes.
pub(crate) const SPAN_BYTES: u64 = 768 << 20;

const CHUNK_BYTES: u64 = 64 << 20;

/// All work outside the apply thread counts as the journal, including large writes to the data file.
pub(crate) fn measure(
    load: WriteLoad,
    folder: &Path,
    span_bytes: u64,
) -> anyhow::Result<Vec<Cost>> {
    let mut writer = StoreWriter::open(folder)?;
    // First writes take longer.
    let large = WriteLoad { bytes: 1 << 20, ..load }.content();
    for offset in (0..span_bytes).step_by(large.data.len()) {
        writer.write(&large, [offset])?;
    }
    let (content, bytes, mut rng) = (load.content(), load.bytes as u64, SeededRng::new(1));
    let mut run = || {
        let (began, mut writes) = (Instant::now(), 0);
        while writes == 0 || began.elapsed() < load.time {
            writer
                .write(&content, (0..load.depth).map(|_| rng.below(span_bytes / bytes) * bytes))?;
            writes += load.depth;
        }
        anyhow::Ok(writes)
    };
    // The first large overwrites make the data file grow.
    run()?;
    let (began, all, applying) = (Instant::now(), own_cpu()?, apply_cpu()?);
    let writes = run()?;
    let (elapsed, apply) = (began.elapsed(), apply_cpu()? - applying);
    let journal = (own_cpu()? - all).saturating_sub(apply);
    let cost = |(name, cpu)| Cost { name, writes, elapsed, cpu };
    Ok([("journal", journal), ("apply", apply)].map(cost).into())
}

struct StoreWriter {
    store: Store,
    events: Receiver<StoreEvent>,
    last: JournalSeq,
}

impl StoreWriter {
    fn open(folder: &Path) -> anyhow::Result<Self> {
        let (sender, events) = channel();
        let sink: Events = Arc::new(move |event| drop(sender.send(event)));
        let (owner, options) =
            (Owner { zone: chunk(0).volume.zone, node: NodeId(1) }, StoreOptions::default());
        let opened = Store::open_folder(folder, options, owner, &mut SeededRng::new(1), sink)?;
        Ok(Self { store: opened.store, events, last: JournalSeq(0) })
    }

    /// Writes the content to all these offsets at once, and waits until that is durable.
    fn write(
        &mut self,
        content: &BlockData,
        offsets: impl IntoIterator<Item = u64>,
    ) -> anyhow::Result<()> {
        let mut records = Vec::new();
        for offset in offsets {
            let first = u32::try_from(offset % CHUNK_BYTES / BLOCK_SIZE as u64)?;
            let data =
                BlockData { range: BlockRange::new(first, content.range.count), ..content.clone() };
            self.last.0 += 1;
            records.push((
                self.last,
                Record::Fill { chunk: chunk(u32::try_from(offset / CHUNK_BYTES)?), data },
            ));
        }
        while let Err(none) = self.store.append(&mut records) {
            if none != NoSpace::Soon {
                bail!(none);
            }
            self.next_durable()?;
        }
        while self.next_durable()? != Some(self.last) {}
        Ok(())
    }

    /// Waits for the next event.
    fn next_durable(&self) -> anyhow::Result<Option<JournalSeq>> {
        match self.events.recv()? {
            StoreEvent::Durable(seq) => Ok(Some(seq)),
            StoreEvent::Read(_) | StoreEvent::Space(_) => Ok(None),
            StoreEvent::Failed(failure) => bail!(failure),
        }
    }
}

/// CPU time of the store's apply thread so far.
fn apply_cpu() -> anyhow::Result<Duration> {
    let threads = fs::read_dir("/proc/self/task")?.flatten().map(|thread| thread.path());
    let mut nanos = 0;
    for thread in threads {
        if fs::read_to_string(thread.join("comm")).is_ok_and(|name| name.trim() == "store-apply") {
            let times = fs::read_to_string(thread.join("schedstat"))?;
            nanos += times.split(' ').next().context("no CPU time of a thread")?.parse::<u64>()?;
        }
    }
    Ok(Duration::from_nanos(nanos))
}

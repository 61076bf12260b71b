//! Batches of overlapping writes and trims. They must take effect in submission order, even if resent after a failover.
//! After each batch the volume is compared with an in-memory model.

use anyhow::{Context, bail};
use ashlar_client::Volume;
use ashlar_client::device::{ChannelSink, Command, Io, Submission};
use ashlar_env::rng::{Rng, SeededRng};
use bytes::Bytes;
use tokio::time::sleep;

use super::{SideLoadProgress, compare};
use crate::load::context::END_WITHIN;
use crate::load::workload::{CHUNK_BYTES, PACE};
use crate::region::api::client;

/// What batches consist of.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shape {
    requests: usize,
    /// First byte that they may touch.
    offset: u64,
    /// Requests begin and end at multiples of this many bytes.
    unit: usize,
    /// Units that they may touch.
    units: usize,
    /// Maximum length of a write, in units.
    write_max: usize,
    /// Maximum length of a trim, in units. Unless that is 0, three of four requests are trims.
    trim_max: usize,
}

/// Writes are small, so that not only the last one leaves a trace.
pub(super) const ONE_BLOCK: Shape =
    Shape { requests: 1_024, offset: 0, unit: 1, units: 4_096, write_max: 8, trim_max: 0 };

pub(super) const OVERLAPS: Shape = Shape {
    requests: 64,
    offset: CHUNK_BYTES - (1 << 20),
    unit: 4_096,
    units: 512,
    write_max: 32,
    trim_max: 0,
};

pub(super) const TRIMS: Shape = Shape { write_max: 64, trim_max: 64, requests: 128, ..OVERLAPS };

/// A volume that is written in batches.
#[derive(Debug)]
pub(super) struct Batches {
    endpoints: Vec<String>,
    volume: Volume,
    model: Model,
}

/// The expected content of the range that requests touch.
#[derive(Debug)]
struct Model {
    shape: Shape,
    rng: SeededRng,
    bytes: Vec<u8>,
}

impl Model {
    fn new(shape: Shape, rng: SeededRng) -> Self {
        Self { shape, rng, bytes: vec![0; shape.units * shape.unit] }
    }

    fn below(&mut self, bound: usize) -> usize {
        usize::try_from(self.rng.below(bound as u64)).unwrap_or_default()
    }

    /// Draws a request, and applies it to the model.
    fn draw(&mut self) -> Io {
        let Shape { offset, unit, units, write_max, trim_max, .. } = self.shape;
        let is_trim = trim_max > 0 && self.rng.chance(3, 4);
        let count = 1 + self.below(if is_trim { trim_max } else { write_max });
        let (first, len) = (self.below(units - count + 1) * unit, count * unit);
        let byte = if is_trim { 0 } else { u8::try_from(1 + self.below(255)).unwrap_or(1) };
        if let Some(touched) = self.bytes.get_mut(first..first + len) {
            touched.fill(byte);
        }
        let offset = offset + first as u64;
        if is_trim {
            Io::Zero { offset, len: len as u64 }
        } else {
            Io::Write { offset, data: Bytes::from(vec![byte; len]) }
        }
    }

    /// Fails unless the data read matches the model.
    fn check(&self, read: &[u8]) -> anyhow::Result<()> {
        if read == self.bytes {
            return Ok(());
        }
        let same = read.iter().zip(&self.bytes).take_while(|(read, kept)| read == kept).count();
        bail!("byte {} does not match the last request to it", self.shape.offset + same as u64)
    }
}

impl Batches {
    /// Attaches a volume of two chunks that was never written.
    pub(super) async fn attach(
        endpoints: &[String],
        id: String,
        shape: Shape,
        rng: SeededRng,
    ) -> anyhow::Result<Self> {
        let volume = Volume::attach(endpoints, &id, client(false)).await?;
        Ok(Self { endpoints: endpoints.to_vec(), volume, model: Model::new(shape, rng) })
    }

    /// Runs batches until stopped; returns their number.
    pub(super) async fn run(mut self, progress: SideLoadProgress) -> anyhow::Result<u64> {
        let mut rounds = 0;
        while !progress.is_ending() {
            rounds += 1;
            self.round(&progress).await.with_context(|| format!("batch {rounds}"))?;
            sleep(PACE).await;
        }
        compare(&self.endpoints, &self.volume.id().to_string()).await?;
        self.volume.detach(END_WITHIN).await?;
        Ok(rounds)
    }

    async fn round(&mut self, progress: &SideLoadProgress) -> anyhow::Result<()> {
        let Shape { requests, offset, .. } = self.model.shape;
        let commands = (0..requests as u64).map(|tag| Command { tag, io: self.model.draw() });
        let (sink, mut completions) = ChannelSink::new(requests);
        let batch = Submission { commands: commands.collect(), sink };
        self.volume.device().queue.send(batch).await.ok().context("the volume is closed")?;
        let mut open = requests;
        while open > 0 {
            for completion in completions.recv().await.context("the volume is closed")? {
                completion.result?;
                open -= 1;
            }
            progress.answered();
        }
        let read = self.volume.read(offset, u32::try_from(self.model.bytes.len())?).await?;
        progress.answered();
        self.model.check(&read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_that_take_effect_in_another_order_are_noticed() {
        for shape in [ONE_BLOCK, OVERLAPS, TRIMS] {
            let mut model = Model::new(shape, SeededRng::new(1));
            let mut batch: Vec<Io> = (0..shape.requests).map(|_| model.draw()).collect();
            let execute = |batch: &[Io]| {
                let mut volume = vec![0; model.bytes.len()];
                for io in batch {
                    let (offset, data) = match io {
                        Io::Write { offset, data } => (offset, data.to_vec()),
                        Io::Zero { offset, len } => (offset, vec![0; (*len).try_into().unwrap()]),
                        other => panic!("{other:?}"),
                    };
                    let first = usize::try_from(offset - shape.offset).unwrap();
                    volume[first..first + data.len()].copy_from_slice(&data);
                }
                model.check(&volume)
            };
            execute(&batch).unwrap();
            // As if the first ones had been resent.
            batch.rotate_left(8);
            assert!(execute(&batch).is_err(), "{shape:?}");
        }
    }
}

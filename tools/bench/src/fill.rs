//! Writes a device once from start to end, before anything is measured.
//!
//! Blocks that were never written take no space, and reading them costs less than reading data.

use anyhow::Context;
use bytes::Bytes;
use futures::stream::{self, StreamExt};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use crate::run::{BenchError, Device};
use crate::workload::Workload;

/// Size of a write.
const WRITE_BYTES: usize = 1 << 20;

/// Number of writes in flight.
const DEPTH: usize = 8;

/// Writes the whole area that `workload` uses.
///
/// # Errors
/// If a write fails.
pub async fn fill(device: &impl Device, workload: &Workload) -> Result<(), BenchError> {
    let mut data = vec![0; WRITE_BYTES];
    SmallRng::seed_from_u64(workload.seed).fill_bytes(&mut data);
    let data = Bytes::from(data);
    let span = workload.span_bytes;
    let writes = (0..span).step_by(WRITE_BYTES).map(|offset| {
        let left = usize::try_from(span - offset).unwrap_or(WRITE_BYTES);
        let data = data.slice(..left.min(WRITE_BYTES));
        async move { device.write(offset, data).await.with_context(|| format!("write at {offset}")) }
    });
    let mut writes = stream::iter(writes).buffer_unordered(DEPTH);
    while let Some(written) = writes.next().await {
        written.map_err(BenchError::Operation)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::time::Duration;

    use super::*;
    use crate::Pattern;

    /// Offset and length of each write.
    struct Fake(RefCell<Vec<(u64, usize)>>);

    impl Device for Fake {
        async fn read(&self, _offset: u64, _length: u32) -> anyhow::Result<Bytes> {
            anyhow::bail!("nothing is to be read")
        }

        async fn write(&self, offset: u64, data: Bytes) -> anyhow::Result<()> {
            self.0.borrow_mut().push((offset, data.len()));
            Ok(())
        }

        async fn flush(&self) -> anyhow::Result<()> {
            anyhow::bail!("nothing is to be flushed")
        }
    }

    #[tokio::test]
    async fn each_byte_of_the_area_is_written_once() {
        let workload = Workload {
            pattern: Pattern::Random,
            read_percent: 100,
            block_bytes: 4096,
            depth: 1,
            flush: false,
            duration: Duration::ZERO,
            span_bytes: (2 << 20) + 4096,
            seed: 1,
        };
        let device = Fake(RefCell::default());
        fill(&device, &workload).await.unwrap();
        let mut written = device.0.into_inner();
        written.sort_unstable();
        assert_eq!(written, [(0, 1 << 20), (1 << 20, 1 << 20), (2 << 20, 4096)]);
    }
}

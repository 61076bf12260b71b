//! Concatenates several devices, so that a workload's depth does not depend on their number.

use anyhow::Context;
use bytes::Bytes;

use crate::run::Device;

/// The concatenation of the first bytes of each device.
#[derive(Debug)]
pub struct ConcatDevice<D> {
    /// The devices.
    pub devices: Vec<D>,
    /// Bytes used of each device.
    pub each_bytes: u64,
}

impl<D> ConcatDevice<D> {
    /// The device in which a request starts, the offset in it, and the length that falls into it.
    fn first_part(&self, offset: u64, length: usize) -> anyhow::Result<(&D, u64, usize)> {
        let number = usize::try_from(offset.checked_div(self.each_bytes).context("no bytes")?)?;
        let device = self.devices.get(number).context("beyond the last device")?;
        let offset = offset % self.each_bytes;
        let left = usize::try_from(self.each_bytes - offset).unwrap_or(usize::MAX);
        Ok((device, offset, length.min(left)))
    }
}

impl<D: Device> Device for ConcatDevice<D> {
    async fn read(&self, offset: u64, length: u32) -> anyhow::Result<Bytes> {
        let (length, mut read) = (usize::try_from(length)?, Vec::new());
        while read.len() < length {
            let (device, at, part) =
                self.first_part(offset + read.len() as u64, length - read.len())?;
            let data = device.read(at, u32::try_from(part)?).await?;
            if part == length {
                // Avoid a copy, which would be measured too.
                return Ok(data);
            }
            anyhow::ensure!(data.len() == part, "a read is short");
            read.extend_from_slice(&data);
        }
        Ok(read.into())
    }

    async fn write(&self, mut offset: u64, mut data: Bytes) -> anyhow::Result<()> {
        while !data.is_empty() {
            let (device, at, part) = self.first_part(offset, data.len())?;
            device.write(at, data.split_to(part)).await?;
            offset += part as u64;
        }
        Ok(())
    }

    async fn flush(&self) -> anyhow::Result<()> {
        for device in &self.devices {
            device.flush().await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    struct Fake(RefCell<Vec<u8>>);

    impl Device for Fake {
        async fn read(&self, offset: u64, length: u32) -> anyhow::Result<Bytes> {
            let (first, length) = (usize::try_from(offset)?, usize::try_from(length)?);
            Ok(Bytes::copy_from_slice(&self.0.borrow()[first..first + length]))
        }

        async fn write(&self, offset: u64, data: Bytes) -> anyhow::Result<()> {
            let first = usize::try_from(offset)?;
            self.0.borrow_mut()[first..first + data.len()].copy_from_slice(&data);
            Ok(())
        }

        async fn flush(&self) -> anyhow::Result<()> {
            Ok(())
        }
    }

    #[tokio::test]
    async fn a_request_goes_to_the_devices_that_have_its_bytes() {
        let devices = (0..3).map(|_| Fake(RefCell::new(b"....".to_vec()))).collect();
        let joined = ConcatDevice { devices, each_bytes: 3 };
        joined.write(2, Bytes::from_static(b"abcde")).await.unwrap();
        let held: Vec<_> = joined.devices.iter().map(|device| device.0.borrow().clone()).collect();
        assert_eq!(held, [b"..a.", b"bcd.", b"e..."]);
        assert_eq!(joined.read(1, 7).await.unwrap(), ".abcde.");
        assert_eq!(joined.read(4, 2).await.unwrap(), "cd");
        assert!(joined.read(8, 2).await.is_err());
    }
}

//! Reads the content of a local snapshot from the nodes, as it is stored: an encrypted volume gives ciphertext.

use crate::connect::from_control;
use crate::{Admin, Failure, FailureKind, v1};
use ashlar_client::control::Attached;
use ashlar_client::linked::written_parts;
use ashlar_client::{Attachment, Bytes, ClientError, Volume, VolumeOptions, WaitPolicy};
use ashlar_types::SessionId;
use std::time::Duration;

/// A read fails if its chunk is stuck for this long.
const STUCK_MAX: Duration = Duration::from_secs(60);
/// How much of the snapshot one question to the nodes covers.
const SURVEY_BYTES: u32 = 256 << 20;

/// An open local snapshot.
#[derive(Debug)]
pub struct LocalContent {
    volume: Volume,
    /// The work that reads the snapshot, for errors.
    what: String,
}

impl Admin {
    /// Opens a local snapshot for reading. This host must reach the nodes.
    #[doc(hidden)]
    pub async fn open_local_snapshot(
        &self,
        what: &str,
        snapshot: &v1::Snapshot,
    ) -> Result<LocalContent, Failure> {
        let mut control = self.control.for_data(what)?;
        let options =
            VolumeOptions { policy: Some(WaitPolicy::EioAfter(STUCK_MAX)), ..Default::default() };
        let attach =
            control.attach_snapshot(&snapshot.id, &options.client_name, self.control.within());
        let Attached { map, token } =
            Box::pin(attach).await.map_err(|error| from_control(what, &error))?;
        let attachment = Attachment { map, token, first_session: SessionId(1) };
        Ok(LocalContent { volume: Volume::open(control, attachment, &options), what: what.into() })
    }
}

impl LocalContent {
    /// The offsets of the whole MiB that hold data, from `start` on, and where to continue unless that was all.
    ///
    /// # Errors
    /// As [`LocalContent::read`].
    pub async fn written_parts(&self, start: u64) -> Result<(Vec<u64>, Option<u64>), Failure> {
        let size = self.volume.geometry().size_bytes();
        let len = u32::try_from(size.saturating_sub(start)).unwrap_or(u32::MAX).min(SURVEY_BYTES);
        let parts = written_parts(&self.volume, start, len).await;
        let next = Some(start + u64::from(len)).filter(|next| *next < size);
        Ok((parts.map_err(|error| self.failure(&error))?, next))
    }

    /// Reads whole blocks.
    ///
    /// # Errors
    /// If the snapshot has been deleted or is damaged, or a chunk is stuck for a minute.
    pub async fn read(&self, offset: u64, len: u32) -> Result<Bytes, Failure> {
        self.volume.read(offset, len).await.map_err(|error| self.failure(&error.into()))
    }

    fn failure(&self, error: &ClientError) -> Failure {
        Failure::new(FailureKind::Unavailable, &self.what).because(error).try_next(format!(
            "`ashlar snapshot list {0}` shows whether the snapshot still exists, and `ashlar volume health {0}` whether its chunks are served",
            self.volume.id()
        ))
    }
}

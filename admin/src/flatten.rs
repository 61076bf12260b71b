//! Makes linked clones independent of their parents.

use crate::connect::client_token;
use crate::failure::Failure;
use crate::operations::failure_of;
use crate::revert::in_process::{from_client, show};
use crate::{Admin, ErrorReason, v1, wait};

impl Admin {
    /// Copies into a linked clone what it shares, so that it no longer needs its parent. It may be in use. Does nothing
    /// for any other volume.
    ///
    /// The copy is an operation of the zone, which goes on if the future is dropped. Below feature level 5 the data
    /// passes through this process instead.
    ///
    /// # Errors
    /// If the clone's stores lack the room, or a chunk of the clone or its parent stays stuck. It then stays a linked clone.
    pub async fn flatten(&self, volume: &str) -> Result<v1::Volume, Failure> {
        let what = &format!("flatten {volume}");
        let found = wait::get(&self.control, volume).await?.volume.unwrap_or_default();
        if !found.linked_to.is_empty() {
            let request = v1::FlattenVolumeRequest {
                volume: found.id.clone(),
                client_token: client_token(),
                dry_run: false,
            };
            match self.control.request(what, &request).await {
                Err(failure)
                    if failure.is_unknown_call
                        || failure.exact_reason() == Some(ErrorReason::UnsupportedVersion) =>
                {
                    self.flatten_in_process(what, &found.id).await?;
                }
                started => self.await_flattening(what, &started?.operation).await?,
            }
        }
        Ok(v1::Volume { linked_to: String::new(), ..found })
    }

    async fn await_flattening(&self, what: &str, operation: &str) -> Result<(), Failure> {
        // Somebody else has flattened the clone meanwhile.
        if operation.is_empty() {
            return Ok(());
        }
        let ended = self.await_operation(what, operation, |_| false).await?;
        if ended.state() == v1::OperationState::Succeeded {
            Ok(())
        } else {
            Err(failure_of(what, &ended))
        }
    }

    async fn flatten_in_process(&self, what: &str, id: &str) -> Result<(), Failure> {
        let mut sink = (self.progress)();
        let clone = id
            .parse()
            .map_err(|error| Failure::new(crate::FailureKind::Error, what).because(error))?;
        let report = |done, total| show(&mut sink, "flatten", done, total);
        let copy = ashlar_client::linked::flatten(self.control.for_data(what)?, clone, report);
        Box::pin(copy).await.map_err(|error| from_client(what, error))
    }
}

//! Creates a host's first master key, unless the region shows that there is one.

use std::path::Path;

use ashlar_client::encryption::files;

use super::inventory::KeyInventory;
use crate::connect::client_token;
use crate::failure::{quoted, warn};
use crate::{Admin, ErrorReason, Failure, FailureKind, v1};

impl Admin {
    /// Creates the master key in `file` for a new volume of this name, unless the file exists.
    ///
    /// # Errors
    /// If another key is in use, or a zone cannot tell.
    #[doc(hidden)]
    pub async fn provide_master_key(&self, file: &Path, volume: &str) -> Result<(), Failure> {
        let exists = || file.symlink_metadata().is_ok();
        if exists() {
            return Ok(());
        }
        let shown = quoted(&file.to_string_lossy());
        match self.create_master_key(file, volume).await {
            Ok(fingerprint) => warn(&format!(
                "created the master key {fingerprint} in {shown}. Back it up, and copy it to the client hosts that have \
                 none: without it, nobody can read encrypted volumes or their snapshots"
            )),
            // Another command on this host was first.
            Err(_) if exists() => {}
            Err(failure) => {
                let separate = format!("(umask 077; head -c 48 /dev/urandom | base64 >{shown})");
                let next = match failure.reason() {
                    Some("KEY_NEEDED") => {
                        format!("copy the key in use to {shown}; for a separate one: {separate}")
                    }
                    _ => format!(
                        "repair that as `ashlar health` says, then repeat this command. Or copy a key in use to {shown}, \
                         or make a separate one: {separate}"
                    ),
                };
                let rule = "this host has no master key, and creates one only if no volume or backup uses another";
                return Err(failure.because(rule).try_next(next));
            }
        }
        Ok(())
    }

    async fn create_master_key(&self, file: &Path, volume: &str) -> Result<String, Failure> {
        let what = "create a master key";
        let in_use = |why: String| {
            Failure::new(FailureKind::Conflict, what).with_reason("KEY_NEEDED").because(why)
        };
        let unwritten = |error| {
            Failure::new(FailureKind::Error, format!("create {}", file.display())).because(error)
        };
        let mut found = KeyInventory::of(&self.key_scope()).await?;
        if let Some(used) = found.keys.first() {
            let of = if used.snapshots.is_empty() { "volume" } else { "a snapshot of" };
            let key = if used.master_key.is_empty() { "of another host" } else { &used.master_key };
            return Err(in_use(format!("{of} {} uses the master key {key}", used.label())));
        }
        found.gaps.pop().map_or(Ok(()), Err)?;
        // The draft outlives a failure, so that the next try repeats the same claim.
        let draft = files::beside(file, "new");
        let own = files::read_or_create(&draft).map_err(unwritten)?.fingerprint;
        // All hosts ask in the same order, so the first zone decides between them.
        let mut zones = self.control.zone_names(None).await?;
        zones.sort();
        for zone in zones {
            let request = v1::ClaimMasterKeyRequest {
                volume: format!("{zone}/{volume}"),
                master_key: own.clone(),
                client_token: client_token(),
                dry_run: false,
            };
            let claimed = match self.control.request(what, &request).await {
                // Below feature level 4 the inventory must do.
                Err(failure)
                    if failure.is_unknown_call
                        || failure.exact_reason() == Some(ErrorReason::UnsupportedVersion) =>
                {
                    continue;
                }
                answer => answer?.master_key,
            };
            if claimed != own {
                return Err(in_use(format!("the master key {claimed} exists already")));
            }
        }
        files::publish(&draft, file).map_err(unwritten)?;
        Ok(own)
    }
}

//! Finds the control plane and the host that the options of a command refer to.

use std::time::Duration;

use ashlar_host::Host;
pub(crate) use ashlar_host::internal::{
    ZoneClient, client_token, from_control, jitter, runtime, unix_millis,
};

use crate::dev;
use crate::failure::{Failure, FailureKind};
use crate::global::GlobalArgs;
use crate::settings::Settings;

/// Takes the endpoints from `--endpoint`, the environment, the `dev` cluster in the current folder, or the host's
/// settings.
///
/// # Errors
/// If none of them names a control plane.
pub(crate) fn find(global: &GlobalArgs) -> Result<ZoneClient, Failure> {
    let within = Duration::from_secs(global.timeout);
    if let Some(text) = &global.endpoint {
        return ZoneClient::from_addresses(text, within);
    }
    let folder = dev::folder();
    if let Some(endpoints) = dev::endpoints(&folder) {
        return Ok(ZoneClient::of(endpoints).with_timeout(within));
    }
    match Settings::find()? {
        Some(settings) => ZoneClient::from_addresses(&settings.endpoint, within),
        None => Err(Failure::new(FailureKind::Usage, "find a control plane")
            .because(format!("no --endpoint was given, and {} has no cluster", folder.display()))
            .try_next("ashlar dev, or pass --endpoint ADDRESS (or set ASHLAR_ENDPOINT)")),
    }
}

/// This host. Its control plane is looked up only when needed, unless it is already `known`.
pub(crate) fn host(global: &GlobalArgs, known: Option<&ZoneClient>) -> Host {
    let program = std::env::current_exe().unwrap_or_else(|_| "/proc/self/exe".into());
    let (timeout, global, known) =
        (Duration::from_secs(global.timeout), global.clone(), known.cloned());
    Host::with_lookup(program, move || known.clone().map_or_else(|| find(&global), Ok))
        .timeout(timeout)
}

//! The process of the CSI driver's pods. It runs `ashlar csi` against the members that the release's secret names.
//!
//! On a node it also lets attach daemons outlive the pod and its image: [`root`] copies what they need to the host, and
//! [`escape`] moves each of them out of the container.

mod escape;
mod root;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use ashlar_admin::Failure;
use ashlar_host_base::daemons::DAEMON_ROOT_VARIABLE;
use ashlar_tls::TlsFile;
pub use escape::become_daemon;

use crate::supervised::{SupervisedChild, until_signalled};
use crate::{PROGRAM, ProblemLog, at};

/// Where the chart mounts the release's secret, together with the user's master keys.
const SECRET: &str = "/secret";
/// The key of that secret with the addresses of the members.
pub(crate) const ENDPOINT_KEY: &str = "endpoint";
/// Its other keys. The certificate is the last, because processes begin to use a folder with it.
pub(crate) const SECRET_FILES: [TlsFile; 3] =
    [TlsFile::Authorities, TlsFile::Key, TlsFile::Certificate];
const CHECK_EVERY: Duration = Duration::from_secs(2);

/// What the driver on a node needs beyond that of the controller.
#[derive(Clone, Debug)]
#[allow(missing_docs, reason = "the command's help describes each")]
pub struct NodePluginOptions {
    pub state_dir: PathBuf,
    pub metrics_port: u16,
}

/// Runs the driver with these arguments until the kubelet signals the pod.
///
/// # Errors
/// If the host's folder cannot be written.
pub fn run(node: Option<NodePluginOptions>, arguments: Vec<OsString>) -> Result<(), Failure> {
    let root = node.as_ref().map(|_| root::install()).transpose()?;
    let (driver, metrics) =
        (SupervisedChild::new("driver")?, SupervisedChild::new("server of metrics")?);
    let children = (driver.clone(), metrics.clone());
    until_signalled(&[&driver, &metrics], move || {
        let (mut log, (driver, metrics)) = (ProblemLog::default(), children);
        let round = || {
            let file = Path::new(SECRET).join(ENDPOINT_KEY);
            let endpoint = std::fs::read_to_string(&file).map_err(at(&file))?;
            let secrets = match &node {
                Some(node) => root::share_secrets(SECRET.as_ref(), &node.state_dir, &endpoint)?,
                None => SECRET.into(),
            };
            let command = |name: &str| {
                let mut command = Command::new(PROGRAM);
                command.args([name, "--endpoint", &endpoint]).arg("--tls-dir").arg(&secrets);
                command.arg("--key-file").arg(secrets.join("volume.key"));
                if let Some((node, root)) = node.as_ref().zip(root.as_ref()) {
                    command
                        .arg("--state")
                        .arg(node.state_dir.join("attach"))
                        .env(DAEMON_ROOT_VARIABLE, root);
                }
                command
            };
            let mut csi = command("csi");
            csi.args(&arguments);
            // New addresses restart the driver, which breaks no mount. Its callers repeat their calls.
            driver.run(csi);
            if let Some(node) = &node {
                let any = if endpoint.starts_with('[') { "[::]" } else { "0.0.0.0" };
                let mut server = command("metrics");
                server.arg(format!("--listen={any}:{}", node.metrics_port));
                metrics.run(server);
            }
            Ok(())
        };
        loop {
            log.note("run the driver", round());
            std::thread::sleep(CHECK_EVERY);
        }
    })
}

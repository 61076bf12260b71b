//! Lists a volume's standbys and readers.

use ashlar_cli_base::duration;
use ashlar_proto::v1;
use ashlar_types::regional::STANDBY_PREFIX;
use serde::Serialize;

/// Known only if a single volume is shown.
#[derive(Debug, Serialize)]
pub(super) struct OtherClients {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    standby_attachments: Vec<OtherClient>,
    /// Those of `ashlar standby`, without the one that has the volume.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    standby_hosts: Vec<OtherClient>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    readers: Vec<OtherClient>,
}

#[derive(Debug, Serialize)]
struct OtherClient {
    client_name: String,
    heard_millis_ago: u64,
    /// Why it could not take over.
    #[serde(skip_serializing_if = "String::is_empty")]
    unfit: String,
}

impl From<&v1::Volume> for OtherClients {
    fn from(volume: &v1::Volume) -> Self {
        let reader = |one: &v1::VolumeReader| OtherClient {
            client_name: one.client_name.clone(),
            heard_millis_ago: one.heard_millis_ago,
            unfit: String::new(),
        };
        let host = |one: &v1::StandbyHost| OtherClient {
            client_name: one.name.strip_prefix(STANDBY_PREFIX).unwrap_or(&one.name).to_owned(),
            heard_millis_ago: one.heard_millis_ago,
            unfit: one.unfit.clone(),
        };
        let [readers, standby_attachments] = [false, true].map(|is_standby| {
            let all = volume.readers.iter();
            all.filter(|one| (one.standby_for_generation != 0) == is_standby).map(reader).collect()
        });
        let active = volume.attachment.as_ref().map(|attachment| &attachment.client_name);
        let hosts = volume.standby_hosts.iter().filter(|one| Some(&one.name) != active);
        Self { standby_attachments, standby_hosts: hosts.map(host).collect(), readers }
    }
}

impl OtherClients {
    pub(super) fn rows(&self) -> impl Iterator<Item = [String; 2]> {
        let kinds = [
            ("standby attachment", &self.standby_attachments),
            ("standby host", &self.standby_hosts),
            ("reader", &self.readers),
        ];
        kinds.into_iter().flat_map(|(kind, clients)| {
            clients.iter().map(move |OtherClient { client_name, heard_millis_ago, unfit }| {
                let age = duration::age(*heard_millis_ago);
                let label = if unfit.is_empty() { "" } else { "; unfit: " };
                [kind.to_owned(), format!("{client_name}, last heard from {age} ago{label}{unfit}")]
            })
        })
    }
}

//! The zone's settings for this node. They are saved, so that they hold at a start without a control plane.

use crate::config::NodeSettings;
use crate::hint;
use ashlar_monitor::http;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use tokio::sync::watch;

/// Name of the file in the node's folder.
const NAME: &str = "settings.toml";
const HTTP_PORT_DEFAULT: u16 = 7080;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ZoneConfig {
    pub(crate) values: BTreeMap<String, String>,
}

impl ZoneConfig {
    pub(crate) fn load(folder: &Path) -> Self {
        hint::load(folder, NAME).unwrap_or_default()
    }

    pub(crate) fn write_limit(&self) -> Option<u64> {
        ashlar_types::overcommit::write_limit(|key| self.values.get(key)?.parse().ok())
    }

    /// Applies and saves each change.
    pub(crate) async fn follow(
        mut news: watch::Receiver<Self>,
        own: NodeSettings,
        listener: watch::Sender<Option<SocketAddr>>,
    ) {
        // The nodes of a host cannot all take the zone's port.
        let own_port = own
            .http_listen
            .map(|at| at.port())
            .filter(|port| !own.host.is_empty() && *port != HTTP_PORT_DEFAULT);
        loop {
            let setting = news.borrow().values.get("node.http_listen").cloned();
            let chosen = http::chosen(setting.as_ref(), own.primary_address.ip(), own.http_listen);
            listener.send_replace(chosen.map(|at| (at.ip(), own_port.unwrap_or(at.port())).into()));
            if news.changed().await.is_err() {
                return;
            }
            let (now, folder) = (news.borrow().clone(), own.data_dir.clone());
            if let Ok(Err(error)) =
                tokio::task::spawn_blocking(move || hint::save(&folder, NAME, now)).await
            {
                tracing::warn!(%error, "cannot save the zone's settings");
            }
        }
    }
}

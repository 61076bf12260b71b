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

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ZoneConfig {
    pub(crate) values: BTreeMap<String, String>,
}

impl ZoneConfig {
    pub(crate) fn load(folder: &Path) -> Self {
        hint::load(folder, NAME).unwrap_or_default()
    }

    /// Applies and saves each change.
    pub(crate) async fn follow(
        mut news: watch::Receiver<Self>,
        own: NodeSettings,
        listener: watch::Sender<Option<SocketAddr>>,
    ) {
        loop {
            let setting = news.borrow().values.get("node.http_listen").cloned();
            listener.send_replace(http::chosen(
                setting.as_ref(),
                own.primary_address.ip(),
                own.http_listen,
            ));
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

//! The parts of a member's process that follow the zone's settings: its HTTP listener and its snapshot worker.

use crate::config::{MemberSettings, zone_settings_in};
use crate::machine::MemberHandle;
use crate::member::{ProcessConfig, ValueCheck};
use ashlar_controlplane_core::state::config::ConfigMap;
use ashlar_monitor::http;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use tokio::sync::watch;

/// The default has neither.
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct MemberProcess {
    pub(super) config: ProcessConfig,
    /// The member's address, and the listener in its file.
    own: Option<(IpAddr, Option<SocketAddr>)>,
    pub(super) http: watch::Sender<Option<SocketAddr>>,
    settings: watch::Sender<ConfigMap>,
}

impl MemberProcess {
    /// For the member with this file. `check_location` checks a repository's location.
    ///
    /// # Errors
    /// The file or its `http_listen` cannot be used.
    pub fn new(
        member: &MemberSettings,
        path: &Path,
        check_location: ValueCheck,
    ) -> anyhow::Result<Self> {
        let checked = member.checked()?;
        let config = ProcessConfig {
            file: zone_settings_in(path)?,
            zones: checked.zones.into_keys().collect(),
            check_location: Some(check_location),
            check_listener: Some(|text| http::of_setting(text, [127, 0, 0, 1].into()).map(drop)),
            is_in_pod: ashlar_env::task::storage_pod().is_some(),
        };
        Ok(Self {
            config,
            own: Some((checked.listen.ip(), member.http_listen(path)?)),
            ..Self::default()
        })
    }

    /// The settings that the member uses; none until it has opened its state.
    #[must_use]
    pub fn settings(&self) -> watch::Receiver<ConfigMap> {
        self.settings.subscribe()
    }

    pub(super) async fn follow(self, member: MemberHandle) {
        let Some((own, in_file)) = self.own else { return };
        let mut news = member.members_watch();
        loop {
            let now = news.borrow_and_update().clone();
            self.http.send_replace(http::chosen(
                now.config.get("member.http_listen"),
                own,
                in_file,
            ));
            self.settings.send_replace(now.settings());
            if news.changed().await.is_err() {
                return;
            }
        }
    }
}

//! The settings that zones keep for all their hosts.

use crate::connect::client_token;
use crate::{Admin, Failure, v1};

impl Admin {
    /// A zone's settings, where each value comes from, and the last changes.
    ///
    /// # Errors
    /// If the zone has no leader, or does not exist.
    pub async fn config(&self, zone: &str) -> Result<v1::GetConfigResponse, Failure> {
        let request = v1::GetConfigRequest { zone: zone.to_owned() };
        self.control.request(&format!("get the settings of zone {zone}"), &request).await
    }

    /// Sets or unsets a key in the request's zone, or in all if that is empty. Returns the zones.
    ///
    /// # Errors
    /// If a zone refuses it, or does not answer. All are asked before one is changed.
    pub async fn set_config(&self, request: v1::SetConfigRequest) -> Result<Vec<String>, Failure> {
        // Any member answers for the snapshots of its whole zone.
        if request.key.starts_with("snapshots.")
            && self.zone_of(&request.zone).await? != request.zone
        {
            return Err(Failure::new(
                crate::FailureKind::Usage,
                format!("change {} of cell {}", request.key, request.zone),
            )
            .because("all cells of a zone share it")
            .try_next("name the zone"));
        }
        let zones =
            self.control.cell_names(Some(&*request.zone).filter(|zone| !zone.is_empty())).await?;
        let client_token = Some(request.client_token.clone())
            .filter(|token| !token.is_empty())
            .unwrap_or_else(client_token);
        let trial =
            (zones.len() > 1 && !request.dry_run).then(|| (true, crate::connect::client_token()));
        for (dry_run, client_token) in trial.into_iter().chain([(request.dry_run, client_token)]) {
            for zone in zones.iter().cloned() {
                let (what, client_token) =
                    (format!("change a setting of zone {zone}"), client_token.clone());
                self.control
                    .request(
                        &what,
                        &v1::SetConfigRequest { zone, client_token, dry_run, ..request.clone() },
                    )
                    .await?;
            }
        }
        Ok(zones)
    }
}

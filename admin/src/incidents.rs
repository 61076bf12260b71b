//! Incidents, notices, and the faults of drills.

use crate::connect::ensure_token;
use crate::{Admin, Failure, v1};

impl Admin {
    /// A zone's incidents of the last 30 days, and the availability of its projects.
    ///
    /// # Errors
    /// If the zone is below feature level 4.
    pub async fn incidents(
        &self,
        request: v1::ListIncidentsRequest,
    ) -> Result<v1::ListIncidentsResponse, Failure> {
        self.control.request("list the incidents", &request).await
    }

    /// An incident with its timeline, projects and volumes.
    ///
    /// # Errors
    /// If there is no such incident, or none that the project may see.
    pub async fn incident(&self, request: v1::GetIncidentRequest) -> Result<v1::Incident, Failure> {
        let what = format!("show incident {}", request.incident);
        Ok(self.control.request(&what, &request).await?.incident.unwrap_or_default())
    }

    /// Tells the projects that an incident affects. Returns its id.
    ///
    /// # Errors
    /// If there is no such incident, or the text is not one short line.
    pub async fn post_notice(&self, mut request: v1::PostNoticeRequest) -> Result<String, Failure> {
        ensure_token(&mut request.client_token);
        Ok(self.control.request("post the notice", &request).await?.incident)
    }

    /// Orders a node or member to suffer a fault, or ends one. `ashlar chaos drill` adds safeguards; this has none.
    ///
    /// # Errors
    /// If the zone's settings do not allow it.
    pub async fn inject_fault(&self, mut request: v1::InjectFaultRequest) -> Result<(), Failure> {
        ensure_token(&mut request.client_token);
        self.control.request("order a fault", &request).await.map(drop)
    }
}

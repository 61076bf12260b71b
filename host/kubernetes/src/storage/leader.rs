//! What the pod of the zone's leader does for the whole release. That spares the chart an election of its own.

use std::time::{Duration, Instant};

use ashlar_admin::Failure;
use ashlar_admin::connect::unix_millis;
use ashlar_install::pod::PodService;
use ashlar_proto::v1;
use ashlar_tls::Credentials;
use serde_json::json;

use super::StoragePod;
use super::enrolment::Membership;
use super::events::HealthEvents;
use super::registry::Registry;
use super::zone::ZoneSurvey;

const DAY_MILLIS: u64 = 24 * 3_600_000;
/// A token lasts two days, and is replaced after one. A copy of the secret therefore soon lets nobody in.
const TOKEN_MILLIS: u64 = 2 * DAY_MILLIS;
/// The pause between two rounds of the leader, once the driver has its secret.
const LEAD_EVERY: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct LeaderWork {
    finished: Option<Instant>,
    pub(super) events: HealthEvents,
}

impl StoragePod {
    /// Returns whether the release has all that it needs.
    pub(super) fn lead(
        &mut self,
        membership: &Membership,
        zone: &ZoneSurvey,
        registry: &mut Registry,
    ) -> bool {
        if self.leader.finished.is_some_and(|at| at.elapsed() < LEAD_EVERY) {
            return true;
        }
        let published = self.publish(membership, zone, registry);
        let is_finished = self.log.note("publish the zone", published).unwrap_or(false);
        self.leader.finished = is_finished.then(Instant::now);
        if is_finished {
            let posted = self.post_health(zone);
            self.log.note("post the zone's health", posted);
        }
        is_finished
    }

    fn publish(
        &self,
        membership: &Membership,
        zone: &ZoneSurvey,
        registry: &mut Registry,
    ) -> Result<bool, Failure> {
        let labelled = self.labelled_hosts()?;
        registry.claim(&self.api, &membership.installation, (&self.host, &labelled))?;
        let token = match registry.token().filter(|token| is_lasting(token, zone)) {
            Some(token) => token.to_owned(),
            None => {
                let request =
                    v1::CreateTokenRequest { life_millis: TOKEN_MILLIS, ..Default::default() };
                zone.control.ask("make a token", &request)?.token
            }
        };
        // This list is taken after the token, so it has no host that was retired before the token was made.
        let nodes = ZoneSurvey::take(zone.control.clone())?.nodes;
        let staying =
            Vec::from_iter(nodes.iter().filter(|node| node.drain.is_none()).map(|node| node.id));
        registry.publish(&self.api, token, &staying)?;
        // A host that has lost its label but not its replicas leaves a guard without a place, which stops all drains.
        let guards = json!({ "spec": { "replicas": labelled.len().max(zone.nodes.len()) } });
        let scale = format!("deployments/{}-guard/scale", self.options.release);
        let scaled = self.api.patch(&self.api.path("apis/apps/v1", &scale), &guards);
        // Until the first hosts have joined, claims would fail, and the driver would restart for each new member.
        let is_formed = zone.nodes.len() >= self.options.initial_nodes.min(labelled.len());
        if is_formed {
            self.publish_certificates(zone)?;
        }
        scaled.map(|_| is_formed)
    }
}

/// Whether a host could still join with this token tomorrow. A token gets no name that was revoked after it was made.
fn is_lasting(token: &str, zone: &ZoneSurvey) -> bool {
    let credentials = Credentials::open(PodService::Member.tls_folder().0, true);
    let checked = credentials.authority().map(|own| own.check_token(token, &credentials.policy()));
    checked.and_then(Result::ok).is_some_and(|token| {
        token.expires_millis > unix_millis() + DAY_MILLIS
            && credentials.policy().revoked.values().all(|at| *at < token.since_millis)
            && token.members.iter().all(|member| zone.addresses().contains(member))
            && token.members.len() == zone.members.len()
    })
}

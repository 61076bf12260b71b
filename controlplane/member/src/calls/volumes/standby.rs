//! `ReportStandby`: the hosts of `ashlar standby` learn of each other here.
//!
//! The leader decides nothing, and keeps it all in memory. A wrong answer costs at most a needless takeover.

use crate::errors::api_error;
use crate::health::CLIENT_SILENT_AFTER;
use crate::methods::Reply;
use crate::step::CallStep;
use crate::time::{Now, millis};
use crate::zone::Zone;
use ashlar_proto::reason::ApiError;
use ashlar_proto::v1;
use ashlar_types::{Time, VolumeId};
use std::collections::BTreeMap;
use std::time::Duration;

const HOSTS_MAX: usize = 16;
const NAME_BYTES_MAX: usize = 128;
const CAUSE_CHARS_MAX: usize = 400;
/// Most unfit hosts that `health` names.
const UNFIT_NAMED_MAX: usize = 10;
const FORGOTTEN_AFTER: Duration = Duration::from_secs(120);
/// Hosts report every second. After a longer silence of all, the fault may have been this leader's.
const GAP_MAX: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
struct StandbyGroup {
    watched_since: Time,
    heard: Time,
    hosts: BTreeMap<String, (Time, v1::StandbyHost)>,
    switch_to: Option<(Time, String)>,
}

#[derive(Debug, Default)]
pub(crate) struct StandbyGroups(BTreeMap<VolumeId, StandbyGroup>);

impl StandbyGroups {
    pub(crate) fn heard_lately(&self, now: Time, id: VolumeId) -> Vec<v1::StandbyHost> {
        let hosts = self.0.get(&id).into_iter().flat_map(|group| group.shown(now));
        hosts.filter(|host| host.heard_millis_ago < millis(CLIENT_SILENT_AFTER)).collect()
    }

    pub(crate) fn forget_silent(&mut self, now: Time) {
        self.0.retain(|_, group| {
            group.hosts.retain(|_, (heard, _)| now.since(*heard) < FORGOTTEN_AFTER);
            group.switch_to.take_if(|(asked, _)| now.since(*asked) >= FORGOTTEN_AFTER);
            !group.hosts.is_empty()
        });
    }

    pub(crate) fn unfit_standbys(&self, now: Now) -> Vec<String> {
        let groups = self.0.iter();
        let hosts = groups.flat_map(|(id, group)| group.hosts.values().map(move |one| (id, one)));
        let unfit = hosts.filter(|(_, (heard, host))| {
            !host.unfit.is_empty() && now.time.since(*heard) < CLIENT_SILENT_AFTER
        });
        let sentences = unfit
            .map(|(id, (_, host))| format!("{} cannot take over {id}: {}", host.name, host.unfit));
        sentences.take(UNFIT_NAMED_MAX).collect()
    }

    pub(crate) fn report_standby(
        &mut self,
        zone: &Zone,
        now: Now,
        request: &v1::ReportStandbyRequest,
    ) -> Result<CallStep, ApiError> {
        let (volume, zone_millis) = (zone.find(&request.volume)?.clone(), zone.command_millis(now));
        let group = self.0.entry(volume.id).or_default();
        let (attached_to, since_millis) =
            volume.attachment.map(|one| (one.client_name, one.since_millis)).unwrap_or_default();
        request
            .host
            .clone()
            .map(|host| group.on_report(now.time, host, &attached_to))
            .transpose()?;
        if !request.switch_to.is_empty() {
            let is_ready = |(heard, host): &(Time, v1::StandbyHost)| {
                now.time.since(*heard) <= GAP_MAX && host.state() == v1::StandbyState::Waiting
            };
            if !group.hosts.get(&request.switch_to).is_some_and(is_ready) {
                return Err(api_error::invalid(
                    "switch_to",
                    "that host is not waiting to take over",
                ));
            }
            group.switch_to = Some((now.time, request.switch_to.clone()));
        }
        Ok(CallStep::Done(Reply::ReportStandby(v1::ReportStandbyResponse {
            hosts: group.shown(now.time).collect(),
            switch_to: group.switch_to.clone().map(|(_, name)| name).unwrap_or_default(),
            watched_millis: millis(now.time.since(group.watched_since)),
            attached_to,
            attached_millis: zone_millis.saturating_sub(since_millis),
            generation: volume.generation.0,
            revision: None,
        })))
    }
}

impl StandbyGroup {
    fn shown(&self, now: Time) -> impl Iterator<Item = v1::StandbyHost> {
        self.hosts.values().map(move |(heard, host)| v1::StandbyHost {
            heard_millis_ago: millis(now.since(*heard)),
            ..host.clone()
        })
    }

    fn on_report(
        &mut self,
        now: Time,
        mut host: v1::StandbyHost,
        attached_to: &str,
    ) -> Result<(), ApiError> {
        if !(1..=NAME_BYTES_MAX).contains(&host.name.len()) || host.name.contains(char::is_control)
        {
            return Err(api_error::invalid(
                "host",
                format!("a name has 1 to {NAME_BYTES_MAX} printable bytes"),
            ));
        }
        if self.hosts.len() >= HOSTS_MAX && !self.hosts.contains_key(&host.name) {
            return Err(api_error::invalid("host", format!("a volume has at most {HOSTS_MAX}")));
        }
        if self.hosts.get(&host.name).is_some_and(|(heard, known)| {
            known.process != host.process && now.since(*heard) <= GAP_MAX
        }) {
            return Err(api_error::invalid(
                "host",
                "another standby has the same host name and zone",
            ));
        }
        if now.since(std::mem::replace(&mut self.heard, now)) > GAP_MAX || self.hosts.is_empty() {
            self.watched_since = now;
        }
        // It has the volume, or has failed to get it.
        let is_over = host.name == attached_to || host.state() == v1::StandbyState::Resting;
        self.switch_to.take_if(|(_, name)| *name == host.name && is_over);
        host.unfit =
            host.unfit.chars().filter(|it| !it.is_control()).take(CAUSE_CHARS_MAX).collect();
        self.hosts.insert(host.name.clone(), (now, host));
        Ok(())
    }
}

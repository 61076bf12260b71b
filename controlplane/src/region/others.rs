//! The other zones of the region: those in the member's file, and those that were registered in its zone.

use super::remote_zone::ZoneRoute;
use crate::machine::MemberHandle;
use ashlar_env::task::spawn_named;
use ashlar_proto::connector::Transport;
use ashlar_types::ZoneId;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::transport::Error;

type ZoneAddresses = BTreeMap<ZoneId, Vec<String>>;
type ZoneRoutes = Arc<BTreeMap<ZoneId, ZoneRoute>>;

#[derive(Clone, Debug)]
pub(super) struct KnownZones(watch::Receiver<ZoneRoutes>);

impl KnownZones {
    /// Follows the registrations until `stop`.
    pub(super) fn follow(
        own: ZoneId,
        configured: &ZoneAddresses,
        member: &MemberHandle,
        reach: &Transport,
        stop: &CancellationToken,
    ) -> Result<Self, Error> {
        let (configured, reach, mut members) =
            (configured.clone(), Arc::clone(reach), member.members_watch());
        let routes = move |registered: &ZoneAddresses,
                           probes: &CancellationToken|
              -> Result<ZoneRoutes, Error> {
            let mut all = registered.clone();
            for (zone, addresses) in configured.iter().filter(|(zone, _)| **zone != own) {
                let known = all.entry(*zone).or_default();
                known.retain(|address| !addresses.contains(address));
                known.extend_from_slice(addresses);
            }
            all.retain(|zone, _| registered.get(zone).is_none_or(|members| !members.is_empty()));
            let route = |(zone, addresses): (ZoneId, Vec<String>)| {
                Ok((zone, ZoneRoute::new(zone, &addresses, &*reach, probes)?))
            };
            all.into_iter().map(route).collect::<Result<_, _>>().map(Arc::new)
        };
        let (mut registered, mut probes) =
            (members.borrow().other_zones.clone(), stop.child_token());
        let (sender, others) = watch::channel(routes(&registered, &probes)?);
        let stop = stop.clone();
        drop(spawn_named("other-zones", async move {
            while let Ok(news) = members
                .wait_for(|news| news.other_zones != registered)
                .await
                .map(|news| news.other_zones.clone())
            {
                std::mem::replace(&mut probes, stop.child_token()).cancel();
                registered = news;
                // The zone has checked these addresses.
                routes(&registered, &probes).map(|routes| sender.send_replace(routes)).ok();
            }
        }));
        Ok(Self(others))
    }

    pub(super) fn now(&self) -> ZoneRoutes {
        self.0.borrow().clone()
    }
}

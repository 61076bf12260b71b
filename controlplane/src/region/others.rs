//! The other zones of the region: those in the member's file, and those that were registered in its zone.

use super::remote_zone::ZoneRoute;
use crate::machine::MemberHandle;
use ashlar_env::task::spawn_named;
use ashlar_proto::connector::Transport;
use ashlar_types::ZoneId;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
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
        let (stop, mut kept) = (stop.clone(), BTreeMap::new());
        // A change in one zone leaves the connections and breakers of the others as they are.
        let mut routes = move |registered: &ZoneAddresses| -> Result<ZoneRoutes, Error> {
            let mut all = registered.clone();
            for (zone, addresses) in configured.iter().filter(|(zone, _)| **zone != own) {
                let known = all.entry(*zone).or_default();
                known.retain(|address| !addresses.contains(address));
                known.extend_from_slice(addresses);
            }
            all.retain(|zone, _| registered.get(zone).is_none_or(|members| !members.is_empty()));
            kept.retain(|(zone, addresses), _| all.get(zone) == Some(addresses));
            for (zone, addresses) in all {
                if let Entry::Vacant(place) = kept.entry((zone, addresses.clone())) {
                    let probes = stop.child_token();
                    place.insert((
                        ZoneRoute::new(zone, &addresses, &*reach, &probes)?,
                        probes.drop_guard(),
                    ));
                }
            }
            Ok(Arc::new(
                kept.iter().map(|((zone, _), (route, _probes))| (*zone, route.clone())).collect(),
            ))
        };
        let mut registered = members.borrow().other_zones.clone();
        let (sender, others) = watch::channel(routes(&registered)?);
        drop(spawn_named("other-zones", async move {
            while let Ok(news) = members
                .wait_for(|news| news.other_zones != registered)
                .await
                .map(|news| news.other_zones.clone())
            {
                registered = news;
                // The zone has checked these addresses.
                routes(&registered).map(|routes| sender.send_replace(routes)).ok();
            }
        }));
        Ok(Self(others))
    }

    pub(super) fn now(&self) -> ZoneRoutes {
        self.0.borrow().clone()
    }
}

//! Reservations, quotas and estimates of projects. Each zone counts only for itself, so this spans them.

use std::time::{Duration, Instant};

use ashlar_proto::capacity;

use crate::connect::{ZoneClient, client_token};
use crate::{Admin, Failure, FailureKind, MissingZone, v1};

/// The answers of several zones.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct RegionCapacity {
    /// Each zone's name and answer.
    pub zones: Vec<(String, v1::GetCapacityResponse)>,
    /// The zones that gave none.
    pub missing: Vec<MissingZone>,
}

impl RegionCapacity {
    /// What each project has in each zone, with the zone's name.
    pub fn projects(&self) -> impl Iterator<Item = (&String, &v1::ProjectCapacity)> {
        let summaries =
            self.zones.iter().filter_map(|(zone, answer)| Some((zone, answer.capacity.as_ref()?)));
        summaries
            .flat_map(|(zone, summary)| summary.projects.iter().map(move |project| (zone, project)))
    }

    /// For what must not leave a zone out.
    fn whole(self, what: &str) -> Result<Self, Failure> {
        let failure = |zone: &MissingZone| {
            Failure::new(FailureKind::Unavailable, what)
                .because(zone.sentence())
                .try_next("--zone, for one that answers")
        };
        self.missing.first().map(failure).map_or(Ok(self), Err)
    }
}

/// These methods concern the named zone, or all zones if it is `None`.
impl Admin {
    /// Space, reservations and quotas. With a project, each answer has only that, with its usage.
    ///
    /// # Errors
    /// Only if no zone answers.
    pub async fn capacity(
        &self,
        project: Option<&str>,
        zone: Option<&str>,
    ) -> Result<RegionCapacity, Failure> {
        let (mut region, mut failed) = (RegionCapacity::default(), None);
        // A call about a project finds its cell by itself.
        let zones = if project.is_some() {
            self.control.zone_names(zone).await
        } else {
            self.control.cell_names(zone).await
        };
        for zone in zones? {
            let request = v1::GetCapacityRequest {
                zone: zone.clone(),
                project: project.unwrap_or_default().to_owned(),
            };
            match self.control.request(&format!("get the capacity of zone {zone}"), &request).await
            {
                Ok(answer) => region.zones.push((zone, answer)),
                Err(failure) => {
                    region.missing.push(MissingZone::new(&zone, failed.insert(failure)))
                }
            }
        }
        failed.filter(|_| region.zones.is_empty()).map_or(Ok(region), Err)
    }

    /// Replaces a project's reservation. It ends after `life_millis`; 0: never.
    ///
    /// The units are split evenly over the zones in which the project has volumes or units, or over all if it has
    /// neither. Where `effective_units` of the result are below `units`, the rest follow once they fit.
    ///
    /// # Errors
    /// If a zone does not answer, or refuses its share. All are asked before any is changed.
    pub async fn reserve(
        &self,
        project: &str,
        zone: Option<&str>,
        units: u64,
        life_millis: u64,
    ) -> Result<RegionCapacity, Failure> {
        self.reserve_space(project, zone, units, units, life_millis).await
    }

    /// The same, where only `throughput_units` of the units have throughput. Below feature level 4 all have.
    ///
    /// # Errors
    /// As [`Admin::reserve`].
    pub async fn reserve_space(
        &self,
        project: &str,
        zone: Option<&str>,
        units: u64,
        throughput_units: u64,
        life_millis: u64,
    ) -> Result<RegionCapacity, Failure> {
        let what = format!("reserve capacity for {project}");
        if units == 0 {
            return Err(Failure::new(FailureKind::Usage, what)
                .because("that is nothing")
                .try_next("`ashlar capacity reset` ends a reservation"));
        }
        // A zone that does not answer may be in use.
        let region = self.of_project(&what, project, zone).await?;
        set(&self.control, &what, &region, life_millis, (units, throughput_units)).await?;
        let began = Instant::now();
        loop {
            let region = self.capacity(Some(project), zone).await?;
            let is_final = region
                .projects()
                .all(|(_, one)| one.effective_units == one.units || !one.lacks.is_empty());
            if is_final || began.elapsed() > self.control.within() {
                return Ok(region);
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }

    /// Ends a project's reservation. Returns whether it had one.
    ///
    /// # Errors
    /// As [`Admin::reserve`].
    pub async fn end_reservation(
        &self,
        project: &str,
        zone: Option<&str>,
    ) -> Result<bool, Failure> {
        let what = format!("reset the reservation of {project}");
        let region = self.of_project(&what, project, zone).await?;
        set(&self.control, &what, &region, 0, (0, 0)).await?;
        Ok(region.projects().any(|(_, one)| one.units > 0))
    }

    /// Replaces a project's quota in each zone by what `change` makes of it.
    ///
    /// # Errors
    /// If a zone does not answer, or refuses. Zones that were changed before stay so.
    pub async fn set_quota(
        &self,
        project: &str,
        zone: Option<&str>,
        change: impl Fn(v1::ProjectQuota) -> v1::ProjectQuota,
    ) -> Result<(), Failure> {
        let what = format!("change the quota of {project}");
        let region = self.of_project(&what, project, zone).await?;
        for (zone, one) in Vec::from_iter(region.projects()) {
            let quota = Some(change(one.quota.unwrap_or_default()));
            if quota == one.quota {
                continue;
            }
            let request = v1::SetQuotaRequest {
                zone: zone.clone(),
                project: project.to_owned(),
                quota,
                client_token: client_token(),
                dry_run: false,
            };
            self.control.request(&format!("{what} in zone {zone}"), &request).await?;
            // A member of an earlier release drops the fields that it does not know.
            if quota.is_some_and(capacity::has_ceilings) {
                let kept = self.capacity(Some(project), Some(zone)).await?;
                if !kept.projects().any(|(_, one)| one.quota.is_some_and(capacity::has_ceilings)) {
                    return Err(Failure::new(FailureKind::Conflict, what)
                        .because(format!("zone {zone} has kept only the limits of feature level 3"))
                        .try_next("upgrade it, then run `ashlar upgrade finalize`"));
                }
            }
        }
        Ok(())
    }

    /// What to reserve for `times` the load of the project's busiest second in the last week.
    ///
    /// # Errors
    /// If a zone does not answer, or the project had no load.
    pub async fn estimate(
        &self,
        project: &str,
        zone: Option<&str>,
        times: f64,
    ) -> Result<v1::EstimateCapacityResponse, Failure> {
        let what = "estimate a reservation";
        let region = self.of_project(what, project, zone).await?;
        capacity::estimate(&Vec::from_iter(region.projects()), times).ok_or_else(|| {
            Failure::new(FailureKind::NotFound, what)
                .because(format!("{project} had no load in the last week"))
                .try_next("--from-bench")
        })
    }

    async fn of_project(
        &self,
        what: &str,
        project: &str,
        zone: Option<&str>,
    ) -> Result<RegionCapacity, Failure> {
        // The zones would answer with all projects, and each would be changed.
        if project.is_empty() {
            return Err(Failure::new(FailureKind::Usage, what).because("no project is named"));
        }
        self.capacity(Some(project), zone).await?.whole(what)
    }
}

/// No zone is changed unless each would accept its share.
async fn set(
    control: &ZoneClient,
    what: &str,
    region: &RegionCapacity,
    life_millis: u64,
    (total, throughput_units): (u64, u64),
) -> Result<(), Failure> {
    let zones = Vec::from_iter(region.projects());
    let mut changed = Vec::from_iter(capacity::shares(total, &zones).into_iter().zip(zones));
    changed.retain(|(units, (_, one))| one.units > 0 || *units > 0);
    for dry_run in [true, false] {
        for &(units, (zone, one)) in &changed {
            let request = v1::ReserveCapacityRequest {
                zone: zone.clone(),
                project: one.project.clone(),
                units,
                throughput_units: capacity::throughput_share(units, total, throughput_units),
                life_millis,
                client_token: client_token(),
                dry_run,
            };
            control.request(&format!("{what} in zone {zone}"), &request).await?;
        }
    }
    Ok(())
}

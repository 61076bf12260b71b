//! The health and the isolation of zones, and calls to all of them. No change is atomic across zones.

use ashlar_proto::rpc::Rpc;
use futures::future::join_all;
use serde::Serialize;

use crate::connect::{ZoneClient, client_token};
use crate::{Admin, Failure, FailureKind, failure, v1};

/// A zone that is missing from an answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct MissingZone {
    /// Its name.
    pub zone: String,
    /// Why, for people.
    pub cause: String,
}

impl MissingZone {
    /// A zone whose call ended in this failure.
    #[doc(hidden)]
    pub fn new(zone: &str, failure: &Failure) -> Self {
        Self { zone: zone.to_owned(), cause: failure.outermost_cause() }
    }

    /// A zone that another one could not reach.
    #[doc(hidden)]
    pub fn reported(missing: &v1::UnreachableZone) -> Self {
        Self { zone: missing.zone.clone(), cause: missing.cause.clone() }
    }

    /// Describes the missing zone.
    #[doc(hidden)]
    pub fn sentence(&self) -> String {
        format!("zone {} is missing: {}", self.zone, self.cause)
    }
}

/// Options of [`Admin::isolate`].
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct IsolationOptions {
    /// Time until it expires; 0: never.
    pub life_millis: u64,
    /// Why; shown in lists and events, and to refused callers.
    pub reason: String,
    /// Who asks for it.
    pub operator: String,
    /// Validate, but change nothing.
    pub dry_run: bool,
}

impl Admin {
    /// The names of the region's zones, with the cell of regional volumes if there is one.
    ///
    /// # Errors
    /// If no member answers.
    pub async fn zones(&self) -> Result<Vec<String>, Failure> {
        self.control.zone_names(None).await
    }

    /// The health checks of a zone's leader.
    ///
    /// # Errors
    /// If the zone has no leader, or does not exist.
    pub async fn health(&self, zone: &str) -> Result<v1::ZoneHealth, Failure> {
        let request = v1::GetHealthRequest { zone: zone.to_owned(), ..Default::default() };
        let answer = self.control.request(&format!("check zone {zone}"), &request).await?;
        Ok(answer.health.unwrap_or_default())
    }

    /// Ends the containment of a call, command or volume that has crashed processes. Returns its cell.
    ///
    /// # Errors
    /// If that contains no such thing.
    pub async fn release_poison(
        &self,
        mut request: v1::ReleasePoisonRequest,
    ) -> Result<String, Failure> {
        crate::connect::ensure_token(&mut request.client_token);
        let answer =
            self.control.request(&format!("release {}", request.culprit), &request).await?;
        Ok(answer.revision.unwrap_or_default().zone)
    }

    /// Keeps other zones from forwarding calls to a zone, and it from creating, changing or deleting volumes. These keep
    /// working. Returns the zones that have recorded it; the isolated one need not answer.
    ///
    /// # Errors
    /// If another zone has not confirmed it. It then applies in those that have.
    pub async fn isolate(
        &self,
        zone: &str,
        options: IsolationOptions,
    ) -> Result<Vec<String>, Failure> {
        let IsolationOptions { life_millis: left_millis, reason, operator, dry_run } = options;
        let (class, to_zone) = ("regional".to_owned(), zone.to_owned());
        let throttle = v1::Throttle { class, to_zone, left_millis, reason, ..Default::default() };
        let request = |zone| v1::SetThrottleRequest {
            zone,
            throttle: Some(throttle.clone()),
            operator: operator.clone(),
            client_token: client_token(),
            dry_run,
        };
        self.record(zone, true, request).await
    }

    /// Ends the isolation of a zone. Returns the zones that have recorded that.
    ///
    /// # Errors
    /// If any zone has not confirmed it. It then applies in those that have.
    pub async fn rejoin(&self, zone: &str, dry_run: bool) -> Result<Vec<String>, Failure> {
        let ids = vec![format!("class=regional,zone={zone}")];
        let request = |zone| v1::ClearThrottlesRequest {
            zone,
            ids: ids.clone(),
            client_token: client_token(),
            dry_run,
        };
        self.record(zone, false, request).await
    }

    async fn record<R: Rpc>(
        &self,
        subject: &str,
        isolated: bool,
        request: impl Fn(String) -> R,
    ) -> Result<Vec<String>, Failure> {
        let what = format!(
            "{} the isolation of zone {}",
            if isolated { "record" } else { "end" },
            subject
        );
        let control = self.control.clone().nearest(None).await;
        if control.zone_names(None).await?.iter().all(|zone| zone != subject) {
            return Err(Failure::new(FailureKind::NotFound, what)
                .because("no such zone")
                .try_next("ashlar zone list"));
        }
        let (mut recorded_in, own_cells) = (Vec::new(), control.cell_names(Some(subject)).await?);
        for (zone, answer) in ask_all(&control, (&what, None), request).await? {
            if answer.is_some() {
                recorded_in.push(zone);
            } else if !own_cells.contains(&zone) || !isolated {
                return Err(Failure::new(FailureKind::Unavailable, what)
                    .because(format!(
                        "zone {zone} has not confirmed it; it applies in those that have"
                    ))
                    .try_next("the same command, when that zone answers"));
            }
        }
        Ok(recorded_in)
    }
}

/// Each zone with its reply, if it gave one.
type ZoneAnswers<T> = Vec<(String, Option<T>)>;

/// Calls all cells of one or all zones at once, and warns of those that fail.
///
/// # Errors
/// If all do.
pub async fn ask_all<R: Rpc>(
    control: &ZoneClient,
    (what, zone): (&str, Option<&str>),
    request: impl Fn(String) -> R,
) -> Result<ZoneAnswers<R::Reply>, Failure> {
    let control = &control.clone().nearest(None).await;
    let ask = |zone: String| {
        let request = request(zone.clone());
        async move {
            let answer = control.call(what, control.within(), &request).await;
            (zone, answer)
        }
    };
    let mut answers = join_all(control.cell_names(zone).await?.into_iter().map(ask)).await;
    if answers.iter().all(|(_, answer)| answer.is_err())
        && let Some((_, Err(failure))) = answers.pop()
    {
        return Err(failure);
    }
    for (zone, answer) in &answers {
        if let Err(why) = answer {
            failure::warn(&format!("cannot {what} in zone {zone}: {}", why.outermost_cause()));
        }
    }
    Ok(answers.into_iter().map(|(zone, answer)| (zone, answer.ok())).collect())
}

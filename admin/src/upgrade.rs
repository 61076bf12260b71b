//! Upgrades a zone cell by cell. A bad release then stops at the cell that has least to lose.

use crate::connect::client_token;
use crate::{Admin, Failure, FailureKind};
use ashlar_proto::v1;
use ashlar_types::level::FeatureLevel;
use std::time::Duration;

/// Long enough for nodes to learn a new level, and for the leader to miss one that has crashed on it.
const WATCHED_FOR: Duration = Duration::from_secs(5);

/// The emptiest cell goes first. A zone's first cell goes last, because new projects need it.
fn turn_of(cell: &v1::GetStatusResponse) -> (bool, u32) {
    (cell.zone == cell.part_of, cell.chunks.unwrap_or_default().total)
}

/// The checks that count against a cell; empty if it is healthy.
fn problems(health: &v1::ZoneHealth) -> String {
    let counted = health
        .checks
        .iter()
        .filter(|check| check.outcome() != v1::HealthOutcome::Ok && !check.risk && !check.muted);
    Vec::from_iter(counted.map(|check| &*check.code)).join(", ")
}

/// The cell of a zone that gets `target` next; `None` if all run it.
///
/// # Errors
/// Why the upgrade must not go on to another cell.
pub fn next_cell<'a>(
    cells: &[&'a v1::GetStatusResponse],
    target: &v1::Build,
) -> Result<Option<&'a str>, String> {
    let has = |cell: &v1::GetStatusResponse, is_upgraded: bool| {
        let builds = cell
            .members
            .iter()
            .map(|one| &one.build)
            .chain(cell.nodes.iter().map(|one| &one.build));
        builds.flatten().any(|build| (build == target) == is_upgraded)
    };
    let Some(next) = cells
        .iter()
        .filter(|cell| has(cell, false))
        .min_by_key(|cell| (!has(cell, true), turn_of(cell)))
    else {
        return Ok(None);
    };
    for cell in cells.iter().filter(|cell| has(cell, true)) {
        if let Some(found) = cell.health.as_ref().map(problems).filter(|found| !found.is_empty()) {
            return Err(format!("cell {} is unhealthy with {target} ({found})", cell.zone));
        }
    }
    Ok(Some(&next.zone))
}

impl Admin {
    /// Raises the feature level of the request's zone, cell by cell, and tells `progress` of each. Returns the last answer.
    ///
    /// # Errors
    /// If a cell refuses, or is unhealthy afterwards. The cells after it can still be rolled back.
    pub async fn finalize_upgrade(
        &self,
        mut request: v1::FinalizeUpgradeRequest,
        mut progress: impl FnMut(&str) + Send,
    ) -> Result<v1::FinalizeUpgradeResponse, Failure> {
        let (what, names, mut cells) =
            ("finalize the upgrade", self.cells(Some(&request.zone)).await?, Vec::new());
        for zone in names.iter().filter(|_| names.len() > 1) {
            let ask = v1::GetHealthRequest {
                zone: zone.clone(),
                with_status: true,
                ..Default::default()
            };
            cells.extend(
                self.control
                    .request(what, &ask)
                    .await?
                    .status
                    .map(|cell| (turn_of(&cell), cell.zone)),
            );
        }
        cells.sort();
        let last = cells.pop().map_or(request.zone.clone(), |(_, cell)| cell);
        for (_, cell) in cells {
            (request.zone, request.client_token) = (cell.clone(), client_token());
            let answer = self.finalize_cell(&format!("{what} of cell {cell}"), &request).await?;
            if answer.previous_level < answer.feature_level && !request.dry_run {
                tokio::time::sleep(WATCHED_FOR).await;
            }
            let found = problems(&self.health(&cell).await?);
            if !found.is_empty() {
                let failure = Failure::new(FailureKind::Conflict, what).because(format!(
                    "cell {cell} is unhealthy ({found}), so the cells after it are unchanged"
                ));
                return Err(failure.try_next(format!(
                    "mend or mute what `ashlar health --zone {cell}` shows, and repeat this command"
                )));
            }
            progress(&format!(
                "cell {cell} is healthy at feature level {}",
                if request.dry_run { answer.previous_level } else { answer.feature_level }
            ));
        }
        self.finalize_cell(
            what,
            &v1::FinalizeUpgradeRequest { zone: last, client_token: client_token(), ..request },
        )
        .await
    }

    async fn finalize_cell(
        &self,
        what: &str,
        request: &v1::FinalizeUpgradeRequest,
    ) -> Result<v1::FinalizeUpgradeResponse, Failure> {
        let answer = self.control.request(what, request).await?;
        // A leader of an earlier release knows no higher level, and reports success.
        if answer.previous_level == answer.feature_level
            && FeatureLevel(answer.feature_level) < FeatureLevel::HIGHEST
        {
            return Err(Failure::new(FailureKind::Conflict, what)
                .because(format!(
                    "its leader runs an earlier release, so it stays at feature level {}",
                    answer.feature_level
                ))
                .try_next(
                    "upgrade the hosts that `ashlar upgrade status` shows with that release",
                ));
        }
        Ok(answer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_emptiest_cell_goes_first_and_an_unhealthy_one_stops_the_others() {
        let build = |commit: char| v1::Build { commit: commit.into(), ..Default::default() };
        // A letter for the build of each node. An unhealthy cell ends with `!`.
        let next = |nodes: [&str; 3]| {
            let cell = |((zone, total), nodes): ((&str, u32), &str)| v1::GetStatusResponse {
                zone: zone.into(),
                part_of: "a".into(),
                chunks: Some(v1::ChunkCounts { total, ..Default::default() }),
                nodes: nodes
                    .chars()
                    .take(2)
                    .map(|it| v1::Node { build: Some(build(it)), ..Default::default() })
                    .collect(),
                health: nodes.ends_with('!').then(|| v1::ZoneHealth {
                    checks: vec![v1::HealthCheck { code: "X".into(), ..Default::default() }],
                    ..Default::default()
                }),
                ..Default::default()
            };
            let cells =
                Vec::from_iter([("a", 0), ("a2", 9), ("a3", 5)].into_iter().zip(nodes).map(cell));
            next_cell(&Vec::from_iter(&cells), &build('n'))
                .map_or("stop", Option::unwrap_or_default)
                .to_owned()
        };
        assert_eq!(next(["oo", "oo!", "oo"]), "a3");
        assert_eq!(next(["on", "oo", "oo"]), "a");
        assert_eq!(next(["oo", "oo", "nn"]), "a2");
        assert_eq!(next(["oo", "oo", "nn!"]), "stop");
        assert_eq!(next(["nn", "nn", "nn!"]), "");
    }
}

//! What a reader needs to follow up a run: its date, the releases, the zone's events, and the volumes that were kept.

use std::collections::BTreeSet;
use std::time::Instant;

use ashlar_env::clock::{Clock, SystemClock};
use ashlar_proto::v1;
use serde::Serialize;

use super::escape;

/// The circumstances of a run.
#[derive(Clone, Debug, Default, Serialize)]
pub struct RunDetails {
    /// When the load began.
    pub began_unix_millis: u64,
    /// What the zone's processes ran before the faults.
    pub releases: BTreeSet<String>,
    /// The events that the zone's last leader knows, with the seconds since the load began.
    pub events: Vec<(f64, String)>,
    /// Volumes that may be damaged, and were not deleted.
    pub kept_volumes: Vec<String>,
}

impl RunDetails {
    pub(crate) fn since(began: Instant) -> Self {
        let ago = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
        Self { began_unix_millis: SystemClock.wall_millis().saturating_sub(ago), ..Self::default() }
    }

    pub(crate) fn add_zone(&mut self, status: &v1::GetStatusResponse, events: Vec<v1::Event>) {
        let builds = status
            .nodes
            .iter()
            .map(|node| &node.build)
            .chain(status.members.iter().map(|member| &member.build));
        self.releases = builds.flatten().map(ToString::to_string).collect();
        let since = |event: v1::Event| {
            Some((
                event.at_unix_millis.checked_sub(self.began_unix_millis)? as f64 / 1e3,
                event.text,
            ))
        };
        self.events = events.into_iter().filter_map(since).collect();
    }

    pub(super) fn summary(&self) -> String {
        let date =
            chrono::DateTime::from_timestamp((self.began_unix_millis / 1_000).cast_signed(), 0)
                .unwrap_or_default();
        let releases = self.releases.iter().cloned().reduce(|all, next| format!("{all}, {next}"));
        escape(&format!(
            "{date}, ashlar {}. Release of the zone: {}.",
            v1::Build::current(),
            releases.as_deref().unwrap_or("not reported")
        ))
    }

    pub(super) fn events_table(&self) -> String {
        let rows = self
            .events
            .iter()
            .map(|(seconds, text)| format!("<tr><td>{seconds:.1} s<td>{}</tr>\n", escape(text)));
        format!(
            "<h2>Events</h2>\n<table><tr><th>At<th>Event</tr>\n{}</table>\n",
            rows.collect::<String>()
        )
    }
}

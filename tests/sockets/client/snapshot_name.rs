//! What the name of a snapshot means, with sources that answer as a test tells them.

use ashlar_client::ErrorReason;
use ashlar_client::snapshot_name::SnapshotUse::{
    BackupOnly, Delete, LocalOnly, Purge, Read, Revert,
};
use ashlar_client::snapshot_name::{
    LookupFault, SnapshotLabel, SnapshotName, SnapshotSources, SnapshotUse, resolve,
};
use ashlar_proto::v1;
use futures::FutureExt;

/// What a source has of the volume `db`.
#[derive(Clone, Copy, Debug)]
enum ScriptedSource {
    /// The snapshot `one`, of this time.
    Has(u64),
    Empty,
    Down,
}
use ScriptedSource::{Down, Empty, Has};

struct ScriptedSources {
    local: ScriptedSource,
    backup: ScriptedSource,
}

fn answer(source: ScriptedSource, local: bool) -> Result<v1::Snapshot, ErrorReason> {
    match source {
        Has(taken_unix_millis) => Ok(v1::Snapshot {
            id: if local { "local" } else { "backup" }.to_owned(),
            name: "one".to_owned(),
            volume_id: "db".to_owned(),
            grade: v1::SnapshotGrade::Consistent.into(),
            taken_unix_millis,
            local,
            ..Default::default()
        }),
        Empty => Err(ErrorReason::SnapshotNotFound),
        Down => Err(ErrorReason::NoQuorum),
    }
}

impl SnapshotSources for ScriptedSources {
    type Error = ErrorReason;

    async fn backup(&self, _: &SnapshotName<'_>) -> Result<v1::Snapshot, ErrorReason> {
        answer(self.backup, false)
    }

    async fn local(&self, _: &str, _: bool) -> Result<Vec<v1::Snapshot>, ErrorReason> {
        answer(self.local, true).map(|snapshot| vec![snapshot])
    }

    fn fault(&self, error: &ErrorReason) -> LookupFault {
        match error {
            ErrorReason::SnapshotNotFound => LookupFault::Absent,
            _ => LookupFault::Unanswered(*error, "it is down".to_owned()),
        }
    }

    fn refusal(&self, reason: ErrorReason, _: String) -> ErrorReason {
        reason
    }
}

/// The kind that was chosen, with `!` after a warning; or the reason of the refusal.
fn outcome(
    name: &str,
    purpose: SnapshotUse,
    local: ScriptedSource,
    backup: ScriptedSource,
) -> String {
    let (sources, name) = (ScriptedSources { local, backup }, SnapshotName::parse(name).unwrap());
    match resolve(&sources, &name, purpose).now_or_never().unwrap() {
        Ok(found) => found.id + if found.warnings.is_empty() { "" } else { "!" },
        Err(reason) => reason.text().to_owned(),
    }
}

#[test]
fn a_name_passes_over_nothing_silently_and_destroys_nothing_on_a_guess() {
    for (name, purpose, local, backup, wanted) in [
        ("db@latest", Revert, Has(2), Has(1), "local"),
        ("db@latest", Revert, Has(1), Has(2), "backup"),
        ("db@1970-01-01T00:00", Read, Has(1_000), Has(1), "backup"),
        ("db@1970-01-01T00:00", Read, Has(999), Has(1), "local"),
        ("db@latest", BackupOnly, Has(2), Has(1), "backup!"),
        ("db@latest", LocalOnly, Has(1), Has(2), "SNAPSHOT_NOT_FOUND"),
        ("db@latest", Delete, Has(2), Has(1), "INCORRECT_STATE"),
        ("db@one", Read, Has(2), Has(1), "backup!"),
        ("db@one", Revert, Has(2), Has(1), "INCORRECT_STATE"),
        ("db@one", Delete, Has(2), Has(1), "INCORRECT_STATE"),
        ("db@one", LocalOnly, Has(2), Down, "local"),
        ("db@latest", Read, Down, Has(1), "backup!"),
        ("db@one", Delete, Down, Has(1), "backup!"),
        ("db@one", Purge, Down, Has(1), "NO_QUORUM"),
        ("db@latest", Revert, Down, Has(1), "NO_QUORUM"),
        ("db@one", Revert, Has(1), Down, "local!"),
        ("db@one", Delete, Has(1), Down, "NO_QUORUM"),
        ("db@latest", Read, Has(1), Down, "NO_QUORUM"),
    ] {
        let found = outcome(name, purpose, local, backup);
        assert_eq!(found, wanted, "{name} for {purpose:?}: local {local:?}, backup {backup:?}");
    }
}

#[test]
fn a_look_up_that_fails_is_never_taken_for_absence() {
    for purpose in [Read, LocalOnly, Revert, Delete, Purge] {
        for name in ["db@one", "db@latest", "db@local-1"] {
            assert_eq!(outcome(name, purpose, Empty, Empty), "SNAPSHOT_NOT_FOUND");
            assert_eq!(outcome(name, purpose, Down, Empty), "NO_QUORUM", "{name} {purpose:?}");
            assert_eq!(outcome(name, purpose, Empty, Down), "NO_QUORUM", "{name} {purpose:?}");
        }
    }
}

#[test]
fn a_time_is_utc_unless_it_has_an_offset_and_never_in_the_future() {
    let until = |label: &str| match SnapshotName::parse(&format!("db@{label}")).ok()?.label {
        SnapshotLabel::Until(millis) => Some(millis),
        SnapshotLabel::Exact(_) | SnapshotLabel::Latest => None,
    };
    for same in [
        "1970-01-01T00:02",
        "1970-01-01T00:02:00Z",
        "1970-01-01T01:02+01:00",
        "1970-01-01T01:02+01",
        "1970-01-01T00:00:00-0002",
        "1970-01-01 00:02:00 UTC",
    ] {
        assert_eq!(until(same), Some(120_999), "{same}");
    }
    assert_eq!(until("1970-01-01T00:02:00.25"), Some(120_250));
    for wrong in [
        "2027-02-29T00:00",
        "1969-01-01T00:00",
        "14:32",
        ":",
        "2027-01-01T1:2.é",
        "2027-01-01T24:00",
    ] {
        assert_eq!(until(wrong), None, "{wrong}");
    }
    // Every time that a list can show is read back, across leap years and the year 2100.
    for seconds in (0..4_300_000_000).step_by(86_399 * 3) {
        let shown = ashlar_controlplane::health::words::date(seconds * 1_000);
        assert_eq!(until(&shown), Some(seconds * 1_000 + 999), "{shown}");
    }
    let name = SnapshotName::parse("db@1970-01-01T00:02").unwrap();
    assert!(name.check_not_future(120_000).is_ok() && name.check_not_future(119_999).is_err());
}

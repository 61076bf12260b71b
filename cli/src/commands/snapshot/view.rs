//! Snapshots as commands print them.

use ashlar_cli_base::connect::unix_millis;
use ashlar_cli_base::render::{Show, columns, date};
use ashlar_cli_base::size;
use ashlar_proto::v1::{self, DoubtKind, SnapshotGrade};
use serde::Serialize;

#[derive(Debug, Serialize)]
pub(crate) struct SnapshotView {
    id: String,
    name: String,
    volume_id: String,
    volume_name: String,
    /// The name that a backup's volume has got since.
    #[serde(skip_serializing_if = "String::is_empty")]
    volume_renamed_to: String,
    pub(super) taken_unix_millis: u64,
    size_bytes: u64,
    changed_bytes: u64,
    uploaded_bytes: u64,
    grade: &'static str,
    group: Vec<String>,
    schedule: String,
    pause_micros: u64,
    /// When it leaves the recycle bin.
    #[serde(skip_serializing_if = "Option::is_none")]
    purge_unix_millis: Option<u64>,
    used_by: Vec<String>,
    /// It lies on the disks of its volume.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    local: bool,
    /// Deleting only this local snapshot frees at least so much of each replica. Absent if that is not known.
    #[serde(skip_serializing_if = "Option::is_none")]
    frees_bytes: Option<u64>,
    /// Another installation has taken it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) foreign: bool,
    /// What is known to be wrong with it.
    #[serde(skip_serializing_if = "String::is_empty")]
    damage: String,
    /// The fingerprint of the master key that it needs, if that is known.
    #[serde(skip_serializing_if = "String::is_empty")]
    master_key: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    doubts: Vec<DoubtView>,
}

#[derive(Debug, Serialize)]
struct DoubtView {
    offset: u64,
    length: u64,
    kind: &'static str,
    /// A missing range has gone back to this time.
    #[serde(skip_serializing_if = "Option::is_none")]
    as_of_unix_millis: Option<u64>,
}

impl From<v1::Snapshot> for SnapshotView {
    fn from(snapshot: v1::Snapshot) -> Self {
        let doubt = |doubt: &v1::DoubtfulRange| DoubtView {
            offset: doubt.offset,
            length: doubt.length,
            kind: match doubt.kind() {
                DoubtKind::Uncommitted => "uncommitted",
                DoubtKind::Unproven | DoubtKind::Unspecified => "unproven",
                DoubtKind::Stale => "stale",
                DoubtKind::Missing => "missing",
            },
            as_of_unix_millis: Some(doubt.as_of_unix_millis).filter(|time| *time > 0),
        };
        Self {
            grade: match snapshot.grade() {
                SnapshotGrade::Consistent => "consistent",
                SnapshotGrade::Unproven => "unproven",
                SnapshotGrade::Partial => "partial",
                SnapshotGrade::Unspecified => "unknown",
            },
            doubts: snapshot.doubts.iter().map(doubt).collect(),
            id: snapshot.id,
            name: snapshot.name,
            volume_id: snapshot.volume_id,
            volume_name: snapshot.volume_name,
            volume_renamed_to: snapshot.volume_renamed_to,
            taken_unix_millis: snapshot.taken_unix_millis,
            size_bytes: snapshot.size_bytes,
            changed_bytes: snapshot.changed_bytes,
            uploaded_bytes: snapshot.uploaded_bytes,
            group: snapshot.group,
            schedule: snapshot.schedule,
            pause_micros: snapshot.pause_micros,
            purge_unix_millis: Some(snapshot.purge_unix_millis).filter(|time| *time > 0),
            used_by: snapshot.used_by,
            foreign: snapshot.foreign,
            local: snapshot.local,
            frees_bytes: snapshot.frees_bytes,
            damage: snapshot.damage,
            master_key: snapshot.master_key,
        }
    }
}

impl SnapshotView {
    /// What users type for it.
    pub(crate) fn reference(&self) -> String {
        let tag = self.id.rsplit(if self.local { '@' } else { '-' }).next().unwrap_or_default();
        let volume = match self.volume_renamed_to.as_str() {
            "" => &self.volume_name,
            present => present,
        };
        match (volume, self.name.as_str()) {
            ("", _) => self.id.clone(),
            (volume, "") => format!("{volume}@{tag}"),
            (volume, name) => format!("{volume}@{name}"),
        }
    }

    fn state(&self) -> String {
        let state = match self.purge_unix_millis {
            None if !self.damage.is_empty() => "damaged".to_owned(),
            None if self.local => "local, no backup".to_owned(),
            Some(_) if self.local && !self.used_by.is_empty() => {
                "deleted; its linked clones keep its data".to_owned()
            }
            None => self.grade.to_owned(),
            Some(purge) if purge > unix_millis() => {
                format!("in the recycle bin until {}", date(purge))
            }
            Some(_) if self.used_by.is_empty() => "purged".to_owned(),
            Some(_) => "purged once no restore needs it".to_owned(),
        };
        if self.foreign { format!("{state}, of another installation") } else { state }
    }

    /// The ranges that are in real doubt; empty if there are none.
    pub(super) fn doubtful_ranges(&self) -> String {
        let row = |doubt: &DoubtView| {
            let content = match (doubt.kind, doubt.as_of_unix_millis) {
                ("missing", Some(time)) => format!("went back to {}", date(time)),
                ("missing", None) => "zeros".to_owned(),
                _ if doubt.length == 0 => "the volume may have grown beyond this".to_owned(),
                _ => "may lack acknowledged writes".to_owned(),
            };
            [doubt.offset.to_string(), size::show(doubt.length), doubt.kind.to_owned(), content]
        };
        let rows: Vec<_> =
            self.doubts.iter().filter(|doubt| doubt.kind != "uncommitted").map(row).collect();
        match rows.is_empty() {
            true => String::new(),
            false => format!(
                "\n\nranges of {} in doubt:\n{}",
                self.reference(),
                columns(["OFFSET", "LENGTH", "DOUBT", "CONTENT"], rows)
            ),
        }
    }
}

impl Show for SnapshotView {
    fn table(&self) -> String {
        let fields = [
            ("id", self.id.clone()),
            ("name", self.name.clone()),
            ("volume", format!("{} {}", self.volume_id, self.volume_name)),
            ("renamed to", self.volume_renamed_to.clone()),
            ("taken", date(self.taken_unix_millis)),
            ("state", self.state()),
            ("size", size::show(self.size_bytes)),
            (
                "frees",
                self.frees_bytes
                    .map(|bytes| format!("at least {} of each replica", size::show(bytes)))
                    .unwrap_or_default(),
            ),
            ("changed", size::show(self.changed_bytes)),
            ("uploaded", size::show(self.uploaded_bytes)),
            ("pause", format!("{:.1} ms", self.pause_micros as f64 / 1e3)),
            ("needs key", self.master_key.clone()),
            ("damage", self.damage.clone()),
            ("schedule", self.schedule.clone()),
            ("group", self.group.join(" ")),
            ("used by", self.used_by.join(" ")),
        ];
        let lines = fields
            .iter()
            .filter(|(_, value)| !value.is_empty())
            .filter(|(name, _)| !(self.local && ["changed", "uploaded", "pause"].contains(name)))
            .map(|(name, value)| format!("{name:<10}{}", value.trim_end()));
        lines.collect::<Vec<_>>().join("\n") + &self.doubtful_ranges()
    }
}

#[derive(Debug, Serialize)]
pub(crate) struct SnapshotList {
    /// The operation that still uploads them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) operation: Option<String>,
    pub(super) snapshots: Vec<SnapshotView>,
}

impl FromIterator<v1::Snapshot> for SnapshotList {
    fn from_iter<I: IntoIterator<Item = v1::Snapshot>>(snapshots: I) -> Self {
        Self { operation: None, snapshots: snapshots.into_iter().map(Into::into).collect() }
    }
}

impl Show for SnapshotList {
    fn table(&self) -> String {
        if let Some(operation) = &self.operation {
            return format!(
                "the moment is fixed, and the upload continues: ashlar operation show {operation}"
            );
        }
        let row = |one: &SnapshotView| {
            let [size, changed] = [one.size_bytes, one.changed_bytes].map(size::show);
            [
                one.reference(),
                date(one.taken_unix_millis),
                size,
                if one.local { "-".to_owned() } else { changed },
                one.frees_bytes.map_or("-".to_owned(), size::show),
                one.state(),
                one.id.clone(),
            ]
        };
        let table = columns(
            ["SNAPSHOT", "TAKEN", "SIZE", "CHANGED", "FREES", "STATE", "ID"],
            self.snapshots.iter().map(row),
        );
        self.snapshots.iter().fold(table, |text, one| text + &one.doubtful_ranges())
    }
}

#[derive(Debug, Serialize)]
pub(super) struct DiffView {
    pub(super) ranges: Vec<ChangeView>,
}

#[derive(Debug, Serialize)]
pub(super) struct ChangeView {
    pub(super) offset: u64,
    pub(super) length: u64,
    pub(super) hole: bool,
}

impl Show for DiffView {
    fn table(&self) -> String {
        let row = |one: &ChangeView| {
            [
                one.offset.to_string(),
                one.length.to_string(),
                if one.hole { "zeros" } else { "data" }.to_owned(),
            ]
        };
        columns(["OFFSET", "LENGTH", "NOW"], self.ranges.iter().map(row))
    }
}

#[derive(Debug, Serialize)]
pub(super) struct VerifiedView(pub(super) SnapshotList);

impl Show for VerifiedView {
    fn table(&self) -> String {
        self.0
            .snapshots
            .iter()
            .map(|one| format!("verified {}: every block matches its checksum", one.id))
            .collect()
    }
}

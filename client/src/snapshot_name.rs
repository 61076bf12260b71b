//! Decides which snapshot a name means, among local snapshots and backups (those in the repository).
//!
//! Commands, the admin library, the snapshot worker and the plugins all call [`resolve`], and differ only in how they
//! make the two look-ups ([`SnapshotSources`]). The rules:
//!
//! - A look-up that fails never counts as "there is none".
//! - `latest` and times mean the newest snapshot of both kinds. A call that can use only one kind says so if the other
//!   kind has a newer one.
//! - A backup stays usable while its zone is down, with a warning, unless a wrong guess would destroy data.
//! - Snapshots follow a renamed volume. Its former name still reads the backups of that time, with a warning, because
//!   the repository knows no other name for them. It deletes none of them.
//!
//! The worker decides which of several volumes of one name a backup belongs to (`snapshot/src/names.rs`).

mod time;

use ashlar_proto::reason::ErrorReason;
use ashlar_proto::v1;
use ashlar_types::layers::LOCAL_LABEL;
use ashlar_types::project::project_of;

/// What follows the `@` of a snapshot's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotLabel<'a> {
    /// The name that the snapshot was given, or the end of its id.
    Exact(&'a str),
    /// The newest good snapshot.
    Latest,
    /// The newest good snapshot up to this time, in milliseconds since 1970.
    Until(u64),
}

/// A snapshot's name as a user gives it: the id of a backup, or `VOLUME@LABEL`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotName<'a> {
    /// All of the name.
    pub text: &'a str,
    /// The volume's id, name or `ZONE/NAME`; `None` in the id of a backup.
    pub volume: Option<&'a str>,
    /// The label. In the id of a backup it is the whole id.
    pub label: SnapshotLabel<'a>,
}

impl<'a> SnapshotName<'a> {
    /// Reads a name.
    ///
    /// # Errors
    /// A sentence that says why the text names no snapshot.
    pub fn parse(text: &'a str) -> Result<Self, String> {
        let (volume, label) = match text.split_once('@') {
            None if text.starts_with("snap-") => (None, SnapshotLabel::Exact(text)),
            Some((volume, label)) if !volume.is_empty() && !label.is_empty() => {
                let label = match label {
                    "latest" => SnapshotLabel::Latest,
                    // No snapshot has a colon in its name.
                    _ if label.contains(':') => SnapshotLabel::Until(time::parse(label)?),
                    _ => SnapshotLabel::Exact(label),
                };
                (Some(volume), label)
            }
            _ => {
                return Err(format!(
                    "{text:?} is no snapshot: give its id, VOLUME@NAME, VOLUME@TIME or VOLUME@latest"
                ));
            }
        };
        Ok(Self { text, volume, label })
    }

    /// Whether the name is `latest` or a time, whose meaning changes as snapshots come and go.
    #[must_use]
    pub fn is_relative(&self) -> bool {
        !matches!(self.label, SnapshotLabel::Exact(_))
    }

    /// Refuses a time after `now`. It is probably a local time, for which the newest snapshot would be the wrong one.
    ///
    /// # Errors
    /// A sentence that says so.
    pub fn check_not_future(&self, now_unix_millis: u64) -> Result<(), String> {
        match self.label {
            SnapshotLabel::Until(until) if until / 1_000 > now_unix_millis / 1_000 => Err(format!(
                "{} is in the future; a time is UTC unless it ends in an offset such as +01:00",
                self.text
            )),
            _ => Ok(()),
        }
    }

    /// Whether the label fits a snapshot of either kind. Of several that fit, the name means the newest.
    #[must_use]
    pub fn fits(&self, snapshot: &v1::Snapshot) -> bool {
        let is_good = snapshot.purge_unix_millis == 0
            && snapshot.grade() == v1::SnapshotGrade::Consistent
            && snapshot.damage.is_empty()
            // Otherwise a repeated revert to `latest` would undo the one before.
            && !is_undo(snapshot);
        match self.label {
            SnapshotLabel::Latest => is_good,
            SnapshotLabel::Until(until) => is_good && snapshot.taken_unix_millis <= until,
            SnapshotLabel::Exact(label) => {
                [snapshot.id.as_str(), &snapshot.name, end_of_id(snapshot)].contains(&label)
            }
        }
    }

    /// The snapshot that the label means among the local snapshots of one volume.
    #[must_use]
    pub fn among_local(&self, listed: Vec<v1::Snapshot>) -> Option<v1::Snapshot> {
        listed.into_iter().filter(|one| self.fits(one)).max_by_key(|one| one.taken_unix_millis)
    }
}

/// The label that every snapshot has, also one without a name.
#[must_use]
pub fn end_of_id(snapshot: &v1::Snapshot) -> &str {
    snapshot.id.rsplit(if snapshot.local { '@' } else { '-' }).next().unwrap_or_default()
}

/// What users type for a snapshot: `VOLUME@NAME` if it has those names.
#[must_use]
pub fn short_name(snapshot: &v1::Snapshot) -> String {
    match (present_volume_name(snapshot), snapshot.name.as_str()) {
        ("", _) => snapshot.id.clone(),
        (volume, "") => format!("{volume}@{}", end_of_id(snapshot)),
        (volume, name) => format!("{volume}@{name}"),
    }
}

/// The name of a snapshot's volume: the present one, as far as that is known.
#[must_use]
pub fn present_volume_name(snapshot: &v1::Snapshot) -> &str {
    match snapshot.volume_renamed_to.as_str() {
        "" => &snapshot.volume_name,
        present => present,
    }
}

/// Whether a backup goes by this name of its volume. A volume takes no backup along into another project.
#[must_use]
pub fn follows_to(backup: &v1::Snapshot, present_name: &str) -> bool {
    project_of(&backup.volume_name) == project_of(present_name)
}

/// Records in a backup the name that its volume has now, if the backup has followed it there.
pub fn note_rename(backup: &mut v1::Snapshot, present_name: &str) {
    if backup.volume_name != present_name && !backup.foreign && follows_to(backup, present_name) {
        present_name.clone_into(&mut backup.volume_renamed_to);
    }
}

/// Says so if `reference` has led to this backup by a name that its volume no longer has.
#[must_use]
pub fn by_former_name(reference: &str, backup: &v1::Snapshot) -> Option<String> {
    let (volume, _) = reference.split_once('@')?;
    let given = volume.split_once('/').map_or(volume, |(_zone, name)| name);
    let present = &backup.volume_renamed_to;
    (!present.is_empty() && given == backup.volume_name).then(|| {
        format!(
            "{reference} is a backup of the volume that is named {present} now; call it {}",
            short_name(backup)
        )
    })
}

/// Whether a revert has saved this snapshot. Only its name tells that of an undo from below feature level 5.
fn is_undo(snapshot: &v1::Snapshot) -> bool {
    snapshot.local
        && snapshot.name.strip_prefix("undo-").is_some_and(|number| number.parse::<u64>().is_ok())
}

/// What a caller will do with the snapshot. That decides which doubts are a warning, and which a refusal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SnapshotUse {
    /// Show, export, compare or restore a snapshot of either kind.
    Read,
    /// Work on the repository, as a verification or a copy does.
    BackupOnly,
    /// Read the volume's own disks, as a linked clone or an attachment does.
    LocalOnly,
    /// Overwrite a volume with the snapshot.
    Revert,
    /// Move a backup to the recycle bin, or delete a local snapshot for good.
    Delete,
    /// Delete a snapshot of either kind for good.
    Purge,
}

/// What the error of a look-up means.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LookupFault {
    /// The source has answered that there is no such snapshot or volume.
    Absent,
    /// The members have no repository in their configuration.
    WithoutRepository,
    /// The source has not answered the question, for this reason and cause.
    Unanswered(ErrorReason, String),
}

/// The two places where snapshots are.
pub trait SnapshotSources: Sync {
    /// The caller's type of error.
    type Error: Send;

    /// The backup that the name means.
    fn backup(
        &self,
        name: &SnapshotName<'_>,
    ) -> impl Future<Output = Result<v1::Snapshot, Self::Error>> + Send;

    /// The local snapshots of a volume. If `is_optional`, the caller can do without them, and waits only briefly.
    fn local(
        &self,
        volume: &str,
        is_optional: bool,
    ) -> impl Future<Output = Result<Vec<v1::Snapshot>, Self::Error>> + Send;

    /// Tells absence from failure.
    fn fault(&self, error: &Self::Error) -> LookupFault;

    /// Makes an error.
    fn refusal(&self, reason: ErrorReason, why: String) -> Self::Error;
}

/// The outcome of one look-up.
enum SnapshotLookup<E> {
    Found(Box<v1::Snapshot>),
    /// With the error to report if the other kind has no such snapshot either.
    Absent(Option<E>),
    Failed(E, ErrorReason, String),
}

async fn look_local<S: SnapshotSources>(
    sources: &S,
    name: &SnapshotName<'_>,
    volume: &str,
    is_optional: bool,
) -> SnapshotLookup<S::Error> {
    match sources.local(volume, is_optional).await.map(|listed| name.among_local(listed)) {
        Ok(Some(found)) => SnapshotLookup::Found(Box::new(found)),
        Ok(None) => SnapshotLookup::Absent(None),
        Err(error) => match sources.fault(&error) {
            LookupFault::Unanswered(reason, cause) => SnapshotLookup::Failed(error, reason, cause),
            LookupFault::Absent | LookupFault::WithoutRepository => SnapshotLookup::Absent(None),
        },
    }
}

async fn look_backup<S: SnapshotSources>(
    sources: &S,
    name: &SnapshotName<'_>,
    purpose: SnapshotUse,
) -> SnapshotLookup<S::Error> {
    match sources.backup(name).await {
        // The source's own warnings are for callers that look at one kind only.
        Ok(found) => SnapshotLookup::Found(Box::new(v1::Snapshot { warnings: vec![], ..found })),
        Err(error) => match sources.fault(&error) {
            LookupFault::Unanswered(reason, cause) => SnapshotLookup::Failed(error, reason, cause),
            LookupFault::WithoutRepository
                if name.volume.is_some() && purpose != SnapshotUse::BackupOnly =>
            {
                SnapshotLookup::Absent(None)
            }
            LookupFault::Absent | LookupFault::WithoutRepository => {
                SnapshotLookup::Absent(Some(error))
            }
        },
    }
}

/// The snapshot that a name means. Its `warnings` say what was passed over, or could not be looked at.
///
/// # Errors
/// There is no such snapshot, a look-up that the purpose needs has failed, or the name could mean two snapshots.
pub async fn resolve<S: SnapshotSources>(
    sources: &S,
    name: &SnapshotName<'_>,
    purpose: SnapshotUse,
) -> Result<v1::Snapshot, S::Error> {
    let found = find(sources, name, purpose).await?;
    if let Some((reason, why)) = unsuitable(name, purpose, &found) {
        return Err(sources.refusal(reason, why));
    }
    match (by_former_name(name.text, &found), purpose) {
        (Some(why), SnapshotUse::Delete | SnapshotUse::Purge) => {
            Err(sources.refusal(ErrorReason::IncorrectState, why))
        }
        // A revert makes its own check of the volume, and refuses.
        (Some(_), SnapshotUse::Revert) | (None, _) => Ok(found),
        (Some(why), _) => Ok(warned(found, why)),
    }
}

async fn find<S: SnapshotSources>(
    sources: &S,
    name: &SnapshotName<'_>,
    purpose: SnapshotUse,
) -> Result<v1::Snapshot, S::Error> {
    use SnapshotLookup::{Absent, Failed, Found};
    use SnapshotUse::{BackupOnly, Delete, LocalOnly, Read, Revert};
    let (Some(volume), text) = (name.volume, name.text) else {
        return sources.backup(name).await;
    };
    // These need no repository, which may be down.
    if let SnapshotLabel::Exact(label) = name.label
        && (purpose == LocalOnly || label.starts_with(LOCAL_LABEL))
    {
        match look_local(sources, name, volume, false).await {
            Found(local) => return Ok(*local),
            Failed(error, ..) if purpose == LocalOnly => return Err(error),
            Failed(..) | Absent(_) => {}
        }
    }
    let backup = match look_backup(sources, name, purpose).await {
        Found(backup) if purpose == BackupOnly && !name.is_relative() => return Ok(*backup),
        Failed(error, ..) if purpose == BackupOnly => return Err(error),
        other => other,
    };
    let is_optional = matches!(backup, Found(_)) && matches!(purpose, Read | BackupOnly | Delete);
    match (look_local(sources, name, volume, is_optional).await, backup) {
        (Found(local), Found(backup)) => between(name, purpose, *local, *backup)
            .map_err(|why| sources.refusal(ErrorReason::IncorrectState, why)),
        (Found(local), Absent(_)) => Ok(*local),
        (Absent(_), Found(backup)) => Ok(beside_former_volume(sources, name, *backup).await),
        (Found(local), Failed(_, reason, cause)) => {
            let doubt = format!("the repository could not be searched for {text} ({cause})");
            // A revert to a local snapshot can be undone, and may be the way out while the repository is down.
            if !name.is_relative() && matches!(purpose, Read | Revert) {
                return Ok(warned(*local, doubt));
            }
            let why = format!("{doubt}; to use the local snapshot, give its id: {}", local.id);
            Err(sources.refusal(reason, why))
        }
        (Failed(_, reason, cause), Found(backup)) => {
            let doubt = format!("local snapshots could not be searched for {text} ({cause})");
            if is_optional {
                return Ok(warned(*backup, doubt));
            }
            let why = format!("{doubt}; to use the backup, give its id: {}", backup.id);
            Err(sources.refusal(reason, why))
        }
        (Failed(..), Absent(Some(error))) if purpose == BackupOnly => Err(error),
        (_, Failed(error, ..)) | (Failed(error, ..), _) | (_, Absent(Some(error))) => Err(error),
        (Absent(_), Absent(None)) => Err(sources.refusal(
            ErrorReason::SnapshotNotFound,
            format!(
                "no local snapshot {text}, and the members have no repository; see `ashlar snapshot list`"
            ),
        )),
    }
}

/// Chooses between a local snapshot and a backup that both fit the name.
fn between(
    name: &SnapshotName<'_>,
    purpose: SnapshotUse,
    local: v1::Snapshot,
    backup: v1::Snapshot,
) -> Result<v1::Snapshot, String> {
    let is_local_newer = local.taken_unix_millis > backup.taken_unix_millis;
    if purpose == SnapshotUse::BackupOnly {
        return Ok(if is_local_newer { passing_over(backup, &local) } else { backup });
    }
    // Only the volume that has the name now can have given the local snapshot.
    if backup.volume_id != local.volume_id {
        let is_passed_over = name.is_relative() && !is_local_newer;
        let warning = format!("the backup {} is newer, but of another volume", backup.id);
        return Ok(if is_passed_over { warned(local, warning) } else { local });
    }
    if name.is_relative() {
        return Ok(if is_local_newer { local } else { backup });
    }
    if backup.purge_unix_millis != 0 && purpose != SnapshotUse::Purge {
        return Ok(local);
    }
    let both = format!("a local snapshot and a backup have this name, {}", name.text);
    match purpose {
        // Earlier releases could read only the backup.
        SnapshotUse::Read => {
            Ok(warned(backup, format!("{both}; for the local snapshot, give its id: {}", local.id)))
        }
        _ => Err(format!("{both}; give an id: {} or {}", local.id, backup.id)),
    }
}

/// Warns if the backup's volume has a newer local snapshot, although the name no longer leads to that volume.
async fn beside_former_volume<S: SnapshotSources>(
    sources: &S,
    name: &SnapshotName<'_>,
    backup: v1::Snapshot,
) -> v1::Snapshot {
    if !name.is_relative() || backup.foreign || name.volume == Some(&backup.volume_id) {
        return backup;
    }
    match look_local(sources, name, &backup.volume_id, true).await {
        SnapshotLookup::Found(local) if local.taken_unix_millis > backup.taken_unix_millis => {
            passing_over(backup, &local)
        }
        SnapshotLookup::Failed(_, _, cause) => {
            let volume = backup.volume_id.clone();
            warned(backup, format!("local snapshots of {volume} could not be searched ({cause})"))
        }
        SnapshotLookup::Found(_) | SnapshotLookup::Absent(_) => backup,
    }
}

fn passing_over(backup: v1::Snapshot, local: &v1::Snapshot) -> v1::Snapshot {
    let warning = format!("the local snapshot {} is newer than the backup {}", local.id, backup.id);
    warned(backup, warning)
}

fn warned(mut snapshot: v1::Snapshot, warning: String) -> v1::Snapshot {
    snapshot.warnings.push(warning);
    snapshot
}

/// Why the caller cannot use the snapshot that the name means.
fn unsuitable(
    name: &SnapshotName<'_>,
    purpose: SnapshotUse,
    found: &v1::Snapshot,
) -> Option<(ErrorReason, String)> {
    let (text, id) = (name.text, &found.id);
    Some(match (purpose, found.local) {
        (SnapshotUse::BackupOnly, true) if name.is_relative() => (
            ErrorReason::SnapshotNotFound,
            format!("no backup {text}; {id} is a local snapshot, and in no repository"),
        ),
        (SnapshotUse::BackupOnly, true) => (
            ErrorReason::IncorrectState,
            format!(
                "{text} is a local snapshot, and in no repository; to back it up, run `ashlar snapshot restore {text} \
                 NEW_VOLUME` and `ashlar snapshot create NEW_VOLUME`"
            ),
        ),
        (SnapshotUse::LocalOnly, false) => (
            ErrorReason::SnapshotNotFound,
            format!(
                "{text} means the backup {id}, which is no local snapshot; `ashlar snapshot restore {id} NEW_VOLUME` makes a volume of it"
            ),
        ),
        (SnapshotUse::Delete | SnapshotUse::Purge, true) if name.is_relative() => (
            ErrorReason::IncorrectState,
            format!(
                "{text} means a local snapshot, whose deletion is final; if you mean it, give its id: {id}"
            ),
        ),
        _ => return None,
    })
}

//! The secret `RELEASE-zone`, through which the storage pods find each other.
//!
//! | key | content |
//! |---|---|
//! | `host.NODE` | the note of the pod on that Kubernetes node, in JSON |
//! | `turn` | the host that is founding or joining the zone, and until when its turn lasts |
//! | `installation` | the id of the zone that the release serves |
//! | `token` | a join token, which the leader's pod keeps valid |
//! | `nodes` | the numbers of the zone's nodes that are not being drained. Only their hosts may get new certificates |

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use ashlar_admin::connect::{jitter, unix_millis};
use ashlar_admin::{Failure, FailureKind};
use ashlar_host_core::formation::{HostNote, HostNotes, own_note};
use ashlar_install::pod::PodFiles;
use serde::{Deserialize, Serialize};

use crate::api::{KubernetesApi, Secret};

const NOTE_PREFIX: &str = "host.";
const TURN: &str = "turn";
const INSTALLATION: &str = "installation";
const TOKEN: &str = "token";
const NODES: &str = "nodes";
/// A turn that its host does not end is over after this time. A join waits up to two minutes for each server.
const TURN_MILLIS: u64 = 300_000;
/// How often a write is repeated after another pod has written first.
const ATTEMPTS_MAX: u32 = 8;

/// A note as it is stored. Later releases may add fields.
#[derive(Debug, Serialize, Deserialize)]
struct StoredNote {
    address: IpAddr,
    address_turn: u64,
    has_had_zone: bool,
    member: Option<u64>,
    /// The id of the zone that the host has joined; empty until then.
    installation: String,
}

#[derive(Debug)]
pub(super) struct Registry {
    name: String,
    secret: Secret,
}

impl Registry {
    /// Reads the registry, and writes the note of `host` if that has changed.
    pub(super) fn with_note(
        api: &KubernetesApi,
        release: &str,
        host: &str,
        (address, files, installation): (IpAddr, &PodFiles, &str),
    ) -> Result<Self, Failure> {
        let name = format!("{release}-zone");
        let mut registry = Self { secret: api.secret(&name)?, name };
        registry.change(api, |registry| {
            let HostNote { address, address_turn, has_had_zone, member } =
                own_note(&registry.notes(), host, address, (files.has_zone(), files.member));
            let installation = installation.to_owned();
            let note = StoredNote { address, address_turn, has_had_zone, member, installation };
            vec![(format!("{NOTE_PREFIX}{host}"), serde_json::to_string(&note).ok())]
        })?;
        Ok(registry)
    }

    /// Applies changes that are derived anew from the registry whenever another pod has written first.
    fn change(
        &mut self,
        api: &KubernetesApi,
        changes: impl Fn(&Self) -> Vec<(String, Option<String>)>,
    ) -> Result<(), Failure> {
        for _ in 1..ATTEMPTS_MAX {
            let changes = changes(self);
            match api.update(&mut self.secret, changes) {
                Err(failure) if failure.kind() == FailureKind::Conflict => {
                    std::thread::sleep(Duration::from_millis(jitter() % 200));
                    self.secret = api.secret(&self.name)?;
                }
                outcome => return outcome,
            }
        }
        let changes = changes(self);
        api.update(&mut self.secret, changes)
    }

    /// A note that cannot be read counts as none, so its host counts as silent.
    fn stored_notes(&self) -> impl Iterator<Item = (&str, StoredNote)> {
        self.secret.data.iter().filter_map(|(key, text)| {
            Some((key.strip_prefix(NOTE_PREFIX)?, serde_json::from_str(text).ok()?))
        })
    }

    fn notes_where(&self, is_wanted: impl Fn(&StoredNote) -> bool) -> HostNotes {
        let wanted = self.stored_notes().filter(|(_, note)| is_wanted(note));
        let plain = |(host, note): (&str, StoredNote)| {
            let StoredNote { address, address_turn, has_had_zone, member, .. } = note;
            (host.to_owned(), HostNote { address, address_turn, has_had_zone, member })
        };
        wanted.map(plain).collect()
    }

    pub(super) fn notes(&self) -> HostNotes {
        self.notes_where(|_| true)
    }

    /// The notes of the hosts that have joined this zone, or are still joining.
    pub(super) fn notes_of(&self, installation: &str) -> HostNotes {
        self.notes_where(|note| note.installation == installation || note.installation.is_empty())
    }

    pub(super) fn token(&self) -> Option<&str> {
        self.secret.data.get(TOKEN).map(String::as_str)
    }

    /// Fails if the release serves another zone than that of this host's folder.
    pub(super) fn check_installation(&self, own: &str) -> Result<(), Failure> {
        match self.secret.data.get(INSTALLATION).filter(|served| *served != own) {
            None => Ok(()),
            Some(served) => Err(Failure::new(FailureKind::Conflict, "use this host's folder")
                .because(format!("it belongs to the zone {own}, but the release serves the zone {served}"))
                .try_next(format!(
                    "if the folder's data is not needed, empty the folder and delete the pod. Otherwise leave the label \
                     only on the nodes of the right zone, and remove the key {INSTALLATION} from the secret {}",
                    self.name
                ))),
        }
    }

    /// Takes the turn to found or join the zone, unless the registry has changed since it was read. Hosts that joined at
    /// once could choose the same node number, or add a fourth member.
    pub(super) fn take_turn(&mut self, api: &KubernetesApi, host: &str) -> Result<(), Failure> {
        let waits = |other: &str| {
            Failure::new(FailureKind::Unavailable, "join the zone yet")
                .because(format!("hosts join one at a time, and it is the turn of {other}"))
        };
        if let Some(other) = self.turn_holder().filter(|holder| *holder != host) {
            return Err(waits(other));
        }
        let turn = format!("{host} {}", unix_millis() + TURN_MILLIS);
        match api.update(&mut self.secret, [(TURN.to_owned(), Some(turn))]) {
            Err(failure) if failure.kind() == FailureKind::Conflict => Err(waits("another host")),
            taken => taken,
        }
    }

    fn turn_holder(&self) -> Option<&str> {
        let (host, until) = self.secret.data.get(TURN)?.split_once(' ')?;
        // A host whose clock is far ahead must not keep its turn for that long.
        let is_running = |until: u64| until.abs_diff(unix_millis() + TURN_MILLIS) < TURN_MILLIS;
        until.parse().is_ok_and(is_running).then_some(host)
    }

    pub(super) fn end_turn(&mut self, api: &KubernetesApi, host: &str) -> Result<(), Failure> {
        self.change(api, |registry| {
            Vec::from_iter((registry.turn_holder() == Some(host)).then(|| (TURN.to_owned(), None)))
        })
    }

    /// Makes this zone the one that the release serves, and drops the notes of hosts that are no longer labelled. Fails
    /// if labelled hosts have different zones, because only an operator can choose between them.
    pub(super) fn claim(
        &mut self,
        api: &KubernetesApi,
        installation: &str,
        (own, labelled): (&str, &BTreeSet<String>),
    ) -> Result<(), Failure> {
        self.check_installation(installation)?;
        let (kept, gone): (Vec<_>, Vec<_>) =
            self.stored_notes().partition(|(host, _)| *host == own || labelled.contains(*host));
        let is_foreign =
            |note: &StoredNote| !["", installation].contains(&note.installation.as_str());
        let rival = kept.iter().find(|(_, note)| is_foreign(note));
        if let Some((rival, _)) = rival.filter(|_| !self.secret.data.contains_key(INSTALLATION)) {
            return Err(Failure::new(
                FailureKind::Conflict,
                "choose the zone that the release serves",
            )
            .because(format!("the folders of {own} and {rival} belong to different zones"))
            .try_next("leave the label only on the nodes of the right zone"));
        }
        let mut changes =
            Vec::from_iter(gone.iter().map(|(host, _)| (format!("{NOTE_PREFIX}{host}"), None)));
        changes.push((INSTALLATION.to_owned(), Some(installation.to_owned())));
        api.update(&mut self.secret, changes)
    }

    /// Whether the leader has last listed this node as one that stays in the zone.
    pub(super) fn is_staying(&self, node: u32) -> bool {
        self.secret
            .data
            .get(NODES)
            .is_some_and(|list| list.split(' ').any(|listed| listed.parse() == Ok(node)))
    }

    /// Both change together, so that no retired host finds a new token beside an old list of nodes.
    pub(super) fn publish(
        &mut self,
        api: &KubernetesApi,
        token: String,
        staying: &[u32],
    ) -> Result<(), Failure> {
        let nodes = Vec::from_iter(staying.iter().map(u32::to_string)).join(" ");
        api.update(
            &mut self.secret,
            [(TOKEN.to_owned(), Some(token)), (NODES.to_owned(), Some(nodes))],
        )
    }
}

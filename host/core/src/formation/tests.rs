//! Simulates pods that crash, lose their folders and lose the registry, and members whose hosts exchange addresses.

use alloc::string::ToString;
use alloc::{format, vec};

use super::*;

const PORT: u16 = 7100;
const HOSTS: usize = 5;
const HOSTS_MIN: usize = 3;

/// A xorshift generator, so that each seed repeats.
struct Dice(u64);

impl Dice {
    fn below(&mut self, bound: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        usize::try_from(self.0 >> 33).unwrap() % bound
    }
}

fn name(host: usize) -> String {
    format!("n{host}")
}

fn address(number: usize) -> IpAddr {
    IpAddr::from([10, 0, 0, u8::try_from(number).unwrap()])
}

#[derive(Default)]
struct Cluster {
    has_zone: [bool; HOSTS],
    labelled: BTreeSet<String>,
    notes: HostNotes,
    has_token: bool,
    /// The registry has had a note of a host with a zone since it was last lost.
    has_heard_of_zone: bool,
}

impl Cluster {
    /// One round of a pod. It may end after the note, as if the pod had crashed.
    fn run_pod(&mut self, host: usize, crashes: bool) {
        let own = name(host);
        if !self.labelled.contains(&own) {
            return;
        }
        let note = own_note(&self.notes, &own, address(host), (self.has_zone[host], None));
        self.notes.insert(own.clone(), note);
        self.has_heard_of_zone |= self.has_zone[host];
        if crashes || self.has_zone[host] {
            self.has_token |= !crashes;
            return;
        }
        match first_step(&own, &self.notes, self.has_token, (&self.labelled, HOSTS_MIN)) {
            FirstStep::Found => {
                let is_old = |other| self.has_zone[other] && self.labelled.contains(&name(other));
                assert!(!(0..HOSTS).any(is_old), "{own} founds a zone beside a labelled host's");
                assert!(!self.has_heard_of_zone, "{own} founds a zone that the registry knows");
                assert!(self.labelled.len() >= HOSTS_MIN, "{own} founds a zone too early");
                self.has_zone[host] = true;
                // The founder keeps its turn until its note is written.
                self.run_pod(host, true);
            }
            FirstStep::Join => self.has_zone[host] = true,
            _ => {}
        }
    }
}

#[test]
fn no_empty_host_founds_a_zone_while_a_labelled_host_or_the_registry_has_one() {
    let mut formed = 0;
    for seed in 1..=2_000_u64 {
        let (mut dice, mut cluster) =
            (Dice(seed.wrapping_mul(0x9E37_79B9_7F4A_7C15)), Cluster::default());
        for _ in 0..200 {
            let host = dice.below(HOSTS);
            match dice.below(40) {
                0 => cluster.has_zone[host] = false,
                1 => drop(cluster.labelled.remove(&name(host))),
                2 => {
                    let Cluster { has_zone, labelled, .. } = cluster;
                    cluster = Cluster { has_zone, labelled, ..Cluster::default() };
                }
                3..8 => drop(cluster.labelled.insert(name(host))),
                step => cluster.run_pod(host, step < 16),
            }
        }
        cluster.labelled = (0..HOSTS).map(name).collect();
        (0..HOSTS * 4).for_each(|turn| cluster.run_pod(turn % HOSTS, false));
        // Only a zone whose every folder is lost leaves its hosts waiting for an operator.
        let is_lost = cluster.has_heard_of_zone && cluster.has_zone == [false; HOSTS];
        assert!(is_lost || cluster.has_zone == [true; HOSTS], "seed {seed}");
        formed += usize::from(!is_lost);
    }
    assert!(formed > 1_900, "{formed}");
}

#[test]
fn a_new_host_does_not_join_from_the_last_address_of_a_host_that_is_off() {
    let mut notes = HostNotes::new();
    for (host, has_zone) in [("old", true), ("new", false)] {
        let note = own_note(&notes, host, address(1), (has_zone, None));
        notes.insert(host.to_string(), note);
    }
    let step = |labelled: &[&str]| {
        let labelled = labelled.iter().map(ToString::to_string).collect();
        first_step("new", &notes, true, (&labelled, HOSTS_MIN))
    };
    assert_eq!(step(&["old", "new"]), FirstStep::AwaitMove("old".to_string()));
    assert_eq!(step(&["new"]), FirstStep::Join);
}

#[test]
fn members_that_are_up_are_found_however_their_hosts_exchange_addresses() {
    for seed in 1..=2_000_u64 {
        let mut dice = Dice(seed.wrapping_mul(0x9E37_79B9_7F4A_7C15));
        let at = |number| SocketAddr::new(address(number), PORT);
        let mut in_zone = BTreeMap::from_iter((0..3).map(|host| (host as u64, at(host))));
        let (mut running, mut notes) = (vec![Some(0), Some(1), Some(2)], HostNotes::new());
        for _ in 0..30 {
            let (host, number) = (dice.below(3), dice.below(5));
            running[host] = (!running.contains(&Some(number))).then_some(number);
            let up =
                || running.iter().enumerate().filter_map(|(host, number)| Some((host, (*number)?)));
            for (host, number) in up() {
                let note =
                    own_note(&notes, &name(host), address(number), (true, Some(host as u64)));
                notes.insert(name(host), note);
            }
            in_zone.extend(member_moves(&in_zone, &notes, PORT));
            assert_eq!(BTreeSet::from_iter(in_zone.values()).len(), 3, "seed {seed}");
            assert!(
                up().all(|(host, number)| in_zone[&(host as u64)] == at(number)),
                "seed {seed}"
            );
            assert_eq!(member_moves(&in_zone, &notes, PORT), BTreeMap::new(), "seed {seed}");
        }
    }
}

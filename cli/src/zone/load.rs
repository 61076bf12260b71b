//! `ashlar zone load`: the queues of a zone's leader. Also words the load for `health` and `status`.

use ashlar_proto::v1;
use serde::Serialize;

use crate::render::{Show, columns};

/// Why calls are refused.
pub(crate) fn problems(load: &v1::ZoneLoad) -> Vec<String> {
    [overloads(load), throttles(load)].concat()
}

/// Why the zone refuses calls by itself.
pub(crate) fn overloads(load: &v1::ZoneLoad) -> Vec<String> {
    let shed = |class: &v1::ClassLoad| {
        format!("calls of class {} are shed, and {} makes most", class.class, class.busiest_caller)
    };
    let mut found: Vec<String> =
        load.classes.iter().filter(|class| class.shedding).map(shed).collect();
    if !load.slowed_caller.is_empty() {
        found.push(format!("{} makes too many changes and is slowed", load.slowed_caller));
    }
    if load.client_tokens >= load.client_tokens_max.max(1) {
        found.push(
            "the table of client tokens is full; `ashlar upgrade finalize` enlarges it".to_owned(),
        );
    }
    found
}

/// What an operator holds back.
pub(crate) fn throttles(load: &v1::ZoneLoad) -> Vec<String> {
    const NAMED_MAX: usize = 5;
    let words = |throttle: &v1::Throttle| match throttle.to_zone.as_str() {
        "" => format!("{} is throttled to {}/s", throttle.id, throttle.per_second),
        zone => format!("zone {zone} is isolated"),
    };
    // These are reported as the rebuild limit.
    let is_limit = |one: &&v1::Throttle| {
        matches!((&*one.class, one.node), ("search" | "copy", 0) | ("placement", _))
    };
    let mut found: Vec<String> =
        load.throttles.iter().filter(|one| !is_limit(one)).map(words).collect();
    if found.len() > NAMED_MAX {
        let more = found.split_off(NAMED_MAX).len();
        found.push(format!("and {more} more"));
    }
    found
}

#[derive(Debug, Serialize)]
pub(super) struct ZoneLoadView {
    zone: String,
    classes: Vec<ClassLoadView>,
    client_tokens: u64,
    client_tokens_max: u64,
    problems: Vec<String>,
}

#[derive(Debug, Serialize)]
struct ClassLoadView {
    class: String,
    limit: u32,
    waiting: u32,
    admitted: u64,
    shed: u64,
    busiest_caller: String,
}

impl ZoneLoadView {
    pub(super) fn new(zone: String, load: v1::ZoneLoad) -> Self {
        let problems = problems(&load);
        let class = |load| {
            let v1::ClassLoad { class, limit, waiting, admitted, shed, busiest_caller, .. } = load;
            ClassLoadView { class, limit, waiting, admitted, shed, busiest_caller }
        };
        let v1::ZoneLoad { classes, client_tokens, client_tokens_max, .. } = load;
        Self {
            zone,
            classes: classes.into_iter().map(class).collect(),
            client_tokens,
            client_tokens_max,
            problems,
        }
    }
}

impl Show for ZoneLoadView {
    fn table(&self) -> String {
        let row = |one: &ClassLoadView| {
            let [limit, waiting, admitted, shed] =
                [one.limit.into(), one.waiting.into(), one.admitted, one.shed]
                    .map(|count| count.to_string());
            [one.class.clone(), limit, waiting, admitted, shed, one.busiest_caller.clone()]
        };
        let table = columns(
            ["CLASS", "LIMIT", "WAITING", "ADMITTED", "SHED", "BUSIEST CALLER"],
            self.classes.iter().map(row),
        );
        let tokens = format!(
            "zone {} remembers {} of at most {} client tokens",
            self.zone, self.client_tokens, self.client_tokens_max
        );
        [&[table, tokens][..], &self.problems].concat().join("\n")
    }
}

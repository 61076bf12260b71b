//! Describes why a zone refuses calls. Shared by `status`, `health` and `zone load`.

use ashlar_proto::v1;

/// Why calls are refused.
pub fn problems(load: &v1::ZoneLoad) -> Vec<String> {
    [overloads(load), throttles(load)].concat()
}

/// Why the zone refuses calls by itself.
pub fn overloads(load: &v1::ZoneLoad) -> Vec<String> {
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
pub fn throttles(load: &v1::ZoneLoad) -> Vec<String> {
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

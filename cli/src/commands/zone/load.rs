//! `ashlar zone load`: the queues of a zone's leader.

use ashlar_cli_base::render::{Show, columns};
use ashlar_controlplane::health::load::problems;
use ashlar_proto::v1;
use serde::Serialize;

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

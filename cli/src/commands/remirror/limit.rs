//! `ashlar remirror limit`: throttles the rebuilding of missing replicas in a zone.

use ashlar_admin::Failure;
use ashlar_cli_base::connect::{ZoneClient, client_token};
use ashlar_cli_base::render::{Renderer, Show};
use ashlar_cli_base::{completion, size};
pub(crate) use ashlar_controlplane::health::limit::LimitView;
use ashlar_proto::v1;
use serde::Serialize;

/// Options of `ashlar remirror limit`.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("what").required(true).multiple(true))]
pub(crate) struct LimitArgs {
    /// Maximum placement searches per node per second. With 0, no missing replica is rebuilt on another node, even if
    /// writes are blocked.
    #[arg(long, group = "what", value_name = "N", value_parser = clap::value_parser!(u32).range(..=100))]
    searches: Option<u32>,
    /// Maximum copy rate per second across all nodes, for example 200MiB. Applies to chunks with at least two replicas.
    #[arg(long, group = "what", value_name = "SIZE", value_parser = rate)]
    copy_rate: Option<u64>,
    /// Comma-separated nodes to close to new replicas. `all` closes all current nodes, but not nodes added later.
    #[arg(long, group = "what", value_name = "NODE,...", value_delimiter = ',', value_parser = closed)]
    close: Vec<CloseArg>,
    /// Remove all limits.
    #[arg(long, group = "what", conflicts_with_all = ["searches", "copy_rate", "close"])]
    clear: bool,
    /// Zone, if the region has several.
    #[arg(long, add = completion::zones())]
    zone: Option<String>,
    /// Proceed even if a control-plane member is unreachable. If that member runs an older release, it exits on
    /// rejoining until it is upgraded.
    #[arg(long)]
    force: bool,
    /// Validate, but change nothing.
    #[arg(long)]
    dry_run: bool,
}

/// What `--close` names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CloseArg {
    All,
    Node(u32),
}

fn closed(text: &str) -> Result<CloseArg, String> {
    match text.trim() {
        "all" => Ok(CloseArg::All),
        name => {
            let number = name.strip_prefix("node-").unwrap_or(name).parse();
            number
                .map(CloseArg::Node)
                .map_err(|_| format!("`{name}` is not a node; use node-2, 2 or all"))
        }
    }
}

/// Requires at least 1 MiB. To the API, 0 means unlimited, the opposite of what the user intends.
fn rate(text: &str) -> Result<u64, String> {
    let bytes = size::parse(text.trim().trim_end_matches("/s"))?;
    if bytes < 1 << 20 {
        Err("at least 1MiB; `--clear` removes the limit".to_owned())
    } else {
        Ok(bytes)
    }
}

/// Runs the command.
///
/// # Errors
/// If the control plane rejects the call.
pub(super) fn run(
    control: &ZoneClient,
    arguments: LimitArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    let LimitArgs { searches, copy_rate, close, zone, force, dry_run, clear: _ } = arguments;
    let zone = zone.unwrap_or_default();
    let mut closed_nodes = Vec::new();
    for named in close {
        match named {
            CloseArg::Node(node) => closed_nodes.push(node),
            CloseArg::All => closed_nodes.extend(all_nodes(control, &zone)?),
        }
    }
    let limit = Some(v1::RemirrorLimit {
        searches_per_second: searches,
        copy_bytes_per_second: copy_rate.unwrap_or(0),
        closed_nodes,
    });
    let request =
        v1::LimitRemirrorsRequest { limit, force, client_token: client_token(), dry_run, zone };
    let answer = control.ask("limit replica rebuilds", &request)?;
    output.show(&LimitResultView { limit: answer.limit.as_ref().map(LimitView::from), dry_run })
}

fn all_nodes(control: &ZoneClient, zone: &str) -> Result<Vec<u32>, Failure> {
    let request = v1::ListNodesRequest { zone: zone.to_owned(), ..Default::default() };
    let answer = control.ask("list nodes", &request)?;
    Ok(answer.nodes.iter().map(|node| node.id).collect())
}

/// Printable view of the result.
#[derive(Debug, Serialize)]
struct LimitResultView {
    limit: Option<LimitView>,
    dry_run: bool,
}

impl Show for LimitResultView {
    fn table(&self) -> String {
        let none = || "no operator limit on rebuilds".to_owned();
        let text = self.limit.as_ref().map_or_else(none, LimitView::sentence);
        if self.dry_run { format!("dry run: {text}") } else { text }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_and_rates_are_read_as_people_write_them() {
        assert_eq!(
            ["node-2", " 3", "all"].map(closed),
            [CloseArg::Node(2), CloseArg::Node(3), CloseArg::All].map(Ok)
        );
        assert!(closed("node-x").unwrap_err().contains("is not a node"));
        assert_eq!([rate("200MiB/s"), rate("1MiB")], [Ok(200 << 20), Ok(1 << 20)]);
        assert!(rate("0").is_err() && rate("4KiB").is_err());
    }

    #[test]
    fn a_limit_says_all_that_it_holds_back() {
        let limit = v1::RemirrorLimit {
            searches_per_second: Some(0),
            copy_bytes_per_second: 8 << 20,
            closed_nodes: (1..=9).collect(),
        };
        let said = LimitView::from(&limit).words();
        assert!(
            said.ends_with(
                "paused; the zone copies at most 8 MiB/s; no new replicas go to 9 nodes"
            ),
            "{said}"
        );
    }
}

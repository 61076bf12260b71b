//! Enforces one-way imports between the top-level modules of a crate, or of one of its folders. It reads paths as text,
//! and skips comments and unit tests.

use super::{SourceFile, TidyReport};

/// Source folders and their modules. A module may import only those before it. `*` is one layer of all other modules
/// and the crate's root. In a folder within a crate, the modules may not import the folder's own file either.
const LAYERS: &[(&str, &str)] = &[
    (
        "cli/base/src/",
        "size duration output_file logging colours render settings global connect erasure secrets completion",
    ),
    ("cli/src/", "output commands *"),
    (
        "client/src/",
        "fd_passing peer namespace client_token locality snapshot_name origin connection device activity error \
         encryption control snapshot_reader restore_report replicas task volume restore linked revert client export \
         holder daemon_api mount daemon",
    ),
    (
        "client/src/daemon/",
        "timeouts config host state claim owner reader copy control_socket content served map_saver exports file_use \
         file ublk held attach encrypted takeover standby report drain end kill commands",
    ),
    ("tools/chaos/src/", "history region scenario verdict report load run series drill"),
    ("controlplane/core/src/", "testing state liveness place plan describe region admission"),
    (
        "controlplane/member/src/",
        "errors admission methods health time ids text options fatal raft reports zone view messages step reads \
         events incidents poison nodes planner calls cells layers rescue member",
    ),
    (
        "controlplane/src/",
        "errors methods health member sync clock admission config machine pipeline region services metrics console server",
    ),
];

/// These may import everything.
const ON_TOP: [&str; 3] = ["lib", "compat", "testing"];

pub(crate) fn check(files: &[SourceFile], report: &mut TidyReport) {
    for (folder, layers) in LAYERS {
        for SourceFile { path, text } in files {
            let Some(module) = path.strip_prefix(folder) else { continue };
            if let Some(problem) = problem(module, &relative_to(folder, text), layers) {
                report.problems.push(format!("{path}: {problem} (xtask/src/tidy/layers.rs)"));
            }
        }
    }
}

/// Rewrites the paths in a file as if its folder were a crate's root. Imports from outside the folder then look like
/// those of another crate: the layers of the crate judge them.
fn relative_to(folder: &str, text: &str) -> String {
    match folder.split_once("src/") {
        Some((_, inner)) if !inner.is_empty() => {
            let own = format!("outer::{}", inner.replace('/', "::"));
            text.replace("crate::", "outer::").replace(&own, "crate::")
        }
        _ => text.to_owned(),
    }
}

fn problem(path: &str, text: &str, layers: &str) -> Option<String> {
    let modules: Vec<&str> = path.strip_suffix(".rs")?.split('/').collect();
    if ON_TOP.contains(modules.first()?) || modules.contains(&"tests") {
        return None;
    }
    let rank = |path: &str| {
        let first = path.trim().split(|c: char| !c.is_alphanumeric() && c != '_').next();
        layers.split(' ').position(|layer| Some(layer) == first || layer == "*")
    };
    let Some(own) = rank(path) else { return Some("is in no layer".to_owned()) };
    let lines = text.lines().take_while(|line| !line.ends_with("mod tests {"));
    let code: String = lines.filter(|line| !line.trim_start().starts_with("//")).collect();
    let code = code.replace(&"super::".repeat(modules.len()), "crate::");
    let mut imports = code.split("crate::").skip(1).flat_map(|rest| {
        let statement = rest.split(';').next().unwrap_or(rest);
        match statement.strip_prefix('{') {
            Some(group) => {
                group.split_terminator([',', '}']).filter(|one| !one.is_empty()).collect()
            }
            None => vec![statement],
        }
    });
    // A re-export at the crate's root would hide the layer, so it counts as above all.
    let wrong = imports.find(|import| rank(import).is_none_or(|other| other > own))?;
    Some(format!("`crate::{}` is not in this layer or a lower one", wrong.trim()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_imports_from_lower_layers_are_allowed() {
        for (path, text, is_allowed) in [
            ("high/a.rs", "use crate::low::{A, B};\nuse crate::{low, high::b};", true),
            ("low/a.rs", "/// [`crate::high`]\nuse super::high;", true),
            ("low/a.rs", "use crate::high::A;", false),
            ("low/a.rs", "use crate::{low, high};", false),
            ("low/a.rs", "use crate::Reexported;", false),
            ("low.rs", "use super::high;", false),
            ("other.rs", "", false),
        ] {
            assert_eq!(problem(path, text, "low high").is_none(), is_allowed, "{path}: {text}");
        }
    }

    #[test]
    fn the_modules_of_a_folder_import_neither_later_ones_nor_the_file_of_the_folder() {
        for (text, is_allowed) in [
            ("use super::low::A;\nuse crate::high::B;", true),
            ("use super::high::A;", false),
            ("use crate::folder::high::A;", false),
            ("use super::Router;", false),
        ] {
            let text = relative_to("part/src/folder/", text);
            assert_eq!(
                problem("middle.rs", &text, "low middle high").is_none(),
                is_allowed,
                "{text}"
            );
        }
    }

    #[test]
    fn a_star_puts_all_other_modules_into_one_layer() {
        assert!(problem("other.rs", "use crate::{Root, another, low};", "low *").is_none());
        assert!(problem("low.rs", "use crate::Root;", "low *").is_some());
    }
}

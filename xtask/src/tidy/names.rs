//! Rejects a type name that two files define: a search for a name must find one definition.
//!
//! Tests are exempt, and so is the model, whose types are deliberately named after those that they abstract.

use std::collections::BTreeMap;

use super::{SourceFile, TidyReport};

/// Reports every name with more than one definition.
pub(crate) fn check(files: &[SourceFile], report: &mut TidyReport) {
    let mut defined: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for file in files.iter().filter(|file| is_checked(&file.path)) {
        for name in file.text.lines().filter_map(type_name) {
            defined.entry(name).or_default().push(&file.path);
        }
    }
    for (name, mut paths) in defined {
        // One file may define a name for each `cfg`.
        paths.dedup();
        if paths.len() > 1 {
            let paths = paths.join(", ");
            report
                .problems
                .push(format!("{paths}: each defines `{name}`; add a noun to the names"));
        }
    }
}

fn is_checked(path: &str) -> bool {
    let is_test =
        path.starts_with("tests/cores/") || path.contains("/tests/") || path.ends_with("/tests.rs");
    path.ends_with(".rs") && !is_test && !path.starts_with("tools/model/")
}

/// The type that a line defines. Indented definitions are local to a function or an inline module.
fn type_name(line: &str) -> Option<&str> {
    let item = match line.strip_prefix("pub(") {
        Some(restricted) => restricted.split_once(") ")?.1,
        None => line.strip_prefix("pub ").unwrap_or(line),
    };
    let rest = ["struct ", "enum ", "trait ", "type "].iter().find_map(|k| item.strip_prefix(k))?;
    rest.split(|c: char| !c.is_alphanumeric()).next()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problems(path: &str, text: &str) -> usize {
        let file = |path: &str, text: &str| SourceFile { path: path.into(), text: text.into() };
        let mut report = TidyReport::default();
        check(&[file("node/src/a.rs", "pub struct Step;\n"), file(path, text)], &mut report);
        report.problems.len()
    }

    #[test]
    fn a_second_type_of_the_same_name_is_rejected() {
        assert_eq!(problems("cli/src/b.rs", "pub(crate) enum Step<T> {\n"), 1);
        assert_eq!(problems("cli/src/b.rs", "type Step = u8;\n"), 1);
        assert_eq!(problems("cli/src/b.rs", "struct StepView;\n"), 0);
    }

    #[test]
    fn a_type_that_is_visible_in_a_path_counts() {
        assert_eq!(problems("cli/src/b.rs", "pub(in crate::node) struct Step(u8);\n"), 1);
        assert_eq!(problems("cli/src/b.rs", "pub(in crate::node) struct StepView;\n"), 0);
    }

    #[test]
    fn tests_local_types_and_the_model_may_repeat_a_name() {
        assert_eq!(problems("node/tests/b.rs", "struct Step;\n"), 0);
        assert_eq!(problems("cli/src/b.rs", "    struct Step;\n"), 0);
        assert_eq!(problems("tools/model/src/b.rs", "struct Step;\n"), 0);
    }
}

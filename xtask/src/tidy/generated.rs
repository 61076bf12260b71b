//! Checks that the generated gRPC code matches its schema.
//!
//! `proto/generator` puts fingerprints in the code's first line. The check fails if the schema changed without
//! regeneration, or if the generated code was edited by hand.

use super::{SourceFile, TidyReport};

/// Excluded from all other source checks.
pub(crate) const FOLDER: &str = "proto/generated/";
const CODE: &str = "proto/generated/ashlar.v1.rs";
const SCHEMA: &str = "proto/ashlar/v1/";
const COMMAND: &str = "cargo run --manifest-path proto/generator/Cargo.toml";

pub(crate) fn check(files: &[SourceFile], report: &mut TidyReport) {
    let code = files.iter().find(|file| file.path == CODE);
    let Some((head, text)) = code.and_then(|file| file.text.split_once('\n')) else {
        report.problems.push(format!("{CODE} is missing: {COMMAND}"));
        return;
    };
    if head != head_of(files, text) {
        report.problems.push(format!("{CODE} does not match {SCHEMA}: {COMMAND}"));
    }
}

fn head_of(files: &[SourceFile], text: &str) -> String {
    let is_schema =
        |file: &&SourceFile| file.path.starts_with(SCHEMA) && file.path.ends_with(".proto");
    let mut schema: Vec<&SourceFile> = files.iter().filter(is_schema).collect();
    schema.sort_by(|a, b| a.path.cmp(&b.path));
    let schema = fnv1a(schema.into_iter().flat_map(|file| file.text.bytes()));
    format!("// Schema {schema:016x}, code {:016x}: see proto/generator.", fnv1a(text.bytes()))
}

fn fnv1a(bytes: impl IntoIterator<Item = u8>) -> u64 {
    bytes.into_iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problems_of(schema: &str, code: &str) -> usize {
        let file = |path: &str, text: &str| SourceFile { path: path.into(), text: text.into() };
        let head = head_of(&[file("proto/ashlar/v1/a.proto", "a")], "code");
        let files =
            [file("proto/ashlar/v1/a.proto", schema), file(CODE, &format!("{head}\n{code}"))];
        let mut report = TidyReport::default();
        check(&files, &mut report);
        report.problems.len()
    }

    #[test]
    fn a_change_of_the_schema_or_of_the_code_alone_is_refused() {
        assert_eq!(problems_of("a", "code"), 0);
        assert_eq!(problems_of("b", "code"), 1);
        assert_eq!(problems_of("a", "other code"), 1);
    }
}

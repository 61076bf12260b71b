//! A copy of the sources that holds every mutant at once, each behind a switch that a process reads
//! from its environment. One build then serves the whole table.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, bail};

use super::{Mutant, SourceEdit};

/// The environment variable that selects a process's mutant; if unset, none is enabled.
pub(super) const SWITCH: &str = "ASHLAR_MUTANT";

/// Location of the switch: a crate that all others depend on.
const ROOT: &str = "types/src/lib.rs";

/// The crate is `no_std`, but the processes under test link `std`.
const CODE_OF_SWITCH: &str = "
extern crate self as ashlar_types;

/// Which mutant is on.
pub mod mutant {
    extern crate std;

    /// Whether it is this one.
    #[must_use]
    pub fn is(number: usize) -> bool {
        static ON: std::sync::LazyLock<Option<usize>> =
            std::sync::LazyLock::new(|| std::env::var(\"ASHLAR_MUTANT\").ok()?.parse().ok());
        *ON == Some(number)
    }
}
";

/// A span of a file, and its replacement while a mutant is enabled.
#[derive(Debug)]
struct SourcePiece {
    from: usize,
    upto: usize,
    mutant: usize,
    instead: &'static str,
}

/// Locates a change; returns an error unless its text occurs exactly once.
fn find(text: &str, change: &SourceEdit, mutant: usize) -> Result<SourcePiece, &'static str> {
    let (_, quoted, instead) = *change;
    let whole = quoted.replace(['«', '»'], "");
    let mut places = text.match_indices(&whole);
    let (Some((at, _)), None) = (places.next(), places.next()) else {
        return Err("does not occur exactly once");
    };
    let before = quoted.find('«').unwrap_or(0);
    let marked = quoted.split_once('«').map_or(quoted, |(_, rest)| rest);
    let marked = marked.split_once('»').map_or(marked, |(marked, _)| marked);
    let from = at + before;
    Ok(SourcePiece { from, upto: from + marked.len(), mutant, instead })
}

/// The text with all its mutants, each enabled by an environment variable.
fn with_switches(text: &str, mut pieces: Vec<SourcePiece>) -> Result<String, &'static str> {
    pieces.sort_by_key(|piece| (piece.from, piece.upto, piece.mutant));
    let mut all = String::with_capacity(text.len() + 200 * pieces.len());
    let mut at = 0;
    for same in pieces.chunk_by(|one, other| (one.from, one.upto) == (other.from, other.upto)) {
        let Some(SourcePiece { from, upto, .. }) = same.first() else { continue };
        let (Some(before), Some(original)) = (text.get(at..*from), text.get(*from..*upto)) else {
            return Err("overlaps another rule's text");
        };
        let mut code = original.to_owned();
        for SourcePiece { mutant, instead, .. } in same {
            code = if instead.is_empty() {
                format!("(if !::ashlar_types::mutant::is({mutant}) {{ {code}; }})")
            } else {
                format!(
                    "(if ::ashlar_types::mutant::is({mutant}) {{ {instead} }} else {{ {code} }})"
                )
            };
        }
        all.push_str(before);
        all.push_str(&code);
        at = *upto;
    }
    all.push_str(text.get(at..).unwrap_or_default());
    Ok(all)
}

/// The changed files with their new text, and any problems in the table.
pub(super) fn files(
    repository: &Path,
    mutants: &[&'static Mutant],
) -> (BTreeMap<&'static str, String>, Vec<String>) {
    let (mut pieces, mut wrong) = (BTreeMap::<&str, Vec<SourcePiece>>::new(), Vec::new());
    let text_of = |file| fs::read_to_string(repository.join(file)).unwrap_or_default();
    for (number, mutant) in mutants.iter().enumerate() {
        for change in mutant.changes {
            let (file, quoted, _) = *change;
            match find(&text_of(file), change, number) {
                Ok(piece) => pieces.entry(file).or_default().push(piece),
                Err(why) => {
                    wrong.push(format!("{file}: `{quoted}`, of the rule `{}`, {why}", mutant.rule));
                }
            }
        }
    }
    let mut files = BTreeMap::new();
    for (file, pieces) in pieces {
        match with_switches(&text_of(file), pieces) {
            Ok(text) => drop(files.insert(file, text)),
            Err(why) => wrong.push(format!("{file}: a text in the mutant table {why}")),
        }
    }
    (files, wrong)
}

/// Updates the copy with tracked and unignored files, so that uncommitted changes can be tested.
/// Unchanged files are not rewritten, because cargo rebuilds by modification time.
///
/// # Errors
/// If the table does not match the sources, or a file cannot be read or written.
pub(super) fn write(
    repository: &Path,
    to: &Path,
    mutants: &[&'static Mutant],
) -> anyhow::Result<()> {
    let (mut changed, wrong) = files(repository, mutants);
    if !wrong.is_empty() {
        bail!("the table does not match the sources:\n  {}", wrong.join("\n  "));
    }
    let root =
        changed.remove(ROOT).map_or_else(|| fs::read_to_string(repository.join(ROOT)), Ok)?;
    changed.insert(ROOT, root + CODE_OF_SWITCH);
    let listed = Command::new("git")
        .current_dir(repository)
        .args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"])
        .output()?;
    let listed = String::from_utf8(listed.stdout)?;
    let mut kept = BTreeSet::new();
    for name in listed.split('\0').filter(|name| repository.join(name).is_file()) {
        let (from, path) = (repository.join(name), to.join(name));
        let bytes = match changed.get(name) {
            Some(text) => text.clone().into_bytes(),
            None => fs::read(&from).with_context(|| format!("read {name}"))?,
        };
        if fs::read(&path).ok().as_ref() != Some(&bytes) {
            path.parent().map_or(Ok(()), fs::create_dir_all)?;
            fs::write(&path, bytes).with_context(|| format!("write {}", path.display()))?;
            fs::set_permissions(&path, fs::metadata(&from)?.permissions())?;
        }
        kept.insert(path);
    }
    remove_others(to, &kept)
}

/// Removes files deleted from the repository, which cargo could otherwise still compile as tests.
fn remove_others(folder: &Path, kept: &BTreeSet<PathBuf>) -> anyhow::Result<()> {
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() {
            remove_others(&path, kept)?;
        } else if !kept.contains(&path) {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn switched(text: &str, changes: &[SourceEdit]) -> Result<String, &'static str> {
        let pieces = (7..).zip(changes).map(|(number, change)| find(text, change, number));
        with_switches(text, pieces.collect::<Result<_, _>>()?)
    }

    #[test]
    fn only_what_is_marked_is_replaced() {
        let found = switched("if a && b || b {", &[("", "a && «b»", "true")]);
        let expected = "if a && (if ::ashlar_types::mutant::is(7) { true } else { b }) || b {";
        assert_eq!(found, Ok(expected.to_owned()));
    }

    #[test]
    fn a_text_may_have_several_mutants_and_go_without_another_in_its_place() {
        let found = switched("f(x)?;", &[("", "f(x)?", ""), ("", "f(x)?", "g()")]).unwrap();
        assert!(
            found.starts_with("(if ::ashlar_types::mutant::is(8) { g() } else { (if !"),
            "{found}"
        );
        assert!(found.ends_with("::is(7) { f(x)?; }) });"), "{found}");
    }

    #[test]
    fn texts_that_are_not_there_once_or_overlap_are_refused() {
        assert!(switched("a a", &[("", "a", "b")]).is_err());
        assert!(switched("a", &[("", "b", "c")]).is_err());
        assert!(switched("a b c", &[("", "a b", "d"), ("", "b c", "e")]).is_err());
    }
}

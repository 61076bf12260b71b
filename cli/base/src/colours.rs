//! Colours the states in tables on a terminal, so that problems stand out.
//!
//! Works on the rendered text, so the layout is the same with and without colours. Only state columns are coloured: a
//! volume named `dead` is not red.

use std::io::IsTerminal;

/// Headers of the columns with states.
const COLUMNS: [&str; 4] = ["STATE", "COPIES", "OUTCOME", "RESULT"];

/// SGR parameters (ECMA-48, 8.3.117) for green, yellow and red, each with its states.
const COLOURS: [(u8, &[&str]); 3] = [
    (32, &["ok", "up", "whole"]),
    (33, &["warning", "degraded", "unknown", "lost log entries"]),
    (31, &["failure", "impaired", "dead", "stuck", "unreachable"]),
];

/// Whether standard output is a terminal and the user has not disabled colours.
pub(crate) fn are_wanted() -> bool {
    let variable = |name| std::env::var_os(name).unwrap_or_default();
    std::io::stdout().is_terminal() && variable("NO_COLOR").is_empty() && variable("TERM") != "dumb"
}

/// The text with its states in colour.
pub(crate) fn add(text: &str) -> String {
    let mut columns: Vec<usize> = Vec::new();
    let lines = text.lines().map(|line| {
        if !line.contains(|letter: char| letter.is_lowercase() || letter.is_ascii_digit()) {
            // A header, or the empty line after a table.
            columns = COLUMNS.iter().filter_map(|header| line.find(header)).collect();
            return line.to_owned();
        }
        let of_zone = line.strip_prefix("zone ").and_then(|_| line.find(": ")).map(|at| at + 2);
        let mut places: Vec<usize> = columns.iter().copied().chain(of_zone).collect();
        // Right to left, so that the remaining offsets stay valid.
        places.sort_unstable();
        places.into_iter().rev().fold(line.to_owned(), |line, at| paint(&line, at).unwrap_or(line))
    });
    lines.collect::<Vec<_>>().join("\n")
}

/// Colours the cell at offset `at`, if it contains a state.
fn paint(line: &str, at: usize) -> Option<String> {
    let (before, rest) = line.split_at_checked(at)?;
    let (cell, behind) = rest.split_at(rest.find("  ").unwrap_or(rest.len()));
    let state = cell.split(',').next()?;
    let (colour, _) = COLOURS.iter().find(|(_, states)| states.contains(&state))?;
    Some(format!("{before}\x1b[{colour}m{cell}\x1b[0m{behind}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::render::columns;

    #[test]
    fn states_get_colours_and_names_do_not() {
        let rows = [["dead", "up", "stuck"], ["ok", "dead, drained", "-"]];
        let table = columns(["NAME", "STATE", "COPIES"], rows.map(|row| row.map(str::to_owned)));
        let coloured = add(&format!("zone a: warning\n{table}\n\nnone  dead"));
        let wanted = "zone a: <33>warning<0>\n\
                      NAME  STATE          COPIES\n\
                      dead  <32>up<0>             <31>stuck<0>\n\
                      ok    <31>dead, drained<0>  -\n\nnone  dead";
        assert_eq!(coloured, wanted.replace('<', "\x1b[").replace('>', "m"));
    }
}

//! Steps through a run: shows the next event and what it changed, and asks the user how to
//! continue.
//!
//! The run waits while its output line is being handled, so nothing is computed ahead.

use std::io::{BufRead, Write};
use std::time::Duration;

/// The commands available between events.
const HELP: &str = "Enter: next event; a number: that many events; a time (4.5s): run until then; \
                    a word (node-2, chunk 0): run until a line contains it; q: quit";

/// When to stop and ask again.
#[derive(Clone, Debug, PartialEq, Eq)]
enum StopCondition {
    Events(u64),
    Until(Duration),
    ToWord(String),
}

/// Asks the user between events.
pub(super) struct Stepper {
    stop: StopCondition,
}

impl Stepper {
    pub(super) const fn new() -> Self {
        Self { stop: StopCondition::Events(0) }
    }

    /// Prints a line; asks how to continue before each event at which to stop.
    pub(super) fn line(&mut self, at: Duration, line: &str) {
        let begins = !line.starts_with("    ");
        if begins && self.is_due(at) {
            self.ask();
        }
        if let StopCondition::ToWord(word) = &self.stop
            && line.contains(word.as_str())
        {
            self.stop = StopCondition::Events(0);
        }
        // If standard output is closed, SIGPIPE ends the process anyway.
        writeln!(std::io::stdout(), "{line}").ok();
    }

    /// Whether to stop before the next event.
    fn is_due(&mut self, at: Duration) -> bool {
        match &mut self.stop {
            StopCondition::Events(0) => true,
            StopCondition::Events(left) => {
                *left -= 1;
                false
            }
            StopCondition::Until(until) => at >= *until,
            StopCondition::ToWord(_) => false,
        }
    }

    fn ask(&mut self) {
        loop {
            write!(std::io::stdout(), "step> ").ok();
            std::io::stdout().flush().ok();
            let mut answer = String::new();
            match std::io::stdin().lock().read_line(&mut answer) {
                Ok(1..) => {}
                // Standard input is closed.
                Ok(0) | Err(_) => std::process::exit(0),
            }
            match parse(answer.trim()) {
                Some(stop) => {
                    self.stop = stop;
                    return;
                }
                None if answer.trim() == "q" => std::process::exit(0),
                None => {
                    writeln!(std::io::stdout(), "{HELP}").ok();
                }
            }
        }
    }
}

/// The stop condition for an answer; `None` if it asks for help or to quit.
fn parse(answer: &str) -> Option<StopCondition> {
    match answer {
        "" => Some(StopCondition::Events(0)),
        "q" | "?" | "h" | "help" => None,
        text => Some(match (text.parse::<u64>(), ashlar_sim::parse_span(text)) {
            (Ok(count), _) => StopCondition::Events(count.saturating_sub(1)),
            (_, Some(until)) => StopCondition::Until(until),
            _ => StopCondition::ToWord(text.to_owned()),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_are_read_as_help_says() {
        assert_eq!(parse(""), Some(StopCondition::Events(0)));
        assert_eq!(parse("10"), Some(StopCondition::Events(9)));
        assert_eq!(parse("4.5s"), Some(StopCondition::Until(Duration::from_millis(4_500))));
        assert_eq!(parse("node-2"), Some(StopCondition::ToWord("node-2".into())));
        assert_eq!((parse("?"), parse("q")), (None, None));
    }

    #[test]
    fn a_number_of_events_passes_without_a_question_and_a_word_stops_behind_its_line() {
        let mut stepper = Stepper { stop: StopCondition::Events(2) };
        let at = Duration::ZERO;
        assert!(!stepper.is_due(at) && !stepper.is_due(at) && stepper.is_due(at));
        stepper.stop = StopCondition::Until(Duration::from_secs(2));
        assert!(!stepper.is_due(Duration::from_secs(1)) && stepper.is_due(Duration::from_secs(2)));
        stepper.stop = StopCondition::ToWord("node-2".into());
        stepper.line(at, "    node-1: up");
        assert!(!stepper.is_due(at));
        stepper.line(at, "    node-2: down");
        assert!(stepper.is_due(at));
    }
}

//! `cargo xtask ladder`: where the CPU time of a write goes.
//!
//! Runs each stage in isolation (`tools/bench/examples/ladder/`), alternating with nbdkit and a whole zone.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;
use std::process::{Command, ExitCode};

use anyhow::{bail, ensure};

use super::CompareOptions;
use super::loads::{BenchLoad, BenchRun, LOADS};
use super::subjects::Subjects;
use super::table::{median, sorted};
use crate::{host, programs};

/// Arguments of the ladder, in the order in which they are run.
const STAGES: [&str; 6] = ["checksum", "framing", "fan-out", "store", "nbd", "fuse"];

/// Components of a write through the library: name in the ladder's output, times per write, and description.
const PARTS: [(&str, f64, &str); 5] = [
    ("fan-out", 1.0, "TCP to three nodes"),
    ("checksum", 1.0, "checksums in the client"),
    ("framing", 3.0, "three frames, verified"),
    ("journal", 3.0, "three journals"),
    ("apply", 3.0, "three data files"),
];

/// The total minus these components.
const REST: &str = "the rest";

/// Results of one load in one round, by name.
type LadderRound = BTreeMap<String, BenchRun>;

/// The rounds of one load.
#[derive(Debug)]
struct Column {
    load: &'static str,
    turns: Vec<LadderRound>,
}

/// Measures and prints the table.
///
/// # Errors
/// The same as for `cargo xtask compare`.
pub(crate) fn run(options: &CompareOptions) -> anyhow::Result<ExitCode> {
    ensure!(options.json.is_none() && options.before.is_none(), "only `compare` keeps results");
    ensure!(!options.page, "no page shows the ladder");
    ensure!(options.binary.is_none(), "the stages and the zone must be built alike: no --binary");
    super::tools::check_tools()?;
    let (ashlar, ladder) =
        (crate::build_release()?, super::build_bench(["--example", "ladder"], "examples/ladder")?);
    programs::catch_signals()?;
    eprintln!("starting nbdkit and a zone in {}", options.place.display());
    let subjects = Subjects::start(&ashlar, &options.place, false)?;
    subjects.fill()?;
    let mut columns = Vec::new();
    for load in LOADS.iter().filter(|load| load.only_writes()) {
        let turn = |turn| {
            eprintln!("{}, turn {turn} of {}", load.name, options.turns);
            measure(&subjects, &ladder, load)
        };
        let turns = (1..=options.turns).map(turn).collect::<anyhow::Result<_>>()?;
        columns.push(Column { load: load.name, turns });
    }
    let figures = markdown(&host::describe(subjects.folder()), &columns);
    let figures = options.with_binary_named(&figures);
    print!("{figures}");
    Ok(ExitCode::SUCCESS)
}

fn measure(subjects: &Subjects, ladder: &Path, load: &BenchLoad) -> anyhow::Result<LadderRound> {
    let [yardstick, library] = subjects.yardstick_and_library(load)?;
    let mut turn =
        LadderRound::from([("nbdkit".to_owned(), yardstick), ("library".to_owned(), library)]);
    for stage in STAGES {
        let mut command = Command::new(ladder);
        command.arg(stage).args(load.for_ladder()).arg(".");
        match programs::run("ladder", &mut command, subjects.folder()) {
            Ok(output) => turn.extend(parse(&output)?),
            // Mounting needs privileges.
            Err(error) if stage == "fuse" => eprintln!("FUSE is not measured: {error:#}"),
            Err(error) => return Err(error.context(stage)),
        }
    }
    Ok(turn)
}

fn parse(output: &str) -> anyhow::Result<LadderRound> {
    let line = |line: &str| match line.split(' ').collect::<Vec<_>>()[..] {
        [name, iops, cpu] => Ok((
            name.to_owned(),
            BenchRun { iops: iops.parse()?, cpu_micros: cpu.parse()?, p999_micros: 0.0 },
        )),
        _ => bail!("unexpected ladder output: {line:?}"),
    };
    output.lines().map(line).collect()
}

impl Column {
    /// The median of the rounds that have a value; NaN if none has.
    fn median(&self, value: impl Fn(&LadderRound) -> Option<f64>) -> f64 {
        median(&sorted(self.turns.iter().filter_map(value)))
    }

    fn micros(&self, name: &str) -> f64 {
        self.median(|turn| Some(turn.get(name)?.cpu_micros))
    }

    /// Writes per second relative to nbdkit.
    fn ratio(&self, name: &str) -> f64 {
        self.median(|turn| Some(turn.get(name)?.iops / turn.get("nbdkit")?.iops))
    }

    /// Microseconds per component. The rest is negative if the stages cost more in isolation than together.
    fn parts(&self) -> Vec<(&'static str, f64)> {
        let parts = PARTS.map(|(name, times, what)| (what, times * self.micros(name)));
        let rest = self.micros("library") - parts.iter().map(|(_, micros)| micros).sum::<f64>();
        parts.into_iter().chain([(REST, rest)]).collect()
    }

    /// Its cells, each with the name of its row.
    fn cells(&self) -> Vec<(&'static str, String)> {
        let others = [
            ("**a write through the library**", "library"),
            ("NBD export, on top", "nbd"),
            ("FUSE export, on top", "fuse"),
            ("nbdkit with fio", "nbdkit"),
        ];
        let times =
            self.parts().into_iter().chain(others.map(|(what, name)| (what, self.micros(name))));
        let mut cells: Vec<_> = times.map(|(what, micros)| (what, shown(micros))).collect();
        for (what, name) in
            [("ratio to nbdkit: library", "library"), ("ratio to nbdkit: TCP alone", "fan-out")]
        {
            cells.push((what, format!("{:.2}", self.ratio(name))));
        }
        cells
    }
}

fn shown(micros: f64) -> String {
    match micros {
        _ if micros.is_nan() => "-".to_owned(),
        -10.0..10.0 => format!("{micros:.1}"),
        _ => format!("{micros:.0}"),
    }
}

fn markdown(host: &str, columns: &[Column]) -> String {
    let turns = columns.first().map_or(0, |column| column.turns.len());
    let loads: Vec<&str> = columns.iter().map(|column| column.load).collect();
    let mut text = format!(
        "{host}. CPU time per write in µs, and ratios of writes per second: medians of {turns} turns.\n\n\
         | 4 KiB unless named | {} |\n|---|{}\n",
        loads.join(" | "),
        "--:|".repeat(loads.len())
    );
    let columns: Vec<_> = columns.iter().map(Column::cells).collect();
    for (row, (what, _)) in columns.first().into_iter().flatten().enumerate() {
        let cells = columns.iter().filter_map(|cells| Some(cells.get(row)?.1.as_str()));
        writeln!(text, "| {what} | {} |", cells.collect::<Vec<_>>().join(" | ")).ok();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stages_count_as_often_as_a_write_passes_them_and_the_rest_fills_the_whole() {
        let output = "nbdkit 1000 30\nlibrary 200 100\nfan-out 500 40\nchecksum 1 0.5\nframing 1 1\n\
                      journal 1 5\napply 1 2.5\nnbd 1 7\n";
        let text =
            markdown("host", &[Column { load: "small", turns: vec![parse(output).unwrap()] }]);
        for row in [
            "| three journals | 15 |",
            "| the rest | 34 |",
            "| FUSE export, on top | - |",
            "| ratio to nbdkit: TCP alone | 0.50 |",
        ] {
            assert!(text.lines().any(|line| line == row), "{row} is not in {text}");
        }
        assert!(parse("journal 5").is_err());
    }
}

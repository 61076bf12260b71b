//! pgbench on a mount, and on the same disk directly.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use anyhow::Context;

use super::disk::middle;
use super::fio;
use super::table::grouped;
use crate::programs;

const POSTGRES: &str = "/usr/lib/postgresql/15/bin";

/// `zones` has the name of each build, and the folder in which it has mounted a volume.
pub(super) fn pgbench(zones: &[(&str, &Path)], turns: u32) -> anyhow::Result<String> {
    let (_, folder) = zones.first().context("no volume is mounted")?;
    let run = |line: &str| programs::run("program", &mut fio::command(line), folder);
    let postgres = |line: String| run(&format!("runuser -u postgres -- {POSTGRES}/{line}"));
    let mounted = zones.iter().map(|(_, folder)| folder.join("mounted/db"));
    let places = std::iter::once(folder.join("direct")).chain(mounted);
    let places: Vec<String> = places.map(|place| place.display().to_string()).collect();
    let measured = || {
        for place in &places {
            run(&format!("install -d -m 700 -o postgres {place}"))?;
            postgres(format!("initdb --no-sync {place}"))?;
            let sockets = format!("listen_addresses = ''\nunix_socket_directories = '{place}'\n");
            fs::write(format!("{place}/postgresql.auto.conf"), sockets)?;
            postgres(format!("pg_ctl -D {place} -l {place}/log -w start"))?;
            postgres(format!("pgbench -h {place} -i -q -s 10 postgres"))?;
        }
        let names = zones.iter().map(|(name, _)| format!("mount : disk, {name}"));
        let mut table = format!(
            "| pgbench, scale 10 | the disk alone, per second | {} |\n|---|--:|{}\n",
            Vec::from_iter(names).join(" | "),
            "--:|".repeat(zones.len()),
        );
        for clients in [1, 8] {
            let rate = |place: &String| {
                let report = postgres(format!("pgbench -h {place} -c {clients} -T 4 postgres"))?;
                let rate = report
                    .split_once("tps = ")
                    .and_then(|(_, rest)| rest.split(' ').next()?.parse::<f64>().ok());
                rate.context("pgbench reports no rate")
            };
            let turn = |_| places.iter().map(rate).collect();
            let all: Vec<Vec<f64>> = (0..turns).map(turn).collect::<anyhow::Result<_>>()?;
            let at = |turn: &Vec<f64>, place: usize| turn.get(place).copied().unwrap_or(f64::NAN);
            write!(
                table,
                "| clients: {clients} | {} |",
                grouped(middle(&all, |turn| at(turn, 0)))
            )?;
            for place in 1..places.len() {
                write!(table, " {:.2} |", middle(&all, |turn| at(turn, place) / at(turn, 0)))?;
            }
            table.push('\n');
        }
        Ok(table)
    };
    let table = measured();
    places.iter().for_each(|place| drop(postgres(format!("pg_ctl -D {place} -m immediate stop"))));
    table
}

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

pub(super) fn pgbench(folder: &Path, turns: u32) -> anyhow::Result<String> {
    let run = |line: &str| programs::run("program", &mut fio::command(line), folder);
    let postgres = |line: String| run(&format!("runuser -u postgres -- {POSTGRES}/{line}"));
    let places = ["direct", "mounted/db"].map(|name| folder.join(name).display().to_string());
    let measured = || {
        for place in &places {
            run(&format!("install -d -m 700 -o postgres {place}"))?;
            postgres(format!("initdb --no-sync {place}"))?;
            let sockets = format!("listen_addresses = ''\nunix_socket_directories = '{place}'\n");
            fs::write(format!("{place}/postgresql.auto.conf"), sockets)?;
            postgres(format!("pg_ctl -D {place} -l {place}/log -w start"))?;
            postgres(format!("pgbench -h {place} -i -q -s 10 postgres"))?;
        }
        let mut table =
            "| pgbench, scale 10 | the disk alone, per second | mount : disk |\n|---|--:|--:|\n"
                .to_owned();
        for clients in [1, 8] {
            let rate = |place: &String| {
                let report = postgres(format!("pgbench -h {place} -c {clients} -T 4 postgres"))?;
                let rate = report
                    .split_once("tps = ")
                    .and_then(|(_, rest)| rest.split(' ').next()?.parse::<f64>().ok());
                rate.context("pgbench reports no rate")
            };
            let [direct, mounted] = &places;
            let all = (0..turns)
                .map(|_| Ok((rate(direct)?, rate(mounted)?)))
                .collect::<anyhow::Result<Vec<_>>>()?;
            let (direct, ratio) = (middle(&all, |it| it.0), middle(&all, |it| it.1 / it.0));
            writeln!(table, "| clients: {clients} | {} | {ratio:.2} |", grouped(direct))?;
        }
        Ok(table)
    };
    let table = measured();
    places.iter().for_each(|place| drop(postgres(format!("pg_ctl -D {place} -m immediate stop"))));
    table
}

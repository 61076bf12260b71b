//! Disks and clocks for containers (`ashlar dev compose --disks --clocks`), as lines of their services.

use std::path::Path;

use ashlar_chaos::backends::{Clock, compose::DISK};
use serde_json::Value;

use super::layout::Layout;
use super::{clocks, disks};
use crate::failure::Failure;

/// What every part has mounted (`docker-compose.yml`).
const DATA: &str = "\"data:/var/lib/ashlar\"";

/// What containers get.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub(super) struct Equipment {
    /// Give each member and node a disk of its own, which `ashlar chaos` can hurt. The disks are in --dir, and stay
    /// mounted until `ashlar dev unmount` (needs root, loop devices and FUSE).
    #[arg(long)]
    disks: bool,
    /// Give each member and node a wall clock of its own, which `ashlar chaos` can turn (needs libfaketime).
    #[arg(long)]
    clocks: bool,
}

impl Equipment {
    /// Its options, each behind a blank.
    pub(super) fn options(self) -> String {
        let all = [(self.disks, " --disks"), (self.clocks, " --clocks")].into_iter();
        all.filter_map(|(is_given, option)| is_given.then_some(option)).collect()
    }

    /// Makes it for a container. Returns the lines with which its service finds it.
    ///
    /// # Errors
    /// If this host cannot give it.
    pub(super) fn give(self, layout: &Layout, service: &str) -> Result<Vec<String>, Failure> {
        let (mut lines, mut mounts) = (Vec::new(), Vec::new());
        if self.clocks {
            let clock = clocks::give(layout, service)?;
            lines.extend(["    environment:", "      <<: *environment"].map(str::to_owned));
            for (name, value) in clock.environment() {
                // `docker/entry.sh` loads it into the member or node alone.
                let name = if name == "LD_PRELOAD" { "ASHLAR_PRELOAD" } else { name };
                lines.push(format!("      {name}: {}", text(Path::new(&value))));
            }
            let shared = Clock::library().into_iter().chain([layout.clocks()]);
            mounts.extend(shared.map(|path| bind(&path, &path, true)));
        }
        if self.disks {
            let disk = disks::mount_for_container(layout, service)?;
            mounts.push(bind(&disk.folder, Path::new(DISK), false));
        }
        if !mounts.is_empty() {
            lines.extend(["    volumes:".to_owned(), format!("      - {DATA}")]);
            lines.append(&mut mounts);
        }
        Ok(lines)
    }
}

fn bind(source: &Path, target: &Path, read_only: bool) -> String {
    let (source, target) = (text(source), text(target));
    format!("      - {{type: bind, source: {source}, target: {target}, read_only: {read_only}}}")
}

/// A path as a string of YAML in which Compose finds no variable.
fn text(path: &Path) -> String {
    Value::from(path.to_string_lossy().replace('$', "$$")).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_stays_a_path() {
        assert_eq!(text(Path::new("/my \"$HOME\": #1")), r#""/my \"$$HOME\": #1""#);
        assert!(
            include_str!("../../../docker-compose.yml").contains(&format!("volumes: [{DATA}]"))
        );
    }
}

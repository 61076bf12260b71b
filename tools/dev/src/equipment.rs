//! Compose service lines that give containers disks, clocks and another release (options of `ashlar dev compose`).

use std::path::{Path, PathBuf};

use ashlar_admin::Failure;
use ashlar_chaos::region::backends::{ClockControl, compose::DISK, release::MARK_VARIABLE};
use serde_json::Value;

use super::layout::Layout;
use super::{clocks, disks, releases};

/// The volume that every service mounts (`docker-compose.yml`).
const DATA: &str = "\"data:/var/lib/ashlar\"";

/// What containers get.
#[derive(Clone, Debug, Default)]
#[allow(missing_docs, reason = "the command's help describes each")]
pub struct ContainerOptions {
    pub disks: bool,
    pub clocks: bool,
    pub other_release: Option<PathBuf>,
}

impl ContainerOptions {
    /// The command-line options, each preceded by a space.
    pub(super) fn options(&self) -> String {
        let release = (self.other_release.is_some(), " --other-release PROGRAM");
        let all = [(self.disks, " --disks"), (self.clocks, " --clocks"), release].into_iter();
        all.filter_map(|(is_given, option)| is_given.then_some(option)).collect()
    }

    /// Sets up the equipment for a container. Returns the lines to add to its service.
    ///
    /// # Errors
    /// If this host cannot provide it.
    pub(super) fn provide(&self, layout: &Layout, service: &str) -> Result<Vec<String>, Failure> {
        let (mut lines, mut mounts) = (Vec::new(), Vec::new());
        if self.clocks {
            let clock = clocks::provide(layout, service)?;
            for (name, value) in clock.environment() {
                // `docker/entry.sh` preloads it only into the member or node.
                let name = if name == "LD_PRELOAD" { "ASHLAR_PRELOAD" } else { name };
                lines.push(format!("      {name}: {}", text(Path::new(&value))));
            }
            let shared = ClockControl::library().into_iter().chain([layout.clocks()]);
            mounts.extend(shared.map(|path| bind(&path, &path, true)));
        }
        let release = releases::release_of(layout, service);
        if let Some(release) = release.filter(|_| self.other_release.is_some()) {
            lines.push(format!("      {MARK_VARIABLE}: {}", text(&release.mark)));
            let (name, level) = releases::INITIAL_LEVEL;
            lines.push(format!("      {name}: \"{level}\""));
            mounts.push(bind(&layout.releases(), &layout.releases(), true));
        }
        if !lines.is_empty() {
            lines.splice(..0, ["    environment:", "      <<: *environment"].map(str::to_owned));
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

/// A path as a YAML string, escaped against Compose variable interpolation.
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

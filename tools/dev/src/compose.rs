//! `ashlar dev compose`: generates a Docker Compose file for a region of any size.
//!
//! The template is the repository's `docker-compose.yml`, embedded in this build. Only the size-dependent parts are
//! regenerated: members, nodes and their lists. Unlike in the template, no zone needs a profile, because there may be
//! no `.env` next to the file to enable it.

use std::path::Path;

use ashlar_admin::Failure;
use ashlar_types::regional::CELL;

use super::counts::NodeCounts;
use super::equipment::ContainerOptions;
use super::layout::{CELL_NODES, CELL_NUMBER, Layout, ZONE_NAMES};

/// The repository's file.
const DEFINITION: &str = include_str!("../../../docker-compose.yml");

/// The template section that assigns a profile to all zones but the first.
const PROFILE: &str = "x-other-zone:";

/// The last key of the template section that all members and nodes share.
const HEALTH_CHECK: &str = "\n  healthcheck:\n";

/// The last address octet is the member number plus this offset; for nodes it is the node number (`docker/entry.sh`).
const MEMBER_FIRST: u8 = 100;

/// The options of `ashlar dev compose`.
#[derive(Debug)]
#[allow(missing_docs, reason = "the command's help describes each")]
pub struct ComposeOptions {
    pub zones: u8,
    pub nodes: NodeCounts,
    pub members: u8,
    pub small: bool,
    pub regional: bool,
    pub equipment: ContainerOptions,
}

/// Returns the Compose file. Disks and clocks are created in `folder`.
///
/// # Errors
/// If the member count is invalid, or the host cannot provide disks or clocks.
pub fn compose(wanted: &ComposeOptions, folder: &Path) -> Result<String, Failure> {
    let layout = &Layout::new(&super::absolute(folder)?).of_containers();
    super::check_members(Some(wanted.members))?;
    if let Some(other) = &wanted.equipment.other_release {
        super::releases::prepare(layout, Some(other))?;
    }
    wanted.text(layout)
}

impl ComposeOptions {
    /// The whole file.
    fn text(&self, layout: &Layout) -> Result<String, Failure> {
        let definition = DEFINITION.lines().skip_while(|line| line.starts_with('#'));
        let definition = definition.collect::<Vec<_>>().join("\n");
        let mut paragraphs = Vec::new();
        for paragraph in definition.split("\n\n").filter(|text| !text.starts_with(PROFILE)) {
            let begins = |zone: &&str| paragraph.starts_with(&format!("  {zone}-member-1:\n"));
            match ZONE_NAMES.iter().position(begins) {
                // Replace the template's first zone with all generated zones.
                Some(0) => {
                    for (number, name) in (1..).zip(self.zones()) {
                        let zone = (if name == CELL { CELL_NUMBER } else { number }, name);
                        paragraphs.push(self.zone(zone, layout)?);
                    }
                }
                Some(_) => {}
                None => paragraphs.push(self.in_this_size(paragraph)),
            }
        }
        Ok(format!("{}{}\n", self.head(), paragraphs.join("\n\n")))
    }

    /// Names of the zones.
    fn zones(&self) -> impl Iterator<Item = &'static str> {
        ZONE_NAMES.into_iter().take(usize::from(self.zones)).chain(self.regional.then_some(CELL))
    }

    fn head(&self) -> String {
        let Self { zones, nodes, members, .. } = self;
        let more = if self.small { " --small" } else { "" }.to_owned()
            + if self.regional { " --regional" } else { "" }
            + &self.equipment.options();
        format!(
            "# Written by `ashlar dev compose --zones {zones} --nodes {nodes} --members {members}{more}`.\n\
             #\n\
             #   docker-compose up -d\n\
             #   docker-compose exec client ashlar status\n\
             #   ashlar chaos run kill-primary\n\
             #   docker-compose down -v\n\
             #\n\
             # If it is not called docker-compose.yml, name it first: export COMPOSE_FILE=NAME. The image has to be\n\
             # there: `docker-compose build` or docker/offline.sh makes it, in the folder of Ashlar's sources.\n"
        )
    }

    /// Members and nodes of a zone.
    fn zone(&self, (zone, name): (u8, &str), layout: &Layout) -> Result<String, Failure> {
        let members = (1..=self.members).map(|number| ("member", number, MEMBER_FIRST + number));
        let nodes =
            1..=if name == CELL { CELL_NODES } else { self.nodes.of_zone(usize::from(zone - 1)) };
        let nodes = nodes.map(|number| ("node", number, number));
        let mut lines = Vec::new();
        for (noun, number, address) in members.chain(nodes) {
            let service = format!("{name}-{noun}-{number}");
            let network = |network: &str, variable: &str, usual: &str| {
                let prefix = format!("${{{variable}:-{usual}}}");
                format!("      {network}: {{ipv4_address: \"{prefix}.{zone}.{address}\"}}")
            };
            lines.extend([
                format!("  {service}:"),
                "    <<: *part".to_owned(),
                format!("    command: [\"{noun}\", \"{name}\", \"{number}\"]"),
                "    networks:".to_owned(),
                network("primary", "ASHLAR_PRIMARY", "10.71"),
                network("replication", "ASHLAR_REPLICATION", "10.72"),
            ]);
            lines.extend(self.equipment.provide(layout, &service)?);
        }
        Ok(lines.join("\n"))
    }

    /// A template section with its size-dependent lists regenerated.
    fn in_this_size(&self, paragraph: &str) -> String {
        let line = |line: &str| match line.trim_start().split_once(": ") {
            Some(("ASHLAR_ZONES", _)) => {
                let zones: Vec<&str> = self.zones().collect();
                format!("    ASHLAR_ZONES: ${{ASHLAR_ZONES:-{}}}", zones.join(" "))
            }
            Some(("ASHLAR_MEMBERS", _)) => {
                let members: Vec<String> = (1..=self.members).map(|id| id.to_string()).collect();
                format!("    ASHLAR_MEMBERS: \"{}\"", members.join(" "))
            }
            Some(("ASHLAR_SIZE", _)) if self.small => {
                "    ASHLAR_SIZE: ${ASHLAR_SIZE:-32MiB}\n    ASHLAR_SMALL: \"yes\"".to_owned()
            }
            Some(("depends_on", parts)) if parts.contains("a-member-1") => {
                let members = (1..=self.members).map(|id| format!(", a-member-{id}"));
                let nodes = (1..=self.nodes.of_zone(0)).map(|id| format!(", a-node-{id}"));
                format!("    depends_on: [image{}]", members.chain(nodes).collect::<String>())
            }
            _ => line.to_owned(),
        };
        // Docker checks all containers at about the same time. That takes a core for seconds, and an outage would
        // count it against the other zone.
        let unchecked = paragraph.split_once(HEALTH_CHECK).filter(|_| self.small);
        let paragraph = unchecked.map_or(paragraph, |(before, _)| before);
        paragraph.lines().map(line).collect::<Vec<_>>().join("\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{MEMBERS_DEFAULT, NODES_DEFAULT, ZONES_DEFAULT};

    fn args(zones: u8, nodes: NodeCounts, members: u8) -> ComposeOptions {
        let equipment = ContainerOptions::default();
        ComposeOptions { zones, nodes, members, small: false, regional: false, equipment }
    }

    fn text(args: &ComposeOptions) -> String {
        args.text(&Layout::new("/nonexistent".as_ref())).unwrap()
    }

    fn file(zones: u8, nodes: NodeCounts, members: u8) -> String {
        text(&args(zones, nodes, members))
    }

    /// The text after the header comment.
    fn body(text: &str) -> &str {
        text.split_once("\nx-part:").unwrap().1
    }

    #[test]
    fn the_usual_size_is_the_repository_s_own_file_but_for_the_profile() {
        let (before, rest) = DEFINITION.split_once(PROFILE).unwrap();
        let own = before.to_owned() + rest.split_once("\n\n").unwrap().1;
        let own = own.replace("*other-zone", "*part");
        let written = file(ZONES_DEFAULT, NODES_DEFAULT, MEMBERS_DEFAULT);
        assert_eq!(body(&written), body(&own));
    }

    #[test]
    fn a_small_region_has_no_health_checks() {
        let small = text(&ComposeOptions { small: true, ..args(1, NodeCounts::each(3), 1) });
        assert!(!small.contains("health"), "{small}");
        let (_, dropped) = DEFINITION.split_once(HEALTH_CHECK).unwrap();
        let mut dropped = dropped.lines().take_while(|line| !line.is_empty());
        assert!(dropped.all(|line| line.starts_with("    ")), "another key follows it");
    }

    #[test]
    fn another_size_has_its_parts_and_no_others() {
        let nodes = |text: &str| text.matches("    command: [\"node\", ").count();
        let uneven = file(2, "11,2".parse().unwrap(), 1);
        assert_eq!(nodes(&uneven), 13);
        assert!(uneven.contains(" --nodes 11,2 "), "{uneven}");
        let regional = text(&ComposeOptions { regional: true, ..args(1, NodeCounts::each(3), 3) });
        assert!(
            nodes(&regional) == 9
                && regional.contains(":-a regional}")
                && regional.contains("}.4.6\""),
            "{regional}"
        );
        let text = file(2, NodeCounts::each(11), 1);
        assert_eq!(nodes(&text), 22);
        assert_eq!(text.matches("    command: [\"member\", ").count(), 2);
        assert!(text.contains("\n    ASHLAR_ZONES: ${ASHLAR_ZONES:-a b}\n"), "{text}");
        assert!(text.contains("\n    ASHLAR_MEMBERS: \"1\"\n"), "{text}");
        assert!(
            text.contains("\n    depends_on: [image, a-member-1, a-node-1, a-node-2, "),
            "{text}"
        );
        assert!(text.contains(", a-node-11]\n") && text.contains("-10.72}.2.11\"}\n"), "{text}");
        for other in ["a-member-2", "c-node-1", "profiles", "other-zone"] {
            assert!(!text.contains(other), "{other}: {text}");
        }
    }
}

//! Gives drives their folders, certificates and configurations, once all of them are checked. It starts no new node.

use std::fs::File;

use ashlar_admin::connect::ZoneClient;
use ashlar_admin::internal::warn;
use ashlar_admin::{Failure, FailureKind};
use ashlar_proto::v1;
use ashlar_tls::Subject;

use super::STORE;
use super::plan::DrivePlan;
use crate::files::{self, HostService, at};
use crate::nodes::{InstalledNode, nodes_of};
use crate::refusal;
use crate::setup::{HostSetup, await_that, members_of};
use crate::stores::{self, has_files};

/// Locked, so that two commands do not choose the same number and ports.
const SETTINGS: &str = "/etc/ashlar";

impl HostSetup<'_> {
    /// Returns the nodes of the drives in the options.
    pub(crate) fn configure_drives(
        &self,
        control: &ZoneClient,
        zone: &str,
    ) -> Result<Vec<InstalledNode>, Failure> {
        if self.host.drives.is_empty() {
            return Ok(Vec::new());
        }
        let request = v1::GetStatusRequest { zone: zone.into(), ..Default::default() };
        if control.ask("get the status", &request)?.feature_level < 4 {
            let why = "a node per drive needs feature level 4: below it, all replicas of a chunk could be on this host";
            return Err(refusal(FailureKind::Conflict, why).try_next(format!(
                "`ashlar upgrade finalize --zone {zone}`, or join with --store"
            )));
        }
        let lock = File::open(SETTINGS).map_err(at(SETTINGS))?;
        lock.lock().map_err(at(SETTINGS))?;
        let (members, listed) = (members_of(control, zone)?, nodes_of(control, zone)?);
        let options = (self.host, self.enrolment.has_tls());
        let mut plan = DrivePlan::new((zone, members, &listed), &self.own, options)?;
        // An empty drive must not take the place of a node that returns.
        let mut drives = Vec::from_iter(&self.host.drives);
        drives.sort_by_key(|drive| !has_files(&drive.folder.join(STORE)));
        let planned: Vec<_> =
            drives.into_iter().map(|drive| plan.add(drive)).collect::<Result<_, _>>()?;
        // First, as the caller may lack the right.
        for (node, _) in planned.iter().filter(|(_, text)| text.is_some()) {
            files::give_to(node.service, &node.service.tls_folder().0)?;
            self.enrolment.provide(
                node.service,
                Subject::node(zone, node.number()),
                &self.listen(),
            )?;
        }
        if let [first, _, ..] = &plan.nodes[..]
            && first.service == HostService::Node
        {
            label(first, &plan.label, control)?;
        }
        for (node, text) in &planned {
            for store in node.settings.stores.iter().filter(|store| !has_files(store)) {
                stores::give_to(node.service, store)?;
                if listed.iter().any(|one| node.is(one) && one.replicas > 0) {
                    warn(&format!(
                        "keep the former drive of {} until `ashlar health` shows no chunk that lacks a replica",
                        node.settings.node
                    ));
                }
            }
            if let Some(text) = text {
                node.settings
                    .stores
                    .iter()
                    .try_for_each(|store| stores::give_to(node.service, store))?;
                files::give_to(node.service, &node.settings.data_dir)?;
                files::write(&node.service.file(), text)?;
            }
        }
        Ok(planned.into_iter().map(|(node, _)| node).collect())
    }
}

/// Tells the zone that the node of `--store` is on this host, before another one here gets replicas.
fn label(node: &InstalledNode, label: &str, control: &ZoneClient) -> Result<(), Failure> {
    files::add_key(node.service, ("host".to_owned(), label.into()))?;
    let has_label = |seen: &v1::Node| seen.host == label && !seen.labels_pending;
    // A dead node brings the label when it returns.
    let is_done = |seen: Option<v1::Node>| {
        seen.is_none_or(|seen| has_label(&seen) || seen.state() == v1::NodeState::Dead)
    };
    if is_done(node.in_zone(control)?) {
        return Ok(());
    }
    let id = node.settings.node;
    warn(&format!("restarting {id} to give it the label of this host"));
    node.service.restart()?;
    await_that(
        &format!("{id} has `host = \"{label}\"`"),
        node.service,
        || matches!(node.in_zone(control), Ok(Some(seen)) if has_label(&seen)),
    )
}

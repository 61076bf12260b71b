//! Hands what arrives on the streams of nodes to the features that it concerns.

use crate::errors;
use crate::ids::SessionKey;
use crate::layers::rounds::on_layer_reports;
use crate::member::Member;
use crate::messages::MemberOutput;
use crate::nodes::descriptors::on_descriptors;
use crate::reports::processes::NodeDetails;
use crate::time::Now;
use ashlar_controlplane_core::liveness::observe::ProbeResult;
use ashlar_controlplane_core::state::apply::{CommandRefusal, CommandResult};
use ashlar_env::crash::CrashNote;
use ashlar_proto::v1;
use ashlar_types::NodeId;
use ashlar_types::message::cluster::Registration;
use ashlar_types::message::data::Network;
use ashlar_types::message::layers::LayerReport;

impl Member {
    pub(super) fn on_node_sizes(&mut self, session: SessionKey, sizes: &[v1::StoreSizes]) {
        if let Some(node) = self.leading.streams.node_of(session) {
            self.leading.layer_sizes.on_sizes(&mut self.zone, node, sizes);
        }
    }

    pub(super) fn on_node_survey(&mut self, now: Now, session: SessionKey, survey: v1::NodeSurvey) {
        if let Some(node) = self.leading.streams.active_node_of(session) {
            self.leading.capacity_watch.on_survey(&self.zone, now, node, survey);
        }
    }

    pub(super) fn on_node_crash(&mut self, now: Now, session: SessionKey, notes: &[String]) {
        if let Some(node) = self.leading.streams.node_of(session) {
            self.crashes.on_node_crashes(
                &mut self.zone,
                &mut self.catalogue,
                now,
                node,
                CrashNote::parse_all(notes),
            );
        }
    }

    pub(super) fn on_node_descriptors(
        &mut self,
        session: SessionKey,
        kept: Vec<v1::KeptDescriptor>,
    ) {
        if self.leading.streams.active_node_of(session).is_some() {
            on_descriptors(&mut self.zone, kept);
        }
    }

    pub(super) fn on_node_layers(&mut self, session: SessionKey, reports: &[LayerReport]) {
        if let Some(node) = self.leading.streams.active_node_of(session) {
            on_layer_reports(&mut self.zone, node, reports);
        }
    }

    pub(super) fn on_probed(
        &mut self,
        now: Now,
        node: NodeId,
        network: Network,
        result: ProbeResult,
    ) {
        if let Some(lead) = &mut self.zone.lead {
            lead.seen.on_probe(now.time, node, network, result);
            lead.plan_due = true;
        }
    }

    pub(super) fn on_node_opened(
        &mut self,
        now: Now,
        session: SessionKey,
        registration: Registration,
        details: NodeDetails,
        out: &mut Vec<MemberOutput>,
    ) {
        match self.leading.suspected_clones.admit(
            &mut self.zone,
            &self.term_clock,
            now,
            session,
            &registration,
            &details,
        ) {
            Err(error) => {
                if error.is_transient() {
                    tracing::debug!(node = %registration.node, %error, "redirected a node to the \
                                                                        leader");
                } else {
                    tracing::warn!(node = %registration.node, %error, "node registration rejected");
                    if let Some(events) = self.leading.streams.note_refusal(
                        &mut self.zone,
                        &registration,
                        details,
                        &error,
                    ) {
                        self.leading.leader_events.note_events(
                            &self.zone,
                            &mut self.watched,
                            now,
                            events,
                        );
                    }
                }
                out.push(MemberOutput::CloseNode { session, error });
            }
            Ok(committed) => {
                self.crashes.on_node_crashes(
                    &mut self.zone,
                    &mut self.catalogue,
                    now,
                    registration.node,
                    details.crashes.clone(),
                );
                self.leading.streams.open(session, registration, details);
                if committed {
                    self.activate_stream(now, session, out);
                }
            }
        }
    }

    /// A registration was committed, or refused when it was applied.
    pub(super) fn on_registered(
        &mut self,
        now: Now,
        session: SessionKey,
        answer: Result<CommandResult, CommandRefusal>,
        out: &mut Vec<MemberOutput>,
    ) {
        match answer {
            Ok(_) => self.activate_stream(now, session, out),
            Err(refusal) => {
                let error = errors::refusal(&refusal, None);
                self.leading.streams.drop_session(&mut self.zone, now, session);
                out.push(MemberOutput::CloseNode { session, error });
            }
        }
    }

    fn activate_stream(&mut self, now: Now, session: SessionKey, out: &mut Vec<MemberOutput>) {
        let Some((events, waiting)) = self.leading.streams.activate(
            &mut self.zone,
            now,
            session,
            &mut self.leading.outages,
            out,
        ) else {
            return;
        };
        self.leading.leader_events.note_events(&self.zone, &mut self.watched, now, events);
        for message in waiting {
            self.leading.streams.on_node_message(&mut self.zone, now, session, message, out);
        }
    }
}

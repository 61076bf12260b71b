//! A primary of a contained volume gets no answers, so it gives back what other chunks would wait for.

use super::Primary;
use crate::context::Context;
use crate::durable::ReplicaDurable;
use ashlar_types::message::data::{DataMessage, NotReady, Refusal};

impl Primary {
    pub(crate) fn pause(&mut self, durable: &ReplicaDurable, context: &mut Context<'_>) {
        self.release_opening_permit(context);
        self.release_first_writes(context);
        self.waiting_bytes = 0;
        for request in self.waiting.drain(..) {
            let refusal = Refusal::NotReady(NotReady::OpeningTerm);
            context.reply(request.connection, DataMessage::Refused { id: request.id, refusal });
        }
        for at in 0..self.followers.iter().count() {
            if !self.is_required(self.followers[at].replica, durable) {
                self.abort_fill(at, context);
            }
        }
    }
}

//! Tests of a reader's core (docs/internals/decisions/0021): it never writes, and attachments do not affect it.

use super::checker::{read, write};
use crate::zone::client::{ModelZone, config};
use ashlar_client_core::{
    ClientEffect, ClientInput, ClientOutbox, Fence, Io, OpError, OpId, WaitPolicy,
};
use ashlar_types::message::data::{DataMessage, Refusal};
use ashlar_types::{Epoch, Generation};

/// The effects of an input.
fn feed(zone: &mut ModelZone, input: ClientInput) -> ClientOutbox {
    let mut out = ClientOutbox::new();
    zone.core.handle(zone.now, input, &mut out);
    out
}

fn reader() -> ModelZone {
    let mut zone = ModelZone::new(1, WaitPolicy::Wait);
    zone.core.settings_mut().generation = Generation::READER;
    let configs = vec![config(0)];
    feed(&mut zone, ClientInput::Map { configs });
    zone
}

fn submit(zone: &mut ModelZone, op: u64, request: Io) -> ClientOutbox {
    feed(zone, ClientInput::Submit { op: OpId(op), request })
}

fn ended(out: &ClientOutbox) -> Option<OpError> {
    out.iter().find_map(|effect| match effect {
        ClientEffect::Complete { result, .. } => result.clone().err(),
        _ => None,
    })
}

#[test]
fn a_reader_sends_no_write() {
    for request in [write(0, 1), Io::Zero { offset: 0, len: 4096 }, Io::Zero { offset: 1, len: 1 }]
    {
        let out = submit(&mut reader(), 1, request);
        assert_eq!((out.len(), ended(&out)), (1, Some(OpError::ReadOnly)));
    }
}

#[test]
fn a_reader_goes_on_under_every_attachment() {
    let mut zone = reader();
    let out = submit(&mut zone, 1, read(0));
    let Some(ClientEffect::Connect { node, session }) = out.first() else { panic!("{out:?}") };
    let (node, session) = (*node, *session);
    let sent = |out: &ClientOutbox| {
        out.iter().find_map(|effect| match effect {
            ClientEffect::Send { message: DataMessage::Read { id, stamp, .. }, .. } => {
                Some((*id, *stamp))
            }
            _ => None,
        })
    };
    let (id, stamp) = sent(&feed(&mut zone, ClientInput::LinkUp { node, session })).unwrap();
    assert_eq!(stamp.generation, Generation::READER);
    let mut newer = config(0);
    (newer.generation, newer.epoch) = (Generation(9), Epoch(newer.epoch.0 + 1));
    let epoch = newer.epoch;
    let refusal = Refusal::WrongEpoch(newer.into());
    let message = DataMessage::Refused { id, refusal };
    let out = feed(&mut zone, ClientInput::Message { node, session, message });
    let (_, stamp) = sent(&out).unwrap();
    assert_eq!((stamp.epoch, stamp.generation), (epoch, Generation::READER));
    assert_eq!(zone.core.fenced(), None);
}

#[test]
fn a_reader_is_told_that_its_volume_was_deleted() {
    let mut zone = reader();
    submit(&mut zone, 1, read(0));
    let out = feed(&mut zone, ClientInput::NoVolume);
    assert_eq!(ended(&out), Some(OpError::Fenced(Fence::Deleted)));
    // An attached client is not fenced by this: after a mistake, its data may be all that is left.
    let mut zone = ModelZone::new(1, WaitPolicy::Wait);
    submit(&mut zone, 1, read(0));
    assert_eq!(ended(&feed(&mut zone, ClientInput::NoVolume)), None);
}

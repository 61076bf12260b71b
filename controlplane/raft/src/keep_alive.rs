//! Messages that prevent an election while a member is blocked on its disk and cannot serve Raft.
//!
//! They are a heartbeat and its response that carry only the term: no commit index, no read confirmation. So they
//! depend on nothing that must be persisted first, and may be sent any number of times.

use crate::message::{self, EncodedMessage, SenderStatus};
use crate::storage::RaftStorage;
use raft::prelude::{Message, MessageType};
use raft::{INVALID_ID, Raft, StateRole};

/// From a leader to all other members, or from a follower to its leader; none during an election. `reads` is as in
/// [`SenderStatus`].
pub(crate) fn keep_alives(raft: &Raft<RaftStorage>, reads: u32) -> Vec<(u64, EncodedMessage)> {
    let encode = |kind: MessageType, to: u64| {
        let mut message = Message::default();
        message.set_msg_type(kind);
        (message.from, message.to, message.term) = (raft.id, to, raft.term);
        (to, message::encode(message, SenderStatus { committed: 0, reads }))
    };
    match raft.state {
        StateRole::Leader => {
            let members = raft.store().voters().iter().chain(raft.store().learners());
            let others = members.filter(|id| **id != raft.id);
            others.map(|id| encode(MessageType::MsgHeartbeat, *id)).collect()
        }
        StateRole::Follower if raft.leader_id != INVALID_ID => {
            vec![encode(MessageType::MsgHeartbeatResponse, raft.leader_id)]
        }
        StateRole::Follower | StateRole::PreCandidate | StateRole::Candidate => Vec::new(),
    }
}

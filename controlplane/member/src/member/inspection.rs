//! The parts of a member that tests set up or check directly.

use crate::member::Member;
use crate::nodes::sessions::NodeStreams;
use crate::raft::storage::StateStorage;
use crate::zone::Zone;

impl Member {
    pub(crate) const fn shared(&self) -> &Zone {
        &self.zone
    }

    pub(crate) const fn shared_mut(&mut self) -> &mut Zone {
        &mut self.zone
    }

    pub(crate) const fn streams(&self) -> &NodeStreams {
        &self.leading.streams
    }

    pub(crate) const fn streams_mut(&mut self) -> &mut NodeStreams {
        &mut self.leading.streams
    }

    pub(crate) const fn storage(&self) -> &StateStorage {
        &self.storage
    }
}

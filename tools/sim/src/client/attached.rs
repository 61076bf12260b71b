//! Clients and their volumes. Each client has one volume, its own process and its own connections. Nodes, stores and
//! networks are shared, but no client may see another's writes.

use crate::client::SimClient;
use crate::world::{SimEvent, World};
use ashlar_types::{NodeId, SessionId, VolumeId};
use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut, Index, IndexMut};
use std::time::Duration;

/// The client of the first volume, which every run has: scenarios, operators and their rules are about this
/// volume.
pub(crate) const FIRST: usize = 0;

/// A client with its volume.
#[derive(Debug)]
pub(crate) struct AttachedClient {
    pub(crate) client: SimClient,
    /// Name of its volume.
    pub(crate) name: String,
    pub(crate) volume: VolumeId,
    /// Its connections: session number, and the connection ids of both directions, by node.
    pub(crate) sessions: BTreeMap<NodeId, (SessionId, u64, u64)>,
    /// Session number of its last connection to each node.
    pub(crate) last_sessions: BTreeMap<NodeId, SessionId>,
    /// Process counter: events of an earlier process are ignored.
    pub(crate) process: u64,
    /// A tick is scheduled.
    pub(crate) ticking: bool,
}

/// All clients, by number. None is ever removed, so a number always has its client.
#[derive(Debug, Default)]
pub(crate) struct SimClients(Vec<AttachedClient>);

impl Deref for SimClients {
    type Target = [AttachedClient];

    fn deref(&self) -> &[AttachedClient] {
        &self.0
    }
}

impl DerefMut for SimClients {
    fn deref_mut(&mut self) -> &mut [AttachedClient] {
        &mut self.0
    }
}

impl Index<usize> for SimClients {
    type Output = AttachedClient;

    fn index(&self, number: usize) -> &AttachedClient {
        let Some(client) = self.0.get(number) else { unreachable!("there is no client {number}") };
        client
    }
}

impl IndexMut<usize> for SimClients {
    fn index_mut(&mut self, number: usize) -> &mut AttachedClient {
        let client = self.0.get_mut(number);
        let Some(client) = client else { unreachable!("there is no client {number}") };
        client
    }
}

impl World {
    /// Adds a client that has attached its volume, and starts its workload.
    pub(crate) fn attached(&mut self, name: String, volume: VolumeId, client: SimClient) {
        let (number, process) = (self.clients.len(), 0);
        self.clients.0.push(AttachedClient {
            client,
            name,
            volume,
            sessions: BTreeMap::new(),
            last_sessions: BTreeMap::new(),
            process,
            ticking: false,
        });
        let work = SimEvent::Work { client: number, process };
        self.schedule_in(Duration::from_millis(1), work);
    }

    /// The first client.
    pub(crate) fn client(&self) -> Option<&SimClient> {
        self.clients.first().map(|first| &first.client)
    }

    /// The volume of the first client.
    pub(crate) fn volume(&self) -> Option<VolumeId> {
        self.clients.first().map(|first| first.volume)
    }

    /// The client of a volume, with its number.
    pub(crate) fn client_of(&self, volume: VolumeId) -> Option<(usize, &SimClient)> {
        let at = self.clients.iter().position(|known| known.volume == volume)?;
        self.clients.get(at).map(|known| (at, &known.client))
    }
}

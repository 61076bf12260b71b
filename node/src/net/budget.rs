//! The memory that the requests and unsent answers of all clients share.
//!
//! A connection may take more while it holds less than is free, as ports do in a switch with dynamic thresholds. So
//! busy connections get equal shares and leave room for another. One that holds next to nothing may always take a
//! request: no client waits for another, which may have stopped reading or wait for a stuck chunk.

/// Size of the budget: three connections get their full credit.
pub(super) const BUDGET_BYTES: usize = 128 << 20;
/// A connection that holds less may take one more request, even beyond the budget.
pub(super) const GUARANTEED_BYTES: usize = 128 << 10;

/// What all connections of clients hold.
#[derive(Debug, Default)]
pub(super) struct ClientBudget {
    held: usize,
}

impl ClientBudget {
    /// The limit of a connection that is charged with so many bytes.
    pub(super) fn share(&self, charged: usize) -> usize {
        (BUDGET_BYTES.saturating_sub(self.held - charged) / 2).max(GUARANTEED_BYTES)
    }

    /// Changes the charge of a connection.
    pub(super) const fn charge(&mut self, charged: &mut usize, bytes: usize) {
        self.held = self.held - *charged + bytes;
        *charged = bytes;
    }
}

//! The memory that the requests and unsent answers of all clients share.
//!
//! A connection may take more while it holds less than is free, as ports do in a switch with dynamic thresholds. So
//! busy connections get equal shares and leave room for another. One that holds next to nothing may always take a
//! request: no client waits for another, which may have stopped reading or wait for a stuck chunk.
//!
//! Connections that wait for their volume's limit hold their memory for long, so they share a second budget.

/// Size of the budget: three connections get their full credit.
pub(super) const BUDGET_BYTES: usize = 128 << 20;
/// A connection that holds less may take one more request, even beyond the budget.
pub(super) const GUARANTEED_BYTES: usize = 128 << 10;

/// What one connection holds, and of which budget.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct BudgetCharge {
    pub(super) bytes: usize,
    pub(super) is_throttled: bool,
}

/// What all connections of clients hold.
#[derive(Debug, Default)]
pub(super) struct ClientBudget {
    held: usize,
    held_throttled: usize,
}

impl ClientBudget {
    const fn held(&mut self, charge: BudgetCharge) -> &mut usize {
        if charge.is_throttled { &mut self.held_throttled } else { &mut self.held }
    }

    /// The limit of a connection with this charge.
    pub(super) fn share(&mut self, charged: BudgetCharge) -> usize {
        (BUDGET_BYTES.saturating_sub(*self.held(charged) - charged.bytes) / 2).max(GUARANTEED_BYTES)
    }

    /// Changes the charge of a connection.
    pub(super) const fn charge(&mut self, charged: &mut BudgetCharge, new: BudgetCharge) {
        *self.held(*charged) -= charged.bytes;
        *self.held(new) += new.bytes;
        *charged = new;
    }
}

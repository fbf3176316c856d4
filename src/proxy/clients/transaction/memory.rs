//! Limits the memory of watched keys and queued commands, per client and per worker.

use super::{ITEM_BYTES, Transaction};
use crate::protocol::errors;
use crate::proxy::clients::client::Client;
use crate::proxy::clients::core::BackendState;
use crate::proxy::process::{WorkerLimits, WorkerStats};

/// The total size of all transactions of a worker's clients.
#[derive(Debug, Default)]
pub struct TransactionMemory(usize);

impl TransactionMemory {
    pub const fn bytes(&self) -> usize {
        self.0
    }

    /// Updates the total with a client's current size, and the number of clients that watch keys.
    pub(crate) fn update<B: BackendState>(&mut self, client: &mut Client<B>, stats: &WorkerStats) {
        let transaction = client.session.transaction();
        let bytes = transaction.map_or(0, Transaction::bytes);
        set_watching(client, transaction.is_some_and(Transaction::watches), stats);
        self.0 = self.0 - std::mem::replace(&mut client.transaction_bytes, bytes) + bytes;
    }

    /// Removes a disconnecting client from both.
    pub(crate) fn release<B: BackendState>(&mut self, client: &mut Client<B>, stats: &WorkerStats) {
        set_watching(client, false, stats);
        self.0 -= client.transaction_bytes;
    }

    /// The error to return if adding requests or keys of these lengths to a client's transaction would exceed a limit.
    pub(crate) fn refusal<B: BackendState>(
        &self,
        client: &Client<B>,
        lengths: impl IntoIterator<Item = usize>,
        limits: &WorkerLimits,
    ) -> Option<String> {
        let bytes: usize = lengths.into_iter().map(|length| length + ITEM_BYTES).sum();
        if client.transaction_bytes + bytes > limits.transaction_bytes_max {
            return Some(errors::too_large("the transaction", limits.transaction_bytes_max));
        }
        (self.0 + bytes > limits.transactions_bytes_max).then(|| errors::TRANSACTIONS_FULL.to_owned())
    }
}

fn set_watching<B: BackendState>(client: &mut Client<B>, is_watching: bool, stats: &WorkerStats) {
    let was_watching = std::mem::replace(&mut client.is_watching, is_watching);
    stats.clients_watching.set(stats.clients_watching.get() + u64::from(is_watching) - u64::from(was_watching));
}

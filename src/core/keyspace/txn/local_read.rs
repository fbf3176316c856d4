//! Runs a `PFCOUNT` at the coordinator once all its operands have arrived there, instead of sending them on to a host.
//!
//! Nothing meters the coordinator's run, so only an attempt's first operations qualify, and their work is linear in the answers. Later ones
//! keep their host, which counts their steps and may use a fork. So do the calls of scripts, which pay what the host reports.
//!
//! The set operations always keep their host, because rebuilding one more set costs more than it saves.

use super::commands::{Loans, PendingReply, TxnCall};
use super::parts::Halt;
use super::spare::SpareKeyspace;
use crate::protocol::command::CommandId;
use crate::protocol::internal::txn::{Operation, OperationAnswer};
use crate::protocol::wire::Wire;

const PFCOUNT: CommandId = CommandId::named("pfcount");
/// The most operations of an attempt up to such a command. Each brings at most 16 KiB, so all reads take about 10 ms at worst.
const OPERATIONS_MAX: usize = 512;

impl TxnCall<'_> {
    /// The reply, or `None` if the command needs a host.
    pub(super) fn read_locally(&mut self, loans: &Loans<'_>) -> Result<Option<PendingReply>, Halt> {
        let names_each_once = loans.len() == self.args.len() - 1;
        if self.spec.id != PFCOUNT || self.is_script || !names_each_once || self.parts.position() > OPERATIONS_MAX {
            return Ok(None);
        }
        for loan in loans.values() {
            if !matches!(self.parts.answer(*loan)?, OperationAnswer::Lent { .. } | OperationAnswer::Nothing) {
                return Ok(None);
            }
        }
        if !self.parts.is_certain() {
            // The reply of a speculative run is never final.
            return Ok(Some(PendingReply::Ok));
        }
        let mut keyspace = SpareKeyspace::new(self.parts.header.expect("a run has begun"));
        for (&(database, key), loan) in loans {
            keyspace.own(database.slot(key));
            if let OperationAnswer::Lent { value } = self.parts.answer(*loan)? {
                keyspace.with_keys(database, |keys| keys.put_lent(key, value));
            }
        }
        let request = self.args.bytes();
        let command = Operation::Command { selection: self.selection, resp3: self.resp3, seed: 0, request };
        let mut answer = Vec::new();
        keyspace.prepare(command, &mut answer);
        keyspace.recycle();
        match OperationAnswer::decoded(&answer) {
            Some(OperationAnswer::Reply { reply }) => Ok(Some(PendingReply::Ready(reply.to_vec()))),
            _ => Ok(None),
        }
    }
}

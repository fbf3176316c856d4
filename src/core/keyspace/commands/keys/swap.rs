//! SWAPDB of two whole databases within one shard. `txn::swap` handles those of different shards.

use crate::keyspace::call::replace::SWAPPED_KEYS_MAX;
use crate::keyspace::call::{CommandResult, Commands, NOT_OF_A_SHARD, Write, WriteCall};
use crate::protocol::command::swapped_databases;
use crate::topology::history::SWAP_FROM;

pub const COMMANDS: Commands = &[("swapdb", Write(swapdb))];

const TOO_MANY_KEYS: &str = "ERR SWAPDB moves at most 200000 keys; flush the database that is no longer needed first, or have clients SELECT the other one";

fn swapdb(call: &mut WriteCall<'_>) -> CommandResult {
    if call.keyspace.level() < SWAP_FROM {
        return Err(NOT_OF_A_SHARD.into());
    }
    if let Some([one, other]) = swapped_databases(call.args, call.keyspace.selection())? {
        if call.keyspace.keys_of(one).all + call.keyspace.keys_of(other).all > SWAPPED_KEYS_MAX {
            return Err(TOO_MANY_KEYS.into());
        }
        let [of_one, of_other] = [one, other].map(|database| call.keyspace.contents(database));
        call.keyspace.within(one).replace_database(of_other.origin, of_other.keys());
        call.keyspace.within(other).replace_database(of_one.origin, of_one.keys());
    }
    call.reply.ok();
    Ok(())
}

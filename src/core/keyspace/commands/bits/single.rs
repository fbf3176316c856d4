//! GETBIT and SETBIT.

use super::offset;
use crate::keyspace::call::events::EventClass;
use crate::keyspace::call::{CommandResult, Commands, Read, ReadCall, Write, WriteCall};
use crate::keyspace::store::limits::ValueLimits;
use crate::keyspace::store::slot_data::Changed;
use crate::protocol::errors;
use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::request::Args;

pub const COMMANDS: Commands = &[("setbit", Write(setbit)), ("getbit", Read(getbit))];

fn getbit(call: &mut ReadCall<'_>) -> CommandResult {
    let offset = offset::parse(call.args.get(2), None, call.keyspace.limits())?;
    let at = (offset >> 3) as usize;
    let bit_in = |bytes: &[u8]| bytes.first().map_or(0, |byte| byte >> (7 - (offset & 7)) & 1);
    let bit = call.text(call.args.get(1))?.map_or(0, |text| text.with_range(at..at + 1, bit_in));
    call.reply.integer(i64::from(bit));
    Ok(())
}

fn setbit(call: &mut WriteCall<'_>) -> CommandResult {
    let offset = offset::parse(call.args.get(2), None, call.keyspace.limits())?;
    let bit = parse_i64(call.args.get(3)).and_then(|bit| u8::try_from(bit).ok()).filter(|&bit| bit <= 1);
    let bit = bit.ok_or(errors::BIT_VALUE)?;
    let shift = 7 - (offset & 7);
    let at = (offset >> 3) as usize;
    let set = |bytes: &mut [u8]| {
        let old = bytes[0] >> shift & 1;
        bytes[0] = bytes[0] & !(1 << shift) | bit << shift;
        (Changed::when(old != bit), old)
    };
    let (changed, old) = offset::edit_up_to(call, call.args.get(1), offset, |string| string.edit(at..at + 1, set))?;
    if changed == Changed::Yes {
        call.notify(EventClass::String, "setbit", call.args.get(1));
    }
    call.reply.integer(i64::from(old));
    Ok(())
}

/// The length to which SETBIT extends a shorter string, or `None` if the offset is invalid.
pub fn reach_of_setbit(args: Args<'_>, limits: ValueLimits) -> Option<u64> {
    offset::parse(args.get(2), None, limits).ok().map(|offset| (offset >> 3) + 1)
}

#[cfg(test)]
mod tests {
    use crate::keyspace::tests::{apply, read, whole};
    use crate::topology::Database;

    #[test]
    fn bits_that_are_as_they_were_leave_the_version_and_the_sums_right() {
        let mut keyspace = whole();
        for (line, rises) in [
            ("SET k 12345678", true),
            ("SETBIT k 7 1", false),
            ("SETBIT k 7 0", true),
            ("SETBIT k 7 0", false),
            ("SETBIT k 1000 0", true),
            ("BITFIELD k SET u8 0 48 GET u8 8", false),
            ("BITFIELD k SET u8 0 49 SET u8 0 48", true),
            ("BITFIELD k OVERFLOW FAIL INCRBY u8 0 250", false),
            ("BITFIELD k INCRBY u8 0 0", false),
            ("BITFIELD k INCRBY u8 0 1", true),
            ("BITFIELD k SET u8 2000 0", true),
        ] {
            let before = keyspace.version_of(Database::FIRST, b"k");
            apply(&mut keyspace, 1, line);
            assert_eq!(keyspace.version_of(Database::FIRST, b"k") > before, rises, "{line}");
        }
        assert_eq!(read(&keyspace, 1, "OBJECT ENCODING k"), "$3\r\nraw\r\n");
        apply(&mut keyspace, 1, "DEL k");
        assert_eq!(keyspace.usage().bytes, 0, "a number became bytes without another version");
    }
}

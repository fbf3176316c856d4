//! The payload of `FUNCTION DUMP` and `FUNCTION RESTORE`: an opcode and the source code for each library, followed by the footer.

use std::borrow::Cow;

use super::input::Input;
use super::output::Output;
use super::write::write_string;
use super::{RdbError, seal, unseal};

const OPCODE_FUNCTION: u8 = 245;
const VERSION_OF_REDIS_7_0: u16 = 10;

/// Encodes library sources as a payload.
pub fn dump_libraries<'a>(sources: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut payload = Vec::new();
    sources.for_each(|source| write_library(&mut payload, source));
    seal(&mut payload, VERSION_OF_REDIS_7_0);
    payload
}

pub(super) fn write_library(out: &mut impl Output, source: &[u8]) {
    out.put(&[OPCODE_FUNCTION]);
    write_string(out, source);
}

/// Decodes the library sources in a payload, with `bytes_max` as the size limit.
pub fn decode_libraries(payload: &[u8], bytes_max: usize) -> Result<Vec<Cow<'_, [u8]>>, RdbError> {
    if payload.len() > bytes_max {
        return Err(RdbError::TooLarge);
    }
    let (mut input, mut sources) = (Input::new(unseal(payload)?, bytes_max, bytes_max), Vec::new());
    while !input.is_empty() {
        if input.byte()? != OPCODE_FUNCTION {
            return Err(RdbError::Malformed("given type is not a function"));
        }
        sources.push(input.string()?.into_bytes());
    }
    Ok(sources)
}

//! `string.find`, `match`, `gmatch` and `gsub`.

use super::arguments::StringBuilder;
use super::pattern::{PatternCapture, PatternMatch, PatternMatcher};
use super::string::span;
use crate::lua::machine::{NativeCode, NativeState};
use crate::lua::meter::{price, size};
use crate::lua::{Lua, LuaHost, LuaResult, LuaString, LuaValue};

/// Iterates over the matches of a pattern in a subject.
#[derive(Clone, Copy)]
pub struct OpenSearch {
    subject: LuaString,
    pattern: LuaString,
    is_anchored: bool,
    /// Where the next search starts. Past the subject's end if no more matches are possible.
    from: usize,
}

impl OpenSearch {
    pub fn strings(&self) -> [LuaValue; 2] {
        [self.subject.into(), self.pattern.into()]
    }

    fn of_arguments(lua: &mut Lua) -> LuaResult<Self> {
        let (subject, pattern) = (lua.string_at(1)?, lua.c_string_at(2)?);
        Ok(Self { subject, pattern, is_anchored: lua.bytes(pattern).starts_with(b"^"), from: 0 })
    }

    /// A search that starts at the position in the third argument.
    fn with_start(lua: &mut Lua) -> LuaResult<Self> {
        let search = Self::of_arguments(lua)?;
        Ok(Self { from: span(search.subject, lua.optional(3, Lua::long_at)?.unwrap_or(1), -1).start, ..search })
    }

    fn next(&mut self, lua: &mut Lua, found: &mut PatternMatch) -> LuaResult<bool> {
        let (subject, pattern) = (lua.bytes(self.subject), &lua.bytes(self.pattern)[usize::from(self.is_anchored)..]);
        let last = if self.is_anchored { self.from.min(subject.len()) } else { subject.len() };
        lua.meter.spend(2);
        let mut matcher = PatternMatcher { subject, meter: &lua.meter, found };
        let is_found = matcher.search(pattern, self.from..last + 1).map_err(|text| lua.error(text))?;
        self.from = if is_found && !self.is_anchored { found.whole.end.max(found.whole.start + 1) } else { usize::MAX };
        Ok(is_found)
    }

    /// Returns a capture. For a pattern without captures, the first one is the whole match.
    fn capture(&self, lua: &mut Lua, found: &PatternMatch, index: usize) -> LuaResult<LuaValue> {
        lua.meter.charge(1)?;
        match found.captures[..found.count].get(index) {
            Some(&PatternCapture::Text(start, end)) => Ok(lua.substring(self.subject, start as usize..end as usize)),
            Some(&PatternCapture::Position(at)) => Ok(f64::from(at + 1).into()),
            Some(_) => Err(lua.error("unfinished capture")),
            None if index == 0 => Ok(lua.substring(self.subject, found.whole.clone())),
            None => Err(lua.error("invalid capture index")),
        }
    }

    fn give_captures(&self, lua: &mut Lua, found: &PatternMatch, at_least: usize) -> LuaResult<usize> {
        let count = found.count.max(at_least);
        (0..count).try_for_each(|index| self.capture(lua, found, index).and_then(|value| lua.push(value)))?;
        Ok(count)
    }

    /// Appends a replacement in which `%1` stands for a capture.
    fn expand(
        &self,
        lua: &mut Lua,
        found: &PatternMatch,
        template: LuaString,
        out: &mut StringBuilder,
    ) -> LuaResult<()> {
        let mut at = 0;
        while at < template.len() {
            let rest = &lua.bytes(template)[at..];
            let Some(plain) = memchr::memchr(b'%', rest) else {
                return lua.append_part(out, template, at..template.len());
            };
            let escaped = rest.get(plain + 1).copied().unwrap_or(0);
            lua.append_part(out, template, at..at + plain)?;
            match escaped {
                b'0' => lua.append_part(out, self.subject, found.whole.clone())?,
                b'1'..=b'9' => {
                    let capture = self.capture(lua, found, usize::from(escaped - b'1'))?;
                    lua.display(capture).and_then(|text| lua.append(out, text))?;
                }
                other => out.bytes.push(other),
            }
            at += plain + 2;
        }
        Ok(())
    }

    /// Appends the replacement that a table or function provides for a match.
    fn substitute(
        &self,
        lua: &mut Lua,
        host: &mut dyn LuaHost,
        found: &PatternMatch,
        out: &mut StringBuilder,
    ) -> LuaResult<()> {
        let (source, slot) = (lua.argument(3), lua.thread.top);
        let value = if let LuaValue::Table(_) = source {
            let key = self.capture(lua, found, 0)?;
            lua.index(host, source, key, None)?
        } else {
            lua.push(source)?;
            self.give_captures(lua, found, 1)?;
            lua.call_nested(host, slot, lua.thread.top, 1)?;
            lua.thread.top = slot;
            lua.thread.stack[slot]
        };
        match lua.to_text(value)? {
            Some(text) => lua.append(out, text),
            None if value.is_true() => Err(lua.error(format!("invalid replacement value (a {})", value.type_name()))),
            None => lua.append_part(out, self.subject, found.whole.clone()),
        }
    }
}

pub fn find(lua: &mut Lua) -> LuaResult<usize> {
    let (mut search, mut found) = (OpenSearch::with_start(lua)?, PatternMatch::default());
    lua.meter.charge(search.pattern.len() / price::SCANNED_BYTES_PER_STEP)?;
    let is_special = |byte: &u8| matches!(byte, b'^' | b'$' | b'*' | b'+' | b'?' | b'.' | b'(' | b'[' | b'%' | b'-');
    if lua.argument(4).is_true() || !lua.bytes(search.pattern).iter().any(is_special) {
        let needle = lua.string_at(2)?;
        let Some(offset) = find_plain(lua, &lua.bytes(search.subject)[search.from..], lua.bytes(needle))? else {
            return lua.give(LuaValue::Nil);
        };
        found.whole = search.from + offset..search.from + offset + needle.len();
    } else if !search.next(lua, &mut found)? {
        return lua.give(LuaValue::Nil);
    }
    let ends = [found.whole.start + 1, found.whole.end].map(|end| LuaValue::Number(end as f64));
    Ok(lua.give_all(&ends)? + search.give_captures(lua, &found, 0)?)
}

/// Searches by the first byte, so that the cost is known. A smarter algorithm's time depends on the input in ways that cannot be metered.
fn find_plain(lua: &Lua, subject: &[u8], needle: &[u8]) -> LuaResult<Option<usize>> {
    let Some(first) = needle.first() else { return Ok(Some(0)) };
    let mut found = None;
    for at in memchr::memchr_iter(*first, &subject[..(subject.len() + 1).saturating_sub(needle.len())]) {
        lua.meter.charge(1 + needle.len() / price::BULK_BYTES_PER_STEP)?;
        if subject[at..].starts_with(needle) {
            found = Some(at);
            break;
        }
    }
    lua.meter.charge(2 + found.unwrap_or(subject.len()) / price::BULK_BYTES_PER_STEP).map(|()| found)
}

pub fn first_match(lua: &mut Lua) -> LuaResult<usize> {
    let (mut search, mut found) = (OpenSearch::with_start(lua)?, PatternMatch::default());
    if search.next(lua, &mut found)? { search.give_captures(lua, &found, 1) } else { lua.give(LuaValue::Nil) }
}

pub fn gmatch(lua: &mut Lua) -> LuaResult<usize> {
    let search = OpenSearch { is_anchored: false, ..OpenSearch::of_arguments(lua)? };
    lua.meter.allocate(size::SEARCH)?;
    let iterator =
        lua.native_with(NativeCode::Leaf(next_match), NativeState::Search(lua.library.searches.len() as u32))?;
    lua.library.searches.push(search);
    lua.give(iterator)
}

fn next_match(lua: &mut Lua) -> LuaResult<usize> {
    let index = lua.native_state();
    let (mut search, mut found) = (lua.library.searches[index], PatternMatch::default());
    let is_found = search.next(lua, &mut found)?;
    lua.library.advance_search(index, search);
    if is_found { search.give_captures(lua, &found, 1) } else { Ok(0) }
}

pub fn gsub(lua: &mut Lua, host: &mut dyn LuaHost) -> LuaResult<usize> {
    let (mut search, mut found) = (OpenSearch::of_arguments(lua)?, PatternMatch::default());
    let (most, template) = (lua.optional(4, Lua::int_at)?.unwrap_or(i64::MAX), lua.to_text(lua.argument(3))?);
    let is_valid = template.is_some() || matches!(lua.argument(3), LuaValue::Table(_) | LuaValue::Function(_));
    lua.require(is_valid, 3, "string/function/table expected")?;
    let (mut out, mut copied, mut count) = (lua.builder(), 0, 0);
    while count < most && search.next(lua, &mut found)? {
        lua.append_part(&mut out, search.subject, copied..found.whole.start)?;
        match template {
            Some(template) => search.expand(lua, &found, template, &mut out)?,
            // A string that was converted from a number is not on the stack.
            None => lua.pinning(&search.strings(), |lua| search.substitute(lua, host, &found, &mut out))?,
        }
        (copied, count) = (found.whole.end, count + 1);
    }
    if count == 0 {
        return lua.give_all(&[search.subject.into(), 0.0.into()]);
    }
    lua.append_part(&mut out, search.subject, copied..search.subject.len())?;
    Ok(lua.give_built(out)? + lua.give(count as f64)?)
}

//! JSON Merge Patch (RFC 7396).

use super::compare::sorted_members;
use super::{Budget, DOCUMENT_BYTES_MAX, Json, JsonError, Kind, Node};

/// The result of patching a value, or an absent one. Members keep their order, and new ones follow them.
pub fn merge(target: Option<Node<'_>>, patch: Node<'_>, budget: &mut Budget) -> Result<Json, JsonError> {
    let mut out = Vec::new();
    write_merged(target, patch, &mut out, budget)?;
    if out.len() > DOCUMENT_BYTES_MAX {
        return Err(JsonError::TooLarge);
    }
    out.shrink_to_fit();
    Ok(Json(out))
}

fn write_merged(
    target: Option<Node<'_>>,
    patch: Node<'_>,
    out: &mut Vec<u8>,
    budget: &mut Budget,
) -> Result<(), JsonError> {
    if patch.kind() != Kind::Object {
        budget.scan(patch.text().len())?;
        out.extend_from_slice(patch.text());
        return Ok(());
    }
    let changes = sorted_members(patch, budget)?;
    let index_of = |member: Node<'_>| changes.binary_search_by_key(&member.name(), |change| change.name()).ok();
    let mut is_applied = vec![false; changes.len()];
    out.push(b'{');
    if let Some(target) = target.filter(|target| target.kind() == Kind::Object) {
        budget.scan(target.text().len())?;
        for member in target.children() {
            budget.scan(0)?;
            let Some(index) = index_of(member) else {
                out.extend_from_slice(member.label());
                out.extend_from_slice(member.text());
                out.push(b',');
                continue;
            };
            is_applied[index] = true;
            write_member(Some(member), changes[index], out, budget)?;
        }
    }
    for change in patch.children().filter(|change| index_of(*change).is_some_and(|index| !is_applied[index])) {
        write_member(None, change, out, budget)?;
    }
    out.pop_if(|byte| *byte == b',');
    out.push(b'}');
    budget.release_matches(changes.len());
    Ok(())
}

/// Writes a patched member and a comma, unless the change removes it.
fn write_member(
    member: Option<Node<'_>>,
    change: Node<'_>,
    out: &mut Vec<u8>,
    budget: &mut Budget,
) -> Result<(), JsonError> {
    if change.kind() != Kind::Null {
        out.extend_from_slice(change.label());
        write_merged(member, change, out, budget)?;
        out.push(b',');
    }
    Ok(())
}

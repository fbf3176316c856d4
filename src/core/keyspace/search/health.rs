//! A shard's part of `FT.INFO`.

use super::charge;
use super::doc_id::slot_of;
use super::extract::Extractor;
use super::indexes::Index;
use super::trees::DocumentRef;
use super::view::View;
use crate::keyspace::Keyspace;
use crate::protocol::search::{Allowance, IndexCounts, IndexHealth, SearchResult};
use crate::protocol::wire::Wire;

impl Keyspace {
    pub(super) fn put_counts(
        &self,
        view: &View<'_>,
        index: Option<&Index>,
        allowance: &mut Allowance,
        out: &mut Vec<u8>,
    ) -> SearchResult {
        let mut totals = view.current_totals()?;
        charge((view.trees.totals().rejected - totals.rejected) as usize)?;
        let mut rejected = view.trees.rejected().find(|document| view.is_current(document.doc_id));
        view.visit_stale(false, allowance, &mut |document, row, _| {
            totals.add(row, view.definition);
            if row.is_rejected() && rejected.is_none_or(|first| document < first) {
                rejected = Some(document);
            }
            Ok(())
        })?;
        let has_backlog = index.is_some_and(|index| index.has_backlog(self));
        let lacks_room = index.is_some_and(Index::lacks_room);
        let backlog_keys = if has_backlog || lacks_room { view.stale_key_count() as u64 } else { 0 };
        let stale_slots = view.stale_slot_count() as u64;
        let builds_slots = index.map_or_else(|| !self.indexes.has_failed(view.definition), Index::is_indexing);
        let is_indexing = has_backlog && backlog_keys > 0 || stale_slots > 0 && builds_slots;
        let bytes = view.trees.bytes() * view.covered.len() as u64 / self.owned().len().max(1) as u64;
        IndexCounts { documents: totals.documents, rejected: totals.rejected, bytes, stale_slots, is_indexing }
            .put(out);
        let reason = rejected.map(|document| self.rejection_of(document, view, allowance)).transpose()?.flatten();
        let rejection = rejected.map(|document| document.key).zip(reason.as_ref().map(String::as_bytes));
        IndexHealth { backlog_keys, rejection }.put(out);
        Ok(())
    }

    /// An index does not keep the reasons, so the document is extracted again.
    fn rejection_of(
        &self,
        document: DocumentRef<'_>,
        view: &View<'_>,
        allowance: &mut Allowance,
    ) -> SearchResult<Option<String>> {
        let record = self.document(document)?;
        let mut extractor = Extractor::new(view.definition, false)?;
        extractor.extract(record, self.search_time_ms(slot_of(document.doc_id)), allowance)?;
        Ok(extractor.rejection(record))
    }
}

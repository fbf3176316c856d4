//! Which terms of a query add to its scores.

use super::{Clause, Query, Term};

impl Query {
    pub fn has_score(&self, term: usize) -> bool {
        match self.terms[term] {
            Term::Word(_) => true,
            Term::Pattern(_) => self.scores_patterns,
            Term::Tag { .. } | Term::TagPattern { .. } => self.scores_tags,
        }
    }

    /// The terms that have an entry in the [statistics](crate::protocol::search::Statistics), in order.
    pub fn counted_terms(&self) -> impl Iterator<Item = usize> {
        (0..self.terms.len()).filter(|term| self.has_score(*term))
    }

    /// Visits the clauses about text and tags that can add to the score of `clause`.
    pub fn visit_scored<'a>(&self, clause: &'a Clause, visit: &mut dyn FnMut(&'a Clause)) {
        match clause {
            Clause::And(clauses) | Clause::Or(clauses) => clauses.iter().for_each(|it| self.visit_scored(it, visit)),
            Clause::Optional(inner) | Clause::Weighted(_, inner) => self.visit_scored(inner, visit),
            Clause::Text { term, .. } if self.has_score(*term) => visit(clause),
            Clause::Tags { .. } if self.scores_tags => visit(clause),
            Clause::Phrase { words, .. } if !words.is_empty() => visit(clause),
            _ => {}
        }
    }

    pub fn is_scored(&self, clause: &Clause) -> bool {
        let mut is_scored = self.has_classic_scores;
        self.visit_scored(clause, &mut |_| is_scored = true);
        is_scored
    }

    /// Whether two matches can have different scores. Those of a filter that requires some tags cannot.
    pub fn scores_differ(&self, clause: &Clause) -> bool {
        match clause {
            Clause::And(clauses) => clauses.iter().any(|it| self.scores_differ(it)),
            Clause::Weighted(_, inner) => self.scores_differ(inner),
            Clause::Tags { terms, .. } if terms.len() == 1 => self.has_classic_scores,
            _ => self.is_scored(clause),
        }
    }
}

//! Spelling suggestions by edit distance.

/// The candidate with the smallest edit distance from `word`. Ties go to the first.
pub fn nearest<'a>(word: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    // Only a prefix is compared, which bounds the cost for hostile input.
    let word: Vec<char> = word.chars().take(super::NAME_BYTES_MAX).collect();
    candidates.into_iter().min_by_key(|candidate| edits(&word, candidate))
}

/// The case-insensitive edit distance, counting insertions, deletions, substitutions and adjacent transpositions.
fn edits(word: &[char], candidate: &str) -> usize {
    let candidate: Vec<char> = candidate.chars().collect();
    let mut rows = vec![(0..=candidate.len()).collect::<Vec<_>>()];
    for (i, a) in word.iter().enumerate() {
        let mut row = vec![i + 1];
        for (j, b) in candidate.iter().enumerate() {
            let replaced = rows[i][j] + usize::from(!a.eq_ignore_ascii_case(b));
            let mut fewest = replaced.min(rows[i][j + 1] + 1).min(row[j] + 1);
            if i > 0 && j > 0 && *a == candidate[j - 1] && word[i - 1] == *b {
                fewest = fewest.min(rows[i - 1][j - 1] + 1);
            }
            row.push(fewest);
        }
        rows.push(row);
    }
    rows[word.len()][candidate.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nearest_word_is_the_one_with_the_fewest_edits() {
        let known = ["name", "nodes", "weight"];
        for (word, expected) in [("nmae", "name"), ("node", "nodes"), ("WEIGHT", "weight"), ("wieght", "weight")] {
            assert_eq!(nearest(word, known), Some(expected), "{word}");
        }
        assert_eq!(nearest("x", []), None);
    }
}

//! Spelling suggestions by edit distance.

/// The candidate with the smallest edit distance from `word`. Ties go to the first.
pub fn nearest<'a>(word: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    // Only a prefix is compared, which bounds the cost for hostile input.
    let word = String::from_iter(word.chars().take(super::NAME_BYTES_MAX)).to_ascii_lowercase();
    candidates.into_iter().min_by_key(|candidate| strsim::osa_distance(&word, &candidate.to_ascii_lowercase()))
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

//! Suggestions for mistyped words.

/// Returns the known word that is most similar to `word`, if the difference is small enough for a typing error.
#[must_use]
pub fn nearest<'k>(word: &str, known: &[&'k str]) -> Option<&'k str> {
    let allowed = (word.chars().count() / 3).clamp(1, 3);
    // The comparison takes longer with each character, and the word comes from a user.
    let start: String = word.chars().take(64).collect();
    known
        .iter()
        .map(|candidate| (strsim::osa_distance(&start, candidate), *candidate))
        .filter(|(distance, _)| *distance <= allowed)
        .min()
        .map(|(_, candidate)| candidate)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_similar_word_is_suggested() {
        let known = ["image", "environment", "ports", "profiles", "data-dir"];
        for (word, near) in [
            ("imgae", Some("image")),
            ("enviroment", Some("environment")),
            ("port", Some("ports")),
            ("profile", Some("profiles")),
            ("data_dir", Some("data-dir")),
            ("zz", None),
        ] {
            assert_eq!(nearest(word, &known), near, "{word}");
        }
    }
}

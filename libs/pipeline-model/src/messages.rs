//! Prepares the user's text for display, and suggests a name.

/// Truncates user-supplied text for use in a message, and escapes its invisible characters.
pub fn excerpt(text: &str) -> String {
    const CHARS_MAX: usize = 80;
    let mut out = runyard_types::escape_invisible(text, CHARS_MAX);
    if text.chars().nth(CHARS_MAX).is_some() {
        out.push('…');
    }
    out
}

/// Returns the candidate most similar to `word`, if it is close enough for a "did you mean"
/// suggestion.
pub fn closest_match<'c>(
    word: &str,
    candidates: impl IntoIterator<Item = &'c str>,
) -> Option<&'c str> {
    if word.len() > 128 {
        return None;
    }

    let lowercase = word.to_lowercase();
    let (similarity, best) = candidates
        .into_iter()
        .map(|candidate| {
            // Accept a one-letter typo even in words too short to score well on Jaro-Winkler
            // similarity.
            let is_typo = lowercase.len() > 1 && strsim::osa_distance(&lowercase, candidate) <= 1;
            let min_similarity = if is_typo { 0.85 } else { 0.0 };
            (strsim::jaro_winkler(&lowercase, candidate).max(min_similarity), candidate)
        })
        .fold((0.0, None), |(best_score, best), (score, candidate)| {
            if score > best_score { (score, Some(candidate)) } else { (best_score, best) }
        });
    if similarity >= 0.8 { best } else { None }
}

/// Returns a git requirement without the URL's user and password, for display.
pub fn without_credentials(key: &str) -> String {
    let Some((scheme, rest)) = key.split_once("://") else { return key.to_owned() };
    let authority = rest.split('/').next().unwrap_or_default();
    let host_start = authority.rfind('@').map_or(0, |index| index + 1);
    format!("{scheme}://{}", &rest[host_start..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_similar_names_are_suggested() {
        assert_eq!(closest_match("gpus", ["cpu", "gpu", "memory"]), Some("gpu"));
        assert_eq!(closest_match("Timeout", ["timeout"]), Some("timeout"));
        assert_eq!(closest_match("tga", ["branch", "tag"]), Some("tag"));
        assert_eq!(closest_match("zebra", ["cpu", "gpu", "memory"]), None);
    }
}

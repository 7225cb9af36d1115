//! Redacts secrets that callers put in the wrong field, such as a whole token instead of its ID.

/// Maximum length of a token ID. Secrets are longer.
const ID_CHARS_MAX: usize = 16;
/// Token prefixes; see `runyard_transport::token`.
const TOKEN_PREFIXES: [&str; 2] = ["runyard_", "ry1."];

/// Returns `text` with each token's secret replaced by `…`. Token IDs are kept.
pub(super) fn redact(text: &str) -> String {
    let mut redacted = String::with_capacity(text.len());
    let mut rest = text;
    let next_prefix_end = |rest: &str| {
        let ends = TOKEN_PREFIXES
            .iter()
            .filter_map(|prefix| rest.find(prefix).map(|start| start + prefix.len()));
        ends.min()
    };

    while let Some(token_start) = next_prefix_end(rest) {
        redacted.push_str(&rest[..token_start]);
        let is_token_char = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '.');
        let token = &rest[token_start..];
        let end = token.find(|c| !is_token_char(c)).unwrap_or(token.len());
        for piece in token[..end].split_inclusive(['_', '.']) {
            let value = piece.trim_end_matches(['_', '.']);
            redacted.push_str(if value.len() > ID_CHARS_MAX { "…" } else { value });
            redacted.push_str(&piece[value.len()..]);
        }
        rest = &token[end..];
    }
    redacted + rest
}

#[cfg(test)]
mod tests {
    use runyard_transport::ca::Ca;
    use runyard_transport::token::{JoinToken, UserToken};

    use super::*;

    #[test]
    fn redaction_keeps_token_id_and_removes_secret() {
        let user = UserToken::generate();
        let pin = Ca::create("test", std::time::SystemTime::now()).expect("a CA").pin();
        let join = JoinToken::generate(pin);
        let text = format!("no `{}`, é {}x {}", user.expose(), user.expose(), join.expose());
        let redacted = redact(&text);
        for secret in [user.secret.expose(), join.secret.expose()] {
            assert!(!redacted.contains(&secret[..ID_CHARS_MAX + 1]), "{redacted}");
        }
        assert!(redacted.contains(&format!("`runyard_{}_…`, é", user.id)), "{redacted}");
        assert!(redacted.contains(join.id.as_str()), "{redacted}");
        for plain in ["", "digits-1", "runyard_", "ry1.", "https://x/runyard_a_b?c=d e"] {
            assert_eq!(redact(plain), plain);
        }
    }
}

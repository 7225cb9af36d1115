//! Redacts secrets that callers put in the wrong field, such as a whole token instead of its ID.

/// Maximum length of a token ID. Secrets are longer.
const ID_CHARS: usize = 16;
/// Token prefixes; see `runyard_transport::token`.
const BEGINNINGS: [&str; 2] = ["runyard_", "ry1."];

/// Returns `text` with each token's secret replaced by `…`. Token IDs are kept.
pub(super) fn redact(text: &str) -> String {
    let (mut kept, mut rest) = (String::with_capacity(text.len()), text);
    let next = |rest: &str| {
        let ends = BEGINNINGS.iter().filter_map(|one| rest.find(one).map(|at| at + one.len()));
        ends.min()
    };
    while let Some(begin) = next(rest) {
        kept.push_str(&rest[..begin]);
        let is_part = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '.');
        let token = &rest[begin..];
        let end = token.find(|c| !is_part(c)).unwrap_or(token.len());
        for piece in token[..end].split_inclusive(['_', '.']) {
            let value = piece.trim_end_matches(['_', '.']);
            kept.push_str(if value.len() > ID_CHARS { "…" } else { value });
            kept.push_str(&piece[value.len()..]);
        }
        rest = &token[end..];
    }
    kept + rest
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
        let told = redact(&text);
        for secret in [user.secret.expose(), join.secret.expose()] {
            assert!(!told.contains(&secret[..ID_CHARS + 1]), "{told}");
        }
        assert!(told.contains(&format!("`runyard_{}_…`, é", user.id)), "{told}");
        assert!(told.contains(join.id.as_str()), "{told}");
        for plain in ["", "digits-1", "runyard_", "ry1.", "https://x/runyard_a_b?c=d e"] {
            assert_eq!(redact(plain), plain);
        }
    }
}

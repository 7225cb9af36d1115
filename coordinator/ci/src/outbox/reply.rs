//! Renders the comment that answers a `/runyard run` comment.

use runyard_state::entity::RepositoryRef;
use runyard_text::{disarm_commands, escape_markdown};

/// The start of every answer.
pub(crate) const MARKER_PREFIX: &str = "<!-- runyard-reply ";

/// Returns the first line of the answer to the comment with the ID `comment`.
pub(crate) fn marker((project, name): &RepositoryRef, comment: u64) -> String {
    format!("{MARKER_PREFIX}{project}/{name} {comment} -->")
}

/// Returns the body of an answer, with a paragraph for each line of the plain `text`.
pub(super) fn render(text: &str) -> String {
    disarm_commands(&text.lines().map(escape_markdown).collect::<Vec<_>>().join("\n\n"))
}

//! Fits text to the limits and the syntax of each forge.

use ring::digest::{SHA256, digest};

use crate::model::{CommitStatus, ForgeKind};

/// The longest status context on every forge, and the longest link on GitLab.
const FIELD_CHARS_MAX: usize = 255;
/// The longest part of a server's response that an error quotes.
const QUOTE_CHARS_MAX: usize = 300;

/// Returns the longest comment in characters. Gitea documents no limit, so it gets GitHub's.
pub(crate) fn comment_chars_max(kind: ForgeKind) -> usize {
    match kind {
        ForgeKind::GitHub | ForgeKind::Gitea => 65_536,
        ForgeKind::GitLab => 1_000_000,
    }
}

/// Returns the comment as the forge will store it, so that it can be compared with a stored one.
pub(crate) fn fit_comment(kind: ForgeKind, marker: &str, body: &str) -> String {
    let mut text = format!("{marker}\n{body}").replace('\r', "");
    if kind == ForgeKind::GitLab {
        // GitLab would run a line such as `/merge` as a quick action, with our user's permissions.
        text = text.replace("\n/", "\n /");
    }
    shorten(text.trim_end(), comment_chars_max(kind))
}

/// Returns the status with each field changed as far as needed for the forge to accept it.
pub(crate) fn fit_status(kind: ForgeKind, status: &CommitStatus) -> CommitStatus {
    let description_max = if kind == ForgeKind::GitHub { 140 } else { FIELD_CHARS_MAX };
    let is_accepted = |link: &String| {
        (link.starts_with("https://") || link.starts_with("http://"))
            && (kind != ForgeKind::GitLab || link.chars().count() <= FIELD_CHARS_MAX)
    };
    CommitStatus {
        context: fit_context(kind, &status.context),
        state: status.state,
        description: shorten(&sanitize(kind, &status.description), description_max),
        link: status.link.clone().filter(is_accepted),
    }
}

/// Returns the name under which the forge stores a status.
pub(crate) fn fit_context(kind: ForgeKind, context: &str) -> String {
    let sanitized = sanitize(kind, context);
    if sanitized == context && context.chars().count() <= FIELD_CHARS_MAX {
        return sanitized;
    }

    // The hash keeps different contexts different.
    let hash = hex::encode(&digest(&SHA256, context.as_bytes()).as_ref()[..8]);
    format!("{} {hash}", shorten(&sanitized, FIELD_CHARS_MAX - hash.len() - 1))
}

/// Returns one short line of `text` for an error message, with `secret` removed.
pub(crate) fn redacted_excerpt(text: &str, secret: Option<&str>) -> String {
    let text = secret.map_or_else(|| text.to_owned(), |secret| text.replace(secret, "[redacted]"));
    shorten(one_line(&text).trim(), QUOTE_CHARS_MAX)
}

fn sanitize(kind: ForgeKind, text: &str) -> String {
    match kind {
        // GitHub refuses characters that take four bytes in UTF-8.
        ForgeKind::GitHub => one_line(text).replace(|c: char| c.len_utf8() == 4, "\u{fffd}"),
        ForgeKind::GitLab | ForgeKind::Gitea => one_line(text),
    }
}

fn one_line(text: &str) -> String {
    text.replace(char::is_control, " ")
}

fn shorten(text: &str, chars_max: usize) -> String {
    if text.chars().nth(chars_max).is_none() {
        return text.to_owned();
    }
    text.chars().take(chars_max - 1).chain(['…']).collect()
}

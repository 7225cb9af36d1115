//! Matches events against the subject and the search text of a query.

use runyard_state::Event;

/// Returns whether `event` is about `subject` or one of its parts.
pub fn is_about(event: &Event, subject: &str) -> bool {
    if subject.is_empty() {
        return true;
    }

    let event_subject = event.kind.subject();
    event_subject == subject
        || event_subject
            .strip_prefix(subject)
            .is_some_and(|rest| rest.starts_with(['/', '@', '[', '.', ':', ' ']))
        || event.kind.run().is_some_and(|run| run.to_string() == subject)
}

/// Returns whether the subject, kind or message of `event` contains `search`, ignoring case.
pub fn matches_search(event: &Event, search: &str) -> bool {
    if search.is_empty() {
        return true;
    }

    let text = format!("{} {} {}", event.kind.subject(), event.kind.name(), event.kind.message());
    text.to_lowercase().contains(&search.to_lowercase())
}

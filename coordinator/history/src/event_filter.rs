//! Matches events against the subject of a query.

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

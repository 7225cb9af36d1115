//! Matches events against the subject of a query.

use runyard_state::Event;

/// Whether an event is about the subject, or about a part of it.
pub fn is_about(event: &Event, subject: &str) -> bool {
    if subject.is_empty() {
        return true;
    }
    let own = event.kind.subject();
    own == subject
        || own
            .strip_prefix(subject)
            .is_some_and(|rest| rest.starts_with(['/', '@', '[', '.', ':', ' ']))
        || event.kind.run().is_some_and(|run| run.to_string() == subject)
}

//! The figures behind an alarm about a new revision, and their wording.

use super::bet::RevisionCounts;
use super::event::{Event, format_rounded};
use super::measure::SignalKey;

/// The event (such as "latency above 120 ms") with the most evidence in a test.
#[derive(Debug)]
pub(super) struct Finding<'a> {
    pub(super) event: &'a Event,
    pub(super) counts: RevisionCounts,
}

impl Finding<'_> {
    /// Explains the alarm of `revision`. `reference` names what it was compared with.
    pub(super) fn reason(&self, key: SignalKey<'_>, revision: u32, reference: &str) -> String {
        let subject = match key {
            SignalKey::Latency => "latency".into(),
            SignalKey::FirstByte => "the time to the first byte".into(),
            SignalKey::Feedback => "the feedback score".into(),
            SignalKey::Field(path) => format!("field `{path}`"),
        };
        let old_limit = match self.event {
            Event::Slow { old_ms, .. } => format!(" above {old_ms:.1} ms"),
            Event::Below(_) | Event::AtMost(_) | Event::Equal(_) | Event::RareLabel { .. } => {
                String::new()
            }
        };

        let RevisionCounts { mut new, mut old } = self.counts;
        let mut event = self.event.to_string();
        // Clicks that fall from 3 % to 1.5 % would otherwise read as 97 % and 98.5 %.
        if let Event::AtMost(limit) = self.event {
            event = format!("above {}", format_rounded(*limit));
            for count in [&mut new, &mut old] {
                count.events = count.total.saturating_sub(count.events);
            }
        }
        format!(
            "{subject} was {event} in {} of the last {} samples of revision {revision} ({:.1} %), against \
             {:.1} %{old_limit} for {reference}",
            new.events,
            new.total,
            new.share() * 100.0,
            old.share() * 100.0,
        )
    }
}

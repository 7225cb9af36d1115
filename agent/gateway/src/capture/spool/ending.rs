//! A spool *ends* when its deployment no longer captures to its dataset. It stays until its records are
//! uploaded or expired, or the leader says that it wants none.

use std::time::{Duration, Instant};

use runyard_capture::record::DropFields;
use runyard_types::CaptureSettings;

use super::Spool;

/// How long an ended spool stays even if it is empty, for the requests that were under way.
const LINGER: Duration = Duration::from_secs(3_600);

impl Spool {
    /// Ends the spool. `later` has the deployment's settings now, whose `drop` applies here too.
    pub(in crate::capture) fn end(&mut self, later: Option<&CaptureSettings>, now: Instant) {
        if self.ended_at.is_none() {
            self.ended_at = Some(now);
            self.close_segment();
        }

        let mut settings = self.state.settings.clone();
        let later_drop = later.into_iter().flat_map(|later| &later.drop);
        settings.drop.extend(later_drop.filter(|name| !self.drop.matches(name)).cloned());
        settings.key.take_if(|key| DropFields::new(&settings.drop).matches(key));
        self.set_settings(settings);
    }

    /// Applies the settings of a route that names this spool.
    pub(in crate::capture) fn resume(&mut self, settings: CaptureSettings) {
        self.ended_at = None;
        self.set_settings(settings);
    }

    pub(in crate::capture) fn has_ended(&self) -> bool {
        self.ended_at.is_some()
    }

    /// Returns whether the spool has ended, and has nothing more to upload.
    pub(in crate::capture) fn is_finished(&self, now: Instant) -> bool {
        self.ended_at.is_some_and(|ended_at| now - ended_at >= LINGER) && self.used_bytes() == 0
    }
}

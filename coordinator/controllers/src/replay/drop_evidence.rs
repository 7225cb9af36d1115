//! Tells whether `capture.drop` may be why the new revision fails replayed requests.

/// How the new revision has fared with the requests that lost a field, and with the others.
#[derive(Debug, Default)]
pub(super) struct DropEvidence {
    incomplete_requests: u32,
    incomplete_failures: u32,
    has_failed_complete_request: bool,
}

impl DropEvidence {
    pub(super) fn add(&mut self, has_dropped_fields: bool, has_failed: bool) {
        self.incomplete_requests += u32::from(has_dropped_fields);
        self.incomplete_failures += u32::from(has_dropped_fields && has_failed);
        self.has_failed_complete_request |= has_failed && !has_dropped_fields;
    }

    /// Returns whether most of the requests that lost a field have failed, and no others.
    pub(super) fn may_explain_failures(&self) -> bool {
        !self.has_failed_complete_request && self.incomplete_failures > self.incomplete_requests / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drop_is_suspected_only_if_failures_follow_the_dropped_fields() {
        let is_suspected = |requests: &[(bool, bool)]| {
            let mut evidence = DropEvidence::default();
            for &(has_dropped_fields, has_failed) in requests {
                evidence.add(has_dropped_fields, has_failed);
            }
            evidence.may_explain_failures()
        };

        assert!(is_suspected(&[(true, true), (false, false)]));
        assert!(!is_suspected(&[(true, true), (false, true)]));
        assert!(!is_suspected(&[(true, true), (true, false), (true, false)]));
        assert!(!is_suspected(&[(false, false)]));
    }
}

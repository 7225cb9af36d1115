//! Monitors the errors of a canary revision to decide on automatic rollback.

use runyard_evaluation::watch::{ErrorRate, ErrorRatio, WATCH_ALPHA};

/// Two sequential tests for one revision: `ratio` while it shares traffic with others, and `rate`
/// while it serves alone.
#[derive(Debug)]
pub(crate) struct CanaryMonitor {
    revision: u32,
    ratio: Option<ErrorRatio>,
    /// Started at the first request that the revision serves alone, with the predecessor's baseline
    /// as known at that time.
    rate: Option<ErrorRate>,
    /// The e-value (accumulated evidence) of the test that was updated last.
    e_value: f64,
    /// Whether it has been logged that the threshold was crossed with no revision to roll back to.
    said: bool,
}

impl CanaryMonitor {
    pub(crate) fn new(revision: u32) -> Self {
        Self { revision, ratio: None, rate: None, e_value: 1.0, said: false }
    }

    /// Records a request served by revision `from` while this revision's traffic share was `share`.
    /// Returns whether the rollback threshold has been crossed.
    ///
    /// While traffic is split, only errors are informative: under equal error rates, each comes
    /// from this revision with probability `share`. While this revision serves alone, each request
    /// is one observation of its error rate. That rate is compared with `baseline`, the previous
    /// revision's errors and requests as known at the first such request.
    pub(crate) fn observe(
        &mut self,
        from: u32,
        share: f64,
        is_error: bool,
        baseline: (u64, u64),
    ) -> bool {
        if share >= 1.0 && from == self.revision {
            let alone = || ErrorRate::alone(baseline.0, baseline.1, WATCH_ALPHA);
            let rate = self.rate.get_or_insert_with(alone);
            rate.observe(is_error);
            self.e_value = rate.e_value();
            return rate.crossed();
        }
        if !is_error || share <= 0.0 || share >= 1.0 {
            return false;
        }
        let ratio = match &mut self.ratio {
            // A weight strictly between 0 and 1 is always accepted.
            Some(ratio) => ratio.set_weight(share).ok().map(|()| ratio),
            none => ErrorRatio::new(share, WATCH_ALPHA).ok().map(|ratio| none.insert(ratio)),
        };
        let Some(ratio) = ratio else { return false };
        let crossed = ratio.observe(from == self.revision);
        self.e_value = ratio.e_value();
        crossed
    }

    pub(crate) fn e_value(&self) -> f64 {
        self.e_value.min(f64::MAX)
    }

    /// Returns `true` only on the first call, so that a warning is logged once.
    pub(crate) fn should_warn_once(&mut self) -> bool {
        !std::mem::replace(&mut self.said, true)
    }

    /// Explains why the threshold was crossed. The text names this revision, so that it also reads
    /// correctly after the name of the revision that took over.
    pub(crate) fn reason(&self, share: f64) -> String {
        if let Some(rate) = self.rate.as_ref().filter(|_| share >= 1.0) {
            let (errors, requests) = rate.counts();
            let limit = rate.limit() * 100.0;
            return format!(
                "{errors} of {requests} requests failed while revision {} served alone; at most {limit:.1} % \
                 were expected",
                self.revision
            );
        }
        let (own, all) = self.ratio.as_ref().map_or((0, 0), ErrorRatio::counts);
        format!(
            "{own} of {all} errors came from revision {} at {:.1} % of the traffic, too many to be chance",
            self.revision,
            share * 100.0
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_errors_from_small_canary_share_cross_rollback_threshold() {
        let mut watch = CanaryMonitor::new(2);
        assert!((0..3).all(|_| !watch.observe(2, 0.2, true, (0, 1_000))), "crossed too early");
        assert!(watch.observe(2, 0.2, true, (0, 1_000)));
        let reason = watch.reason(0.2);
        assert!(reason.starts_with("4 of 4 errors came from revision 2 at 20.0 %"), "{reason}");
    }

    #[test]
    fn canary_with_all_traffic_is_compared_to_baseline_error_rate() {
        let mut watch = CanaryMonitor::new(2);
        // One request in twenty fails, the same as the baseline.
        assert!((0..400).all(|n| !watch.observe(2, 1.0, n % 20 == 0, (50, 1_000))));
        assert!((0..200).any(|n| watch.observe(2, 1.0, n % 3 == 0, (50, 1_000))));
    }

    #[test]
    fn canary_monitor_ignores_other_revision_at_zero_or_full_share() {
        let mut watch = CanaryMonitor::new(2);
        assert!((0..100).all(|_| {
            !watch.observe(1, 0.0, true, (0, 0)) && !watch.observe(1, 1.0, true, (0, 0))
        }));
        assert_eq!(watch.e_value(), 1.0);
    }
}

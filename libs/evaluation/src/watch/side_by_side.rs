//! Compares two revisions while each observation is assigned to one of them at random. A [`Shift`]
//! is the claim that an event is more or less frequent for the new revision.
//!
//! An *event* is a yes-or-no property of a value, such as being slow. An *e-value* is the wealth
//! from betting on a shift: it starts at 1, and a large one is evidence for the shift.

use super::bet::BettingTest;
use super::event::{Event, Shift, WatchValue};
use super::finding::Finding;
use super::measure::{LatestValues, Measure, ShareTolerance};

/// The old revision's sample sizes at which the events are chosen and a new test starts.
pub(super) const SPLIT_ROUND_SIZES: [u64; 2] = [20, SAMPLE_MAX as u64];
const SAMPLE_MAX: usize = 500;
/// A latency quantile is estimated again after this many observations, to follow the load.
const QUANTILE_INTERVAL: u64 = 100;
/// The approximate number of observations in the running estimate of an event's share.
const SHARE_MEMORY: f64 = 100.0;

/// Tests whether events depend on the revision.
///
/// Let I be 1 if the new revision served, which has the known probability w, and y be 1 if the
/// event occurred. For any c that is fixed beforehand, (I − w)(y − c) has the mean w(1 − w) times
/// the difference between the revisions' event probabilities at that moment. The test therefore
/// stays valid when weights, load or inputs change. The old revision's recent share serves as c,
/// which keeps the variance low.
#[derive(Debug, Default)]
pub(super) struct SplitTest {
    old_values: LatestValues<SAMPLE_MAX>,
    old_count: u64,
    bets: Vec<SplitBet>,
    e_value: f64,
}

#[derive(Debug)]
struct SplitBet {
    shift: Shift,
    /// How often the old revision's recent values agreed with the shift: the estimate c.
    old_share: f64,
    bet: BettingTest,
}

impl SplitTest {
    /// Records a value that had the probability `weight` of coming from the new revision.
    pub(super) fn observe(
        &mut self,
        measure: &Measure,
        value: &WatchValue,
        is_new_revision: bool,
        weight: f64,
    ) {
        let centred_assignment = f64::from(is_new_revision) - weight;

        let mut sum = 0.0;
        for SplitBet { shift, old_share, bet } in &mut self.bets {
            let occurs = shift.event.occurs(value, is_new_revision);
            let (y, c) = (f64::from(occurs == shift.rises), *old_share);
            let (margin, margin_max) = match measure.tolerance(&shift.event) {
                ShareTolerance::Absolute(share) => {
                    let margin = share * weight * (1.0 - weight);
                    (margin, margin)
                }
                // This has the mean w(1 − w) times `part` of the old revision's unknown share.
                ShareTolerance::Relative(part) => {
                    (part * weight * f64::from(!is_new_revision) * (1.0 - y), part * weight)
                }
            };
            // The scale limits the loss. For times it also limits the gain, because a replica's slow
            // responses come in bursts.
            let scale = if matches!(shift.event, Event::Slow { .. }) {
                weight.max(1.0 - weight) * c.max(1.0 - c)
            } else {
                ((1.0 - weight) * c).max(weight * (1.0 - c))
            };
            bet.observe(
                (centred_assignment * (y - c) - margin) / (scale + margin_max),
                is_new_revision,
                occurs,
            );
            sum += bet.e_value();
            if !is_new_revision {
                *old_share += (y - c) / SHARE_MEMORY;
            }
        }
        self.e_value = sum / self.bets.len().max(1) as f64;

        if !is_new_revision {
            self.sample_old(measure, value);
        }
    }

    pub(super) fn e_value(&self) -> f64 {
        self.e_value
    }

    pub(super) fn finding(&self) -> Option<Finding<'_>> {
        let best = self.bets.iter().max_by(|a, b| a.bet.e_value().total_cmp(&b.bet.e_value()))?;
        Some(Finding { event: &best.shift.event, counts: best.bet.recent_counts() })
    }

    fn sample_old(&mut self, measure: &Measure, value: &WatchValue) {
        self.old_values.push(value);
        self.old_count += 1;

        if let (Some(_), [sole_bet]) = (measure.timing_settings(), self.bets.as_mut_slice()) {
            if self.old_count.is_multiple_of(QUANTILE_INTERVAL)
                && let Some(shift) = measure.choose_shifts(&self.old_values.last(SAMPLE_MAX)).pop()
            {
                sole_bet.shift = shift;
            }
        } else if SPLIT_ROUND_SIZES.contains(&self.old_count) {
            let sample = self.old_values.last(SAMPLE_MAX);
            let is_new_revision = false;
            let start_bet = |shift: Shift| {
                let agreeing = sample
                    .iter()
                    .filter(|value| shift.event.occurs(value, is_new_revision) == shift.rises);
                let old_share = agreeing.count() as f64 / sample.len() as f64;
                SplitBet { shift, old_share, bet: BettingTest::default() }
            };
            self.bets = measure.choose_shifts(&sample).into_iter().map(start_bet).collect();
            self.e_value = 1.0;
        }
    }
}

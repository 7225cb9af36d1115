//! Compares a revision that serves all traffic with a *frozen* sample of earlier values, which no
//! longer changes. A [`Shift`] is the claim that some event has become more or less frequent.
//!
//! An *event* is a property of one value, such as being slow. Each shift is tested by betting on
//! it, and the bet's *e-value* grows with the evidence for it.

use serde::{Deserialize, Serialize};

use super::bet::{BettingTest, EventCount, RevisionCounts, capped_payoff};
use super::event::{Shift, WatchValue};
use super::finding::Finding;
use super::measure::{Measure, ShareTolerance, quantile_index};

/// What the tests need to know of a sample.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct FrozenSample {
    pub(super) size: usize,
    pub(super) summary: String,
    counts: Vec<(Shift, EventCount)>,
}

impl FrozenSample {
    pub(super) fn new(measure: &Measure, sample: &[&WatchValue]) -> Self {
        let size = sample.len();
        let counts = if let Some(timing) = measure.timing_settings() {
            // The binomial bound holds for an order statistic if it is counted by rank.
            let events = (size - quantile_index(size, timing.quantile_permille)) as u64;
            let count = EventCount { events, total: size as u64 };
            measure.choose_shifts(sample).into_iter().map(|shift| (shift, count)).collect()
        } else {
            count_events(measure, sample)
        };
        Self { size, summary: measure.summary(sample), counts }
    }
}

/// Chooses events with a fifth of the sample and counts them in the rest, because counts in the
/// values that chose them would be biased.
fn count_events(measure: &Measure, sample: &[&WatchValue]) -> Vec<(Shift, EventCount)> {
    // Steps of the golden ratio do not align with periodic traffic.
    let mut position = 0_u32;
    let (selection_values, holdout_values): (Vec<&WatchValue>, Vec<&WatchValue>) =
        sample.iter().partition(|_| {
            position = position.wrapping_add(0x9e37_79b9);
            position < u32::MAX / 5
        });

    let is_new_revision = false;
    let count = |shift: Shift| {
        let events = holdout_values
            .iter()
            .filter(|value| shift.event.occurs(value, is_new_revision))
            .count();
        (shift, EventCount { events: events as u64, total: holdout_values.len() as u64 })
    };
    measure.choose_shifts(&selection_values).into_iter().map(count).collect()
}

/// Tests whether any event's probability is beyond its confidence bound plus the tolerance.
#[derive(Debug)]
pub(super) struct FrozenTest {
    pub(super) sample: FrozenSample,
    /// For each shift, the highest accepted share of values that agree with it, and the bet.
    bets: Vec<(f64, BettingTest)>,
    e_value: f64,
}

impl FrozenTest {
    /// `risk` is the accepted probability that sampling error makes any bound too tight.
    pub(super) fn new(measure: &Measure, sample: FrozenSample, risk: f64) -> Self {
        let risk = risk / sample.counts.len() as f64;
        let start_bet = |(shift, count): &(Shift, EventCount)| {
            let non_events = count.total.saturating_sub(count.events);
            let agreeing =
                if shift.rises { *count } else { EventCount { events: non_events, ..*count } };
            let bound = agreeing.upper_bound(risk);
            let margin = match measure.tolerance(&shift.event) {
                ShareTolerance::Absolute(share) => share,
                ShareTolerance::Relative(part) => part * (1.0 - bound),
            };
            (bound + margin, BettingTest::default())
        };
        Self { bets: sample.counts.iter().map(start_bet).collect(), sample, e_value: 1.0 }
    }

    pub(super) fn observe(&mut self, value: &WatchValue) {
        let is_new_revision = true;
        let mut sum = 0.0;
        for ((shift, _), (limit, bet)) in self.sample.counts.iter().zip(&mut self.bets) {
            let occurs = shift.event.occurs(value, is_new_revision);
            bet.observe(capped_payoff(occurs == shift.rises, *limit), is_new_revision, occurs);
            sum += bet.e_value();
        }
        self.e_value = sum / self.bets.len().max(1) as f64;
    }

    pub(super) fn e_value(&self) -> f64 {
        self.e_value
    }

    pub(super) fn finding(&self) -> Option<Finding<'_>> {
        let bets = self.bets.iter().map(|(_, bet)| bet).zip(&self.sample.counts);
        let (bet, (shift, old)) =
            bets.max_by(|(a, _), (b, _)| a.e_value().total_cmp(&b.e_value()))?;
        let counts = RevisionCounts { new: bet.recent_counts().new, old: *old };
        Some(Finding { event: &shift.event, counts })
    }
}

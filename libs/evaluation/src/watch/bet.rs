//! A sequential test (an e-process) that bets against a null hypothesis and stays sensitive to a
//! late change. The bettor's wealth is the e-value: the evidence against the hypothesis.

/// The fractions of wealth at stake. Small ones find small effects, and large ones are fast.
const STAKES: [f64; 4] = [0.015, 0.07, 0.3, 0.8];
/// The part of the capital that is held back for later observations.
const RESERVE: f64 = 0.5;
/// After n observations, `RESERVE / √(1 + n / RESERVE_SPAN)` is still held back.
const RESERVE_SPAN: f64 = 100.0;
/// An account that stakes less than this many deposits counts as ruined. It affects only the counts
/// that explain an alarm.
const RUIN_DEPOSITS: f64 = 30.0;
/// Far above any threshold, and far below overflow.
const WEALTH_MAX: f64 = 1e100;

/// How often an event occurred.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct EventCount {
    pub events: u64,
    pub total: u64,
}

impl EventCount {
    pub(super) fn add(&mut self, is_event: bool) {
        self.events += u64::from(is_event);
        self.total += 1;
    }

    pub(super) fn share(self) -> f64 {
        self.events as f64 / self.total.max(1) as f64
    }

    /// Returns a bound that the event's probability exceeds with probability at most `risk`
    /// (Chernoff's bound for the binomial distribution).
    pub(super) fn upper_bound(self, risk: f64) -> f64 {
        let share = self.share().min(1.0);
        let term = |a: f64, b: f64| if a > 0.0 { a * (a / b).ln() } else { 0.0 };
        let (mut low, mut high) = (share, 1.0);
        for _ in 0..24 {
            let middle = (low + high) / 2.0;
            let divergence = term(share, middle) + term(1.0 - share, 1.0 - middle);
            if divergence * self.total as f64 > -risk.ln() { high = middle } else { low = middle }
        }
        high
    }

    fn since(self, start: Self) -> Self {
        Self { events: self.events - start.events, total: self.total - start.total }
    }
}

/// The counts of an event for both revisions.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct RevisionCounts {
    pub(super) new: EventCount,
    pub(super) old: EventCount,
}

/// A mixture of betting e-processes over stakes and starting times.
///
/// A single bet would lose nearly everything during a long healthy period, and need as long to
/// recover. Here every observation moves a little of a reserve into play. Wealth plus reserve is a
/// nonnegative supermartingale that starts at 1, and the delay in detecting a change grows only
/// with the logarithm of the observations before it.
#[derive(Debug, Clone)]
pub(super) struct BettingTest {
    /// For each stake, its wealth and the counts when it was last ruined.
    accounts: [(f64, RevisionCounts); STAKES.len()],
    reserve: f64,
    counts: RevisionCounts,
    e_value: f64,
}

impl Default for BettingTest {
    fn default() -> Self {
        let counts = RevisionCounts::default();
        let accounts = [(1.0 - RESERVE, counts); STAKES.len()];
        Self { accounts, reserve: RESERVE, counts, e_value: 1.0 }
    }
}

impl BettingTest {
    /// Records an observation. `payoff` must be at least −1, and have a mean of at most 0 under the
    /// null hypothesis.
    pub(super) fn observe(&mut self, payoff: f64, is_new_revision: bool, is_event: bool) {
        let observations = self.counts.new.total + self.counts.old.total + 1;
        let reserve = RESERVE / (1.0 + observations as f64 / RESERVE_SPAN).sqrt();
        let deposit = self.reserve - reserve;

        let mut sum = 0.0;
        let mut index = 0;
        // Without optimization, an iterator here would slow down the simulation tests.
        while index < STAKES.len() {
            let (wealth, counts_at_ruin) = &mut self.accounts[index];
            if *wealth * STAKES[index] < RUIN_DEPOSITS * deposit && *wealth < reserve {
                *counts_at_ruin = self.counts;
            }
            *wealth = ((*wealth + deposit) * (1.0 + STAKES[index] * payoff)).min(WEALTH_MAX);
            sum += *wealth;
            index += 1;
        }

        self.reserve = reserve;
        self.e_value = reserve + sum / STAKES.len() as f64;
        if is_new_revision { self.counts.new.add(is_event) } else { self.counts.old.add(is_event) }
    }

    pub(super) fn e_value(&self) -> f64 {
        self.e_value
    }

    /// Returns the counts over the latest observations, from which the evidence comes.
    pub(super) fn recent_counts(&self) -> RevisionCounts {
        let richest = self
            .accounts
            .iter()
            .max_by(|(wealth_a, _), (wealth_b, _)| wealth_a.total_cmp(wealth_b));
        let start = richest.map(|(_, counts_at_ruin)| *counts_at_ruin).unwrap_or_default();
        let RevisionCounts { new, old } = self.counts;
        RevisionCounts { new: new.since(start.new), old: old.since(start.old) }
    }
}

/// Returns the payoff for an event of at most `probability`. It lies between −1 and 1, so that a
/// short burst of events decides nothing.
pub(super) fn capped_payoff(is_event: bool, probability: f64) -> f64 {
    (f64::from(is_event) - probability) / probability.max(1.0 - probability)
}

/// Scales an e-value so that 0 is no evidence and 1 is the threshold of a test at level `alpha`.
pub(super) fn scaled_evidence(e_value: f64, alpha: f64) -> f64 {
    if e_value > 1.0 { (e_value.ln() / -alpha.ln()).min(1.0) } else { 0.0 }
}

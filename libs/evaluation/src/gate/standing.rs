//! Says how the candidate compares with the champion, which a verdict alone does not: a model can
//! pass and be worse.
//!
//! A *slice* holds the examples with one value in a check's `by` column.

use super::record::{CheckRecord, ConditionKind, ConditionRecord, DecisionRecord};
use super::spec::{Goal, OnFail};
use super::summary::severity_rank;
use super::verdict::Verdict;

/// How the candidate compares with the champion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    /// The whole interval of the difference is on the good side of 0.
    Better,
    /// The two are the same model, or have exactly the same score.
    Equal,
    /// The interval contains 0.
    NoClearDifference,
    /// The whole interval is on the bad side of 0, and within the margin.
    WorseWithinMargin,
    /// The whole interval is on the bad side of 0, and reaches beyond the margin.
    Worse,
}

impl Standing {
    /// Returns a few words for a headline.
    pub fn phrase(self) -> &'static str {
        match self {
            Self::Better => "better than the champion",
            Self::Equal => "equal to the champion",
            Self::NoClearDifference => "no clear difference from the champion",
            Self::WorseWithinMargin => "worse than the champion, within the margin",
            Self::Worse => "worse than the champion",
        }
    }

    /// Like [`Standing::phrase`], for a [`champion_role`](super::GateSpec::champion_role).
    pub fn phrase_against(self, role: &str) -> String {
        self.phrase().replace("champion", role)
    }
}

impl DecisionRecord {
    /// Returns the outcome of the main comparison with the champion; `None` if there was none. That
    /// is the deciding check with the most severe verdict. Among equals, one without slices comes
    /// first, and then one in which the candidate is worse. A champion that scores worse than at its
    /// release can show only that the candidate is worse still.
    pub fn standing(&self) -> Option<Standing> {
        let importance = |(check, standing): &(&CheckRecord, Standing)| {
            let has_slices = check.comparisons().any(|condition| condition.slice.is_some());
            let is_worse = is_worse(*standing);
            (check.on_fail == OnFail::Warn, severity_rank(check.verdict), has_slices, !is_worse)
        };
        let standings = self.checks.iter().filter_map(|check| Some((check, check.standing()?)));
        let (_, standing) = standings.min_by_key(importance)?;
        (is_worse(standing) || !self.is_champion_worse()).then_some(standing)
    }
}

impl DecisionRecord {
    /// Returns both scores of the most severe comparison with the champion, such as `accuracy 65% against
    /// 80%`; `None` if it has none.
    pub fn deciding_scores(&self) -> Option<String> {
        let checks = self.checks.iter().filter(|check| check.on_fail != OnFail::Warn);
        let conditions = checks.flat_map(|check| check.comparisons().map(move |it| (check, it)));
        let (check, condition) =
            conditions.min_by_key(|(_, condition)| severity_rank(Some(condition.verdict)))?;
        let [candidate, champion] = [condition.candidate?, condition.champion?]
            .map(|value| super::format::value(value, condition.is_share));
        let slice = condition.slice.as_ref().map(|it| format!(" for {it}")).unwrap_or_default();
        Some(format!("{}{slice} {candidate} against {champion}", check.name))
    }
}

impl CheckRecord {
    /// Returns the conditions that compare the candidate with the champion.
    pub(super) fn comparisons(&self) -> impl Iterator<Item = &ConditionRecord> {
        self.conditions.iter().filter(|condition| condition.kind == ConditionKind::Margin)
    }

    pub(super) fn standing(&self) -> Option<Standing> {
        self.standing_in(ConditionKind::Margin)
    }

    /// Among many slices some differ by chance, so they must agree, unless one of them fails.
    pub(super) fn standing_in(&self, kind: ConditionKind) -> Option<Standing> {
        let standings: Vec<(Verdict, Standing)> = (self.conditions.iter())
            .filter(|condition| condition.kind == kind)
            .filter_map(|condition| Some((condition.verdict, standing_of(condition, self.goal)?)))
            .collect();
        let (_, first) = *standings.first()?;

        Some(if standings.contains(&(Verdict::Fail, Standing::Worse)) {
            Standing::Worse
        } else if standings.iter().all(|(_, standing)| *standing == first) {
            first
        } else if standings.iter().all(|(_, standing)| is_worse(*standing)) {
            Standing::Worse
        } else {
            Standing::NoClearDifference
        })
    }
}

fn is_worse(standing: Standing) -> bool {
    matches!(standing, Standing::Worse | Standing::WorseWithinMargin)
}

fn standing_of(condition: &ConditionRecord, goal: Goal) -> Option<Standing> {
    let Some(estimate) = condition.estimate else {
        // Only a model with the champion's scores passes without a test.
        return (condition.verdict == Verdict::Pass).then_some(Standing::Equal);
    };

    let low = condition.low.unwrap_or(f64::NEG_INFINITY);
    let high = condition.high.unwrap_or(f64::INFINITY);
    let (least_gain, most_gain) = if goal == Goal::Max { (low, high) } else { (-high, -low) };
    Some(if estimate == 0.0 && !is_chance_tie(condition) {
        Standing::Equal
    } else if least_gain > 0.0 {
        Standing::Better
    } else if most_gain >= 0.0 {
        Standing::NoClearDifference
    } else if least_gain > -condition.bound {
        Standing::WorseWithinMargin
    } else {
        Standing::Worse
    })
}

/// Returns whether a difference of 0 may hide that the models differ.
fn is_chance_tie(condition: &ConditionRecord) -> bool {
    match (condition.discordant, &condition.seeds) {
        (Some(discordant), _) => discordant != [0, 0],
        (None, Some(seeds)) => seeds.candidate != seeds.baseline,
        (None, None) => {
            let is_exact = condition.low.is_some() && condition.low == condition.high;
            !is_exact && condition.verdict != Verdict::Pass
        }
    }
}

//! The sentences that say what a decision's figures mean: whether the model is equal or slightly
//! worse, which seeds the intervals cover, and what would decide an inconclusive gate.

use super::default_method::CONTINUOUS_VALUES_MIN;
use super::format;
use super::record::{CheckRecord, ConditionKind, ConditionRecord, DecisionRecord, SeedsRecord};
use super::remark::Remark;
use super::seed_remedy::SUGGESTED_SEEDS_MAX;
use super::spec::{Inconclusive, OnFail};
use super::standing::Standing;
use super::summary::slack_to_bound;
use super::verdict::Verdict;
use crate::results::{ABSENT_PERCENT_MAX, COLUMN_SEEDS_MAX};

/// The most checks that one sentence names.
const NAMED_CHECKS_MAX: usize = 3;

impl DecisionRecord {
    /// Returns notes that interpret the figures. Their titles are `standing`, `one seed` or `seeds`,
    /// `correlation`, `few examples`, `remedy` and `margin`. A warning comes first if all seeds gave the same model.
    pub fn statistical_remarks(&self) -> Vec<Remark> {
        let sentences = [
            ("standing", self.equality_sentence().filter(|_| !self.is_champion_worse())),
            ("standing", self.within_margin_sentence()),
            (Remark::CORRELATION, self.correlation_sentence()),
            ("few examples", self.concentration_sentence()),
            (Remark::ONE_SEED, self.one_seed_sentence()),
            ("seeds", self.seeds_sentence()),
            ("seeds", self.uneven_seeds_sentence()),
            (Remark::REMEDY, self.remedy.clone().or_else(|| self.remedy_sentence())),
            ("margin", self.margin_advice()),
        ];
        let remark = |(title, text): (&str, Option<String>)| {
            Some(Remark { title: title.to_owned(), ..Remark::note(text?) })
        };
        self.one_model_warning()
            .into_iter()
            .chain(sentences.into_iter().filter_map(remark))
            .collect()
    }

    fn one_model_warning(&self) -> Option<Remark> {
        let (model, siblings) = (&self.candidate.model, &self.candidate.siblings);
        let is_one_model = !model.is_empty()
            && !siblings.is_empty()
            && siblings.iter().all(|sibling| sibling.model == *model);

        is_one_model.then(|| {
            let text = format!(
                "All {} seeds gave the same model, so they count as one. Seed the training with \
                 RUNYARD_SEED, or remove `seeds` if it draws no random numbers.",
                siblings.len() + 1
            );
            Remark::warning("the seeds gave one model", text)
        })
    }

    fn conditions(&self) -> impl Iterator<Item = &ConditionRecord> {
        self.checks.iter().flat_map(|check| &check.conditions)
    }

    /// Names the checks with this standing, each with what `detail` returns.
    fn checks_with(
        &self,
        standing: Standing,
        detail: fn(&CheckRecord) -> String,
    ) -> Option<String> {
        let checks = self.checks.iter().filter(|check| check.standing() == Some(standing));
        let mut names: Vec<String> =
            checks.map(|check| format!("{}{}", check.name, detail(check))).collect();
        if let Some(more @ 1..) = names.len().checked_sub(NAMED_CHECKS_MAX) {
            names.truncate(NAMED_CHECKS_MAX);
            names.push(format!("and {more} more"));
        }
        (!names.is_empty()).then(|| names.join(", "))
    }

    fn equality_sentence(&self) -> Option<String> {
        let checks = self.checks_with(Standing::Equal, |_| String::new())?;
        let is_tested =
            |check: &CheckRecord| check.comparisons().any(|condition| condition.estimate.is_some());
        let mut baselines = self.champion.iter().chain(self.released.iter().map(|it| &it.side));
        let has_other_evaluation = baselines.any(|side| {
            !side.evaluation_key.is_empty() && side.evaluation_key != self.candidate.evaluation_key
        });

        let has_same_weights =
            self.champion.as_ref().is_some_and(|it| it.model == self.candidate.model);
        let role = self.spec.champion_role();
        Some(if self.checks.iter().any(is_tested) || !has_same_weights {
            format!("The candidate is equal to the {role} in {checks}: the scores are the same.")
        } else if has_other_evaluation {
            format!("The candidate is equal to the {role} in {checks}, and has the same weights.")
        } else {
            format!("The candidate is equal to the {role}: it is the same model.")
        })
    }

    fn within_margin_sentence(&self) -> Option<String> {
        let difference = |check: &CheckRecord| {
            let whole = check.comparisons().find(|condition| condition.slice.is_none());
            let figure =
                whole.and_then(|condition| Some(format::estimate(condition.estimate?, condition)));
            figure.map(|figure| format!(" ({figure})")).unwrap_or_default()
        };
        let checks = self.checks_with(Standing::WorseWithinMargin, difference)?;
        Some(format!(
            "The candidate is worse than the {} in {checks}, but within the margin.",
            self.spec.champion_role()
        ))
    }

    fn one_seed_sentence(&self) -> Option<String> {
        let model = &self.candidate.model;
        let mut baselines = self.champion.iter().chain(self.anchors());
        if !model.is_empty() && baselines.all(|side| side.model == *model) {
            return None;
        }

        let has_one_seed = |condition: &ConditionRecord| {
            condition.kind == ConditionKind::Margin
                && !condition.is_against_stage
                && condition.estimate.is_some()
                && condition.seeds.is_none()
                && !condition.has_uneven_seeds
        };
        let remedy = if self.candidate.siblings.is_empty() {
            "`seeds: 3` on the training stage tells a change from chance"
        } else {
            "the seeds count as one, because all gave the same results"
        };
        let gains = self.checks.iter().filter(|check| check.standing() == Some(Standing::Better));
        gains.flat_map(|check| &check.conditions).any(has_one_seed).then(|| {
            format!("With one seed, this compares two sets of weights, not two recipes; {remedy}.")
        })
    }

    fn seeds_sentence(&self) -> Option<String> {
        let with_seeds =
            self.conditions().filter_map(|condition| Some((condition, condition.seeds.as_ref()?)));
        let (condition, seeds) =
            with_seeds.min_by_key(|(condition, _)| condition.kind != ConditionKind::Margin)?;

        let count = seeds.candidate.len();
        let Some(baseline) = format::baseline_role(condition) else {
            return Some(match condition.n {
                0 => format!(
                    "The intervals cover {count} seeds, but not the examples, which have no rows."
                ),
                _ => format!("The intervals cover the examples and {count} seeds."),
            });
        };
        let seeds = match (count, seeds.baseline.len()) {
            (1, other) => format!(
                "{other} seeds of the {baseline}. The candidate has one seed, which is taken to vary as much"
            ),
            (_, 1) => format!(
                "{count} seeds of the candidate. The {baseline} has one seed, which is taken to vary as much"
            ),
            (_, other) => format!("{count} seeds of the candidate and {other} of the {baseline}"),
        };
        Some(format!("Besides the examples, the intervals cover {seeds}."))
    }

    fn uneven_seeds_sentence(&self) -> Option<String> {
        let is_uneven = |check: &&CheckRecord| {
            check.conditions.iter().any(|condition| condition.has_uneven_seeds)
        };
        let check = self.checks.iter().find(is_uneven)?;
        Some(format!(
            "An interval of {} does not cover the variation in the `seed` column: it has more than \
             {COLUMN_SEEDS_MAX} values, or one of them lacks over {ABSENT_PERCENT_MAX}% of the examples. \
             Evaluate every example with the same seeds.",
            check.name
        ))
    }

    /// Names the margin that an inconclusive test can decide, and the way to let a person decide.
    ///
    /// An equally good model passes a margin of the interval's width with probability 1 - alpha.
    pub(super) fn margin_advice(&self) -> Option<String> {
        if self.verdict != Verdict::Inconclusive
            || self.spec.inconclusive == Inconclusive::Allow
            || !self.has_release_2()
        {
            return None;
        }

        let checks = self.checks.iter().filter(|check| check.on_fail == OnFail::Reject);
        let margins = checks
            .flat_map(|check| check.conditions.iter().map(move |condition| (check, condition)))
            .filter(|(_, it)| {
                it.verdict == Verdict::Inconclusive && it.kind == ConditionKind::Margin
            })
            .filter(|(_, it)| !it.fails_by_itself())
            .filter_map(|(check, it)| Some((check, it, it.high? - it.low?)));
        let hardest = margins.max_by(|(_, a, a_width), (_, b, b_width)| {
            (a_width / a.bound).total_cmp(&(b_width / b.bound))
        });
        let margin = hardest.map(|(check, condition, width)| {
            let consequence = if width <= condition.bound {
                "yours is wide enough, so this model is probably worse".to_owned()
            } else {
                format!(
                    "an equally good model passes that {} of the time",
                    format::level(f64::midpoint(1.0, condition.level))
                )
            };
            let width = match condition.relative_margin.and(condition.champion) {
                Some(champion) => format::relative(width / champion),
                None if condition.is_share => format::magnitude(width, /* is_share */ true),
                None => format::roughly(width),
            };
            format!(
                "This test can decide a margin of about {width} in {}: {consequence}.",
                check.name
            )
        });

        let ask = (self.spec.inconclusive == Inconclusive::Block).then(|| {
            "With `inconclusive: ask`, the gate waits for an operator instead.".to_owned()
        });
        margin.into_iter().chain(ask).reduce(|a, b| a + " " + &b)
    }

    /// Describes the inconclusive condition that would decide the gate if the estimates stay: the first
    /// to fail, or else the last to pass.
    fn remedy_sentence(&self) -> Option<String> {
        if self.verdict != Verdict::Inconclusive {
            return None;
        }
        let checks = self.checks.iter().filter(|check| check.on_fail == OnFail::Reject);
        let undecided = checks
            .flat_map(|check| check.conditions.iter().map(move |condition| (check, condition)))
            .filter(|(_, condition)| condition.verdict == Verdict::Inconclusive);
        let failing = undecided.clone().filter(|(check, it)| slack_to_bound(it, check.goal) < 0.0);
        let (check, condition) = failing
            .min_by_key(|(_, condition)| difficulty(condition))
            .or_else(|| undecided.max_by_key(|(_, condition)| difficulty(condition)))?;

        let mut name = match condition.slice {
            Some(_) => format!("a slice of {}", check.name),
            None => check.name.clone(),
        };
        if condition.kind == ConditionKind::AnchorMargin
            && !self.is_anchor_the_champion(&check.name)
        {
            name.push_str(" against the anchor");
        }
        let lacks_spread = condition.method.as_ref().is_some_and(|it| it.ends_with("unbounded/1"));
        if lacks_spread && condition.n >= CONTINUOUS_VALUES_MIN as u64 && self.has_release_2() {
            return Some(format!(
                "There is no interval for {name}, because its values show no spread. Check how the \
                 evaluation computes and rounds them."
            ));
        }
        let clusters = if self.has_release_2() { condition.clusters } else { None };
        let (units, count) = clusters.map_or(("examples", condition.n), |it| ("clusters", it));
        let more = condition.examples_needed.map(|examples| {
            let needed =
                (u128::from(examples) * u128::from(count)).div_ceil(condition.n.max(1).into());
            format!("about {needed} instead of {count}")
        });
        Some(match &condition.seeds {
            Some(seeds) => remedy_with_seeds(&name, condition, seeds, units, more),
            None => remedy_with_one_seed(&name, condition, units, more),
        })
    }
}

/// Returns a sort key that is largest for the condition that needs the most.
fn difficulty(condition: &ConditionRecord) -> (bool, u32, u64) {
    let seeds = condition.seeds.as_ref();
    (
        seeds.is_some_and(SeedsRecord::is_first_unmet),
        seeds.map_or(0, |seeds| seeds.seeds_needed.unwrap_or(u32::MAX)),
        condition
            .examples_needed
            .map_or(u64::MAX, |needed| needed.saturating_mul(1000) / condition.n.max(1)),
    )
}

/// `units` is `examples` or `clusters`, and `more` says how many of them would decide.
fn remedy_with_one_seed(
    name: &str,
    condition: &ConditionRecord,
    units: &str,
    more: Option<String>,
) -> String {
    let is_at_bound =
        condition.estimate.is_some_and(|estimate| estimate.abs() == condition.bound.abs());
    match more {
        Some(more) => format!("More {units} would decide {name}: {more}."),
        None if is_at_bound => {
            format!(
                "More {units} or seeds are unlikely to decide {name}: the estimate is exactly at its limit."
            )
        }
        None => format!("More {units} are needed to decide {name}."),
    }
}

fn remedy_with_seeds(
    name: &str,
    condition: &ConditionRecord,
    seeds: &SeedsRecord,
    units: &str,
    more: Option<String>,
) -> String {
    let more_seeds = seeds.seeds_needed.map(|needed| {
        match format::baseline_role(condition).filter(|_| seeds.needs_baseline_seeds) {
            Some(baseline) => format!("about {needed}, for the {baseline} too"),
            None => format!("about {needed} instead of {}", seeds.candidate.len()),
        }
    });

    let remedy = match (more_seeds, more) {
        (Some(seeds), Some(examples)) => {
            format!("More seeds would decide {name}: {seeds}. So would more {units}: {examples}.")
        }
        (Some(seeds), None) => {
            format!("More seeds would decide {name}: {seeds}. More {units} would not.")
        }
        (None, Some(examples)) => {
            format!("More {units} would decide {name}: {examples}. More seeds would not.")
        }
        (None, None) if seeds.is_first_unmet() => {
            return format!(
                "More seeds would not make {name} pass: the first seed's model, which would be promoted, \
                 does not pass by itself."
            );
        }
        (None, None) => format!(
            "Neither {SUGGESTED_SEEDS_MAX} seeds nor more {units} alone would decide {name}, because the \
             estimate is too close to its limit. More {} would help most.",
            if seeds.seeds_dominate { "seeds" } else { units }
        ),
    };
    if seeds.is_first_unmet() {
        return format!(
            "{remedy} To be promoted, the first seed's model must also pass by itself."
        );
    }
    remedy
}

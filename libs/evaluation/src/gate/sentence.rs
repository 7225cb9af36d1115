//! States a gate's verdict in one plain sentence, with the condition that decided it.

use runyard_types::FrozenText::{FailureNotSignificant, PassesByNamedMethod, TooFewClusters};

use super::format;
use super::record::{CheckRecord, ConditionKind, ConditionRecord, DecisionRecord};
use super::spec::{Goal, OnFail};
use super::summary::{CAUSE_CHARS_MAX, deciding_condition, first_line};
use super::verdict::Verdict;

impl DecisionRecord {
    /// Returns the verdict as a sentence. A warning that a server ignored its model comes before it.
    pub fn sentence(&self) -> String {
        let mut title = self.unopened_model.iter().flat_map(|it| it.warning.title.chars());
        match title.next() {
            Some(first) => format!(
                "{}{}. {}",
                first.to_uppercase(),
                String::from_iter(title),
                self.verdict_sentence()
            ),
            None => self.verdict_sentence(),
        }
    }

    fn verdict_sentence(&self) -> String {
        let candidate = &self.candidate.label;
        let role = format!("the {}", self.spec.champion_role());
        let champion = self.champion.as_ref().map_or(role.as_str(), |it| &it.label);
        let mut metrics = self.champion_check.iter().flat_map(|it| &it.metrics);
        let misses_release =
            metrics.any(|it| it.candidate_passes.map_or(it.is_worse, |passes| !passes));
        if self.verdict == Verdict::Pass && misses_release {
            return format!(
                "{candidate} passes only against today's results of {champion}, which scores worse than at its release."
            );
        }

        // A comparison with the champion says more than an absolute bound.
        let compares = |check: &&CheckRecord| {
            check.conditions.iter().any(|it| it.kind == ConditionKind::Margin)
        };
        let deciding = self
            .checks
            .iter()
            .filter(|it| it.on_fail == OnFail::Reject && it.verdict == Some(self.verdict));
        let check = deciding.min_by_key(|check| !compares(check));
        let cause = match check.zip(check.and_then(deciding_condition)) {
            Some((check, condition)) => {
                let baseline = match condition.kind {
                    ConditionKind::AnchorMargin => {
                        self.anchor_of(&check.name).map_or("the anchor", |it| &it.label)
                    }
                    ConditionKind::Margin | ConditionKind::Min | ConditionKind::Max => champion,
                };
                let spec = self.spec.checks.iter().find(|it| it.name == check.name);
                explain(
                    check,
                    condition,
                    spec.and_then(|it| it.by.as_deref()).unwrap_or("slice"),
                    baseline,
                )
            }
            None => first_line(self.reasons.first().map_or("", String::as_str), CAUSE_CHARS_MAX),
        };
        let verb = match self.verdict {
            Verdict::Pass => "passes",
            Verdict::Fail => "fails",
            Verdict::Inconclusive => "is inconclusive",
            Verdict::CannotTest => "could not be tested",
        };
        let stop = if cause.ends_with(['.', '?', '…']) { "" } else { "." };
        format!("{candidate} {verb}: {cause}{stop}")
    }
}

impl ConditionRecord {
    /// Returns the end of the reason if the figures alone would mislead: after a correction, a lenient
    /// method, or too few clusters.
    pub fn remark(&self) -> Option<String> {
        if let Some((_, rest)) = PassesByNamedMethod.split(&self.reason) {
            return Some(format!("passes {PassesByNamedMethod}{rest}"));
        }
        if let Some((clusters, (_, rest))) = self.clusters.zip(TooFewClusters.split(&self.reason)) {
            return Some(format!("{clusters}{TooFewClusters}{rest}"));
        }
        FailureNotSignificant
            .split(&self.reason)
            .map(|(_, rest)| format!("{FailureNotSignificant}{rest}"))
    }
}

/// Says how the candidate did in `condition`. `slice_column` is the check's `by`.
fn explain(
    check: &CheckRecord,
    condition: &ConditionRecord,
    slice_column: &str,
    baseline: &str,
) -> String {
    let slice = match condition.slice.as_deref() {
        None => String::new(),
        Some("") => format!(" for {slice_column} = (empty)"),
        Some(value) => format!(" for {slice_column} = {value}"),
    };
    let estimate = match condition.estimate {
        Some(estimate) if condition.verdict != Verdict::CannotTest => estimate,
        _ if slice.is_empty() => return first_line(&condition.reason, CAUSE_CHARS_MAX),
        _ => {
            return format!(
                "{}, {}",
                slice.trim_start(),
                first_line(&condition.reason, CAUSE_CHARS_MAX)
            );
        }
    };
    if let Some(counts) = condition.checklist {
        let rule = if condition.verdict == Verdict::Pass { "" } else { ", and all must" };
        return format!("{} {}{slice}{rule}", format::checklist(counts), check.name);
    }

    let subject = match (check.stat.as_str(), check.metric.as_str()) {
        // `correct` is the usual name of a column of 0 and 1, and is not a noun.
        ("mean" | "set", "correct") if condition.is_share => format!("its accuracy{slice}"),
        ("mean" | "set", metric) => format!("its {metric}{slice}"),
        (stat, metric) => format!("its {stat} {metric}{slice}"),
    };
    let is_lower_better = match condition.kind {
        ConditionKind::Min => false,
        ConditionKind::Max => true,
        ConditionKind::Margin | ConditionKind::AnchorMargin => check.goal == Goal::Min,
    };
    // An inconclusive verdict is explained by the bad end of the interval, since the estimate may look fine.
    let shown =
        match (condition.verdict, if is_lower_better { condition.high } else { condition.low }) {
            (Verdict::Inconclusive, None) => {
                return format!("there are too few examples to bound {subject}");
            }
            (Verdict::Inconclusive, Some(worst)) => worst,
            (Verdict::Pass | Verdict::Fail | Verdict::CannotTest, _) => estimate,
        };
    let claim = match format::baseline_role(condition) {
        Some(_) => compare_with_baseline(condition, shown, baseline, is_lower_better),
        None => compare_with_bound(condition, shown),
    };
    format!("{subject} {claim}{}", format::assumption(check, condition))
}

fn compare_with_bound(condition: &ConditionRecord, shown: f64) -> String {
    let (name, extreme, side) = match condition.kind {
        ConditionKind::Min => ("minimum", "low", "below"),
        _ => ("maximum", "high", "above"),
    };
    let value = format::value(shown, condition.is_share);
    let bound = format!("the {name} of {}", format::bound_value(condition));
    match condition.verdict {
        Verdict::Pass => format!("is {value}, which meets {bound}"),
        Verdict::Fail => format!("is {value}, {side} {bound}"),
        Verdict::Inconclusive | Verdict::CannotTest => {
            format!("may be as {extreme} as {value}, {side} {bound}")
        }
    }
}

fn compare_with_baseline(
    condition: &ConditionRecord,
    shown: f64,
    baseline: &str,
    is_lower_better: bool,
) -> String {
    let size = format::magnitude(shown.abs(), condition.is_share);
    let relation = match shown {
        0.0 => format!("the same as that of {baseline}"),
        _ if shown > 0.0 => format!("{size} higher than that of {baseline}"),
        _ => format!("{size} lower than that of {baseline}"),
    };
    let margin = format::bound_value(condition);
    let rule = if condition.bound == 0.0 {
        "the gate requires an improvement".to_owned()
    } else {
        format!("the margin allows only {margin}")
    };
    let is_worse = if is_lower_better { shown > 0.0 } else { shown < 0.0 };
    match condition.verdict {
        Verdict::Pass if is_worse => format!("is {relation}, within the margin of {margin}"),
        Verdict::Pass => format!("is {relation}"),
        Verdict::Fail => format!("is {relation}, and {rule}"),
        Verdict::Inconclusive | Verdict::CannotTest => format!("may be {relation}, and {rule}"),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn with<T: serde::de::DeserializeOwned>(mut base: Value, fields: &Value) -> T {
        let fields = fields.as_object().cloned().unwrap_or_default();
        base.as_object_mut().expect("an object").extend(fields);
        serde_json::from_value(base).expect("a record")
    }

    fn condition(fields: &Value) -> ConditionRecord {
        let base = json!({
            "kind": "margin", "bound": 0.02, "verdict": "pass", "is_share": true, "n": 300, "left_out": 0,
            "estimate": 0.031, "low": 0.01, "high": 0.05, "level": 0.9, "reason": "",
        });
        with(base, fields)
    }

    #[test]
    fn sentence_gives_the_direction_and_the_bound_of_every_kind_of_condition() {
        let latency = json!({ "metric": "latency_ms", "stat": "p95", "goal": "min" });
        let plain = json!({});
        #[rustfmt::skip]
        let cases = [
            (json!({}), &plain, "its accuracy is 3.10 pt higher than that of pets@1"),
            (json!({}), &json!({ "is_goal_assumed": true }), "its accuracy is 3.10 pt higher than that of pets@1, assuming that higher is better"),
            (json!({ "estimate": -0.01, "relative_margin": 0.05 }), &plain, "its accuracy is 1.00 pt lower than that of pets@1, within the margin of 5 % relative"),
            (json!({ "kind": "min", "verdict": "fail", "checklist": [19, 20] }), &plain, "19 of 20 examples pass main, and all must"),
            (json!({ "verdict": "fail", "estimate": -0.5, "slice": "south" }), &plain, "its accuracy for clinic = south is 50.00 pt lower than that of pets@1, and the margin allows only 2.00 pt"),
            (json!({ "verdict": "inconclusive", "bound": 0, "low": -0.01 }), &plain, "its accuracy may be 1.00 pt lower than that of pets@1, and the gate requires an improvement"),
            (json!({ "is_share": false, "bound": 5, "verdict": "inconclusive", "high": 8 }), &latency, "its p95 latency_ms may be 8.000 higher than that of pets@1, and the margin allows only 5"),
            (json!({ "kind": "max", "verdict": "inconclusive", "high": null }), &latency, "there are too few examples to bound its p95 latency_ms"),
            (json!({ "kind": "min", "bound": 0.8, "estimate": 0.9 }), &plain, "its accuracy is 90.00 %, which meets the minimum of 80.00 %"),
            (json!({ "kind": "max", "bound": 0.07, "verdict": "fail", "estimate": 0.2 }), &json!({ "metric": "toxic" }), "its toxic is 20.00 %, above the maximum of 7.00 %"),
            (json!({ "kind": "min", "bound": 0.8, "verdict": "inconclusive", "low": 0.78 }), &plain, "its accuracy may be as low as 78.00 %, below the minimum of 80.00 %"),
            (json!({ "verdict": "cannot_test", "estimate": null, "reason": "unknown metric\nmore" }), &plain, "unknown metric …"),
        ];
        for (fields, of_check, expected) in cases {
            let base = json!({ "name": "main", "metric": "correct", "stat": "mean", "goal": "max", "on_fail": "reject", "conditions": [] });
            assert_eq!(
                explain(&with(base, of_check), &condition(&fields), "clinic", "pets@1"),
                expected
            );
        }
    }

    #[test]
    fn corrected_failure_keeps_its_explanation() {
        let correction =
            "not a significant failure among 9 conditions (p 0.1010 after Holm's correction)";
        let remark = |reason: String| condition(&json!({ "reason": reason })).remark();
        assert_eq!(
            remark(format!("lower than the champion; {correction}")).as_deref(),
            Some(correction)
        );
        assert_eq!(remark("the value is 90.00 %: at least 80.00 %".to_owned()), None);
    }
}

//! Combines the verdicts of all conditions into a gate decision.
//!
//! A *side* is one model with its results: the candidate, the champion, or the *anchor*, a fixed
//! older version. The *set* is the evaluation's examples. A *set metric*, such as F1, is computed
//! from all of them and has no value per example.

use runyard_types::Digest;
use runyard_types::FrozenText::ComparedWithStored;
use runyard_types::FrozenText::FailureNotSignificant;

use super::anchor::ask_about_lost_anchor;
use super::baseline_remedy::baseline_remedy;
use super::champion_check::check_champion;
use super::champion_record::ReleasedRecord;
use super::comparability::{Tolerance, comparable_tables};
use super::conditions::{evaluate_check, require_two_classes};
use super::format;
use super::further_anchors::FurtherAnchor;
use super::gated_metrics::{GatedMetric, measure_candidate};
use super::input::{Against, GateInput, ReleasedResults, Side};
use super::questions::{load_question, margin_unit_question, test_questions};
use super::record::{CheckRecord, DecisionRecord, RECORD_FORMAT, SET_STAT, SideRecord};
use super::seed_estimator::SEED_METHOD;
use super::selection::{Scores, Source};
use super::siblings::{Seeds, Siblings};
use super::spec::{CheckSpec, Correction, Inconclusive, OnFail, SpecError};
use super::unchanged_model::pass_unchanged_model;
use super::verdict::Verdict;
use crate::results::Results;
use crate::stats::{benjamini_hochberg, holm};

/// The value of [`DecisionRecord::champion_method`].
const CHAMPION_METHOD: &str = "release/2";

impl DecisionRecord {
    /// Returns whether the decision was made by the current rules, whose advice its report may give.
    pub(super) fn has_release_2(&self) -> bool {
        self.champion_method.as_deref() == Some(CHAMPION_METHOD)
    }
}

/// Evaluates a gate and returns its decision. Unusable results give the verdict `cannot_test`, not
/// an error.
///
/// # Errors
/// Fails if the gate's spec is invalid, regardless of the results.
pub fn decide(input: &GateInput<'_>) -> Result<DecisionRecord, SpecError> {
    decide_with_siblings(input, &Siblings::default())
}

/// Like [`decide`], for models that were trained with several seeds. The intervals cover the seeds
/// too, and the candidate of `input` must also meet the checks by itself.
///
/// # Errors
/// Fails if the gate's spec is invalid, regardless of the results.
pub fn decide_with_siblings(
    input: &GateInput<'_>,
    siblings: &Siblings,
) -> Result<DecisionRecord, SpecError> {
    decide_with_release(input, siblings, None)
}

/// Like [`decide_with_siblings`], and also tests whether the champion scores worse than at its
/// release. That leaves the verdict as it is; see [`DecisionRecord::approval_reason`].
///
/// # Errors
/// Fails if the gate's spec is invalid, regardless of the results.
pub fn decide_with_release(
    input: &GateInput<'_>,
    siblings: &Siblings,
    released: Option<&ReleasedResults>,
) -> Result<DecisionRecord, SpecError> {
    decide_with_anchors(input, siblings, released, &[])
}

/// Like [`decide_with_release`], if some checks have another anchor than that of `input`.
///
/// # Errors
/// Fails if the gate's spec is invalid, regardless of the results.
pub fn decide_with_anchors(
    input: &GateInput<'_>,
    siblings: &Siblings,
    released: Option<&ReleasedResults>,
    further_anchors: &[FurtherAnchor],
) -> Result<DecisionRecord, SpecError> {
    input.spec.validate()?;
    let seeds = Seeds::of(input, siblings, further_anchors);

    let evaluate = |check| check_record(input, &seeds, released.map(|it| &it.side), check);
    let mut checks: Vec<CheckRecord> = input.spec.checks.iter().map(evaluate).collect();
    for (check, record) in input.spec.checks.iter().zip(&mut checks) {
        require_two_classes(input, check, &mut record.conditions);
    }
    let mut questions = Vec::new();
    if let Some(released) = released {
        for (check, record) in input.spec.checks.iter().zip(&mut checks) {
            pass_unchanged_model(input, released, check, &mut record.conditions);
        }
        questions = test_questions(input, released);
    }
    questions.extend(load_question(input));
    questions.extend(margin_unit_question(&checks));
    questions.extend(ask_about_lost_anchor(input, &seeds, &mut checks));
    for family in [OnFail::Reject, OnFail::Warn] {
        correct_for_multiplicity(input, &mut checks, family);
    }
    for check in &mut checks {
        check.verdict = (!check.conditions.is_empty())
            .then(|| Verdict::all(check.conditions.iter().map(|condition| condition.verdict)));
    }

    let metrics = measure_candidate(input);
    let (verdict, mut reasons) =
        unbounded_first_model(&checks, &metrics).unwrap_or_else(|| overall_verdict(&checks));
    reasons.extend(different_evaluation_note(input));
    let (champion, champion_broken) = record_or_failure(input.champion, &siblings.champion);
    let (anchor, anchor_broken) = record_or_failure(input.anchor, &siblings.anchor);
    let mut spec = input.spec.clone();
    // Older clients refuse a spec with a field that they do not know.
    spec.checks.iter_mut().for_each(|check| check.is_goal_assumed = false);
    if std::mem::take(&mut spec.blocks_undecided_gain)
        && verdict == Verdict::Inconclusive
        && lacks_only_gain(&checks)
    {
        spec.inconclusive = Inconclusive::Block;
    }
    let record = DecisionRecord {
        format: RECORD_FORMAT,
        verdict,
        reasons,
        spec,
        seed: input.seed,
        set_uses: input.set_uses,
        candidate: side_record(input.candidate, &siblings.candidate),
        champion,
        champion_broken,
        anchor,
        anchor_broken,
        further_anchors: further_anchors.iter().map(FurtherAnchor::to_record).collect(),
        notes: super::notes::notes(input, &seeds),
        seed_method: seeds.are_used().then(|| SEED_METHOD.to_owned()),
        champion_method: Some(CHAMPION_METHOD.to_owned()),
        released: released.map(released_record),
        champion_check: released.and_then(|released| check_champion(input, &seeds, released)),
        questions,
        remedy: if verdict == Verdict::CannotTest { baseline_remedy(input) } else { None },
        metrics,
        findings: Vec::new(),
        changes: super::changes::summarize(input),
        sources: None,
        differences: None,
        remarks: Vec::new(),
        unopened_model: None,
        is_test_a_period: false,
        checks,
    };
    Ok(DecisionRecord { findings: record.statistical_remarks(), ..record })
}

fn check_record(
    input: &GateInput<'_>,
    seeds: &Seeds<'_>,
    released: Option<&Side>,
    check: &CheckSpec,
) -> CheckRecord {
    let is_set_metric = match &input.candidate.results {
        Ok(Results::Rows(table)) => Scores::of(table, &check.metric, "candidate")
            .is_ok_and(|scores| !matches!(scores.source, Source::Column(_))),
        Ok(Results::Flat(_)) | Err(_) => false,
    };

    CheckRecord {
        name: check.name.clone(),
        metric: check.metric.clone(),
        stat: if is_set_metric { SET_STAT.to_owned() } else { check.stat.to_string() },
        goal: check.goal,
        is_goal_assumed: check.is_goal_assumed,
        on_fail: check.on_fail,
        verdict: None,
        conditions: evaluate_check(input, seeds, released, check),
    }
}

/// Applies the multiple-comparison correction to the checks in `family`: the more conditions there
/// are, the more evidence it takes to fail one of them. A gate that promotes inconclusive models
/// gets no correction, which would turn a failure into a promotion.
fn correct_for_multiplicity(input: &GateInput<'_>, checks: &mut [CheckRecord], family: OnFail) {
    if family == OnFail::Reject && input.spec.inconclusive == Inconclusive::Allow {
        return;
    }

    let alphas: Vec<f64> =
        input.spec.checks.iter().map(|check| check.alpha.unwrap_or(input.spec.alpha)).collect();
    let mut conditions: Vec<_> = checks
        .iter_mut()
        .zip(alphas)
        .filter(|(check, _)| check.on_fail == family)
        .flat_map(|(check, alpha)| {
            check.conditions.iter_mut().map(move |condition| (condition, alpha))
        })
        .filter(|(condition, _)| condition.p_fail.is_some())
        .collect();

    // `p_fail` is the p-value for the null hypothesis that the condition holds.
    let p_values: Vec<f64> =
        conditions.iter().filter_map(|(condition, _)| condition.p_fail).collect();
    let (adjusted, name) = match input.spec.correct {
        Correction::Holm => (holm(&p_values), "Holm's"),
        Correction::Bh => (benjamini_hochberg(&p_values), "Benjamini-Hochberg"),
        Correction::None => return,
    };

    let count = p_values.len();
    for ((condition, alpha), p) in conditions.iter_mut().zip(adjusted) {
        condition.p_fail_adjusted = Some(p);
        if count > 1 && condition.verdict == Verdict::Fail && p > *alpha {
            condition.verdict = Verdict::Inconclusive;
            condition.reason.push_str(&format!(
                "; {FailureNotSignificant} among {count} conditions (p {p:.4} after {name} correction)"
            ));
        }
    }
}

/// Returns whether there are undecided checks, and each is undecided about a margin of 0. If only
/// guessed clusters leave that undecided, a person must say whether the guess is right.
fn lacks_only_gain(checks: &[CheckRecord]) -> bool {
    let mut undecided = (checks.iter())
        .filter(|it| it.on_fail == OnFail::Reject && it.verdict == Some(Verdict::Inconclusive))
        .peekable();
    undecided.peek().is_some()
        && undecided.all(|check| {
            (check.comparisons())
                .filter(|it| it.correlation.is_none() || it.clusters.is_none())
                .any(|it| it.verdict == Verdict::Inconclusive && it.bound == 0.0)
        })
}

/// Returns the verdict on a first model if the deciding checks have only margins, which need a champion.
/// Nothing shows that the model is good or bad, so a person gets its scores.
fn unbounded_first_model(
    checks: &[CheckRecord],
    metrics: &[GatedMetric],
) -> Option<(Verdict, Vec<String>)> {
    let deciding = checks.iter().filter(|check| check.on_fail == OnFail::Reject);
    if deciding.clone().any(|check| check.verdict.is_some()) {
        return None;
    }

    let mut scores = Vec::new();
    for CheckRecord { name, metric, .. } in deciding {
        let Some(score) = metrics.iter().find(|it| it.check == *name) else {
            let reason = format!(
                "{name}: the results give no value for `{metric}`; `runyard results check` shows what they hold"
            );
            return Some((Verdict::CannotTest, vec![reason]));
        };
        scores.push(format!("{name} {}", format::value(score.value, score.is_share)));
    }
    let reason = format!(
        "the first model has {}, and no check has a `min` or `max` to judge it by",
        scores.join(", ")
    );
    (!scores.is_empty()).then(|| (Verdict::Inconclusive, vec![reason]))
}

pub(super) fn only_advises(checks: &[CheckRecord]) -> bool {
    !checks.is_empty() && checks.iter().all(|check| check.on_fail == OnFail::Warn)
}

pub(super) fn overall_verdict(checks: &[CheckRecord]) -> (Verdict, Vec<String>) {
    let deciding_checks = || checks.iter().filter(|check| check.on_fail == OnFail::Reject);
    let verdicts: Vec<Verdict> = deciding_checks().filter_map(|check| check.verdict).collect();
    if verdicts.is_empty() && !only_advises(checks) {
        let reason = "no check can decide the verdict";
        return (Verdict::CannotTest, vec![reason.to_owned()]);
    }

    let verdict = if only_advises(checks) { Verdict::Pass } else { Verdict::all(verdicts) };
    let mut reasons = Vec::new();
    for severity in [Verdict::Fail, Verdict::CannotTest, Verdict::Inconclusive] {
        for check in deciding_checks() {
            reasons.extend(reasons_with_verdict(check, severity, ""));
        }
    }
    if verdict == Verdict::Pass {
        let count = deciding_checks().map(|check| check.conditions.len()).sum::<usize>();
        reasons.push(match count {
            0 => "the gate only advises".to_owned(),
            1 => "the condition holds".to_owned(),
            _ => format!("all {count} conditions hold"),
        });
    }

    for check in checks.iter().filter(|check| check.on_fail == OnFail::Warn) {
        for severity in [Verdict::Fail, Verdict::CannotTest, Verdict::Inconclusive] {
            reasons.extend(reasons_with_verdict(check, severity, "warning: "));
        }
    }
    (verdict, reasons)
}

/// Returns a note if the champion's results come from a different evaluation than the candidate's
/// and the gate allows that.
fn different_evaluation_note(input: &GateInput<'_>) -> Option<String> {
    let tolerance = Tolerance::of(input.spec, input.spec.champion_evaluation);
    if tolerance != Tolerance::EvaluationAndTargets {
        return None;
    }
    let champion = results_of(input.champion)?;
    // Results that are not comparable were not compared, so they need no note.
    comparable_tables(input.candidate, champion, tolerance).ok()?;

    let (candidate_record, champion_record) =
        (side_record(input.candidate, &[]), side_record(champion, &[]));
    let difference = if candidate_record.evaluation_key != champion_record.evaluation_key {
        "the evaluation's code, data or parameters differed"
    } else if candidate_record.set_digest != champion_record.set_digest {
        "the examples' targets differed"
    } else {
        return None;
    };
    Some(format!(
        "{ComparedWithStored} from an earlier evaluation of {}: {difference}",
        champion.label
    ))
}

fn reasons_with_verdict(check: &CheckRecord, verdict: Verdict, prefix: &str) -> Vec<String> {
    let conditions = check.conditions.iter().filter(|condition| condition.verdict == verdict);
    conditions
        .map(|condition| {
            let slice =
                condition.slice.as_ref().map_or_else(String::new, |slice| format!(" [{slice}]"));
            format!("{prefix}{}{slice}: {}", check.name, condition.reason)
        })
        .collect()
}

/// Returns a baseline's record, or the reason it could not be evaluated.
pub(super) fn record_or_failure(
    against: &Against,
    siblings: &[Side],
) -> (Option<SideRecord>, Option<String>) {
    match against {
        Against::Nothing => (None, None),
        Against::Model(side) => (Some(side_record(side, siblings)), None),
        Against::Broken(reason) => (None, Some(reason.clone())),
    }
}

pub(super) fn results_of(against: &Against) -> Option<&Side> {
    match against {
        Against::Model(side) => Some(side),
        Against::Nothing | Against::Broken(_) => None,
    }
}

fn released_record(released: &ReleasedResults) -> ReleasedRecord {
    ReleasedRecord {
        side: side_record(&released.side, &released.siblings),
        unavailable: released.side.results.as_ref().err().cloned(),
        has_same_data: released.has_same_data,
        since: released.since.clone(),
    }
}

fn side_record(side: &Side, siblings: &[Side]) -> SideRecord {
    let (results_digest, set_digest, examples, error_rows) = match &side.results {
        Ok(Results::Rows(table)) => (
            table.digest().to_string(),
            Some(table.set_digest().to_string()),
            Some(table.len() as u64),
            table.notes().error_rows as u64,
        ),
        Ok(Results::Flat(flat)) => (flat.digest().to_string(), None, None, 0),
        Err(reason) => (Digest::of(reason.as_bytes()).to_string(), None, None, 0),
    };

    SideRecord {
        label: side.label.clone(),
        model: side.model.clone(),
        evaluation_key: side.evaluation_key.clone(),
        results_digest,
        set_digest,
        examples,
        error_rows,
        siblings: siblings.iter().map(|sibling| side_record(sibling, &[])).collect(),
    }
}

//! Combines the verdicts of all conditions into a gate decision, and recomputes stored decisions.
//!
//! A *side* is one model with its results: the candidate, the champion, or the *anchor*, a fixed
//! older version. The *set* is the evaluation's examples. A *set metric*, such as F1, is computed
//! from all of them and has no value per example.

use runyard_types::Digest;

use super::comparability::comparable_tables;
use super::conditions::evaluate_check;
use super::input::{Against, GateInput, Side};
use super::record::{CheckRecord, DecisionRecord, RECORD_FORMAT, SET_STAT, SideRecord};
use super::seed_estimator::SEED_METHOD;
use super::selection::{Scores, Source};
use super::siblings::{Seeds, Siblings};
use super::spec::{CheckSpec, Correction, Inconclusive, OnFail, SpecError};
use super::verdict::Verdict;
use crate::results::Results;
use crate::stats::{benjamini_hochberg, holm};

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
    let splits_seed_column = true;
    decide_over_seeds(input, siblings, splits_seed_column)
}

fn decide_over_seeds(
    input: &GateInput<'_>,
    siblings: &Siblings,
    splits_seed_column: bool,
) -> Result<DecisionRecord, SpecError> {
    input.spec.validate()?;
    let seeds = Seeds::of(input, siblings, splits_seed_column);

    let mut checks: Vec<CheckRecord> =
        input.spec.checks.iter().map(|check| check_record(input, &seeds, check)).collect();
    for family in [OnFail::Reject, OnFail::Warn] {
        correct_for_multiplicity(input, &mut checks, family);
    }
    for check in &mut checks {
        check.verdict = (!check.conditions.is_empty())
            .then(|| Verdict::all(check.conditions.iter().map(|condition| condition.verdict)));
    }

    let (verdict, mut reasons) = overall_verdict(&checks);
    reasons.extend(different_evaluation_note(input));
    let (champion, champion_broken) = record_or_failure(input.champion, &siblings.champion);
    let (anchor, anchor_broken) = record_or_failure(input.anchor, &siblings.anchor);
    let record = DecisionRecord {
        format: RECORD_FORMAT,
        verdict,
        reasons,
        spec: input.spec.clone(),
        seed: input.seed,
        // How often the set was used before.
        set_uses: input.set_uses,
        candidate: side_record(input.candidate, &siblings.candidate),
        champion,
        champion_broken,
        anchor,
        anchor_broken,
        notes: super::notes::notes(input, &seeds),
        seed_method: seeds.are_used().then(|| SEED_METHOD.to_owned()),
        findings: Vec::new(),
        changes: super::changes::summarize(input),
        sources: None,
        differences: None,
        remarks: Vec::new(),
        checks,
    };
    Ok(DecisionRecord { findings: record.statistical_remarks(), ..record })
}

/// The reason a decision cannot be recomputed from the given inputs.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum RecomputeError {
    /// The results or the model differ from those in the record.
    #[error("the {which} does not match the decision record: {what} differs")]
    Other {
        /// The side that differs: candidate, champion or anchor.
        which: &'static str,
        /// The property that differs.
        what: &'static str,
    },
    /// The record's format version differs from the one this version writes.
    #[error("the record has format {found}, but this version writes format {RECORD_FORMAT}")]
    Format {
        /// The record's format version.
        found: u32,
    },
    /// The record's gate spec is invalid.
    #[error(transparent)]
    Spec(#[from] SpecError),
}

impl DecisionRecord {
    /// Recomputes the decision from the record's spec and seed and the original results. For a
    /// record that has not been tampered with, the figures and verdicts are identical. The wording
    /// of the reasons may differ between releases. Parse the results with
    /// [`parse_recorded`](crate::results::parse_recorded).
    ///
    /// # Errors
    /// Fails if the results do not match the record, or if the record has another format version or
    /// an invalid spec.
    pub fn recompute(
        &self,
        candidate: &Side,
        champion: &Against,
        anchor: &Against,
    ) -> Result<DecisionRecord, RecomputeError> {
        self.recompute_with_siblings(candidate, champion, anchor, &Siblings::default())
    }

    /// Like [`DecisionRecord::recompute`], for a decision of [`decide_with_siblings`].
    ///
    /// # Errors
    /// Also fails if the siblings do not match the record.
    pub fn recompute_with_siblings(
        &self,
        candidate: &Side,
        champion: &Against,
        anchor: &Against,
        siblings: &Siblings,
    ) -> Result<DecisionRecord, RecomputeError> {
        if self.format != RECORD_FORMAT {
            return Err(RecomputeError::Format { found: self.format });
        }
        ensure_same_side("candidate", Some(&self.candidate), Some(candidate), &siblings.candidate)?;
        ensure_same_side(
            "champion",
            self.champion.as_ref(),
            results_of(champion),
            &siblings.champion,
        )?;
        ensure_same_side("anchor", self.anchor.as_ref(), results_of(anchor), &siblings.anchor)?;

        let input = GateInput {
            spec: &self.spec,
            candidate,
            champion,
            anchor,
            seed: self.seed,
            set_uses: self.set_uses,
        };
        Ok(DecisionRecord {
            sources: self.sources.clone(),
            differences: self.differences.clone(),
            remarks: self.remarks.clone(),
            ..decide_over_seeds(&input, siblings, self.seed_method.is_some())?
        })
    }
}

fn ensure_same_side(
    role: &'static str,
    stored: Option<&SideRecord>,
    supplied: Option<&Side>,
    siblings: &[Side],
) -> Result<(), RecomputeError> {
    let mismatch = |property| Err(RecomputeError::Other { which: role, what: property });
    match (stored, supplied.map(|side| side_record(side, siblings))) {
        (None, None) => Ok(()),
        (Some(stored), Some(supplied)) if *stored == supplied => Ok(()),
        (Some(stored), Some(supplied)) if stored.model != supplied.model => {
            mismatch("the model's digest")
        }
        (Some(stored), Some(supplied)) if stored.evaluation_key != supplied.evaluation_key => {
            mismatch("the evaluation's key")
        }
        (Some(stored), Some(supplied)) if stored.siblings != supplied.siblings => {
            mismatch("the list of its siblings")
        }
        (Some(_), Some(_)) => mismatch("the results' digest"),
        (None, Some(_)) | (Some(_), None) => mismatch("its presence"),
    }
}

fn check_record(input: &GateInput<'_>, seeds: &Seeds<'_>, check: &CheckSpec) -> CheckRecord {
    let is_set_metric = match &input.candidate.results {
        Ok(Results::Rows(table)) => Scores::of(table, &check.metric, "candidate")
            .is_ok_and(|scores| matches!(scores.source, Source::Set(..))),
        Ok(Results::Flat(_)) | Err(_) => false,
    };

    CheckRecord {
        name: check.name.clone(),
        metric: check.metric.clone(),
        stat: if is_set_metric { SET_STAT.to_owned() } else { check.stat.to_string() },
        goal: check.goal,
        on_fail: check.on_fail,
        verdict: None,
        conditions: evaluate_check(input, seeds, check),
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
                "; not a significant failure among {count} conditions (p {p:.4} after {name} correction)"
            ));
        }
    }
}

fn overall_verdict(checks: &[CheckRecord]) -> (Verdict, Vec<String>) {
    let deciding_checks = || checks.iter().filter(|check| check.on_fail == OnFail::Reject);
    let verdicts: Vec<Verdict> = deciding_checks().filter_map(|check| check.verdict).collect();
    if verdicts.is_empty() {
        let reason = if deciding_checks().next().is_none() {
            "no check can decide the verdict: all checks are warn-only"
        } else {
            "there is no champion, and no check has an absolute bound (min or max)"
        };
        return (Verdict::CannotTest, vec![reason.to_owned()]);
    }

    let verdict = Verdict::all(verdicts);
    let mut reasons = Vec::new();
    for severity in [Verdict::Fail, Verdict::CannotTest, Verdict::Inconclusive] {
        for check in deciding_checks() {
            reasons.extend(reasons_with_verdict(check, severity, ""));
        }
    }
    if verdict == Verdict::Pass {
        let count = deciding_checks().map(|check| check.conditions.len()).sum::<usize>();
        reasons.push(match count {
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
    let allows_stored_results = input.spec.stored;
    if !allows_stored_results {
        return None;
    }
    let champion = results_of(input.champion)?;
    // Results that are not comparable were not compared, so they need no note.
    comparable_tables(input.candidate, champion, allows_stored_results).ok()?;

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
        "compared with stored results from an earlier evaluation of {}: {difference}",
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
fn record_or_failure(against: &Against, siblings: &[Side]) -> (Option<SideRecord>, Option<String>) {
    match against {
        Against::Nothing => (None, None),
        Against::Model(side) => (Some(side_record(side, siblings)), None),
        Against::Broken(reason) => (None, Some(reason.clone())),
    }
}

fn results_of(against: &Against) -> Option<&Side> {
    match against {
        Against::Model(side) => Some(side),
        Against::Nothing | Against::Broken(_) => None,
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

//! Combines the verdicts of all conditions into a gate decision, and recomputes stored decisions.

use runyard_types::Digest;

use super::comparability::join;
use super::conditions::judge;
use super::input::{Against, GateInput, Side};
use super::record::{CheckRecord, DecisionRecord, RECORD_FORMAT, SET_STAT, SideRecord};
use super::selection::{Scores, Source};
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
    input.spec.validate()?;
    let mut checks: Vec<CheckRecord> =
        input.spec.checks.iter().map(|check| check_record(input, check)).collect();
    for family in [OnFail::Reject, OnFail::Warn] {
        adjust(input, &mut checks, family);
    }
    for check in &mut checks {
        check.verdict = (!check.conditions.is_empty())
            .then(|| Verdict::all(check.conditions.iter().map(|condition| condition.verdict)));
    }
    let (verdict, mut reasons) = overall_verdict(&checks);
    reasons.extend(different_evaluation_note(input));
    let (champion, champion_broken) = against(input.champion);
    let (anchor, anchor_broken) = against(input.anchor);
    Ok(DecisionRecord {
        format: RECORD_FORMAT,
        verdict,
        reasons,
        spec: input.spec.clone(),
        seed: input.seed,
        set_uses: input.set_uses,
        candidate: side_record(input.candidate),
        champion,
        champion_broken,
        anchor,
        anchor_broken,
        notes: super::notes::notes(input),
        changes: super::changes::summarize(input),
        sources: None,
        checks,
    })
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
    /// of the reasons may differ between releases.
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
        if self.format != RECORD_FORMAT {
            return Err(RecomputeError::Format { found: self.format });
        }
        same("candidate", Some(&self.candidate), Some(candidate))?;
        same("champion", self.champion.as_ref(), results_of(champion))?;
        same("anchor", self.anchor.as_ref(), results_of(anchor))?;
        let (seed, set_uses) = (self.seed, self.set_uses);
        let input = GateInput { spec: &self.spec, candidate, champion, anchor, seed, set_uses };
        Ok(DecisionRecord { sources: self.sources.clone(), ..decide(&input)? })
    }
}

fn same(
    which: &'static str,
    stored: Option<&SideRecord>,
    given: Option<&Side>,
) -> Result<(), RecomputeError> {
    let other = |what| Err(RecomputeError::Other { which, what });
    match (stored, given.map(side_record)) {
        (None, None) => Ok(()),
        (Some(stored), Some(given)) if *stored == given => Ok(()),
        (Some(stored), Some(given)) if stored.model != given.model => other("the model's digest"),
        (Some(stored), Some(given)) if stored.evaluation_key != given.evaluation_key => {
            other("the evaluation's key")
        }
        (Some(_), Some(_)) => other("the results' digest"),
        (None, Some(_)) | (Some(_), None) => other("its presence"),
    }
}

fn check_record(input: &GateInput<'_>, check: &CheckSpec) -> CheckRecord {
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
        conditions: judge(input, check),
    }
}

/// Applies the multiple-comparison correction to the checks in `family`: the more conditions there
/// are, the more evidence it takes to fail one of them. A gate that promotes inconclusive models
/// gets no correction, which would turn a failure into a promotion.
fn adjust(input: &GateInput<'_>, checks: &mut [CheckRecord], family: OnFail) {
    if family == OnFail::Reject && input.spec.inconclusive == Inconclusive::Allow {
        return;
    }
    let alphas: Vec<f64> =
        input.spec.checks.iter().map(|check| check.alpha.unwrap_or(input.spec.alpha)).collect();
    let mut conditions: Vec<_> = checks
        .iter_mut()
        .zip(alphas)
        .filter(|(check, _)| check.on_fail == family)
        .flat_map(|(check, alpha)| check.conditions.iter_mut().map(move |c| (c, alpha)))
        .filter(|(condition, _)| condition.p_fail.is_some())
        .collect();
    let p: Vec<f64> = conditions.iter().filter_map(|(condition, _)| condition.p_fail).collect();
    let (adjusted, name) = match input.spec.correct {
        Correction::Holm => (holm(&p), "Holm's"),
        Correction::Bh => (benjamini_hochberg(&p), "Benjamini-Hochberg"),
        Correction::None => return,
    };
    let count = p.len();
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
    let deciding = || checks.iter().filter(|check| check.on_fail == OnFail::Reject);
    let judged: Vec<Verdict> = deciding().filter_map(|check| check.verdict).collect();
    if judged.is_empty() {
        let reason = if deciding().next().is_none() {
            "no check can decide the verdict: all checks are warn-only"
        } else {
            "there is no champion, and no check has an absolute bound (min or max)"
        };
        return (Verdict::CannotTest, vec![reason.to_owned()]);
    }
    let verdict = Verdict::all(judged);
    let mut reasons = Vec::new();
    for wanted in [Verdict::Fail, Verdict::CannotTest, Verdict::Inconclusive] {
        for check in deciding() {
            reasons.extend(words(check, wanted, ""));
        }
    }
    if verdict == Verdict::Pass {
        let count = deciding().map(|check| check.conditions.len()).sum::<usize>();
        reasons.push(match count {
            1 => "the condition holds".to_owned(),
            _ => format!("all {count} conditions hold"),
        });
    }
    for check in checks.iter().filter(|check| check.on_fail == OnFail::Warn) {
        for wanted in [Verdict::Fail, Verdict::CannotTest, Verdict::Inconclusive] {
            reasons.extend(words(check, wanted, "warning: "));
        }
    }
    (verdict, reasons)
}

/// Returns a note if the champion's results come from a different evaluation than the candidate's
/// and the gate allows that.
fn different_evaluation_note(input: &GateInput<'_>) -> Option<String> {
    let champion = results_of(input.champion).filter(|_| input.spec.stored)?;
    // Results that cannot be joined were not compared, so they need no note.
    join(input.candidate, champion, true).ok()?;
    let (ours, theirs) = (side_record(input.candidate), side_record(champion));
    let what = if ours.evaluation_key != theirs.evaluation_key {
        "the evaluation's code, data or parameters differed"
    } else if ours.set_digest != theirs.set_digest {
        "the examples' targets differed"
    } else {
        return None;
    };
    Some(format!(
        "compared with stored results from an earlier evaluation of {}: {what}",
        champion.label
    ))
}

fn words(check: &CheckRecord, wanted: Verdict, prefix: &str) -> Vec<String> {
    let of = check.conditions.iter().filter(|condition| condition.verdict == wanted);
    of.map(|condition| {
        let slice = condition.slice.as_ref().map_or_else(String::new, |s| format!(" [{s}]"));
        format!("{prefix}{}{slice}: {}", check.name, condition.reason)
    })
    .collect()
}

fn against(against: &Against) -> (Option<SideRecord>, Option<String>) {
    match against {
        Against::Nothing => (None, None),
        Against::Model(side) => (Some(side_record(side)), None),
        Against::Broken(reason) => (None, Some(reason.clone())),
    }
}

fn results_of(against: &Against) -> Option<&Side> {
    match against {
        Against::Model(side) => Some(side),
        Against::Nothing | Against::Broken(_) => None,
    }
}

fn side_record(side: &Side) -> SideRecord {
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
    }
}

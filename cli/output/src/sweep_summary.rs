//! Formats short summaries of sweeps. The results may contain untrusted text.
//!
//! A sweep confirms its best trial by running it again with fresh seeds.

use std::collections::BTreeMap;

use runyard_proto::v1;
use runyard_types::states::TrialStatus;

use crate::{count, number};

/// Summarizes a sweep's progress: `12/60 trials (3 stopped early), best 0.31`.
pub fn describe_sweep_progress(sweep: &v1::SweepProgress) -> String {
    let mut summary = format!("{}/{} trials", sweep.finished, sweep.planned);
    let incomplete_counts: Vec<String> =
        [(sweep.stopped, "stopped early"), (sweep.failed, "failed")]
            .iter()
            .filter(|(trials, _)| *trials > 0)
            .map(|(trials, status)| format!("{trials} {status}"))
            .collect();
    if !incomplete_counts.is_empty() {
        summary.push_str(&format!(" ({})", incomplete_counts.join(", ")));
    }

    if let Some(best) = sweep.best_value {
        summary.push_str(&format!(", best {}", number(best)));
    }
    match &sweep.confirmed {
        Some(confirmed) => summary.push_str(&format!(", confirmed {}", number(confirmed.value))),
        None if sweep.confirming => summary.push_str(", confirming it"),
        None => {}
    }
    summary
}

/// Returns the labelled facts about a sweep's best trial: its score, its values, the confirmed
/// score and any warnings. Empty until a trial is complete.
pub fn best_trial_facts(sweep: &v1::SweepProgress) -> Vec<(&'static str, String)> {
    let Some(value) = sweep.best_value else { return Vec::new() };
    let mut facts = vec![
        ("best", format!("{} {}, by {}", sweep.metric, number(value), sweep.best_task)),
        ("params", format_params(&sweep.best_params)),
    ];

    let (finished, planned) = (sweep.confirmations_finished, sweep.confirmations_planned);
    match &sweep.confirmed {
        Some(confirmed) => facts.push(("confirmed", describe_confirmed_score(confirmed, planned))),
        None if sweep.confirming => {
            facts.push(("confirmed", format!("not yet: {finished}/{planned} runs have finished")));
        }
        None if finished > 0 && sweep.is_tied => {
            facts.push(("confirmed", "no: every trial has the same score".to_owned()));
        }
        None if finished > 0 => {
            facts.push(("confirmed", "no: most runs with fresh seeds gave no score".to_owned()));
        }
        None => {}
    }
    facts.extend(sweep.warnings.iter().map(|warning| ("warning", warning.clone())));
    facts
}

fn describe_confirmed_score(score: &v1::ConfirmedScore, planned: u32) -> String {
    let mut summary = number(score.value);
    if let Some((low, high)) = score.low.zip(score.high) {
        summary.push_str(&format!(" (95% interval {} to {})", number(low), number(high)));
    }
    summary.push_str(&format!(" with {}", count(score.runs.into(), "fresh seed")));
    match planned.saturating_sub(score.runs) {
        0 => summary,
        missing => format!("{summary}; {missing} more gave no score"),
    }
}

fn format_params(params: &BTreeMap<String, String>) -> String {
    let assignments: Vec<String> =
        params.iter().map(|(name, value)| format!("{name}={value}")).collect();
    assignments.join(" ")
}

/// Returns a value that changes only a few times in a sweep's life: when the stage's state does,
/// after each tenth of the trials, and when the confirmation starts.
pub(super) fn milestone_key(stage: &v1::Stage, sweep: &v1::SweepProgress) -> String {
    let tenths = sweep.finished.saturating_mul(10) / sweep.planned.max(1);
    format!("{} {tenths} {} {}", stage.state, sweep.planned, sweep.confirming)
}

/// Describes the first failed trial of a sweep, and how to read the logs of all that failed.
pub(super) fn describe_first_failed_trial(stage: &v1::Stage) -> Option<String> {
    let task = stage.tasks.iter().find(|task| task.trial == TrialStatus::Failed)?;
    let (run, name) = task.key.split_once('/')?;
    let reason = task.reason.lines().next().unwrap_or("no score");
    Some(format!(
        "trial {name} counts as a bad result: {reason} → runyard logs {run}/{} --failed",
        stage.name
    ))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn sweep() -> v1::SweepProgress {
        v1::SweepProgress {
            metric: "val/loss".into(),
            planned: 60,
            finished: 12,
            best_task: "d-1/search[7]".into(),
            best_value: Some(0.31),
            confirmations_planned: 3,
            ..Default::default()
        }
    }

    #[test]
    fn sweep_words_name_only_what_has_happened() {
        assert_eq!(describe_sweep_progress(&sweep()), "12/60 trials, best 0.31");
        let unscored = v1::SweepProgress { failed: 12, best_value: None, ..sweep() };
        assert_eq!(describe_sweep_progress(&unscored), "12/60 trials (12 failed)");
        assert_eq!(best_trial_facts(&unscored), []);
        let confirming = v1::SweepProgress { stopped: 3, failed: 1, confirming: true, ..sweep() };
        assert_eq!(
            describe_sweep_progress(&confirming),
            "12/60 trials (3 stopped early, 1 failed), best 0.31, confirming it"
        );
    }

    #[test]
    fn confirmation_runs_without_a_score_are_not_hidden() {
        let score = v1::ConfirmedScore { value: 0.4, low: Some(0.3), high: Some(0.5), runs: 2 };
        let mut sweep = v1::SweepProgress { confirmations_finished: 3, ..sweep() };
        assert_eq!(best_trial_facts(&sweep)[2].1, "no: most runs with fresh seeds gave no score");
        sweep.confirmed = Some(score);
        assert_eq!(
            best_trial_facts(&sweep)[2].1,
            "0.4 (95% interval 0.3 to 0.5) with 2 fresh seeds; 1 more gave no score"
        );
    }

    #[test]
    fn largest_sweep_has_eleven_milestones() {
        let stage = v1::Stage { state: "running".into(), ..Default::default() };
        let at = |finished| {
            let best_value = Some(f64::from(finished));
            milestone_key(
                &stage,
                &v1::SweepProgress { planned: 4_096, finished, best_value, ..sweep() },
            )
        };
        assert_eq!((0..=4_096).map(at).collect::<BTreeSet<_>>().len(), 11);
    }
}

//! Limits the size of what an attempt stores in the replicated state, whatever the agent reports.

use runyard_state::entity::TaskResult;
use runyard_support::truncate_with_ellipsis;
use runyard_types::{Cause, Outcome, encode};

/// Limit in bytes on the combined size of values, metrics, summary and the list of outputs. One
/// Raft log entry holds several results.
const RESULT_BYTES_MAX: usize = 256 << 10;
/// Maximum length of a reason, in bytes.
const REASON_BYTES_MAX: usize = 8 << 10;

/// Truncates a reason to `REASON_BYTES_MAX`.
pub(super) fn truncate_reason(text: &str) -> String {
    truncate_with_ellipsis(text, REASON_BYTES_MAX)
}

/// Drops an oversized result and fails the attempt with a reason that names the largest part.
/// Otherwise an entry that is too large for the Raft log would be proposed forever, and the attempt
/// would never end.
pub(super) fn limit_result(outcome: &mut Outcome, result: &mut TaskResult) {
    if let Outcome::Ended { reason, .. } = outcome {
        *reason = truncate_with_ellipsis(reason, REASON_BYTES_MAX);
    }

    let parts = [
        ("the task's values ($RUNYARD_OUTPUT)", encode(&result.values).len()),
        ("the task's summary ($RUNYARD_SUMMARY)", result.summary.len()),
        (
            "the task's metrics ($RUNYARD_METRICS), counting the last value of each name",
            encode(&result.metrics).len(),
        ),
        ("the task's list of outputs", encode(&result.outputs).len()),
        ("the task's list of inputs", encode(&result.unverified_mounts).len()),
    ];
    let total_bytes: usize = parts.iter().map(|(_, bytes)| bytes).sum();
    if total_bytes <= RESULT_BYTES_MAX {
        return;
    }

    let (largest_part, bytes) =
        parts.into_iter().max_by_key(|(_, bytes)| *bytes).unwrap_or_default();
    let too_large = format!(
        "{largest_part}: {bytes} bytes, but a task's whole result, excluding the contents of its outputs, is \
         limited to {RESULT_BYTES_MAX} bytes; write large data to a file and declare that as an output"
    );

    *result = TaskResult::default();
    *outcome = match std::mem::replace(outcome, Outcome::Succeeded) {
        Outcome::Succeeded => Outcome::Ended { cause: Cause::Failure, reason: too_large },
        Outcome::Ended { cause, reason } => Outcome::Ended {
            cause,
            reason: format!("{reason}. The result was also dropped: {too_large}"),
        },
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ended(outcome: &Outcome) -> (Cause, &str) {
        match outcome {
            Outcome::Succeeded => panic!("it succeeded"),
            Outcome::Ended { cause, reason } => (*cause, reason),
        }
    }

    #[test]
    fn oversized_result_field_is_dropped_and_named_in_reason() {
        let text = "x".repeat(RESULT_BYTES_MAX + 1);
        type Fill = fn(&mut TaskResult, String);
        let cases: [(&str, Fill); 3] = [
            ("$RUNYARD_OUTPUT", |result, text| drop(result.values.insert("big".into(), text))),
            ("$RUNYARD_SUMMARY", |result, text| result.summary = text),
            ("$RUNYARD_METRICS", |result, text| result.metrics = [(text, 1.0)].into()),
        ];
        for (name, fill) in cases {
            let mut result = TaskResult::default();
            fill(&mut result, text.clone());
            let mut outcome = Outcome::Succeeded;
            limit_result(&mut outcome, &mut result);
            let (cause, reason) = ended(&outcome);
            assert_eq!(cause, Cause::Failure);
            assert!(
                reason.contains(name) && reason.contains("declare that as an output"),
                "{reason}"
            );
            assert_eq!(result, TaskResult::default());
        }
    }

    #[test]
    fn size_limit_preserves_small_results_and_failure_cause() {
        let mut result = TaskResult { summary: "fine".into(), ..TaskResult::default() };
        let mut outcome = Outcome::Succeeded;
        limit_result(&mut outcome, &mut result);
        assert_eq!((outcome, result.summary.as_str()), (Outcome::Succeeded, "fine"));

        let reason = "ä".repeat(REASON_BYTES_MAX);
        let mut outcome = Outcome::Ended { cause: Cause::Error, reason };
        let summary = "x".repeat(RESULT_BYTES_MAX + 1);
        let mut result = TaskResult { summary, ..TaskResult::default() };
        limit_result(&mut outcome, &mut result);
        let (cause, reason) = ended(&outcome);
        assert_eq!(cause, Cause::Error);
        assert!(
            reason.len() < 2 * REASON_BYTES_MAX && reason.contains("The result was also dropped"),
            "{reason}"
        );
    }
}

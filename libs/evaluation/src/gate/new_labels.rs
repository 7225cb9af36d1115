//! Asks a person if new labels have lowered the champion's score.
//!
//! After a class is renamed, merged, split or renumbered, the champion still gives the old answers, so a
//! worse candidate can beat it. The champion's own check cannot see that, because it leaves out relabeled
//! examples.

use super::champion_check::whole_value;
use super::comparability::table_of;
use super::decide::results_of;
use super::format;
use super::input::{GateInput, ReleasedResults};
use super::remark::Remark;
use super::spec::{Goal, OnFail};
use super::test_changes::ExampleDifferences;

/// Fewer corrected labels are routine, and a fall beside them has another cause, such as drift.
const RELABELED_MIN: u64 = 5;
const RELABELED_PERCENT_MIN: u64 = 1;

/// Only results of `examples:` ask, so that older pipelines keep their exit codes.
pub(super) fn new_labels_question(
    input: &GateInput<'_>,
    released: &ReleasedResults,
) -> Option<Remark> {
    let champion = results_of(input.champion)?;
    let (then, now) = (table_of(&released.side).ok()?, table_of(champion).ok()?);
    if !now.notes().is_from_runner {
        return None;
    }
    let ExampleDifferences { before, relabeled, .. } =
        ExampleDifferences::between(&released.side, champion, input.spec).ok()?;
    if relabeled < RELABELED_MIN || 100 * relabeled < RELABELED_PERCENT_MIN * before {
        return None;
    }

    let mut deciding = input.spec.checks.iter().filter(|it| it.on_fail == OnFail::Reject);
    deciding.find_map(|check| {
        let ((old, is_share), (new, _)) = (whole_value(then, check)?, whole_value(now, check)?);
        let margin = check.margin? * if check.is_relative { old.abs() } else { 1.0 };
        let loss = if check.goal == Goal::Max { old - new } else { new - old };
        // Reports are posted to the forge, so they must not quote the classes.
        let text = format!(
            "{relabeled} of {before} examples have another label than at the champion's release, and its {} went from {} \
             to {}. If classes were renamed, merged or renumbered, map the old ones to the new in the evaluation, so that \
             both models are scored alike.",
            check.name,
            format::value(old, is_share),
            format::value(new, is_share),
        );
        (loss > margin).then(|| Remark::warning("the champion scores worse on new labels", text))
    })
}

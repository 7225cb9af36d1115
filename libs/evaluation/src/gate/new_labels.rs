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
use super::spec::{CheckSpec, Goal, OnFail};
use super::test_changes::ExampleDifferences;
use crate::results::Table;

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
    let effect = deciding.find_map(|check| describe_loss(check, then, now))?;
    // Reports are posted to the forge, so they must not quote the classes.
    let text = format!(
        "{relabeled} of {before} examples have another label than at the champion's release, and {effect}. If classes were \
         renamed, merged or renumbered, let predict() translate the old ones to the new, so that both models are scored alike."
    );
    Some(Remark::warning("the champion may lose on new labels", text))
}

/// Describes the champion's fall since its release, unless that is known to be within the check's margin.
fn describe_loss(check: &CheckSpec, then: &Table, now: &Table) -> Option<String> {
    let (margin, (new, is_share)) = (check.margin?, whole_value(now, check)?);
    let Some((old, _)) = whole_value(then, check) else {
        return Some(format!("it had no score for `{}` then to compare with", check.name));
    };

    let margin = if check.is_relative { margin * old.abs() } else { margin };
    let loss = if check.goal == Goal::Max { old - new } else { new - old };
    let [old, new] = [old, new].map(|value| format::value(value, is_share));
    (loss > margin).then(|| format!("its score for `{}` went from {old} to {new}", check.name))
}

//! Asks a person if the scores may favour the candidate, as when the two models had different tests.

use super::comparability::table_of;
use super::decide::results_of;
use super::differences::name_list;
use super::input::{Against, GateInput, ReleasedResults, Side};
use super::new_labels::new_labels_question;
use super::record::{CheckRecord, ConditionRecord};
use super::remark::Remark;
use super::spec::{GateSpec, OnFail};
use super::standing::Standing;
use super::test_changes::ExampleDifferences;
use super::unchanged_examples::unchanged_examples;
use super::unchanged_model::scores_alike;

/// One pause of a server can fail all requests in flight, so the failures must keep coming back.
const FAILURE_BURSTS_MIN: usize = 5;

pub(super) fn test_questions(input: &GateInput<'_>, released: &ReleasedResults) -> Vec<Remark> {
    let mut questions = changed_code_questions(input, released);
    questions.extend(new_labels_question(input, released));
    questions
}

/// Asks if a worse model passes a margin that no column of 0s and 1s can exceed. The parser sees that
/// slip only if the metric's name shows a share.
pub(super) fn margin_unit_question(checks: &[CheckRecord]) -> Option<Remark> {
    let is_unlimited =
        |it: &&ConditionRecord| it.discordant.is_some() && !it.is_share && it.bound >= 1.0;
    let (check, margin) = checks
        .iter()
        .filter(|it| it.on_fail == OnFail::Reject)
        .filter(|it| it.standing() == Some(Standing::WorseWithinMargin))
        .find_map(|check| Some((check, check.comparisons().find(is_unlimited)?.bound)))?;
    let text = format!(
        "The candidate is worse in {}, whose margin of {margin} lets any model pass, because `{}` is \
         always 0 or 1. For percentage points, write `{margin}pt`.",
        check.name, check.metric
    );
    Some(Remark::warning("the margin allows any loss", text))
}

fn changed_code_questions(input: &GateInput<'_>, released: &ReleasedResults) -> Vec<Remark> {
    let margins =
        input.spec.checks.iter().filter(|it| it.margin.is_some() && it.on_fail == OnFail::Reject);
    let differs_from =
        |side: &Side| margins.clone().any(|it| !scores_alike(input.candidate, side, &it.metric));
    let Some(champion) = results_of(input.champion) else { return Vec::new() };
    let (helpers, producers) = (&released.since.changed_helpers, &released.since.changed_producers);
    if helpers.is_empty() && producers.is_empty() || !differs_from(&released.side) {
        return Vec::new();
    }

    let mut questions = Vec::new();
    if !helpers.is_empty() && differs_from(champion) {
        let text = format!(
            "The scores changed together with {}, which the test imports and the champion has in its old form. \
             List it under `test.files` if it scores, or under the training's `code:` if it belongs to the model.",
            name_list(helpers)
        );
        questions.push(Remark::warning("the two models may be scored differently", text));
    }
    if !producers.is_empty()
        && let Some(cause) = hidden_harm(input.spec, released, champion)
    {
        let text = format!(
            "The code that produces the test's input has changed ({}), and {cause}. Check that the new input \
             still suits the champion.",
            name_list(producers)
        );
        questions.push(Remark::warning("the new test input may not suit the champion", text));
    }
    questions
}

/// Says why the comparison with its release could miss that today's test input has harmed the champion.
fn hidden_harm(
    spec: &GateSpec,
    released: &ReleasedResults,
    champion: &Side,
) -> Option<&'static str> {
    let (then, now) = (table_of(&released.side).ok()?, table_of(champion).ok()?);
    let Ok((unchanged, _)) = unchanged_examples(then, now, released.has_same_data) else {
        return Some("no example is known to be the same as at the champion's release");
    };
    let mut margins =
        spec.checks.iter().filter(|it| it.margin.is_some() && it.on_fail == OnFail::Reject);
    if unchanged.len() < then.len().max(now.len())
        && margins.any(|check| now.grouped_metric(&check.metric).is_some())
    {
        return Some("so have the examples, which a group table needs unchanged");
    }

    let is_rescored = || {
        ExampleDifferences::between(&released.side, champion, spec).is_ok_and(|it| it.rescored > 0)
    };
    (released.since.has_other_test_changes && is_rescored())
        .then_some("so have the champion's scores and another part of the test")
}

/// Asks if the candidate's server fails under a load that the champion's takes, or if there is no champion.
/// The scores do not show it, because each failed request was repeated alone.
pub(super) fn load_question(input: &GateInput<'_>) -> Option<Remark> {
    let new = table_of(input.candidate).ok()?.notes();
    let (title, amount, old_retries) = if matches!(input.champion, Against::Nothing) {
        (Remark::FIRST_UNDER_LOAD, "many concurrent requests", 0)
    } else {
        let old = table_of(results_of(input.champion)?).ok()?.notes();
        // Other results have no count of repeated requests.
        if !old.is_from_runner {
            return None;
        }
        let amount = "far more concurrent requests than the champion";
        ("the candidate fails under load", amount, old.retried_rows)
    };

    let text = format!(
        "The candidate failed on {amount}, and answered them when they were repeated alone. It may fail like \
         that in service, so fix the server; the evaluation's log has the first error. Lower `in-flight` under \
         `examples:` only if it never gets that many requests at once."
    );
    (new.failure_bursts >= FAILURE_BURSTS_MIN && new.retried_rows > 2 * old_retries + new.rows / 20)
        .then(|| Remark::warning(title, text))
}

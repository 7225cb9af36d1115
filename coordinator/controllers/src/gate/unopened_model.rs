//! Reports that the server of the candidate or the champion opened no file of its model.

use runyard_evaluation::gate::{DecisionRecord, Remark, ResultsSource, UnopenedModel};
use runyard_leader::private_server::UNOPENED_MODEL_WARNING;
use runyard_pipeline::Gate;
use runyard_state::State;
use runyard_state::entity::Run;
use runyard_types::TaskKey;

/// The anchor does not count, because no change could fix its released server.
pub(super) fn find(
    state: &State,
    (run, gate): (&Run, &Gate),
    record: &DecisionRecord,
) -> Option<UnopenedModel> {
    let is_flagged = |source: &ResultsSource| {
        let key = TaskKey::parse(&run.project, &source.task).ok();
        key.and_then(|key| state.tasks.get(&key)).is_some_and(|it| it.result.has_unopened_model)
    };
    // A shard without examples need not make a lazy server load its model.
    let is_unopened =
        |tasks: &Vec<ResultsSource>| !tasks.is_empty() && tasks.iter().all(is_flagged);

    let sources = record.sources.as_ref()?;
    let sides = [
        ("candidate", &sources.candidate, &sources.siblings.candidate),
        (record.spec.champion_role(), &sources.champion, &sources.siblings.champion),
    ];
    let (role, ..) = sides
        .into_iter()
        .find(|(_, first, siblings)| is_unopened(first) || siblings.iter().any(is_unopened))?;

    let text = format!("In the {role}'s evaluation, {UNOPENED_MODEL_WARNING}.");
    Some(UnopenedModel {
        warning: Remark::warning(format!("the {role}'s server did not open its model"), text),
        needs_approval: run.pipeline.stage(gate.results.as_str())?.examples.is_some(),
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use runyard_evaluation::gate::{
        Against, CheckSpec, GateInput, GateSpec, ResultsSources, Side, decide,
    };
    use runyard_state::entity::TaskResult;
    use runyard_test_state::{StateFixture, task};

    use super::*;
    use crate::gate::gate_of;

    /// `settings` are those of the stage `eval`. The sides are given as stages, of which `flagged` has
    /// the finding.
    fn finding(settings: &str, sides: [&[&str]; 2]) -> Option<UnopenedModel> {
        let mut env = StateFixture::new();
        env.submit(&format!(
            "version: 3\nname: t\nstages:\n  flagged: {{ run: x, outputs: {{ model: out }} }}\n  \
             eval: {{ run: x, evaluates: {{ model: flagged.model }}, {settings} }}\n  \
             gate: {{ gate: {{ results: eval, checks: {{ a: {{ metric: correct, min: 0.5 }} }} }} }}\n"
        ));
        let flagged = env.state.tasks.get_mut(&task("t-1/flagged")).map(Arc::make_mut);
        flagged.expect("a task").result =
            TaskResult { has_unopened_model: true, ..TaskResult::default() }.into();

        let (label, model, evaluation_key) = Default::default();
        let candidate = &Side { label, model, evaluation_key, results: Err(String::new()) };
        let (name, metric) = ("a".into(), "correct".into());
        let checks = vec![CheckSpec { name, metric, min: Some(0.5), ..CheckSpec::default() }];
        let (spec, none) = (&GateSpec { checks, ..GateSpec::default() }, &Against::Nothing);
        let input =
            GateInput { spec, candidate, champion: none, anchor: none, seed: 0, set_uses: 0 };
        let mut record = decide(&input).expect("a valid spec");

        let source = |stage| ResultsSource { task: format!("t-1/{stage}"), ..Default::default() };
        let [candidate, champion] = sides.map(|stages| stages.iter().map(source).collect());
        record.sources = Some(ResultsSources { candidate, champion, ..ResultsSources::default() });
        let gate = gate_of(&env.state, &env.state.tasks[&task("t-1/gate")]).expect("a gate");
        find(&env.state, gate, &record)
    }

    #[test]
    fn gate_waits_only_for_an_evaluation_with_examples() {
        let waits = |settings| finding(settings, [&["flagged"], &[]]).map(|it| it.needs_approval);
        assert_eq!(waits("examples: { from: data }"), Some(true));
        assert_eq!(waits("results: rows.csv"), Some(false));
    }

    #[test]
    fn side_counts_if_all_of_its_shards_left_the_model_unopened() {
        assert_eq!(finding("results: rows.csv", [&["flagged", "eval"], &[]]), None);
        let found = finding("results: rows.csv", [&["eval"], &["flagged"]]).expect("a finding");
        assert!(found.warning.text.starts_with("In the champion's evaluation"), "{found:?}");
    }
}

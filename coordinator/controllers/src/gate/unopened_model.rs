//! Reports that the server of the candidate or the champion opened no file of its model.

use runyard_evaluation::gate::{DecisionRecord, Remark, ResultsSource};
use runyard_leader::private_server::UNOPENED_MODEL_WARNING;
use runyard_pipeline::Risk;
use runyard_state::State;
use runyard_state::entity::Run;
use runyard_types::{Digest, TaskKey};

use super::setup::SetupQuestion;

/// `server` identifies the candidate's server. The anchor does not count, because no change could fix its
/// released server.
pub(super) fn find(
    state: &State,
    run: &Run,
    record: &DecisionRecord,
    server: impl FnOnce() -> Option<Digest>,
) -> Option<SetupQuestion> {
    let is_flagged = |source: &ResultsSource| {
        let key = TaskKey::parse(&run.project, &source.task).ok();
        key.and_then(|key| state.tasks.get(&key)).is_some_and(|it| it.result.has_unopened_model)
    };
    // A shard without examples need not make a lazy server load its model.
    let is_unopened =
        |tasks: &Vec<ResultsSource>| !tasks.is_empty() && tasks.iter().all(is_flagged);

    let sources = record.sources.as_ref()?;
    let has_unopened = |first: &Vec<ResultsSource>, siblings: &[Vec<ResultsSource>]| {
        is_unopened(first) || siblings.iter().any(is_unopened)
    };
    let (role, setup) = if has_unopened(&sources.candidate, &sources.siblings.candidate) {
        ("candidate", server())
    } else if has_unopened(&sources.champion, &sources.siblings.champion) {
        (record.spec.champion_role(), Digest::parse(&record.champion.as_ref()?.model).ok())
    } else {
        return None;
    };

    let text = format!("In the {role}'s evaluation, {UNOPENED_MODEL_WARNING}.");
    let warning = Remark::warning(format!("the {role}'s server did not open its model"), text);
    Some(SetupQuestion::new(Risk::UnusedModel, warning, &setup))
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

    /// The sides are given as stages, of which `flagged` has the finding.
    fn finding(sides: [&[&str]; 2]) -> Option<Remark> {
        let mut env = StateFixture::new();
        env.submit("version: 3\nname: t\nstages: { flagged: { run: x }, eval: { run: x } }\n");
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
        record.champion = Some(record.candidate.clone());
        let run = env.state.runs.values().next().expect("a run");
        find(&env.state, run, &record, || None).map(|it| it.warning)
    }

    #[test]
    fn side_counts_if_all_of_its_shards_left_the_model_unopened() {
        assert_eq!(finding([&["flagged", "eval"], &[]]), None);
        let found = finding([&["flagged"], &["flagged"]]).expect("a finding");
        assert!(found.text.starts_with("In the candidate's evaluation"), "{found:?}");
        let found = finding([&["eval"], &["flagged"]]).expect("a finding");
        assert!(found.text.starts_with("In the champion's evaluation"), "{found:?}");
    }
}

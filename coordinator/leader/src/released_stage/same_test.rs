//! Decides whether a released evaluation can take today's test.

use runyard_pipeline::{Stage, TestDefinition, training_of};
use runyard_state::entity::Run;
use runyard_types::Name;

use super::input_stages;
use crate::stage_spec::mentions_param;

/// Returns the test of today's `evaluation`.
///
/// # Errors
/// Returns why the released `stage` would keep a part of its own test, or not fit today's.
pub(super) fn shared_test<'a>(
    (today, evaluation): (&Run, &'a Stage),
    (released, stage): (&Run, &Stage),
) -> Result<&'a TestDefinition, String> {
    let run = &released.name;
    let old_test = stage.test.as_ref().ok_or_else(|| format!("{run} declared no `test:`"))?;
    let test = evaluation.test.as_ref().filter(|test| declares_same_test(stage, old_test, test));
    let test = test.ok_or_else(|| format!("{run} declared another `test:`"))?;

    // The released command either calls the runner of `examples`, or reads the data itself.
    if stage.examples.is_some() != evaluation.examples.is_some() {
        return Err(format!("only one of {run} and this run has `examples`"));
    }
    // A matrix may divide the test or vary the model, and `test:` does not say which.
    let stages = [stage, evaluation];
    let [before, now] =
        stages.map(|it| it.matrix.as_ref().map(|it| (&it.axes, &it.exclude, &it.for_each)));
    if before != now {
        return Err(format!("{run} had another `matrix` or `for-each`"));
    }

    // The released code would use the old paths, and today's test files the new ones.
    let [before, now] = stages.map(|it| it.results.iter().flat_map(|results| &results.files));
    if before.ne(now) {
        return Err(format!("{run} had other files under `results`"));
    }
    for name in &test.inputs {
        let [before, now] = stages.map(|it| it.inputs.get(name).map(|input| &input.at));
        if before != now {
            return Err(format!("{run} had the test input `{name}` at another path"));
        }
    }

    for name in &test.params {
        if released.params.get(name.as_str()) != today.params.get(name.as_str())
            && let Some(part) = part_made_with(name, (released, stage), test)
        {
            return Err(format!(
                "{part} in {run} depends on the old value of the test parameter `{name}`"
            ));
        }
    }
    Ok(test)
}

fn declares_same_test(stage: &Stage, old: &TestDefinition, new: &TestDefinition) -> bool {
    // Older releases of Runyard stored a test without the inputs that its parameters choose.
    let may_lack_inputs = !stage.chosen_by.versions.is_disjoint(&old.params);
    let has_same_inputs =
        old.inputs == new.inputs || may_lack_inputs && old.inputs.is_subset(&new.inputs);
    has_same_inputs && old.files == new.files && old.params == new.params
}

/// Names a part of the released evaluation that depends on `param`, and is not made again.
fn part_made_with(
    param: &Name,
    (run, stage): (&Run, &Stage),
    test: &TestDefinition,
) -> Option<String> {
    if stage.chosen_by.image.contains(param) {
        return Some("the image".to_owned());
    }

    let mut own = stage.clone();
    own.inputs.retain(|name, _| !test.inputs.contains(name));
    // The training's other outputs, such as a tokenizer, belong to the model.
    let training = training_of(&run.pipeline, stage);
    let readers = run.param_readers.get(param);
    let mut producers = input_stages(run, &own).filter(|it| !training.contains(&it.name));
    let producer = producers.find(|it| {
        mentions_param(it, param) || readers.is_some_and(|names| names.contains(&it.name))
    })?;
    Some(format!("the output of {}", producer.name))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use runyard_test_state::StateFixture;

    use super::*;

    const PIPELINE: &str = r#"version: 3
name: m
params: { judge: 1, base: 1 }
stages:
  fetch: { run: download, outputs: { out: out } }
  train: { run: x, args: flags, outputs: { model: out } }
  eval:
    run: score
    evaluates: { model: train.model }
    inputs:
      data: { from: "dataset://holdout", at: data }
      judge: "model://judge@${{ params.judge }}"
      base: "model://base@${{ params.base }}"
      fetched: fetch.out
    test: { inputs: [data], params: [judge] }
    results: rows.csv
"#;

    /// Returns the inputs that a release of `file` takes from a run of [`PIPELINE`] with another judge.
    fn shared_inputs(file: &str, change: fn(&mut TestDefinition)) -> Result<String, String> {
        let mut env = StateFixture::new();
        env.submit("version: 3\nname: m\nstages: { a: { run: x } }");
        let [released, today] = [(file, "1"), (PIPELINE, "2")].map(|(file, judge)| Run {
            pipeline: Arc::new(runyard_pipeline::parse("f", file).expect("parses").pipeline),
            params: [("judge".to_owned(), judge.to_owned())].into(),
            ..Run::clone(env.state.runs.values().next().expect("a run"))
        });
        let [mut stage, evaluation] =
            [&released, &today].map(|run| run.pipeline.stage("eval").expect("a stage").clone());
        change(stage.test.as_mut().expect("a test"));

        let test = shared_test((&today, &evaluation), (&released, &stage))?;
        Ok(Vec::from_iter(test.inputs.iter().map(Name::as_str)).join(" "))
    }

    #[test]
    fn input_that_a_test_parameter_chooses_is_shared_even_if_the_release_did_not_record_it() {
        assert_eq!(shared_inputs(PIPELINE, |_| ()).as_deref(), Ok("data judge"));
        let unrecorded = shared_inputs(PIPELINE, |test| assert!(test.inputs.remove("judge")));
        assert_eq!(unrecorded.as_deref(), Ok("data judge"));
    }

    #[test]
    fn release_that_would_keep_a_part_of_its_test_is_not_repeated() {
        for (old, new, expected) in [
            ("rows.csv", "old.csv", "`results`"),
            ("at: data", "at: old", "`data` at another path"),
            ("download", "download $RUNYARD_PARAM_JUDGE", "the output of fetch"),
            ("run: score", "run: score\n    image: 'judge:${{ params.judge }}'", "the image"),
        ] {
            let reason = shared_inputs(&PIPELINE.replace(old, new), |_| ()).expect_err(new);
            assert!(reason.contains(expected), "{reason}");
        }
    }
}

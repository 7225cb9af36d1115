//! Finds the gates that can promote a model on captured labels alone.
//!
//! If those labels are wrong in a consistent way, a model that has learned them beats the champion on them.
//! Only a test on other data stops it.

use std::collections::BTreeSet;

use runyard_types::{DatasetName, Name, StageName};

use crate::model::{Input, OnFail, Pipeline, Source, Stage, StageKind};

/// An input, with its stage and its name.
type StageInput<'a> = (&'a Stage, &'a Name, &'a Input);

/// Returns the [warning](untrusted_label_warning) of each gate, before a run. `captured` has
/// the datasets with captured rows, as far as the file does not show them.
pub fn untrusted_label_warnings(
    pipeline: &Pipeline,
    captured: &BTreeSet<&DatasetName>,
) -> Vec<String> {
    let mut captured = captured.clone();
    for stage in &pipeline.stages {
        if let StageKind::Deploy(deploy) = &stage.kind {
            captured.extend(deploy.capture.as_ref().map(|capture| &capture.to));
        }
        for input in stage.inputs.values().filter(|input| input.rows.is_some()) {
            if let Source::Dataset(dataset) = &input.source {
                captured.insert(&dataset.name);
            }
        }
    }

    let is_captured = |_: &Stage, input: &Input| matches!(&input.source, Source::Dataset(dataset) if captured.contains(&dataset.name));
    let warnings = pipeline.stages.iter().filter_map(|stage| {
        let warning = untrusted_label_warning(pipeline, stage, is_captured)?;
        Some(format!("stage {}: {warning}", stage.name))
    });
    warnings.collect()
}

/// Returns a warning if `stage` is a gate that promotes a model which is trained on captured rows,
/// and neither it nor a gate that it needs can reject that model on other data.
///
/// `is_captured` says whether an input of a stage is a dataset with captured rows.
pub fn untrusted_label_warning(
    pipeline: &Pipeline,
    stage: &Stage,
    is_captured: impl Fn(&Stage, &Input) -> bool,
) -> Option<String> {
    let StageKind::Gate(gate) = &stage.kind else { return None };
    let trainer = &gate.promote.as_ref()?.stage;
    let training = inputs_behind(pipeline, trainer, |_| true);
    let (_, _, traffic) = training.iter().find(|(stage, _, input)| is_captured(stage, input))?;

    let earlier_stages = training.iter().filter_map(|(_, _, input)| input.source.stage());
    let training_stages = BTreeSet::from_iter(earlier_stages.chain([trainer]));
    let is_model = |(stage, name, input): &StageInput<'_>| {
        input.source.stage() == Some(trainer) || stage.evaluates.contains(*name)
    };
    let is_served = |(stage, name, _): &StageInput<'_>| stage.is_server_input(name.as_str());
    let is_trusted = |evaluation: &StageName| {
        let mut inputs = inputs_behind(pipeline, evaluation, |it| !is_model(it) && !is_served(it));
        inputs.retain(|it| !is_served(it));
        let (models, data): (Vec<_>, Vec<_>) = inputs.into_iter().partition(is_model);
        let mut producers = models.iter().filter_map(|(_, _, input)| input.source.stage());

        // Without other data, a second output of the training is a held-out part of its rows.
        let tests_on_split = data.is_empty() && models.len() > 1;
        // One captured input is enough, because a script may prefer it to its other inputs.
        let tests_on_traffic = data.iter().any(|(stage, _, input)| is_captured(stage, input));
        producers.any(|producer| training_stages.contains(producer))
            && !tests_on_split
            && !tests_on_traffic
    };

    (!deciding_evaluations(pipeline, stage).into_iter().any(is_trusted)).then(|| {
        format!(
            "the model is trained on captured rows ({}), and no gate tests it without them, so it \
             can be promoted after learning labels that are consistently wrong; add a gate whose \
             evaluation reads only a test set that you trust",
            traffic.source
        )
    })
}

/// Returns the evaluations on which `gate`, or a gate that it waits for, can reject a model.
fn deciding_evaluations<'a>(pipeline: &'a Pipeline, gate: &Stage) -> BTreeSet<&'a StageName> {
    let needed = pipeline.with_needs(BTreeSet::from([gate.name.clone()]));
    let stages = pipeline.stages.iter().filter(|stage| needed.contains(&stage.name));
    let evaluations = stages.filter_map(|stage| {
        let StageKind::Gate(gate) = &stage.kind else { return None };
        let can_reject = gate.checks.values().any(|check| check.on_fail == OnFail::Reject);
        can_reject.then_some(&gate.results)
    });
    evaluations.collect()
}

/// Returns the inputs of `start`, and of the stages behind each input that `is_followed` accepts.
fn inputs_behind<'a>(
    pipeline: &'a Pipeline,
    start: &StageName,
    is_followed: impl Fn(&StageInput<'_>) -> bool,
) -> Vec<StageInput<'a>> {
    let mut reached = BTreeSet::from([start]);
    let mut inputs = Vec::new();
    // Stages are in topological order, so one reverse pass finds all of them.
    for stage in pipeline.stages.iter().rev() {
        if !reached.contains(&stage.name) {
            continue;
        }
        for (name, input) in &stage.inputs {
            reached.extend(input.source.stage().filter(|_| is_followed(&(stage, name, input))));
            inputs.push((stage, name, input));
        }
    }
    inputs
}

#[cfg(test)]
mod tests {
    use super::*;

    const GUARDED: &str = "version: 3
name: t
stages:
  tidy: { run: x, inputs: { raw: { from: 'dataset://traffic', rows: labelled } }, outputs: { rows: out } }
  train: { run: x, inputs: { data: tidy.rows }, outputs: { model: out, extra: extra } }
  eval:
    run: x
    evaluates: { model: train.model }
    inputs: { original: 'dataset://test', newest: 'dataset://traffic' }
  trusted: { run: x, evaluates: { model: train.model }, inputs: { golden: 'dataset://test' } }
  sanity: { gate: { results: trusted, checks: { acc: { metric: correct, min: 0.5 } } } }
  gate:
    gate:
      results: eval
      checks: { acc: { metric: correct, min: 0.8 } }
      promote: { model: train.model, to: m@live }
";

    fn warnings(text: &str) -> Vec<String> {
        let pipeline = crate::parse("", text).expect(text).pipeline;
        untrusted_label_warnings(&pipeline, &BTreeSet::new())
    }

    #[test]
    fn promotion_needs_a_gate_that_tests_the_model_without_captured_rows() {
        let golden = "golden: 'dataset://test'";
        assert_eq!(warnings(GUARDED), [""; 0]);
        assert_eq!(
            warnings(&GUARDED.replace(golden, &format!("{golden}, v: train.extra"))),
            [""; 0]
        );

        for (old, new) in [
            ("sanity: { gate: {", "sanity: { gate: { on-fail: warn,"),
            (golden, "golden: 'dataset://traffic'"),
            (golden, "golden: tidy.rows"),
            (golden, "golden: train.extra"),
            ("train.model }, inputs: { golden", "'model://m@live' }, inputs: { golden"),
        ] {
            let found = warnings(&GUARDED.replace(old, new)).join("\n");
            assert!(found.starts_with("stage gate: the model is trained on"), "{new}: {found}");
        }
    }

    #[test]
    fn one_gate_is_enough_unless_both_training_and_test_have_captured_rows() {
        let unguarded = GUARDED.replace("results: trusted", "results: eval");
        assert_eq!(warnings(&unguarded.replace(", newest: 'dataset://traffic'", "")), [""; 0]);
        assert_eq!(warnings(&unguarded.replace("data: tidy.rows", "data: 'file:a'")), [""; 0]);
    }

    #[test]
    fn whole_dataset_counts_if_the_file_captures_to_it() {
        let whole =
            GUARDED.replace("results: trusted", "results: eval").replace(", rows: labelled", "");
        assert_eq!(warnings(&whole), [""; 0]);

        let serve =
            "  serve: { deploy: { name: d, model: m@live, run: x, capture: { to: traffic } } }";
        assert_eq!(warnings(&format!("{whole}{serve}")).len(), 1);
    }
}

//! Adds the built-in stages that pin, fetch, select, check and compare the inputs of a pipeline.

mod overlap;

use std::collections::{BTreeMap, BTreeSet};

use runyard_types::{CpuMilli, DurationMs, Name, Resources, StageName};

use crate::model::{
    Input, Output, Pipeline, Preparation, PreparationStep, Retry, Source, Stage, StageKind,
    StageRole,
};

pub use overlap::remove_overlap_checks;
pub(crate) use overlap::weakened_overlap_checks;

/// Maximum length of the part of a built-in stage's name that comes from its input's name.
const STEM_BYTES_MAX: usize = 40;
/// The delay before the first retry after a transient error of a server.
const RETRY_BACKOFF: DurationMs = DurationMs(2_000);

/// Adds the built-in stages, each before the first stage that needs it. Inputs with the same
/// source, `include`, `connection` and `rows` share them.
/// `in_place_location` returns where the data of a dataset
/// input lies, if its version was registered in place, without a copy in the blob store.
///
/// A pipeline that already has built-in stages is left as it is.
pub fn add_preparation_stages<'a>(
    pipeline: &mut Pipeline,
    in_place_location: impl Fn(&Source) -> Option<&'a str>,
) {
    if pipeline.stages.iter().any(|stage| stage.role() == StageRole::BuiltIn) {
        return;
    }

    let deploy_stages =
        pipeline.stages.iter().filter(|stage| matches!(stage.kind, StageKind::Deploy(_)));
    let deploy_stages = Vec::from_iter(deploy_stages.cloned());

    let mut expansion = StageExpansion::default();
    for mut stage in std::mem::take(&mut pipeline.stages) {
        let mut needs: BTreeSet<_> = stage.needs.iter().cloned().collect();
        for (name, input) in &stage.inputs {
            let mut preparations = Vec::new();
            for step in required_steps(input, in_place_location(&input.source)) {
                let preparation = expansion.get_or_add(&stage, name, input, step, &preparations);
                preparations.push(preparation);
            }
            needs.extend(preparations);
        }
        for check in &stage.overlap {
            needs.extend(expansion.add_overlap(&stage, check, &in_place_location));
        }
        // A gate records the sources of its release, among them the rows that the servers get.
        for deploy in deploy_stages.iter().filter(|deploy| promotes_model_of(&stage, deploy)) {
            for (name, input) in deploy.inputs.iter().filter(|(_, it)| it.rows.is_some()) {
                let step = PreparationStep::Select;
                needs.insert(expansion.get_or_add(deploy, name, input, step, &[]));
            }
        }
        stage.needs = needs.into_iter().collect();
        expansion.stages.push(stage);
    }

    pipeline.stages = expansion.stages;
}

/// Lets the built-in stages that only the `deselected` stages need reuse their last results.
pub fn reuse_preparations_of(pipeline: &mut Pipeline, deselected: &BTreeSet<StageName>) {
    let selected = pipeline
        .user_stages()
        .map(|stage| stage.name.clone())
        .filter(|name| !deselected.contains(name));
    let needed_by_selected = pipeline.preparations_of(&selected.collect());

    for stage in &mut pipeline.stages {
        if let Some(preparation) = &mut stage.preparation {
            preparation.reuses_result = !needed_by_selected.contains(&stage.name);
        }
    }
}

/// Returns whether `gate` is a gate that promotes the model which the stage `deploy` serves.
fn promotes_model_of(gate: &Stage, deploy: &Stage) -> bool {
    let (StageKind::Gate(gate), StageKind::Deploy(deploy)) = (&gate.kind, &deploy.kind) else {
        return false;
    };
    gate.promote.as_ref().is_some_and(|promote| promote.model == deploy.model.name)
}

/// Returns the steps that `input` needs, in order.
fn required_steps(input: &Input, in_place_location: Option<&str>) -> Vec<PreparationStep> {
    let mut steps = match in_place_location {
        _ if input.rows.is_some() => vec![PreparationStep::Select],
        None if input.streamed => vec![PreparationStep::Pin],
        Some(_) if input.streamed => vec![PreparationStep::Verify],
        None if matches!(input.source, Source::Remote(_)) => {
            vec![PreparationStep::Pin, PreparationStep::Fetch]
        }
        None => Vec::new(),
        // A directory can only be mounted whole, so a selection of its files is copied.
        Some(location) if location.starts_with("mount:") && input.include.is_empty() => {
            vec![PreparationStep::Verify]
        }
        Some(_) => vec![PreparationStep::Verify, PreparationStep::Fetch],
    };

    if !input.checks.is_empty() {
        steps.push(PreparationStep::Check);
    }
    steps
}

/// The stages of a pipeline while the built-in ones are added.
#[derive(Default)]
struct StageExpansion {
    stages: Vec<Stage>,
    /// The position in `stages` of each built-in stage, by its serialized definition.
    positions: BTreeMap<String, usize>,
    names: BTreeSet<StageName>,
    /// How many names were tried for each stem and step.
    name_attempts: BTreeMap<(String, PreparationStep), u32>,
}

impl StageExpansion {
    /// Returns the name of the stage that does `step` for an input of `consumer`, and adds that
    /// stage if it is new.
    fn get_or_add(
        &mut self,
        consumer: &Stage,
        input_name: &Name,
        input: &Input,
        step: PreparationStep,
        needs: &[StageName],
    ) -> StageName {
        let checks = if step == PreparationStep::Check { input.checks.clone() } else { Vec::new() };
        // `at` is where the consumer wants the input, which must not keep others from sharing it.
        let input = Input { at: None, checks, ..input.clone() };
        let preparation = Preparation {
            step,
            input,
            overlap: None,
            reuses_result: false,
            recorded: None,
            capture: None,
        };
        self.share_or_add(consumer, input_name.as_str(), preparation, needs).name.clone()
    }

    /// Returns the stage with this definition. A new one gets a name that starts with `stem`.
    fn share_or_add(
        &mut self,
        consumer: &Stage,
        stem: &str,
        preparation: Preparation,
        needs: &[StageName],
    ) -> &mut Stage {
        let definition = serde_json::to_string(&preparation).expect("all keys are strings");
        if let Some(&position) = self.positions.get(&definition) {
            share_with(&mut self.stages[position], consumer);
            return &mut self.stages[position];
        }

        let name = self.unused_name(stem, preparation.step);
        let position = self.stages.len();
        self.positions.insert(definition, position);
        self.stages.push(built_in_stage(name, preparation, needs, consumer));
        &mut self.stages[position]
    }

    /// Returns an unused name such as `data.fetch` or `data-2.fetch`.
    fn unused_name(&mut self, stem: &str, step: PreparationStep) -> StageName {
        let stem: String = stem.chars().take(STEM_BYTES_MAX).collect();
        let stem = stem.trim_end_matches(['.', '_', '-']);

        let name_attempts = self.name_attempts.entry((stem.to_owned(), step)).or_default();
        loop {
            *name_attempts += 1;
            let suffix =
                if *name_attempts == 1 { String::new() } else { format!("-{name_attempts}") };
            let name = StageName::new(&format!("{stem}{suffix}.{}", step.as_str()))
                .expect("the stem is a valid name, and short enough");
            if self.names.insert(name.clone()) {
                return name;
            }
        }
    }
}

/// Creates a stage that fits on every node on which `consumer` does, and takes no GPU.
fn built_in_stage(
    name: StageName,
    preparation: Preparation,
    needs: &[StageName],
    consumer: &Stage,
) -> Stage {
    let mut resources = Resources::default();
    resources.cpu = CpuMilli(resources.cpu.0.min(consumer.resources.cpu.0));
    if let Some(consumer_constraints) = &consumer.resources.constraints {
        // The source may be reachable only from the nodes that the consumer selects.
        resources.constrain(|constraints| {
            constraints.tolerations.clone_from(&consumer_constraints.tolerations);
            constraints.labels.clone_from(&consumer_constraints.labels);
        });
    }

    let output = preparation
        .output()
        .map(|name| (Name::new(name).expect("a constant"), Output::files(name)));
    let mut needs = needs.to_vec();
    needs.sort();

    Stage {
        name,
        kind: StageKind::Task,
        needs,
        condition: None,
        run: None,
        shell: None,
        inputs: BTreeMap::new(),
        evaluates: BTreeSet::new(),
        test: None,
        server: None,
        examples: None,
        overlap: Vec::new(),
        outputs: output.into_iter().collect(),
        resources,
        nodes: 1,
        launch: Default::default(),
        network: None,
        matrix: None,
        tune: None,
        seed: None,
        sibling: None,
        retry: Retry { backoff: RETRY_BACKOFF, ..Retry::default() },
        timeout: None,
        cache: true,
        reruns_if_empty: false,
        code: Vec::new(),
        python: None,
        image: None,
        commit_image: None,
        uses_entrypoint: false,
        from_run: None,
        env: BTreeMap::new(),
        secrets: BTreeSet::new(),
        args: None,
        results: None,
        lost_after: None,
        lease: None,
        checkpoint: None,
        idle: None,
        hang: None,
        approval: None,
        priority: consumer.priority,
        preparation: Some(Box::new(preparation)),
        shell_host: None,
        chosen_by: Default::default(),
        imported_files: Default::default(),
        code_exclude: Vec::new(),
        model_places: Vec::new(),
        tracks_mlflow: false,
        quotes_commas: false,
        allowed: BTreeSet::new(),
        needs_single_run: false,
        if_false: Default::default(),
    }
}

/// Widens a built-in stage so that it also fits on every node on which `consumer` does.
fn share_with(stage: &mut Stage, consumer: &Stage) {
    stage.priority = stage.priority.max(consumer.priority);
    stage.resources.cpu = CpuMilli(stage.resources.cpu.0.min(consumer.resources.cpu.0));

    let consumer_constraints =
        consumer.resources.constraints.as_deref().cloned().unwrap_or_default();
    stage.resources.constrain(|constraints| {
        constraints.tolerations.extend(consumer_constraints.tolerations);
        // Keep the labels that both select by, and accept the values of either.
        constraints.labels.retain(|key, values| {
            consumer_constraints
                .labels
                .get(key)
                .map(|consumer_values| values.extend(consumer_values.iter().cloned()))
                .is_some()
        });
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expanded(stages: &str) -> Pipeline {
        let parsed =
            crate::parse("runyard.yaml", &format!("version: 3\nname: p\nstages:\n{stages}"));
        let mut pipeline = parsed.unwrap_or_else(|errors| panic!("{errors:#?}")).pipeline;
        add_preparation_stages(&mut pipeline, |source| {
            (source.to_string() == "dataset://outside@1").then_some("s3://bucket/outside")
        });
        pipeline
    }

    fn graph(pipeline: &Pipeline) -> Vec<String> {
        let line = |stage: &Stage| {
            let needs: Vec<_> = stage.needs.iter().map(StageName::as_str).collect();
            format!("{}({})", stage.name, needs.join(" "))
        };
        pipeline.stages.iter().map(line).collect()
    }

    #[test]
    fn equal_inputs_share_their_stages_and_different_ones_get_distinct_names() {
        let mut pipeline = expanded(
            "  a: { run: x, inputs: { data: 's3://bucket/one/', plain: 'dataset://stored@1' } }
  b: { run: x, inputs: { rows: { from: 's3://bucket/one/', checks: [{ min-rows: 1 }] } } }
  c: { run: x, inputs: { data: 'dataset://outside@1' } }
",
        );
        let expected = [
            "data.pin()",
            "data.fetch(data.pin)",
            "a(data.fetch data.pin)",
            "rows.check(data.fetch data.pin)",
            "b(data.fetch data.pin rows.check)",
            "data.verify()",
            "data-2.fetch(data.verify)",
            "c(data-2.fetch data.verify)",
        ];
        assert_eq!(graph(&pipeline), expected);
        add_preparation_stages(&mut pipeline, |_| None);
        assert_eq!(graph(&pipeline), expected, "a resubmitted run keeps its stages");

        let (stage, input) = ("b".parse().expect("a name"), "rows".parse().expect("a name"));
        let found = pipeline.preparing_stage(&stage, &input, PreparationStep::Pin);
        assert_eq!(found.expect("it has one").name.as_str(), "data.pin");
    }

    #[test]
    fn longest_input_name_gives_a_valid_stage_name() {
        let name = format!("{}.{}", "a".repeat(39), "b".repeat(23));
        let pipeline =
            expanded(&format!("  a: {{ run: x, inputs: {{ {name}: 's3://bucket/k' }} }}\n"));
        assert_eq!(pipeline.stages[0].name.as_str(), format!("{}.pin", "a".repeat(39)));
    }

    #[test]
    fn built_in_stage_takes_no_gpu_and_fits_wherever_a_consumer_does() {
        let mut pipeline = expanded("  a: { run: x }\n  b: { run: x }\n");
        let labels = [[("zone", "a"), ("disk", "ssd")], [("zone", "b"), ("rack", "1")]];
        for (stage, (labels, taint)) in
            pipeline.stages.iter_mut().zip(labels.into_iter().zip(["spot", "slow"]))
        {
            let source = Source::Remote("s3://bucket/k".parse().expect("a source"));
            stage.inputs.insert("data".parse().expect("a name"), Input::new(source));
            stage.resources.gpu.count = 8;
            stage.resources.constrain(|constraints| {
                constraints.tolerations.insert(taint.parse().expect("a taint"));
                constraints.labels =
                    labels.map(|(key, value)| (key.into(), [value.into()].into())).into();
            });
        }
        add_preparation_stages(&mut pipeline, |_| None);
        let resources = &pipeline.stages[1].resources;
        let constraints = resources.constraints.as_ref().expect("it has some");
        assert_eq!((resources.gpu.count, constraints.tolerations.len()), (0, 2));
        assert_eq!(constraints.labels, [("zone".into(), ["a".into(), "b".into()].into())].into());
    }
}

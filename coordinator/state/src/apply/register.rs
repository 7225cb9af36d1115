//! Turns the outputs with `register:` into versions, and finds what a version was made from.

use std::collections::BTreeSet;

use runyard_pipeline_model::{Preparation, PreparationStep, RegisterAs, Source, Stage};
use runyard_types::{Digest, Name, Parent, PipelineName, TaskKey};

use super::selection::add_selected_versions;
use crate::entity::{
    Ancestor, DatasetVersion, ModelVersion, OutputRoot, Registration, RegistrationOutcome,
    ResolvedInput, ResolvedSource, Role, Run, Task,
};
use crate::event::EventKind;
use crate::state::{ApplyContext, State};

impl Run {
    /// Returns the chain of pipelines whose data triggers led to this run, ending with its own.
    pub(super) fn causing_pipelines(&self) -> Vec<PipelineName> {
        let earlier = self.policy.data_firing.iter().flat_map(|firing| &firing.causing_pipelines);
        earlier.chain([&self.name.pipeline]).cloned().collect()
    }
}

impl State {
    /// Registers the outputs of a task that has just succeeded or was restored from the cache.
    pub(super) fn register_outputs(&mut self, ctx: &mut ApplyContext, key: &TaskKey) {
        let Some(run) = key.run().and_then(|run| self.run(&key.project, run)) else { return };
        // A task with a `variant` was added by a gate to run the stage on another model, so its
        // outputs are not the run's.
        let Some(task) = self.tasks.get(key).filter(|task| task.variant.is_none()) else { return };
        let stage = run.definition_of(task);

        let mut to_register = Vec::new();
        for (name, output) in stage.iter().flat_map(|stage| &stage.outputs) {
            if let (Some(target), Some(stage)) = (&output.register, stage) {
                let content = task.result.outputs.get(name.as_str()).cloned();
                to_register.push((format!("{}.{name}", stage.name), target.clone(), content));
            }
        }
        if to_register.is_empty() {
            return;
        }

        let run = run.clone();
        for (output, target, content) in to_register {
            let outcome = match self.register(ctx, &run, key, &target, content) {
                Ok((number, existed)) if existed => RegistrationOutcome::Unchanged(number),
                Ok((version, _)) => match self.newer_registering_run(&run, &target) {
                    Some(newer) => RegistrationOutcome::Outdated { version, newer },
                    None => RegistrationOutcome::Added(version),
                },
                Err(reason) => RegistrationOutcome::Skipped(reason),
            };
            let registration = Registration { target, outcome };

            if matches!(
                registration.outcome,
                RegistrationOutcome::Skipped(_) | RegistrationOutcome::Outdated { .. }
            ) {
                let event = EventKind::RegistrationSkipped {
                    task: key.clone(),
                    message: format!("{output} is {registration}"),
                };
                self.emit(ctx, Some(&key.project), event);
            }

            if let Ok(run) = self.run_mut(&key.project, &run.name) {
                run.registered.insert(output, registration);
            }
        }
    }

    /// Returns the output's version and whether it existed, or why it has none.
    fn register(
        &mut self,
        ctx: &mut ApplyContext,
        run: &Run,
        task: &TaskKey,
        target: &RegisterAs,
        content: Option<OutputRoot>,
    ) -> Result<(u64, bool), String> {
        self.check_may_register(run, target)?;
        let output = content.ok_or("the task did not produce it")?;
        if output.files == 0 {
            return Err("it has no files".to_owned());
        }

        let project = run.project.clone();
        let outdated = self.newer_registering_run(run, target).is_some();
        let result = match target.clone() {
            RegisterAs::Dataset(name) => {
                self.check_not_captured(&project, &name)?;
                let owner = run.owner().to_owned();
                let version = DatasetVersion {
                    task: Some(task.clone()),
                    made_from: self.made_from(run, task),
                    outdated,
                    ..DatasetVersion::new(
                        output.root,
                        output.bytes,
                        output.files,
                        self.clock.wall,
                        owner,
                    )
                };
                self.push_dataset_version(ctx, (project, name), version, &run.causing_pipelines())
            }
            RegisterAs::Model(name) => {
                let version =
                    ModelVersion { outdated, ..self.unnumbered_model_version(task, output.root) };
                self.push_model_version(ctx, (project, name), version)
            }
        };

        if result.is_ok() {
            self.record_registering_run(run, target);
        }
        result.map_err(|error| error.to_string())
    }

    /// Checks the run's policy and its owner's role, which may have changed since the submission.
    pub(super) fn check_may_register(&self, run: &Run, target: &RegisterAs) -> Result<(), String> {
        if let Some(reason) = &run.policy.no_promote {
            return Err(reason.clone());
        }

        let triggers_privileged_pipeline = matches!(target, RegisterAs::Dataset(name)
            if self.privileged_pipeline_watching(&run.project, name).is_some());
        let role = if triggers_privileged_pipeline { Role::Operator } else { Role::Submitter };
        self.check_running_task_has_role(run, role)
    }

    /// Returns a model version, still without a number, for the output `root` of `task`.
    pub(super) fn unnumbered_model_version(&self, key: &TaskKey, root: Digest) -> ModelVersion {
        let run = key.run().and_then(|run| self.run(&key.project, run));
        let task = self.tasks.get(key);
        let point = task.map(|task| task.search_point()).unwrap_or_default();
        let mut version = ModelVersion {
            task: Some(key.clone()),
            commit: run.map_or_else(String::new, |run| run.git.commit.clone()),
            tuned_params: point
                .into_iter()
                .map(|(name, value)| (name.to_string(), value))
                .collect(),
            ..ModelVersion::new(0, root, self.clock.wall)
        };

        if let Some((run, task)) = run.zip(task)
            && self.version_has_provenance_and_data_triggers()
        {
            version.principal = run.owner().to_owned();
            version.made_from = self.made_from(run, key);
            if let Some((reused, _)) = run.reuse_of(key) {
                version.commit.clone_from(&reused.git.commit);
            }
            version.mlflow_run = task.result.mlflow_run_of(root);
            let output = task.result.outputs.values().find(|output| output.root == root);
            (version.bytes, version.files) =
                output.map_or((0, 0), |output| (output.bytes, output.files));
            if self.version_places_models() {
                self.output_path_of(key, root)
                    .unwrap_or_default()
                    .clone_into(&mut version.output_path);
            }
        }
        version
    }

    /// Returns the declared path of the task's output `root`, unless MLflow logged it or the run is archived.
    pub fn output_path_of(&self, key: &TaskKey, root: Digest) -> Option<&str> {
        let (task, stage) =
            (self.tasks.get(key)?, self.run(&key.project, key.run()?)?.stage_of(key)?);
        let (_, output) = stage.outputs.iter().find(|(name, output)| {
            let stored = task.result.outputs.get(name.as_str());
            output.logged_model.is_none() && stored.is_some_and(|it| it.root == root)
        })?;
        Some(&output.path)
    }

    /// Returns the data and the inherited checkpoint that the task read, and those of all stages whose
    /// results it used.
    pub fn made_from(&self, run: &Run, task: &TaskKey) -> Vec<Ancestor> {
        let task_stage: BTreeSet<_> =
            self.tasks.get(task).and_then(|task| task.stage.clone()).into_iter().collect();
        let stages_with_used_results = run.pipeline.lenders(&task_stage);
        let source_stages = &stages_with_used_results | &task_stage;

        let mut ancestors = BTreeSet::new();
        for stage in run.pipeline.stages.iter().filter(|stage| source_stages.contains(&stage.name))
        {
            if let Some(reused) = run.policy.reused_stage(&stage.name) {
                ancestors.extend(reused.made_from.iter().cloned());
            }

            // The tasks of a stage nearly always share their inputs, and a skipped task has none.
            let tasks = self.stage_tasks(&run.project, &run.name, &stage.name);
            let inputs_read: BTreeSet<(&str, Option<Digest>)> = tasks
                .flat_map(|task| task.inputs.iter().map(move |input| (task, input)))
                .map(|(task, input)| (input.name.as_str(), content_read(task, input)))
                .collect();
            for (name, root) in inputs_read {
                let input = stage.inputs.iter().find(|(input_name, _)| input_name.as_str() == name);
                ancestors.extend(input.and_then(|(name, input)| {
                    self.ancestor(run, stage, name, &input.source, root)
                }));
            }

            let contributors = self
                .stage_tasks(&run.project, &run.name, &stage.name)
                .filter(|other| other.key == *task || !task_stage.contains(&stage.name));
            for task in contributors {
                ancestors.extend(run.inherited_checkpoint(task).map(|point| point.ancestor()));
                ancestors.extend(task.versions_read());
                ancestors.extend(self.adhoc_origin(stage, task));
            }
        }

        add_selected_versions(&mut ancestors);
        ancestors.into_iter().collect()
    }

    /// Returns the stage of the run under `from-run:`, if `task` has its result.
    fn adhoc_origin(&self, stage: &Stage, task: &Task) -> Option<Ancestor> {
        let named = &stage.from_run.as_ref()?.run;
        let Parent::Stage { run, stage } = task.producing_attempt()?.task.parent else {
            return None;
        };
        let commit = self.run(&task.key.project, &run).map(|it| it.git.commit.clone());
        let commit = commit.unwrap_or_default();
        (run == *named).then_some(Ancestor::Reused { run, stage, commit, is_same_work: true })
    }

    /// Returns the data that the input `name` of `stage` stands for, as far as the run has fixed it.
    pub fn input_origin(&self, run: &Run, stage: &Stage, name: &Name) -> Option<Ancestor> {
        let source = &stage.inputs.get(name)?.source;
        let root = match source {
            Source::File(path) => run.files.get(path).copied(),
            _ => self.stage_tasks(&run.project, &run.name, &stage.name).find_map(|task| {
                content_read(task, task.inputs.iter().find(|input| input.name == name.as_str())?)
            }),
        };
        self.ancestor(run, stage, name, source, root)
    }

    /// Describes an input that was resolved to `root`: a tree, or a mount's fingerprint.
    fn ancestor(
        &self,
        run: &Run,
        stage: &Stage,
        input: &Name,
        source: &Source,
        root: Option<Digest>,
    ) -> Option<Ancestor> {
        if let Some(input) = stage.inputs.get(input).filter(|input| input.rows.is_some()) {
            return self.selection(run, stage, input).map(Box::new).map(Ancestor::Selection);
        }

        let pinned = run.pin_for(&stage.name, source).map(|pin| pin.number);
        match source {
            Source::Dataset(dataset) => {
                Some(Ancestor::Dataset { name: dataset.name.clone(), version: pinned? })
            }
            Source::Model(reference) => {
                // The alias may have moved since the task read it.
                let model = self.model(&run.project, &reference.name)?;
                let mut versions =
                    model.version_at(&reference.at).into_iter().chain(model.versions.iter().rev());
                let version = pinned.or_else(|| {
                    Some(versions.find(|version| Some(version.root) == root)?.number)
                })?;
                Some(Ancestor::Model { name: reference.name.clone(), version })
            }
            Source::Remote(_) => {
                let pin_stage =
                    run.pipeline.preparing_stage(&stage.name, input, PreparationStep::Pin);
                let task = pin_stage.and_then(|stage| self.result_task(run, &stage.name));
                let pin = task.and_then(|task| task.result.values.get(Preparation::PIN_VALUE));
                let pin = pin.cloned().unwrap_or_default();
                // The tree of a streamed input is a list of the data, not a copy.
                let root = root.filter(|_| stage.inputs.get(input).is_none_or(|it| !it.streamed));
                Some(Ancestor::Remote { source: source.to_string(), pin, root })
            }
            Source::File(path) => Some(Ancestor::File { path: path.clone(), root: root? }),
            Source::Output { .. } => run.registered.get(&source.to_string())?.version(),
            Source::Mount { .. } => {
                let pin = root.map(|fingerprint| fingerprint.short()).unwrap_or_default();
                Some(Ancestor::Remote { source: source.to_string(), pin, root: None })
            }
            Source::BestTrial { .. } | Source::TopTrials { .. } => None,
        }
    }
}

/// Returns the digest of what `task` read as `input`, if that is certain.
fn content_read(task: &Task, input: &ResolvedInput) -> Option<Digest> {
    match input.source {
        ResolvedSource::Tree(root) => Some(root),
        ResolvedSource::Mount { fingerprint, .. } => {
            if task.result.unverified_mounts.contains(&input.name) { None } else { fingerprint }
        }
        ResolvedSource::Image(_) | ResolvedSource::Git { .. } => None,
    }
}

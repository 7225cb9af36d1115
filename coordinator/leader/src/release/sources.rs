//! Collects the sources of a release: the settings, parameters, inputs and files of its stages.
//! A rolled-back release is recognized by them, so that it does not go live again.
//!
//! Most sources are `Declared` in the commit. `Data` and `Traffic` can change without a commit,
//! `Resolved` sources are looked up when a stage starts, and `Unlisted` stands for too many to list.

use std::collections::{BTreeMap, BTreeSet};

use runyard_pipeline::expr::{Reference, Template};
use runyard_pipeline::{
    Deploy, EvaluationServer, ModelRef, Pipeline, Source, Stage, StageKind, named_files,
    param_variable,
};
use runyard_state::entity::SourceKind::{Data, Declared, Resolved, Traffic, Uncached, Unlisted};
use runyard_state::entity::{
    Ancestor, Fingerprint, ReleaseSources, ResolvedSource, Run, ServerSources, SourceSet, Task,
    promoted_alias,
};
use runyard_state::{StageModel, State};
use runyard_types::FrozenText::{
    ContentSource, DatasetSource, FileSource, InputSource, ModelSource, OutputSource,
    ParameterSource, VersionSource,
};
use runyard_types::{Digest, Name, StageName, TrafficSettings};

use super::server_changes::server_changes;
use super::server_code::whole_snapshot_code;
use super::snapshots::CodeSnapshots;
use crate::captured_inputs::datasets_with_traffic;
use crate::{content_key, stage_spec};

/// Maximum number of a stage's `code:` matches, and of its named files, that are listed one by one.
const FILES_MAX: usize = 500;
pub(super) const COMMAND_SOURCE: &str = "the command";
pub(super) const IMAGE_SOURCE: &str = "`image`";
pub(super) const RESOURCES_SOURCE: &str = "`resources`";

/// Returns the sources of the release that a gate judges. `None` if it promotes nothing, or if
/// the code snapshot cannot be read.
pub fn gate_sources(
    snapshots: &dyn CodeSnapshots,
    state: &State,
    run: &Run,
    gate: &Stage,
) -> Option<ReleaseSources> {
    let StageKind::Gate(definition) = &gate.kind else { return None };
    let reader = SourceReader { snapshots, state, run };
    reader.with_servers(
        reader.model(&definition.promote.as_ref()?.stage)?,
        &promoted_alias(gate)?,
        Some(gate),
    )
}

/// Returns the sources of the release that a deploy stage belongs to. `None` as for [`gate_sources`].
pub fn deploy_sources(
    snapshots: &dyn CodeSnapshots,
    state: &State,
    run: &Run,
    (stage, deploy): (&Stage, &Deploy),
) -> Option<ReleaseSources> {
    let reader = SourceReader { snapshots, state, run };
    let StageModel { version, gate } = state.stage_model(run, stage, &deploy.model).ok()?;
    let mut sources = if let Some(gate) = gate {
        gate_sources(snapshots, state, run, gate)?
    } else {
        let from_producer = version.task.as_ref().and_then(|task| {
            let run = state.run(&task.project, task.run()?)?;
            SourceReader { run, ..reader }.model(&run.stage_of(task)?.name)
        });
        let recorded = || {
            Some(state.known_sources(&run.project, &deploy.model.name, version.root)?.model.clone())
        };
        let model =
            from_producer.or_else(recorded).unwrap_or_else(|| SourceSet::without_run(version));
        let gate = None;
        reader.with_servers(model, &deploy.model, gate)?
    };

    // Several stages may deploy to one name.
    sources.servers.insert(deploy.name.clone(), reader.server(stage, deploy)?);
    if let Some(changes) = server_changes(snapshots, state, run, stage) {
        sources.unjudged_files = changes.unjudged;
    }
    Some(sources)
}

/// Returns the sources of each server after `gate`, without those in which a pull request's run differs
/// from a release of the same code. `None` if the code snapshot cannot be read.
pub fn gated_servers(
    snapshots: &dyn CodeSnapshots,
    state: &State,
    run: &Run,
    gate: &Stage,
) -> Option<Vec<SourceSet>> {
    let reader = SourceReader { snapshots, state, run };
    let promoted = Vec::from_iter(run.pipeline.stages.iter().filter_map(promoted_alias));

    let mut servers = Vec::new();
    // This includes the stages that `if:` turns off in pull requests.
    for stage in run.pipeline.stages.iter().filter(|stage| run.comes_after(stage, gate)) {
        let StageKind::Deploy(deploy) = &stage.kind else { continue };
        // A pull request gets no secrets, and reads the champion where a release reads its candidate.
        let mut stage = stage.clone();
        stage.secrets.clear();
        stage.inputs.retain(
            |_, input| !matches!(&input.source, Source::Model(model) if promoted.contains(model)),
        );

        let mut sources = reader.server(&stage, deploy)?.sources;
        sources.0.retain(|source| source.kind != Resolved);
        sources.add(Declared, "the deployment", &deploy.name);
        servers.push(sources);
    }
    Some(servers)
}

/// Identifies how the server of `evaluation` loads and runs a model. Of the code, that is only what its
/// command names or imports. `None` if there is no server, or the code snapshot cannot be read.
pub fn server_setup(
    snapshots: &dyn CodeSnapshots,
    run: &Run,
    evaluation: &Stage,
) -> Option<Digest> {
    let server = &evaluation.server.as_ref()?.stage;
    let files = StageFiles::read(snapshots, run, run.code_root, server)?.named;
    let setup = (server.command(), &server.env, server.model_dir(), &server.resources, files);
    Some(Digest::of(&runyard_types::encode(&setup)))
}

/// Returns the sources of a stage's results. `None` if the code snapshot cannot be read.
pub(crate) fn stage_sources(
    snapshots: &dyn CodeSnapshots,
    state: &State,
    run: &Run,
    stage: &StageName,
) -> Option<SourceSet> {
    SourceReader { snapshots, state, run }.model(stage)
}

#[derive(Clone, Copy)]
pub(super) struct SourceReader<'a> {
    pub(super) snapshots: &'a dyn CodeSnapshots,
    pub(super) state: &'a State,
    pub(super) run: &'a Run,
}

impl SourceReader<'_> {
    /// Combines the sources of a model with those of each deploy stage that releases it.
    fn with_servers(
        self,
        model: SourceSet,
        reference: &ModelRef,
        gate: Option<&Stage>,
    ) -> Option<ReleaseSources> {
        let stages = self.run.release_deploy_stages(reference, gate).into_iter();
        let servers =
            stages.map(|(stage, deploy)| Some((deploy.name.clone(), self.server(stage, deploy)?)));
        let servers = servers.collect::<Option<_>>()?;
        Some(ReleaseSources {
            model,
            servers,
            overrides: self.overrides()?,
            unjudged_files: Vec::new(),
        })
    }

    /// Returns the sources of the stage that made a model, and of its `lenders`: the stages whose
    /// results it used. Those results are not sources, because they may differ from run to run.
    pub(super) fn model(self, producer: &StageName) -> Option<SourceSet> {
        let Self { snapshots, state, run } = self;
        let producer = BTreeSet::from([producer.clone()]);
        let names = &run.pipeline.lenders(&producer) | &producer;

        let mut sources = SourceSet::default();
        for stage in run.pipeline.user_stages().filter(|stage| names.contains(&stage.name)) {
            if let Some(reused) = run.policy.reused_stage(&stage.name) {
                sources.0.extend(reused.sources.0.iter().cloned());
                continue;
            }

            self.add_common(&mut sources, stage);
            StageFiles::read(snapshots, run, run.code_root, stage)?.add_to(&mut sources);
            sources.add(Declared, "`matrix` or `tune`", &(&stage.matrix, &stage.tune));
            sources.add(Declared, "`nodes` or `launch`", &(stage.nodes, stage.launch));
            for output in stage.outputs.values() {
                sources.add(Declared, "an output", &(&output.path, &output.exclude));
                if output.takes_folder {
                    sources.add(Declared, "`with-folder`", &output.path);
                }
            }
            for (name, value) in stage_spec::visible_params(run, stage) {
                // The version that it chooses is the source. Its number alone must not lift a rollback.
                if !run.pipeline.stages.iter().any(|it| it.chosen_by.of_inputs().contains(&name)) {
                    sources.add(Declared, parameter_source(&name), &value);
                }
            }

            for task in state.stage_tasks(&run.project, &run.name, &stage.name) {
                self.add_models_read(&mut sources, task);
            }

            if !stage.cache {
                let tasks = state.stage_tasks(&run.project, &run.name, &stage.name);
                let outputs = Vec::from_iter(tasks.map(|task| &task.result.outputs));
                let name = format!("{OutputSource}a stage with `cache: false`");
                sources.add(Uncached, name, &outputs);
            }
        }
        Some(sources)
    }

    /// Adds the versions that `task` read through MLflow, also before the checkpoint that it inherited.
    fn add_models_read(self, sources: &mut SourceSet, task: &Task) {
        let Self { state, run, .. } = self;
        let is_declared = |ancestor: &Ancestor| {
            let Ancestor::Model { name, .. } = ancestor else { return false };
            let mut inputs = run.pipeline.stages.iter().flat_map(|stage| stage.inputs.values());
            inputs.any(|input| matches!(&input.source, Source::Model(model) if model.name == *name))
        };
        let inherited = run.inherited_checkpoint(task).into_iter().flat_map(|it| &it.trained_on);
        let inherited = inherited.filter(|ancestor| !is_declared(ancestor)).cloned();

        for ancestor in task.versions_read().chain(inherited) {
            let Ancestor::Model { name, version } = ancestor else { continue };
            // A task that adds to a model finds another version in every run, which would lift any rollback.
            if task.result.registry_use().is_some_and(|it| it.changed_models.contains(&name)) {
                continue;
            }
            if let Some(read) = state.model(&run.project, &name).and_then(|it| it.version(version))
            {
                sources.add(Data, format!("{ModelSource}{name}"), &read.root);
            }
        }
    }

    /// Returns what determines how a replica runs. Neither their number nor the pace of the rollout
    /// is part of that.
    fn server(self, stage: &Stage, deploy: &Deploy) -> Option<ServerSources> {
        let Self { snapshots, state, run } = self;
        let files = StageFiles::read(snapshots, run, run.code_root, stage)?;
        let mut sources = SourceSet::default();
        self.add_common(&mut sources, stage);
        files.add_to(&mut sources);

        // An input that the run makes, such as an index, stands for what it is made from. Those sources
        // stay separate, or a change to any of them would lift a rollback that suspects another.
        for input in stage.inputs.values() {
            if let Some(producer) = input.source.stage() {
                sources.add(Declared, format!("{InputSource}{}", input.source), &());
                sources.add_through_inputs(&self.model(producer)?);
            }
        }

        // Another winner of a sweep gives the same file another server.
        let templates = stage.env.values().filter_map(|text| Template::parse(text).ok());
        for template in templates {
            for (reference, _) in template.references() {
                if let Reference::BestParam { stage, name } = reference
                    && let Some(value) = best_param(state, run, stage, name)
                {
                    sources.add(Resolved, format!("the best {name} of {stage}"), &value);
                }
            }
        }

        let options = &deploy.options;
        let limits =
            TrafficSettings { hosts: Vec::new(), sticky_header: None, ..options.traffic.clone() };
        sources.add(Declared, "`gateway`", &limits);
        sources.add(Declared, "`port` or `protocol`", &(deploy.port, deploy.protocol));
        sources.add(Declared, "`ready`", &(&deploy.ready.path, &options.ready_check));
        for name in &stage.secrets {
            let secret = state.secrets.get(&(run.project.clone(), name.clone()));
            sources.add(Declared, format!("secret {name}"), &secret.map(|secret| secret.revision));
        }

        // A stage also receives the parameters that no stage references, such as a learning rate that
        // the training script reads. Only those that the server names count.
        let server = Stage { condition: None, ..stage.clone() };
        for (name, value) in stage_spec::visible_params(run, stage) {
            let is_named = stage_spec::mentions_param(&server, &name)
                || files.variables.contains(&param_variable(&name));
            if is_named && !stage.chosen_by.of_inputs().contains(&name) {
                sources.add(Declared, parameter_source(&name), &value);
            }
        }

        // The pipeline file is left out, so that a change of `replicas` is no change of the code.
        let code = match &files.whole_snapshot {
            Some(code) => whole_snapshot_code(self, (stage, deploy), &files, code),
            None => files.fingerprint(),
        };
        Some(ServerSources { sources, code: Some(code) })
    }

    /// Adds the settings and inputs that all kinds of stage have.
    pub(super) fn add_common(self, sources: &mut SourceSet, stage: &Stage) {
        let command =
            (stage.command(), &stage.shell, &stage.args, self.run.pipeline.execution_version());
        sources.add(Declared, COMMAND_SOURCE, &command);
        if !stage.if_false.is_empty() {
            sources.add(Declared, "`if-false`", &stage.if_false);
        }
        if let Some(dir) = stage.model_dir() {
            sources.add(Declared, "`model-dir`", &dir);
        }
        if stage.uses_entrypoint {
            sources.add(Declared, "`entrypoint`", &true);
        }
        match &stage.commit_image {
            // Without the commit, or every commit would count as a fix of a rolled-back release.
            Some(template) => sources.add(Declared, IMAGE_SOURCE, template),
            None => sources.add(Declared, IMAGE_SOURCE, &stage.image),
        }
        sources.add(Declared, "`python`", &stage.python);
        sources.add(Declared, RESOURCES_SOURCE, &stage.resources);
        // As written, because a value such as `${{ git.commit }}` differs in every run.
        for (name, template) in &stage.env {
            sources.add(Declared, format!("variable {name}"), template);
        }

        if let Some(server) = stage.inline_server() {
            let image = server.image.as_ref().filter(|_| server.commit_image.is_none());
            let environment = (&server.python, image, &server.commit_image, server.uses_entrypoint);
            let command = (&server.run, &server.shell, &server.env, &server.secrets);
            let inline = stage.server.as_ref().map(|server| &server.inline);
            sources.add(Declared, "`server`", &(command, environment, inline));
        }

        if let Some(task) = self.state.result_task(self.run, &stage.name) {
            add_inputs(sources, (self.state, self.run), stage, task);
        }
    }
}

/// Returns the value that the best trial of `sweep` has for a hyperparameter.
fn best_param<'a>(state: &'a State, run: &Run, sweep: &str, name: &str) -> Option<&'a str> {
    state.result_task(run, &StageName::new(sweep).ok()?)?.param_values.get(name)
}

pub(super) fn file_source(path: &str) -> String {
    format!("{FileSource}{path}")
}

pub(super) fn parameter_source(name: &Name) -> String {
    format!("{ParameterSource}{name}")
}

/// Returns the name of an input as a source. The result of another stage is none.
pub(super) fn input_source(source: &Source) -> Option<String> {
    match source {
        Source::Output { .. } | Source::BestTrial { .. } | Source::TopTrials { .. } => None,
        Source::Dataset(dataset) => Some(format!("{DatasetSource}{}", dataset.name)),
        Source::Model(model) => Some(format!("{ModelSource}{}", model.name)),
        Source::File(_) | Source::Remote(_) | Source::Mount { .. } => {
            Some(format!("{InputSource}{source}"))
        }
    }
}

pub(super) fn add_inputs(
    sources: &mut SourceSet,
    (state, run): (&State, &Run),
    stage: &Stage,
    task: &Task,
) {
    for (name, input) in &stage.inputs {
        let Some(label) = input_source(&input.source) else { continue };

        let resolved =
            task.inputs.iter().find(|input| input.name == name.as_str()).map(|input| &input.source);
        // A deploy stage has resolved nothing yet when its gate is decided.
        let pinned = match &input.source {
            Source::File(path) => run.files.get(path).copied(),
            _ if input.rows.is_some() => state.selected_root(run, stage, input),
            source => run.pin_for(&stage.name, source).map(|pin| pin.root),
        };
        let pinned = pinned.map(ResolvedSource::Tree);
        let content = match pinned.as_ref().or(resolved) {
            Some(ResolvedSource::Tree(root)) => Some(root),
            Some(ResolvedSource::Mount { fingerprint: Some(fingerprint), .. }) => {
                sources.add(Resolved, format!("{ContentSource}{label}"), fingerprint);
                None
            }
            _ => None,
        };
        let has_traffic = |name| datasets_with_traffic(state, &run.project).contains(name);
        let kind = match &input.source {
            Source::File(_) => Declared,
            Source::Dataset(dataset) if input.rows.is_some() || has_traffic(&dataset.name) => {
                Traffic
            }
            _ => Data,
        };
        sources.add(kind, label, &(content, &input.include));
    }

    for input in &task.inputs {
        // The task of a client also has its server's image and requirements.
        if stage.server.is_none() && input.name.starts_with(EvaluationServer::PREFIX) {
            continue;
        }
        let name = match (&input.source, &stage.commit_image) {
            (ResolvedSource::Image(_), Some(template)) => &template.0,
            (ResolvedSource::Image(_) | ResolvedSource::Git { .. }, _) => &input.declared_source,
            (ResolvedSource::Tree(_) | ResolvedSource::Mount { .. }, _) => continue,
        };
        sources.add(Resolved, format!("{VersionSource}{name}"), &input.source);
    }
}

/// The digests of a stage's files, by path.
#[derive(Debug, Default)]
pub(super) struct StageFiles {
    /// The files that its command names or imports.
    pub(super) named: BTreeMap<String, String>,
    /// The files that its `code:` matches.
    pub(super) matched: BTreeMap<String, String>,
    /// The parameter variables that the command and the named files mention.
    pub(super) variables: BTreeSet<String>,
    /// Without `code:`, all files but the pipeline file and those under `code-exclude`.
    whole_snapshot: Option<BTreeMap<String, String>>,
}

impl StageFiles {
    /// Returns `None` if the snapshot cannot be read.
    pub(super) fn read(
        snapshots: &dyn CodeSnapshots,
        run: &Run,
        root: Option<Digest>,
        stage: &Stage,
    ) -> Option<Self> {
        let Some(root) = root else { return Some(Self::default()) };
        let listing = snapshots.listing(&run.project, root)?;

        let environments = stage.own_definitions().filter_map(stage_spec::python_environment);
        let mut known_paths: Vec<_> = environments.map(|python| python.requirements_path).collect();
        known_paths.extend(stage.warm_up_file().map(str::to_owned));

        // A variable or a parameter may name a file too, such as a configuration.
        let mut params = stage_spec::visible_params(run, stage);
        params.retain(|name, _| stage.run.is_some() || stage_spec::mentions_param(stage, name));
        let values = stage.own_definitions().flat_map(|it| it.env.values()).chain(params.values());
        let texts =
            stage.own_definitions().filter_map(Stage::command).chain(values.map(String::as_str));
        let paths = listing.iter().map(|file| file.path.as_str()).collect();
        let command = Vec::from_iter(texts).join("\n");
        let references = named_files::find(
            &command,
            &known_paths,
            &paths,
            &snapshots.reader(&run.project, root),
        );

        let digests = |listing: &[_], stage: Stage| {
            let stage = Stage { python: None, ..stage };
            content_key::code_files_in_listing(listing, &stage, Pipeline::LATEST_VERSION)
        };
        let named = Vec::from_iter(
            listing.iter().filter(|file| references.files.contains(&file.path)).cloned(),
        );
        // Without patterns, all files of the listing count.
        let named =
            digests(&named, Stage { code: Vec::new(), code_exclude: Vec::new(), ..stage.clone() });
        let mut selected = digests(&listing, stage.clone());
        let (matched, whole_snapshot) = if stage.code.is_empty() {
            selected.extend(named.clone());
            (BTreeMap::new(), Some(selected))
        } else {
            (selected, None)
        };
        Some(Self { named, matched, variables: references.variables, whole_snapshot })
    }

    /// Returns the digests of all files that count as the stage's code, by path.
    pub(super) fn into_code(self) -> BTreeMap<String, String> {
        self.whole_snapshot.unwrap_or_else(|| self.named.into_iter().chain(self.matched).collect())
    }

    /// Returns the paths of the named files, and then those of the matched ones.
    pub(super) fn paths(&self) -> impl Iterator<Item = &str> {
        self.named.keys().chain(self.matched.keys()).map(String::as_str)
    }

    fn fingerprint(&self) -> Fingerprint {
        Fingerprint::of(&BTreeMap::from_iter(self.named.iter().chain(&self.matched)))
    }

    fn add_to(&self, sources: &mut SourceSet) {
        for files in [&self.named, &self.matched] {
            if files.len() > FILES_MAX {
                sources.add(Unlisted, "many files", files);
                continue;
            }
            for (path, digest) in files {
                sources.add(Declared, file_source(path), digest);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use runyard_state::entity::ResolvedInput;
    use runyard_test_state::StateFixture;

    use super::super::snapshots::NoSnapshots;
    use super::*;

    #[test]
    fn commit_in_an_image_name_changes_no_source() {
        let sources = |commit: &str, content: &[u8]| {
            let mut env = StateFixture::new();
            let file = "version: 3\nname: t\nstages:\n  \
                        train: { run: x, image: 'r.example/a:${{ git.commit }}' }\n";
            env.submit_with(file, |run| run.git.commit = commit.into());
            let run = env.state.runs.values().next().expect("a run").clone();
            let stage = &run.pipeline.stages[0];
            let tag = stage.image.as_ref().expect("an image");
            assert_eq!(tag.to_string(), format!("r.example/a:{commit}"));

            env.queue("t-1/train", vec![ResolvedInput::image(tag.at(Digest::of(content)), tag)]);
            SourceReader { snapshots: &NoSnapshots, state: &env.state, run: &run }
                .model(&stage.name)
        };
        assert_eq!(sources("aa", b"old"), sources("bb", b"old"));
        assert_ne!(sources("aa", b"old"), sources("bb", b"new"));
    }

    #[test]
    fn parameter_that_chooses_a_version_is_no_source() {
        let mut env = StateFixture::new();
        env.node("n1", &[]);
        env.model();
        let file = "version: 3\nname: t\nparams: { base: \"1\", rate: 0.1 }\nstages:\n  \
                    train: { run: x, inputs: { base: \"model://digits@${{ params.base }}\" } }\n";
        env.submit_with(file, |run| {
            run.params = [("base".into(), "1".into()), ("rate".into(), "0.1".into())].into();
        });

        let run = env.state.runs.values().next().expect("a run");
        let reader = SourceReader { snapshots: &NoSnapshots, state: &env.state, run };
        let sources = reader.model(&"train".parse().expect("a name")).expect("it has no code");
        let params = sources.0.iter().filter_map(|it| it.name.strip_prefix("parameter "));
        assert_eq!(Vec::from_iter(params), ["rate"]);
    }

    #[test]
    fn version_that_was_read_through_mlflow_is_a_source() {
        let mut env = StateFixture::new();
        env.node("n1", &[]);
        env.model();
        env.submit("version: 3\nname: t\nstages:\n  train: { run: x }\n");
        env.queue("t-1/train", Vec::new());
        let attempt = env.place("t-1/train", &["n1"]);
        env.read_version(&attempt, "digits", 1);

        let run = env.state.runs.values().next().expect("a run");
        let reader = SourceReader { snapshots: &NoSnapshots, state: &env.state, run };
        let sources = reader.model(&"train".parse().expect("a name")).expect("it has no code");
        assert!(sources.0.iter().any(|it| it.name == "model digits" && it.kind == Data));
    }
}

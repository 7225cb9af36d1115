//! Lists the data that an evaluation reads, and the data that the training of its model has read.

use std::collections::BTreeSet;
use std::path::Path;

use runyard_blobs::BlobStore;
use runyard_leader::preparation::pinned_objects;
use runyard_leader::stage_spec::include_patterns;
use runyard_pipeline::{
    ExampleLayout, Examples, HubRepoKind, IncludeFilter, Input, Output, RegisterAs, RemoteSource,
    Source, Stage, StageKind,
};
use runyard_state::State;
use runyard_state::entity::{Ancestor, ResolvedInput, ResolvedSource, Run};
use runyard_types::{Digest, StageName, encode};

use super::comparison::{DataFile, DataInput, MountPart};
use super::file_roles::{FileRole, role_of};

/// Maximum number of trees that are listed for each side. The outputs of a matrix are one tree each.
pub(super) const LISTINGS_MAX: usize = 64;

#[derive(Clone, Copy)]
pub(super) struct RunInputs<'a> {
    pub(super) store: &'a BlobStore,
    pub(super) state: &'a State,
    pub(super) run: &'a Run,
    /// Whether files are identified by the ETags or hashes in their manifests. That is all that is
    /// known of a streamed input.
    pub(super) compares_objects: bool,
}

impl<'a> RunInputs<'a> {
    /// Returns the data among `inputs`, which are those of a task of `evaluation`.
    pub(super) fn test_data(self, evaluation: &Stage, inputs: &[ResolvedInput]) -> Vec<DataInput> {
        let others = inputs.iter().filter(|input| !self.is_tested_model(evaluation, &input.name));
        let candidates = others.filter(|input| self.may_be_data(evaluation, &input.name));
        candidates.take(LISTINGS_MAX).filter_map(|input| self.list(evaluation, input)).collect()
    }

    /// Returns the data from which the models among `inputs` were made.
    pub(super) fn training_data(
        self,
        evaluation: &Stage,
        inputs: &[ResolvedInput],
    ) -> Vec<DataInput> {
        let mut trainers = BTreeSet::new();
        let mut data = Vec::new();
        for model in inputs.iter().filter(|input| self.is_tested_model(evaluation, &input.name)) {
            let Some(declared) = evaluation.inputs.get(model.name.as_str()) else { continue };
            trainers.extend(declared.source.stage().cloned());
            data.extend(self.data_of_version(&declared.source, &model.source));
        }

        let stages = &self.run.pipeline.lenders(&trainers) | &trainers;
        for name in &stages {
            if let Some(reused) = self.run.policy.reused_stage(name) {
                data.extend(
                    self.recorded_data(&reused.made_from, &format!("{}/{name}", reused.run)),
                );
            }
        }
        let stages = self.run.pipeline.stages.iter().rev().filter(|it| stages.contains(&it.name));
        let read =
            stages.flat_map(|stage| self.inputs_read(stage).map(move |input| (stage, input)));
        let read = read.filter(|(stage, input)| self.may_be_data(stage, &input.name));
        data.extend(read.take(LISTINGS_MAX).filter_map(|(stage, input)| {
            Some(DataInput {
                is_direct: trainers.contains(&stage.name),
                ..self.list(stage, input)?
            })
        }));
        data
    }

    /// Returns the inputs that all tasks of `stage` share. A task that was restored has them too.
    pub(super) fn inputs_read(
        self,
        stage: &Stage,
    ) -> impl Iterator<Item = &'a ResolvedInput> + use<'a> {
        let tasks = self.state.stage_tasks(&self.run.project, &self.run.name, &stage.name);
        let inputs = tasks.map(|task| &task.inputs).find(|inputs| !inputs.is_empty());
        inputs.into_iter().flat_map(|inputs| inputs.iter())
    }

    /// Returns the stored data from which a registered model was made. A version does not record which
    /// of those files its training selected.
    fn data_of_version(self, declared: &Source, resolved: &ResolvedSource) -> Vec<DataInput> {
        let (Source::Model(model), ResolvedSource::Tree(root)) = (declared, resolved) else {
            return Vec::new();
        };
        let Self { state, run, .. } = self;
        let versions = state.model(&run.project, &model.name).into_iter();
        let version = versions.flat_map(|it| it.versions.iter()).find(|it| it.root == *root);

        let made_from = version.map_or(&[][..], |version| &version.made_from);
        self.recorded_data(made_from, &format!("the training of {model}"))
    }

    /// Returns the stored data among `made_from`, which `reader` has read.
    fn recorded_data(self, made_from: &[Ancestor], reader: &str) -> Vec<DataInput> {
        let Self { state, run, .. } = self;
        let data = made_from.iter().take(LISTINGS_MAX).filter_map(|ancestor| {
            let (source, root) = match ancestor {
                Ancestor::Dataset { name, version } => {
                    let version = state.dataset(&run.project, name)?.version(*version)?;
                    (ancestor.to_string(), version.in_place.is_none().then_some(version.root)?)
                }
                Ancestor::File { path, root } => (format!("file:{path}"), *root),
                Ancestor::Remote { source, root, .. } => (source.clone(), (*root)?),
                Ancestor::Model { .. }
                | Ancestor::Checkpoint { .. }
                | Ancestor::Selection(_)
                | Ancestor::Reused { .. } => {
                    return None;
                }
            };
            Some(DataInput {
                files: self.list_tree(root, &[], matches!(ancestor, Ancestor::Dataset { .. }))?,
                reader: reader.to_owned(),
                name: None,
                source,
                may_be_split: true,
                is_direct: false,
                made_by: BTreeSet::new(),
                mount_part: MountPart::default(),
            })
        });
        data.collect()
    }

    /// Without `evaluates:`, the model under test is the output that a gate promotes, or any model.
    pub(super) fn is_tested_model(self, evaluation: &Stage, name: &str) -> bool {
        if !evaluation.evaluates.is_empty() {
            return evaluation.evaluates.contains(name) || evaluation.is_server_input(name);
        }
        let Some(input) = evaluation.inputs.get(name) else { return false };

        let is_promoted = self.run.pipeline.stages.iter().any(|stage| match &stage.kind {
            StageKind::Gate(gate) => gate.promote.as_ref().is_some_and(|promote| {
                output_named_by(&input.source) == Some((&promote.stage, promote.output.as_str()))
            }),
            _ => false,
        });
        is_promoted || self.is_model(&input.source)
    }

    pub(super) fn may_be_data(self, stage: &Stage, name: &str) -> bool {
        stage.inputs.get(name).is_some_and(|input| !self.is_model(&input.source))
    }

    fn is_model(self, source: &Source) -> bool {
        match source {
            Source::Model(_) => true,
            Source::Remote(RemoteSource::HuggingFace { kind, .. }) => *kind != HubRepoKind::Dataset,
            _ => {
                output_named_by(source).is_some_and(|(_, name)| name == "model")
                    || self.output(source).is_some_and(|output| output.kind == "model")
            }
        }
    }

    fn is_dataset(self, source: &Source) -> bool {
        let is_dataset = |output: &Output| {
            output.kind == "dataset" || matches!(output.register, Some(RegisterAs::Dataset(_)))
        };
        matches!(source, Source::Dataset(_) | Source::Remote(RemoteSource::HuggingFace { .. }))
            || self.output(source).is_some_and(is_dataset)
    }

    fn output(self, source: &Source) -> Option<&'a Output> {
        let (stage, name) = output_named_by(source)?;
        self.run.pipeline.stage(stage.as_str())?.outputs.get(name)
    }

    /// Returns `None` if the input is not data, or if its listing is no longer stored.
    fn list(self, stage: &Stage, input: &ResolvedInput) -> Option<DataInput> {
        let (name, declared) = stage.inputs.get_key_value(input.name.as_str())?;
        let mut mount_part = MountPart::default();
        let files = match &input.source {
            _ if self.compares_objects => self.list_objects(stage, declared)?,
            _ if declared.streamed => return None,
            ResolvedSource::Tree(root) => {
                let include = include_patterns(stage, &input.name);
                self.list_tree(*root, include, self.is_dataset(&declared.source))?
            }
            // The leader cannot list a mount, so it counts as one file without a name.
            ResolvedSource::Mount { path, digest: hashes_contents, fingerprint, .. } => {
                let content = fingerprint.filter(|_| *hashes_contents);
                let content = content.unwrap_or_else(|| Digest::of(path.as_bytes()));
                let listed = self.list_objects(stage, declared);
                mount_part.paths =
                    listed.map(|files| files.into_iter().map(|it| it.path).collect());
                mount_part.include.clone_from(&declared.include);
                vec![DataFile { path: String::new(), content }]
            }
            ResolvedSource::Image(_) | ResolvedSource::Git { .. } => return None,
        };

        let producer = BTreeSet::from_iter(declared.source.stage().cloned());
        let made_by = &self.run.pipeline.lenders(&producer) | &producer;
        let is_all_tested = stage
            .examples
            .as_deref()
            .is_some_and(|it| tests_all(it, &declared.place(name), &files));
        Some(DataInput {
            reader: stage.name.to_string(),
            name: Some(input.name.clone()),
            source: input.declared_source.clone(),
            may_be_split: declared.include.is_empty() && declared.rows.is_none() && !is_all_tested,
            is_direct: true,
            made_by: made_by.iter().map(ToString::to_string).collect(),
            files,
            mount_part,
        })
    }

    /// Lists the pinned objects of a remote or in-place input that may hold examples.
    pub(super) fn list_objects(self, stage: &Stage, input: &Input) -> Option<Vec<DataFile>> {
        let mut objects = pinned_objects(self.store, (self.state, self.run, stage), input)?;
        objects.retain(|object| match role_of(&object.path) {
            FileRole::Description => false,
            FileRole::Examples => object.size > 0,
            FileRole::Unknown => object.size > 0 && self.is_dataset(&input.source),
        });
        let files = Vec::from_iter(objects.into_iter().map(|object| DataFile {
            content: object_id(object.size, object.etag.as_deref(), object.sha256.as_deref()),
            path: object.path,
        }));
        (!files.is_empty()).then_some(files)
    }

    /// Lists the selected files that may hold examples, if they are a dataset's or most of them look so.
    fn list_tree(
        self,
        root: Digest,
        include: &[String],
        is_dataset: bool,
    ) -> Option<Vec<DataFile>> {
        let tree = self.store.listing(&self.run.project, root).ok()?;
        let filter = IncludeFilter::new(include).ok()?;

        let (mut files, mut example_bytes, mut unknown_bytes) = (Vec::new(), 0, 0);
        for file in tree.files.iter().filter(|it| it.size > 0 && filter.matches(it.path.as_str())) {
            match role_of(file.path.as_str()) {
                FileRole::Description => continue,
                FileRole::Examples => example_bytes += file.size,
                FileRole::Unknown => unknown_bytes += file.size,
            }
            let content = Digest::of(&encode(&(file.chunks.id, file.size)));
            files.push(DataFile { path: file.path.as_str().to_owned(), content });
        }
        (!files.is_empty() && (is_dataset || example_bytes >= unknown_bytes)).then_some(files)
    }
}

pub(super) fn object_id(size: u64, etag: Option<&str>, sha256: Option<&str>) -> Digest {
    Digest::of(&encode(&(size, etag, sha256)))
}

/// Returns whether all that is in `files`, which are at `place`, is among the `examples`.
fn tests_all(examples: &Examples, place: &str, files: &[DataFile]) -> bool {
    let is_unfiltered = match &examples.layout {
        ExampleLayout::Files { .. } => true,
        ExampleLayout::Rows(columns) => columns.filter.is_empty(),
        ExampleLayout::Script { .. } => false,
    };
    is_unfiltered
        && files.iter().all(|it| Path::new(place).join(&it.path).starts_with(&examples.from))
}

/// Returns the stage and the name of the output that `source` stands for, if it is one.
fn output_named_by(source: &Source) -> Option<(&StageName, &str)> {
    match source {
        Source::Output { stage, output }
        | Source::BestTrial { stage, output }
        | Source::TopTrials { stage, output: Some(output), .. } => Some((stage, output.as_str())),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use runyard_test_state::StateFixture;

    use super::*;

    #[test]
    fn input_is_all_tested_unless_the_examples_are_only_a_part_of_it() {
        for (examples, paths, expected) in [
            ("data/a.csv, id: id, label: y", "a.csv", true),
            ("data, id: id, label: y", "a.csv b.csv", true),
            ("data", "cat/1.jpg dog/1.jpg", true),
            ("data/a.csv, id: id, label: y, where: { split: test }", "a.csv", false),
            ("data/a.csv, id: id, label: y", "a.csv b.csv", false),
            ("data/a.csv, read-by: script", "a.csv", false),
            // A mount's files are unknown.
            ("data/a.csv, id: id, label: y", "", false),
        ] {
            let mut env = StateFixture::new();
            env.submit(&format!(
                "version: 3\nname: t\nstages:\n  train: {{ run: x, outputs: {{ model: model }} }}\n  \
                 eval: {{ run: x, evaluates: {{ model: train.model }}, \
                 examples: {{ from: {examples}, metric: accuracy }} }}\n"
            ));
            let run = env.state.runs.values().next().expect("a run");
            let parsed = run.pipeline.stage("eval").and_then(|it| it.examples.as_deref());
            let file = |path: &str| DataFile { path: path.to_owned(), content: Digest::of(b"") };
            let files = Vec::from_iter(paths.split(' ').map(file));

            let found = tests_all(parsed.expect("examples"), "data", &files);
            assert_eq!(found, expected, "{examples}: {paths}");
        }
    }
}

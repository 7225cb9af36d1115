//! Finds the training code and data of a base branch that its champion lacks, as after a rejected or
//! withdrawn release. A pull request's model has them too, so its verdict is not only about its own change.

use std::collections::BTreeSet;
use std::path::Path;

use runyard_leader::content_key::code_files_in_listing;
use runyard_pipeline::{
    Gate, ModelAt, Pipeline, Source, Stage, StageKind, any_path_matches, imported_paths,
};
use runyard_proto::v1::CodeFile;
use runyard_state::entity::UnreleasedChanges;
use runyard_support::truncate_with_ellipsis;
use runyard_types::{OpenedFiles, RunName, TaskReads};

use super::pass::Poll;
use super::pull_start::file_in;
use crate::repositories::problem::Problem;

/// Maximum size of the list of paths, which is kept with the run.
const PATHS_BYTES_MAX: usize = 120;

impl Poll<'_> {
    /// Returns the changes for the first gate of `base` that has any. `base` is the pipeline file
    /// `path` at `base_commit`. A champion whose commit the mirror lacks has none.
    pub(super) async fn unreleased_changes(
        &self,
        base: &Pipeline,
        base_commit: &str,
        path: &str,
    ) -> Result<Option<UnreleasedChanges>, Problem> {
        for stage in &base.stages {
            let StageKind::Gate(gate) = &stage.kind else { continue };
            let Some((champion, commit, run)) = self.champion_with_commit(gate) else { continue };
            // The champion may come from another branch, or from a run that names no valid commit.
            let Ok(Some(commit)) = self.mirror.merge_base(&commit, base_commit).await else {
                continue;
            };

            let changed = self.mirror.changed_paths(&commit, base_commit).await?;
            let old_files = self.files_with(&commit, super::files::Submodules::Reachable).await?;
            let old = file_in(&old_files, path).pipeline();
            let known = self.mirror.list_paths(&commit).await.unwrap_or_default();
            let view = self.ctx.replicated.local_view();
            let opened = |stage: &Stage| {
                let tasks =
                    view.state.stage_tasks(&self.repository.project, run.as_ref()?, &stage.name);
                let reads = tasks.map(|it| it.result.reads.as_deref().cloned().unwrap_or_default());
                reads.reduce(TaskReads::merged)?.files
            };
            let paths = training_changes(base, old, gate, path, &changed, &known, opened);
            if !paths.is_empty() {
                let paths = truncate_with_ellipsis(&paths.join(", "), PATHS_BYTES_MAX);
                return Ok(Some(UnreleasedChanges { champion, paths }));
            }
        }
        Ok(None)
    }

    /// Returns the short digest of the gate's champion, the newest commit that promoted it, and its run.
    fn champion_with_commit(&self, gate: &Gate) -> Option<(String, String, Option<RunName>)> {
        let view = self.ctx.replicated.local_view();
        let against = &gate.against.as_ref()?.model;
        let ModelAt::Alias(alias) = &against.at else { return None };
        let model = view.state.model(&self.repository.project, &against.name)?;
        let version = model.version_at(&against.at)?;

        let targets = model.aliases.get(alias)?.targets();
        let origin = targets.current()?.origin.as_ref();
        let commit = origin.map_or(&version.commit, |origin| &origin.commit);
        let run = version.task.as_ref().and_then(|it| it.run().cloned());
        Some((version.root.short(), commit.clone(), run))
    }
}

/// Returns those of the `changed` paths that affect the model which `gate` promotes. `old` is the
/// pipeline file `path` before those changes, when the repository had the `known` paths.
fn training_changes(
    pipeline: &Pipeline,
    old: Option<&Pipeline>,
    gate: &Gate,
    path: &str,
    changed: &[String],
    known: &[String],
    opened: impl Fn(&Stage) -> Option<OpenedFiles>,
) -> Vec<String> {
    let mut names: BTreeSet<_> = gate.promote.iter().map(|promote| promote.stage.clone()).collect();
    names.extend(pipeline.lenders(&names));
    let stages: Vec<&Stage> =
        pipeline.stages.iter().filter(|stage| names.contains(&stage.name)).collect();

    // A change that the push trigger ignores is not meant to be released.
    let push_paths = pipeline.triggers.push.as_ref().map_or(&[][..], |push| &push.paths[..]);
    let folder = path.rfind('/').map_or("", |slash| &path[..=slash]);
    let files = changed
        .iter()
        .filter(|file| *file != path && any_path_matches(push_paths, std::slice::from_ref(*file)))
        .filter_map(|file| file.strip_prefix(folder))
        .map(|file| CodeFile { path: file.to_owned(), ..Default::default() });
    let files: Vec<CodeFile> = files.collect();

    let mut changed_pipeline_files = imported_paths(pipeline, path);
    changed_pipeline_files
        .retain(|file| changed.iter().any(|it| runyard_leader::triggers::is_changed_by(file, it)));
    if changed_pipeline_files.is_empty() || changed.iter().any(|file| file == path) {
        changed_pipeline_files.push(path.to_owned());
    }

    let mut paths = BTreeSet::new();
    for stage in stages {
        let code = code_files_in_listing(&files, stage, pipeline.version);
        // As in the stage cache, a listed or new file counts without having been opened.
        let opened = if stage.code.is_empty() { opened(stage) } else { None };
        let code = code.keys().map(|file| (file, format!("{folder}{file}")));
        let code = code.filter(|(file, path)| {
            opened.as_ref().is_none_or(|it| it.contains(file)) || !known.contains(path)
        });
        paths.extend(code.map(|(_, path)| path));
        let data = files.iter().filter(|file| is_in_file_input(stage, &file.path));
        paths.extend(data.map(|file| format!("{folder}{}", file.path)));

        if old.is_some_and(|old| {
            old.params != pipeline.params
                || old.stage(stage.name.as_str()).map(settings_of) != Some(settings_of(stage))
        }) {
            paths.extend(changed_pipeline_files.iter().cloned());
        }
    }
    paths.into_iter().collect()
}

/// Returns `stage` without the list of the pipeline's files, which changes nothing that it does.
fn settings_of(stage: &Stage) -> Stage {
    Stage { imported_files: BTreeSet::new(), ..stage.clone() }
}

fn is_in_file_input(stage: &Stage, file: &str) -> bool {
    stage.inputs.values().any(|input| {
        matches!(&input.source, Source::File(path)
            if Path::new(".").join(file).starts_with(Path::new(".").join(path)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pipeline(command: &str) -> Pipeline {
        let text = format!(
            "version: 3
name: p
stages:
  train: {{ run: {command}, code: [train.py], inputs: {{ rows: 'file:data' }}, outputs: {{ model: {{ path: out, type: model }} }} }}
  eval: {{ run: e, evaluates: {{ model: train.model }}, results: rows.csv }}
  gate:
    gate: {{ results: eval, checks: {{ a: {{ metric: correct, min: 0.5 }} }}, promote: {{ model: train.model, to: m@champion }} }}
"
        );
        runyard_pipeline::parse("runyard.yaml", &text).expect("a valid file").pipeline
    }

    #[test]
    fn only_the_code_the_data_and_the_definition_of_the_training_count() {
        let (base, path) = (pipeline("fit"), "ml/runyard.yaml");
        let Some(StageKind::Gate(gate)) = base.stage("gate").map(|stage| &stage.kind) else {
            panic!("no gate")
        };
        let changed =
            ["ml/README.md", "ml/data/a.csv", "ml/data.md", "ml/train.py", "train.py", path]
                .map(str::to_owned);

        let paths = training_changes(&base, Some(&base), gate, path, &changed, &[], |_| None);
        assert_eq!(paths, ["ml/data/a.csv", "ml/train.py"]);
        let paths = training_changes(&base, Some(&pipeline("old")), gate, path, &[], &[], |_| None);
        assert_eq!(paths, [path]);

        let mut unlisted = base.clone();
        unlisted.stages.iter_mut().for_each(|stage| stage.code.clear());
        let changed = ["ml/serve.py", "ml/train.py", "ml/new.py"].map(str::to_owned);
        let opened = |_: &Stage| Some(OpenedFiles(["train.py".to_owned()].into()));
        let paths = training_changes(&unlisted, None, gate, path, &changed, &changed[..2], opened);
        assert_eq!(paths, ["ml/new.py", "ml/train.py"]);
    }
}

//! Decides whether the ad hoc run under a stage's `from-run:` has already done that stage's work.
//!
//! Its result never enters the stage cache, so only a pipeline file that names the run gets it. An ad
//! hoc command can use an environment of its host, which no cache key covers.

mod outputs;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use runyard_pipeline::{FromRun, PythonSource, RemoteSource, Source, Stage};
use runyard_pipeline::{StageRole, can_hide_failure, variable_suffix};
use runyard_proto::v1::CodeFile;
use runyard_state::State;
use runyard_state::entity::{Attempt, ResolvedInput, ResolvedSource, Run, Task, TaskState};
use runyard_types::FrozenText::FileSource;
use runyard_types::{Digest, RunName};

pub use self::outputs::{OutputSource, select_written_files};
use crate::cache_trust::may_take_adhoc_result;
use crate::changed_files::{ChangedFiles, IGNORE_FILE};
use crate::content_key::{self, CacheKeyInputs};

/// The successful task of an ad hoc run.
#[derive(Debug)]
pub struct AdhocTask<'a> {
    pub run: &'a Run,
    stage: &'a Stage,
    pub task: &'a Task,
    pub attempt: &'a Attempt,
}

/// A task that would run, and what its cache key was computed from.
#[derive(Debug, Clone, Copy)]
pub struct WantedWork<'a> {
    pub run: &'a Run,
    pub stage: &'a Stage,
    pub inputs: &'a [ResolvedInput],
    pub variables: &'a BTreeMap<String, String>,
    /// The digests of the files in the stage's cache key, by path.
    pub code: &'a BTreeMap<String, String>,
    pub components: &'a CacheKeyInputs,
}

impl<'a> AdhocTask<'a> {
    /// Looks up the ad hoc run `name` for `reader`.
    ///
    /// # Errors
    /// Returns why it has no result for that run.
    pub fn find(state: &'a State, reader: &Run, name: &RunName) -> Result<Self, String> {
        // A fork chooses its own `code-exclude:`, so it could read what a run with any code has written.
        if reader.policy.is_fork() {
            return Err("a fork's run gets no files of an ad hoc run".to_owned());
        }
        let run =
            state.run(&reader.project, name).ok_or("it is archived, or of another cluster")?;
        let is_plain = run.policy.trigger.is_none() && run.policy.shell.is_none();
        let stage = run.pipeline.stages.iter().find(|it| is_plain && it.role() == StageRole::AdHoc);
        let stage = stage.ok_or("it is no ad hoc run")?;

        let task = state.stage_tasks(&run.project, name, &stage.name).next();
        let task = task.filter(|task| task.state == TaskState::Succeeded);
        let (task, attempt) = task
            .and_then(|task| Some((task, task.attempts.last()?)))
            .ok_or("it has not succeeded")?;
        if task.result.has_misread_inputs || !task.result.unverified_mounts.is_empty() {
            return Err("its inputs may have changed while it ran".to_owned());
        }
        if crate::stored_pipelines::runs_plain_shell(&run.pipeline)
            && stage.run.as_deref().is_some_and(can_hide_failure)
        {
            return Err(
                "it ran without `-e` and `pipefail`, so it may have crashed unnoticed".to_owned()
            );
        }
        Ok(Self { run, stage, task, attempt })
    }

    /// Names what `wanted` has otherwise than this task had. The arguments list the files of both snapshots,
    /// and of an input's tree.
    pub fn differences(
        &self,
        wanted: WantedWork<'_>,
        snapshot: &[CodeFile],
        own_snapshot: &[CodeFile],
        list_tree: &dyn Fn(Digest) -> Option<Vec<CodeFile>>,
    ) -> Vec<String> {
        // Rewrite this task in the terms of the pipeline, wherever those mean the same.
        let mut stage = Stage { outputs: wanted.stage.outputs.clone(), ..self.stage.clone() };
        let (mut inputs, mut variables) = (self.task.inputs.clone(), (*self.task.env).clone());
        if stage.run.as_ref().zip(wanted.stage.run.as_ref()).is_some_and(is_same_command) {
            stage.run.clone_from(&wanted.stage.run);
        }
        for name in wanted.stage.secrets.iter().filter(|it| variables.remove(it.as_str()).is_some())
        {
            stage.secrets.insert(name.clone());
        }

        let is_known = |input: &&ResolvedInput| {
            self.task.inputs.iter().all(|own| own.name != input.name)
                && (self.has_read(wanted.stage, input) || is_copy(input, own_snapshot, list_tree))
        };
        for input in wanted.inputs.iter().filter(is_known) {
            inputs.push(input.clone());
            let commit = format!("RUNYARD_COMMIT_{}", variable_suffix(&input.name));
            variables.extend(wanted.variables.get(&commit).cloned().map(|it| (commit, it)));
            let declared =
                wanted.stage.inputs.iter().filter(|(name, _)| name.as_str() == input.name);
            stage.inputs.extend(declared.map(|(name, it)| (name.clone(), it.clone())));
        }

        let changed =
            ChangedFiles::of_command(&wanted.run.pipeline, wanted.stage, [own_snapshot, snapshot]);
        let mut differences: Vec<String> =
            changed.counting(self.task.result.reads.as_deref()).collect();
        let mut package_list = None;
        if let Some(PythonSource::Venv(prefix)) = self.stage.python.as_ref().map(|it| &it.source)
            && self.stage.python != wanted.stage.python
        {
            if !has_listed_packages(self.run, wanted.stage, snapshot) {
                differences.push("the packages".to_owned());
            }
            stage.python.clone_from(&wanted.stage.python);
            package_list = wanted.stage.python.as_ref().and_then(|it| it.snapshot_file());
            let is_commit = |it: &&ResolvedInput| matches!(it.source, ResolvedSource::Git { .. });
            inputs.extend(wanted.inputs.iter().filter(is_commit).cloned());
            // A conda environment's activation set these, and sets them again in a built environment.
            variables
                .retain(|name, it| wanted.variables.contains_key(name) || !it.contains(prefix));
        }
        for path in wanted.code.keys().filter(|path| Some(path.as_str()) != package_list) {
            let [own, now] =
                [own_snapshot, snapshot].map(|files| files.iter().find(|it| it.path == *path));
            let name = format!("{FileSource}{path}");
            if own != now && !differences.contains(&name) {
                differences.push(name);
            }
        }

        let run = Run { pipeline: wanted.run.pipeline.clone(), ..self.run.clone() };
        let own =
            content_key::components(&run, &stage, self.task, &inputs, &variables, wanted.code);
        // The ad hoc run had no inputs for its data, so one that is new only shows that the data differs.
        differences.extend(wanted.components.describe_changes_since(&own).into_iter().map(|it| {
            if it.starts_with("input ") { it.trim_end_matches(" (new)").to_owned() } else { it }
        }));
        differences
    }

    /// Returns the fingerprint that the mount `input` had for this task, whether or not it declared it.
    pub fn mount_fingerprint(&self, input: &ResolvedInput) -> Option<Digest> {
        let ResolvedSource::Mount { path, digest, .. } = &input.source else { return None };
        let declared = self.task.inputs.iter().find_map(|own| match &own.source {
            ResolvedSource::Mount { path: own, fingerprint, .. } if own == path => *fingerprint,
            _ => None,
        });
        declared.or_else(|| *self.task.result.reads.as_ref().filter(|_| !digest)?.host.get(path)?)
    }

    /// Returns whether this task read exactly what `input` of `stage` holds, without declaring it.
    fn has_read(&self, stage: &Stage, input: &ResolvedInput) -> bool {
        let Some(reads) = &self.task.result.reads else { return false };
        let mut declared = stage.inputs.iter().filter(|(name, _)| name.as_str() == input.name);
        match declared.next().map(|(_, it)| (&it.source, &input.source)) {
            Some((Source::Remote(RemoteSource::HuggingFace { repo, revision, .. }), _)) => {
                reads.hub_models.get(repo) == Some(revision)
            }
            Some((_, ResolvedSource::Mount { path, fingerprint: found @ Some(_), .. })) => {
                input.workspace_path.is_none() && reads.host.get(path) == Some(found)
            }
            _ => false,
        }
    }

    /// Returns whether `reader` trusts this run enough. The arguments list the files of both snapshots.
    pub fn is_trusted_by(
        &self,
        (state, reader, stage): (&State, &Run, &Stage),
        snapshot: &[CodeFile],
        own_snapshot: &[CodeFile],
    ) -> bool {
        let files = BTreeMap::from_iter(snapshot.iter().map(|file| (&file.path, file)));
        // `init` moves git-ignored data from the snapshot to datasets.
        let inputs = reader.pipeline.stages.iter().flat_map(|it| it.inputs.values());
        let datasets = inputs.filter(|it| matches!(it.source, Source::Dataset(_)));
        let places = Vec::from_iter(datasets.filter_map(|it| it.at.as_deref()));
        let is_data = |path: &str| {
            places.iter().any(|at| !at.is_empty() && std::path::Path::new(path).starts_with(at))
        };
        let is_shared = |it: &CodeFile| {
            it.path == IGNORE_FILE || files.get(&it.path) == Some(&it) || is_data(&it.path)
        };
        may_take_adhoc_result(state, reader, stage, self.run, own_snapshot.iter().all(is_shared))
    }
}

/// Returns whether `input` has just the files that `snapshot` has at its place, as a dataset does that
/// `init` made of them.
fn is_copy(
    input: &ResolvedInput,
    snapshot: &[CodeFile],
    list_tree: &dyn Fn(Digest) -> Option<Vec<CodeFile>>,
) -> bool {
    let (ResolvedSource::Tree(root), Some(place)) = (&input.source, &input.workspace_path) else {
        return false;
    };
    let folder = format!("{place}/");
    let own = BTreeMap::from_iter(snapshot.iter().filter_map(|file| {
        let name = file.path.rsplit('/').next();
        let path = if file.path == *place { name } else { file.path.strip_prefix(&folder) };
        Some((path?, &file.chunks))
    }));
    let is_same = |files: Vec<CodeFile>| {
        files.len() == own.len()
            && files.iter().all(|file| own.get(file.path.as_str()) == Some(&&file.chunks))
    };
    !own.is_empty() && list_tree(*root).is_some_and(is_same)
}

/// Returns whether an ad hoc command and a stage's command differ only in what `init` adds.
fn is_same_command((adhoc, command): (&String, &String)) -> bool {
    // `init` restores the directories that a stage loses with the snapshot's files at its outputs.
    let is_mkdir =
        |line: &str| line.starts_with("mkdir -p -- ") && !line.contains([';', '&', '|', '$', '`']);
    let lines = |text: &str| {
        Vec::from_iter(text.trim().lines().filter(|it| !is_mkdir(it)).map(str::to_owned))
    };
    lines(adhoc) == lines(command)
}

/// Returns whether the stage's environment still has the packages that `init` listed for `from-run:`.
fn has_listed_packages(adhoc: &Run, stage: &Stage, snapshot: &[CodeFile]) -> bool {
    let digest = || {
        let python = stage.python.as_ref()?;
        let file = snapshot.iter().find(|it| Some(it.path.as_str()) == python.snapshot_file())?;
        // A file of up to 256 KiB is one chunk, whose digest is that of its content.
        let [chunk] = file.chunks.as_slice() else { return None };
        let is_plain = python.index.is_none() && python.no_build_isolation.is_empty();
        let list = Digest::parse(chunk).ok()?;
        is_plain.then(|| {
            FromRun::packages_digest(&adhoc.uid.to_string(), python.version.as_deref(), list)
        })
    };
    digest().is_some_and(|it| stage.from_run.iter().any(|key| key.packages.as_ref() == Some(&it)))
}

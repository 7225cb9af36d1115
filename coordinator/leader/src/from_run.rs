//! Decides whether the ad hoc run under a stage's `from-run:` has already done that stage's work.
//!
//! Its result never enters the stage cache, so only a pipeline file that names the run gets it. An ad
//! hoc command can use an environment of its host, which no cache key covers.

mod outputs;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use runyard_pipeline::{FromRun, PythonSource, Stage, StageRole, can_hide_failure};
use runyard_proto::v1::CodeFile;
use runyard_state::State;
use runyard_state::entity::{Attempt, ResolvedInput, ResolvedSource, Run, Task, TaskState};
use runyard_types::{Digest, RunName};

pub use self::outputs::{OutputSource, select_written_files};
use crate::cache_trust::may_take_adhoc_result;
use crate::content_key::{self, CacheKeyInputs};

/// `init` may add to this file. Its effect shows in the other files of the snapshot.
const IGNORE_FILE: &str = ".runyardignore";
/// `init` writes this file even for a stage that then keeps the run's `venv:`.
const PACKAGES_FILE: &str = "runyard-requirements.txt";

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
    /// The digests of the stage's code, by path.
    pub code: &'a BTreeMap<String, String>,
    pub components: &'a CacheKeyInputs,
}

impl<'a> AdhocTask<'a> {
    /// Looks up the ad hoc run `name` for `reader`.
    ///
    /// # Errors
    /// Returns why it has no result for that run.
    pub fn find(state: &'a State, reader: &Run, name: &RunName) -> Result<Self, String> {
        // A fork chooses its own `code:`, so it could read what a run with any code has written.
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

    /// Names what `wanted` has otherwise than this task had. `snapshot` lists the files of the wanted
    /// run, and `own_code` has the digests of those files of this run that count for the wanted stage.
    pub fn differences(
        &self,
        wanted: WantedWork<'_>,
        snapshot: &[CodeFile],
        mut own_code: BTreeMap<String, String>,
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

        let mut differences = Vec::new();
        let mut generated_files = vec![IGNORE_FILE];
        // If the run's own environment was built from that file, a change to it counts.
        if stage_packages_file(self.stage) != Some(PACKAGES_FILE) {
            generated_files.push(PACKAGES_FILE);
        }
        if let Some(PythonSource::Venv(prefix)) = self.stage.python.as_ref().map(|it| &it.source)
            && self.stage.python != wanted.stage.python
        {
            if !has_listed_packages(self.run, wanted.stage, snapshot) {
                differences.push("the packages".to_owned());
            }
            stage.python.clone_from(&wanted.stage.python);
            generated_files.extend(stage_packages_file(wanted.stage));
            let is_commit = |it: &&ResolvedInput| matches!(it.source, ResolvedSource::Git { .. });
            inputs.extend(wanted.inputs.iter().filter(is_commit).cloned());
            // A conda environment's activation set these, and sets them again in a built environment.
            variables
                .retain(|name, it| wanted.variables.contains_key(name) || !it.contains(prefix));
        }
        for path in generated_files {
            own_code.remove(path);
            own_code.extend(wanted.code.get(path).map(|digest| (path.to_owned(), digest.clone())));
        }

        let run = Run { pipeline: wanted.run.pipeline.clone(), ..self.run.clone() };
        let own = content_key::components(&run, &stage, self.task, &inputs, &variables, &own_code);
        differences.extend(wanted.components.describe_changes_since(&own));
        differences
    }

    /// Returns whether `reader` trusts this run enough. The arguments list the files of both snapshots.
    pub fn is_trusted_by(
        &self,
        (state, reader, stage): (&State, &Run, &Stage),
        snapshot: &[CodeFile],
        own_snapshot: &[CodeFile],
    ) -> bool {
        let files = BTreeMap::from_iter(snapshot.iter().map(|file| (&file.path, file)));
        let is_shared = |it: &CodeFile| it.path == IGNORE_FILE || files.get(&it.path) == Some(&it);
        may_take_adhoc_result(state, reader, stage, self.run, own_snapshot.iter().all(is_shared))
    }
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

fn stage_packages_file(stage: &Stage) -> Option<&str> {
    stage.python.as_ref()?.snapshot_file()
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

//! Keeps the cached results of unmerged code out of registered and promoted versions.
//!
//! A result is also restored for snapshots in which other files differ, and a stage could hide what it
//! opens. A pull request could use that to leave any result for a release run.

use std::collections::BTreeSet;

use runyard_pipeline::Stage;
use runyard_state::State;
use runyard_state::entity::{Role, Run, Task, promoted_alias};
use runyard_types::Digest;
use serde::{Deserialize, Serialize};

/// How far a run is trusted, from least to most.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RunTrust {
    /// The run may not promote.
    Unreviewed,
    /// A submitter owns the run.
    Submitter,
    /// An operator owns the run, or it is a repository's release.
    #[default]
    Full,
}

impl RunTrust {
    /// Returns the trust that the results of `run` deserve.
    pub fn of(state: &State, run: &Run) -> Self {
        match run.policy.no_promote {
            Some(_) => Self::Unreviewed,
            None if state.check_owner_has_role(run, Role::Operator).is_ok() => Self::Full,
            None => Self::Submitter,
        }
    }
}

/// The code of the run that made a cached result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResultCode {
    pub snapshot: Option<Digest>,
    /// Whether the run was for a release ref of a repository.
    is_released: bool,
    /// Empty for a detached HEAD, and outside a repository.
    branch: String,
    /// Empty if the working tree had changes.
    clean_commit: String,
    /// Whether the pipeline imported files, which no cache key from before 0.7.0 covers.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_imports: bool,
}

impl ResultCode {
    /// Describes the code of `run`.
    pub fn of(run: &Run) -> Self {
        Self {
            snapshot: run.code_root,
            is_released: run.policy.release_trigger().is_some(),
            branch: run.git.branch.clone(),
            clean_commit: if run.git.dirty { String::new() } else { run.git.commit.clone() },
            has_imports: run.pipeline.stages.iter().any(|stage| !stage.imported_files.is_empty()),
        }
    }

    /// Describes the code in which `task` ran.
    pub fn of_task(run: &Run, task: &Task) -> Self {
        Self { snapshot: run.code_root_of(task), ..Self::of(run) }
    }

    /// Returns whether this code belongs to the history of `run`.
    fn is_merged_into(&self, run: &Run) -> bool {
        let is_detached = run.git.branch.is_empty() && !run.git.commit.is_empty();
        let is_local_run_of_same_branch =
            run.policy.trigger.is_none() && !is_detached && self.branch == run.git.branch;
        self.is_released
            || is_local_run_of_same_branch
            || !self.clean_commit.is_empty() && self.clean_commit == run.git.commit
            || run.git.ancestry.contains(&self.clean_commit)
    }
}

/// Whether a run may restore a cached result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CacheAccess {
    Allowed,
    /// Allowed only because the whole code is the same. The result now counts as this run's, so that
    /// later commits can restore it too.
    Adopted,
    Refused,
}

/// Decides whether `run` may restore a cached result for `stage`. `code` is the code that made the
/// result, or `None` if release 0.2.0 cached it. `is_same_code` says that the task has the same snapshot.
pub fn cache_access(
    state: &State,
    run: &Run,
    stage: &Stage,
    result_trust: RunTrust,
    code: Option<&ResultCode>,
    is_same_code: bool,
) -> CacheAccess {
    if run.policy.no_promote.is_some() || !leads_to_version(run, stage) {
        return CacheAccess::Allowed;
    }

    let run_trust = RunTrust::of(state, run);
    if result_trust >= run_trust && code.is_none_or(|code| code.is_merged_into(run)) {
        return CacheAccess::Allowed;
    }
    match (is_same_code, run_trust >= result_trust) {
        (true, true) => CacheAccess::Adopted,
        (true, false) => CacheAccess::Allowed,
        (false, _) => CacheAccess::Refused,
    }
}

/// Returns whether a result under the stage's key from before 0.7.0 was made by the code of `run`.
pub fn old_key_proves_same_code(run: &Run, stage: &Stage, code: Option<&ResultCode>) -> bool {
    let covers_all_code = !stage.narrows_code()
        && stage.imported_files.is_empty()
        && code.is_none_or(|code| !code.has_imports);
    covers_all_code || code.is_some_and(|code| code.snapshot == run.code_root)
}

/// Decides whether `stage` of `run` may take the result of the run `adhoc`. `has_all_files` says that
/// `run` has each file of that run's snapshot, unchanged.
///
/// Equal code is never enough, because an ad hoc command can use any packages of its host.
pub(crate) fn may_take_adhoc_result(
    state: &State,
    run: &Run,
    stage: &Stage,
    adhoc: &Run,
    has_all_files: bool,
) -> bool {
    if run.policy.no_promote.is_some() || !leads_to_version(run, stage) {
        return true;
    }
    RunTrust::of(state, adhoc) >= RunTrust::of(state, run)
        && (has_all_files || ResultCode::of(adhoc).is_merged_into(run))
}

/// Returns whether a version is registered or promoted from the result of `stage`.
fn leads_to_version(run: &Run, stage: &Stage) -> bool {
    let makes_version = |stage: &&Stage| {
        promoted_alias(stage).is_some()
            || stage.outputs.values().any(|output| output.register.is_some())
    };
    let versioning_stages = run.pipeline.stages.iter().filter(makes_version);
    let versioning_stages: BTreeSet<_> =
        versioning_stages.map(|stage| stage.name.clone()).collect();
    // The `lenders` of stages are the upstream stages whose results they use.
    versioning_stages.contains(&stage.name)
        || run.pipeline.lenders(&versioning_stages).contains(&stage.name)
}

#[cfg(test)]
mod tests {
    use runyard_state::entity::CommitAncestry;
    use runyard_test_state::StateFixture;

    use super::CacheAccess::{Adopted, Allowed, Refused};
    use super::*;

    const FILE: &str = "version: 3
name: p
stages:
  clean: { run: a, code: [a.py], outputs: { out: out } }
  pack: { run: b, inputs: { rows: clean.out }, outputs: { out: { path: out, register: rows } } }
  plot: { run: c, code: [c.py] }
  train: { run: d, code: [d.py], outputs: { model: { path: out, type: model } } }
  eval: { run: e, code: [e.py], evaluates: { model: train.model }, results: rows.csv }
  gate:
    gate: { results: eval, checks: { a: { metric: correct, min: 0.5 } }, promote: { model: train.model, to: m@champion } }
";

    #[test]
    fn unmerged_result_leads_to_a_version_only_if_the_whole_code_is_the_same() {
        let mut env = StateFixture::new();
        env.submit(FILE);
        let access = |maker: &Run, reader: &Run| {
            let (trust, code) = (RunTrust::of(&env.state, maker), ResultCode::of(maker));
            ["clean", "pack", "plot", "train", "eval"].map(|name| {
                let stage = reader.pipeline.stage(name).expect("a stage");
                let is_same_code = maker.code_root == reader.code_root;
                cache_access(&env.state, reader, stage, trust, Some(&code), is_same_code)
            })
        };
        let only_unversioned = [Refused, Refused, Allowed, Refused, Refused];

        let mut release = Run::clone(env.state.runs.values().next().expect("a run"));
        let mut pull = release.clone();
        pull.policy.no_promote = Some("the run is for a pull request".into());
        assert_eq!(access(&pull, &release), [Adopted, Adopted, Allowed, Adopted, Adopted]);

        pull.code_root = Some(Digest::of(b"other code"));
        assert_eq!(access(&pull, &release), only_unversioned);
        assert_eq!(access(&release, &pull), [Allowed; 5]);

        let proves = |name| {
            let stage = release.pipeline.stage(name).expect("a stage");
            old_key_proves_same_code(&release, stage, Some(&ResultCode::of(&pull)))
        };
        assert_eq!(["clean", "pack"].map(proves), [false, true]);

        let mut experiment = Run { policy: Default::default(), ..pull };
        (experiment.git.branch, experiment.git.commit) = ("try".into(), "aaaaaaaa".into());
        assert_eq!(access(&experiment, &release), only_unversioned);
        (experiment.git.branch, release.git.commit) = (String::new(), "bbbbbbbb".into());
        assert_eq!(access(&experiment, &release), only_unversioned, "two detached checkouts");

        release.git.ancestry = CommitAncestry::from_log([("bbbbbbbb", 2), ("aaaaaaaa", 1)], false);
        assert_eq!(access(&experiment, &release), [Allowed; 5]);
    }
}

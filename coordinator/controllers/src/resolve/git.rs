//! Resolves the git branches and tags in a stage's Python requirements to commits. Each is resolved
//! once per run, so all stages and the deployment install the same commit, which is part of the
//! content key.

use std::collections::{BTreeMap, BTreeSet};

use runyard_agents::input_lookup::{FingerprintSubject, GitSubject, LookupStatus};
use runyard_leader::content_key;
use runyard_leader::git_requirements::{commit_in_run, needs_pinning, unpinned_in_snapshot};
use runyard_leader::resolve::ResolveFailure;
use runyard_leader::scheduling::demands::demand;
use runyard_pipeline::git_requirements::{variables, without_credentials};
use runyard_pipeline::{SecretName, Stage};
use runyard_proto::v1::CodeFile;
use runyard_scheduler::Demand;
use runyard_state::entity::{ResolvedInput, Run, Task};
use runyard_state::{RunRef, StageRef};
use runyard_types::{Cause, CpuMilli, Parent, Resources, StageName};

use super::WaitingTask;
use super::mounts::FingerprintStatus;
use super::previous_inputs::CacheKeyHistory;
use crate::context::ControllerContext;

/// Maximum number of git requirements per stage, which are all looked up at once.
const REQUIREMENTS_MAX: usize = 64;

/// The name of a stage or of its server, and the file of that one's Python environment.
type Definition = (StageName, Option<String>);

/// A task's git requirements as inputs, and how certain their commits are.
type GitInputs = (Vec<ResolvedInput>, FingerprintStatus);

/// Resolves the git requirements of the tasks in one pass.
#[derive(Debug, Default)]
pub(super) struct GitResolver<'f> {
    /// The code snapshot of `runyard plan`, which asks no agent and assumes that no branch moved.
    plan_files: Option<&'f [CodeFile]>,
    /// By the waiting stage, and the name of its own definition or of its server's.
    stages: BTreeMap<(StageRef, Definition), Result<GitInputs, ResolveFailure>>,
    /// The commits chosen in this pass, which are not in the state yet. The lookups of two stages
    /// may have different results.
    commits: BTreeMap<(RunRef, String), String>,
}

impl<'f> GitResolver<'f> {
    pub(super) fn for_plan(files: &'f [CodeFile]) -> Self {
        Self { plan_files: Some(files), ..Self::default() }
    }

    /// Returns the task's git requirements. Fails if one cannot be resolved, because the task would
    /// otherwise use a cached result or environment of an unknown commit.
    pub(super) fn resolve(
        &mut self,
        ctx: &ControllerContext,
        history: &mut CacheKeyHistory,
        waiting @ (_, run, stage, task): WaitingTask<'_>,
    ) -> Result<GitInputs, ResolveFailure> {
        // Take the stage name from the task's key: a task that a gate added to evaluate its baseline
        // waits under another name than `stage.name`.
        let (Parent::Stage { stage: name, .. }, true) =
            (&task.key.parent, needs_pinning(run, stage))
        else {
            return Ok((Vec::new(), FingerprintStatus::Known));
        };

        // An inline server has the name of its client.
        let definition = (
            stage.name.clone(),
            stage.python.as_ref().and_then(|it| it.snapshot_file()).map(str::to_owned),
        );
        let key = ((run.project.clone(), run.name.clone(), name.clone()), definition);
        if let Some(cached) = self.stages.get(&key) {
            return cached.clone();
        }

        let resolved = match self.plan_files {
            Some(files) => Ok(previous_commits(ctx, history, files, waiting)),
            None => self.look_up(ctx, &key.0, waiting),
        };
        self.stages.insert(key, resolved.clone());
        resolved
    }

    fn look_up(
        &mut self,
        ctx: &ControllerContext,
        key: &StageRef,
        (state, run, stage, task): WaitingTask<'_>,
    ) -> Result<GitInputs, ResolveFailure> {
        // Do not read the snapshot again in every pass while an agent is working.
        if ctx.fingerprint_lookups.awaits_commit(key) {
            return Ok((Vec::new(), FingerprintStatus::InProgress));
        }

        let mut inputs = Vec::new();
        let mut status = FingerprintStatus::Known;
        let run_key = (run.project.clone(), run.name.clone());
        for requirement in requirements(ctx, run, stage)? {
            let secrets = referenced_secrets(run, stage, &requirement)?;
            let commit_key = (run_key.clone(), requirement.clone());
            let chosen_commit =
                commit_in_run(state, run, &requirement).or(self.commits.get(&commit_key));
            if let Some(commit) = chosen_commit {
                inputs.push(ResolvedInput::git(requirement, commit.clone()));
                continue;
            }

            let has_secrets = !secrets.is_empty();
            let subject = FingerprintSubject::Git(GitSubject {
                run: run_key.clone(),
                requirement: requirement.clone(),
                secrets,
                is_fork: run.policy.is_fork(),
            });
            // Secrets go only to a node that could run the stage, and would get them then.
            let lookup_demand =
                || if has_secrets { demand(state, task) } else { any_node_demand(task) };
            match ctx.fingerprint_lookups.get_or_start(key, &subject, lookup_demand) {
                LookupStatus::Found(lookup) => {
                    self.commits.insert(commit_key, lookup.commit.clone());
                    inputs.push(ResolvedInput::git(requirement, lookup.commit));
                }
                LookupStatus::Underway => status = FingerprintStatus::InProgress,
                LookupStatus::Unknown(reason) => {
                    return Err((Cause::Error, format!("failed to resolve {subject}: {reason}")));
                }
            }
        }

        Ok((inputs, status))
    }
}

/// Reads the stage's git requirements from the run's code snapshot.
fn requirements(
    ctx: &ControllerContext,
    run: &Run,
    stage: &Stage,
) -> Result<BTreeSet<String>, ResolveFailure> {
    let Some(root) = run.code_root else { return Ok(BTreeSet::new()) };
    let files = content_key::list_snapshot_files(&ctx.store, &run.project, root)
        .map_err(|error| (Cause::Error, format!("failed to read the code snapshot: {error}")))?;
    let requirements = unpinned_in_snapshot(&ctx.store, &run.project, &files, stage);
    let requirements = requirements.map_err(|reason| (Cause::Error, reason))?;

    if requirements.len() > REQUIREMENTS_MAX {
        let reason = format!(
            "{} requirements follow a git branch or tag, over the limit of {REQUIREMENTS_MAX}; name \
             full commit IDs, or use a lock file",
            requirements.len()
        );
        return Err((Cause::Failure, reason));
    }
    Ok(requirements)
}

/// Returns the stage's secrets that a requirement references as `${NAME}`.
fn referenced_secrets(
    run: &Run,
    stage: &Stage,
    requirement: &str,
) -> Result<BTreeSet<SecretName>, ResolveFailure> {
    let find_secret = |name: &str| {
        let reason = if run.policy.is_fork() {
            "a fork's run gets no secrets"
        } else if let Some(secret) = stage.secrets.iter().find(|secret| secret.as_str() == name) {
            return Ok(secret.clone());
        } else {
            "the stage has no such secret; add it to the stage's `secrets:`"
        };
        let url = without_credentials(requirement);
        Err((Cause::Failure, format!("the requirement git+{url} references {name}, but {reason}")))
    };
    variables(requirement).map(find_secret).collect()
}

/// Returns the demand for a lookup that needs none of the stage's resources. Labels and taints
/// still apply, because they may select the nodes that can reach the repository.
fn any_node_demand(task: &Task) -> Demand {
    let constraints = task.resources.constraints.clone();
    let resources = Resources { cpu: CpuMilli(0), constraints, ..Resources::default() };
    Demand { max_duration_ms: Some(0), ..Demand::new(task.key.clone(), resources) }
}

/// Returns the commits with which the task last ran.
fn previous_commits(
    ctx: &ControllerContext,
    history: &mut CacheKeyHistory,
    files: &[CodeFile],
    (_, run, stage, task): WaitingTask<'_>,
) -> GitInputs {
    // A file that is not in the store has changed, so the stage runs in any case.
    let requirements =
        unpinned_in_snapshot(&ctx.store, &run.project, files, stage).unwrap_or_default();
    let previous_inputs = history.get(ctx, &task.key).unwrap_or_default();

    let mut inputs = Vec::new();
    let mut status = FingerprintStatus::Known;
    for requirement in requirements {
        let label = format!("git+{}", without_credentials(&requirement));
        status = status.and(match content_key::git_commit(&previous_inputs, &requirement) {
            Some(commit) => {
                inputs.push(ResolvedInput::git(requirement, commit.clone()));
                FingerprintStatus::Assumed(label)
            }
            None => {
                FingerprintStatus::Unknown(format!("{label} is resolved to a commit at run time"))
            }
        });
    }
    (inputs, status)
}

#[cfg(test)]
mod tests {
    use runyard_state::Resolution;
    use runyard_test_state::{StateFixture, task};

    use super::*;
    use crate::resolve::resolve_all;
    use crate::testing::{TestPeer, put_files};

    const FILE: &str = "version: 3
name: p
stages:
  first: { run: x, python: server.txt }
  work: { run: x, python: client.txt, server: { run: serve, python: server.txt } }
  search:
    run: x $RUNYARD_PARAM_N
    tune: { method: grid, metric: { name: s, goal: max }, parameters: { n: { values: [1, 2] } } }
    server: { run: serve, python: server.txt }
";

    #[tokio::test]
    async fn commit_of_an_inline_servers_requirement_is_an_input_and_in_the_cache_key() {
        let peer = TestPeer::new().await;
        let files = [("client.txt", "numpy\n"), ("server.txt", "git+https://h/engine@main\n")];
        let code_root = put_files(&peer.ctx.store, &files);

        let keys = ["old", "new"].map(|commit| {
            let mut env = StateFixture::new();
            env.submit_with(FILE, |run| run.code_root = Some(code_root));
            // The run has resolved the branch for this stage, so no agent is asked.
            let pinned = ResolvedInput::git("https://h/engine@main".into(), commit.into());
            env.queue("p-1/first", vec![pinned.clone()]);

            let resolved = BTreeMap::from_iter(resolve_all(&peer.ctx, &env.state).0);
            let (
                Resolution::Queue { content_key, inputs, .. },
                Resolution::Begin { inputs: sweep_inputs },
            ) = (&resolved[&task("p-1/work")], &resolved[&task("p-1/search")])
            else {
                panic!("{resolved:?}")
            };
            let expected = vec![runyard_leader::private_server::server_input(pinned)];
            assert_eq!([inputs, sweep_inputs], [&expected; 2]);
            *content_key
        });
        assert_ne!(keys[0], keys[1]);
    }
}

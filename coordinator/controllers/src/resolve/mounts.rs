//! Determines the fingerprints of a task's mounts for the cache lookup.

use runyard_agents::input_lookup::{FingerprintSubject, LookupStatus};
use runyard_leader::from_run::AdhocTask;
use runyard_leader::resolve::ResolveFailure;
use runyard_leader::scheduling::demands::demand;
use runyard_scheduler::Demand;
use runyard_state::State;
use runyard_state::entity::{ResolvedInput, ResolvedSource, Task};
use runyard_types::{Cause, Digest, Parent};

use super::previous_inputs::CacheKeyHistory;
use crate::context::ControllerContext;

/// The source of mount fingerprints.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MountPolicy {
    /// Ask an agent for the current fingerprint.
    AskAgent,
    /// Assume that the mount is unchanged since the task last ran. Used for plans (dry runs), which
    /// do not query agents.
    AssumeUnchanged,
}

/// The combined fingerprint status of a task's mounts, its image or its git requirements.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum FingerprintStatus {
    /// All fingerprints are known, or there are none to find.
    Known,
    /// The previous fingerprints are assumed. Holds the names of those inputs.
    Assumed(String),
    /// A lookup is in progress.
    InProgress,
    /// A fingerprint cannot be determined. Holds the reason why the task runs, for the user.
    Unknown(String),
}

impl FingerprintStatus {
    /// Combines two statuses into the less certain one.
    pub(crate) fn and(self, other: Self) -> Self {
        match (self, other) {
            (Self::Known, status) | (status, Self::Known) => status,
            (Self::Unknown(reason), _) | (_, Self::Unknown(reason)) => Self::Unknown(reason),
            (Self::InProgress, _) | (_, Self::InProgress) => Self::InProgress,
            (Self::Assumed(first), Self::Assumed(second)) => {
                Self::Assumed(format!("{first}, {second}"))
            }
        }
    }
}

impl MountPolicy {
    /// Fills in the fingerprints of the mounts in `inputs`, and returns their combined status.
    pub(super) fn fill_fingerprints(
        self,
        ctx: &ControllerContext,
        history: &mut CacheKeyHistory,
        state: &State,
        task: &Task,
        inputs: &mut [ResolvedInput],
    ) -> FingerprintStatus {
        let mut status = FingerprintStatus::Known;
        let path = |input: &ResolvedInput| match &input.source {
            ResolvedSource::Mount { path, .. } => Some(path.clone()),
            ResolvedSource::Tree(_) | ResolvedSource::Image(_) | ResolvedSource::Git { .. } => None,
        };
        let paths: Vec<String> = inputs.iter().filter_map(path).collect();

        for input in inputs {
            // `digest` here and `content` below are the same flag: whether the fingerprint covers
            // file contents rather than only a directory listing.
            let ResolvedSource::Mount { path, digest: hashes_contents, listing, .. } =
                &input.source
            else {
                continue;
            };
            let project = task.key.project.clone();
            let mount = FingerprintSubject::Mount {
                project,
                path: path.clone(),
                content: *hashes_contents,
                listing: *listing,
            };
            let lookup = match self {
                Self::AskAgent => current_fingerprint(ctx, state, task, &mount, &paths),
                Self::AssumeUnchanged => previous_fingerprint(ctx, history, state, task, input),
            };
            let fingerprint = match lookup {
                Ok(fingerprint) => fingerprint,
                // Continue so that all lookups start at once. One unknown fingerprint overrides the
                // others' status.
                Err(lookup_status) => {
                    if !matches!(status, FingerprintStatus::Unknown(_)) {
                        status = lookup_status;
                    }
                    continue;
                }
            };

            if self == Self::AssumeUnchanged
                && matches!(status, FingerprintStatus::Known | FingerprintStatus::Assumed(_))
            {
                status = match status {
                    FingerprintStatus::Assumed(names) => {
                        FingerprintStatus::Assumed(format!("{names}, {}", input.declared_source))
                    }
                    _ => FingerprintStatus::Assumed(input.declared_source.clone()),
                };
            }
            if let ResolvedSource::Mount { fingerprint: slot, .. } = &mut input.source {
                *slot = Some(fingerprint);
            }
        }

        status
    }
}

/// Returns the fingerprint of each input that has one. Before [`MountPolicy::fill_fingerprints`], only
/// dataset versions that are mounted in place have one, from when the run verified them.
pub(super) fn fingerprints(inputs: &[ResolvedInput]) -> Vec<Option<Digest>> {
    let fingerprint_of = |input: &ResolvedInput| match input.source {
        ResolvedSource::Mount { fingerprint: found, .. } => found,
        ResolvedSource::Tree(_) | ResolvedSource::Image(_) | ResolvedSource::Git { .. } => None,
    };
    inputs.iter().map(fingerprint_of).collect()
}

/// Fails if an input's fingerprint is no longer the one in `verified`.
pub(super) fn check_still_as_verified(
    verified: &[Option<Digest>],
    inputs: &[ResolvedInput],
) -> Result<(), ResolveFailure> {
    let mut pairs = verified.iter().zip(fingerprints(inputs));
    match pairs.position(|(before, now)| before.is_some() && *before != now) {
        None => Ok(()),
        Some(changed) => Err((
            Cause::Failure,
            format!(
                "the mounted data of {} has changed since this run verified it; start a new run, which names any changed file",
                inputs[changed].declared_source
            ),
        )),
    }
}

/// Looks up the current fingerprint of `mount`. `paths` lists all host paths that the task reads.
fn current_fingerprint(
    ctx: &ControllerContext,
    state: &State,
    task: &Task,
    mount: &FingerprintSubject,
    paths: &[String],
) -> Result<Digest, FingerprintStatus> {
    let Parent::Stage { run, stage } = &task.key.parent else {
        return Err(FingerprintStatus::Unknown("only stages can read mounts".to_owned()));
    };

    let stage = (task.key.project.clone(), run.clone(), stage.clone());
    // The task's inputs are not in the state yet, so pass the mounts explicitly.
    let demand = || Demand { mounts: paths.to_vec(), ..demand(state, task) };
    match ctx.fingerprint_lookups.get_or_start(&stage, mount, demand) {
        LookupStatus::Found(lookup) => Ok(lookup.digest),
        LookupStatus::Underway => Err(FingerprintStatus::InProgress),
        LookupStatus::Unknown(reason) => Err(FingerprintStatus::Unknown(format!(
            "cannot determine whether `{mount}` has changed: {reason}"
        ))),
    }
}

/// Returns the fingerprint of the task's last run, or else of the run under its `from-run:`.
fn previous_fingerprint(
    ctx: &ControllerContext,
    history: &mut CacheKeyHistory,
    state: &State,
    task: &Task,
    input: &ResolvedInput,
) -> Result<Digest, FingerprintStatus> {
    let of_adhoc_run = || {
        let run = state.run(&task.key.project, task.key.run()?)?;
        let name = &run.definition_of(task)?.from_run.as_ref()?.run;
        AdhocTask::find(state, run, name).ok()?.mount_fingerprint(input)
    };
    let unknown = |reason: String| FingerprintStatus::Unknown(reason);
    let Some(previous_inputs) = history.get(ctx, &task.key) else {
        return of_adhoc_run().ok_or_else(|| unknown("it has not run before".to_owned()));
    };
    previous_inputs.mount_fingerprint(input).ok_or_else(|| {
        unknown(format!("`{}` is checked for changes at run time", input.declared_source))
    })
}

//! Determines the fingerprints of a task's mounts for the cache lookup.

use runyard_leader::resolve::ResolveFailure;
use runyard_leader::scheduling::demands::demand;
use runyard_scheduler::Demand;
use runyard_state::State;
use runyard_state::entity::{ResolvedInput, ResolvedSource, Task};
use runyard_types::{Cause, Digest, Parent};

use super::previous_inputs::CacheKeyHistory;
use crate::agents::input_lookup::{FingerprintSubject, LookupStatus};
use crate::controllers::context::ControllerContext;

/// The source of mount fingerprints.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MountPolicy {
    /// Ask an agent for the current fingerprint.
    Surveyed,
    /// Assume that the mount is unchanged since the task last ran. Used for plans, which do not
    /// query agents.
    AsBefore,
}

/// The combined fingerprint status of a task's mounts, its image or its git requirements.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum FingerprintStatus {
    /// All fingerprints are known, or there are none to find.
    Known,
    /// The previous fingerprints are assumed. Holds the names of those inputs.
    Assumed(String),
    /// A lookup is in progress.
    Underway,
    /// A fingerprint cannot be determined. Holds the reason why the task runs, for the user.
    Unknown(String),
}

impl FingerprintStatus {
    /// Combines two statuses into the less certain one.
    pub(crate) fn and(self, other: Self) -> Self {
        match (self, other) {
            (Self::Known, one) | (one, Self::Known) => one,
            (Self::Unknown(why), _) | (_, Self::Unknown(why)) => Self::Unknown(why),
            (Self::Underway, _) | (_, Self::Underway) => Self::Underway,
            (Self::Assumed(one), Self::Assumed(other)) => Self::Assumed(format!("{one}, {other}")),
        }
    }
}

impl MountPolicy {
    /// Fills in the fingerprints of the mounts in `inputs`, and returns their combined status.
    pub(super) fn fill(
        self,
        ctx: &ControllerContext,
        latest: &mut CacheKeyHistory,
        (state, task): (&State, &Task),
        inputs: &mut [ResolvedInput],
    ) -> FingerprintStatus {
        let mut held = FingerprintStatus::Known;
        let path = |input: &ResolvedInput| match &input.source {
            ResolvedSource::Mount { path, .. } => Some(path.clone()),
            ResolvedSource::Tree(_) | ResolvedSource::Image(_) | ResolvedSource::Git { .. } => None,
        };
        let paths: Vec<String> = inputs.iter().filter_map(path).collect();
        for input in inputs {
            let ResolvedSource::Mount { path, digest, .. } = &input.source else { continue };
            let project = task.key.project.clone();
            let mount = FingerprintSubject::Mount { project, path: path.clone(), content: *digest };
            let one = match self {
                Self::Surveyed => surveyed(ctx, state, task, &mount, &paths),
                Self::AsBefore => before(ctx, latest, task, input),
            };
            let found = match one {
                Ok(found) => found,
                // Continue so that all lookups start at once. One unknown fingerprint overrides the
                // others' status.
                Err(why) => {
                    if !matches!(held, FingerprintStatus::Unknown(_)) {
                        held = why;
                    }
                    continue;
                }
            };
            if self == Self::AsBefore
                && matches!(held, FingerprintStatus::Known | FingerprintStatus::Assumed(_))
            {
                held = match held {
                    FingerprintStatus::Assumed(others) => {
                        FingerprintStatus::Assumed(format!("{others}, {}", input.from))
                    }
                    _ => FingerprintStatus::Assumed(input.from.clone()),
                };
            }
            if let ResolvedSource::Mount { found: held, .. } = &mut input.source {
                *held = Some(found);
            }
        }
        held
    }
}

/// Returns the fingerprint of each input that has one. Before [`MountPolicy::fill`], these are the
/// in-place dataset versions, as they were when the run verified them.
pub(super) fn fingerprints(inputs: &[ResolvedInput]) -> Vec<Option<Digest>> {
    let of = |input: &ResolvedInput| match input.source {
        ResolvedSource::Mount { found, .. } => found,
        ResolvedSource::Tree(_) | ResolvedSource::Image(_) | ResolvedSource::Git { .. } => None,
    };
    inputs.iter().map(of).collect()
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
                inputs[changed].from
            ),
        )),
    }
}

/// Looks up the current fingerprint of `mount`. `paths` lists all host paths that the task reads.
fn surveyed(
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
    match ctx.surveys.look(&stage, mount, demand) {
        LookupStatus::Found(found) => Ok(found.digest),
        LookupStatus::Underway => Err(FingerprintStatus::Underway),
        LookupStatus::Unknown(why) => Err(FingerprintStatus::Unknown(format!(
            "cannot determine whether `{mount}` has changed: {why}"
        ))),
    }
}

fn before(
    ctx: &ControllerContext,
    latest: &mut CacheKeyHistory,
    task: &Task,
    input: &ResolvedInput,
) -> Result<Digest, FingerprintStatus> {
    let unknown = |why: String| FingerprintStatus::Unknown(why);
    let before = latest.get(ctx, &task.key);
    let before = before.ok_or_else(|| unknown("it has not run before".to_owned()))?;
    before
        .mounted(input)
        .ok_or_else(|| unknown(format!("`{}` is checked for changes at run time", input.from)))
}

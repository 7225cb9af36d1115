//! What is known of the mounts that a task reads when it is decided whether equal work was done.

use runyard_leader::scheduling::demands::demand;
use runyard_scheduler::Demand;
use runyard_state::entity::{ResolvedInput, ResolvedSource, Task};
use runyard_types::{Digest, Parent};

use super::previous_inputs::CacheKeyHistory;
use crate::agents::input_lookup::{FingerprintSubject, LookupStatus};
use crate::controllers::context::ControllerContext;

/// By what a mount is judged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MountPolicy {
    /// By what an agent finds there now.
    Surveyed,
    /// As if it held what it did when the task ran last: for a plan, which has nobody look.
    AsBefore,
}

/// What is known of all of a task's mounts, or of its image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum FingerprintStatus {
    /// What they hold; there may be none.
    Known,
    /// What they held before: their names.
    Assumed(String),
    /// An agent looks into one of them.
    Underway,
    /// Nobody can tell what one of them holds: why the task runs, in words for its user.
    Unknown(String),
}

impl FingerprintStatus {
    /// What is known of both.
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
    /// Notes in the inputs what their mounts hold.
    pub(super) fn fill(
        self,
        ctx: &ControllerContext,
        latest: &mut CacheKeyHistory,
        task: &Task,
        inputs: &mut [ResolvedInput],
    ) -> FingerprintStatus {
        let mut held = FingerprintStatus::Known;
        let path = |input: &ResolvedInput| match &input.source {
            ResolvedSource::Mount { path, .. } => Some(path.clone()),
            ResolvedSource::Tree(_) | ResolvedSource::Image(_) => None,
        };
        let paths: Vec<String> = inputs.iter().filter_map(path).collect();
        for input in inputs {
            let ResolvedSource::Mount { path, digest, .. } = &input.source else { continue };
            let project = task.key.project.clone();
            let mount = FingerprintSubject::Mount { project, path: path.clone(), content: *digest };
            let one = match self {
                Self::Surveyed => surveyed(ctx, task, &mount, &paths),
                Self::AsBefore => before(ctx, latest, task, input),
            };
            let found = match one {
                Ok(found) => found,
                // All are asked for at once; one of which nobody can tell makes the others no matter.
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

/// `paths`: all that the task reads of its host.
fn surveyed(
    ctx: &ControllerContext,
    task: &Task,
    mount: &FingerprintSubject,
    paths: &[String],
) -> Result<Digest, FingerprintStatus> {
    let Parent::Stage { run, stage } = &task.key.parent else {
        return Err(FingerprintStatus::Unknown("only stages read mounts".to_owned()));
    };
    let stage = (task.key.project.clone(), run.clone(), stage.clone());
    // Its inputs are not in the state yet.
    let demand = || Demand { mounts: paths.to_vec(), ..demand(task) };
    match ctx.surveys.look(&stage, mount, demand) {
        LookupStatus::Found(found) => Ok(found.digest),
        LookupStatus::Underway => Err(FingerprintStatus::Underway),
        LookupStatus::Unknown(why) => Err(FingerprintStatus::Unknown(format!(
            "whether `{mount}` has changed is not known: {why}"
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
    before.mounted(input).ok_or_else(|| {
        unknown(format!("whether `{}` has changed is looked at when it runs", input.from))
    })
}

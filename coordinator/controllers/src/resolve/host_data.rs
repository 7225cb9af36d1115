//! Checks whether the host data that a cached result was made from is unchanged.

use std::collections::BTreeMap;
use std::path::Path;

use runyard_agents::input_lookup::{FingerprintSubject, LookupStatus};
use runyard_leader::scheduling::demands::demand;
use runyard_types::{Digest, Parent};

use super::WaitingTask;
use super::mounts::{FingerprintStatus, MountPolicy};
use crate::context::ControllerContext;

/// Maximum number of one task's paths that are looked up at once.
const LOOKUPS_MAX: usize = 4;

/// Compares `recorded`, the `TaskReads::host` of a cached result, with the nodes that could run `task`.
///
/// `Known` means unchanged, and `Unknown` says why the task runs. A plan asks no agent, and gets `Assumed`.
/// Agents do not restrict these paths, so they must come from a result and never from a request.
pub(super) fn check_unchanged(
    ctx: &ControllerContext,
    policy: MountPolicy,
    (state, _, stage, task): WaitingTask<'_>,
    recorded: &BTreeMap<String, Option<Digest>>,
) -> FingerprintStatus {
    let is_excluded = |path: &str| {
        let mut excluded = stage.definitions().flat_map(|it| it.excluded_host_paths());
        excluded.any(|it| Path::new(path).starts_with(it))
    };
    let recorded = BTreeMap::from_iter(recorded.iter().filter(|(path, _)| !is_excluded(path)));
    let runs = |path: &str, reason: String| {
        FingerprintStatus::Unknown(format!(
            "{reason}; if it is no data, add `mount:{path}` to `code-exclude:`"
        ))
    };

    if let Some((path, _)) = recorded.iter().find(|(_, fingerprint)| fingerprint.is_none()) {
        return runs(path, format!("{path} changed during its last run, or could not be listed"));
    }
    let (Some(&first), Parent::Stage { run, stage }) = (recorded.keys().next(), &task.key.parent)
    else {
        return FingerprintStatus::Known;
    };
    if policy == MountPolicy::AssumeUnchanged {
        return FingerprintStatus::Assumed(match recorded.len() {
            1 => first.clone(),
            _ => format!("its host data, such as {first},"),
        });
    }

    let project = &task.key.project;
    let stage = (project.clone(), run.clone(), stage.clone());
    let mut underway = 0;
    for (path, fingerprint) in recorded {
        let subject = FingerprintSubject::HostData { project: project.clone(), path: path.clone() };
        match ctx.fingerprint_lookups.get_or_start(&stage, &subject, || demand(state, task)) {
            LookupStatus::Found(found) if Some(found.digest) == *fingerprint => {}
            LookupStatus::Found(_) => {
                return runs(path, format!("changed: {path}"));
            }
            LookupStatus::Unknown(reason) => {
                return runs(
                    path,
                    format!("cannot determine whether {path} has changed: {reason}"),
                );
            }
            LookupStatus::Underway => underway += 1,
        }
        if underway == LOOKUPS_MAX {
            break;
        }
    }
    if underway == 0 { FingerprintStatus::Known } else { FingerprintStatus::InProgress }
}

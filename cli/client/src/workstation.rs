//! Finds the user's workstation, the background cluster of `runyard dev --workstation`.

use runyard_devcluster::{COORDINATOR, ClusterLayout};

use crate::paths::CliPaths;

/// The workstation's context. Users may already have a login that they named `workstation`.
pub const CONTEXT: &str = "dev-workstation";
/// The name of the process that restarts the coordinator and the agent.
pub const SUPERVISOR: &str = "supervisor";
/// The remedy for a workstation that does not answer.
pub const START_HELP: &str = "start the workstation with `runyard dev --workstation`";

/// Returns the workstation's directory, which may not exist.
pub fn layout(paths: &CliPaths) -> ClusterLayout {
    ClusterLayout { root: paths.data.join("workstation") }
}

/// Returns whether the coordinator is down and nothing will restart it.
pub fn is_stopped(paths: &CliPaths) -> bool {
    let layout = layout(paths);
    [COORDINATOR, SUPERVISOR].iter().all(|name| layout.running_process(name).is_none())
}

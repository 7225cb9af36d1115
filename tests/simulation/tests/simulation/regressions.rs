//! Regression tests for bugs that the simulation found in the agent core; see
//! docs/design/testing.md#running-the-simulation.

use runyard_agent_core::{
    AgentCore, CoreEffect, CoreInput, DesiredSet, DesiredSetVersion, DesiredWorker, RecoveredStep,
    RecoveredWorker,
};
use runyard_types::{AttemptKey, Parent, ProjectName, RunName, StageName, TaskKey, WorkerKey};

fn worker(index: u32) -> WorkerKey {
    let run = RunName { pipeline: "many".parse().expect("a name"), number: 1 };
    let stage = StageName::new("sweep").expect("a name");
    let parent = Parent::Stage { run, stage };
    let task = TaskKey { project: ProjectName::default_project(), parent, index: Some(index) };
    WorkerKey { attempt: AttemptKey { task, number: 1 }, rank: 0 }
}

/// Three workers are queued for one allocation. The second was abandoned, so the third runs. The
/// agent then restarts and is sent the second again, whose end has not been reported yet.
#[test]
fn queued_worker_does_not_start_in_allocation_used_by_its_successor() {
    let mut core = AgentCore::new(DesiredSetVersion::default());
    core.step(CoreInput::Recovered(vec![RecoveredWorker {
        key: worker(3),
        step: RecoveredStep::Running,
    }]));
    let wanted = |index: u32, started| DesiredWorker {
        key: worker(index),
        may_start: true,
        started,
        predecessor: Some(worker(index - 1)),
        lease_ms: None,
    };
    let at = DesiredSetVersion { generation: 1, index: 1 };
    let workers = vec![wanted(2, false), wanted(3, false)];
    core.step(CoreInput::Desired(DesiredSet { version: at, workers, tombstones: Vec::new() }));
    let effects = core.step(CoreInput::Prepared { key: worker(2), port: 0 });
    assert!(!effects.contains(&CoreEffect::Start(worker(2))), "{effects:?}");
}

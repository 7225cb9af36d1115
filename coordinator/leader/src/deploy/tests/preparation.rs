//! Rollouts whose replicas take long to be prepared.

use runyard_state::entity::RevisionState::{Failed, Starting};
use runyard_state::entity::{Liveness, TaskState};
use runyard_state::{Command, SetLiveness};

use super::fleet::Fleet;
use crate::preparation_timeout::PREPARE_MS_MAX;

#[test]
fn rollout_outlasts_a_long_download_unless_its_node_is_lost() {
    for is_lost in [false, true] {
        let mut fleet = Fleet::with_gpus(&[1]);
        let sender = tokio::sync::mpsc::channel(1).0;
        fleet.soft_state.open_session(&"n1".parse().unwrap(), sender, &Default::default());
        let task = fleet.submit("new", "replicas: 1");
        fleet.run_until(|fleet| {
            let mut tasks = fleet.env.state.tasks.values();
            tasks.any(|task| task.key.run().is_none() && task.state == TaskState::Active)
        });

        if is_lost {
            for liveness in [Liveness::Unreachable, Liveness::Lost] {
                let node = "n1".parse().unwrap();
                fleet.env.ok(Command::SetLiveness(SetLiveness { node, liveness }));
            }
        }
        fleet.env.pass(4 * PREPARE_MS_MAX);
        fleet.lead();
        assert!(fleet.has_state(1, if is_lost { Failed } else { Starting }));

        if !is_lost {
            // The server still gets its time to load the model.
            fleet.tamper = Box::new(|report| report.ready = false);
            fleet.run_for(10);
            fleet.tamper = Box::new(|_| {});
            fleet.finish(&task);
        }
    }
}

//! Rollouts whose replicas take long to be prepared.

use runyard_state::entity::RevisionState::{Failed, Starting};
use runyard_state::entity::TaskState;

use super::fleet::Fleet;
use crate::preparation_timeout::PREPARE_MS_MAX;

#[test]
fn rollout_outlasts_a_long_download_only_if_the_agent_watches_it() {
    for watches_preparation in [true, false] {
        let mut fleet = Fleet::with_gpus(&[1]);
        let sender = tokio::sync::mpsc::channel(1).0;
        fleet.soft_state.open_session(&"n1".parse().unwrap(), sender, &Default::default());
        let task = fleet.submit("new", "replicas: 1");
        fleet.run_until(|fleet| {
            let mut tasks = fleet.env.state.tasks.values();
            tasks.any(|task| task.key.run().is_none() && task.state == TaskState::Active)
        });

        fleet.env.pass(4 * PREPARE_MS_MAX);
        fleet.lead();
        assert!(fleet.has_state(1, if watches_preparation { Starting } else { Failed }));

        if watches_preparation {
            // The server still gets its time to load the model.
            fleet.tamper = Box::new(|report| report.ready = false);
            fleet.run_for(10);
            fleet.tamper = Box::new(|_| {});
            fleet.finish(&task);
        }
    }
}

//! Releases of results that `--reuse` took from an earlier run.

use std::sync::Arc;

use runyard_leader::reuse::{plan_reuse, select_for_reuse};
use runyard_pipeline::Selection;
use runyard_state::entity::Run;

use crate::cluster::Cluster;
use crate::repository::Repository;
use crate::team::{name, project};

impl Cluster {
    /// Commits the working tree, and runs `stages` on the results of `earlier`.
    pub(crate) fn push_reusing(&mut self, stages: &str, earlier: &str) -> &mut Self {
        self.repository.commits.push(self.repository.working_tree.clone());
        let (state, repository) = (self.env.state.clone(), self.repository.clone());
        let earlier: &Run = state.run(&project(), &name(earlier)).expect("a run");
        let only = stages.split(' ').map(str::to_owned).collect();

        self.run_commit(repository.commits.len() - 1, |run| {
            let selected = run.pipeline.select(&Selection { only, ..Selection::default() });
            let (stages, _) =
                select_for_reuse(&mut run.pipeline, &selected.expect("stages")).expect("they fit");
            let (pipeline, policy) = (Arc::new(run.pipeline.clone()), run.policy.clone());
            let mut new = Run { pipeline, policy, ..earlier.clone() };
            plan_reuse(&repository, (&state, earlier), &mut new, &stages, &|_| Ok(true))
                .expect("it has the results");
            (run.pipeline, run.policy) = (Arc::unwrap_or_clone(new.pipeline), new.policy);
        })
    }
}

#[test]
fn reused_model_needs_one_approval_and_has_the_sources_of_its_training() {
    let mut cluster = Cluster::live();
    cluster.fail("m-2/eval").train("second").edit("layers.py", "third");
    cluster.fail("m-3/eval").push_reusing("eval gate smoke serve", "m-2").retry("m-3");
    cluster.has_live(1).says("m-3/gate", "reuses the results of m-2/train");
    cluster.approve("m-3/gate").has_live(2);
    let version = cluster.model().version(2).expect("it was promoted");
    assert_eq!(version.commit, Repository::git_info(1).commit);

    // A rollback keeps out the code that trained the model, not that of the reusing run.
    cluster.roll_back().is_training_repeatable = false;
    cluster.clone().train("second").has_live(1);
    cluster.train("third").has_live(3);
}

#[test]
fn deploy_stage_without_a_gate_waits_in_the_reusing_run_and_in_a_later_one() {
    let mut cluster = Cluster::live();
    let export = "export: { run: x, inputs: { m: train.model }, outputs: { model: { path: out, type: model, register: m } } }";
    cluster.edit_pipeline("  smoke:", &format!("  {export}\n  smoke:"));
    cluster.edit("layers.py", "second").edit("serve.py", "changed");
    cluster.push_reusing("export serve", "m-1").has_revisions(1).says("m-2/serve", "m-1/train");
    cluster.approve("m-2/serve").has_revisions(2);

    cluster.ship("m@2").serves(1).says("ship-1/serve", "m@2 was made from reused:m-1/train");
    cluster.approve("ship-1/serve").serves(2);
}

#[test]
fn stage_of_a_reusing_run_moves_no_alias() {
    let mut cluster = Cluster::live();
    cluster.stall("m-2/eval").push_reusing("eval", "m-1").call_mlflow("m-2/eval", "best", 1);
    cluster.has_alias("best", "none").has_event("an operator can move it");
}

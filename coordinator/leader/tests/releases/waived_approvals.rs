//! Tests that a deploy stage's `approval:` asks unless neither it nor a later stage changes anything.

use crate::cluster::Cluster;
use crate::team::{name, project};

const REGION: &str =
    "us: { needs: check, code: [serve.py], deploy: { name: us, model: m@champion, run: serve } }";

/// Returns a cluster in which `m-1` has released version 1 through `serve`, which has `approval:`,
/// the cached stage `check`, and the deploy stage `us`.
fn two_regions() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.add_staging().require_approval();
    cluster.edit_pipeline("staging: { needs", "staging: { code: [serve.py], needs");
    cluster.append_stage("check: { needs: serve, run: cached }").append_stage(REGION);
    cluster.push().asks("m-1", "serve").approve("m-1/serve").has_live(1);
    cluster
}

impl Cluster {
    fn append_stage(&mut self, stage: &str) -> &mut Self {
        let text = format!("{}  {stage}\n", self.repository.working_tree["runyard.yaml"]);
        self.edit("runyard.yaml", &text)
    }

    /// Asserts which stages of `run` wait for an approval. If none does, the run must have succeeded.
    #[track_caller]
    fn asks(&mut self, run: &str, stages: &str) -> &mut Self {
        let run = self.env.state.run(&project(), &name(run)).expect("a run");
        let waiting: Vec<_> = run.stages_awaiting_approval().map(|it| it.as_str()).collect();
        let state = if stages.is_empty() { "succeeded" } else { "running" };
        assert_eq!((waiting.join(" ").as_str(), run.state.as_str()), (stages, state));
        self
    }

    /// Describes all that an approval guards.
    fn guarded(&self) -> String {
        let state = &self.env.state;
        let deployments = state.deployments.values().filter(|it| it.name.as_str() != "staging");
        let sizes = deployments.flat_map(|it| it.revisions.iter().map(|it| it.size()));
        let aliases = self.model().aliases.values();
        let settled = aliases.map(|it| it.targets().settled.map(|it| (it.version, it.release)));
        let (sizes, settled): (Vec<_>, Vec<_>) = (sizes.collect(), settled.collect());
        let webhooks = state.ci.rollback_webhooks.get(&(project(), name("m")));
        format!("{sizes:?} {settled:?} {webhooks:?} {}", state.captures.size())
    }
}

#[test]
fn readme_push_asks_nobody_and_the_deployments_still_require_the_approval() {
    let mut cluster = two_regions();
    cluster.push_readme().asks("m-2", "").says("m-2/serve", "nothing to approve");
    cluster.has_revisions(1).has_history("live");
    let deployments = cluster.env.state.deployments.values();
    assert_eq!(deployments.filter(|it| it.approval.is_some()).count(), 2);

    cluster.edit_pipeline("us: { needs", "us: { approval: admin, needs").push().asks("m-3", "");
    cluster.train("second").asks("m-4", "serve").approve("m-4/serve").asks("m-4", "us");
}

#[test]
fn any_change_asks_at_the_approving_stage_or_after_a_wrong_forecast_where_it_is() {
    let registers = "run: cached, outputs: { rows: { path: out, register: rows } }";
    let edits = [
        ("      rollout:", "      replicas: 2\n      rollout:", "serve"),
        ("      rollout:", "      capture: { to: traffic }\n      rollout:", "serve"),
        ("python serve.py", "python serve.py --fast", "serve"),
        ("name: m\n", "name: m\nnotify: { url: HOOK }\n", "serve"),
        ("name: us,", "name: us, replicas: 2,", "us"),
        ("name: us,", "name: asia,", "us"),
        ("run: cached", "run: publish", "check"),
        ("run: cached", registers, "check"),
    ];
    let base = two_regions();
    for (from, to, changed_stage) in edits {
        for (waives_blindly, asking) in [(false, "serve"), (true, changed_stage)] {
            let mut cluster = Cluster { waives_blindly, ..base.clone() };
            cluster.edit_pipeline(from, to).push().asks("m-2", asking);
            assert_eq!(cluster.guarded(), base.guarded(), "{to}");
            if to != registers {
                cluster.approve(&format!("m-2/{asking}")).asks("m-2", "");
            }
        }
    }
}

#[test]
fn later_region_that_serves_something_else_asks() {
    let mut cluster = two_regions();
    let original = cluster.repository.working_tree.clone();
    cluster.edit_pipeline(REGION, &REGION.replace("run: serve", "run: other")).push();
    cluster.approve("m-2/serve").repository.working_tree = original;
    cluster.push_readme().asks("m-3", "serve").approve("m-3/serve").asks("m-3", "");
}

#[test]
fn alias_move_does_not_become_final_unasked() {
    for waives_blindly in [false, true] {
        let mut cluster = Cluster::live();
        cluster.require_approval().train("second").approve("m-2/serve").has_live(2);
        // The deployment waits for an approval to follow the alias, so it keeps the next run's model.
        cluster.override_champion(1).set_pin("m@champion", false).serves(2);
        cluster.waives_blindly = waives_blindly;
        // The gate asks about the weights that the alias was moved back from.
        cluster.push_readme().approve("m-3/gate");
        cluster.asks("m-3", "serve").has_alias("champion", "3 pending");
    }
}

#[test]
fn pinned_deployment_asks_for_its_approval() {
    let mut cluster = two_regions();
    cluster.pin("us").push_readme().asks("m-2", "serve");
}

#[test]
fn retry_after_a_waiver_asks_again() {
    let mut cluster = two_regions();
    cluster.waives_blindly = true;
    cluster.edit_pipeline("name: us,", "name: us, replicas: 2,").push().reject("m-2/us");
    cluster.retry("m-2").asks("m-2", "us").says("m-2/us", "serve has `approval: operator`");

    cluster.train("second").reject("m-3/serve").waives_blindly = false;
    cluster.retry("m-3").asks("m-3", "serve").serves(1);
}

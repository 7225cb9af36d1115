//! A model replaces what a production deployment serves only if it passed against that release, or a
//! person agreed.

use runyard_state::{Command, Rollback, ServedRole};

use crate::cluster::Cluster;
use crate::team::{name, project};

const QUESTION: &str = "production serves a better model";

impl Cluster {
    /// Adds the deployment `us`, whose stage has these `needs`.
    fn add_region(&mut self, needs: &str) -> &mut Self {
        let stage = format!(
            "  us: {{ needs: {needs}, code: [serve.py], deploy: {{ name: us, model: m@champion, run: serve }} }}\n"
        );
        let text = self.repository.working_tree["runyard.yaml"].clone() + &stage;
        self.edit("runyard.yaml", &text)
    }

    fn declare_production(&mut self) -> &mut Self {
        self.edit_pipeline("      name: m\n", "      name: m\n      tier: production\n")
    }

    #[track_caller]
    fn serves_in_us(&mut self, version: u64) -> &mut Self {
        let us = self.env.state.deployment(&project(), &name("us")).expect("a deployment");
        assert_eq!(us.serving_revision().map(|it| it.spec.model_version), Some(version));
        self
    }

    fn roll_back_us(&mut self) -> &mut Self {
        let (principal, reason) = ("ann".into(), "errors".into());
        let (project, deployment) = (project(), name("us"));
        self.apply(Command::Rollback(Rollback { project, deployment, to: None, principal, reason }))
    }

    fn difference(&self) -> Option<String> {
        self.env.state.describe_production_difference(&project(), &name("m@champion"))
    }

    fn served_roles(&self, run: &str) -> Vec<(String, ServedRole)> {
        let run = self.env.state.run(&project(), &name(run)).expect("a run");
        let served =
            self.env.state.served_releases(run, run.pipeline.stage("gate").expect("a gate"));
        served.into_iter().flatten().map(|it| (it.model.to_string(), it.role)).collect()
    }
}

/// Version 2 is live in `m`, and has failed to start in `us`, so the champion is version 1 again.
fn split(needs: &str) -> Cluster {
    let mut cluster = Cluster::new();
    cluster.add_region(needs).declare_production().train("first").fail("us@2").train("second");
    cluster.serves(2).serves_in_us(1).has_alias("champion", "1").clone()
}

#[test]
fn gate_asks_once_before_a_worse_model_replaces_the_release_of_one_region() {
    for needs in ["gate", "serve"] {
        let mut cluster = split(needs);
        cluster.fail("against m@2").train("third").says("m-3/gate", QUESTION).serves(2);
        cluster.approve("m-3/gate").has_live(3).serves_in_us(3);
        assert_eq!(cluster.difference(), None);
    }
}

#[test]
fn model_that_passes_against_both_regions_needs_no_person() {
    split("gate").train("third").has_live(3).serves_in_us(3);
}

#[test]
fn release_is_an_anchor_as_soon_as_one_region_serves_it() {
    let anchor = |cluster: &Cluster| {
        let anchor = cluster.env.state.automatic_anchor(&project(), &name("m@champion"), None);
        anchor.expect("an anchor").version
    };
    let mut cluster = Cluster::new();
    cluster.add_region("serve").declare_production().train("first");

    cluster.stall("m@2 start").stall("us@2 start").train("second").serves(1);
    assert_eq!(anchor(&cluster), 1);
    cluster.resume("m@2 start").serves(2).serves_in_us(1);
    assert_eq!(anchor(&cluster), 2);

    assert_eq!(anchor(&split("serve")), 1, "a release that has failed is none");
}

#[test]
fn difference_names_what_each_region_serves() {
    let text = "the production deployments of m@champion differ: m serves m@2 from m-2, us serves m@1 from m-1";
    assert_eq!(split("gate").difference().as_deref(), Some(text));
}

#[test]
fn regions_that_agree_need_no_further_comparison() {
    let mut cluster = Cluster::new();
    cluster.add_region("gate").train("first");
    // Only `m` gets a revision for this release, whose evaluation is new.
    cluster.edit("eval.py", "new").edit_pipeline("python serve.py", "python serve.py 2").push();
    cluster.push_readme().stall("m-4/eval").train("second");
    assert_eq!((cluster.served_roles("m-4"), cluster.difference()), (Vec::new(), None));
}

#[test]
fn deployment_that_has_the_champions_weights_as_an_input_serves_the_champion() {
    let mut cluster = Cluster::new();
    cluster.train("first").add_region("serve").declare_production().edit_pipeline(
        "deploy: { name: us, model: m@champion",
        "inputs: { a: 'model://m@champion' }, deploy: { name: us, model: m@1",
    );
    cluster.push().edit("codec.py", "new").edit("serve.py", "new").push();
    let (principal, reason) = ("ann".into(), "errors".into());
    let (project, deployment) = (project(), name("m"));
    cluster.apply(Command::Rollback(Rollback { project, deployment, to: None, principal, reason }));

    cluster.stall("m-4/eval").train("second");
    assert_eq!((cluster.served_roles("m-4"), cluster.difference()), (Vec::new(), None));
}

#[test]
fn rollback_in_one_region_does_not_expose_the_other() {
    let mut cluster = Cluster::new();
    cluster.add_region("gate").train("first").train("second").roll_back_us();
    cluster.has_alias("champion", "1").fail("against m@2").train("third");
    cluster.says("m-3/gate", QUESTION).serves(2);
}

#[test]
fn first_of_two_stored_stages_without_a_tier_is_taken_for_staging() {
    let mut cluster = Cluster::new();
    cluster.add_region("serve").train("first").fail("us@2").train("second");
    cluster.stall("m-3/eval").train("third");
    assert_eq!(cluster.served_roles("m-3"), [("m@2".to_owned(), ServedRole::AssumedStaging)]);
    assert_eq!(cluster.difference(), None);
}

#[test]
fn declared_staging_is_never_compared() {
    let mut cluster = Cluster::new();
    cluster.add_staging().edit_pipeline("name: staging,", "name: staging, tier: staging,");
    cluster.train("first").fail("m-2/smoke").train("second").stall("m-3/eval").train("third");
    assert_eq!(cluster.served_roles("m-3"), []);
}

#[test]
fn deploy_stage_asks_if_its_deployment_has_changed_since_the_gate() {
    let mut cluster = Cluster::live();
    cluster.train("second").train("third").stall("m-4/smoke").train("fourth");
    cluster.roll_back().serves(2).resume("m-4/smoke");
    cluster.says("m-4/serve", "m serves m@2, against which this model has not passed").serves(2);
    cluster.approve("m-4/serve").has_live(4);
}

#[test]
fn waiting_gate_is_judged_again_when_its_question_has_gone() {
    let mut cluster = split("gate");
    cluster.fail("against m@2").train("third").says("m-3/gate", QUESTION);
    cluster.roll_back().has_live(3);
}

#[test]
fn accepted_replacement_is_not_asked_about_again() {
    let mut cluster = split("gate");
    cluster.fail("against m@2").fail("m-3/smoke").train("third").approve("m-3/gate").serves(2);
    cluster.push_readme().has_live(4);
}

#[test]
fn run_without_a_gate_asks_before_the_champion_replaces_a_later_release() {
    let mut cluster = split("gate");
    cluster.edit("README.md", "new").push_only(&["serve"]);
    cluster.says("m-3/serve", "m serves m@2, against which").serves(2);
    cluster.approve("m-3/serve").has_live(1);
}

#[test]
fn separate_deploy_pipeline_asks_only_if_the_gate_did_not_pass_against_production() {
    for is_worse in [false, true] {
        let mut cluster = Cluster::live();
        let promote = ["train", "eval", "gate"];
        cluster.edit("layers.py", "second").push_only(&promote);
        cluster.failing.extend(is_worse.then(|| "against m@1".to_owned()));
        cluster.edit("layers.py", "third").push_only(&promote).has_alias("champion", "3");
        cluster.ship("m@champion").serves(if is_worse { 1 } else { 3 });
    }
}

#[test]
fn older_run_is_not_asked_about_a_release_that_it_cannot_replace() {
    let mut cluster = Cluster::new();
    cluster.add_region("gate").train("first").stall("m-2/eval").train("second");
    cluster.fail("us@2").train("third").fail("against m@2").resume("m-2/eval");
    cluster.says("m-2/serve", "superseded").serves(2);
}

#[test]
fn move_by_hand_does_not_agree_to_replace_a_later_release() {
    let mut cluster = Cluster::new();
    cluster.add_region("gate").train("first").train("second").override_champion(1).serves(1);
    cluster.set_pin("m@champion", false);
    cluster.fail("us@4").train("third").serves(3).has_alias("champion", "1");
    cluster.edit("README.md", "new").push_only(&["serve"]);
    cluster.says("m-4/serve", "m serves m@3, against which").serves(3);
}

#[test]
fn approval_of_a_stage_also_asks_about_the_release_that_it_replaces() {
    let mut cluster = split("gate");
    cluster.require_approval().push_only(&["serve"]);
    cluster.has_event("m serves m@2, against which").approve("m-3/serve").has_live(1);
}

#[test]
fn deployment_of_a_pipeline_without_a_gate_does_not_differ_after_a_change_of_the_test() {
    let mut cluster = Cluster::live();
    let original = cluster.repository.working_tree["runyard.yaml"].clone();
    cluster.edit_pipeline("      name: m\n", "      name: us\n").ship("m@champion");
    cluster.edit("runyard.yaml", &original).edit("eval.py", "new").edit("codec.py", "new").push();
    assert_eq!(cluster.serves_in_us(1).difference(), None);
}

#[test]
fn hotfix_of_another_region_than_the_evaluated_one_is_named_until_it_is_merged() {
    let mut cluster = Cluster::new();
    cluster.add_region("gate").train("first").edit("codec.py", "fix").push_only(&["serve"]);
    cluster.stall("m-3/eval").run_commit(0, |_| {}).stall("m-4/eval").train("second");

    let hotfixes = |run: &str, evaluated: &str| {
        let run = cluster.env.state.run(&project(), &name(run)).expect("a run");
        cluster.env.state.unjudged_hotfixes(run, &name(evaluated)).len()
    };
    assert_eq!([hotfixes("m-3", "us"), hotfixes("m-3", "m"), hotfixes("m-4", "us")], [1, 0, 0]);
}

#[test]
fn alias_follows_a_fix_that_each_pinned_region_has_approved() {
    let mut cluster = Cluster::new();
    cluster.upgrade_file().add_region("gate").train("first").train("bad");
    cluster.roll_back().roll_back_us().has_pins(2).require_approval();
    cluster.edit_pipeline("us: { needs: gate,", "us: { needs: gate, approval: operator,");
    cluster.train("fix").has_live(1).approve("m-3/serve").approve("m-3/us");
    cluster.has_live(3).serves_in_us(3).has_pins(0);
}

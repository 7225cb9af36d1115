//! Tests rollout steps, autoscaling, alarms and API keys.

mod live;

use runyard_pipeline_model::{ApproverRole, Autoscale, RolloutStep, ServingOptions};
use runyard_state::entity::Role;
use runyard_state::{
    ApiKeyChange, ChangeApiKeys, Command, ControlRollout, RevisionStep, RevisionUpdate,
    RolloutAction, UpdateRevision,
};
use runyard_types::{Digest, DurationMs, OnAlarm, Outcome};

use super::common::{TestEnv, project};
use super::deployments::{advance, deploy, promoted, remove, states};

/// Returns the command that deploys a new model with these options.
fn deploy_with(env: &mut TestEnv, change: impl Fn(&mut ServingOptions)) -> Command {
    let run = promoted(env);
    let mut command = deploy(env.champion().expect("promoted"), Some(&format!("{run}/serve")));
    let Command::Deploy(new) = &mut command else { unreachable!() };
    new.spec.canary_permille = 1000;
    change(&mut new.spec.options);
    command
}

/// Returns a state in which revision 1 serves and revision 2 starts, both with these options.
fn two_revisions(change: impl Fn(&mut ServingOptions)) -> TestEnv {
    let mut env = TestEnv::with_nodes(1, 4);
    env.finalize();
    let first = deploy_with(&mut env, &change);
    env.ok(first);
    env.ok(advance(1, RevisionStep::Serving));
    let second = deploy_with(&mut env, &change);
    env.ok(second);
    env
}

fn in_first_step(approvals: [Option<ApproverRole>; 3]) -> TestEnv {
    let steps = [50, 250, 500].into_iter().zip(approvals).map(|(weight_permille, approval)| {
        RolloutStep { weight_permille, mirror_permille: 0, hold: DurationMs(1), approval }
    });
    let mut env = two_revisions(|options| options.steps = steps.clone().collect());
    assert!(env.refused(control(RolloutAction::Promote, Role::Admin, "r")).contains("starting"));
    env.ok(advance(2, RevisionStep::Canary));
    env
}

fn update(revision: u32, update: RevisionUpdate) -> Command {
    let deployment = "digits".parse().expect("a name");
    Command::UpdateRevision(UpdateRevision { project: project(), deployment, revision, update })
}

fn finish_step(step: u32) -> Command {
    update(2, RevisionUpdate::FinishStep { step })
}

fn alarm(revision: u32, epoch: u32) -> Command {
    update(
        revision,
        RevisionUpdate::RaiseAlarm {
            epoch,
            reason: "drift".into(),
            affected: 0,
            fails_nearly_all: false,
        },
    )
}

fn control(action: RolloutAction, role: Role, reason: &str) -> Command {
    Command::ControlRollout(ControlRollout {
        project: project(),
        deployment: "digits".parse().expect("a name"),
        action,
        expected_revision_and_step: None,
        expected_version: None,
        principal: "ann".into(),
        role,
        reason: reason.into(),
    })
}

fn weights(env: &TestEnv) -> Vec<u32> {
    env.deployment().revisions.iter().map(|it| env.deployment().weight_of(it)).collect()
}

#[test]
fn steps_advance_once_each_and_not_while_paused() {
    let mut env = in_first_step([None; 3]);
    assert_eq!(weights(&env), [950, 50]);
    env.ok(finish_step(0));
    env.refused(finish_step(0));
    env.ok(control(RolloutAction::Pause, Role::Operator, ""));
    env.restart();
    env.refused(finish_step(1));
    env.refused(advance(2, RevisionStep::Serving));
    assert_eq!(weights(&env), [750, 250]);
    assert!(env.task("digits-2/serve").reason.contains("paused by ann"));
    env.ok(control(RolloutAction::Resume, Role::Operator, ""));
    env.ok(finish_step(1));
    env.ok(finish_step(2));
    assert_eq!((weights(&env), env.state_of("digits-2/serve")), (vec![0, 1000], "succeeded"));
    env.check_replay();
}

#[test]
fn approval_needs_its_role_and_a_reason_and_cannot_be_skipped() {
    use RolloutAction::{Pause, Promote, PromoteFully};
    let mut env = in_first_step([Some(ApproverRole::Submitter), None, Some(ApproverRole::Admin)]);
    assert!(env.refused(control(Promote, Role::Submitter, "early")).contains("operator role"));
    env.ok(finish_step(0));
    env.refused(finish_step(0));
    assert_eq!(weights(&env), [950, 50]);
    env.refused(control(Pause, Role::Submitter, ""));
    assert!(env.refused(control(Promote, Role::Submitter, " ")).contains("needs a reason"));
    env.ok(control(Promote, Role::Submitter, "fine"));
    assert!(env.refused(control(PromoteFully, Role::Operator, "hurry")).contains("admin role"));
    env.ok(control(PromoteFully, Role::Admin, "hurry"));
    assert_eq!(states(&env), ["warm", "serving"]);
}

#[test]
fn scaled_down_replica_stays_stopped_until_it_is_wanted_again() {
    let rule = Autoscale { min: 0, max: 3, target_concurrency: 1, scale_down_after: DurationMs(1) };
    let mut env = two_revisions(|options| options.autoscale = Some(rule));
    let scale =
        |replicas| update(1, RevisionUpdate::Scale { replicas, concurrency: 0, yields_to: None });
    let replicas =
        |env: &TestEnv| [0, 1, 2].map(|n| env.state_of(&format!("digits@1/replica[{n}]")));
    env.refused(scale(4));
    env.ok(scale(3));
    let attempt = env.place("digits@1/replica[0]", &["n1"]);
    env.run_worker(&format!("{attempt}:0"));
    env.ok(scale(0));
    // A server may exit with 0 on SIGTERM, after which a wanted replica would be restarted.
    env.finish(&attempt.to_string(), Outcome::Succeeded);
    assert!(env.task("digits@1/replica[0]").state.is_final());
    env.ok(scale(2));
    assert_eq!(replicas(&env), ["queued", "queued", "cancelled"]);
    env.check_replay();
}

#[test]
fn alarm_restarts_the_last_good_revision_but_goes_no_further_back() {
    let mut env = two_revisions(|options| options.watch.on_alarm = OnAlarm::Rollback);
    env.ok(advance(2, RevisionStep::Serving));
    env.ok(advance(1, RevisionStep::Retire));
    env.ok(alarm(2, 0));
    env.ok(advance(3, RevisionStep::Serving));
    env.ok(alarm(3, 0));
    assert_eq!(
        (states(&env), env.champion()),
        (vec!["retired", "rolled_back", "serving"], Some(1))
    );
    let raised = env.deployment().revisions[2].progress.alarm.as_ref().expect("an alarm");
    assert!(raised.action.contains("already the last good revision"), "{raised:?}");
}

#[test]
fn alarm_is_raised_once_per_epoch() {
    let mut env = two_revisions(|_| {});
    env.ok(alarm(1, 0));
    env.refused(alarm(1, 0));
    env.ok(update(1, RevisionUpdate::ExpireAlarm { epoch: 0 }));
    env.refused(alarm(1, 0));
    env.ok(alarm(1, 1));
    assert_eq!(states(&env), ["serving", "starting"]);
}

#[test]
fn host_name_belongs_to_one_deployment() {
    let hosts = |options: &mut ServingOptions| options.traffic.hosts = vec!["a.example".into()];
    let mut env = two_revisions(hosts);
    let Command::Deploy(mut other) = deploy_with(&mut env, hosts) else { unreachable!() };
    (other.deployment, other.task) = ("other".parse().expect("a name"), None);
    assert!(env.refused(Command::Deploy(other.clone())).contains("host name a.example"));
    env.ok(remove());
    assert_eq!(env.state.check_routable((&other.project, &other.deployment), &other.spec), Ok(()));
}

#[test]
fn removing_the_last_key_or_the_deployment_does_not_open_it() {
    let mut env = two_revisions(|_| {});
    let keys = |change| {
        let (deployment, principal) = ("digits".parse().expect("a name"), "ann".into());
        Command::ChangeApiKeys(ChangeApiKeys { project: project(), deployment, change, principal })
    };
    let name = || "web".parse().expect("a name");
    let add = ApiKeyChange::Add {
        name: name(),
        hash: Digest::of(b"k"),
        rate: None,
        before_deploy: false,
    };
    env.ok(keys(add.clone()));
    assert!(env.refused(keys(add)).contains("already has the key web"));
    env.ok(keys(ApiKeyChange::Remove { name: name() }));
    env.ok(remove());
    env.restart();
    assert_eq!(env.deployment().api_keys, Some(Default::default()));
    env.ok(keys(ApiKeyChange::Disable));
    assert_eq!(env.deployment().api_keys, None);
}

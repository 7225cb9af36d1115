//! Tests what is said to depend on a secret or a user.

use runyard_ci::repositories::monitor::RepositoryMonitor;
use runyard_state::entity::{RevisionState, SubmittedFile, TriggerDeclaration};
use runyard_state::{ApiKeyChange, ChangeApiKeys, ChangeProjectKeys, Command, DataTriggerChange};
use runyard_test_state::StateFixture;
use runyard_test_state::deployments::{change_deployment, serving_fixture};
use runyard_types::Digest;

use super::*;

const PIPELINE: &str = "version: 3
name: nightly
secrets: [KEY]
triggers: { dataset: [clicks] }
notify: { url: CHAT, events: [run-failed] }
stages:
  train: { run: 'true', secrets: [KEY], inputs: { base: 'hf://org/base' } }
  serve: { deploy: { name: digits, model: digits@1, run: serve } }
";

/// Returns a state with the run `first-1` and the trigger `nightly`, both of `ann`.
fn with_trigger() -> StateFixture {
    with_stored_trigger(PIPELINE)
}

/// Like [`with_trigger`], with `text` as the trigger's stored file.
fn with_stored_trigger(text: &str) -> StateFixture {
    let mut env = StateFixture::new();
    env.submitter(Role::Operator, false);
    let pipeline = runyard_pipeline::parse("runyard.yaml", PIPELINE).expect("valid").pipeline;
    let declaration = TriggerDeclaration::from_pipeline(&pipeline).expect("a trigger");
    let file = SubmittedFile { name: "runyard.yaml".into(), text: text.into(), params: [].into() };
    env.submit_with("version: 3\nname: first\nstages:\n  a: { run: 'true' }\n", |run| {
        run.data_trigger = Some(DataTriggerChange::Declare(declaration, file));
    });
    env
}

fn of_secret(env: &StateFixture, project: &str, secret: &str, is_removal: bool) -> String {
    let project = project.parse().expect("a name");
    let search = DependentSearch { state: &env.state, project: &project, is_removal };
    let found = search
        .of_secret(&parse_secret_name(secret).expect("a name"), &RepositoryMonitor::default());
    let lines = found.iter().map(|it| format!("{} {}; {}", it.subject, it.effect, it.remedy));
    lines.collect::<Vec<_>>().join("\n")
}

#[test]
fn deployment_depends_on_the_secrets_of_revisions_that_run_or_can_return() {
    let mut env = serving_fixture();
    assert_eq!(of_secret(&env, "default", "KEY", true), "");
    change_deployment(&mut env, |deployment| {
        deployment.revisions[0].spec.secrets.insert(parse_secret_name("KEY").expect("a name"), 1);
    });
    assert!(of_secret(&env, "default", "KEY", false).ends_with("`runyard deploy restart digits`"));
    assert!(of_secret(&env, "default", "KEY", true).contains("can start no replica"));
    assert_eq!(of_secret(&env, "other", "KEY", true), "");

    change_deployment(&mut env, |it| it.revisions[0].state = RevisionState::Retired);
    assert_eq!(of_secret(&env, "default", "KEY", false), "");
    assert!(of_secret(&env, "default", "KEY", true).contains("for a rollback"));
}

#[test]
fn trigger_depends_on_the_secrets_of_its_stages_inputs_and_notifications() {
    let env = with_trigger();
    for (secret, purpose) in
        [("KEY", "stage train"), ("HF_TOKEN", "the input hf://"), ("CHAT", "notifications")]
    {
        let found = of_secret(&env, "default", secret, true);
        assert!(found.starts_with(&format!("trigger nightly needs it for {purpose}")), "{found}");
        assert_eq!(of_secret(&env, "other", secret, true), "");
    }
    assert_eq!(of_secret(&env, "default", "AWS_REGION", true), "");
}

#[test]
fn trigger_whose_stored_file_is_refused_shows_the_remedy_and_keeps_its_dependencies() {
    let project = ProjectName::default_project();
    let problem = |env: &StateFixture| {
        let (owner, trigger) = env.state.data_triggers_of(&project).next().expect("a trigger");
        crate::api::datasets::view::trigger((&env.state, &project), owner, trigger, "").problem
    };
    assert_eq!(problem(&with_trigger()), "");

    let env = with_stored_trigger(&PIPELINE.replace("version: 3", "version: 2"));
    let problem = problem(&env);
    assert!(problem.contains("write `version: 3`; then submit the pipeline again"), "{problem}");
    let found = of_secret(&env, "default", "CHAT", true);
    assert!(found.starts_with("trigger nightly needs it for notifications"), "{found}");
    let search = DependentSearch { state: &env.state, project: &project, is_removal: true };
    assert_eq!(search.of_user("ann")[0].subject, "trigger nightly");
}

#[test]
fn only_what_needs_a_lost_role_depends_on_a_user() {
    let (mut env, project) = (with_trigger(), ProjectName::default_project());
    let subjects = |env: &StateFixture, user: &str, is_removal| -> Vec<String> {
        let search = DependentSearch { state: &env.state, project: &project, is_removal };
        search.of_user(user).into_iter().map(|dependent| dependent.subject).collect()
    };
    let all = ["trigger nightly", "deployment digits", "run first-1"];
    assert!(subjects(&env, "ann", false).is_empty() && subjects(&env, "ada", true).is_empty());
    assert_eq!(subjects(&env, "ann", true), all);

    env.submitter(Role::Submitter, false);
    assert_eq!(subjects(&env, "ann", false), all[..2]);
    env.submitter(Role::Operator, true);
    assert_eq!(subjects(&env, "ann", false), all);
}

#[test]
fn api_keys_of_a_disabled_user_are_named_with_their_revocation() {
    let (mut env, project) = (serving_fixture(), ProjectName::default_project());
    let add = |name: &str| ApiKeyChange::Add {
        name: name.parse().expect("a name"),
        hash: Digest::of(name.as_bytes()),
        rate: None,
        before_deploy: false,
    };
    for (name, principal) in [("notebook", "ann"), ("shop", "ada")] {
        env.ok(Command::ChangeApiKeys(ChangeApiKeys {
            project: project.clone(),
            deployment: "digits".parse().expect("a name"),
            change: add(name),
            principal: principal.into(),
        }));
    }
    let wide =
        ChangeProjectKeys { project: project.clone(), change: add("all"), principal: "ann".into() };
    env.ok(Command::ChangeProjectKeys(wide));
    let remedies = |env: &StateFixture| -> Vec<String> {
        let search = DependentSearch { state: &env.state, project: &project, is_removal: false };
        let keys = search.of_user("ann").into_iter().filter(|it| it.subject.starts_with("API key"));
        keys.map(|it| it.remedy).collect()
    };

    env.submitter(Role::Operator, false);
    assert!(remedies(&env).is_empty());
    env.submitter(Role::Operator, true);
    assert_eq!(
        remedies(&env),
        [
            "revoke it with `runyard deploy keys rm digits notebook`",
            "revoke it with `runyard deploy keys rm --project-wide all`"
        ]
    );
}

#[test]
fn deployment_depends_on_its_webhooks_after_its_run_has_ended() {
    let mut env = serving_fixture();
    let key = env.state.deployments.keys().next().expect("a deployment").clone();
    let pipeline = runyard_pipeline::parse("runyard.yaml", PIPELINE).expect("valid").pipeline;
    env.state.ci.rollback_webhooks.insert_mut(key, pipeline.notify);
    assert!(of_secret(&env, "default", "CHAT", true).contains("digits needs it to notify"));
}

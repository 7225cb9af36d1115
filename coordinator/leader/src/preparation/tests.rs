use runyard_pipeline::{Preparation, SecretName, add_preparation_stages};
use runyard_state::entity::{
    Ciphertext, OutputRoot, PullRequestOrigin, ResolvedInput, ResolvedSource, Run, TaskResult,
    TaskState, TriggerEvent,
};
use runyard_state::{Command, Resolution, ResolveTasks, RetryRun, SetSecret};
use runyard_test_state::{StateFixture, submission, task};
use runyard_types::{Cause, Digest, Outcome, ProjectName, Uid};

use super::credentials::CREDENTIALS_VARIABLE;
use super::*;
use crate::resolve::{TaskReadiness, task_readiness};

const SOURCE: &str = "'s3://bucket/rows/'";

fn cluster() -> StateFixture {
    let mut env = StateFixture::new();
    env.node("n1", &[]);
    env
}

fn submit(env: &mut StateFixture, name: &str, stages: &str) {
    let text = format!("version: 3\nname: {name}\nstages:\n{}", stages.replace("SOURCE", SOURCE));
    let key = (u128::from(env.state.clock.wall.0) << 80) + env.state.runs.size() as u128;
    let mut command = submission(&text, Uid(key.into()));
    if let Command::SubmitRun(run) = &mut command {
        add_preparation_stages(&mut run.pipeline, |_| None);
    }
    env.ok(command);
}

fn run_of<'a>(env: &'a StateFixture, key: &str) -> &'a Run {
    let key = task(key);
    env.state.run(&key.project, key.run().expect("a run's task")).expect("it was submitted")
}

fn readiness(env: &StateFixture, key: &str) -> PreparationReadiness {
    let run = run_of(env, key);
    let stage = run.pipeline.stage(key.split_once('/').expect("a stage").1).expect("it exists");
    let preparation = stage.preparation.as_deref().expect("it is built in");
    let outlooks = StageOutlooks::for_run(&env.state, run);
    preparation_readiness(&env.state, run, (stage, preparation), &outlooks).expect("no failure")
}

fn work(env: &StateFixture, key: &str) -> PreparationWork {
    match readiness(env, key) {
        PreparationReadiness::Runs(work) => work,
        other => panic!("{key}: {other:?}"),
    }
}

fn resolve(env: &mut StateFixture, key: &str, resolution: Resolution) {
    env.ok(Command::ResolveTasks(ResolveTasks { items: vec![(task(key), resolution)] }));
}

fn queue(env: &mut StateFixture, name: &str) {
    let PreparationWork { inputs, env: variables, key, .. } = work(env, name);
    let reason = String::new();
    resolve(
        env,
        name,
        Resolution::Queue { content_key: Some(key), inputs, env: variables, reason },
    );
}

/// Finishes a queued task with one output whose digest is that of the output's name.
fn succeed(env: &mut StateFixture, key: &str, output: &str) {
    let attempt = env.place(key, &["n1"]);
    let root = OutputRoot {
        root: Digest::of(output.as_bytes()),
        kind: "files".into(),
        bytes: 1,
        files: 1,
    };
    let result =
        TaskResult { outputs: [(output.to_owned(), root)].into(), ..TaskResult::default() };
    env.finish(attempt, Outcome::Succeeded, 0, result);
}

fn pin(env: &mut StateFixture, key: &str) {
    queue(env, key);
    succeed(env, key, "manifest");
}

fn fail(env: &mut StateFixture, key: &str, reason: &str) {
    resolve(env, key, Resolution::Fail { cause: Cause::Failure, reason: reason.into() });
}

fn consumer(env: &StateFixture, key: &str) -> TaskReadiness {
    let (run, own) = (run_of(env, key), &env.state.tasks[&task(key)]);
    let stage =
        run.pipeline.stage(own.stage.as_ref().expect("a stage").as_str()).expect("it exists");
    task_readiness(&env.state, run, stage, own).expect("no failure")
}

#[test]
fn pipelines_share_one_fetch_but_not_with_a_fork() {
    let mut env = cluster();
    submit(&mut env, "fork", "  a: { run: x, inputs: { data: SOURCE } }\n");
    env.mark_as_fork("fork-1");
    submit(&mut env, "one", "  a: { run: x, inputs: { data: SOURCE } }\n");
    submit(&mut env, "two", "  b: { run: y, inputs: { rows: { from: SOURCE, at: here } } }\n");
    for key in ["fork-1/data.pin", "one-1/data.pin", "two-1/rows.pin"] {
        assert!(!work(&env, key).uses_cache);
        pin(&mut env, key);
    }
    let key = work(&env, "two-1/rows.fetch").key;
    let other = |env: &StateFixture| {
        task_with_same_fetch(&env.state, &env.state.tasks[&task("two-1/rows.fetch")], key)
            .map(|it| it.state)
    };
    queue(&mut env, "fork-1/data.fetch");
    assert_eq!(other(&env), None);
    queue(&mut env, "one-1/data.fetch");
    assert_eq!(other(&env), Some(TaskState::Queued));
    succeed(&mut env, "one-1/data.fetch", "files");
    assert_eq!(other(&env), Some(TaskState::Succeeded));

    let TaskReadiness::Runs(inputs) = consumer(&env, "one-1/a") else { panic!("it runs") };
    assert_eq!(inputs[0].source, ResolvedSource::Tree(Digest::of(b"files")));
    assert_eq!(inputs[0].declared_source, "s3://bucket/rows/");
}

#[test]
fn fork_gets_no_credentials_and_no_result_that_was_read_with_them() {
    let mut env = cluster();
    for name in ["AWS_SECRET_ACCESS_KEY", "HF_TOKEN", "OTHER"] {
        let (project, name) =
            (ProjectName::default_project(), SecretName::new(name).expect("a name"));
        let (sealed, principal) = (Ciphertext(vec![0; 64]), "ann".to_owned());
        env.ok(Command::SetSecret(SetSecret {
            project,
            name,
            ciphertext: sealed,
            key_number: 0,
            principal,
        }));
    }
    for run in ["p-1", "p-2"] {
        submit(&mut env, "p", "  a: { run: x, inputs: { data: SOURCE } }\n");
        pin(&mut env, &format!("{run}/data.pin"));
    }
    env.mark_as_fork("p-2");
    let (own, fork) = (work(&env, "p-1/data.fetch"), work(&env, "p-2/data.fetch"));
    assert_eq!(own.env[CREDENTIALS_VARIABLE], "AWS_SECRET_ACCESS_KEY");
    assert!(fork.env.is_empty() && fork.key != own.key, "{fork:?}");
}

#[test]
fn failed_check_skips_even_a_stage_that_always_runs() {
    let mut env = cluster();
    let input = "{ data: { from: SOURCE, checks: { min-rows: 5 } } }";
    submit(&mut env, "p", &format!("  a: {{ run: x, if: always(), inputs: {input} }}\n"));
    pin(&mut env, "p-1/data.pin");
    queue(&mut env, "p-1/data.fetch");
    succeed(&mut env, "p-1/data.fetch", "files");
    fail(&mut env, "p-1/data.check", "2 rows");
    let TaskReadiness::Resolved(Resolution::Skip { reason }) = consumer(&env, "p-1/a") else {
        panic!("it runs")
    };
    assert_eq!(reason, "data.check failed: 2 rows");
}

#[test]
fn nothing_is_fetched_for_a_skipped_stage_until_it_is_retried() {
    let mut env = cluster();
    let off = "  a: { run: x, if: git.branch == 'none' }\n  b: { run: x, needs: a, inputs: { data: SOURCE } }\n";
    submit(&mut env, "off", off);
    assert!(matches!(
        readiness(&env, "off-1/data.pin"),
        PreparationReadiness::Resolved(Resolution::Skip { .. })
    ));

    let late =
        "  a: { run: x }\n  b: { run: x, needs: a, if: success(), inputs: { data: SOURCE } }\n";
    submit(&mut env, "late", late);
    pin(&mut env, "late-1/data.pin");
    assert!(matches!(readiness(&env, "late-1/data.fetch"), PreparationReadiness::Undecided));
    fail(&mut env, "late-1/a", "exit status 1");
    let PreparationReadiness::Resolved(skip) = readiness(&env, "late-1/data.fetch") else {
        panic!("it runs")
    };
    resolve(&mut env, "late-1/data.fetch", skip);
    let TaskReadiness::Resolved(skip) = consumer(&env, "late-1/b") else { panic!("it runs") };
    resolve(&mut env, "late-1/b", skip);
    env.ok(Command::RetryRun(RetryRun {
        project: ProjectName::default_project(),
        run: "late-1".parse().expect("a run"),
        stage: Some("a".parse().expect("a stage")),
        principal: "ann".into(),
    }));
    env.work("late-1/a", "n1", "out");
    assert!(work(&env, "late-1/data.fetch").uses_cache);
}

#[test]
fn built_in_stage_fits_before_a_nodes_end_time_if_a_stage_that_needs_it_does() {
    let mut env = cluster();
    let stages = "  a: { run: x, inputs: { data: SOURCE, other: 's3://bucket/other' } }
  b: { run: x, timeout: 1h, inputs: { data: SOURCE } }
";
    submit(&mut env, "p", stages);
    let lasts =
        |key| crate::scheduling::end_times::RequiredTime::of_task(&env.state, &task(key))?.ms;
    assert!(lasts("p-1/b").is_some());
    assert_eq!((lasts("p-1/data.fetch"), lasts("p-1/other.fetch")), (lasts("p-1/b"), None));
}

#[test]
fn fetch_does_not_wait_for_a_condition_that_waits_for_it() {
    let mut env = cluster();
    let stages = "  a: { run: x, if: git.branch == 'none', inputs: { data: SOURCE } }
  b: { run: x, needs: a, if: always(), inputs: { data: SOURCE } }
";
    submit(&mut env, "p", stages);
    pin(&mut env, "p-1/data.pin");
    work(&env, "p-1/data.fetch");
}

fn set_secrets(env: &mut StateFixture, names: &[&str]) {
    for name in names {
        env.ok(Command::SetSecret(SetSecret {
            project: ProjectName::default_project(),
            name: SecretName::new(name).expect("a name"),
            ciphertext: Ciphertext(vec![0; 64]),
            key_number: 0,
            principal: "ann".to_owned(),
        }));
    }
}

const TWO_STORES: &str =
    "  a: { run: x, inputs: { aws: SOURCE, lab: { from: SOURCE, connection: LAB } } }\n";

#[test]
fn connection_gets_only_its_own_secrets_and_results() {
    let mut env = cluster();
    set_secrets(&mut env, &["AWS_SECRET_ACCESS_KEY", "LAB_AWS_ENDPOINT_URL", "LAB_HF_TOKEN"]);
    submit(&mut env, "p", TWO_STORES);
    pin(&mut env, "p-1/aws.pin");
    pin(&mut env, "p-1/lab.pin");

    let (aws, lab) = (work(&env, "p-1/aws.fetch"), work(&env, "p-1/lab.fetch"));
    assert_eq!(aws.env[CREDENTIALS_VARIABLE], "AWS_SECRET_ACCESS_KEY");
    assert_eq!(lab.env[CREDENTIALS_VARIABLE], "LAB_AWS_ENDPOINT_URL");
    assert!(aws.key != lab.key && aws.series_key != lab.series_key);
}

#[test]
fn connection_is_an_error_unless_the_run_gets_all_of_it() {
    let mut env = cluster();
    submit(&mut env, "p", TWO_STORES);
    let refusal = |env: &StateFixture, run: &Run| {
        let stage = run.pipeline.stage("lab.pin").expect("it exists");
        let preparation = stage.preparation.as_deref().expect("it is built in");
        credentials::credentials_env(&env.state, run, preparation).expect_err("a refusal")
    };
    assert!(refusal(&env, run_of(&env, "p-1/a")).contains("LAB_AWS_ENDPOINT_URL"));

    set_secrets(&mut env, &["LAB_AWS_ACCESS_KEY_ID"]);
    env.mark_as_fork("p-1");
    let mut run = run_of(&env, "p-1/a").clone();
    assert!(refusal(&env, &run).contains("a fork's run gets none"));

    let trigger = run.policy.trigger.as_mut().expect("a pull request started it");
    trigger.event = TriggerEvent::PullRequest(PullRequestOrigin::default());
    assert!(refusal(&env, &run).contains("may not get the secret LAB_AWS_ACCESS_KEY_ID"));
}

#[test]
fn revisions_of_a_repository_are_one_series_except_for_a_fork() {
    let mut env = cluster();
    let sources = ["hf://o/n@v1", "hf://o/n@v2", "hf://datasets/o/n@v1", "hf://o/n@v1"];
    for (number, source) in (1..).zip(sources) {
        submit(&mut env, "p", &format!("  a: {{ run: x, inputs: {{ data: '{source}' }} }}\n"));
        pin(&mut env, &format!("p-{number}/data.pin"));
    }
    env.mark_as_fork("p-4");

    let [first, second, dataset, fork] =
        [1, 2, 3, 4].map(|number| work(&env, &format!("p-{number}/data.fetch")).series_key);
    assert!(first.is_some() && first == second && first != dataset && fork.is_none());
}

#[test]
fn previous_fetch_is_kept_only_until_the_new_one_ends() {
    let mut env = cluster();
    submit(&mut env, "p", "  a: { run: x, inputs: { data: SOURCE } }\n");
    pin(&mut env, "p-1/data.pin");
    let PreparationWork { mut inputs, key, .. } = work(&env, "p-1/data.fetch");
    let old_files = Digest::of(b"old files");
    inputs.push(ResolvedInput {
        name: Preparation::PREVIOUS_FILES.to_owned(),
        source: ResolvedSource::Tree(old_files),
        ..inputs[0].clone()
    });
    let (content_key, reason) = (Some(key), String::new());
    let queued = Resolution::Queue { content_key, inputs, env: Default::default(), reason };
    resolve(&mut env, "p-1/data.fetch", queued);

    let is_kept = |env: &StateFixture| {
        let mut is_visited = false;
        env.state.for_each_blob_ref(|blob| is_visited |= blob.digest == old_files);
        is_visited
    };
    assert!(is_kept(&env));
    succeed(&mut env, "p-1/data.fetch", "files");
    assert!(!is_kept(&env));
}

const STREAMED: &str =
    "  a: { run: x, inputs: { copy: SOURCE, list: { from: SOURCE, fetch: false } } }\n";

#[test]
fn streamed_input_has_its_own_pin_and_no_fetch() {
    let mut env = cluster();
    submit(&mut env, "p", STREAMED);
    assert!(run_of(&env, "p-1/a").pipeline.stage("list.fetch").is_none());
    assert_ne!(work(&env, "p-1/copy.pin").key, work(&env, "p-1/list.pin").key);
}

#[test]
fn only_the_node_that_streams_an_input_gets_its_credentials_and_a_fork_gets_none() {
    use tonic::{Code, Status};

    let mut env = cluster();
    set_secrets(&mut env, &["AWS_SECRET_ACCESS_KEY", "OTHER"]);
    submit(&mut env, "p", "  a: { run: x, inputs: { list: { from: SOURCE, fetch: false } } }\n");
    pin(&mut env, "p-1/list.pin");
    env.queue("p-1/a", Vec::new());
    let worker = runyard_types::WorkerKey { attempt: env.place("p-1/a", &["n1"]), rank: 0 };

    let code = |env: &StateFixture, node: &str, input: &str| {
        let (node, key) = (node.parse().expect("a name"), || Err(Status::unimplemented("granted")));
        let secrets = crate::secrets::delivery::secrets_for_input_check(
            &env.state,
            &node,
            (&worker, input),
            key,
        );
        secrets.err().map(|status| status.code())
    };
    assert_eq!(code(&env, "n2", "list"), Some(Code::PermissionDenied));
    assert_eq!(code(&env, "n1", "other"), Some(Code::FailedPrecondition));
    assert_eq!(code(&env, "n1", "list"), Some(Code::Unimplemented));

    env.ok(Command::StopAttempt(runyard_state::StopAttempt {
        attempt: worker.attempt.clone(),
        cause: Cause::Error,
        reason: "another worker ended".into(),
        requeue: false,
    }));
    assert_eq!(code(&env, "n1", "list"), Some(Code::Aborted));

    let count = |env: &StateFixture| {
        let run = run_of(env, "p-1/a");
        let input = &run.pipeline.stage("a").expect("a stage").inputs["list"];
        bucket_credentials(&env.state, run, input).map(|names| names.len())
    };
    assert_eq!(count(&env), Ok(1));
    env.mark_as_fork("p-1");
    assert_eq!(count(&env), Ok(0));
}

#[test]
fn pull_request_pins_and_checks_a_streamed_input_with_its_branch_secrets_only() {
    let mut env = cluster();
    set_secrets(&mut env, &["AWS_ENDPOINT_URL", "AWS_SECRET_ACCESS_KEY"]);
    let endpoint = SecretName::new("AWS_ENDPOINT_URL").expect("a name");
    let settings = runyard_state::entity::RepositorySettings {
        url: "/srv/ml.git".into(),
        forge: None,
        api: String::new(),
        credential: None,
        github_app: None,
        ssh_key: None,
        webhook_secret: None,
        poll_interval: runyard_types::DurationMs(30_000),
        files: vec!["runyard.yaml".into()],
        release_refs: Vec::new(),
        branch_secrets: [endpoint.clone()].into(),
        web_ui_url: String::new(),
    };
    env.ok(Command::ChangeRepository(Box::new(runyard_state::ChangeRepository {
        repository: (ProjectName::default_project(), "origin".parse().expect("a name")),
        change: runyard_state::RepositoryChange::Add(settings),
        principal: "ann".into(),
    })));
    submit(&mut env, "p", STREAMED);
    env.mark_as_fork("p-1");
    let mut run = run_of(&env, "p-1/a").clone();
    let trigger = run.policy.trigger.as_mut().expect("a pull request started it");
    trigger.event = TriggerEvent::PullRequest(PullRequestOrigin::default());

    let stage = run.pipeline.stage("list.pin").expect("it exists");
    let preparation = stage.preparation.as_deref().expect("it is built in");
    let variables = credentials::credentials_env(&env.state, &run, preparation).expect("granted");
    assert_eq!(variables[CREDENTIALS_VARIABLE], "AWS_ENDPOINT_URL");
    assert_eq!(bucket_credentials(&env.state, &run, &preparation.input), Ok(vec![endpoint]));
}

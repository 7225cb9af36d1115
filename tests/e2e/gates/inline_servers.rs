//! Tests servers that a stage defines itself: beside a task, a sweep's trials, shards and an evaluation.

use std::time::Duration;

use runyard_harness::{Cluster, skip_without, wait_for, write_files};
use runyard_test_forge::{MockKind, MockPullRequest};

use super::{BINARY, FAILED, PASSED, Project, REJECTED, assert_estimate, condition, tasks};
use crate::ci::mock_forge::Repository;

const TIMEOUT: Duration = Duration::from_secs(60);
const HEAD: &str = "version: 3\nname: churn\ndefaults: { resources: { cpu: 0.1 }, retry: 0 }\n";

/// Serves its arguments.
const SERVE: &str = r#"echo "$@" >answer; exec python3 -S -m http.server --bind "$HOST" "$PORT""#;
/// Prints what the server serves.
const ASK: &str = r#"python3 -S -c "import urllib.request as r; print(r.urlopen('$RUNYARD_SERVER_URL/answer').read().decode().strip())""#;
/// Writes 500 results, of which `$1` percent are correct.
const SCORE: &str = r#"seq 500 | awk -v score=$1 'BEGIN { print "id,correct" } { print $1 "," ($1 % 100 < score) }' >rows.csv"#;
const SCRIPTS: [(&str, &str); 3] = [("serve.sh", SERVE), ("ask.sh", ASK), ("score.sh", SCORE)];

fn project_on(cluster: Cluster, rest: &str) -> Project {
    let project = Project::on(cluster, "", "");
    write_files(&project.folder, &SCRIPTS);
    write_files(&project.folder, &[("runyard.yaml", &format!("{HEAD}{rest}"))]);
    project
}

const ROLLOUTS: &str = r#"params: { tone: mild }
secrets: [KEY]
stages:
  work:
    inputs: { model: "file:model", prompts: "file:prompts" }
    code: [ask.sh]
    env: { SHARED: both }
    resources: { cpu: 0.1, gpu: 2 }
    launch: per-gpu
    run: |
      test -z "$KEY$OWN"
      echo "ranks=$WORLD_SIZE" >>"$RUNYARD_OUTPUT"
      echo "devices=$RUNYARD_DEVICES" >>"$RUNYARD_OUTPUT"
      echo "answer=$(sh ask.sh)" >>"$RUNYARD_OUTPUT"
    cache: true
    server:
      inputs: [model]
      secrets: [KEY]
      env: { OWN: "${{ params.tone }}" }
      resources: { gpu: 1 }
      run: sh serve.sh "$RUNYARD_DEVICES" $(ls inputs) "$SHARED" "$OWN" "${#KEY}"
"#;

#[test]
fn server_has_its_own_gpus_and_shares_the_task_and_its_cache_entry() {
    let cluster = Cluster::builder(BINARY).agents(1).gpus(3).start();
    cluster.set_secret("KEY", "a long enough key");
    let project = project_on(cluster, ROLLOUTS);
    let first = project.run(&[("model/w", "1"), ("prompts/p", "1"), ("unrelated", "")], PASSED);
    let values = &tasks(&first, "work")[0]["values"];
    let (server_gpu, answer) =
        values["answer"].as_str().and_then(|it| it.split_once(' ')).expect("an answer");
    assert_eq!((answer, values["ranks"].as_str()), ("model both mild 17", Some("2")));
    let own_gpus: Vec<_> = values["devices"].as_str().expect("devices").split(',').collect();
    assert!(
        own_gpus.len() == 2 && server_gpu.starts_with("SIM-") && !own_gpus.contains(&server_gpu),
        "{values}"
    );

    let is_cached =
        |files: &[(&str, &str)]| tasks(&project.run(files, PASSED), "work")[0]["cached"] == true;
    assert!(is_cached(&[("unrelated", "edited")]));
    assert!(!is_cached(&[("serve.sh", &format!("# another server\n{SERVE}"))]));
    assert!(!is_cached(&[(
        "runyard.yaml",
        &format!("{HEAD}{}", ROLLOUTS.replace("mild", "sharp"))
    )]));

    let too_many = format!("{HEAD}{}", ROLLOUTS.replace("{ gpu: 1 }", "{ gpu: 2 }"));
    write_files(&project.folder, &[("runyard.yaml", &too_many)]);
    let plan = project.cluster.cli(&project.folder, &["plan"]).to_string();
    assert!(plan.contains("at most 3 GPUs, 4 wanted"), "{plan}");
}

#[test]
fn task_fails_with_the_log_of_a_server_that_dies_and_a_retry_starts_both() {
    let stages = r#"stages:
  work:
    run: case $RUNYARD_ATTEMPT in *.1) sh ask.sh; sleep 600;; esac
    server:
      run: |
        case $RUNYARD_ATTEMPT in *.2) exec sh serve.sh;; esac
        sh serve.sh 2>requests &
        until grep -qs answer requests; do sleep 0.1; done
        echo out of memory; exit 3
"#;
    let project = project_on(Cluster::shared(BINARY), stages);
    let run = project.run(&[], FAILED);
    let reason = tasks(&run, "work")[0]["reason"].to_string();
    assert!(
        reason.contains("the server of `work` ended while the command ran: exit status 3"),
        "{reason}"
    );
    let cli = |args: &[&str]| project.cluster.cli(&project.folder, args).exits(0).stdout;
    let log = cli(&["logs", "churn-1/work", "--no-follow"]);
    assert!(log.contains("server | out of memory"), "{log}");

    cli(&["retry", "churn-1"]);
    cli(&["watch", "churn-1"]);
}

#[test]
fn each_shard_has_a_server_that_sees_only_that_shard() {
    let stages = r#"stages:
  work:
    inputs: { parts: "file:parts" }
    for-each: parts
    run: test "$(sh ask.sh)" = "$RUNYARD_MATRIX_SHARD $RUNYARD_MATRIX_SHARD"
    server: { run: 'sh serve.sh $(ls "$RUNYARD_INPUT_PARTS") "$RUNYARD_MATRIX_SHARD"' }
"#;
    let run = project_on(Cluster::shared(BINARY), stages)
        .run(&[("parts/a", "a"), ("parts/b", "b")], PASSED);
    assert_eq!(tasks(&run, "work").len(), 2);
}

#[test]
fn file_that_a_servers_variable_names_through_a_template_is_in_the_key_of_its_task() {
    let stages = r#"stages:
  work:
    matrix: { axes: { tone: [mild, sharp] } }
    code: [ask.sh]
    cache: true
    run: sh ask.sh
    server:
      env: { PROMPT: "prompt-${{ matrix.tone }}.txt" }
      run: sh serve.sh $(cat "$PROMPT")
"#;
    let project = project_on(Cluster::shared(BINARY), stages);
    project.run(&[("prompt-mild.txt", "a"), ("prompt-sharp.txt", "b")], PASSED);
    let run = project.run(&[("prompt-sharp.txt", "c")], PASSED);
    let cached: Vec<_> = tasks(&run, "work").iter().map(|task| task["cached"] == true).collect();
    assert_eq!(cached, [true, false]);
}

const SWEEP: &str = r#"stages:
  search:
    code: [ask.sh]
    run: mkdir out; echo same >out/weights; echo "{\"score\":$(sh ask.sh)}" >>"$RUNYARD_METRICS"
    outputs: { model: { path: out, type: model } }
    tune:
      method: grid
      metric: { name: score, goal: max }
      parameters: { flag: { values: [40, 60] } }
    server:
      env: { FLAG: "${{ params.flag }}" }
      run: test "$FLAG" = "$RUNYARD_PARAM_FLAG" && sh serve.sh "$FLAG"
  eval:
    evaluates: { model: search.best.model }
    server: production
    run: sh score.sh $(sh ask.sh)
    code: [ask.sh, score.sh]
    results: rows.csv
  gate:
    gate:
      results: eval
      against: { model: churn@champion, if-none: absolute }
      checks: { accuracy: { metric: correct, min: 0.3, margin: 3pt } }
      promote: { model: search.best.model, to: churn@champion }
  production:
    needs: gate
    code: [serve.sh]
    env: { FLAG: "${{ search.best.params.flag }}" }
    deploy: { name: churn, model: churn@champion, keep-warm: 0s, run: 'cat "$RUNYARD_MODEL/weights"; sh serve.sh "$FLAG"' }
"#;

#[test]
fn trials_values_reach_their_servers_and_the_winners_reach_the_evaluation_and_the_deployment() {
    let project = project_on(Cluster::builder(BINARY).agents(1).gateway().start(), SWEEP);
    let run = |flags: &str, exit| {
        project.run(&[("runyard.yaml", &format!("{HEAD}{}", SWEEP.replace("40, 60", flags)))], exit)
    };
    let cli = |args: &[&str]| project.cluster.cli(&project.folder, args);
    assert_estimate(condition(&project.record(&run("40, 60", PASSED)), "min"), 0.6);

    // The live server keeps the values of its own winner.
    assert_estimate(condition(&project.record(&run("40, 50", REJECTED)), "margin"), -0.1);
    assert_estimate(condition(&project.record(&run("40, 80", PASSED)), "margin"), 0.2);

    // After a rollback, the champion has the earlier values, and another winner is another release.
    cli(&["rollback", "churn"]).exits(0);
    cli(&["unpin", "churn"]).exits(0);
    assert_estimate(condition(&project.record(&run("40, 70", PASSED)), "margin"), 0.1);
    let served = cli(&["deploy", "get", "churn", "-o", "json"]).exits(0).json();
    assert_eq!(served["revisions"].as_array().map(Vec::len), Some(4), "{served}");
}

const JUDGED: &str = r#"secrets: [KEY]
triggers: { push: { branches: [main] }, pull_request: {} }
stages:
  train:
    code: [skill]
    run: mkdir out; cp skill out
    outputs: { model: { path: out, type: model } }
  eval:
    evaluates: { model: train.model }
    inputs: { judge: "file:judge" }
    test: { inputs: [judge], files: [score.sh] }
    run: sh score.sh $(sh ask.sh)
    results: rows.csv
    server:
      secrets: [KEY]
      env: { BASE: "5" }
      run: echo "key ${#KEY}"; sh serve.sh $((BASE + $(cat inputs/model/skill) + $(cat inputs/judge/bias)))
  gate:
    gate:
      results: eval
      against: { model: churn@champion, if-none: absolute }
      checks: { accuracy: { metric: correct, min: 0.3, margin: 3pt } }
      promote: { model: train.model, to: churn@champion }
"#;

#[test]
#[ignore = "long: several runs that each start servers"]
fn judge_of_an_evaluation_gets_each_sides_model_and_todays_test_also_in_a_pull_request() {
    if skip_without(&["git"]) {
        return;
    }
    let cluster = Cluster::builder(BINARY).agents(1).start();
    cluster.set_secret("KEY", "a long enough key");
    let project = project_on(cluster, JUDGED);
    let pipeline = format!("{HEAD}{JUDGED}");
    let own = [("runyard.yaml", pipeline.as_str()), ("skill", "50"), ("judge/bias", "0")];
    let repository =
        Repository::connect(&project.cluster, MockKind::GitHub, "churn", &[SCRIPTS, own].concat());
    project.cluster.cli(&project.folder, &["repos", "poll", "churn"]).exits(0);
    assert_eq!(project.cluster.wait_over("churn-1", TIMEOUT)["state"], "succeeded");

    let changes = [("skill", "60"), ("judge/bias", "20")];
    let name = repository.run_of(repository.open(MockPullRequest::new("better"), &changes));
    let record = project.record(&project.cluster.wait_over(&name, TIMEOUT));
    assert_estimate(condition(&record, "min"), 0.85);
    assert_estimate(condition(&record, "margin"), 0.1);
    wait_for("a server without the secret", TIMEOUT, || {
        let log =
            project.cluster.cli(&project.folder, &["logs", &format!("{name}/eval"), "--no-follow"]);
        if log.stdout.contains("server | key 0") { Ok(()) } else { Err(log.to_string()) }
    });

    write_files(&project.folder, &own);
    let released = project.run(&changes, PASSED);
    assert_estimate(condition(&project.record(&released), "margin"), 0.1);
}

#[test]
fn what_only_the_servers_script_reads_reaches_it_and_its_cache_key() {
    let stages = r#"params: { tone: mild }
stages:
  other: { run: echo "$RUNYARD_PARAM_TONE" }
  work:
    code: [ask.sh]
    cache: true
    matrix: { axes: { conf: [a.conf] } }
    run: echo "answer=$(sh ask.sh)" >>"$RUNYARD_OUTPUT"
    server: { run: sh start.sh }
"#;
    let project = project_on(Cluster::shared(BINARY), stages);
    let answer = |files: &[(&str, &str)]| {
        tasks(&project.run(files, PASSED), "work")[0]["values"]["answer"].clone()
    };
    let start = r#"sh serve.sh "$RUNYARD_PARAM_TONE" $(cat "$RUNYARD_MATRIX_CONF")"#;
    assert_eq!(answer(&[("start.sh", start), ("a.conf", "one")]), "mild one");
    assert_eq!(answer(&[("a.conf", "two")]), "mild two");
}

#[test]
fn sweep_replays_no_early_stop_after_its_server_has_changed() {
    let stages = r#"stages:
  search:
    code: [ask.sh]
    run: |
      score=$(sh ask.sh)
      for step in 1 2 3 4; do
        echo "{\"step\":$step,\"score\":$score}" >>"$RUNYARD_METRICS"
        if [ $score -lt 0 ]; then sleep 20; fi
      done
    tune:
      method: grid
      parallel: 1
      metric: { name: score, goal: max }
      parameters: { flag: { values: [1, 2] } }
      early-stop: { type: asha, min-step: 1, max-step: 4, eta: 2 }
    server: { env: { SECOND: "-1" }, run: 'sh serve.sh $((RUNYARD_PARAM_FLAG == 1 ? 4 : SECOND))' }
  best:
    env: { FLAG: "${{ search.best.params.flag }}" }
    run: echo "flag=$FLAG" >>"$RUNYARD_OUTPUT"
"#;
    let project = project_on(Cluster::shared(BINARY), stages);
    assert_eq!(tasks(&project.run(&[], PASSED), "search")[1]["trial"], "stopped");

    let changed =
        project.run(&[("runyard.yaml", &format!("{HEAD}{}", stages.replace("-1", "9")))], PASSED);
    assert_eq!(tasks(&changed, "best")[0]["values"]["flag"], "2");
}

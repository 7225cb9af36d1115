//! Tests evaluations that are clients of a deploy stage's server.

use std::time::Duration;

use runyard_harness::{Cluster, skip, skip_without, wait_for, write_files};
use runyard_test_forge::{MockKind, MockPullRequest};

use super::{BINARY, FAILED, PASSED, Project, REJECTED, assert_estimate, condition, tasks};
use crate::ci::mock_forge::Repository;

const TIMEOUT: Duration = Duration::from_secs(60);
const NODE: &str = "node-1";

const PIPELINE: &str = r#"version: 3
name: churn
secrets: [SERVER_KEY]
defaults: { resources: { cpu: 0.1 } }
stages:
  train:
    code: [skill]
    run: mkdir out; cp skill out
    outputs: { model: { path: out, type: model } }
  eval:
    evaluates: { model: train.model }
    server: production
    code: [eval.sh]
    env: { http_proxy: "http://127.0.0.1:0" }
    run: sh -e eval.sh
    results: rows.csv
  gate:
    gate:
      results: eval
      against: { model: churn@champion, if-none: absolute }
      checks: { accuracy: { metric: correct, min: 0.3, margin: 3pt } }
      promote: { model: train.model, to: churn@champion }
  production:
    needs: gate
    code: [serve.sh, prompt]
    secrets: [SERVER_KEY]
    resources: { cpu: 0.1, gpu: 1 }
    deploy:
      name: churn
      model: churn@champion
      run: sh -e serve.sh
      ready: { path: /score, warm-up: warm-up.jsonl }
"#;

/// Serves the percentage of correct answers, which depends on the model and the prompt.
const SERVER: &str = r#"echo "key ${#SERVER_KEY} $SERVER_KEY on ${RUNYARD_DEVICES:+a GPU}"
echo $(($(cat "$RUNYARD_MODEL/skill") + $(cat prompt))) >score
exec python3 -S -m http.server --bind "$HOST" "$PORT"
"#;

const CLIENT: &str = r#"test -z "$SERVER_KEY"
score=$(python3 -S -c "import urllib.request as r; print(int(r.urlopen('$RUNYARD_SERVER_URL/score').read()))")
seq 500 | awk -v score=$score 'BEGIN { print "id,correct" } { print $1 "," ($1 % 100 < score) }' >rows.csv
"#;

const FILES: [(&str, &str); 5] = [
    ("runyard.yaml", PIPELINE),
    ("serve.sh", SERVER),
    ("warm-up.jsonl", r#"{"path": "/score?warm"}"#),
    ("skill", "50"),
    ("prompt", "0"),
];

/// Returns a project with one GPU for a replica and one for an evaluation.
fn project() -> Project {
    let cluster = Cluster::builder(BINARY).agents(1).gpus(2).gateway().start();
    cluster.set_secret("SERVER_KEY", "a long enough key");
    let project = Project::on(cluster, "", CLIENT);
    write_files(&project.folder, &FILES);
    project
}

/// Waits until the log of the run's evaluation contains `text`, and returns it.
fn wait_for_log(project: &Project, run: &str, text: &str) -> String {
    let task = format!("{run}/eval");
    wait_for(text, TIMEOUT, || {
        let log = project.cluster.cli(&project.folder, &["logs", &task, "--no-follow"]);
        if log.stdout.contains(text) { Ok(log.stdout) } else { Err(log.to_string()) }
    })
}

fn wait_for_shims(project: &Project, count: usize) {
    wait_for("the number of shims", TIMEOUT, || match project.cluster.shims(NODE) {
        shims if shims == count => Ok(()),
        shims => Err(shims.to_string()),
    });
}

#[test]
fn each_side_is_scored_through_its_own_server_and_a_broken_server_fails_with_its_log() {
    let project = project();
    let first = project.run(&[], PASSED);
    assert!(project.record(&first)["unopened_model"].is_null(), "{first}");
    let log = wait_for_log(&project, "churn-1", "GET /score?warm");
    assert!(log.contains("server | key 17 ") && log.contains("on a GPU"), "{log}");
    assert!(!log.contains("a long enough key"), "{log}");

    let worse = project.run(&[("prompt", "-10")], REJECTED);
    assert_estimate(condition(&project.record(&worse), "margin"), -0.1);
    assert_eq!(tasks(&worse, "eval.champion")[0]["cached"], true, "{worse}");
    let watched = project.cluster.cli(&project.folder, &["watch", "churn-2", "--exit-status"]);
    watched.exits(REJECTED);

    // Today's client now runs against the released server.
    let longer = project.run(&[("eval.sh", &CLIENT.replace("500", "600"))], REJECTED);
    let record = project.record(&longer);
    assert_eq!(record["champion"]["examples"], 600);
    assert_estimate(condition(&record, "margin"), -0.1);

    let broken = project.run(&[("serve.sh", "echo unknown flag; exit 2")], FAILED);
    let reason = tasks(&broken, "eval")[0]["reason"].to_string();
    assert!(reason.contains("the server of `production` did not start: exit status 2"), "{reason}");
    wait_for_log(&project, "churn-4", "server | unknown flag");
    wait_for_shims(&project, 1);
}

/// Returns a project whose evaluation has no deployment to wait for, because its gate rejects.
fn rejecting_project(server: &str) -> Project {
    let project = Project::on(Cluster::builder(BINARY).agents(1).start(), "", CLIENT);
    let pipeline = PIPELINE.replace("secrets: [SERVER_KEY]", "").replace(", gpu: 1", "");
    let pipeline = pipeline.replace("min: 0.3", "min: 0.9");
    write_files(&project.folder, &FILES);
    write_files(&project.folder, &[("runyard.yaml", pipeline.as_str()), ("serve.sh", server)]);
    project
}

#[test]
fn verdict_starts_with_a_server_that_opened_no_file_of_the_model_also_from_the_cache() {
    const FINDING: &str = "the server opened no file of the model";
    let project = rejecting_project(&SERVER.replace("cat \"$RUNYARD_MODEL/skill\"", "echo 50"));

    for name in ["churn-1", "churn-2"] {
        let run = project.cluster.cli(&project.folder, &["run"]).exits(REJECTED).to_string();
        assert!(run.contains(&format!("warning: {name}/eval: {FINDING}")), "{run}");
        let gate =
            project.cluster.cli(&project.folder, &["gate", "show", name, "-o", "json"]).json();
        let text = gate["text"].as_str().expect("a report");
        assert!(text.starts_with("warning: In the candidate's evaluation"), "{text}");
        assert_eq!(text.matches(FINDING).count(), 1, "{text}");
    }
    assert_eq!(tasks(&project.cluster.run("churn-2").expect("a run"), "eval")[0]["cached"], true);
}

#[test]
fn approval_of_an_unopened_model_lasts_until_the_server_changes() {
    const WAITS: i32 = 8;
    let server = SERVER.replace("cat \"$RUNYARD_MODEL/skill\"", "echo 99");
    let project = rejecting_project(&server);
    let run = |files: &[(&str, &str)], exit| {
        write_files(&project.folder, files);
        project.cluster.cli(&project.folder, &["run", "--wait", "--no-promote"]).exits(exit);
    };

    run(&[], WAITS);
    project.cluster.cli(&project.folder, &["approve", "churn-1", "--reason", "remote"]).exits(0);
    run(&[("skill", "60"), ("README.md", "new")], PASSED);
    run(&[("serve.sh", &server.replace("99", "98"))], WAITS);
}

#[test]
#[ignore = "long: a model that is large enough to be shared"]
fn mapping_a_large_model_counts_as_opening_it() {
    const MAP: &str = "python3 -S -c \"import mmap; f = open('$RUNYARD_MODEL/big'); \
                       mmap.mmap(f.fileno(), 0, prot=mmap.PROT_READ)\"\n";
    let ignoring = SERVER.replace("cat \"$RUNYARD_MODEL/skill\"", "echo 50");
    let project = rejecting_project(&ignoring);
    let pipeline = fs_err::read_to_string(project.folder.join("runyard.yaml")).expect("a file");
    let pipeline = pipeline.replace("cp skill out", "head -c 70M /dev/zero >out/big");

    let ignored = project.run(&[("runyard.yaml", pipeline.as_str())], REJECTED);
    let mapped = project.run(&[("serve.sh", &format!("{MAP}{ignoring}"))], REJECTED);
    assert!(project.record(&mapped)["unopened_model"].is_null(), "{mapped}");
    if project.record(&ignored)["unopened_model"].is_null() {
        skip("this kernel does not report a file that is opened through an overlay");
    }
}

#[test]
#[ignore = "long: two rollouts and three gates"]
fn champion_has_the_live_server_and_files_outside_code_count() {
    let project = project();
    let pipeline = PIPELINE.replace("[serve.sh, prompt]", "[serve.sh]").replace(", gpu: 1", "");
    project.run(&[("runyard.yaml", pipeline.as_str())], PASSED);
    write_files(&project.folder, &[("prompt", "20")]);
    project.cluster.cli(&project.folder, &["run", "--wait", "--only", "production"]).exits(0);

    let worse = project.run(&[("prompt", "10")], REJECTED);
    assert_estimate(condition(&project.record(&worse), "margin"), -0.1);

    // The retry compares with the server that the rollback restores.
    project.cluster.cli(&project.folder, &["rollback", "churn"]).exits(0);
    project.cluster.cli(&project.folder, &["retry", "churn-3"]).exits(0);
    let passed = ["watch", "churn-3/gate", "--wait-for", "succeeded"];
    project.cluster.cli(&project.folder, &passed).exits(0);
    assert_estimate(condition(&project.record(&worse), "margin"), 0.1);
    project.cluster.cli(&project.folder, &["cancel", "churn-3"]).exits(0);

    let check =
        "  check: { gate: { results: eval, checks: { a: { metric: correct, min: 0.3 } } } }\n";
    write_files(&project.folder, &[("runyard.yaml", (pipeline + check).as_str())]);
    project.cluster.cli(&project.folder, &["run", "--wait", "--stage", "check"]).exits(0);
    let shown =
        project.cluster.cli(&project.folder, &["gate", "show", "churn-4/check", "-o", "json"]);
    assert_eq!(shown.exits(0).json()["decision"], "passed");
}

#[test]
#[ignore = "long: waits for several timeouts"]
fn server_and_command_end_together() {
    let project = project();
    let by_log = PIPELINE.replace("path: /score, warm-up: warm-up.jsonl", "log: Serving");
    let impatient = PIPELINE.replace("path: /score", "within: 1s, path: /score");
    let limited = PIPELINE.replace("    server:", "    timeout: 2s\n    server:");
    let crashing = "python3 -S -m http.server --bind $HOST $PORT 2>requests &
        until grep -qs GET requests; do sleep 0.1; done; sleep 1; exit 3";
    // Like many tools, this client succeeds whatever becomes of its server.
    let tolerant =
        "until ! python3 -S -c \"import urllib.request as r; r.urlopen('$RUNYARD_SERVER_URL')\"
        do :; done; printf 'id,correct\\n1,0\\n' >rows.csv";
    let by_path = PIPELINE.to_owned();
    let failing = format!(
        "(until grep -qs '404 -' requests; do sleep 0.1; done; rm score) &\nexec 2>requests\n{SERVER}"
    );
    let breaking = "get() { python3 -S -c \"import urllib.request as r; r.urlopen('$RUNYARD_SERVER_URL/$1')\"; }
        get unknown || while get score; do :; done";
    let stuck = format!("{tolerant}; sleep 600");

    for (pipeline, server, client, expected) in [
        (
            &impatient,
            "sleep 600",
            CLIENT,
            "did not start: not ready within 1s: GET /score: connection refused; if",
        ),
        (&limited, SERVER, "sleep 600", "timed out after 2s"),
        (&by_path, failing.as_str(), breaking, "no longer ready when the command ended (GET"),
        (&by_log, SERVER, "exit 4", "exit status 4"),
        (&by_log, crashing, tolerant, "ended while the command ran: exit status 3"),
        (&by_log, crashing, stuck.as_str(), "ended while the command ran: exit status 3"),
    ] {
        let files =
            [("runyard.yaml", pipeline.as_str()), ("serve.sh", server), ("eval.sh", client)];
        let run = project.run(&files, FAILED);
        assert!(tasks(&run, "eval")[0]["reason"].to_string().contains(expected), "{run}");
        wait_for_shims(&project, 0);
    }

    write_files(&project.folder, &[("serve.sh", "echo loading; sleep 600")]);
    project.cluster.cli(&project.folder, &["run", "--detach"]).exits(0);
    wait_for_log(&project, "churn-7", "server | loading");
    project.cluster.cli(&project.folder, &["cancel", "churn-7"]).exits(0);
    wait_for_shims(&project, 0);
    wait_for("the removal of the servers' directories", TIMEOUT, || {
        let entries = fs_err::read_dir(project.cluster.agent_dir(NODE).join("workers"));
        let mut names = entries.expect("a directory").flatten().map(|entry| entry.file_name());
        let left = names.find(|name| name.to_string_lossy().ends_with("-server"));
        left.map_or(Ok(()), |name| Err(format!("{name:?}")))
    });
}

#[test]
fn evaluation_survives_restarts_of_the_agent_while_its_server_starts_and_when_it_ends() {
    let mut project = project();
    let hold = project.cluster.hold();
    let input = hold.named_in("    inputs: { hold: { from: 'mount:HOLD', at: hold } }\n");
    let pipeline = PIPELINE.replace("    server:", &format!("{input}    server:"));
    let server = format!("echo loading in $PWD; until [ -e loaded ]; do sleep 0.1; done\n{SERVER}");
    let client = format!("until [ -e hold/go ]; do sleep 0.1; done\n{CLIENT}");
    write_files(
        &project.folder,
        &[("runyard.yaml", &pipeline), ("serve.sh", &server), ("eval.sh", &client)],
    );
    project.cluster.cli(&project.folder, &["run", "--detach", "--no-promote"]).exits(0);

    let log = wait_for_log(&project, "churn-1", "server | loading");
    let (_, work_dir) =
        log.lines().find_map(|line| line.split_once("loading in ")).expect("a directory");
    project.cluster.kill(NODE);
    fs_err::write(format!("{work_dir}/loaded"), "").expect("a file");
    project.cluster.start(NODE);

    wait_for_log(&project, "churn-1", "the server is ready");
    project.cluster.kill(NODE);
    hold.release();
    wait_for_shims(&project, 1);
    project.cluster.start(NODE);

    let run = project.cluster.wait_over("churn-1", TIMEOUT);
    assert_eq!(tasks(&run, "eval")[0]["state"], "succeeded", "{run}");
    assert_eq!(tasks(&run, "eval")[0]["attempts"].as_array().map(Vec::len), Some(1), "{run}");
    assert!(!run.to_string().contains("opened no file"), "{run}");
    assert_eq!(wait_for_log(&project, "churn-1", "loading").matches("loading").count(), 1);
    wait_for_shims(&project, 0);
}

#[test]
#[ignore = "long: a release and two pull requests"]
fn pull_request_is_judged_through_servers_that_lack_the_secrets_of_a_release() {
    if skip_without(&["git"]) {
        return;
    }
    let project = project();
    let cli = |args: &[&str]| project.cluster.cli(&project.folder, args).exits(0);
    let triggers = "triggers: { push: { branches: [main] }, pull_request: {} }\nstages:";
    let pipeline = PIPELINE.replace("stages:", triggers);
    let own = [("runyard.yaml", pipeline.as_str()), ("eval.sh", CLIENT)];
    let files = [FILES.as_slice(), own.as_slice()].concat();
    let repository = Repository::connect(&project.cluster, MockKind::GitHub, "churn", &files);
    cli(&["repos", "poll", "churn"]);
    assert_eq!(project.cluster.wait_over("churn-1", TIMEOUT)["state"], "succeeded");

    for (branch, prompt, status, change) in
        [("worse", "-10", "failure", -0.1), ("better", "10", "success", 0.1)]
    {
        let pull = repository.open(MockPullRequest::new(branch), &[("prompt", prompt)]);
        let name = repository.run_of(pull);
        let run = project.cluster.wait_over(&name, TIMEOUT);
        assert_estimate(condition(&project.record(&run), "margin"), change);
        repository.wait_status(pull, status, "");
        wait_for_log(&project, &name, "server | key 0 ");
    }
    let deployment = cli(&["deploy", "get", "churn", "-o", "json"]).json();
    assert_eq!(deployment["revisions"].as_array().map(Vec::len), Some(1), "{deployment}");
}

#[test]
#[ignore = "long: a further release"]
fn champion_that_was_evaluated_without_a_server_gets_the_one_that_its_run_deployed() {
    let project = project();
    let direct = PIPELINE.replace("    server: production\n", "");
    let scorer = format!("score=50\n{}", CLIENT.lines().last().expect("a line"));
    project.run(&[("runyard.yaml", &direct), ("eval.sh", &scorer)], PASSED);

    let files = [("runyard.yaml", PIPELINE), ("eval.sh", CLIENT), ("prompt", "-10")];
    let worse = project.run(&files, REJECTED);
    assert_estimate(condition(&project.record(&worse), "margin"), -0.1);
}

#[test]
#[ignore = "long: keeps a CPU busy"]
fn cpu_time_of_the_server_counts_for_the_run() {
    let busy = "python3 -S -c 'import time\nwhile time.process_time() < 2: pass'; exit 1";
    let run = project().run(&[("serve.sh", busy)], FAILED);
    assert!(run["cpu_ms"].as_u64().is_some_and(|ms| ms >= 1_900), "{run}");
}

//! Continues the runs and the deployment that every recording has.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use runyard_harness::{http_get, http_request, wait_for};
use serde::Deserialize;
use serde_json::Value;

use crate::answers::shape_differences;
use crate::cluster::{ALICE, RecordedCluster, TIMEOUT};
use crate::ranker::Ranker;
use crate::release::{OLDEST_PROGRAMS, Release, read_tree};

/// An entry of `metrics.json`.
#[derive(Debug, Deserialize)]
struct MetricFamily {
    r#type: String,
    labels: Vec<String>,
}

pub(crate) fn assert_work_resumes_and_new_pipelines_run(cluster: &RecordedCluster) {
    assert_shim_files_are_collected(cluster);
    assert_deployment_serves(cluster, "90");
    assert_user_token_secret_and_variables(cluster, &cluster.release);
    if cluster.release.is_since(OLDEST_PROGRAMS) {
        assert_shapes(cluster, &cluster.release);
        assert_metrics(cluster, &cluster.release, cluster.agent_metrics.expect("an agent"));
    }
    assert_retry_resumes_from_checkpoint(cluster);
    assert_new_model_is_deployed_and_rolled_back(cluster);
}

/// One stage ended while the recorded agent was down. Its exit, log and output are only in the agent's directory.
fn assert_shim_files_are_collected(cluster: &RecordedCluster) {
    let run = "waits-1 --project in-flight";
    cluster.wait_succeeded(run);
    let described = cluster.json(&format!("describe {run}"));
    let attempts = task(&described, "work")["attempts"].as_array().map(Vec::len);
    assert_eq!(attempts, Some(1), "{described:#}");
    let log = cluster.cli("logs waits-1/work --project in-flight").exits(0).stdout;
    assert_eq!(log, "waiting\nfinished while the agent was down\n");
    cluster.cli(&format!("artifacts get {run} --into ../late")).exits(0);
    assert_eq!(read_tree(&cluster.path("late"))["work/result/result"], b"late result\n");
}

/// Waits until the gateway answers with the model of this quality.
fn assert_deployment_serves(cluster: &RecordedCluster, quality: &str) {
    wait_for("the deployment to answer", TIMEOUT, || {
        let deployment = cluster.json("deploy get churn");
        let mut revisions = deployment["revisions"].as_array().into_iter().flatten();
        let revision = revisions.find(|it| it["number"] == deployment["serving_revision"]);
        if revision.is_none_or(|revision| revision["replicas"][0]["ready"] != true) {
            return Err(deployment.to_string());
        }
        let url = deployment["addresses"][0].as_str().expect("the gateway's URL");
        let gateway = url.split('/').nth(2).and_then(|host| host.parse().ok()).expect("an address");
        match http_request(gateway, "/churn/quality") {
            Ok((200, body)) if body.trim() == quality => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
}

/// Runs `probe.yaml` as Alice. It prints the secret's checksum and the names of a stage's variables.
fn assert_user_token_secret_and_variables(cluster: &RecordedCluster, release: &Release) {
    cluster.cli_as(ALICE, "user set mallory --role admin --all-projects").exits(4);
    let probe = cluster.upgraded_pipeline("probe.yaml");
    cluster.cli_as(ALICE, &format!("run -f {probe} -d")).exits(0);
    cluster.wait_succeeded("probe-1");
    assert_eq!(cluster.json("describe probe-1")["principal"], "alice");

    let log = cluster.cli_as(ALICE, "logs probe-1/probe").exits(0).stdout;
    let recorded = fs_err::read_to_string(release.path("probe.txt")).expect("the recorded log");
    let missing = recorded.lines().filter(|line| !log.lines().any(|current| current == *line));
    let missing: Vec<_> =
        missing.map(|line| format!("probe.yaml did not print `{line}`")).collect();
    release.assert_no_differences(&missing);
}

/// Compares the keys and types of answers whose values depend on the host or the time.
fn assert_shapes(cluster: &RecordedCluster, release: &Release) {
    let mut pending: BTreeMap<String, Value> = release.json("shapes.json");
    // Some fields appear only with the agent's first telemetry.
    wait_for("the recorded fields", TIMEOUT, || {
        let mut report = Vec::new();
        pending.retain(|query, shape| {
            let current = if query.starts_with('/') {
                serde_json::from_str(&cluster.https_get(query)).expect("JSON")
            } else {
                // The exit code of `doctor` depends on the host.
                cluster.cli(&format!("{query} -o json")).json()
            };
            let mut differences = shape_differences(shape, &[&current], "");
            // The only recorded note was "unproven", which is a field of its own.
            differences.retain(|difference| !difference.contains("status_notes is missing"));
            report.extend(differences.iter().map(|difference| format!("`{query}`: {difference}")));
            !differences.is_empty()
        });
        if report.is_empty() { Ok(()) } else { Err(format!("\n{}", report.join("\n"))) }
    });
}

fn assert_metrics(cluster: &RecordedCluster, release: &Release, agent: SocketAddr) {
    const PATH: &str = "/metrics?names=dcgm";
    let recorded: BTreeMap<String, BTreeMap<String, MetricFamily>> = release.json("metrics.json");
    wait_for("the recorded metrics", TIMEOUT, || {
        let mut missing = missing_metrics(&recorded["coordinator"], &cluster.https_get(PATH));
        missing.extend(missing_metrics(&recorded["agent"], &http_get(agent, PATH).1));
        if missing.is_empty() { Ok(()) } else { Err(missing.join("\n")) }
    });
}

fn missing_metrics(families: &BTreeMap<String, MetricFamily>, exposition: &str) -> Vec<String> {
    let mut missing = Vec::new();
    for (name, family) in families {
        let declaration = format!("# TYPE {name} {}\n", family.r#type);
        let Some((_, rest)) = exposition.split_once(&declaration) else {
            missing.push(format!("the {} {name} is missing", family.r#type));
            continue;
        };
        let samples = rest.split("# TYPE ").next().unwrap_or_default().replace('{', ",");
        let lacks = |label: &&String| !samples.contains(&format!(",{label}=\""));
        missing.extend(
            family.labels.iter().filter(lacks).map(|label| format!("{name} lacks `{label}`")),
        );
    }
    missing
}

fn assert_retry_resumes_from_checkpoint(cluster: &RecordedCluster) {
    cluster.cli("retry fails-2").exits(0);
    cluster.wait_succeeded("fails-2");
    let log = cluster.cli("logs fails-2/train").exits(0).stdout;
    assert!(log.contains("resumed from step 7"), "{log}");
}

/// Trains a better model. The gate compares it with the recorded champion, whose file had version 1.
fn assert_new_model_is_deployed_and_rolled_back(cluster: &RecordedCluster) {
    let client = Ranker::new(cluster, "default");
    // A margin on a time needs this key.
    client.edit("churn.yaml", "    results: rows.csv", "    cache: true\n    results: rows.csv");
    client.upgrade_and_submit("churn.yaml", "-p quality=100");
    client.wait_succeeded("churn-4");
    client.assert_compared("churn-4", "margin", "pass", [1.0, 0.9]);
    assert_deployment_serves(cluster, "100");

    client.cli("rollback churn --reason complaints --yes").exits(0);
    assert_deployment_serves(cluster, "90");
}

/// Returns the first task of a stage in the answer of `describe`.
pub(crate) fn task<'a>(run: &'a Value, stage: &str) -> &'a Value {
    let mut stages = run["stages"].as_array().into_iter().flatten();
    let found = stages.find(|candidate| candidate["name"] == stage);
    &found.unwrap_or_else(|| panic!("no stage {stage} in {run:#}"))["tasks"][0]
}

//! Tests for `runyard why`: scheduling reasons, task grouping, failures and lineage.

use super::*;

fn look() -> RenderOptions {
    RenderOptions { now_ms: 100_000, wide: false, width: None, color: false }
}

#[test]
fn why_shows_node_count_per_reason() {
    let reason = |reason: &str, nodes, holder: &str| v1::Reason {
        reason: reason.into(),
        nodes,
        examples: vec!["gpu-01".into()],
        holders: if holder.is_empty() { Vec::new() } else { vec![holder.into()] },
    };
    let response = v1::WhyResponse {
        task: "digits-1/train".into(),
        state: "queued".into(),
        sentence: "0 of 9 nodes can take it".into(),
        nodes_total: 9,
        reasons: vec![
            reason("both GPUs are busy", 7, "churn-3/train.1:0"),
            reason("cordoned (new fan)", 2, ""),
        ],
        position: 3,
        cheapest_change: "2 GPUs in place of 4".into(),
        ..Default::default()
    };
    let why = ExplanationList(vec![TaskExplanation {
        response,
        similar_tasks: 57,
        ..Default::default()
    }]);
    insta::assert_snapshot!(why.text(&look()).expect("text"));
}

#[test]
fn holder_is_described_by_user_run_and_amounts() {
    let holder = v1::ResourceHolder {
        project: "vision".into(),
        user: "ada".into(),
        run: "digits-4".into(),
        gpu_thousandths: 2_500,
        cpu_milli: 1_000,
        ..Default::default()
    };
    assert_eq!(describe_holder(&holder), "held by ada (digits-4 in vision): 2.5 GPUs, 1 CPU");
    let hidden = v1::ResourceHolder { hidden: true, has_reservation: true, ..Default::default() };
    assert_eq!(describe_holder(&hidden), "held by other projects: a reservation");
}

#[test]
fn why_explains_each_failure_and_wait_or_else_the_target() {
    let keys = |state: &str, kinds: &[&str], subpath: &str| -> Vec<String> {
        let group = |kind: &&str| v1::TaskGroup {
            kind: (*kind).into(),
            stage: "a".into(),
            target: (*kind).into(),
            ..Default::default()
        };
        let task_groups = kinds.iter().map(group).collect();
        let run = v1::Run { state: state.into(), task_groups, ..Default::default() };
        let target = RunTarget { run: "d-1".into(), subpath: subpath.into() };
        select_queries(&run, &target).into_iter().map(|query| query.key).collect()
    };
    assert_eq!(keys("failed", &["failure", "failure", "warning"], ""), ["failure", "failure"]);
    assert_eq!(keys("running", &["failure", "wait", "progress"], "a"), ["failure", "wait"]);
    assert_eq!(keys("running", &["failure", "progress"], ""), ["failure", "d-1"]);
    assert_eq!(keys("failed", &["failure"], "b"), ["d-1/b"]);
}

#[test]
fn a_failure_shows_its_exit_and_its_last_lines() {
    let response = v1::WhyResponse {
        task: "digits-1/train".into(),
        state: "failed".into(),
        sentence: "it failed: exit code 3\nits one attempt, on gpu-01: exit code 3 after 12s"
            .into(),
        attempt: "digits-1/train.1".into(),
        log: "digits-1/train.1:0".into(),
        next: "runyard logs digits-1/train".into(),
        ..Default::default()
    };
    let last_lines = vec!["Traceback".into(), "ValueError: \u{1b}[31mbad".into()];
    let whys =
        ExplanationList(vec![TaskExplanation { response, last_lines, ..Default::default() }]);
    insta::assert_snapshot!(whys.text(&look()).expect("text"));
    let json = whys.json().expect("json");
    assert_eq!(json["items"][0]["last_lines"][0], "Traceback");
}

#[test]
fn model_version_shows_its_lineage() {
    let event = |at_ms, message: &str, subject: &str| v1::Event {
        at_ms,
        message: message.into(),
        subject: subject.into(),
        ..Default::default()
    };
    let record = r#"{"format":1,"checks":[{"name":"accuracy","verdict":"pass","difference":0.0123,
        "interval":[-0.004,0.0286],"margin":0.02,"n":899,"details":{"b":3}}]}"#;
    let lineage = lineage::LineageView(v1::LineageResponse {
        model: "digits".into(),
        version: 2,
        aliases: vec!["champion".into()],
        run: "digits-2".into(),
        git: Some(v1::Git {
            commit: "0123456789abcdef".into(),
            branch: "main".into(),
            author: "Ada <ada@example.org>".into(),
            subject: "search C".into(),
            ..Default::default()
        }),
        principal: "ada".into(),
        params: [("model", "svc"), ("lr", "0.1")].map(|(k, v)| (k.to_owned(), v.to_owned())).into(),
        code_root: "ab".repeat(32),
        data: vec![v1::DataInput {
            stage: "prepare".into(),
            name: "raw".into(),
            source: "file:data/raw.csv".into(),
            root: "cd".repeat(32),
        }],
        evaluation_root: "ef".repeat(32),
        evaluation_rows: 899,
        gate_task: "digits-2/gate".into(),
        gate_record: "01".repeat(32),
        gate_json: record.into(),
        events: vec![event(1_000, "promoted to champion", "digits@2"), event(2_000, "", "digits")],
        status: "serving".into(),
        ..Default::default()
    });
    insta::assert_snapshot!(lineage.text(&look()).expect("text"));
}

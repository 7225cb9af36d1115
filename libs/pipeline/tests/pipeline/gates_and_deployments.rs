//! Tests each validation rule for gates, evaluations and deployments with valid and invalid files.

use crate::common::{
    accepted, clean, codes, deploy, name, only, parsed_deploy, refused, task, with_stages,
    with_task,
};
use runyard_pipeline::{Missing, OnFail, StageKind};
use runyard_types::DurationMs;

const EVALUATED: &str = "  train: { run: x, outputs: { model: out, other: o2 } }\n  eval: { run: x, evaluates: { model: train.model }, results: r.csv, test: { files: s.py } }\n";

fn gate(block: &str) -> String {
    with_stages(&format!("{EVALUATED}  gate: {{ gate: {{ {block} }} }}\n"))
}

#[test]
fn gate_stage_parses_checks_and_promotes_the_evaluated_model() {
    let pipeline = clean(&gate(
        "results: eval, against: churn@7, checks: { a: { metric: m, stat: p95, goal: min, max: 30, margin: 0, alpha: 1%, by: country, method: order-statistics, on-fail: warn }, b: { metric: m, min: 1 } }, correct: bh, inconclusive: ask, promote: { model: train.model, to: churn@champion }",
    ));
    let StageKind::Gate(gate_) = &pipeline.stages[2].kind else { panic!("a gate") };
    let check = &gate_.checks[&name("a")];
    assert_eq!((check.max, check.margin, check.alpha), (Some(30.0), Some(0.0), 0.01));
    assert_eq!((check.on_fail, check.by.as_deref()), (OnFail::Warn, Some("country")));
    let ok = "checks: { a: { metric: m, min: 90% } }";
    for (block, code) in [
        (format!("results: train, {ok}"), "RY0208"),
        (format!("results: nobody, {ok}"), "RY0201"),
        ("results: eval".to_owned(), "RY0107"),
        ("results: eval, checks: {}".to_owned(), "RY0113"),
        ("results: eval, checks: { a: { metric: m } }".to_owned(), "RY0107"),
        ("results: eval, checks: { a: { metric: correct, margin: 1pt } }".to_owned(), "RY0112"),
        ("results: eval, checks: { a: { metric: m, min: 2, max: 1 } }".to_owned(), "RY0113"),
        ("results: eval, checks: { a: { metric: m, min: x } }".to_owned(), "RY0106"),
        ("results: eval, checks: { a: { metric: m, min: .nan } }".to_owned(), "RY0106"),
        ("results: eval, checks: { a: { metric: m, min: 1, alpha: 0.5 } }".to_owned(), "RY0113"),
        ("results: eval, checks: { a: { metric: m, min: 1, stat: p100 } }".to_owned(), "RY0113"),
        (
            "results: eval, against: m@c, checks: { a: { metric: m, margin: -1 } }".to_owned(),
            "RY0113",
        ),
        (
            "results: eval, against: m@c, checks: { a: { metric: m, margin: 2% } }".to_owned(),
            "RY0113",
        ),
        (format!("results: eval, against: m, {ok}"), "RY0114"),
        (format!("results: eval, {ok}, promote: {{ model: train.other, to: m@c }}"), "RY0208"),
        (format!("results: eval, {ok}, promote: {{ model: train.model, to: m@3 }}"), "RY0114"),
        (format!("results: eval, {ok}, correct: bonferroni"), "RY0113"),
        ("results: eval, checks: { a: { metric: m, min: 1, method: foo } }".to_owned(), "RY0113"),
    ] {
        let found = codes(&gate(&block));
        assert_eq!(found, [code], "{block}");
    }
    let bare = with_stages(
        "  eval: { run: x, results: r.csv }\n  gate: { gate: { results: eval, against: m@c, checks: { a: { metric: correct, margin: 1pt } } } }\n",
    );
    assert_eq!(codes(&bare), ["RY0208"]);
    accepted(&bare.replace("against: m@c", "against: { model: m@c, stored: allow }"));
    let promoted = "promote: { model: train.model, to: m@c }";
    for block in
        [format!("results: eval, {ok}, {promoted}"), format!("results: eval, against: m@c, {ok}")]
    {
        let many = gate(&block)
            .replace("train: { run: x", "train: { matrix: { axes: { s: [1, 2] } }, run: x");
        assert!(
            only(&many).contains("RY0208 `train` has a matrix, so it produces multiple models"),
            "{}",
            only(&many)
        );
    }
    // An auxiliary input is not the evaluated model, so it cannot be promoted.
    let helps = gate(&format!("results: eval, {ok}, promote: {{ model: train.other, to: m@c }}"))
        .replace("results: r.csv", "inputs: { words: train.other }, results: r.csv");
    assert!(only(&helps).contains("does not evaluate it"), "{}", only(&helps));
    let many = gate(&format!("results: eval, against: m@c, {ok}"))
        .replace("results: r.csv", "results: r.csv, matrix: { axes: { suite: [clean, ood] } }");
    clean(&many);
    clean(&gate(
        "results: eval, against: { model: m@c, if-none: absolute }, checks: { a: { metric: correct, margin: 1pt } }",
    ));
}

#[test]
fn results_key_parses_files_and_options() {
    let results = |text: &str| task(&format!("results: {text}")).results.expect("results");
    assert_eq!(results("[a.csv, 'b/*.jsonl']").files, ["a.csv", "b/*.jsonl"]);
    let full = results("{ files: a.csv, id: key, error-rows: drop, missing: drop <= 1% }");
    assert_eq!(full.missing, Missing::Drop { at_most: 0.01 });
    assert_eq!(codes(&with_task("results: { missing: some }")), ["RY0113"]);
    assert_eq!(codes(&with_task("results: ../r.csv")), ["RY0111"]);
    assert_eq!(results("'out/*.Parquet'").files, ["out/*.Parquet"]);
    let own = clean(&with_stages("  a: { run: x, evaluates: { m: 'model://m@c' } }\n"));
    assert_eq!(own.stages[0].kind, StageKind::Evaluation);
}

#[test]
fn basic_deployment_keys_change_no_serving_option() {
    let defaults = parsed_deploy(&deploy("")).options;
    let parsed = |lines: &str| {
        let deploy = parsed_deploy(&deploy(lines));
        assert_eq!(deploy.options, defaults, "{lines}");
        deploy
    };
    assert_eq!(parsed("rollout: { steps: [], hold: 1m }").canary, None);
    assert_eq!(parsed("").canary, None);
    assert_eq!(parsed("rollout: { steps: [100%] }").canary, None);
    let canary =
        parsed("rollout: { strategy: canary, steps: [0.5%], hold: 5s }").canary.expect("one");
    assert_eq!((canary.weight_permille, canary.hold), (5, DurationMs(5_000)));
    let full = parsed(
        "ready: { path: '/health?x=1', within: 5m, warm-up: w.jsonl }, replicas: 2, protocol: http, drain: 1m, keep-warm: 0s",
    );
    assert_eq!((full.replicas, full.keep_warm), (2, DurationMs(0)));
    assert_eq!(full.ready.warm_up.as_deref(), Some("w.jsonl"));
    for (lines, code) in [
        ("rollout: { strategy: recreate, steps: [100%] }", "RY0913"),
        ("rollout: { steps: [50%, 20%] }", "RY0113"),
        ("rollout: { steps: [0%] }", "RY0113"),
        ("rollout: { steps: [120%] }", "RY0113"),
        ("rollout: { steps: [0.05%] }", "RY0113"),
        ("rollout: { steps: [20] }", "RY0113"),
        ("ready: ready", "RY0113"),
        ("protocol: tcp", "RY0915"),
        ("port: 80", "RY0112"),
        ("replicas: 0", "RY0113"),
    ] {
        assert_eq!(codes(&deploy(lines)), [code], "{lines}");
    }
}

#[test]
fn key_of_another_stage_kind_is_rejected() {
    let gate = "gate: { results: e, checks: { a: { metric: m, min: 1 } } }";
    let with = |more: &str| {
        with_stages(&format!("  e: {{ run: x, results: r }}\n  g: {{ {gate}, {more} }}\n"))
    };
    assert_eq!(codes(&with("run: x")), ["RY0112"]);
    assert_eq!(codes(&with("timeout: 1m")), ["RY0112"]);
    assert_eq!(codes(&with("results: x")), ["RY0112"]);
    assert_eq!(codes(&deploy("").replace("s: {", "s: { run: x,")), ["RY0112"]);
}

#[test]
fn container_deployment_may_set_port_and_use_image_command() {
    let file = |defaults: &str, stage: &str, deploy: &str| {
        format!(
            "version: 3\nname: t\ndefaults: {{ {defaults} }}\nstages:\n  s: {{ {stage} deploy: {{ name: d, model: m@c, {deploy} }} }}\n"
        )
    };
    let read = |text: &str| {
        let stage = clean(text).stages.remove(0);
        let StageKind::Deploy(deploy) = stage.kind else { panic!("a deployment") };
        (stage.image.map(|image| image.to_string()), deploy.run, deploy.port)
    };
    let image = Some("docker.io/vllm/vllm-openai:v1".to_owned());
    let vllm = "image: vllm/vllm-openai:v1,";
    assert_eq!(
        read(&file("", vllm, "run: vllm serve, port: 8000")),
        (image.clone(), "vllm serve".into(), Some(8_000))
    );
    assert_eq!(read(&file("", vllm, "port: 8000")), (image.clone(), String::new(), Some(8_000)));
    assert_eq!(read(&file("image: vllm/vllm-openai:v1", "", "run: x")), (image, "x".into(), None));
    for (stage, deploy, code) in [
        ("", "run: x, port: 8000", "RY0112"),
        ("python: r.txt,", "run: x, port: 8000", "RY0112"),
        ("", "replicas: 1", "RY0107"),
        (vllm, "port: 0", "RY0113"),
        (vllm, "port: 65536", "RY0113"),
        (vllm, "port: http", "RY0106"),
    ] {
        assert_eq!(codes(&file("", stage, deploy)), [code], "{stage} {deploy}");
    }
    let found = refused(&file("", "", "run: x, port: 8000"));
    assert!(found[0].help.as_deref().is_some_and(|help| help.contains("$PORT")), "{found:?}");
}

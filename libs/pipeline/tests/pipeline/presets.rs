//! Tests the commands that presets expand to.

use std::process::Command;

use crate::common::{clean, codes, deploy, only, parsed_deploy};

/// Returns a file whose deploy stage has the keys `stage`, and `keys` inside `deploy:`.
fn file(stage: &str, keys: &str) -> String {
    deploy(keys).replace("run: serve,", "").replacen("s: {", &format!("s: {{ {stage}"), 1)
}

/// Returns the arguments after the port that a replica on 0.2 of a GPU passes to its server.
fn arguments(stage: &str, keys: &str) -> Vec<String> {
    arguments_of(&file(stage, keys))
}

fn arguments_of(source: &str) -> Vec<String> {
    let command = parsed_deploy(source).run;
    let output = Command::new("sh")
        .args(["-c", &format!(r"printf '%s\n' {command}")])
        .envs([("PORT", "4711"), ("RUNYARD_GPU_SHARE", "0.2")])
        .output()
        .expect("a shell");

    let printed = String::from_utf8_lossy(&output.stdout);
    printed.lines().skip_while(|word| !word.ends_with("4711")).skip(1).map(str::to_owned).collect()
}

#[test]
fn preset_fills_in_the_missing_keys() {
    for (stage, keys, run, port, path) in [
        ("", "preset: vllm, ready: { within: 1h }", "--served-model-name d", None, "/health"),
        ("resources: { gpu: 2 },", "preset: vllm", "--tensor-parallel-size 2", None, "/health"),
        ("image: a,", "preset: mlflow", "--env-manager local", Some(5_000), "/ping"),
        (
            "",
            "preset: triton",
            "--allow-grpc=false --allow-metrics=false",
            None,
            "/v2/health/ready",
        ),
        ("", "preset: triton, protocol: grpc", "--grpc-port=\"$PORT\"", None, "/v2/health/ready"),
        ("image: a,", "preset: vllm, run: own, port: 80, ready: /up", "own", Some(80), "/up"),
    ] {
        let parsed = parsed_deploy(&file(stage, keys));
        assert!(parsed.run.contains(run), "{}", parsed.run);
        assert_eq!((parsed.port, parsed.ready.path.as_str()), (port, path), "{keys}");
    }
    assert_eq!(codes(&file("shell: python,", "preset: vllm")), ["RY0112"]);
    let with_default = file("", "preset: vllm") + "defaults: { shell: python }";
    assert_eq!(clean(&with_default).stages[0].shell, None);
}

#[test]
fn commands_of_release_0_2_0_are_kept_so_that_no_revision_is_replaced() {
    for (preset, command) in [
        (
            "vllm",
            "vllm serve \"$RUNYARD_MODEL\" --host \"$HOST\" --port \"$PORT\" \
             --served-model-name d --tensor-parallel-size 2",
        ),
        (
            "mlflow",
            "mlflow models serve --model-uri \"$RUNYARD_MODEL\" --env-manager local \
             --host \"$HOST\" --port \"$PORT\"",
        ),
        (
            "triton",
            "tritonserver --model-repository=\"$RUNYARD_MODEL\" --http-address=\"$HOST\" \
             --http-port=\"$PORT\" --allow-grpc=false --allow-metrics=false",
        ),
    ] {
        let parsed = parsed_deploy(&file("resources: { gpu: 2 },", &format!("preset: {preset}")));
        assert_eq!(parsed.run, command);
    }
}

#[test]
fn extra_arguments_reach_the_server_as_written() {
    let keys = r#"preset: mlflow, extra-args: [--a, 0.10, "it's $(id) *", "", '--b={"c": 1}']"#;
    assert_eq!(arguments("", keys), ["--a", "0.10", "it's $(id) *", "", r#"--b={"c": 1}"#]);
}

#[test]
fn preset_follows_the_stage_unless_extra_arguments_override_it() {
    let (fraction, sized) = ("resources: { gpu: 0.2 },", "resources: { gpu: { share: 16GB } },");
    let own_timeout = "env: { MLFLOW_SCORING_SERVER_REQUEST_TIMEOUT: 5 },";
    for (stage, keys, expected) in [
        (fraction, "vllm", "--served-model-name d --gpu-memory-utilization 0.17"),
        (sized, "vllm", "--served-model-name d --gpu-memory-utilization 0.17"),
        (
            fraction,
            "vllm, extra-args: [--gpu_memory_utilization=0.1, --served-model-name, e]",
            "--gpu_memory_utilization=0.1 --served-model-name e d",
        ),
        ("", "vllm, served-name: e", "--served-model-name e"),
        ("", "vllm, extra-args: [--served_model_name=e, -q]", "--served-model-name e d -q"),
        ("resources: { gpu: 4 },", "vllm, extra-args: [-tp, 2]", "--served-model-name d -tp 2"),
        (
            "resources: { gpu: 8 },",
            "vllm, extra-args: [--data_parallel_size=2, -pp, 2]",
            "--served-model-name d --tensor-parallel-size 2 --data_parallel_size=2 -pp 2",
        ),
        ("", "mlflow, gateway: { timeout: 1500ms }", "--timeout 2"),
        ("", "mlflow, gateway: { timeout: 10m }, extra-args: --timeout=5", "--timeout=5"),
        (own_timeout, "mlflow, gateway: { timeout: 10m }", ""),
        ("", "triton, extra-args: --metrics-port=9", "--allow-grpc=false --metrics-port=9"),
    ] {
        assert_eq!(arguments(stage, &format!("preset: {keys}")).join(" "), expected, "{keys}");
    }
}

#[test]
fn extra_arguments_that_would_be_ignored_or_misread_are_refused() {
    for (keys, message) in [
        ("extra-args: --a", "without `preset`"),
        ("preset: vllm, run: own, extra-args: --a", "with `run`"),
        ("preset: vllm, extra-args: --max-model-len 4096", "as one argument"),
        ("preset: vllm, extra-args: [--port, 80]", "away from the address"),
        ("preset: vllm, extra-args: a=$RUNYARD_INPUT_A", "unexpanded"),
        ("preset: vllm, extra-args: '${{ params.a }}'", "unexpanded"),
    ] {
        let found = only(&file("image: a,", keys));
        assert!(found.contains(message), "{keys}: {found}");
    }
}

#[test]
fn vllm_preset_leaves_alone_what_the_config_file_sets() {
    let path = format!("{}/vllm's $config {}", env!("CARGO_TARGET_TMPDIR"), std::process::id());
    let added_flags = |gpu: &str, config: &str| {
        std::fs::write(&path, config).expect("a file");
        let keys = format!("preset: vllm, extra-args: [--config, {path:?}]");
        let source = file(&format!("resources: {{ gpu: {gpu} }},"), &keys);
        let words = arguments_of(&source);
        words[..words.len() - 2].join(" ")
    };

    let with_size = |size: u32| format!("--served-model-name d --tensor-parallel-size {size}");
    let own = "served_model_name: e\n'tensor-parallel-size': 2\ngpu-memory-utilization: 0.1";
    assert_eq!([added_flags("8", own), added_flags("0.2", own)], ["", ""]);
    assert_eq!(added_flags("0.2", ""), "--served-model-name d --gpu-memory-utilization 0.17");

    for (config, size) in [
        ("# served-model-name: e\na:\n  draft_tensor_parallel_size: 1", 8),
        ("data-parallel-size: 2 # not 4\npipeline_parallel_size: '1'", 4),
        (r#"{"data-parallel-size": 2, "pipeline-parallel-size": 2}"#, 2),
        ("data-parallel-size: 16", 1),
    ] {
        assert_eq!(added_flags("8", config), with_size(size), "{config}");
    }
    std::fs::remove_file(&path).expect("it exists");
}

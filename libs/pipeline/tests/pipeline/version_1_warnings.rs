//! Tests of the warnings about faults that version 2 fixes.

use std::process::Command;

use runyard_pipeline::{Diagnostic, version_1_warnings};

use crate::common::{accepted, version_2, with_script, with_stages};

fn warnings(source: &str) -> Vec<Diagnostic> {
    accepted(source);
    let read_file = |path: &str| {
        Some(String::from(match path {
            "serve.txt" => "torch\nvLLM==0.11.0\n",
            "plain.txt" => "torch # not vllm\ndeepspeed-docs\n",
            "poetry.lock" => "name = \"transformers\"\ndeepspeed = [\"deepspeed (>=0.9)\"]\n",
            _ => return None,
        }))
    };
    assert_eq!(version_1_warnings("runyard.yaml", &version_2(source), &read_file), []);
    version_1_warnings("runyard.yaml", source, &read_file)
}

fn codes(script: &str, keys: &str) -> Vec<&'static str> {
    warnings(&with_script(script, keys)).iter().map(|warning| warning.code.as_str()).collect()
}

/// Returns whether `script` succeeds under `shell` when the command `train` fails.
fn succeeds(shell: &[&str], script: &str) -> bool {
    let script = format!("train() {{ return 3; }}\n{script}");
    let output = Command::new(shell[0]).args(&shell[1..]).args(["-c", &script]).output();
    output.expect("the shell starts").status.success()
}

#[test]
fn failure_that_only_version_2_notices_is_reported() {
    for script in [
        "train\necho done",
        "train; exit 0",
        "train 2>&1 | cat",
        "set -e\ntrain | cat",
        "train | cat || exit 1",
        "echo a && train\necho b",
        "echo 'set -e' # set -e\ntrain\necho b",
        "(set -e; echo a)\ntrain\necho b",
        "train\nset -e",
        "(train; echo a)",
        "{ train; } > /dev/null; echo a",
        "if true; then train; fi\necho a",
        "case a in (b) ;; a|c) train;; esac; echo a",
        "for s in 1 2; do if [ $s = 1 ]; then train; fi; done",
        "X=$(train)\necho $X",
        "train <<E\nit's\nE\necho a",
    ] {
        assert!(
            succeeds(&["sh"], script) && !succeeds(&["bash", "-eo", "pipefail"], script),
            "{script:?}"
        );
        let found = warnings(&with_script(script, ""));
        assert!(found.len() == 1 && found[0].message.contains("train"), "{script:?}: {found:?}");
    }
}

#[test]
fn script_that_handles_its_errors_is_not_reported() {
    for script in [
        "train",
        "train > log 2>&1\n",
        "train \\\n  --a 'x; y | z' \\\n  --b \"1\n2\"",
        "# prepare; then | train\ntrain # a; b",
        "set -e\na\nb",
        "set -eux; a; b",
        "set -o errexit\na\nb",
        "set -euo pipefail\na | b\nc",
        "set +e\na\nb",
        "#!/bin/sh\nset -e\na\nb",
        "a && b",
        "a &&\n  b &&\n  c",
        "(\n  a &&\n  b\n) || exit 1\nc",
        "a || exit 1\nb || { echo failed; exit 1; }\nc",
        "a || true\nb",
        "a | grep x || true\nb",
        "a\nstatus=$?\necho done\nexit $status",
        "export A=1\nB=$((1 + 2))\necho start\ntrain",
        "echo x | train",
        "if a | grep -q x; then b; else c; fi",
        "if ! a; then exit 1; fi\nb",
        "until a; do sleep 1; done\nb",
        "for s in 1 2; do train $s || exit; done",
        "server &\ntrain",
        "f() { a; b; }\nf",
        "python - <<'E'\na = 1; b = 2 | 3\nprint(a)\nE\n",
    ] {
        assert_eq!(codes(script, ""), [""; 0], "{script:?}");
    }
}

#[test]
fn deeply_nested_script_does_not_overflow_the_stack() {
    for open in ["(", "{ ", "if ", "\"$(", "f() "] {
        assert_eq!(codes(&open.repeat(50_000), ""), [""; 0]);
    }
}

#[test]
fn warning_points_at_the_command_inside_a_block() {
    let source = with_stages("  a:\n    run: |\n      echo train\n      train\n      echo done\n");
    let label = &warnings(&source)[0].labels[0];
    assert_eq!((label.line, label.column, &source[label.span.clone()]), (7, 7, "train"));
}

#[test]
fn each_exposure_has_its_code() {
    let gpu = |keys: &str| format!("resources: {{ gpu: 1 }}, {keys}");
    for (script, keys, expected) in [
        ("#!/bin/bash\ntrain", String::new(), &["RY0602"][..]),
        ("train && echo done", "args: flags".into(), &["RY0603"]),
        ("cd src && train", "args: flags".into(), &[]),
        ("train", "resources: { gpu: 'A10:2' }".into(), &["RY0605"]),
        ("train", "resources: { gpu: { any: [H100, A100] } }".into(), &[]),
        ("train", "resources: { gpu: { any: [L4, L40, L40S] } }".into(), &[]),
        ("deepspeed train.py", gpu(""), &["RY0606"]),
        ("python -m vllm.entrypoints.openai.api_server", gpu(""), &["RY0606"]),
        ("serve", gpu("image: 'vllm/vllm-openai:v0.11.0'"), &["RY0606"]),
        ("serve", gpu("python: serve.txt"), &["RY0606"]),
        ("serve # not vllm", gpu("python: plain.txt"), &[]),
        ("serve", gpu("python: poetry.lock"), &[]),
        ("vllm serve", gpu("env: { CUDA_VISIBLE_DEVICES: 0 }"), &[]),
        ("vllm serve", String::new(), &[]),
        ("train", "checkpoint: out".into(), &["RY0607"]),
    ] {
        assert_eq!(codes(script, &keys), expected, "{script:?} with {keys}");
    }
    let boolean = |args| warnings(&with_script("train", args).replace("0.1", "false"));
    assert_eq!(boolean("args: flags")[0].code.as_str(), "RY0604");
    assert_eq!(boolean("args: hydra"), []);
}

//! An evaluation's `examples:`.

use runyard_pipeline::{Examples, Stage};

use crate::common::{clean, only};

fn file(keys: &str) -> String {
    format!(
        "version: 3\nname: t\nstages:\n  train: {{ run: x, outputs: {{ model: out }} }}\n  \
         eval: {{ run: x, evaluates: {{ model: train.model }}, {keys} }}\n  \
         gate: {{ gate: {{ results: eval, checks: {{ a: {{ metric: correct, min: 0.5 }} }}, \
         promote: {{ model: train.model, to: m@champion }} }} }}\n  \
         serve: {{ needs: gate, deploy: {{ name: m, model: m@champion, run: x }} }}\n"
    )
}

fn evaluation(keys: &str) -> Stage {
    clean(&file(keys)).stage("eval").expect("exists").clone()
}

#[test]
fn folders_become_part_of_the_test() {
    let examples = "examples: { from: 'val[1]', label-folder: inputs/masks/val }, inputs: { masks: 'mount:/m' }";
    let served = evaluation(&format!("{examples}, server: serve, code: [a.py]"));
    assert_eq!(served.code, ["a.py", r"val\[1\]"]);
    assert_eq!(served.inputs["masks"].at.as_deref(), Some("inputs/masks"));
    assert_eq!(served.outputs[Examples::OUTPUT_NAME].path, Examples::OUTPUT_PATH);

    let loaded = evaluation(&format!("{examples}, test: {{ files: [a.py] }}"));
    let test = loaded.test.expect("is set");
    assert!(
        loaded.code.is_empty() && test.files.contains(r"val\[1\]") && test.inputs.contains("masks")
    );
}

#[test]
fn eight_examples_are_in_flight_through_a_server_and_otherwise_one() {
    let in_flight = |keys| evaluation(keys).examples.expect("is set").in_flight;
    assert_eq!(in_flight("examples: { from: v }, server: serve"), 8);
    assert_eq!(in_flight("examples: { from: v }"), 1);
    assert_eq!(in_flight("examples: { from: v, in-flight: 32 }, server: serve"), 32);
}

#[test]
fn keys_that_do_not_fit_together_are_refused() {
    for (keys, message) in [
        ("examples: { from: t.csv, label: y }", "`label` is for a table, which needs `id`"),
        ("examples: { from: t.csv, id: a, label-folder: m }", "`label-folder` is not for a table"),
        ("examples: { from: ../v }", "escapes the workspace"),
        (
            "examples: { from: t.csv, id: a, where: { b: '${{ git.commit }}' } }",
            "not allowed under `examples`",
        ),
        ("examples: { from: v, in-flight: 0 }", "`in-flight`"),
        ("examples: { from: v }, nodes: 2", "both `examples` and `nodes`"),
        ("examples: { from: v }, outputs: { examples: e }", "adds the output `examples`"),
    ] {
        let found = only(&file(keys));
        assert!(found.contains(message), "{found}");
    }
    let task = "version: 3\nname: t\nstages: { a: { run: x, examples: { from: v } } }";
    assert!(only(task).contains("`examples` needs `evaluates`"));
}

#[test]
fn check_on_a_time_turns_the_cache_off_unless_the_key_is_written() {
    let is_cached = |keys: &str| {
        let text = file(keys).replace("correct, min: 0.5", "latency_ms, stat: p95, max: 30");
        clean(&text).stage("eval").expect("exists").cache
    };
    assert!(evaluation("examples: { from: v }").cache);
    assert!(!is_cached("examples: { from: v }"));
    assert!(is_cached("examples: { from: v }, cache: true"));
}

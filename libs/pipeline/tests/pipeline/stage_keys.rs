//! Tests of `shell`, `conda`, `no-build-isolation`, an output's `exclude`, and a stage's
//! paths in the snapshot.

use runyard_pipeline::{PythonSource, fresh_paths, unmatched_code_patterns};

use crate::common::{
    accepted, clean, codes, name, only, task, with_script, with_stages, with_task,
};

#[test]
fn file_without_the_new_keys_is_stored_without_them() {
    let json = clean(&with_task("python: r.txt\noutputs: { o: out }")).to_canonical_json();
    for key in ["shell", "exclude", "no_build_isolation", "whole_words"] {
        assert!(!json.contains(key), "{json}");
    }
}

#[test]
fn shell_takes_plain_words() {
    let shell = |text: &str| with_task(&format!("shell: {text}"));
    assert_eq!(clean(&shell("zsh   -e")).stages[0].shell.as_deref(), Some("zsh -e"));
    for bad in ["''", "bash -e {0}", "$SHELL", "sh -c 'x'", "-e", "\"a\\nb\""] {
        assert_eq!(codes(&shell(bad)), ["RY0113"], "{bad}");
    }
    let both = with_script("#!/bin/sh\nx $RUNYARD_PARAM_LR", "shell: bash");
    assert!(only(&both).contains("both `shell` and a `#!` line"));
}

#[test]
fn default_shell_applies_to_commands_that_do_not_choose_their_own() {
    let stages = "  a: { run: x }\n  b: { run: x, shell: sh }\n  c: { run: \"#!/bin/sh\\nx\" }\n  \
                  d: { deploy: { name: d, model: m@1, run: x } }\n  \
                  e: { image: i, deploy: { name: e, model: m@1 } }\ndefaults: { shell: zsh }\n";
    let pipeline = accepted(&with_stages(stages)).pipeline;
    let shells: Vec<_> = pipeline.stages.iter().map(|stage| stage.shell.as_deref()).collect();
    assert_eq!(shells, [Some("zsh"), Some("sh"), None, Some("zsh"), None]);
}

#[test]
fn conda_and_poetry_environments() {
    let source = |lines: &str| task(lines).python.expect("an environment").source;
    for lines in ["conda: env.yml", "python: env.yml", "python: { conda: env.yml }"] {
        assert_eq!(source(lines), PythonSource::Conda("env.yml".into()));
        assert!(accepted(&with_task(lines)).files.contains_key("env.yml"));
    }
    assert_eq!(source("python: a/poetry.lock"), PythonSource::Lock("a/poetry.lock".into()));
    for other in ["python: r.txt", "image: i"] {
        assert_eq!(codes(&with_task(&format!("conda: env.yml\n{other}"))), ["RY0112"]);
    }
    let stages = "  a: { run: x }\n  b: { run: x, image: i }\ndefaults: { conda: env.yaml }\n";
    let stages = clean(&with_stages(stages)).stages;
    assert!(stages[0].python.is_some() && stages[1].python.is_none());
}

#[test]
fn no_build_isolation_takes_package_names() {
    let lines =
        |keys: &str, value: &str| format!("python: {{ {keys}, no-build-isolation: {value} }}");
    let python = task(&lines("requirements: r.txt", "flash-attn")).python.expect("an environment");
    assert_eq!(python.no_build_isolation, ["flash-attn"]);
    for (value, code) in [("true", "RY0106"), ("[a==1]", "RY0113"), ("[--pre]", "RY0113")] {
        assert_eq!(codes(&with_task(&lines("requirements: r.txt", value))), [code], "{value}");
    }
    assert_eq!(codes(&with_task(&lines("venv: /v", "a"))), ["RY0112"]);
}

#[test]
fn output_exclude_rejects_patterns_that_cannot_match() {
    let lines = |value: &str| format!("outputs: {{ o: {{ path: out, exclude: {value} }} }}");
    let stage = task(&lines("['checkpoint-*/', /runs, '!keep']"));
    assert_eq!(stage.outputs[&name("o")].exclude, ["checkpoint-*/", "/runs", "!keep"]);
    for bad in ["../a", "./a", "/", "'a['", "'#a'", "'!a'"] {
        assert_eq!(codes(&with_task(&lines(bad))), ["RY0115"], "{bad}");
    }
}

#[test]
fn stage_paths_relate_to_the_snapshot() {
    let stage = task(
        "code: [src, '*.py', scr/**, tr]\noutputs: { o: out/ }\nresults: 'rows-*.csv'\ncheckpoint: out",
    );
    assert_eq!(fresh_paths(&stage), ["out", "rows-*.csv"]);
    assert_eq!(unmatched_code_patterns(&stage, &["src/a/b.c", "train.py"]), ["scr/**", "tr"]);
}

#[test]
fn own_shards_need_a_part_from_every_worker() {
    let file = |keys: &str| with_task(&format!("nodes: 2\ncheckpoint: {{ own-shards: {keys} }}"));
    assert!(clean(&file("'rank-*'")).to_canonical_json().contains("rank-*"));
    assert_eq!(codes(&file("'rank-*', from: first")), ["RY0112"]);
    assert_eq!(codes(&file("'a['")), ["RY0115"]);
}

#[test]
fn entrypoint_applies_only_to_stages_with_an_image() {
    let stages = "  a: { run: x, image: i }\n  b: { run: x, image: i, entrypoint: false }\n  \
                  c: { run: x }\ndefaults: { entrypoint: true }\n";
    let pipeline = accepted(&with_stages(stages)).pipeline;
    let uses: Vec<_> = pipeline.stages.iter().map(|stage| stage.uses_entrypoint).collect();
    assert_eq!(uses, [true, false, false]);
    assert!(only(&with_task("entrypoint: true")).contains("requires an `image`"));
}

#[test]
fn allow_takes_only_the_risks_that_the_stage_has() {
    let pipeline = accepted(&with_task("allow: [lfs-pointers, misread-inputs]")).pipeline;
    assert_eq!(pipeline.stages[0].allowed.len(), 2);
    assert!(only(&with_task("allow: no-gap")).contains("this stage's `allow` must be"));
    accepted(&with_task("results: rows.csv\nallow: no-gap"));
}

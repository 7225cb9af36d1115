//! Snapshot tests of rendered diagnostics.

use crate::common::{refused, rendered, with_stages, with_task};

fn shown(source: &str) -> String {
    rendered(source, &refused(source))
}

#[test]
fn an_unknown_key_is_underlined_with_a_suggestion() {
    insta::assert_snapshot!(shown(&with_task("resources: { gpus: 4 }")), @r#"
    error[RY0105]: `resources` does not accept the key `gpus`
      --> runyard.yaml:6:18
      |
    6 |     resources: { gpus: 4 }
      |                  ^^^^ unknown key
      = help: did you mean `gpu`?
    "#);
}

#[test]
fn cycle_diagnostic_shows_every_edge() {
    insta::assert_snapshot!(shown(&with_stages(
        "  prepare:\n    run: x\n    needs: train\n    outputs: { data: d }\n  train:\n    run: x\n    inputs: { data: prepare.data }\n"
    )), @r#"
    error[RY0202]: dependency cycle: prepare -> train -> prepare
       --> runyard.yaml:6:12
       |
     6 |     needs: train
       |            ^^^^^ `prepare` needs `train`
       ::: runyard.yaml:10:21
       |
    10 |     inputs: { data: prepare.data }
       |                     ^^^^^^^^^^^^ `train` uses an output of `prepare`
       = help: remove one of these dependencies
    "#);
}

#[test]
fn expression_error_underlines_the_offending_part() {
    insta::assert_snapshot!(shown(&with_task("if: git.branch == \"main\" && git.tga != ''")), @r#"
    error[RY0302]: unknown field `git.tga`
      --> runyard.yaml:6:33
      |
    6 |     if: git.branch == "main" && git.tga != ''
      |                                 ^^^^^^^
      = help: did you mean `tag`?
    "#);
}

#[test]
fn unimplemented_features_get_a_not_built_diagnostic() {
    insta::assert_snapshot!(shown(&with_task("inputs: { d: 'gs://bucket/d' }")), @r#"
    error[RY0907]: `gs://` is not implemented yet
      --> runyard.yaml:6:18
      |
    6 |     inputs: { d: 'gs://bucket/d' }
      |                  ^^^^^^^^^^^^^^^
      = help: see `runyard explain RY0907` for alternatives
    "#);
}

#[test]
fn duplicate_key_diagnostic_shows_both_locations() {
    insta::assert_snapshot!(shown(&with_task("outputs:\n  model: out\n  model: out2")), @r#"
    error[RY0104]: duplicate key `model` in `outputs`
      --> runyard.yaml:8:7
      |
    8 |       model: out2
      |       ^^^^^ redefined here
      ::: runyard.yaml:7:7
      |
    7 |       model: out
      |       ^^^^^ first defined here
      = help: remove or rename one of them
    "#);
}

#[test]
fn yaml_syntax_error_has_a_location() {
    insta::assert_snapshot!(shown("version: 3\nstages:\n  a: [1, 2\n  b: }\n"), @r#"
    error[RY0101]: invalid YAML: illegal placement of ':' indicator
      --> runyard.yaml:4:4
      |
    4 |   b: }
      |    ^
    "#);
    insta::assert_snapshot!(shown("version: 3\n\tname: t\n"), @r#"
    error[RY0101]: invalid YAML: while scanning a plain scalar, found a tab
      --> runyard.yaml:1:10
      |
    1 | version: 3
      |          ^
    "#);
}

#[test]
fn pipeline_error_on_long_line_is_truncated_around_its_span() {
    let source = with_task(&format!("env: {{ A: \"{}\", b-c: 1 }}", "x".repeat(400)));
    insta::assert_snapshot!(shown(&source), @r#"
    error[RY0109]: invalid environment variable name `b-c`
      --> runyard.yaml:6:419
      |
    6 | …xxxxxxxxxxxxxxxxx", b-c: 1 }
      |                      ^^^
      = help: use letters, digits and `_`, and do not start with a digit
    "#);
}

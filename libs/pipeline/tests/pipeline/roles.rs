//! Tests the role and the fan-out that a stage's fields give it.

use runyard_pipeline::{FanOut, ShellHost, Stage, StageRole, add_preparation_stages};

use crate::common::{accepted, task, with_stages};

fn roles(stages: &str) -> Vec<StageRole> {
    let mut pipeline = accepted(&with_stages(stages)).pipeline;
    add_preparation_stages(&mut pipeline, |_| None);
    pipeline.stages.iter().map(Stage::role).collect()
}

#[test]
fn ad_hoc_command_is_recognized_by_its_form() {
    use StageRole::{AdHoc, BuiltIn, Evaluation, Task};
    for (stages, expected) in [
        ("  main: { run: x, cache: false }", &[AdHoc][..]),
        ("  main: { run: x, cache: false, outputs: { o: mlruns } }", &[AdHoc]),
        (
            "  main: { run: x, cache: false, inputs: { d: 's3://bucket/k' } }",
            &[BuiltIn, BuiltIn, AdHoc],
        ),
        ("  main: { run: x }", &[Task]),
        ("  test: { run: x, cache: false }", &[Task]),
        ("  main: { run: x, cache: false, matrix: { axes: { a: [1, 2] } } }", &[Task]),
        ("  a: { run: x }\n  main: { run: x, cache: false, needs: [a] }", &[Task, Task]),
        ("  main: { run: x, cache: false, evaluates: { m: 'model://m@1' } }", &[Evaluation]),
    ] {
        assert_eq!(roles(&format!("{stages}\n")), expected, "{stages}");
    }
}

#[test]
fn shell_without_a_pipeline_file_is_no_ad_hoc_command() {
    let mut pipeline = accepted(&with_stages("  main: { run: x, cache: false }\n")).pipeline;
    pipeline.stages[0].shell_host = Some(ShellHost { changes_bytes_max: 1 });
    assert_eq!(pipeline.stages[0].role(), StageRole::Shell);
}

#[test]
fn matrix_and_shards_are_different_fan_outs() {
    assert_eq!(task("").fan_out(), FanOut::Single);

    let grid = task("matrix: { axes: { shard: [1, 2, 3] } }");
    assert!(matches!(grid.fan_out(), FanOut::Matrix(_)));
    assert_eq!(grid.fan_out().declared_tasks(), Some(3));

    let sharded = task("inputs: { i: 'file:d' }\nfor-each: i");
    assert_eq!(sharded.fan_out(), FanOut::Shards("i"));
    assert_eq!(sharded.fan_out().declared_tasks(), Some(1));
}

//! Tests that a gate that exceeds a limit names it. The tests of the gate's child process cover the
//! limits on memory and time.

use super::{FAILED, Project, assert_gate_says};

const SHARDED: &str = "    matrix: { axes: { shard: [a, b] } }
    results: '*.csv'
  gate:
    gate:
      results: eval
      checks:
        accuracy: { metric: correct, min: 0.5 }
";

#[test]
fn results_above_the_size_limit_are_refused_with_that_limit() {
    // Each shard is within the limit. The files are sparse and equal, so they take little space.
    let project = Project::new(SHARDED, "truncate -s 129M rows.csv");
    let run = project.run(&[("model/weights", "1")], FAILED);
    assert_gate_says(&run, &["size limit of 256 MiB per model", "write Parquet"]);
}

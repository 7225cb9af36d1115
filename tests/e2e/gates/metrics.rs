//! Tests that the settings in `results:` reach the gate, and a check of a set metric.

use super::{COPY_ROWS, PASSED, Project, REJECTED, assert_estimate, assert_gate_says, condition};

const MAPPED: &str = "    results:
      files: rows.csv
      columns: { id: customer, y_true: gold, y_pred: guess, error: crash }
      error-rows: drop <= 10%
  gate:
    gate:
      results: eval
      against: { model: churn@champion, if-none: absolute }
      checks:
        f1: { metric: f1, min: 0.5, margin: 2pt }
      promote: { model: train.model, to: churn@champion }
";

/// Returns 1,000 examples. The first 200 are positive, and the model finds `found` of them. It has
/// 20 false alarms, and crashes on the last `crashes`.
fn rows(found: usize, crashes: usize) -> String {
    let row = |i: usize| {
        let (gold, guess) = (u8::from(i < 200), u8::from(i < found || (200..220).contains(&i)));
        match i < 1000 - crashes {
            true => format!("c{i},{gold},{guess},\n"),
            false => format!("c{i},{gold},,timeout\n"),
        }
    };
    format!("customer,gold,guess,crash\n{}", (0..1000).map(row).collect::<String>())
}

fn f1(found: f64) -> f64 {
    2.0 * found / (found + 20.0 + 200.0)
}

#[test]
fn set_metric_is_computed_from_mapped_columns_and_compared_with_the_champion() {
    let project = Project::new(MAPPED, COPY_ROWS);
    let run =
        |found, crashes, exit| project.run(&[("model/rows.csv", &rows(found, crashes))], exit);
    let first = run(160, 0, PASSED);
    assert_estimate(condition(&project.record(&first), "min"), f1(160.0));

    let worse = run(120, 0, REJECTED);
    assert_gate_says(&worse, &["f1 fails", "against the champion"]);
    assert_estimate(condition(&project.record(&worse), "margin"), f1(120.0) - f1(160.0));

    // 8% is above the default limit for error rows, but within this pipeline's.
    assert_gate_says(&run(190, 150, REJECTED), &["error"]);
    run(190, 80, PASSED);
    assert_eq!(project.champion(), 2);
}

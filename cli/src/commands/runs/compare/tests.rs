//! Tests for the output of `runyard compare`.

use runyard_output::{Printable as _, RenderOptions};

use super::*;

fn look(width: Option<u16>, color: bool) -> RenderOptions {
    RenderOptions { now_ms: 0, wide: false, width, color }
}

fn compared(name: &str, params: &[(&str, &str)], losses: &[f64]) -> v1::ComparedRun {
    let points = || (0..).zip(losses).map(|(step, &value)| v1::Point { step, at_ms: 1, value });
    let finite = || points().filter(|point| point.value.is_finite());
    let curve = v1::MetricCurve {
        name: "loss".into(),
        key: "loss".into(),
        task: format!("{name}/train"),
        steps: points().map(|point| point.step).collect(),
        values: losses.to_vec(),
        count: losses.len() as u64,
        lowest: finite().min_by(|a, b| a.value.total_cmp(&b.value)),
        highest: finite().max_by(|a, b| a.value.total_cmp(&b.value)),
        lower_is_better: Some(true),
        ..Default::default()
    };
    let summary = v1::ExperimentRun {
        target: name.into(),
        state: "succeeded".into(),
        params: params.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect(),
        metrics: losses.last().map(|last| ("loss".into(), *last)).into_iter().collect(),
        ..Default::default()
    };
    v1::ComparedRun { summary: Some(summary), curves: vec![curve], ..Default::default() }
}

fn comparison(items: Vec<v1::ComparedRun>) -> RunComparison {
    RunComparison { response: v1::CompareRunsResponse { items }, has_chosen_metrics: false }
}

fn two_runs() -> RunComparison {
    let mut resumed =
        compared("t-2", &[("decay", "1e-3"), ("lr", "0.5")], &[2.0, 0.5, f64::NAN, 0.25, 0.75]);
    resumed.curves[0].resumed_at = vec![3];
    let params = [("decay", "0.001"), ("lr", "0.1"), ("note", "=x\u{1b}[31m")];
    comparison(vec![compared("t-1", &params, &[2.0, 1.5, 1.25, 1.125, 1.0]), resumed])
}

#[test]
fn comparison_shows_differing_parameters_values_and_curves() {
    insta::assert_snapshot!(two_runs().text(&look(Some(60), false)).expect("text"));
}

#[test]
fn csv_has_one_row_per_run_and_markdown_no_chart() {
    let (runs, look) = (two_runs(), look(None, false));
    let csv = runs.table(&look).csv();
    let lines: Vec<&str> = csv.lines().collect();
    assert_eq!(
        lines[0],
        "run,label,state,params.decay,params.lr,params.note,metrics.loss.last,metrics.loss.min,\
         metrics.loss.max"
    );
    assert_eq!(lines[2], "t-2,,succeeded,1e-3,0.5,,0.75,0.25,2");
    let markdown = runs.markdown(&look).expect("Markdown");
    assert!(markdown.contains("| lr |") && !markdown.contains('┤'), "{markdown}");
    assert!(!csv.contains('\u{1b}') && !markdown.contains('\u{1b}'));
}

#[test]
fn many_runs_are_rows_and_their_chart_says_what_it_leaves_out() {
    let run = |at: u32| compared(&format!("t-{at}"), &[("seed", &at.to_string())], &[1.0, 0.0]);
    let text = comparison((1..=9).map(run).collect()).text(&look(None, true)).expect("text");
    assert!(text.lines().next().is_some_and(|line| line.contains("seed")), "{text}");
    assert!(text.contains("loss (the first 6 of 9 curves)"), "{text}");
}

#[test]
fn chart_takes_any_values_and_any_width() {
    for losses in
        [&[1.0, 1.0][..], &[f64::MAX, f64::MIN], &[f64::NAN, f64::INFINITY], &[0.0, 5e-324]]
    {
        let mut run = compared("t-1", &[], losses);
        run.curves[0].steps = vec![i64::MIN, i64::MAX];
        for width in [0, 40, u16::MAX] {
            let text = comparison(vec![run.clone()]).text(&look(Some(width), false));
            assert_eq!(text.expect("text").contains('┤'), losses[0].is_finite());
        }
    }
}

#[test]
fn metric_that_no_run_has_is_an_error() {
    let mut response = two_runs().response;
    keep_named_metrics(&mut response, &["train:loss".into()]).expect("it is known");
    assert_eq!(response.items[0].curves.len(), 1);
    let error = keep_named_metrics(&mut response, &["eval:loss".into()]).expect_err("it is not");
    assert_eq!(error.message(), "none of these runs has the metric `eval:loss`");
}

#[test]
fn changed_files_and_inputs_are_listed_and_diffs_are_safe_to_print() {
    let file = |path: &str, change: &str, diff: &str| v1::FileChange {
        path: path.into(),
        change: change.into(),
        diff: diff.into(),
        ..Default::default()
    };
    let changes = |run: &str| v1::RunChanges {
        run: run.into(),
        base_run: "t-1".into(),
        ..Default::default()
    };
    let edited = v1::RunChanges {
        files: vec![file("a\u{1b}.py", "added", "@@ -0,0 +1,2 @@\n+\tx = '\u{1b}[2J'\n+```\n")],
        file_count: 3,
        inputs: vec![v1::InputChange {
            stage: "train".into(),
            name: "data".into(),
            before: "dataset://wine@1".into(),
            after: "dataset://wine@2".into(),
        }],
        input_count: 1,
        ..changes("t-2")
    };
    let expired = v1::RunChanges { code_note: "its files have expired".into(), ..changes("t-4") };
    let runs = [None, Some(edited), Some(changes("t-3")), Some(expired)].into_iter().zip(1..).map(
        |(changes, number)| v1::ComparedRun {
            changes,
            ..compared(&format!("t-{number}"), &[], &[])
        },
    );
    let runs = comparison(runs.collect());

    let text = runs.text(&look(None, false)).expect("text");
    for expected in [
        "t-3 has the code and inputs of t-1.",
        "And 2 more files.",
        "dataset://wine@1  dataset://wine@2",
        "The code of t-4 is not compared: its files have expired.",
        "--- /dev/null\n+++ t-2/a\\u{1b}.py\n@@ -0,0 +1,2 @@\n+\tx = '\\u{1b}[2J'\n",
    ] {
        assert!(text.contains(expected), "{expected}\n{text}");
    }
    let markdown = runs.markdown(&look(None, false)).expect("Markdown");
    assert!(markdown.contains("````diff\n"), "{markdown}");
    assert!(!text.contains('\u{1b}') && !markdown.contains('\u{1b}'));
}

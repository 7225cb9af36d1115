//! Tests a gate's summary, its reports, and the diff of two results.

use runyard_evaluation::gate::{
    Against, ChangeCounts, CheckSpec, DecisionRecord, Diff, Differences, ExampleChange, GateInput,
    GateSpec, Goal, IfNone, OnFail, Side, TrainingDifferences, decide,
};
use runyard_evaluation::results::{Results, ResultsOptions, Table, parse};

fn table(csv: &str) -> Table {
    match parse(&[("rows.csv", csv.as_bytes())], &ResultsOptions::default()).expect("valid rows") {
        Results::Rows(table) => table,
        Results::Flat(_) => panic!("no rows"),
    }
}

fn side(label: &str, csv: &str) -> Side {
    let results = Ok(Results::Rows(table(csv)));
    Side { label: label.into(), model: label.into(), evaluation_key: "eval".into(), results }
}

/// Returns 600 predictions from three countries; `wrong` selects the incorrect ones.
fn rows(wrong: impl Fn(usize) -> bool) -> String {
    let row = |i: usize| {
        let (label, country) = (["cat", "dog"][i % 2], ["de", "fr", "it"][i % 3]);
        let predicted = ["cat", "dog"][(i + usize::from(wrong(i))) % 2];
        format!("e{i:03},{label},{predicted},{country},question {i},clinic-{}\n", i % 6)
    };
    format!("id,y_true,y_pred,country,question,site\n{}", (0..600).map(row).collect::<String>())
}

fn champion() -> Against {
    Against::Model(side("pets@1", &rows(|i| i % 50 == 0)))
}

/// Returns a model that also fails on every dog from France.
fn candidate() -> Side {
    side("pets-2", &rows(|i| i % 50 == 0 || i % 6 == 1))
}

fn check(name: &str, metric: &str) -> CheckSpec {
    CheckSpec { name: name.into(), metric: metric.into(), ..CheckSpec::default() }
}

fn accuracy() -> CheckSpec {
    CheckSpec { min: Some(0.5), margin: Some(0.02), ..check("accuracy", "correct") }
}

fn gate(checks: impl IntoIterator<Item = CheckSpec>) -> GateSpec {
    let checks = checks.into_iter().collect();
    GateSpec { checks, if_none: IfNone::Absolute, ..GateSpec::default() }
}

fn judge(spec: &GateSpec, candidate: &Side, champion: &Against) -> DecisionRecord {
    let anchor = if spec.anchor_margin.is_some() { champion } else { &Against::Nothing };
    decide(&GateInput { spec, candidate, champion, anchor, seed: 1, set_uses: 0 }).expect("valid")
}

fn ids<'a>(table: &'a Table, changes: &[ExampleChange]) -> Vec<&'a str> {
    changes.iter().map(|change| table.ids()[change.example].as_str()).collect()
}

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "no `{part}` in\n{text}");
    }
}

#[test]
fn summary_has_one_short_line_per_check_with_the_most_severe_first() {
    let spec = gate([
        CheckSpec { min: Some(0.99), on_fail: OnFail::Warn, ..check("hope", "correct") },
        CheckSpec { min: Some(0.5), ..check("floor", "correct") },
        CheckSpec { by: Some("country".into()), ..accuracy() },
    ]);
    let mut record = judge(&spec, &candidate(), &champion());
    record.notes = vec!["two rows were blank".into()];
    let summary = record.summary();
    let starts = [
        "accuracy fails in [fr]: 48.00 % against the champion's 98.00 %, -50.00 pt (",
        "floor passes: 81.33 % (",
        "warning: hope fails: 81.33 % (",
        "note: two rows were blank",
    ];
    assert_eq!(summary.lines().count(), starts.len(), "{summary}");
    for (line, start) in summary.lines().zip(starts) {
        assert!(line.starts_with(start) && line.len() <= 120, "{summary}");
    }
    assert_has(&summary, &["), margin 2.00 pt\n", "), min 50.00 %\n"]);
    for report in [record.render_text(), record.render_markdown()] {
        assert_has(&report, &["note: two rows were blank"]);
    }
}

#[test]
fn summary_and_reports_name_the_cause_of_cannot_test() {
    let broken = Against::Broken("KeyError: 'coef'\nTraceback".into());
    let record = judge(&gate([accuracy()]), &candidate(), &broken);
    let summary = record.summary();
    assert!(summary.starts_with("accuracy cannot be tested: ") && !summary.contains('\n'));
    assert_has(&summary, &["KeyError: 'coef'"]);
    assert_has(&record.render_text(), &["pets-2 (the champion could not be evaluated)"]);

    let only_margin = gate([CheckSpec { min: None, ..accuracy() }]);
    let summary = judge(&only_margin, &candidate(), &Against::Nothing).summary();
    assert!(summary.starts_with("the first model has accuracy 81.33 %"), "{summary}");
    assert_has(&summary, &["\naccuracy is skipped"]);
}

#[test]
fn markdown_has_one_row_per_check_and_a_table_for_the_anchor() {
    let spec = GateSpec { anchor_margin: Some(0.01), ..gate([accuracy()]) };
    let mut record = judge(&spec, &candidate(), &champion());
    let markdown = record.render_markdown();
    assert_eq!(markdown.matches("\n| accuracy |").count(), 2, "{markdown}");
    assert_has(
        &markdown,
        &[
            "| check | champion | candidate | difference | required | verdict |",
            "| ✅ min 50.00 %, ❌ margin 2.00 pt | ❌ fail |",
            "| check | anchor | candidate | difference | required | verdict |",
        ],
    );
    record.checks[0].stat = "set".into();
    assert_has(
        &record.render_text(),
        &[
            "\naccuracy  correct: fail",
            "anchor margin 1.00 pt: fail\n    anchor 98.00 %  candidate 81.33 %",
        ],
    );
}

#[test]
fn training_data_is_unchanged_only_if_no_changed_file_may_be_data() {
    let line = |possible_data: &[&str]| {
        let possible_data = possible_data.iter().map(|&name| name.to_owned()).collect();
        let training = Some(TrainingDifferences { possible_data, ..Default::default() });
        let mut record = judge(&gate([accuracy()]), &candidate(), &champion());
        record.differences = Some(Differences { training, ..Default::default() });
        record.difference_lines().remove(2).1
    };
    assert_eq!([line(&[]), line(&["a.jpg"])], ["no change", "may have changed with a.jpg"]);
}

#[test]
fn record_and_markdown_hold_only_the_columns_that_the_gate_names() {
    let record = judge(&gate([accuracy()]), &candidate(), &champion());
    assert_has(
        &record.render_markdown(),
        &["100 examples got worse, 0 better", "| e001 | 1 | 0 |\n"],
    );
    let stored = String::from_utf8(record.to_bytes()).expect("JSON");
    for private in ["question", "clinic", "country", "dog"] {
        assert!(!stored.contains(private), "{stored}");
    }

    let mut spec = gate([CheckSpec { by: Some("country".into()), ..accuracy() }]);
    spec.show = vec!["Question".into(), "answer".into()];
    let record = judge(&spec, &candidate(), &champion());
    assert_eq!(DecisionRecord::from_bytes(&record.to_bytes()).expect("its own bytes"), record);
    let markdown = record.render_markdown();
    assert_has(
        &markdown,
        &[
            "| e001 | 1 | 0 | question 1 |",
            "| country = fr | 200 | 98.00 % | 48.00 % | -50.00 pt |",
            "answer\\`, which the results lack",
        ],
    );
    assert!(!markdown.contains("clinic") && !markdown.contains("dog"), "{markdown}");
}

#[test]
fn markdown_fits_a_comment_and_keeps_the_failing_slice_among_200() {
    let sliced = |label: &str, lost: usize| {
        let row = |i: usize| {
            format!("e{i},{},{:03}{}\n", u8::from(i % 200 != lost), i % 200, "&".repeat(100))
        };
        side(label, &format!("id,correct,group\n{}", (0..6000).map(row).collect::<String>()))
    };
    let checks =
        (0..3).map(|i| CheckSpec { name: format!("c{i}"), by: Some("group".into()), ..accuracy() });
    let spec = GateSpec { anchor_margin: Some(0.01), ..gate(checks) };
    let record = judge(&spec, &sliced("new", 199), &Against::Model(sliced("old", 200)));
    let markdown = record.render_markdown();
    assert!(markdown.len() < 40_000, "{}", markdown.len());
    assert_has(&markdown, &["--- |\n| c0 \\[199&amp;", "`runyard gate show` has "]);
}

#[test]
fn diff_orders_examples_by_change_then_id_in_the_direction_of_the_goal() {
    let old = table("id,cost\na,1\nb,1\nc,1\nd,5\ne,2\nf,3\n");
    let new = table("id,cost\na,2\nb,9\nc,2\nd,1\ne,2\nf,\n");
    let cost = CheckSpec { goal: Goal::Min, ..check("cost", "cost") };
    let diff = Diff::new(&new, &old, &cost).expect("comparable");
    assert_eq!(diff.counts(), ChangeCounts { worse: 3, better: 1, same: 1, left_out: 1 });
    assert_eq!(ids(&new, &diff.worse(usize::MAX)), ["b", "a", "c"]);
    assert_eq!(ids(&new, &diff.worse(2)), ["b", "a"]);
    assert_eq!(
        diff.better(9),
        [ExampleChange { example: 3, baseline: Some(5.0), candidate: Some(1.0) }]
    );
    assert!(Diff::new(&new, &table("id,cost\na,1\nz,2\n"), &cost).is_err());
}

#[test]
fn diff_never_lists_a_crash_as_an_improvement() {
    let old = table("id,value,error\na,-5,\nb,-5,\nc,,timeout\n");
    let new = table("id,value,error\na,-6,\nb,,timeout\nc,-7,\n");
    for (goal, worse) in [(Goal::Min, vec!["b"]), (Goal::Max, vec!["b", "a"])] {
        let check = CheckSpec { goal, ..check("value", "value") };
        let diff = Diff::new(&new, &old, &check).expect("comparable");
        assert_eq!(ids(&new, &diff.worse(9)), worse);
        assert_eq!(diff.worse(1)[0].candidate, None);
        assert_eq!(ids(&new, &diff.better(1)), ["c"]);
    }
}

#[test]
fn diff_uses_a_per_example_score_for_a_set_metric() {
    let old = table("id,y_true,y_score\na,1,0.9\nb,0,0.2\nc,1,0.6\n");
    let new = table("id,y_true,y_score\na,1,0.7\nb,0,0.1\nc,1,0.4\n");
    for (metric, score, worse) in
        [("roc_auc", "log_loss", vec!["c", "a"]), ("f1", "correct", vec!["c"])]
    {
        let check = check("quality", metric);
        let diff = Diff::new(&new, &old, &check).expect("comparable");
        assert_eq!((diff.score(), diff.is_stand_in()), (score, true));
        assert_eq!(ids(&new, &diff.worse(9)), worse);
    }
}

#[test]
fn diff_ranks_slices_by_weighted_loss_and_skips_the_models_outputs() {
    let weighted = |wrong: &dyn Fn(usize) -> bool| {
        let row = |i: usize| {
            let (group, weight) = (["a", "b"][i / 20], if i == 20 { 19 } else { 1 });
            let answer = if wrong(i) { "no" } else { "yes" };
            format!("e{i:02},{},{group},{weight},{answer}-answer\n", u8::from(!wrong(i)))
        };
        table(&format!("id,correct,group,weight,answer\n{}", (0..40).map(row).collect::<String>()))
    };
    let (old, new, check) = (weighted(&|_| false), weighted(&|i| i < 4 || i == 20), accuracy());
    let slices = Diff::new(&new, &old, &check).expect("comparable").slices(9);
    let found: Vec<_> =
        slices.iter().map(|s| (s.value.as_str(), s.examples, s.candidate)).collect();
    assert_eq!(found[..2], [("b", 20, 0.5), ("a", 20, 0.8)]);
    assert!(slices.iter().all(|slice| !["answer", "correct"].contains(&slice.column.as_str())));
}

#[test]
fn records_of_the_first_release_show_their_recorded_figures() {
    let answers = include_str!("../../../../tests/releases/0.1.0/answers.json");
    let answers: Vec<serde_json::Value> = serde_json::from_str(answers).expect("JSON");
    let answer = answers.iter().find(|answer| answer["command"] == "gate show churn-3");
    let stored = answer.and_then(|answer| answer["json"]["record_json"].as_str());
    let record = DecisionRecord::from_bytes(stored.expect("a record").as_bytes()).expect("valid");
    assert_eq!(record.format, 2);
    let figures = ["40.00 %", "34.47 % to 45.79 %", "-50.00 pt", "-55.57 pt to -43.84 pt"];
    for report in [record.render_text(), record.render_markdown()] {
        assert_has(&report, &figures);
        assert_has(&report, &["12.76 to 13.21", "-0.26000 to +0.20000", "13.93 pt"]);
        assert!(!report.contains("adjusted p"), "{report}");
    }
    assert_has(&record.method_lines().concat(), &["wilson/1", "bootstrap-bca/1"]);
    assert!(record.summary().starts_with("accuracy fails: 40.00 % against the champion's 90.00 %"));
}

//! Tests verdicts on the results that Runyard's own runner writes.

use runyard_evaluation::gate::{
    Against, CheckSpec, DecisionRecord, Diff, GateSpec, OnFail, Remark, Side, UnopenedModel,
    Verdict,
};
use runyard_evaluation::results::{Results, ResultsOptions, parse};

use crate::champion::{decide, margin, model, release};
use crate::gate::{accuracy, gate, judge, reason, side};

/// Returns a model that gets `percent` of 1,000 examples right, and retried the first `retried`, in
/// bursts of 32.
fn runner_side(label: &str, percent: usize, retried: usize) -> Side {
    let row = |i: usize| {
        let (answer, retried) =
            (u8::from(i % 100 < percent), if i < retried { i / 32 + 1 } else { 0 });
        let age = if i == 0 { "unknown".to_owned() } else { (i % 7).to_string() };
        format!("e{i},1,{answer},{retried},{age},secret {i}\n")
    };
    let rows: String = (0..1000).map(row).collect();
    with_rows(label, &format!("id,y_true,y_pred,retried,example.age,example.text\n{rows}"))
}

fn with_rows(label: &str, rows: &str) -> Side {
    let files = [("columns.sha256", b"ab  age\n".as_slice()), ("rows.csv", rows.as_bytes())];
    let results = Ok(parse(&files, &ResultsOptions::default()).expect("understood"));
    Side { results, ..model(label, 0) }
}

fn compare(spec: &GateSpec, candidate: Side, champion: Side) -> DecisionRecord {
    judge(spec, &candidate.narrowed_to(spec), &Against::Model(champion.narrowed_to(spec)))
}

#[test]
fn examples_own_columns_are_shown_by_a_diff_and_affect_no_verdict() {
    let [candidate, champion] = [runner_side("b", 70, 0), runner_side("a", 80, 0)];
    let [Ok(Results::Rows(new)), Ok(Results::Rows(old))] = [&candidate.results, &champion.results]
    else {
        panic!("both have rows");
    };
    assert!(new.metrics().keys().all(|name| !name.starts_with("example.") && name != "retried"));
    let check = accuracy();
    let diff = Diff::new(new, old, &check).expect("comparable");
    assert!(diff.columns().contains(&"example.text".to_owned()));
    assert_eq!(diff.slices(10), []);

    let record = compare(&margin(0.02), candidate.clone(), champion.clone());
    assert_eq!(record.notes, [""; 0]);
    assert!(!record.render_markdown().contains("secret"));
    let showing = GateSpec { show: vec!["example.text".into()], ..margin(0.02) };
    assert!(compare(&showing, candidate, champion).render_markdown().contains("secret"));
}

#[test]
fn other_results_keep_metrics_with_the_runners_names() {
    let Ok(Results::Rows(table)) = side("a", "id,example.score,retried\n1,0.5,1\n").results else {
        panic!("rows");
    };
    assert_eq!((table.metrics().len(), table.notes().retried_rows), (2, 0));
}

#[test]
fn retried_requests_of_both_sides_are_counted_in_one_line() {
    let record = compare(&margin(0.02), runner_side("b", 80, 0), runner_side("a", 80, 12));
    let note =
        "retried requests: candidate 0, champion 12; `in-flight` under `examples:` sets the load";
    assert_eq!(record.notes, [note]);
    assert!(record.summary().ends_with(note), "{}", record.summary());
}

#[test]
fn server_that_fails_far_more_often_than_the_champions_waits() {
    for (new, old, waits) in [(650, 0, true), (96, 0, false), (650, 600, false)] {
        let record = compare(&margin(0.02), runner_side("b", 90, new), runner_side("a", 80, old));
        assert_eq!((record.verdict, record.approval_reason().is_some()), (Verdict::Pass, waits));
    }
}

#[test]
fn gate_that_only_advises_warns_of_failures_under_load_and_does_not_wait() {
    let spec = gate([CheckSpec { margin: Some(0.02), on_fail: OnFail::Warn, ..accuracy() }]);
    let record = compare(&spec, runner_side("b", 90, 650), runner_side("a", 80, 0));
    assert_eq!((record.verdict, record.approval_reason()), (Verdict::Pass, None));
    assert!(record.champion_remarks().iter().any(|it| it.title.contains("fails under load")));
}

#[test]
fn first_server_that_fails_under_load_waits() {
    let bound = CheckSpec { min: Some(0.5), margin: None, ..accuracy() };
    let spec = GateSpec { checks: vec![bound], ..GateSpec::default() };
    for (retries, waits) in [(650, true), (12, false), (0, false)] {
        let candidate = runner_side("b", 90, retries).narrowed_to(&spec);
        let record = judge(&spec, &candidate, &Against::Nothing);
        assert_eq!((record.verdict, record.approval_reason().is_some()), (Verdict::Pass, waits));
        assert!(record.questions.iter().all(|it| it.title == Remark::FIRST_UNDER_LOAD));
    }
}

/// Returns the rows of 300 examples, for which `row` gives the ID, the label and the answer or score.
fn rows_of(header: &str, row: impl Fn(usize) -> String) -> String {
    (0..300).fold(format!("{header}\n"), |text, i| text + &row(i) + "\n")
}

#[test]
fn champion_that_loses_on_new_labels_makes_the_gate_wait() {
    // Example `i` has the class `labels[i % 3]`, and the model answers `answers[i % 3]`.
    let folders = |labels: [&str; 3], answers: [&str; 3]| {
        rows_of("id,y_true,y_pred", |i| {
            format!("{0}/{i}.jpg,{0},{1}", labels[i % 3], answers[i % 3])
        })
    };
    let old = ["cat", "dog", "puppy"];
    let judge = |new: [&str; 3], side: fn(&str, &str) -> Side| {
        let released = release(side("a", &folders(old, old)));
        let (today, candidate) = (side("a", &folders(new, old)), side("b", &folders(new, new)));
        decide(&margin(0.02), released, today, candidate)
    };

    let (renamed, merged, swapped) =
        (["cat", "hound", "puppy"], ["cat", "dog", "dog"], ["dog", "cat", "puppy"]);
    for (new, count) in [(renamed, 100), (merged, 100), (swapped, 200)] {
        let record = judge(new, with_rows);
        let reason = record.approval_reason().unwrap_or_default();
        assert!(
            reason.contains(&format!("{count} of 300 examples have another label")),
            "{reason}"
        );
        assert!(!record.render_markdown().contains("random split"));
    }
    assert_eq!(judge(old, with_rows).approval_reason(), None);
    let own_script =
        |label: &str, rows: &str| Side { results: side(label, rows).results, ..model(label, 0) };
    assert_eq!(judge(renamed, own_script).approval_reason(), None);
}

#[test]
fn files_of_another_day_with_the_same_names_have_no_new_labels() {
    let day = |label: &str, day: u8, wrong: usize| {
        let row =
            |i: usize| format!("day{day}/{i}.jpg,{},{}", i % 2, (i + usize::from(i < wrong)) % 2);
        with_rows(label, &rows_of("id,y_true,y_pred", row))
    };
    let record = decide(&margin(0.02), release(day("a", 1, 0)), day("a", 2, 90), day("b", 2, 0));
    assert_eq!((record.verdict, record.approval_reason()), (Verdict::Pass, None));
}

#[test]
fn new_labels_ask_only_if_they_are_many_and_the_champions_own_score_falls() {
    let scored = |label: &str, relabeled: usize, wrong: usize| {
        let row = |i| format!("e{i},h{},{}", u8::from(i < relabeled), u8::from(i >= wrong));
        with_rows(label, &rows_of("id,target_hash,correct", row))
    };
    for (relabeled, wrong, waits) in [(100, 100, true), (100, 3, false), (2, 2, false)] {
        let (today, candidate) = (scored("a", relabeled, wrong), scored("b", relabeled, 0));
        let record = decide(&margin(0.02), release(scored("a", 0, 0)), today, candidate);
        assert_eq!(record.approval_reason().is_some(), waits, "{relabeled} {wrong}");
    }

    // The release had another metric, so no fall can be ruled out.
    let released =
        release(with_rows("a", &rows_of("id,target_hash,dice", |i| format!("e{i},h0,1"))));
    let record = decide(&margin(0.02), released, scored("a", 100, 100), scored("b", 100, 0));
    assert!(record.approval_reason().is_some_and(|it| it.contains("had no score")));
}

#[test]
fn unopened_model_starts_every_report_and_may_need_approval() {
    for (percent, needs_approval, waits) in
        [(90, true, true), (90, false, false), (50, true, false)]
    {
        let mut record = compare(&margin(0.02), model("b", percent), model("a", 80));
        let warning = Remark::warning("title", "No file was opened.");
        record.unopened_model = Some(UnopenedModel { warning: warning.clone(), needs_approval });

        assert_eq!(record.approval_reason().is_some(), waits);
        assert!(record.render_text().starts_with("warning: No file was opened."));
        let markdown = record.render_markdown();
        assert!(markdown.lines().nth(2).is_some_and(|line| line.contains("No file")), "{markdown}");
        assert_eq!(record.report_remarks()[0], warning);
    }
}

/// Judges `metric` on results whose only output is `column`, which ranks the class `Yes` first.
fn judge_one_score(column: &str, other_classes: &[&str], metric: &str) -> (DecisionRecord, Side) {
    let row = |i: usize| match i % 3 {
        0 => format!("{i},Yes,0.{}\n", 500 + i),
        _ => format!("{i},{},0.{}\n", other_classes[i % other_classes.len()], 210 + i),
    };
    let rows: String = (0..300).map(row).collect();
    let candidate = side("a", &format!("id,y_true,{column}\n{rows}"));
    let spec = gate([CheckSpec { metric: metric.into(), min: Some(0.7), ..accuracy() }]);
    (judge(&spec, &candidate, &Against::Nothing), candidate)
}

#[test]
fn one_probability_ranks_its_class() {
    for other_classes in [&["No"][..], &["No", "Maybe"]] {
        for metric in ["roc_auc:Yes", "average_precision:Yes"] {
            let (record, candidate) = judge_one_score("proba_Yes", other_classes, metric);
            assert_eq!((record.verdict, record.notes.len()), (Verdict::Pass, 0), "{record:?}");

            // A diff needs a score for each example.
            let Ok(Results::Rows(table)) = candidate.results else { panic!("rows") };
            assert_eq!(table.metric("log_loss").is_some(), other_classes.len() == 1);
        }
    }
}

#[test]
fn unusable_score_column_is_named_as_the_cause() {
    for (column, cause) in [
        ("y_score", "`y_score` needs the labels 0 and 1; name the column `proba_CLASS`"),
        ("proba_Ja", "no example has the class of the `proba_` column"),
    ] {
        let (record, _) = judge_one_score(column, &["No"], "roc_auc:Yes");
        assert!(reason(&record).contains(cause), "{}", reason(&record));
    }
}

#[test]
fn times_change_only_the_results_of_a_gate_that_reads_them() {
    let read = |rows: &str, reads_times| {
        let options = ResultsOptions { reads_times, ..ResultsOptions::default() };
        let Ok(Results::Rows(table)) = parse(&[("rows.csv", rows.as_bytes())], &options) else {
            panic!("rows");
        };
        table
    };
    let timed = "id,correct,runyard.latency_ms\na,1,7.5\n";
    assert_eq!(read(timed, false).digest(), read("id,correct\na,1\n", false).digest());

    let named = read("id,correct,latency_ms\na,1,7.5\n", false).digest();
    assert_eq!(read(timed, true).digest(), named);
    let scored = "id,correct,latency_ms,runyard.latency_ms\na,1,7.5,9.5\n";
    assert_eq!(read(scored, true).digest(), named);
}

#[test]
fn nan_is_a_class_only_in_the_runners_csv() {
    let rows = "id,y_true,y_pred\na,nan,nan\nb,eng,nan\nc,eng,eng\n";
    let is_class = |files: &[(&str, &[u8])]| {
        let Ok(Results::Rows(table)) = parse(files, &ResultsOptions::default()) else {
            return false;
        };
        table.notes().warnings.iter().any(|it| it.contains("is read as a class"))
    };
    let files = [("rows.csv", rows.as_bytes()), ("columns.sha256", b"ab  age\n".as_slice())];
    assert!(is_class(&files) && !is_class(&files[..1]));
}

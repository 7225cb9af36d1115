//! Tests `min: 1` and `max: 0` on columns of 0s and 1s.

use runyard_evaluation::gate::{Against, CheckSpec, GateSpec, Side, Verdict};
use runyard_evaluation::results::{ErrorRows, Missing, ResultsOptions};

use crate::gate::{accuracy, gate, judge, latency, numbers, reason, side, side_with};
use crate::seed_gates::judge_seeds;

fn checklists(by: Option<&str>) -> GateSpec {
    let check = |name: &str| CheckSpec {
        name: name.into(),
        metric: name.into(),
        by: by.map(str::to_owned),
        ..accuracy()
    };
    gate([
        CheckSpec { min: Some(1.0), ..check("ok") },
        CheckSpec { max: Some(0.0), ..check("leak") },
    ])
}

/// Returns 19 examples that pass, and one with the cells `last`.
fn suite(last: &str, error_rows: ErrorRows) -> Side {
    let rows: String = (0..19).map(|i| format!("e{i},most,1,0,\n")).collect();
    let options = ResultsOptions {
        error_rows,
        missing: Missing::DropUpTo(0.5),
        error_rows_max: Some(0.5),
        ..ResultsOptions::default()
    };
    side_with(last, &format!("id,part,ok,leak,error\n{rows}last,one,{last}\n"), &options)
}

#[test]
fn checklist_passes_only_if_every_example_does() {
    for (last, error_rows, verdict, text) in [
        ("1,0,", ErrorRows::Zero, Verdict::Pass, "20 of 20 examples pass"),
        ("0,1,", ErrorRows::Zero, Verdict::Fail, "19 of 20 examples pass; failed: last"),
        ("1,0,boom", ErrorRows::Zero, Verdict::Fail, "19 of 20 examples pass; no answer: last"),
        ("1,0,boom", ErrorRows::Drop, Verdict::Fail, "19 of 20 examples pass; no answer: last"),
        ("0,5,", ErrorRows::Zero, Verdict::Fail, "19 of 20 examples pass; failed: last"),
        (",,", ErrorRows::Zero, Verdict::Fail, "19 of 20 examples pass; no answer: last"),
    ] {
        let model = suite(last, error_rows);
        let record = judge(&checklists(None), &model, &Against::Nothing);
        for check in &record.checks {
            assert_eq!((check.verdict, check.conditions[0].reason.as_str()), (Some(verdict), text));
        }
        for report in [record.render_text(), record.render_markdown(), record.summary()] {
            assert!(
                report.contains("of 20 examples pass") && !report.contains("interval"),
                "{report}"
            );
        }
        assert_eq!(judge(&checklists(Some("part")), &model, &Against::Nothing).verdict, verdict);
    }
}

#[test]
fn checklist_covers_every_seed_and_sample() {
    let seeds = ["1,0,", "0,0,"].map(|last| suite(last, ErrorRows::Zero));
    let record = judge_seeds(&checklists(None), &seeds, &[]);
    assert_eq!(reason(&record), "ok: 19 of 20 examples pass with all 2 seeds; failed: last");

    let repeats = side("m", "id,sample,ok,leak\na,0,1,0\na,1,1,0\nb,0,1,0\nb,1,0,0\n");
    let record = judge(&checklists(None), &repeats, &Against::Nothing);
    assert_eq!(reason(&record), "ok: 1 of 2 examples pass; failed: b");
}

#[test]
fn other_columns_keep_their_interval() {
    let none = Against::Nothing;
    let spec = gate([CheckSpec { min: Some(1.0), ..latency() }]);
    let record = judge(&spec, &side("m", &numbers(20, |i| i as f64)), &none);
    assert_eq!(record.verdict, Verdict::Pass);
}

#[test]
fn checklist_names_twenty_failures_and_counts_the_others() {
    let rows: String = (1..=23).map(|i| format!("e{i:02},0,0\n")).collect();
    let model = side("m", &format!("id,ok,leak\n{rows}"));
    let record = judge(&checklists(None), &model, &Against::Nothing);
    assert!(reason(&record).ends_with("e19, e20 and 3 more"), "{}", reason(&record));
}

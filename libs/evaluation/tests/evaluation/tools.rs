//! Tests the files of promptfoo and Inspect. Those in `tests/tools` were written by promptfoo 0.126.0
//! and Inspect 0.3.299, with the commands of the tests in `real`.

mod real;

use runyard_evaluation::gate::{Against, CheckSpec, Side, Verdict};
use runyard_evaluation::results::{
    Results, ResultsOptions, ResultsPart, Table, parse, parse_recorded,
};
use serde_json::{Value, json};

use crate::gate::{gate, judge};

const INSPECT_ARCHIVE: &[u8] = include_bytes!("../tools/inspect.eval");
const WEIGHTED_STYLE: &str =
    "sum(weightedScores.style) / sum(gradingResult.namedScoreWeights.style)";

fn read(files: &[(&str, &[u8])], id: Option<&str>) -> Result<Table, String> {
    let options = ResultsOptions { id: id.map(str::to_owned), ..ResultsOptions::default() };
    match parse(files, &options).map_err(|error| error.to_string())? {
        Results::Rows(table) => Ok(table),
        Results::Flat(flat) => panic!("rows, not {flat:?}"),
    }
}

fn table(file: &str, bytes: impl AsRef<[u8]>) -> Table {
    read(&[(file, bytes.as_ref())], None).expect("readable")
}

fn side(model: &str, table: Table) -> Side {
    let results = Ok(Results::Rows(table));
    Side { label: model.into(), model: model.into(), evaluation_key: "eval".into(), results }
}

fn check(metric: &str) -> CheckSpec {
    CheckSpec { name: "c".into(), metric: metric.into(), ..CheckSpec::default() }
}

/// Asserts the value that a gate reports for `metric`.
#[track_caller]
fn assert_figure(table: &Table, metric: &str, expected: f64) {
    let spec = gate([CheckSpec { min: Some(0.0), ..check(metric) }]);
    let record = judge(&spec, &side("m", table.clone()), &Against::Nothing);
    let value = record.checks[0].conditions[0].candidate;
    let is_equal = value.is_some_and(|value| (value - expected).abs() < 1e-9);
    assert!(is_equal, "{metric} is {value:?}, not {expected}: {:?}", record.reasons);
}

/// Returns a line of promptfoo. `failure` is 0 for a pass, 1 for a failed assertion and 2 for a crash.
fn promptfoo_row(test: usize, prompt: usize, failure: u8, metric: &str) -> String {
    let scores = if failure == 2 { json!({}) } else { json!({ metric: 1 }) };
    let row = json!({
        "id": "74462209-527b-43af-9c20-63a25277e5ba", "testIdx": test, "promptIdx": prompt,
        "success": failure == 0, "failureReason": failure.to_string(), "error": (failure > 0).then_some("why"),
        "namedScores": scores, "testCase": { "assert": [{ "metric": metric }] },
    });
    format!("{row}\n")
}

fn inspect_log(status: &str, samples: &Value) -> String {
    let eval = json!({ "task": "t", "task_id": "x" });
    json!({ "version": 2, "status": status, "eval": eval, "samples": samples }).to_string()
}

#[test]
fn promptfoo_figures_match_its_report_and_repeats_are_one_example() {
    let table = table("r.jsonl.gz", include_bytes!("../tools/promptfoo.jsonl.gz"));
    assert_eq!((table.len(), table.notes().rows, table.notes().error_rows), (4, 8, 0));
    assert_figure(&table, "success", 0.5);
    assert_figure(&table, "score", 5.9 / 8.0);
    assert_figure(&table, "namedScores.polite", 4.0 / 6.0);
    assert_figure(&table, WEIGHTED_STYLE, 0.6);
    assert!(table.notes().warnings.concat().contains(WEIGHTED_STYLE));
    assert!(table.metric("vars.level").is_none());
}

#[test]
fn a_champions_failed_assertions_stay_in_the_comparison() {
    for id in [None, Some("testIdx")] {
        let model = |name, fails: fn(usize) -> bool| {
            let rows =
                String::from_iter((0..100).map(|i| promptfoo_row(i, 0, fails(i).into(), "a")));
            side(name, read(&[("r.jsonl", rows.as_bytes())], id).expect("readable"))
        };
        let spec = gate([CheckSpec { margin: Some(0.02), ..check("success") }]);
        let record = judge(
            &spec,
            &model("new", |i| i % 10 == 0),
            &Against::Model(model("old", |i| i % 5 >= 3)),
        );
        assert_eq!(record.verdict, Verdict::Pass, "{:?}", record.reasons);
    }
}

#[test]
fn a_promptfoo_crash_counts_only_in_the_metrics_of_its_test() {
    let tests = [(0, 0, "a"), (1, 2, "a"), (2, 0, "b"), (3, 1, "b")];
    let table = table(
        "r.jsonl",
        tests.map(|(i, failure, name)| promptfoo_row(i, 0, failure, name)).concat(),
    );
    assert_eq!(table.notes().error_rows, 1);
    assert_figure(&table, "namedScores.a", 0.5);
    assert_figure(&table, "namedScores.b", 1.0);
}

#[test]
fn promptfoo_files_and_prompts_get_ids_of_their_own() {
    let rows = [0, 1].map(|prompt| promptfoo_row(0, prompt, 0, "a")).concat();
    let files = ["out/a.jsonl", "out/b/a.jsonl"].map(|name| (name, rows.as_bytes()));
    let table = read(&files, None).expect("readable");
    assert_eq!(table.ids(), ["a.jsonl/0/0", "a.jsonl/0/1", "b/a.jsonl/0/0", "b/a.jsonl/0/1"]);
    assert_eq!(table.cells(1)["cluster_id"], "a.jsonl/0");
}

/// Returns the JSON Lines and the `results.json` of four tests, of which one fails.
fn promptfoo_files() -> [String; 2] {
    let rows = [0, 1, 2, 3].map(|i| promptfoo_row(i, 0, u8::from(i == 0), "a"));
    let list = rows.join(",");
    [
        rows.concat(),
        format!(r#"{{"evalId":"e","results":{{"results":[{list}],"stats":{{"failures":1}}}}}}"#),
    ]
}

#[test]
fn a_promptfoo_report_has_rows_and_keeps_its_totals() {
    let [lines, report] = promptfoo_files();
    let rows = table("r.json", &report);
    assert_eq!(rows.metrics(), table("r.jsonl", &lines).metrics());
    assert_figure(&rows, "success", 0.75);
    assert_figure(&rows, "results.stats.failures", 1.0);
    let json = serde_json::json!(rows.describe(None));
    assert!(json["flat"].is_object() && json["not_finite"].is_array() && json["notes"].is_array());
    assert_ne!(rows.digest(), table("r.json", report.replace("failures", "errors")).digest());

    let spec = gate([CheckSpec { margin: Some(1.0), ..check("results.stats.failures") }]);
    let record = judge(&spec, &side("new", rows.clone()), &Against::Model(side("old", rows)));
    assert!(record.reasons[0].contains("allows only `min` and `max`"), "{:?}", record.reasons);
    assert_eq!(record.gated_metrics()[0].value, 1.0);
}

#[test]
fn earlier_uses_of_a_promptfoo_report_keep_working() {
    let [lines, report] = promptfoo_files();
    let files = [("r.json", report.as_bytes()), ("r.jsonl", lines.as_bytes())];
    assert_eq!(read(&files, None).expect("readable").digest(), table("r.jsonl", &lines).digest());

    let options = ResultsOptions { id: Some("vars.absent".into()), ..ResultsOptions::default() };
    let Ok(Results::Flat(totals)) = parse(&files[..1], &options) else { panic!("only totals") };
    let model = |name| Side {
        results: Ok(Results::Flat(totals.clone())),
        ..side(name, table("r.json", &report))
    };
    let spec = gate([CheckSpec { min: Some(0.5), margin: Some(0.1), ..check("success") }]);
    let reasons = judge(&spec, &model("new"), &Against::Model(model("old"))).reasons;
    assert!(reasons.iter().all(|reason| reason.contains("vars.absent")), "{reasons:?}");

    let parts = [ResultsPart { files: &files[..1], axes: &[] }];
    let recorded = parse_recorded(&parts, &ResultsOptions::default(), &totals.digest().to_string());
    assert!(matches!(recorded, Ok(Results::Flat(flat)) if flat.values == totals.values));
}

#[test]
fn the_recommended_id_also_works_with_several_prompts() {
    let rows = [0, 1].map(|prompt| promptfoo_row(0, prompt, 0, "a")).concat();
    let rows = rows.replace(r#""testIdx""#, r#""vars":{"q":"why"},"testIdx""#);
    assert!(table("r.jsonl", &rows).notes().warnings.concat().contains("`id: vars.NAME`"));
    let named = read(&[("r.jsonl", rows.as_bytes())], Some("vars.q")).expect("readable");
    assert_eq!(named.ids(), ["why/0", "why/1"]);
}

#[test]
fn inspect_figures_match_its_report_and_epochs_are_one_example() {
    let json = include_bytes!("../tools/inspect.json.gz");
    for table in [table("r.eval", INSPECT_ARCHIVE), table("r.json.gz", json)] {
        assert_eq!(table.ids(), ["quiz/1", "quiz/2", "quiz/3", "quiz/4"]);
        assert_eq!(table.cells(1)["metadata.level"], "1");
        assert_figure(&table, "match", 0.75);
        assert_figure(&table, "match.pass_at_2", 1.0);
        assert_figure(&table, "judge", 59.0 / 96.0);
        assert_figure(&table, "rubric.brief", 1.0 / 3.0);
        assert_figure(&table, "sum(output_tokens) / sum(input_tokens)", 1.1);
    }
}

#[test]
fn inspect_samples_without_a_score_are_errors_or_missing() {
    let samples = json!([
        { "id": 1, "epoch": 1, "scores": { "label": { "value": "C" } }, "error": null },
        { "id": 1, "epoch": 2, "error": { "message": "timeout" } },
        { "id": 2, "epoch": 1, "scores": {} },
    ]);
    let table = table("r.json", inspect_log("success", &samples));
    let metric = table.metric("scores.label").expect("a score");
    assert!(metric.values[0] == 0.5 && metric.values[1].is_nan() && metric.is_asked(1));
}

#[test]
fn unfinished_and_damaged_inspect_logs_are_refused() {
    let refusal = |file, bytes: &[u8]| read(&[(file, bytes)], None).expect_err("refused");
    let log = |status| inspect_log(status, &json!([])).into_bytes();
    assert!(refusal("r.json", &log("error")).contains("its status is `error`"));
    assert!(refusal("r.json", &log("success")).contains("no samples"));
    assert!(refusal("r.eval", &INSPECT_ARCHIVE[..9000]).contains("truncated or damaged"));

    let renamed = |new: &[u8]| {
        let mut bytes = INSPECT_ARCHIVE.to_vec();
        while let Some(start) = bytes.windows(new.len()).position(|old| old == b"1_epoch_1.json") {
            bytes[start..start + new.len()].copy_from_slice(new);
        }
        bytes
    };
    assert!(refusal("r.eval", &renamed(b"_epoch_1/.json")).contains("chunked samples"));
    assert_eq!(table("r.eval", renamed(b"/_epoch_1.json")).notes().rows, 12);

    // The end has the header and the archive's directory.
    for offset in (INSPECT_ARCHIVE.len() - 2000..INSPECT_ARCHIVE.len()).step_by(37) {
        let mut bytes = INSPECT_ARCHIVE.to_vec();
        bytes[offset] ^= 0xff;
        if let Ok(table) = read(&[("r.eval", bytes.as_slice())], None) {
            assert_eq!(table.notes().rows, 12, "byte {offset}");
        }
    }
}

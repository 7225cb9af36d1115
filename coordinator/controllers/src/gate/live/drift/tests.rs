use runyard_capture::SCHEMA_FILE;
use runyard_types::{CaptureSettings, decode, encode};

use super::*;
use crate::gate::live::answers::input_fields;
use crate::gate::live::tests::{Traffic, answered, file, settings};
use crate::gate::live::training::{SharedTables, TrainingJob};

/// Looks at the model of revision 1, and updates `used_fields`. Also returns whether there is an alarm.
fn look(
    traffic: &Traffic,
    task: DriftTask,
    window: Option<DurationMs>,
    used_fields: &mut BTreeSet<Fingerprint>,
) -> (v1::LiveDrift, bool) {
    let schema = traffic.schema.to_file().expect("it writes");
    let files = vec![file(SCHEMA_FILE, schema.len()), file(&traffic.name, traffic.bytes.len())];
    let job = DriftJob {
        schema: file(SCHEMA_FILE, schema.len()),
        span: DriftSpan::new(files, 0, window),
        revisions: [1].into(),
        used_fields: used_fields.clone(),
        false_alarm_rate: 0.0015,
        task,
    };

    let job: DriftJob = decode("a job", &encode(&job)).expect("the child can read it");
    let answer = job.run(&mut &[&schema[..], &traffic.bytes].concat()[..]).expect("an answer");
    let view = v1::LiveDrift::decode(&answer.view[..]).expect("a report");
    let raises_alarm = view.has_drifted && answer.can_alarm;
    *used_fields = answer.used_fields;
    (view, raises_alarm)
}

fn task_for(train: &str, fields: Vec<String>) -> DriftTask {
    let names = Vec::from_iter(fields.iter().map(String::as_str));
    let table = summarize(&[("0/train.csv", train.as_bytes())], &names).table;
    let training = TrainingSummary { reference: "train".into(), fields: BTreeSet::new(), table };
    DriftTask { training, fields, tolerance: 0.1 }
}

fn summarize(tables: &[(&str, &[u8])], fields: &[&str]) -> SharedTables {
    let job = TrainingJob {
        files: tables.iter().map(|(name, bytes)| file(name, bytes.len())).collect(),
        fields: fields.iter().map(|field| (*field).to_owned()).collect(),
    };
    let contents: Vec<u8> = tables.iter().flat_map(|(_, bytes)| *bytes).copied().collect();
    job.run(&mut &contents[..]).expect("an answer")
}

#[test]
fn drift_covers_the_inputs_that_requests_and_training_data_share() {
    let traffic = Traffic::new(600, 0, |number| {
        let fields = r#""label": 9, "email": "x", "user": 1, "campaign": 9, "extra_field": 1"#;
        let request =
            format!(r#"{{"age": {}, "status": {}, {fields}}}"#, number % 50 + 40, number % 2);
        answered(1, request, "1".into())
    });
    let settings =
        CaptureSettings { key: Some("user".into()), drop: vec!["email".into()], ..settings() };
    let fields = input_fields(&traffic.schema, &settings, &["Campaign".to_owned()]);
    let names: BTreeSet<&str> = fields.iter().map(String::as_str).collect();
    assert_eq!(names, ["age", "extra_field", "status"].into());

    let rows: String = (0..600).map(|row| format!("{},{},0,1\n", row % 50, row % 2)).collect();
    let train = format!("age,status,label,campaign\n{rows}");
    let tables: [(&str, &[u8]); 3] =
        [("0/ages.csv", b"age\n1\n"), ("0/bad.parquet", b"x"), ("0/train.csv", train.as_bytes())];
    let shared = summarize(&tables, &Vec::from_iter(names));
    assert_eq!((shared.files, shared.errors.len()), (vec!["0/train.csv".to_owned()], 1));

    let training =
        TrainingSummary { reference: "train".into(), fields: BTreeSet::new(), table: shared.table };
    let task = DriftTask { training, fields, tolerance: 0.1 };
    let drift = look(&traffic, task, None, &mut BTreeSet::new()).0;
    let expected = "`age` drifted from the training data in the newest 600 rows";
    assert!(drift.detail.starts_with(expected), "{drift:?}");

    // As training data, the capture's own `status` and `time` are not fields of the requests.
    let captured = summarize(&[("0/rows.parquet", &traffic.bytes)], &["age", "status", "time"]);
    assert_eq!(captured.shared_fields, 2);
}

#[test]
fn drift_is_shown_but_raises_no_alarm_below_1000_rows() {
    let ages: String = (0..1000).map(|row| format!("{},1\n", row % 50)).collect();
    let train = format!("age,label\n{ages}");

    for (rows, expects_alarm) in [(999, false), (1000, true)] {
        let traffic = Traffic::new(rows, 0, |number| {
            answered(1, format!(r#"{{"age": {}}}"#, number % 50 + 100), "1".into())
        });
        let table = summarize(&[("0/train.csv", train.as_bytes())], &["age"]).table;
        let training =
            TrainingSummary { reference: "train".into(), fields: BTreeSet::new(), table };
        let task = DriftTask { training, fields: vec!["age".to_owned()], tolerance: 0.1 };

        let (report, raises_alarm) = look(&traffic, task, None, &mut BTreeSet::new());
        assert!(report.has_drifted, "{rows} rows");
        assert_eq!(raises_alarm, expects_alarm, "{rows} rows");
    }
}

#[test]
fn recent_requests_without_any_field_are_drift() {
    let ages: String = (0..1000).map(|row| format!("{},1\n", row % 50)).collect();
    // An empty request is one that was not kept, so its fields are unknown.
    for (body, is_drift) in [(r#""text""#, true), ("", false)] {
        let table =
            summarize(&[("0/train.csv", format!("age,label\n{ages}").as_bytes())], &["age"]).table;
        let training =
            TrainingSummary { reference: "train".into(), fields: BTreeSet::new(), table };
        let task = DriftTask { training, fields: vec!["age".to_owned()], tolerance: 0.1 };
        let traffic = Traffic::new(1300, 0, |number| {
            let request =
                if number < 300 { format!(r#"{{"age": {}}}"#, number % 50) } else { body.into() };
            answered(1, request, "1".into())
        });
        let (report, raises_alarm) = look(&traffic, task, None, &mut BTreeSet::new());
        assert_eq!(raises_alarm, is_drift, "{report:?}");
    }
}

#[test]
fn missing_field_is_drift_only_if_it_was_in_use() {
    const USUAL: &str = r#"{"age": 1}"#;
    const WITH_PLAN: &str = r#"{"age": 1, "plan": 2}"#;
    let train = format!("age,plan\n{}", "1,2\n".repeat(1000));
    let table = summarize(&[("0/train.csv", train.as_bytes())], &["age", "plan"]).table;
    let training = TrainingSummary { reference: "train".into(), fields: BTreeSet::new(), table };

    // Looks at `count` requests, of which the first `special` have `body`.
    let mut used_fields = BTreeSet::new();
    let mut raises_alarm = |count: u64, special: u64, body: &str| {
        let traffic = Traffic::new(count, 0, |number| {
            answered(1, if number < special { body } else { USUAL }.into(), "1".into())
        });
        let fields = vec!["age".to_owned(), "plan".to_owned()];
        let task = DriftTask { training: training.clone(), fields, tolerance: 0.1 };
        look(&traffic, task, None, &mut used_fields).1
    };

    let batch = format!(r#"{{"instances": [{}]}}"#, [WITH_PLAN; 200].join(","));
    assert!(!raises_alarm(2, 1, WITH_PLAN));
    assert!(!raises_alarm(1000, 1, WITH_PLAN));
    assert!(!raises_alarm(1000, 1, &batch));

    assert!(!raises_alarm(1000, 1000, WITH_PLAN));
    assert!(raises_alarm(1000, 0, WITH_PLAN));
}

#[test]
fn window_of_a_week_hides_weekends_and_spans_models() {
    // A day has 1,000 rows, one a second. The first and the last of each week have other amounts.
    let usual = |row: u64| row % 50 + if matches!(row / 1000 % 7, 0 | 6) { 100 } else { 0 };
    let lines: String = (0..7000).map(|row| format!("{},1\n", usual(row))).collect();
    let raises_alarm = |days: u64, window, [old_factor, new_factor]: [u64; 2]| {
        let traffic = Traffic::new(days * 1000, 0, |row| {
            let (revision, factor) =
                if row / 1000 + 2 < days { (2, old_factor) } else { (1, new_factor) };
            answered(revision, format!(r#"{{"amount": {}}}"#, usual(row) * factor), "1".into())
        });
        let task = task_for(&format!("amount,label\n{lines}"), vec!["amount".to_owned()]);
        look(&traffic, task, window, &mut BTreeSet::new()).1
    };

    let week = Some(DurationMs(7_000_000));
    assert!(raises_alarm(8, None, [1, 1]));
    assert!(!raises_alarm(8, week, [1, 1]));
    assert!(!raises_alarm(1, week, [1, 1]));
    assert!(raises_alarm(8, week, [100, 100]));
}

#[test]
fn requests_to_an_earlier_model_alone_raise_no_alarm() {
    let traffic = Traffic::new(2000, 0, |row| {
        let revision = 2 - row / 1000;
        answered(revision, format!(r#"{{"plan": {revision}}}"#), "1".into())
    });
    let task = task_for(&format!("plan,label\n{}", "1,1\n".repeat(1000)), vec!["plan".to_owned()]);
    let (view, raises_alarm) =
        look(&traffic, task, Some(DurationMs(1_900_000)), &mut BTreeSet::new());
    assert!(!raises_alarm && view.detail.ends_with("own requests show it"), "{view:?}");
}

#[test]
fn nested_field_is_compared_with_the_flat_column_that_only_it_fits() {
    let body = r#"{"features": {"amount": 100, "zip": 9}, "shop": {"zip": 9}, "meta": {"v": 9}}"#;
    let traffic = Traffic::new(300, 0, |_| answered(1, body.into(), "1".into()));
    let fields = input_fields(&traffic.schema, &settings(), &["meta".to_owned()]);
    let task = task_for(&format!("amount,zip,v\n{}", "1,1,1\n".repeat(300)), fields);
    let (view, _) = look(&traffic, task, None, &mut BTreeSet::new());
    assert!(view.detail.starts_with("`features.amount` drifted"), "{view:?}");

    let names = ["features.amount", "request"].map(str::to_owned);
    assert_eq!(field_values(&names, &[Value::Null, Value::Text(body.into())]), [Value::Int(100)]);
}

#[test]
fn end_of_a_sorted_batch_is_not_drift() {
    let rows = Vec::from_iter((0..3000).map(|row| format!(r#"{{"age": {}}}"#, row / 60)));
    let traffic = Traffic::new(1, 0, |_| answered(1, format!("[{}]", rows.join(",")), "1".into()));
    let ages: String = (0..3000).map(|row| format!("{},1\n", row % 50)).collect();
    let task = task_for(&format!("age,label\n{ages}"), vec!["age".to_owned()]);
    let (view, _) = look(&traffic, task, None, &mut BTreeSet::new());
    assert!(!view.has_drifted && view.unavailable_reason.is_empty(), "{view:?}");
}

use std::collections::BTreeSet;

use prost::Message as _;
use runyard_capture::record::{Outcome, RequestRecord};
use runyard_capture::{Join, Label, Labels, SCHEMA_FILE, Schema, TableFile, write_period};
use runyard_evaluation::gate::{CheckSpec, GateSpec, promoted_metrics};
use runyard_evaluation::results::{ResultsOptions, parse};
use runyard_proto::v1;
use runyard_state::entity::Fingerprint;
use runyard_types::{CaptureSettings, TimestampMs, decode, encode};

use super::answers::{AnswerColumns, input_fields};
use super::files::{Budget, choose_traffic, spread};
use super::look::findings;
use super::traffic::{DriftTask, QualityTask, TrafficJob};
use super::training::{SharedTables, TrainingJob, TrainingSummary};
use crate::gate::job::JobFile;

const START_MS: u64 = 1_800_000_000_000;

fn file(name: &str, size: usize) -> JobFile {
    JobFile { name: name.to_owned(), size: size as u64, content: None }
}

fn settings() -> CaptureSettings {
    CaptureSettings::new("traffic".parse().expect("a name"))
}

/// A captured dataset with one file.
struct Traffic {
    schema: Schema,
    name: String,
    bytes: Vec<u8>,
}

impl Traffic {
    /// Captures one request a second, and gives the first `labelled` of them the label `NUMBER % 2`.
    fn new(count: u64, labelled: u64, request: impl Fn(u64) -> RequestRecord) -> Self {
        Self::with_labels(count, labelled, request, |number| (number % 2).to_string())
    }

    fn with_labels(
        count: u64,
        labelled: u64,
        request: impl Fn(u64) -> RequestRecord,
        label: impl Fn(u64) -> String,
    ) -> Self {
        let requests: Vec<RequestRecord> = (0..count)
            .map(|number| RequestRecord {
                request_id: format!("r{number}"),
                time: TimestampMs(START_MS + 1000 * number),
                ..request(number)
            })
            .collect();
        let mut schema = Schema::default();
        let period = write_period(&requests, None, &mut schema).expect("it writes").expect("rows");

        let mut labels = Labels::of_table(None);
        for number in 0..labelled {
            let (id, json) = (format!("r{number}"), label(number));
            labels.add(Label { id: &id, row: None, time_ms: None, json: &json }).expect("a label");
        }
        let mut join = Join::new(labels, &mut schema, START_MS).expect("valid labels");
        let joined = join.apply(TableFile::Memory(&period.bytes)).expect("it joins");
        Self { schema, name: period.name, bytes: joined.unwrap_or(period.bytes) }
    }

    /// Looks at the model of revisions 1 and 3. Returns the report, and whether it raises an alarm.
    fn look(
        &self,
        quality: Option<QualityTask>,
        drift: Option<DriftTask>,
    ) -> (v1::LiveReport, bool) {
        self.next_look(quality, drift, &mut BTreeSet::new())
    }

    /// Like [`Self::look`], after looks that have found `used_fields`, which it updates.
    fn next_look(
        &self,
        quality: Option<QualityTask>,
        drift: Option<DriftTask>,
        used_fields: &mut BTreeSet<Fingerprint>,
    ) -> (v1::LiveReport, bool) {
        let schema = self.schema.to_file().expect("it writes");
        let job = TrafficJob {
            schema: file(SCHEMA_FILE, schema.len()),
            files: vec![file(&self.name, self.bytes.len())],
            revisions: [1, 3].into(),
            since_ms: 0,
            key: None,
            used_fields: used_fields.clone(),
            look: 1,
            false_alarm_rate: 0.005,
            quality,
            drift,
        };

        let job: TrafficJob = decode("a job", &encode(&job)).expect("the child can read it");
        let answer = job.run(&mut &[&schema[..], &self.bytes].concat()[..]).expect("an answer");
        let report = v1::LiveReport::decode(&answer.report[..]).expect("a report");
        let raises_alarm = !findings(&report, answer.has_rows_for_drift_alarm).is_empty();
        *used_fields = answer.used_fields;
        (report, raises_alarm)
    }

    /// Returns the quality of a model that was nearly perfect at promotion.
    fn quality(&self, metric: &str) -> v1::LiveQuality {
        let row = |id: u32| format!("{id},{},{}\n", id % 2, u32::from(id % 2 == 1 && id > 10));
        let csv = format!("id,y_true,y_score\n{}", (0..1000).map(row).collect::<String>());
        let results = parse(&[("rows.csv", csv.as_bytes())], &ResultsOptions::default());
        let checks = vec![CheckSpec { metric: metric.to_owned(), ..CheckSpec::default() }];
        let spec = GateSpec { checks, ..GateSpec::default() };

        let task = QualityTask {
            metrics: promoted_metrics(&spec, &results.expect("results"), None, 0.005),
            answers: AnswerColumns::of(&self.schema, &Default::default()).expect("an answer field"),
        };
        self.look(Some(task), None).0.quality.expect("quality")
    }
}

fn answered(revision: u64, request: String, answer: String) -> RequestRecord {
    RequestRecord { revision: revision as u32, request, answer: Some(answer), ..Default::default() }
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
fn only_rows_that_the_model_answered_count_for_it() {
    // Revision 2 has another model, which is always wrong. Revision 0 stands for a failed request.
    let traffic = Traffic::new(1600, 800, |number| {
        let revision = number / 2 % 4;
        let answer = format!(r#"{{"prediction": {}}}"#, (number + u64::from(revision == 2)) % 2);
        match answered(revision, r#"{"age": 1}"#.into(), answer) {
            request if revision > 0 => request,
            request => RequestRecord {
                revision: 1,
                outcome: Outcome::ServerError,
                answer: None,
                ..request
            },
        }
    });

    let quality = traffic.quality("accuracy");
    let metric = &quality.metrics[0];
    assert_eq!((quality.rows, quality.labelled_rows, metric.has_fallen), (800, 400, false));
    assert_eq!(metric.recent.map(|recent| (recent.value, recent.examples)), Some((1.0, 400)));
    assert_eq!(metric.at_promotion.map(|estimate| estimate.value), Some(0.995));

    let values: Vec<_> = metric.series.iter().map(|it| it.estimate.map(|it| it.value)).collect();
    assert_eq!((values.len(), values[0], values[26]), (27, Some(1.0), None));
}

#[test]
fn confidence_is_not_taken_for_the_probability_of_class_1() {
    let with_score = |score: fn(u64) -> f64| {
        let answer = |it: u64| format!(r#"{{"prediction": {}, "score": {}}}"#, it % 2, score(it));
        let traffic = Traffic::new(400, 400, |number| answered(1, "{}".into(), answer(number)));
        traffic.quality("roc_auc").metrics.remove(0)
    };

    let probability = with_score(|number| if number % 2 == 1 { 0.9 } else { 0.1 });
    assert_eq!(probability.recent.map(|recent| recent.value), Some(1.0));
    let confidence = with_score(|number| if number % 2 == 1 { 0.8 } else { 0.9 });
    assert_eq!((confidence.recent, confidence.has_fallen), (None, false));
    assert!(confidence.detail.contains("confidence"), "{confidence:?}");
}

#[test]
fn answer_without_a_known_field_says_which_fields_it_has() {
    let traffic = Traffic::new(2, 2, |_| answered(1, "{}".into(), r#"{"churned": 1}"#.into()));
    let columns = |named: Option<&str>| {
        let named = named.map(|field| ("y_pred".to_owned(), field.to_owned()));
        AnswerColumns::of(&traffic.schema, &named.into_iter().collect())
    };

    assert!(columns(None).expect_err("no field").contains("(fields: churned)"));
    assert!(columns(Some("chruned")).expect_err("no field").contains("`chruned`"));
    assert!(columns(Some("churned")).is_ok());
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
    let drift = traffic.look(None, Some(task)).0.drift.expect("drift");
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

        let (report, raises_alarm) = traffic.look(None, Some(task));
        assert!(report.drift.expect("drift").has_drifted, "{rows} rows");
        assert_eq!(raises_alarm, expects_alarm, "{rows} rows");
    }
}

#[test]
fn recent_requests_without_any_field_are_drift() {
    let ages: String = (0..1000).map(|row| format!("{},1\n", row % 50)).collect();
    let table =
        summarize(&[("0/train.csv", format!("age,label\n{ages}").as_bytes())], &["age"]).table;
    let training = TrainingSummary { reference: "train".into(), fields: BTreeSet::new(), table };
    let task = DriftTask { training, fields: vec!["age".to_owned()], tolerance: 0.1 };
    let traffic = Traffic::new(1300, 0, |number| {
        let request = if number < 300 {
            format!(r#"{{"age": {}}}"#, number % 50)
        } else {
            r#""text""#.into()
        };
        answered(1, request, "1".into())
    });

    let (report, raises_alarm) = traffic.look(None, Some(task));
    assert!(raises_alarm, "{report:?}");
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
        traffic.next_look(None, Some(task), &mut used_fields).1
    };

    let batch = format!(r#"{{"instances": [{}]}}"#, [WITH_PLAN; 200].join(","));
    assert!(!raises_alarm(2, 1, WITH_PLAN));
    assert!(!raises_alarm(1000, 1, WITH_PLAN));
    assert!(!raises_alarm(1000, 1, &batch));

    assert!(!raises_alarm(1000, 1000, WITH_PLAN));
    assert!(raises_alarm(1000, 0, WITH_PLAN));
}

#[test]
fn labels_of_an_unknown_class_are_left_out_while_rare_and_always_named() {
    for stray in [r#""unknown""#, "2", "-1"] {
        let metric_with = |strays: u64| {
            let request =
                |it: u64| answered(1, "{}".into(), format!(r#"{{"y_score": {}}}"#, it % 2));
            let label = |it: u64| if it < strays { stray.to_owned() } else { (it % 2).to_string() };
            Traffic::with_labels(400, 400, request, label).quality("roc_auc").metrics.remove(0)
        };
        let names_it = |text: &str| {
            text.contains(stray.trim_matches('"')) && text.contains("runyard deploy labels")
        };

        let rare = metric_with(1);
        assert_eq!(rare.recent.map(|it| (it.value, it.examples)), Some((1.0, 399)), "{rare:?}");
        assert!(names_it(&rare.detail) && rare.series[0].estimate.is_some(), "{rare:?}");
        let frequent = metric_with(4);
        assert!(names_it(&frequent.unavailable_reason), "{frequent:?}");
    }
}

#[test]
fn large_dataset_is_read_at_its_newest_rows_its_newest_labels_and_throughout() {
    let files = (0..10_000_u64).map(|hour| (hour, file(&hour.to_string(), 10))).collect();
    let chosen = choose_traffic(files, 7000, Budget { files: 512, bytes: 600 });
    let hours: Vec<u64> = chosen.iter().map(|file| file.name.parse().expect("an hour")).collect();

    assert_eq!((hours.len(), hours[0]), (60, 9999));
    assert!((6995..7005).all(|hour| hours.contains(&hour)), "{hours:?}");
    assert!(hours.windows(2).all(|pair| pair[0] - pair[1] <= 1024), "{hours:?}");
    for count in 0..20 {
        assert_eq!(spread(count).collect::<BTreeSet<_>>(), (0..count).collect());
    }
}

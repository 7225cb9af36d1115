use std::collections::BTreeSet;

use prost::Message as _;
use runyard_capture::record::{Outcome, RequestRecord};
use runyard_capture::{Join, Label, Labels, SCHEMA_FILE, Schema, TableFile, write_period};
use runyard_evaluation::gate::{CheckSpec, GateSpec, promoted_metrics};
use runyard_evaluation::results::{ResultsOptions, parse};
use runyard_proto::v1;
use runyard_state::entity::{LabelDelivery, ReplacedFall};
use runyard_types::{CaptureSettings, DurationMs, LabelSettings, TimestampMs, decode, encode};

use super::answers::AnswerColumns;
use super::files::{Budget, choose_traffic, spread};
use super::quality::{QualityTest, WatchedModel};
use super::traffic::TrafficJob;
use crate::gate::job::JobFile;

pub(super) const START_MS: u64 = 1_800_000_000_000;

pub(super) fn file(name: &str, size: usize) -> JobFile {
    JobFile { name: name.to_owned(), size: size as u64, content: None }
}

pub(super) fn settings() -> CaptureSettings {
    CaptureSettings::new("traffic".parse().expect("a name"))
}

/// A captured dataset with one file.
pub(super) struct Traffic {
    pub(super) schema: Schema,
    pub(super) name: String,
    pub(super) bytes: Vec<u8>,
}

impl Traffic {
    /// Captures one request a second, and gives the first `labelled` of them the label `NUMBER % 2`.
    pub(super) fn new(count: u64, labelled: u64, request: impl Fn(u64) -> RequestRecord) -> Self {
        Self::with_labels(count, request, |it| (it < labelled).then(|| (it % 2).to_string()))
    }

    fn with_labels(
        count: u64,
        request: impl Fn(u64) -> RequestRecord,
        label: impl Fn(u64) -> Option<String>,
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
        for (id, json) in (0..count).filter_map(|it| Some((format!("r{it}"), label(it)?))) {
            labels.add(Label { id: &id, row: None, time_ms: None, json: &json }).expect("a label");
        }
        let mut join = Join::new(labels, &mut schema, START_MS).expect("valid labels");
        let joined = join.apply(TableFile::Memory(&period.bytes)).expect("it joins");
        Self { schema, name: period.name, bytes: joined.unwrap_or(period.bytes) }
    }

    /// Looks at the model of revisions 1 and 3, which replaced that of revision 4. Both were nearly
    /// perfect at promotion. The dataset's version is from second 4,000.
    fn look(
        &self,
        metric: &str,
        change: impl FnOnce(&mut TrafficJob),
    ) -> (v1::LiveQuality, Option<ReplacedFall>) {
        let row = |id: u32| format!("{id},{},{}\n", id % 2, u32::from(id % 2 == 1 && id > 10));
        let csv = format!("id,y_true,y_score\n{}", (0..1000).map(row).collect::<String>());
        let results = parse(&[("rows.csv", csv.as_bytes())], &ResultsOptions::default());
        let checks = vec![CheckSpec { metric: metric.to_owned(), ..CheckSpec::default() }];
        let spec = GateSpec { checks, ..GateSpec::default() };
        let metrics = promoted_metrics(&spec, &results.expect("results"), None, 0.005);
        let model = |name: &str, revisions: BTreeSet<u32>| WatchedModel {
            name: name.to_owned(),
            revisions,
            metrics: Ok(metrics.clone()),
        };
        let models = vec![model("m@2", [1, 3].into()), model("m@1", [4].into())];

        let schema = self.schema.to_file().expect("it writes");
        let mut job = TrafficJob {
            schema: file(SCHEMA_FILE, schema.len()),
            files: vec![file(&self.name, self.bytes.len())],
            since_ms: 0,
            version_ms: START_MS + 4_000_000,
            key: None,
            labels: None,
            delivery: None,
            answers: AnswerColumns::of(&self.schema, &Default::default()).expect("an answer field"),
            test: QualityTest { models, look: 1, false_alarm_rate: 0.005 },
        };
        change(&mut job);

        let job: TrafficJob = decode("a job", &encode(&job)).expect("the child can read it");
        let answer = job.run(&mut &[&schema[..], &self.bytes].concat()[..]).expect("an answer");
        (v1::LiveQuality::decode(&answer.quality[..]).expect("a report"), answer.replaced_fall)
    }

    fn quality(&self, metric: &str) -> v1::LiveQuality {
        self.look(metric, |_| {}).0
    }
}

pub(super) fn answered(revision: u64, request: String, answer: String) -> RequestRecord {
    RequestRecord { revision: revision as u32, request, answer: Some(answer), ..Default::default() }
}

#[test]
fn only_rows_that_the_model_answered_count_for_it() {
    // Revision 2 is always wrong, and was rolled back. Revision 0 stands for a failed request.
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
fn top_of_a_sorted_table_is_not_taken_for_confidence() {
    let traffic = Traffic::new(2400, 2400, |number| {
        let score = if number < 2000 { 0.6 } else { 0.1 };
        answered(1, "{}".into(), format!(r#"{{"prediction": 0, "score": {score}}}"#))
    });
    assert!(traffic.quality("roc_auc").metrics[0].recent.is_some());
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
fn late_labels_show_a_replaced_models_fall_and_do_not_blame_the_serving_one() {
    let request = |it: u64| answered(if it < 600 { 4 } else { 1 }, "{}".into(), "0".into());
    let traffic = Traffic::new(1200, 600, request);

    let (quality, fall) = traffic.look("accuracy", |_| {});
    let (metric, fall) = (&quality.metrics[0], fall.expect("a fall"));
    assert!(fall.reason.starts_with("m@1 (replaced): `accuracy` was 50.00 %"), "{fall:?}");
    assert_eq!(fall.revisions, BTreeSet::from([4]));
    assert!(metric.has_replaced_fall && !metric.has_fallen);
    assert_eq!([&metric.series[0].models, &metric.series[19].models], [&["m@1"], &["m@2"]]);

    let (quality, fall) =
        traffic.look("accuracy", |job| job.test.models[1].metrics = Err("reported".to_owned()));
    assert_eq!((quality.metrics[0].recent.map(|it| it.value), fall), (Some(0.5), None));
    assert_eq!(quality.notes, ["the rows of m@1 are shown but not tested: reported"]);
}

#[test]
fn early_complaints_raise_no_alarm() {
    // From second 1,000 on, only wrong answers have a label.
    let is_wrong = |it: u64| it >= 1000 && it % 9 == 1;
    let request =
        |it: u64| answered(1, "{}".into(), ((it + u64::from(is_wrong(it))) % 2).to_string());
    let label = |it: u64| (it < 1000 || is_wrong(it)).then(|| (it % 2).to_string());

    let quality = Traffic::with_labels(4000, request, label).quality("accuracy");
    assert!(!quality.metrics[0].has_fallen, "{quality:?}");
    assert!(quality.notes[0].contains("capture.labels.delay"), "{quality:?}");
}

fn default_after(seconds: u64) -> LabelSettings {
    LabelSettings { delay: DurationMs(1000 * seconds), default: Some("0".into()), within: None }
}

/// Returns 1,000 right answers, whose positives have a label only before this second.
fn reported_until(second: u64) -> Traffic {
    let request = |it: u64| answered(1, "{}".into(), (it % 2).to_string());
    Traffic::with_labels(1000, request, |it| (it % 2 == 1 && it < second).then(|| "1".to_owned()))
}

#[test]
fn row_with_a_default_waits_for_labels_that_follow_its_storing_and_its_delay() {
    // These labels are too few to show a gap.
    let traffic = reported_until(150);
    let look = |second: u64, late_files: BTreeSet<String>| {
        let delivery = LabelDelivery { at: TimestampMs(START_MS + 1000 * second), late_files };
        let (quality, _) = traffic.look("accuracy", |job| {
            (job.labels, job.delivery) = (Some(default_after(100)), Some(delivery));
        });
        (quality.rows, quality.waiting_rows, quality.metrics[0].has_fallen)
    };

    assert_eq!(look(249, BTreeSet::new()), (150, 850, false));
    assert_eq!(look(2000, BTreeSet::from([traffic.name.clone()])), (0, 1000, false));
    assert_eq!(look(2000, BTreeSet::new()), (1000, 0, true));
}

#[test]
fn row_without_its_request_counts_but_gets_no_default_if_labels_come_by_key() {
    let request = |it: u64| answered(1, String::new(), (it % 2).to_string());
    let traffic =
        Traffic::with_labels(1000, request, |it| (it % 4 > 0).then(|| (it % 2).to_string()));
    for (key, examples) in [(None, 1000), (Some("customer".to_owned()), 750)] {
        let (quality, _) =
            traffic.look("accuracy", |job| (job.key, job.labels) = (key, Some(default_after(1))));
        assert_eq!(quality.metrics[0].recent.map(|it| it.examples), Some(examples), "{quality:?}");
    }
}

#[test]
fn gap_raises_no_alarm_although_its_rows_have_a_default() {
    let (quality, _) =
        reported_until(600).look("accuracy", |job| job.labels = Some(default_after(1)));
    assert!(!quality.metrics[0].has_fallen, "{quality:?}");
    assert!(quality.notes[0].starts_with("some rows raise no alarm"), "{quality:?}");
}

#[test]
fn row_counts_with_the_default_label_once_it_is_old_enough() {
    let request = |it: u64| answered(1, "{}".into(), (it % 2).to_string());
    let traffic = Traffic::with_labels(1000, request, |it| (it % 2 == 1).then(|| "1".to_owned()));
    let with_delay =
        |seconds: u64| traffic.look("accuracy", |job| job.labels = Some(default_after(seconds))).0;

    let quality = with_delay(3601);
    assert_eq!((quality.rows, quality.labelled_rows), (400, 200));
    assert!(quality.notes.concat().contains("(200) count as 0"), "{quality:?}");
    let recent = quality.metrics[0].recent;
    assert_eq!(recent.map(|it| (it.value, it.examples)), Some((1.0, 400)));
    assert!(with_delay(4001).unavailable_reason.contains("none is yet"));
}

#[test]
fn models_with_different_thresholds_keep_their_scores() {
    let traffic = Traffic::new(400, 400, |it| {
        let (revision, tenths) = if it < 200 { (4, 1 + it % 2) } else { (1, 3 + it % 2) };
        answered(
            revision,
            "{}".into(),
            format!(r#"{{"prediction": {}, "score": 0.{tenths}}}"#, it % 2),
        )
    });
    assert!(traffic.quality("roc_auc").metrics[0].recent.is_some());
}

#[test]
fn labels_of_an_unknown_class_are_left_out_while_rare_and_always_named() {
    for stray in [r#""unknown""#, "2", "-1"] {
        let metric_with = |strays: u64| {
            let request =
                |it: u64| answered(1, "{}".into(), format!(r#"{{"y_score": {}}}"#, it % 2));
            let label = |it: u64| if it < strays { stray.to_owned() } else { (it % 2).to_string() };
            Traffic::with_labels(400, request, |it| Some(label(it)))
                .quality("roc_auc")
                .metrics
                .remove(0)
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

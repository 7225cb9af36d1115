//! Tests the merger on workspaces with event files and MLflow points.

mod trials;
mod wandb;

use std::io::Write as _;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use fs_err as fs;
use runyard_evaluation::metrics::{Lines, NAMES_MAX};
use runyard_proto::agent::{RungRule, WorkerReport, WorkerSpec};
use runyard_runtime::workspace::Workspace;
use runyard_support::wall_ms;

use super::fixtures::{image_record, scalar_record};
use super::merger::{MetricMerger, has_no_sources};
use super::{MERGED_POINTS_FILE, MergedSummary, MlflowPoint, MlflowRecord};

const EVENTS: &str = "work/runs/events.out.tfevents.1.host";

/// The directory of a worker that started a minute ago.
struct TestWorker {
    folder: tempfile::TempDir,
    started_ms: u64,
}

impl TestWorker {
    fn new() -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        Workspace::create(&folder.path().join("space")).expect("a workspace");
        Self { folder, started_ms: wall_ms() - 60_000 }
    }

    fn path(&self, path: &str) -> PathBuf {
        self.folder.path().join("space").join(path)
    }

    fn append(&self, path: &str, bytes: &[u8]) {
        fs::create_dir_all(self.path(path).parent().expect("a parent")).expect("made");
        let file = fs::OpenOptions::new().append(true).create(true).open(self.path(path));
        file.expect("opened").write_all(bytes).expect("written");
    }

    /// Returns an event that happens `step` seconds after the start.
    fn event(&self, step: i64, tag: &str, value: f32) -> Vec<u8> {
        scalar_record(self.started_ms.saturating_add_signed(step * 1_000), step, tag, value)
    }

    /// Logs a point to an MLflow run, `second` seconds after the start.
    fn log(&self, second: u64, step: i64, name: &str, value: f64) {
        let at_ms = self.started_ms + second * 1_000;
        let points = vec![MlflowPoint { name: name.into(), step, at_ms, bits: value.to_bits() }];
        let record =
            MlflowRecord { run: "r".into(), at_ms: self.started_ms, points, ..Default::default() };
        record.append(self.folder.path()).expect("appended");
    }

    fn merger(&self) -> MetricMerger {
        let rule = RungRule { metric: "loss".into(), steps: vec![1, 3], is_resumed: false };
        self.merger_of(&WorkerSpec { rung_rule: Some(rule), ..WorkerSpec::default() })
    }

    fn merger_of(&self, spec: &WorkerSpec) -> MetricMerger {
        MetricMerger::open(self.folder.path(), self.started_ms, spec).expect("opened")
    }

    /// Returns the points that count for last values and rungs, in the form `NAME@STEP=VALUE`.
    fn series(&self, summary: &MergedSummary) -> Vec<String> {
        self.points(summary, |line| !line.contains("_extra"))
    }

    /// Returns the points of one source.
    fn curves_of(&self, summary: &MergedSummary, source: &str) -> Vec<String> {
        self.points(summary, |line| line.contains(&format!(r#""_source":"{source}""#)))
    }

    fn points(&self, summary: &MergedSummary, selects: impl Fn(&str) -> bool) -> Vec<String> {
        let text =
            fs::read_to_string(self.folder.path().join(MERGED_POINTS_FILE)).unwrap_or_default();
        let lines = text[..summary.bytes as usize].split_inclusive('\n');
        let text: String = lines.filter(|line| selects(line)).collect();
        let mut points = Vec::new();
        Lines::default().push(text.as_bytes(), |line| {
            assert!(line.refused.is_none() && line.at_ms.is_some(), "{line:?}");
            let step = line.step.map(|step| format!("@{step}")).unwrap_or_default();
            points.extend(line.values.iter().map(|(name, value)| format!("{name}{step}={value}")));
        });
        points
    }
}

fn warnings(summary: &MergedSummary) -> Vec<String> {
    summary.add_to(&mut WorkerReport::default(), false)
}

#[test]
fn files_to_which_the_stage_logged_images_are_listed_even_after_a_restart() {
    let worker = TestWorker::new();
    let (before, after) = (worker.started_ms - 5_000, worker.started_ms + 5_000);
    worker.append(EVENTS, &worker.event(1, "loss", 0.9));
    worker.append("work/copied.tfevents", &image_record(before, 9));
    worker.append("work/huge.tfevents", &image_record(after, 17 << 20));
    worker.append("work/small.tfevents", &image_record(after, 9));
    worker.merger().poll(&[]);

    let files = worker.merger().finish().media_files;
    let files = Vec::from_iter(files.iter().map(ToString::to_string));
    assert_eq!(files, ["work/huge.tfevents", "work/small.tfevents"]);
}

#[test]
fn restarted_merger_neither_loses_nor_repeats_a_point() {
    let worker = TestWorker::new();
    let second = worker.event(2, "loss", 0.8);
    worker.append(EVENTS, &[&worker.event(1, "loss", 0.9), &second[..20]].concat());
    worker.log(1, 0, "epoch", f64::NAN);
    let summary = worker.merger().poll(&[]);
    assert_eq!(worker.series(&summary), ["epoch=NaN", "loss@1=0.9"]);
    assert_eq!(warnings(&summary), [""; 0], "a growing file may end inside a record");

    // The agent died after an append, before it saved its progress.
    let merged =
        fs::OpenOptions::new().append(true).open(worker.folder.path().join(MERGED_POINTS_FILE));
    merged.expect("opened").write_all(&[b'x'; 500]).expect("written");
    worker.append(EVENTS, &[&second[20..], &worker.event(3, "loss", 0.7)[..]].concat());
    worker.log(1, 0, "epoch", f64::NAN);
    worker.log(1, 1, "loss", 0.9);
    worker.log(2, 0, "epoch", 2.0);
    let summary = worker.merger().finish();
    let expected = ["epoch=NaN", "loss@1=0.9", "epoch=2", "loss@2=0.8", "loss@3=0.7"];
    assert_eq!(worker.series(&summary), expected);
    assert_eq!(summary.values, [("epoch".into(), 2.0), ("loss".into(), 0.7)].into());
    assert_eq!(summary.rungs.as_ref().expect("reached").values, [(1, 0.9), (3, 0.7)].into());
    assert_eq!(worker.merger().finish(), summary);
}

#[test]
fn events_from_before_the_start_are_not_read() {
    let worker = TestWorker::new();
    // A checkpoint's copy may end inside a record, and the stage may append to it or copy it.
    let (old, cut) = (worker.event(-9, "old", 1.0), worker.event(-8, "old", 1.0));
    worker.append("work/ckpt/events.out.tfevents.1.a", &[&old, &cut[..20]].concat());
    worker.append("run/checkpoint/events.out.tfevents.1.b", &old);
    worker.append("run/checkpoint/events.out.tfevents.1.b", &worker.event(1, "new", 2.0));
    // The clock of the machine that wrote an input may be ahead.
    worker.append("work/inputs/events.out.tfevents.1.c", &worker.event(5, "input", 3.0));
    let input = std::fs::File::open(worker.path("work/inputs/events.out.tfevents.1.c"));
    input.expect("opened").set_modified(SystemTime::now() - Duration::from_secs(90)).expect("set");
    let summary = worker.merger().finish();
    assert_eq!(worker.series(&summary), ["new@1=2"]);
    assert_eq!(warnings(&summary), [""; 0]);
}

#[test]
fn moved_and_copied_files_add_no_points() {
    let worker = TestWorker::new();
    worker.append(EVENTS, &[worker.event(1, "loss", 0.9), worker.event(2, "loss", 0.8)].concat());
    let mut merger = worker.merger();
    merger.poll(&[]);
    worker.append(EVENTS, &worker.event(3, "loss", 0.7));
    fs::copy(worker.path(EVENTS), worker.path("run/results/copy.tfevents")).expect("copied");
    fs::rename(worker.path("work/runs"), worker.path("work/train")).expect("moved");
    assert_eq!(worker.series(&merger.finish()), ["loss@1=0.9", "loss@2=0.8", "loss@3=0.7"]);
}

#[test]
fn links_and_other_kinds_of_file_are_not_read() {
    let worker = TestWorker::new();
    worker.append("tmp/events.out.tfevents.1.host", &worker.event(1, "outside", 1.0));
    let link = |to, from| std::os::unix::fs::symlink(worker.path(to), worker.path(from));
    link("tmp", "work/logs").expect("linked");
    link("tmp/events.out.tfevents.1.host", "work/link.tfevents").expect("linked");
    nix::unistd::mkfifo(&worker.path("work/pipe.tfevents"), nix::sys::stat::Mode::S_IRWXU)
        .expect("made");
    assert_eq!(worker.merger().finish(), MergedSummary::default());
}

#[test]
fn truncated_and_corrupt_files_keep_their_valid_points_and_warn_once() {
    let worker = TestWorker::new();
    let event = |step| worker.event(step, "loss", 0.5);
    let mut damaged = event(2);
    damaged[15] ^= 1;
    worker.append("work/a.tfevents", &[event(1), damaged, event(3)].concat());
    worker.append("work/b.tfevents", &[event(4), b"not a record at all".to_vec()].concat());
    for name in ["work/c\n.tfevents", "work/d.tfevents"] {
        worker.append(name, &[&event(5), &event(6)[..20]].concat());
    }
    let summary = worker.merger().finish();
    assert_eq!(worker.series(&summary), [1, 3, 4, 5].map(|step| format!("loss@{step}=0.5")));
    let (said, bytes) = (warnings(&summary), event(1).len());
    assert_eq!(said.len(), 2, "{said:?}");
    assert!(
        said[0].contains(&format!("`a.tfevents` has a corrupt event at byte {bytes}")),
        "{said:?}"
    );
    assert!(
        said[1].contains(&format!("`c\\n.tfevents` is truncated after byte {bytes}")),
        "{said:?}"
    );
    assert_eq!(summary.add_to(&mut WorkerReport::default(), true), said[..1], "it was killed");
}

#[test]
fn flood_of_names_warns_once_and_leaves_known_metrics_intact() {
    for padding in [0, 190] {
        let worker = TestWorker::new();
        let flood = (0..3_000).flat_map(|n| worker.event(2, &format!("m{n:padding$}"), 1.0));
        let (first, last) = (worker.event(1, "loss", 0.9), worker.event(3, "loss", 0.1));
        worker.append(EVENTS, &[first, flood.collect(), last].concat());
        let mut report = WorkerReport::default();
        report.metrics.insert("own".into(), 1.0);
        let said = worker.merger().finish().add_to(&mut report, false);
        assert!(said.len() == 1 && said[0].contains("1000 metric names"), "{said:?}");
        assert_eq!((report.metrics["loss"], report.metrics["own"]), (0.1, 1.0));
        let bytes: usize = report.metrics.keys().map(String::len).sum();
        assert!(report.metrics.len() <= NAMES_MAX && bytes <= 64 << 10);
    }
}

#[test]
fn flood_of_event_files_warns_once() {
    let worker = TestWorker::new();
    for step in 1..=1_001 {
        worker.append(&format!("work/{step}.tfevents"), &worker.event(step, "loss", 0.5));
    }
    let summary = worker.merger().finish();
    let said = warnings(&summary);
    assert!(said.len() == 1 && said[0].contains("more than 1000 TensorBoard"), "{said:?}");
    assert_eq!(worker.series(&summary).len(), 1_000);
}

#[test]
fn stage_file_wins_over_other_sources_of_its_metrics() {
    let worker = TestWorker::new();
    worker.append("run/metrics.jsonl", b"{\"loss\": 0.25, \"step\": 3}\n");
    worker.append(EVENTS, &[worker.event(1, "loss", 0.9), worker.event(3, "loss", 0.7)].concat());
    worker.log(1, 1, "runyard/gpu0/utilization", 1.0);
    let summary = worker.merger().finish();
    assert_eq!(worker.series(&summary), ["loss@1=0.9"]);
    let mut report = WorkerReport { metrics: [("loss".into(), 0.25)].into(), ..Default::default() };
    let said = summary.add_to(&mut report, false);
    assert_eq!(report.metrics, [("loss".into(), 0.25)].into());
    assert!(said[0].starts_with("skipped the metric `runyard/gpu0/utilization`"), "{said:?}");
}

#[test]
fn last_value_is_the_latest_in_time_whichever_source_is_read_first() {
    let worker = TestWorker::new();
    worker.log(9, 0, "loss", 0.1);
    worker.append(EVENTS, &worker.event(3, "loss", 0.7));
    assert_eq!(worker.merger().finish().values["loss"], 0.1);
}

#[test]
fn gpu_samples_are_in_the_series_but_have_no_last_value() {
    let (worker, mut lines) = (TestWorker::new(), Vec::new());
    super::write_gpu_line(0, "utilization", 0.5, 7, &mut lines);
    worker.merger().poll(&lines);
    let summary = worker.merger().finish();
    assert_eq!(worker.series(&summary), ["runyard/gpu0/utilization=0.5"]);
    assert!(summary.values.is_empty() && summary.metric_bytes == 0);
}

#[test]
fn quick_check_rules_out_sources_only_in_a_small_workspace() {
    let worker = TestWorker::new();
    let has_none = || has_no_sources(worker.folder.path(), &WorkerSpec::default(), 3);
    worker.append("work/src/train.py", b"");
    assert!(has_none());
    worker.append("work/src/x.tfevents", b"");
    assert!(!has_none());
    fs::rename(worker.path("work/src/x.tfevents"), worker.path("work/src/x")).expect("renamed");
    assert!(has_none());
    worker.append("work/src/y", b"");
    assert!(!has_none(), "there are too many entries");
    let other = TestWorker::new();
    other.log(1, 1, "loss", 1.0);
    assert!(!has_no_sources(other.folder.path(), &WorkerSpec::default(), 3));
}

#[test]
fn mlflow_requests_that_overtake_each_other_give_points_in_order() {
    let worker = TestWorker::new();
    let accept = |step: i64, accepted_ms| {
        let at_ms = worker.started_ms.saturating_add_signed(step);
        let points = vec![MlflowPoint { name: "loss".into(), step, at_ms, bits: 0 }];
        let record = MlflowRecord { run: "r".into(), points, accepted_ms, ..Default::default() };
        record.append(worker.folder.path()).expect("appended");
    };
    let expected =
        |steps: i64| (1..=steps).map(|step| format!("loss@{step}=0")).collect::<Vec<_>>();

    // A time just ahead of the clock stays recent for longer on a busy machine.
    let (long_ago, just_now) = (worker.started_ms, || wall_ms() + 1_900);
    let mut merger = worker.merger();
    accept(2, long_ago);
    accept(1, just_now());
    accept(4, just_now());
    assert_eq!(worker.series(&merger.poll(&[])), expected(2));
    accept(3, just_now());
    assert_eq!(worker.series(&merger.finish()), expected(4));
}

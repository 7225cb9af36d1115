//! Tests curves against a real blob store.

use std::ops::RangeInclusive;

use runyard_blobs::BlobStore;
use runyard_blobs::segment::{SegmentManifest, SegmentRecord, SegmentRef, SegmentWriter};
use runyard_evaluation::metrics::CURVES_MAX;
use runyard_state::State;
use runyard_state::entity::{CheckpointProgress, CheckpointRef, Run, SealProgress, Task};
use runyard_test_state::{StateFixture, task};
use runyard_types::{Digest, ProjectName, TimestampMs};

use super::summary::{POINTS_MAX, StreamSummary};
use super::{AttemptSelection, CurveReader, SummaryCache, TaskCurves};

const ALL: RangeInclusive<i64> = i64::MIN..=i64::MAX;

/// A task of two workers whose attempts and series the tests write.
struct CurveFixture {
    state: State,
    task: Task,
    store: BlobStore,
    cache: SummaryCache,
    dir: tempfile::TempDir,
}

impl CurveFixture {
    fn new() -> Self {
        let mut env = StateFixture::new();
        env.node("n1", &[]);
        env.submit("version: 3\nname: t\nstages: { a: { run: 'true' } }\n");
        env.queue("t-1/a", Vec::new());
        env.place("t-1/a", &["n1"]);
        let mut task = Task::clone(&env.state.tasks[&task("t-1/a")]);
        let worker = task.attempts[0].workers[0].clone();
        task.attempts[0].workers.push(worker);
        let dir = tempfile::tempdir().expect("a folder");
        let store = BlobStore::open(dir.path().join("blobs")).expect("a store");
        let cache = SummaryCache::new(dir.path().join("cache"));
        Self { state: env.state, task, store, cache, dir }
    }

    /// Adds an attempt, which resumes from the checkpoint that an attempt saved at a time.
    fn retry(&mut self, from: Option<(u32, u64)>) {
        let mut attempt = self.task.attempts.last().expect("an attempt").clone();
        attempt.number += 1;
        attempt.placed_at.0 += 1;
        attempt.workers.iter_mut().for_each(|worker| worker.metrics = SealProgress::default());
        attempt.checkpoints = from.map(|(attempt, ms)| {
            let from = CheckpointRef { attempt, step: "c".into(), saved_at: TimestampMs(ms) };
            Box::new(CheckpointProgress {
                resumed_from: Some(from),
                ..CheckpointProgress::default()
            })
        });
        self.task.attempts.push(attempt);
    }

    fn sealed(&mut self, rank: usize) -> &mut SealProgress {
        &mut self.task.attempts.last_mut().expect("an attempt").workers[rank].metrics
    }

    /// Seals `text` as the next segment of a worker of the last attempt.
    fn seal(&mut self, rank: usize, at_ms: u64, text: &str) {
        let (project, sealed) = (ProjectName::default_project(), self.sealed(rank).clone());
        let mut manifest = sealed.manifest.map_or_else(SegmentManifest::default, |digest| {
            let bytes = self.store.get_blob(&project, &digest).expect("stored");
            SegmentManifest::decode(&bytes).expect("a manifest")
        });
        let mut writer = SegmentWriter::new(sealed.sealed_to).expect("a writer");
        let (offset, data) = (sealed.sealed_to, text.as_bytes().to_vec().into());
        let record = SegmentRecord { offset, at_ms, stderr: false, data, dropped_bytes: 0 };
        writer.push(&record).expect("a record");
        let (to, lines) = (writer.end(), writer.lines());
        let segment = writer.finish().expect("a segment");
        let digest = self.store.put_blob(&project, segment).expect("stored");
        let segment = SegmentRef { from: offset, to, digest, lines, last_at_ms: at_ms };
        manifest.push(segment, false).expect("it follows");
        let manifest = Some(self.store.put_blob(&project, manifest.encode()).expect("stored"));
        *self.sealed(rank) = SealProgress { sealed_to: to, manifest, complete: false };
    }

    fn reader(&self) -> CurveReader<'_> {
        CurveReader { store: &self.store, cache: &self.cache }
    }

    fn read(&self, selection: AttemptSelection) -> TaskCurves {
        self.reader().read(&self.state, &self.task, selection).expect("readable")
    }

    /// Returns a curve's steps and values, and checks that a detailed read gives the same.
    fn points(&self, selection: AttemptSelection, name: &str) -> Vec<(i64, f64)> {
        let curves = self.read(selection);
        let Some(curve) = curves.metrics.get(name) else { return Vec::new() };
        let points = curve.sample.select(&ALL, 1_000);
        let detail = self.reader().read_detail(&curves, &[name], &ALL, 1_000).expect("readable");
        assert_eq!(detail[name].select(&ALL, 1_000), points);
        points.iter().map(|point| (point.step, point.value)).collect()
    }

    fn loss(&self) -> Vec<(i64, f64)> {
        self.points(AttemptSelection::Latest, "loss")
    }
}

fn stepped(steps: RangeInclusive<i64>, value: f64) -> String {
    steps.map(|step| format!("{{\"step\":{step},\"loss\":{value}}}\n")).collect()
}

#[test]
fn resumed_task_has_one_curve_without_the_work_that_was_lost() {
    let mut fixture = CurveFixture::new();
    fixture.seal(0, 10, &format!("{{\"size\":7}}\n{}", stepped(1..=4, 1.0)));
    fixture.retry(Some((1, 10)));
    assert_eq!(fixture.loss().len(), 4, "the next attempt has not replaced any step yet");
    fixture.seal(0, 20, &stepped(3..=9, 9.0));
    // Attempt 2 saves nothing, so attempt 3 resumes from the same checkpoint.
    fixture.retry(Some((1, 10)));
    fixture.seal(0, 30, &stepped(3..=5, 3.0));
    fixture.retry(Some((3, 30)));
    fixture.seal(0, 40, &stepped(5..=5, 4.0));
    assert_eq!(fixture.loss(), [(1, 1.0), (2, 1.0), (3, 3.0), (4, 3.0), (5, 4.0)]);
    let curves = fixture.read(AttemptSelection::Latest);
    let loss = &curves.metrics["loss"];
    assert_eq!((loss.resumed_at.as_slice(), loss.sample.count()), (&[3, 5][..], 5));
    assert_eq!(loss.sample.highest().map(|point| point.value), Some(4.0));
    assert_eq!(curves.metrics["size"].sample.count(), 1);

    assert_eq!(fixture.points(AttemptSelection::Only(1), "loss").len(), 4);
    assert_eq!(fixture.points(AttemptSelection::Only(4), "loss"), [(5, 4.0)]);
    assert_eq!(fixture.points(AttemptSelection::EndingWith(2), "loss").len(), 9);

    fixture.retry(None);
    assert_eq!(fixture.loss(), [], "a retry from the beginning continues nothing");
    fixture.seal(0, 50, &stepped(7..=7, 5.0));
    assert_eq!(fixture.loss(), [(7, 5.0)]);
}

#[test]
fn points_without_a_step_continue_from_the_checkpoint() {
    let mut fixture = CurveFixture::new();
    for (at_ms, value) in [(10_000, 1), (20_900, 2), (30_000, 9)] {
        fixture.seal(0, at_ms, &format!("{{\"loss\":{value}}}\n"));
    }
    fixture.retry(Some((1, 20_000)));
    fixture.seal(0, 40_000, "{\"loss\":3}\n{\"loss\":4}\n");
    assert_eq!(fixture.loss(), [(0, 1.0), (1, 2.0), (2, 3.0), (3, 4.0)]);
    assert_eq!(fixture.read(AttemptSelection::Latest).metrics["loss"].resumed_at, [2]);
}

#[test]
fn expired_start_of_a_curve_is_reported() {
    let mut fixture = CurveFixture::new();
    fixture.seal(0, 10, &stepped(1..=2, 1.0));
    let (key, run) = fixture.state.runs.first().expect("a run");
    let logs_expired_until = Some(fixture.task.attempts[0].placed_at);
    let (key, run) = (key.clone(), Run { logs_expired_until, ..Run::clone(run) });
    fixture.state.runs.insert_mut(key, run.into());
    fixture.retry(Some((1, 10)));
    fixture.seal(0, 20, &stepped(3..=3, 2.0));
    assert_eq!(fixture.loss(), [(3, 2.0)]);
    assert!(fixture.read(AttemptSelection::Latest).expiry_reason.is_some());
}

#[test]
fn lowest_rank_that_reports_a_metric_counts_and_every_rank_has_gpu_curves() {
    let mut fixture = CurveFixture::new();
    fixture.seal(0, 10, "{\"loss\":1}\n{\"runyard/gpu0/utilization\":0.5}\n");
    fixture.seal(1, 10, "{\"loss\":2,\"acc\":3}\n{\"runyard/gpu0/utilization\":0.25}\n");
    assert_eq!(fixture.loss(), [(0, 1.0)]);
    assert_eq!(fixture.points(AttemptSelection::Worker(1, 1), "loss"), [(0, 2.0)]);
    let curves = fixture.read(AttemptSelection::Latest);
    assert!(curves.metrics.keys().eq(["acc", "loss"]), "{curves:?}");
    assert!(curves.gpus.keys().eq(["gpu0/utilization", "rank1/gpu0/utilization"]), "{curves:?}");
}

#[test]
fn metrics_line_split_across_segments_is_parsed_as_one_line() {
    let text = "{\"step\":1,\"loss\":0.5}\n{\"step\":2,\"loss\":0.25}\n{\"step\":3,\"loss\":0.125}";
    let mut fixture = CurveFixture::new();
    for cut in (1..text.len()).step_by(3) {
        fixture.retry(None);
        fixture.seal(0, 10, &text[..cut]);
        // This caches a summary, which the next reads extend.
        assert_eq!(fixture.loss().len(), text[..cut].matches('\n').count());
        fixture.seal(0, 20, &text[cut..]);
        assert_eq!(fixture.loss().len(), 2);
        fixture.sealed(0).complete = true;
        assert_eq!(fixture.loss(), [(1, 0.5), (2, 0.25), (3, 0.125)], "cut at {cut}");
    }
}

#[test]
fn a7_metric_series_preserves_non_finite_values() {
    let mut fixture = CurveFixture::new();
    fixture.seal(0, 10, "{\"loss\":0.5,\"epoch\":1}\n{\"loss\":NaN,\"epoch\":2}\n");
    for _from_series_then_cache in 0..2 {
        let curves = fixture.read(AttemptSelection::Latest);
        assert!(curves.metrics.keys().eq(["loss"]), "{curves:?}");
        let last = curves.metrics["loss"].sample.last().expect("a point");
        assert!(last.step == 2 && last.value.is_nan(), "{last:?}");
    }
}

#[test]
fn cached_summary_replaces_the_segments_that_it_covers_unless_it_is_damaged() {
    let mut fixture = CurveFixture::new();
    fixture.seal(0, 10, &stepped(1..=2, 1.0));
    assert_eq!(fixture.loss().len(), 2);
    let older = fixture.sealed(0).clone();
    fixture.seal(0, 20, &stepped(3..=3, 1.0));

    // This store lacks the first segment.
    let project = ProjectName::default_project();
    let store = BlobStore::open(fixture.dir.path().join("other")).expect("a store");
    let copy = |digest: &Digest| {
        let bytes = fixture.store.get_blob(&project, digest).expect("stored");
        store.put_blob(&project, bytes.clone()).expect("stored");
        bytes
    };
    let manifest = fixture.task.attempts[0].workers[0].metrics.manifest.expect("sealed");
    copy(&SegmentManifest::decode(&copy(&manifest)).expect("a manifest").segments[1].digest);
    let count = |fixture: &CurveFixture| {
        let reader = CurveReader { store: &store, cache: &fixture.cache };
        let curves = reader.read(&fixture.state, &fixture.task, AttemptSelection::Latest);
        curves.ok().map(|curves| curves.metrics["loss"].sample.count())
    };
    assert_eq!(count(&fixture), Some(3));

    let mut files = fs_err::read_dir(fixture.dir.path().join("cache")).expect("a directory");
    let path = files.next().expect("a file").expect("an entry").path();
    let mut bytes = fs_err::read(&path).expect("readable");
    let in_last_value = bytes.len() - 6;
    bytes[in_last_value] ^= 1;
    fs_err::write(&path, bytes).expect("written");
    assert_eq!(count(&fixture), None);
    assert_eq!(fixture.loss(), [(1, 1.0), (2, 1.0), (3, 1.0)]);

    *fixture.sealed(0) = older;
    fixture.seal(0, 30, &stepped(3..=4, 2.0));
    assert_eq!(fixture.loss()[2..], [(3, 2.0), (4, 2.0)], "a restored cluster continued it");
}

#[test]
fn cache_stays_within_its_limit_and_works_without_a_directory() {
    let mut fixture = CurveFixture::new();
    let dir = fixture.dir.path().join("small");
    fixture.cache = SummaryCache::with_limit(dir.clone(), 3 * 4_096);
    for _ in 0..6 {
        fixture.retry(None);
        fixture.seal(0, 10, &stepped(1..=1, 1.0));
        assert_eq!(fixture.loss().len(), 1);
    }
    assert_eq!(fs_err::read_dir(&dir).expect("a directory").count(), 3);
    fs_err::write(dir.join("file"), "").expect("written");
    fixture.cache = SummaryCache::new(dir.join("file"));
    assert_eq!(fixture.loss().len(), 1);
}

#[test]
fn narrow_range_of_a_long_curve_has_every_point() {
    let mut fixture = CurveFixture::new();
    fixture.seal(0, 10, &"{\"loss\":1}\n".repeat(5_000));
    fixture.retry(Some((1, 10)));
    fixture.seal(0, 20, &"{\"loss\":2}\n".repeat(5_000));
    let (curves, steps) = (fixture.read(AttemptSelection::Latest), 4_950..=5_049);
    assert!(curves.metrics["loss"].sample.is_too_coarse(&steps, 500));
    let detail = fixture.reader().read_detail(&curves, &["loss"], &steps, 500).expect("readable");
    assert!(detail["loss"].select(&steps, 500).iter().map(|point| point.step).eq(steps));
}

#[test]
fn many_series_share_the_size_of_a_summary() {
    let mut summary = StreamSummary::default();
    for name in 0..CURVES_MAX + 10 {
        let name = name.to_string();
        (0..200).for_each(|step| summary.push(&name, Some(step), 7, step as f64));
    }
    summary.push("runyard/gpu0/utilization", None, 7, 1.0);
    assert_eq!(summary.series.len(), CURVES_MAX + 1);
    let points: usize = summary.series.values().map(|series| series.points.len()).sum();
    assert!(points <= POINTS_MAX, "{points}");
    assert_eq!(StreamSummary::from_bytes(&summary.to_bytes()), Some(summary));
}

#[test]
fn curve_keeps_the_runs_before_a_deleted_one() {
    use runyard_state::entity::{Ancestor, Checkpoint, CheckpointPart, ResumePoint, Resumption};

    let mut fixture = CurveFixture::new();
    fixture.seal(0, 10, &stepped(1..=2, 1.0));
    fixture.state.tasks.insert_mut(fixture.task.key.clone(), fixture.task.clone().into());

    let attempt = |key| runyard_types::AttemptKey { task: task(key), number: 1 };
    let first = Ancestor::Checkpoint {
        attempt: attempt("t-1/a"),
        step: "b".into(),
        pin: String::new(),
        trained_on: Vec::new(),
    };
    let point = ResumePoint {
        values: Default::default(),
        trial: None,
        attempt: attempt("t-2/a"),
        checkpoint: Checkpoint {
            step: "c".into(),
            saved_at: TimestampMs(20),
            parts: [(0, CheckpointPart { root: Digest::of(b"c"), bytes: 1 })].into(),
            is_complete: true,
            metrics: None,
        },
        settings: Default::default(),
        input_hashes: Default::default(),
        trained_on: vec![first],
        written_files: Default::default(),
    };
    fixture.task.key = task("t-3/a");
    fixture.task.inputs = Vec::from_iter(point.inputs());
    let mut run = Run::clone(fixture.state.runs.values().next().expect("a run"));
    run.name = "t-3".parse().expect("a name");
    let points = [("a".parse().expect("a name"), vec![point])].into();
    run.policy.resumes = Some(Resumption { run: "t-2".parse().expect("a name"), points }.into());
    fixture.state.runs.insert_mut((run.project.clone(), run.name.clone()), run.into());

    fixture.retry(Some((CheckpointRef::INHERITED, 20)));
    fixture.seal(0, 30, &stepped(5..=5, 3.0));
    assert_eq!(fixture.loss(), [(1, 1.0), (2, 1.0), (5, 3.0)]);
    let reason = fixture.read(AttemptSelection::Latest).expiry_reason;
    assert_eq!(reason.as_deref(), Some("been lost with t-2/a"));
}

fn logged_by(source: &str, steps: RangeInclusive<i64>, value: f64) -> String {
    let fields = format!(r#""name":"loss","value":{value},"_source":"{source}""#);
    steps.map(|step| format!("{{{fields},\"step\":{step}}}\n")).collect()
}

#[test]
fn each_fold_has_one_curve_across_a_resume() {
    let mut fixture = CurveFixture::new();
    fixture.seal(0, 10, &logged_by("120000/a", 1..=2, 1.0));
    fixture.seal(0, 11, &logged_by("120000/b", 1..=2, 2.0));
    fixture.retry(Some((1, 11)));
    fixture.seal(0, 20, &logged_by("130000/b", 2..=2, 3.0));
    fixture.seal(0, 21, &logged_by("130000/c", 1..=2, 4.0));

    let curves = fixture.read(AttemptSelection::Latest).metrics;
    let found = curves
        .iter()
        .map(|(key, it)| (it.source.as_str(), fixture.points(AttemptSelection::Latest, key)));
    let expected = [("130000/c", 4.0, 4.0), ("120000/a", 1.0, 1.0), ("130000/b", 2.0, 3.0)];
    assert_eq!(Vec::from_iter(found), expected.map(|(it, a, b)| (it, vec![(1, a), (2, b)])));
}

#[test]
fn values_in_several_loggers_are_one_curve_but_equal_folds_are_two() {
    let mut fixture = CurveFixture::new();
    for (source, steps) in [("a", 5..=7), ("wandb:1", 0..=2), ("mlflow:1", 6..=7), ("", 0..=0)] {
        fixture.seal(0, 10, &logged_by(source, steps, 0.5));
    }
    let sources = |fixture: &CurveFixture| {
        Vec::from_iter(
            fixture.read(AttemptSelection::Latest).metrics.into_values().map(|it| it.source),
        )
    };
    assert_eq!(sources(&fixture), [""]);
    assert_eq!(fixture.loss(), [(5, 0.5), (6, 0.5), (7, 0.5)]);
    fixture.seal(0, 20, &logged_by("b", 5..=7, 0.5));
    assert_eq!(sources(&fixture), ["b", "a"]);
}

#[test]
fn thinned_points_without_a_step_keep_their_positions() {
    let mut fixture = CurveFixture::new();
    fixture.seal(0, 10, "{\"loss\":1}\n{\"name\":\"loss\",\"value\":2,\"_skipped\":8}\n");
    let curves = fixture.read(AttemptSelection::Latest);
    assert!(curves.is_thinned && curves.metrics["loss"].sample.count() == 10);
    let detail = fixture.reader().read_detail(&curves, &["loss"], &ALL, 100).expect("readable");
    for sample in [&curves.metrics["loss"].sample, &detail["loss"]] {
        assert_eq!(sample.last().map(|point| point.step), Some(9));
    }
}

#[test]
fn new_run_whose_steps_start_over_erases_no_curve() {
    let mut fixture = CurveFixture::new();
    fixture.seal(0, 10, &logged_by("wandb:a", 1..=2, 1.0));
    fixture.retry(Some((1, 10)));
    fixture.seal(0, 20, &logged_by("wandb:b", 1..=2, 2.0));
    assert_eq!(fixture.read(AttemptSelection::Latest).metrics.len(), 2);
}

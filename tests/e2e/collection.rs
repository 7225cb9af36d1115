//! Tests that collection frees removed data and never loses live data, with real processes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use runyard_harness::{HaCluster, HaClusterOptions, S3Server, wait_for, write_files};
use runyard_types::Digest;

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const PATIENCE: Duration = Duration::from_secs(60);
const COLLECT: [&str; 4] = ["storage", "gc", "--grace", "0s"];
/// The steps after which a collection can be paused.
const STEPS: [&str; 6] = ["begun", "marked", "copied", "evicted", "condemned", "deleted"];
/// The size of a run's input. It compresses to no less than half.
const DATA_BYTES: usize = 2 << 20;

const PIPELINE: &str = r#"version: 3
name: copy
stages:
  work:
    resources: { cpu: 0.1 }
    inputs: { data: { from: "file:data", at: data } }
    outputs: { out: out }
    run: mkdir out && cat data/own data/shared > out/both && echo copied
"#;

/// A cluster whose collections a test can pause, and the runs that it has not removed.
struct CollectedCluster {
    cluster: HaCluster,
    pauses: tempfile::TempDir,
    /// The name of each run's data.
    runs: BTreeMap<String, String>,
}

fn content(name: &str) -> String {
    let lines = (0..DATA_BYTES / 64).map(|line| Digest::of(format!("{name} {line}").as_bytes()));
    lines.map(|digest| digest.to_string()).collect()
}

fn size_below(path: &Path) -> u64 {
    match fs_err::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| size_below(&entry.path())).sum(),
        Err(_) => fs_err::metadata(path).map_or(0, |metadata| metadata.len()),
    }
}

impl CollectedCluster {
    fn start(mut options: HaClusterOptions, coordinators: u32) -> Self {
        let pauses = tempfile::tempdir().expect("a folder");
        let variable = "RUNYARD_TEST_COLLECTION_PAUSES".to_owned();
        options.coordinators_env.insert(variable, pauses.path().display().to_string());
        let cluster = HaCluster::start_in(options, BINARY, coordinators, 1);
        // A backup would keep the runs that the tests remove.
        cluster.cli(cluster.root(), &["backup", "schedule", "--off"]).exits(0);
        Self { cluster, pauses, runs: BTreeMap::new() }
    }

    /// Runs the pipeline on the data `name`, half of which all runs share.
    fn run(&mut self, name: &str) -> String {
        let folder = self.cluster.folder(name);
        let (own, shared) = (content(name), content("shared"));
        let files = [("runyard.yaml", PIPELINE), ("data/own", &own), ("data/shared", &shared)];
        write_files(&folder, &files);
        let run = self.cluster.submit(&folder);
        self.cluster.wait_state(&run, "succeeded");
        self.runs.insert(run.clone(), name.to_owned());
        run
    }

    fn remove(&mut self, run: &str) {
        wait_for("the run to settle and be removed", PATIENCE, || {
            self.succeeds(&["rm", run, "--yes"])
        });
        self.runs.remove(run);
    }

    fn succeeds(&self, args: &[&str]) -> Result<(), String> {
        let output = self.cluster.cli(self.cluster.root(), args);
        if output.code == Some(0) { Ok(()) } else { Err(output.to_string()) }
    }

    /// Starts collections until one pauses after `step`, calls `meanwhile`, and lets it continue.
    fn while_paused(&mut self, step: &str, meanwhile: impl FnOnce(&mut Self)) {
        let pause = self.pauses.path().join(step);
        fs_err::write(&pause, "").expect("written");
        let (caller, root) = (self.cluster.caller(), self.cluster.root().to_owned());
        let reached = pause.with_extension("reached");
        // A collection finds nothing to do while a request that used the garbage is still open.
        let collecting = std::thread::spawn({
            let (pause, reached) = (pause.clone(), reached.clone());
            move || {
                while pause.exists() && !reached.exists() {
                    caller.cli(&root, &COLLECT);
                }
            }
        });
        wait_for(step, PATIENCE, || reached.exists().then_some(()).ok_or("running".to_owned()));
        meanwhile(self);
        fs_err::remove_file(&pause).expect("removed");
        collecting.join().expect("the collection ends");
    }

    /// Checks that the store is complete, and that every run's output and log can be read.
    fn verify(&self) {
        let root = self.cluster.root();
        self.cluster.cli(root, &["storage", "check"]).exits(0);
        for (run, name) in &self.runs {
            let into = root.join("downloads").join(run);
            let args = ["artifacts", "get", run, "--force", "--into", &into.display().to_string()];
            self.cluster.cli(root, &args).exits(0);
            let both = fs_err::read_to_string(into.join("work/out/both")).expect("downloaded");
            assert!(both == content(name) + &content("shared"), "the output of {run} differs");
            self.cluster.cli(root, &["logs", run]).exits(0);
        }
    }

    /// Removes all runs, and collects until less than one run's data is `stored`.
    fn remove_all(&mut self, stored: impl Fn() -> u64) {
        assert!(stored() > DATA_BYTES as u64);
        self.runs.clone().keys().for_each(|run| self.remove(run));
        wait_for("the bytes to be freed", PATIENCE, || {
            self.succeeds(&COLLECT)?;
            let bytes = stored();
            if bytes < DATA_BYTES as u64 / 8 { Ok(()) } else { Err(format!("{bytes} bytes")) }
        });
    }
}

fn in_folder(dir: &Path) -> (HaClusterOptions, PathBuf) {
    let blobs = Some(dir.display().to_string());
    (HaClusterOptions { blobs, ..HaClusterOptions::default() }, dir.join("projects"))
}

#[test]
#[ignore = "long: the blob store's `collect` tests and `storage` cover the rules"]
fn collection_frees_removed_runs_but_not_what_a_new_run_reuses_meanwhile() {
    let dir = tempfile::tempdir().expect("a folder");
    let (options, packs) = in_folder(dir.path());
    let mut test = CollectedCluster::start(options, 1);
    let removed = test.run("first");
    test.remove(&removed);
    test.while_paused("copied", |test| drop(test.run("first")));
    test.verify();
    test.remove_all(|| size_below(&packs));
}

/// Kills the leader after each step, while new runs upload, deduplicate and hit the cache.
fn survives_failover_at_each_step(options: HaClusterOptions, stored: impl Fn() -> u64) {
    let mut test = CollectedCluster::start(options, 3);
    test.run("kept");
    for step in STEPS {
        let (revived, garbage) = (test.run(step), test.run(&format!("{step}-garbage")));
        test.remove(&revived);
        test.remove(&garbage);
        let leader = test.cluster.leader();
        test.while_paused(step, |test| {
            test.run(step);
            test.run("kept");
            test.cluster.kill(&leader);
        });
        // The new leader may have the garbage, or know that it is condemned.
        test.run(&format!("{step}-garbage"));
        test.cluster.begin(&leader);
        test.cluster.wait_in_step();
        wait_for("a collection", PATIENCE, || test.succeeds(&COLLECT));
        test.verify();
        let runs: Vec<String> = test.runs.keys().skip(1).cloned().collect();
        runs.iter().for_each(|run| test.remove(run));
    }
    races_continuous_collection(&mut test);
    test.remove_all(stored);
}

/// Submits removed data again and again while collections without a grace period run in a loop.
fn races_continuous_collection(test: &mut CollectedCluster) {
    let (caller, root) = (test.cluster.caller(), test.cluster.root().to_owned());
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let submitting = || {
            for round in 0..6 {
                let run = test.run(&format!("race-{}", round % 2));
                test.verify();
                test.remove(&run);
            }
        };
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                caller.cli(&root, &COLLECT);
                std::thread::sleep(Duration::from_millis(300));
            }
        });
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(submitting));
        is_done.store(true, Ordering::Relaxed);
        result.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    });
}

#[test]
#[ignore = "long: six failovers and forty runs"]
fn collection_in_a_folder_survives_failover_at_each_step() {
    let dir = tempfile::tempdir().expect("a folder");
    let (options, packs) = in_folder(dir.path());
    survives_failover_at_each_step(options, || size_below(&packs));
}

#[test]
#[ignore = "long: six failovers and forty runs"]
fn collection_on_minio_survives_failover_at_each_step() {
    let Some(s3) = S3Server::minio() else { return };
    let options = HaClusterOptions::with_blobs(s3.url("blobs"), s3.variables());
    let stored = || s3.list("blobs/projects/").iter().map(|object| object.size).sum();
    survives_failover_at_each_step(options, stored);
}

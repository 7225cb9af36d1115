//! Builds the project on which the verbs are timed, with real runs on a cluster of its own.
//!
//! Only the pipeline `code` has the many files as its code. The others are in a small repository,
//! which keeps their many runs and shards cheap; `crowded` measures shards beside many files.

use std::fmt;
use std::path::PathBuf;

use tokio::task::block_in_place;

use crate::BenchError;
use crate::args::Args;
use crate::baselines::shell;
use crate::benchmarks::search::add_runs;
use crate::benchmarks::shards::{output, write_shards};
use crate::cluster::{BenchCluster, folder};
use crate::serving::free_address;

const RELEASE: &str = include_str!("release.yaml");
/// The number of examples that each version of the model `many` is judged on.
const FEW_EXAMPLES: u32 = 100;
const CLASSES: u32 = 10;
/// The runs that `Project::fill` makes besides those of the model `many`.
const OTHER_RUNS: u32 = 6;
/// The number of last lines that are shown of an error. A failed run has some for each shard.
const ERROR_LINES_MAX: usize = 20;

/// How much a project has of everything.
#[derive(Debug, Clone, Copy)]
pub(super) struct Size {
    /// Also the number of examples in the test of the model `wide`.
    files: u32,
    runs: u32,
    /// Also the number of a sweep's trials.
    versions: u32,
    shards: u32,
}

impl Size {
    pub(super) fn at(scale: f64) -> Self {
        let [files, runs, versions, shards] =
            [20_000.0, 2_000.0, 200.0, 4_000.0].map(|full: f64| (full * scale).round() as u32);
        Self { files, runs, versions, shards }
    }
}

impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { files, runs, versions, shards } = self;
        write!(f, "{files} files, {runs} runs, {versions} model versions and {shards} shards")
    }
}

/// A project with a history, and the working directory of its user.
pub(super) struct Project {
    cluster: BenchCluster,
    dir: tempfile::TempDir,
    failure_count: usize,
}

impl Project {
    pub(super) async fn start(args: &Args, size: Size) -> Result<Self, BenchError> {
        let (dir, mut cluster) = (folder(args)?, BenchCluster::start(args, 0, 0, "warn").await?);
        // Only a gateway finds a replica ready.
        cluster.add_gateway(free_address()?, /* gpus */ 0).await?;
        let mut project = Self { cluster, dir, failure_count: 0 };
        let cached_runs = size.runs.saturating_sub(size.versions + OTHER_RUNS);
        add_runs(&project.cluster.client().await?, cached_runs as usize).await?;
        block_in_place(|| {
            project.write_files(size)?;
            project.fill(size)
        })?;
        Ok(project)
    }

    /// Runs `runyard` in the folder with the many files, and returns what it printed. A failure is
    /// reported and counted, so that it does not hide the other commands' results.
    pub(super) fn cli(&mut self, words: &str) -> Option<String> {
        let mut command = self.cluster.cli(&self.path("code"));
        // `evaluate` keeps its results in a temporary folder.
        command.env("TMPDIR", self.path("out"));
        output(command, words).map_err(|error| self.report_failure(words, &error.to_string())).ok()
    }

    pub(super) fn report_failure(&mut self, words: &str, error: &str) {
        self.failure_count += 1;
        let skipped = error.lines().count().saturating_sub(ERROR_LINES_MAX);
        println!("!! failed: {words}");
        error.lines().skip(skipped).for_each(|line| println!("     {line}"));
    }

    pub(super) fn failure_count(&self) -> usize {
        self.failure_count
    }

    pub(super) fn remove_downloads(&self) -> Result<(), BenchError> {
        fs_err::remove_dir_all(self.path("out"))?;
        Ok(fs_err::create_dir(self.path("out"))?)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn write(&self, name: &str, text: &str) -> Result<(), BenchError> {
        let path = self.path(name);
        fs_err::create_dir_all(path.parent().ok_or("no folder")?)?;
        Ok(fs_err::write(path, text)?)
    }

    fn write_files(&self, size: Size) -> Result<(), BenchError> {
        // Otherwise a repository around the directory would decide what the code is.
        for name in ["code", "small"] {
            shell(&format!("git init --quiet '{}'", self.path(name).display()))?;
        }
        fs_err::create_dir(self.path("out"))?;

        self.write("code/runyard.yaml", include_str!("code.yaml"))?;
        self.write("code/runyard_eval.py", "def predict(example):\n    return \"0\"\n")?;
        for n in 0..size.files {
            self.write(&format!("code/files/{}/{n}.jpg", n % CLASSES), &n.to_string())?;
        }
        let rows: Vec<_> = (0..size.files).map(|n| format!("{n},{}\n", n % 2)).collect();
        self.write("rows.csv", &format!("id,correct\n{}", rows.concat()))?;
        write_shards(self.dir.path(), size.shards)?;

        for (name, examples) in [("many", FEW_EXAMPLES), ("wide", size.files)] {
            let pipeline = RELEASE.replace("NAME", name).replace("EXAMPLES", &examples.to_string());
            self.write(&format!("small/{name}.yaml"), &pipeline)?;
        }
        let sweep = include_str!("sweep.yaml").replace("TRIALS", &size.versions.to_string());
        self.write("small/sweep.yaml", &sweep)?;
        self.write("small/shards.yaml", include_str!("shards.yaml"))?;
        self.write("small/queued.yaml", include_str!("queued.yaml"))
    }

    fn fill(&mut self, size: Size) -> Result<(), BenchError> {
        for seed in 1..=size.versions {
            if self.cli(&format!("run -f ../small/many.yaml --stage gate -p seed={seed}")).is_none()
            {
                break;
            }
        }
        for version in 1..=2 {
            self.write("code/files/0/0.jpg", &format!("version {version}"))?;
            self.cli("datasets add files files");
            self.cli("run --stage train");
            self.cli(&format!("run -f ../small/wide.yaml -p seed={version}"));
        }
        self.cli("datasets add parts ../data");
        self.cli("run -f ../small/sweep.yaml");
        self.cli("run -f ../small/shards.yaml");
        Ok(())
    }
}

//! Benchmarks what large data costs: a selection of uploads, a large test, and a large model.

pub(super) mod model;
pub(super) mod selection;
pub(super) mod texts;

use std::path::PathBuf;
use std::time::Duration;

use tokio::task::block_in_place;

use super::shards::output;
use crate::BenchError;
use crate::args::Args;
use crate::baselines::shell;
use crate::cluster::{BenchCluster, folder};

const MB: f64 = 1e6;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

/// A user's repository with one pipeline.
struct Repository {
    dir: tempfile::TempDir,
}

impl Repository {
    fn new(args: &Args, pipeline: &str) -> Result<Self, BenchError> {
        let repository = Self { dir: folder(args)? };
        // Otherwise a repository around the directory would decide what the code is.
        shell(&format!("git init --quiet '{}'", repository.code().display()))?;
        repository.write("runyard.yaml", pipeline)?;
        Ok(repository)
    }

    fn code(&self) -> PathBuf {
        self.dir.path().join("code")
    }

    fn write(&self, name: &str, text: &str) -> Result<(), BenchError> {
        Ok(fs_err::write(self.code().join(name), text)?)
    }

    fn cli(&self, cluster: &BenchCluster, words: &str) -> Result<String, BenchError> {
        block_in_place(|| output(cluster.cli(&self.code()), words))
    }

    /// Runs the pipeline to its end, and returns the highest value that `sample` gave meanwhile.
    fn peak_during_run(
        &self,
        cluster: &BenchCluster,
        sample: impl Fn() -> Result<u64, BenchError>,
    ) -> Result<u64, BenchError> {
        let command = cluster.cli(&self.code());
        block_in_place(|| {
            std::thread::scope(|scope| {
                let run = scope.spawn(move || output(command, "run"));
                let mut peak = 0_u64;
                while !run.is_finished() {
                    peak = peak.max(sample()?);
                    std::thread::sleep(SAMPLE_INTERVAL);
                }
                run.join().map_err(|_| "the run's thread panicked")??;
                Ok::<_, BenchError>(peak)
            })
        })
    }
}

/// Returns `full` times `--scale`, and at least 1.
fn scaled(args: &Args, full: u64) -> u64 {
    ((full as f64 * args.scale).round() as u64).max(1)
}

//! Baseline: HyperQueue, driven through its Python API, with server, worker and client in one
//! process.

use std::io::{BufRead as _, BufReader, Lines, Write as _};
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use serde_json::{Value, json};

use crate::BenchError;
use crate::stats::skipped;

/// A running HyperQueue.
#[derive(Debug)]
pub(crate) struct HyperQueue {
    child: Child,
    requests: Option<ChildStdin>,
    answers: Lines<BufReader<ChildStdout>>,
    /// The process that hosts the server, worker and client.
    pub(crate) pid: u32,
    pub(crate) start_s: f64,
}

/// A job's submission time, and the time until its completion was on disk.
#[derive(Debug, Clone, Copy)]
pub(crate) struct JobTiming {
    pub(crate) submitted_ns: u128,
    pub(crate) seconds: f64,
}

impl HyperQueue {
    /// Starts HyperQueue. Prints a notice and returns `None` if it is not installed.
    pub(crate) fn start(python: &Path) -> Result<Option<Self>, BenchError> {
        let missing = |why: &str| {
            let remedy =
                "`python3 -m venv V && V/bin/pip install hyperqueue`, then --hq V/bin/python";
            skipped("hyperqueue", &format!("{why} ({remedy})"));
        };
        let spawned = Command::new(python)
            .args(["-u", "-c", include_str!("hq.py")])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn();
        let mut child = match spawned {
            Ok(child) => child,
            Err(error) => {
                missing(&format!("{}: {error}", python.display()));
                return Ok(None);
            }
        };
        let (requests, output) = (child.stdin.take(), child.stdout.take().ok_or("no pipe")?);
        let mut answers = BufReader::new(output).lines();
        let hello: Value = match answers.next() {
            Some(line) => serde_json::from_str(&line?)?,
            None => json!({ "missing": "it ended at once" }),
        };
        if let Some(why) = hello["missing"].as_str() {
            child.wait()?;
            missing(why);
            return Ok(None);
        }
        let (pid, start_s) = (child.id(), hello["start_s"].as_f64().unwrap_or(f64::NAN));
        let mut own = Self { child, requests, answers, pid, start_s };
        // Warm up: the first job initializes state that later jobs share.
        own.tasks(1)?;
        Ok(Some(own))
    }

    /// Runs a job of `n` `/bin/true` tasks and a final task that depends on all of them.
    pub(crate) fn tasks(&mut self, n: usize) -> Result<JobTiming, BenchError> {
        self.ask(&json!({ "n": n, "argv": ["/bin/true"] }))
    }

    /// Runs one task, which creates the file `mark`.
    pub(crate) fn one(&mut self, argv: &[&str], mark: &Path) -> Result<JobTiming, BenchError> {
        self.ask(&json!({ "n": 1, "argv": argv, "mark": mark }))
    }

    fn ask(&mut self, request: &Value) -> Result<JobTiming, BenchError> {
        writeln!(self.requests.as_mut().ok_or("hyperqueue was stopped")?, "{request}")?;
        let line = self.answers.next().ok_or("hyperqueue ended")??;
        let answer: Value = serde_json::from_str(&line)?;
        let submitted = answer["submitted_ns"].as_u64().ok_or("hyperqueue said no time")?;
        let seconds = answer["s"].as_f64().ok_or("hyperqueue said no duration")?;
        Ok(JobTiming { submitted_ns: u128::from(submitted), seconds })
    }
}

impl Drop for HyperQueue {
    fn drop(&mut self) {
        // The process exits when its stdin closes.
        drop(self.requests.take());
        let _ = self.child.wait();
    }
}

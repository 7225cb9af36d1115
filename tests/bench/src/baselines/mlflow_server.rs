//! Baseline: `mlflow server` on loopback, with SQLite and its default number of workers.

use std::io::Write as _;
use std::net::{SocketAddr, TcpListener};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use serde_json::Value;

use crate::BenchError;
use crate::mlflow_client::MlflowClient;

const READY_TIMEOUT: Duration = Duration::from_secs(300);

/// A running server; killed with its workers on drop.
#[derive(Debug)]
pub(crate) struct MlflowServer {
    process: Child,
    address: SocketAddr,
    python: PathBuf,
    dir: tempfile::TempDir,
}

impl MlflowServer {
    /// Starts the server in `dir`. Returns `None` if `python` does not have MLflow.
    pub(crate) async fn start(
        python: &Path,
        dir: tempfile::TempDir,
    ) -> Result<Option<Self>, BenchError> {
        // The server runs in `dir`. Links stay unresolved, because a venv's interpreter is one.
        let is_path = python.components().count() > 1;
        let python = if is_path { std::path::absolute(python)? } else { python.to_owned() };
        let probe = "import importlib.metadata as m; m.version('mlflow')";
        if !Command::new(&python).args(["-c", probe]).output().is_ok_and(|it| it.status.success()) {
            return Ok(None);
        }
        let address = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
        let log = std::fs::File::create(dir.path().join("log"))?;
        let process = Command::new(&python)
            .args(["-m", "mlflow", "server", "--backend-store-uri", "sqlite:///mlflow.db"])
            .args(["--host", "127.0.0.1", "--port", &address.port().to_string()])
            .env("MLFLOW_DISABLE_TELEMETRY", "true")
            // Its job runners would only take CPU time from its requests.
            .env("MLFLOW_SERVER_ENABLE_JOB_EXECUTION", "false")
            .current_dir(dir.path())
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .process_group(0)
            .spawn()?;
        let mut server = Self { process, address, python, dir };
        let (client, give_up) = (server.client()?, Instant::now() + READY_TIMEOUT);
        while client.get("experiments/get?experiment_id=0").await.is_err() {
            if server.process.try_wait()?.is_some() || Instant::now() > give_up {
                let log = fs_err::read_to_string(server.dir.path().join("log"))?;
                return Err(format!("`mlflow server` does not serve: {log}").into());
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        Ok(Some(server))
    }

    pub(crate) fn client(&self) -> Result<MlflowClient, BenchError> {
        MlflowClient::plain(self.address)
    }

    /// Adds runs to the default experiment, directly in the database.
    pub(crate) fn insert_runs(&self, runs: &[Value]) -> Result<(), BenchError> {
        let mut seeding = Command::new(&self.python)
            .args(["-c", include_str!("mlflow_seed.py")])
            .arg(self.dir.path().join("mlflow.db"))
            .stdin(Stdio::piped())
            .spawn()?;
        let written = seeding.stdin.take().ok_or("no pipe")?.write_all(&serde_json::to_vec(runs)?);
        if !seeding.wait()?.success() {
            return Err("failed to insert the runs into MLflow's database".into());
        }
        Ok(written?)
    }

    /// Gives each run a metric `loss` of `points` points, directly in the database. Returns the
    /// runs' IDs.
    pub(crate) fn insert_curves(&self, points: usize) -> Result<Vec<String>, BenchError> {
        let seeded = Command::new(&self.python)
            .args(["-c", include_str!("mlflow_curves.py")])
            .arg(self.dir.path().join("mlflow.db"))
            .arg(points.to_string())
            .stderr(Stdio::inherit())
            .output()?;
        if !seeded.status.success() {
            return Err("failed to insert the curves into MLflow's database".into());
        }
        Ok(String::from_utf8(seeded.stdout)?.lines().map(str::to_owned).collect())
    }
}

impl Drop for MlflowServer {
    fn drop(&mut self) {
        if let Ok(group) = i32::try_from(self.process.id()) {
            // The server may have exited already.
            let _ = killpg(Pid::from_raw(group), Signal::SIGKILL);
        }
        let _ = self.process.wait();
    }
}

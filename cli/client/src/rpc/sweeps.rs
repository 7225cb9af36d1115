//! RPCs to get, extend and stop sweeps. A target is a sweep's stage, or a run with only one sweep.

use runyard_errors::Result;
use runyard_proto::v1;

use super::{Client, RunTarget};

impl Client {
    /// Fetches a sweep with its trials.
    pub async fn get_sweep(&self, target: &RunTarget) -> Result<v1::Sweep> {
        self.read(|client| {
            let mut sweeps = client.sweeps();
            let (run, stage) = (target.run.clone(), target.subpath.clone());
            let request = v1::GetSweepRequest { project: client.project, run, stage };
            async move { sweeps.get_sweep(request).await }
        })
        .await
    }

    /// Adds `trials` to a sweep's number of trials, and `gpu_ms` to its GPU time budget.
    pub async fn extend_sweep(
        &self,
        target: &RunTarget,
        trials: u32,
        gpu_ms: u64,
    ) -> Result<v1::ExtendSweepResponse> {
        self.write(|client| {
            let mut sweeps = client.sweeps();
            let request = v1::ExtendSweepRequest {
                project: client.project,
                run: target.run.clone(),
                stage: target.subpath.clone(),
                trials,
                gpu_ms,
            };
            async move { sweeps.extend_sweep(request).await }
        })
        .await
    }

    /// Ends a sweep's search. With `cancel_running`, its running trials are cancelled too.
    pub async fn stop_sweep(
        &self,
        target: &RunTarget,
        cancel_running: bool,
    ) -> Result<v1::StopSweepResponse> {
        self.write(|client| {
            let mut sweeps = client.sweeps();
            let request = v1::StopSweepRequest {
                project: client.project,
                run: target.run.clone(),
                stage: target.subpath.clone(),
                now: cancel_running,
            };
            async move { sweeps.stop_sweep(request).await }
        })
        .await
    }
}

//! A cluster with a gateway and a model, for the benchmarks of deployments.

use std::net::{SocketAddr, TcpListener};

use serde_json::{Value, json};

use crate::BenchError;
use crate::args::Args;
use crate::client::BenchClient;
use crate::cluster::BenchCluster;

pub(crate) struct ServingCluster {
    pub(crate) cluster: BenchCluster,
    pub(crate) gateway: SocketAddr,
    pub(crate) client: BenchClient,
}

/// Returns a loopback address that was free a moment ago.
pub(crate) fn free_address() -> Result<SocketAddr, BenchError> {
    Ok(TcpListener::bind("127.0.0.1:0")?.local_addr()?)
}

impl ServingCluster {
    pub(crate) async fn start(args: &Args) -> Result<Self, BenchError> {
        Self::start_with_gpus(args, 0).await
    }

    pub(crate) async fn start_with_gpus(args: &Args, gpus: usize) -> Result<Self, BenchError> {
        let mut cluster = BenchCluster::start(args, 0, 0, "warn").await?;
        let gateway = free_address()?;
        cluster.add_gateway(gateway, gpus).await?;
        Self::on(cluster, gateway).await
    }

    /// Adds the model to a cluster that has a gateway.
    pub(crate) async fn on(cluster: BenchCluster, gateway: SocketAddr) -> Result<Self, BenchError> {
        fs_err::write(cluster.marks()?.join("weights"), "0")?;
        let serving = Self { client: cluster.client().await?, cluster, gateway };
        serving.cli(&["models", "add", "bench", "weights", "--alias", "champion"])?;
        Ok(serving)
    }

    /// Runs a deploy stage to its end. `settings` is its `deploy` block without the model.
    pub(crate) async fn deploy(&self, mut settings: Value) -> Result<(), BenchError> {
        settings["model"] = "bench@champion".into();
        let stage = json!({ "resources": { "cpu": 1 }, "deploy": settings });
        self.client.succeeded(&self.submit("serve", &stage).await?).await.map(drop)
    }

    /// Submits a pipeline with one stage, and returns the run's name.
    pub(crate) async fn submit(&self, name: &str, stage: &Value) -> Result<String, BenchError> {
        self.client.submit(format!("version: 3\nname: bench\nstages:\n  {name}: {stage}\n")).await
    }

    /// Returns the address of a deployment's first replica.
    pub(crate) fn replica_address(&self, deployment: &str) -> Result<String, BenchError> {
        let shown: Value =
            serde_json::from_str(&self.cli(&["deploy", "get", deployment, "-o", "json"])?)?;
        let address = shown["revisions"][0]["replicas"][0]["address"].as_str();
        Ok(address.ok_or("`deploy get` shows no replica")?.to_owned())
    }

    /// Runs a command of the CLI and returns its output.
    pub(crate) fn cli(&self, words: &[&str]) -> Result<String, BenchError> {
        let mut command = self.cluster.cli(&self.cluster.marks()?);
        let output = tokio::task::block_in_place(|| command.args(words).output())?;
        if !output.status.success() {
            let error = String::from_utf8_lossy(&output.stderr);
            return Err(format!("`runyard {}`: {}", words.join(" "), error.trim()).into());
        }
        Ok(String::from_utf8(output.stdout)?.trim().to_owned())
    }
}

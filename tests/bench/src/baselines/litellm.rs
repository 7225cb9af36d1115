//! Baseline: LiteLLM's proxy on loopback, as its guide for production sets it up, without a database.

use std::net::SocketAddr;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use serde_json::json;

use crate::BenchError;
use crate::serving::free_address;

const READY_TIMEOUT: Duration = Duration::from_secs(300);
const VARIABLES: [(&str, &str); 6] = [
    ("LITELLM_MODE", "PRODUCTION"),
    // This also turns off the access log.
    ("LITELLM_LOG", "ERROR"),
    // A worker that is only busy would otherwise be restarted.
    ("TIMEOUT_WORKER_HEALTHCHECK", "300"),
    ("LITELLM_TELEMETRY_DISABLED", "true"),
    ("LITELLM_LOCAL_MODEL_COST_MAP", "true"),
    ("LITELLM_OFFLINE_MODE", "true"),
];

/// A running proxy with one worker per core; killed with its workers on drop.
#[derive(Debug)]
pub(crate) struct LiteLlmProxy {
    process: Child,
    pub(crate) address: SocketAddr,
    pub(crate) key: String,
}

impl LiteLlmProxy {
    /// Starts the proxy in `dir`, with the OpenAI server at `replica` as the model `chat`.
    pub(crate) async fn start(
        litellm: &Path,
        dir: &Path,
        replica: &str,
    ) -> Result<Self, BenchError> {
        let (address, key) = (free_address()?, format!("sk-{}", ulid::Ulid::generate()));
        let url = format!("http://{replica}/v1");
        let model = json!({ "model": "openai/chat", "api_base": url, "api_key": "none" });
        let config = json!({
            "model_list": [{ "model_name": "chat", "litellm_params": model }],
            "general_settings": { "master_key": key },
        });
        fs_err::write(dir.join("litellm.yaml"), config.to_string())?;

        let workers = std::thread::available_parallelism()?.to_string();
        let log = std::fs::File::create(dir.join("litellm.log"))?;
        let process = Command::new(std::path::absolute(litellm)?)
            .args(["--config", "litellm.yaml", "--num_workers", &workers])
            .args(["--host", "127.0.0.1", "--port", &address.port().to_string()])
            // It would use a database, an HTTP proxy or a collector that the environment names.
            .env_clear()
            .envs(VARIABLES)
            .env("PATH", "/usr/bin:/bin")
            .env("HOME", dir)
            .current_dir(dir)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .process_group(0)
            .spawn()
            .map_err(|error| format!("cannot start {}: {error}", litellm.display()))?;

        let (mut proxy, give_up) = (Self { process, address, key }, Instant::now() + READY_TIMEOUT);
        let client = reqwest::Client::builder().no_proxy().timeout(READY_TIMEOUT).build()?;
        let health = format!("http://{address}/health/liveliness");
        while !client.get(&health).send().await.is_ok_and(|it| it.status().is_success()) {
            if proxy.process.try_wait()?.is_some() || Instant::now() > give_up {
                let log = fs_err::read_to_string(dir.join("litellm.log"))?;
                return Err(format!("LiteLLM does not serve: {log}").into());
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        Ok(proxy)
    }
}

impl Drop for LiteLlmProxy {
    fn drop(&mut self) {
        if let Ok(group) = i32::try_from(self.process.id()) {
            // The proxy may have exited already.
            let _ = killpg(Pid::from_raw(group), Signal::SIGKILL);
        }
        let _ = self.process.wait();
    }
}

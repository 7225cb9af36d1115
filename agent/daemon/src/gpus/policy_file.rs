//! Records the agent's GPU policy, so that commands on its host judge the GPUs as it does. `doctor`
//! would otherwise run self-tests on GPUs that are not Runyard's.

use std::path::Path;

use runyard_devices::GpuPolicy;

const FILE: &str = "gpu-policy.json";

/// Records `policy` in the agent's directory. The agent itself never needs the record.
pub(crate) fn save(dir: &Path, policy: &GpuPolicy) {
    let write =
        || runyard_support::replace_file(&dir.join(FILE), 0o666, &serde_json::to_vec(policy)?);
    if load(dir) != *policy
        && let Err(error) = write()
    {
        tracing::warn!(%error, "failed to record the GPU flags for `runyard doctor`");
    }
}

/// Returns the policy of the last agent in `dir`.
pub(crate) fn load(dir: &Path) -> GpuPolicy {
    let saved = std::fs::read(dir.join(FILE)).ok();
    saved.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
}

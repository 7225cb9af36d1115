//! Fetches a worker's secrets once everything else is ready, and holds them only until its shim has
//! started.

use std::ffi::OsString;
use std::fmt;
use std::time::Duration;

use runyard_proto::agent::SecretsRequest;
use runyard_proto::agent::agent_client::AgentClient;
use runyard_transport::retry::{self, Backoff};
use tonic::{Code, Status};

use super::WorkerHandle;
use crate::client::AgentChannels;
use crate::fault::WorkerFailure;

/// Timeout for one RPC.
const RPC_TIMEOUT: Duration = Duration::from_secs(15);
/// Retry policy, long enough to outlast a leader election. If it is exhausted, the task is retried,
/// possibly on another node.
const RETRY_BACKOFF: Backoff = Backoff {
    base: Duration::from_millis(50),
    max: Duration::from_secs(5),
    budget: Duration::from_secs(120),
};

/// Secret names and values. The values are zeroed on drop.
#[derive(Default)]
pub(super) struct WorkerSecrets(Vec<(String, String)>);

impl fmt::Debug for WorkerSecrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Secrets({})", self.0.len())
    }
}

impl Drop for WorkerSecrets {
    fn drop(&mut self) {
        for (_, value) in self.0.drain(..) {
            let mut bytes = value.into_bytes();
            bytes.fill(0);
            std::hint::black_box(&mut bytes);
        }
    }
}

impl WorkerSecrets {
    pub(super) fn pairs(&self) -> &[(String, String)] {
        &self.0
    }
}

/// Fetches the values of the secrets that the worker's stage lists.
pub(super) async fn fetch(
    channels: &AgentChannels,
    job: &WorkerHandle,
) -> Result<WorkerSecrets, WorkerFailure> {
    let names = job.spec().secrets.clone();
    if names.is_empty() {
        return Ok(WorkerSecrets::default());
    }

    let secrets = fetch_for_input(channels, job, "").await?;
    match names.iter().find(|name| !secrets.0.iter().any(|(received, _)| received == *name)) {
        Some(name) => Err(WorkerFailure::system_error(format!(
            "the coordinator did not return secret {name}"
        ))),
        None => Ok(secrets),
    }
}

/// Fetches the credentials of a streamed input, or the stage's secrets if `input` is empty.
pub(super) async fn fetch_for_input(
    channels: &AgentChannels,
    job: &WorkerHandle,
    input: &str,
) -> Result<WorkerSecrets, WorkerFailure> {
    let request = SecretsRequest {
        project: job.key.attempt.task.project.to_string(),
        worker: job.key.to_string(),
        input: input.to_owned(),
        for_server: job.is_private_server(),
    };
    let response = retry::retry(RETRY_BACKOFF, || {
        let (mut client, request) = (AgentClient::new(channels.unary()), request.clone());
        async move { client.secrets(retry::request_with_timeout(request, RPC_TIMEOUT)).await }
    });
    let response = response.await.map_err(|status| classify_error(&status))?.into_inner();

    let mut secrets = WorkerSecrets::default();
    for secret in response.secrets {
        let value = String::from_utf8(secret.value.into());
        let value = value.map_err(|_| {
            WorkerFailure::user_failure(format!("secret {} is not valid UTF-8", secret.name))
        })?;
        secrets.0.push((secret.name, value));
    }
    Ok(secrets)
}

/// Classifies an error. A rejection by the cluster is for the user to fix; an unreachable cluster
/// is not.
fn classify_error(status: &Status) -> WorkerFailure {
    match status.code() {
        Code::FailedPrecondition => WorkerFailure::user_failure(status.message()),
        _ => WorkerFailure::system_error(format!("failed to fetch secrets: {}", status.message())),
    }
}

/// Wraps a command to disable core dumps, which would write the secrets to the working directory.
pub(super) fn disable_core_dumps(argv: Vec<OsString>) -> Vec<OsString> {
    let shell = ["/bin/sh", "-c", "ulimit -c 0 && exec \"$@\"", "runyard-stage"];
    shell.into_iter().map(OsString::from).chain(argv).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a27_stage_with_secrets_has_core_dumps_disabled_and_argv_preserved() {
        let words = ["/bin/sh", "-c", "ulimit -c; ulimit -Hc; echo \"$1\"", "x", "a 'b' $HOME"];
        let argv = disable_core_dumps(words.map(OsString::from).to_vec());
        let output = std::process::Command::new(&argv[0]).args(&argv[1..]).output().expect("runs");
        assert_eq!(String::from_utf8_lossy(&output.stdout), "0\n0\na 'b' $HOME\n");
    }

    #[test]
    fn secret_fetch_distinguishes_missing_secret_from_unreachable_cluster() {
        let gone = classify_error(&Status::failed_precondition("project vision has no secret KEY"));
        assert_eq!(gone, WorkerFailure::user_failure("project vision has no secret KEY"));
        for code in [Code::Unavailable, Code::DeadlineExceeded, Code::PermissionDenied] {
            assert_eq!(classify_error(&Status::new(code, "x")).cause, runyard_types::Cause::Error);
        }
    }

    #[test]
    fn a27_secrets_debug_output_shows_only_count() {
        let secrets = WorkerSecrets(vec![("KEY".into(), "hunter22".into())]);
        assert_eq!(format!("{secrets:?}"), "Secrets(1)");
    }
}

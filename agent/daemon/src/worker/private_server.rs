//! Ties a stage's command to its server: the wrapper that waits for the server, the
//! files through which the agent informs that wrapper, and the server's part in the outcome.

use std::ffi::OsString;
use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::time::Duration;

use prost::Message as _;
use runyard_agent_core::outcome_from_wire;
use runyard_gateway::{ReadinessProbe, RouteRevision, probe_server};
use runyard_proto::agent as wire;
use runyard_runtime::ExitReason;
use runyard_types::Outcome;

use super::env_vars::SERVER_URL;
use super::shell_words::{BYPASS_PROXY, shell_script};
use super::{WorkerContext, WorkerHandle, container, outcome};
use crate::fault::WorkerFailure;
use crate::state_dir::{AgentPaths, replace_file};

/// Runs the command once the server is ready. `$1` is the directory of the [`ServerFiles`]. The
/// last pause is for the output and the exit of a server that has just failed a request.
/// It traps no signal: the shim then signals the command itself, and gives it its grace period.
const WRAPPER: &str = r#"
pause() { command -p sleep 0.2 2>/dev/null || command -p sleep 1; }
echo "runyard: waiting for the server at $RUNYARD_SERVER_URL" >&2
until [ -e "$1/server-ready" ]; do
  if [ -e "$1/server-ended" ]; then exit 1; fi
  pause || exit
done
shift
echo 'runyard: the server is ready' >&2
bypass_proxy
(exec "$@")
status=$?
pause
exit "$status"
"#;

/// The files that the agent writes for the wrapper of a stage's command.
#[derive(Debug, Clone)]
pub(crate) struct ServerFiles(PathBuf);

impl ServerFiles {
    pub(crate) fn of(paths: &AgentPaths, client: &WorkerHandle) -> Self {
        Self(container::exec_env_dir(paths, client))
    }

    /// Returns the marker that lets the command start.
    pub(crate) fn ready(&self) -> PathBuf {
        self.0.join("server-ready")
    }

    fn ended(&self) -> PathBuf {
        self.0.join("server-ended")
    }

    /// Ends the wrapper's wait. `failure` is `None` if the server's exit status has the reason. Only
    /// the first call counts.
    pub(crate) fn record_end(&self, failure: Option<WorkerFailure>) {
        let result = failure.map(|WorkerFailure { cause, reason }| {
            wire::Result { succeeded: false, cause: cause.into(), reason }.encode_to_vec()
        });
        if !self.ended().exists()
            && let Err(error) = replace_file(&self.ended(), &result.unwrap_or_default())
        {
            tracing::warn!(%error, "failed to record the end of a private server");
        }
    }

    fn recorded_failure(&self) -> Option<Outcome> {
        let bytes = std::fs::read(self.ended()).ok().filter(|bytes| !bytes.is_empty())?;
        Some(outcome_from_wire(&wire::Result::decode(bytes.as_slice()).ok()?))
    }
}

/// Wraps the command of a worker that has a server. Blocks.
pub(super) fn wrap_command(
    paths: &AgentPaths,
    worker: &WorkerHandle,
    argv: Vec<OsString>,
) -> io::Result<Vec<OsString>> {
    if worker.server.is_none() {
        return Ok(argv);
    }

    let files = ServerFiles::of(paths, worker);
    fs_err::create_dir_all(&files.0)?;
    fs_err::set_permissions(&files.0, Permissions::from_mode(0o755))?;

    let arguments = std::iter::once(files.0.into_os_string()).chain(argv);
    Ok(shell_script(&[BYPASS_PROXY, WRAPPER].concat(), arguments))
}

/// Returns the `HOST:PORT` that a started stage was given for its server. Blocks.
pub(crate) fn address(paths: &AgentPaths, client: &WorkerHandle) -> Option<String> {
    let spec = client.open_shim_dir(paths).ok()??.spec().ok()?;
    let (_, url) =
        spec.env.iter().chain(&spec.container_env).find(|(name, _)| name == SERVER_URL)?;
    url.to_str()?.strip_prefix("http://").map(str::to_owned)
}

/// Returns the settings with which a gateway would probe the stage's server.
pub(crate) fn probe(client: &WorkerHandle, warm_up: Vec<u8>) -> RouteRevision {
    let probe = client.spec().server.as_ref().and_then(|it| it.probe.clone()).unwrap_or_default();
    let readiness_probe = ReadinessProbe {
        warm_up,
        path: probe.ready_path,
        timeout_ms: probe.ready_within_ms,
        health_service: probe.health_service,
        checked_by_agent: probe.checked_by_agent,
    };
    RouteRevision { readiness_probe, grpc: probe.grpc, ..RouteRevision::default() }
}

/// Records a failure if the command has succeeded but its server is no longer ready. A server whose
/// engine has crashed may answer with errors for a while before it exits.
pub(super) async fn check_still_ready(
    paths: &AgentPaths,
    client: &WorkerHandle,
    server: &WorkerHandle,
) {
    const PROBES: u32 = 3;

    let files = ServerFiles::of(paths, client);
    // An earlier agent process may have checked the server and begun to stop it.
    let checked = files.0.join("server-checked");
    let exit = |worker: &WorkerHandle| worker.read_exit_status(paths).ok().flatten();
    let is_due = exit(client).is_some_and(|it| it.code == Some(0)) && !checked.exists();
    let Some(address) = address(paths, client).filter(|_| is_due) else { return };

    let (probe, mut problem) = (probe(client, Vec::new()), String::new());
    for _ in 0..PROBES {
        let Err(failure) = probe_server(&probe, &address).await else {
            let _ = std::fs::write(&checked, "");
            return;
        };
        problem = failure.problem;
        tokio::time::sleep(Duration::from_secs(1)).await;
        if exit(server).is_some() || server.shim_lost_reason().is_some() {
            return;
        }
    }
    files.record_end(Some(WorkerFailure::user_failure(format!(
        "the server of `{}` was no longer ready when the command ended ({problem}); see the log",
        server.spec().stage
    ))));
}

/// Attributes a failure before the command's start to the server.
pub(crate) fn not_started(server: &WorkerHandle, fault: WorkerFailure) -> WorkerFailure {
    let reason = format!("the server of `{}` did not start: {}", server.spec().stage, fault.reason);
    WorkerFailure { reason, ..fault }
}

/// Fails a started stage whose server could not be launched. Blocks.
pub(super) fn abandon(
    paths: &AgentPaths,
    client: &WorkerHandle,
    server: &WorkerHandle,
    fault: WorkerFailure,
) {
    ServerFiles::of(paths, client).record_end(Some(not_started(server, fault)));
    // The supervising task removes any shim directory that the failed launch has left.
    server.set_finished();
}

/// Returns the outcome of a stage whose server did not last until its command ended.
pub(super) fn failure(
    ctx: &WorkerContext,
    client: &WorkerHandle,
    command_ended_ms: u64,
) -> Option<Outcome> {
    let server = client.server.as_deref()?;
    let files = ServerFiles::of(&ctx.paths, client);
    if let Some(recorded) = files.recorded_failure() {
        return Some(recorded);
    }

    let was_stop_requested = false;
    let mut fault = match container::final_status(ctx, server) {
        Ok(Some(status))
            if status.reason != ExitReason::Stopped || status.ended_ms < command_ended_ms =>
        {
            outcome::classify_failure(&status, &server.spec(), was_stop_requested).unwrap_or_else(
                || WorkerFailure::user_failure("exit status 0; it must stay in the foreground"),
            )
        }
        Ok(_) => return None,
        Err(fault) => fault,
    };
    if !files.ready().exists() {
        return Some(not_started(server, fault).outcome());
    }

    let (spec, reason) = (server.spec(), &fault.reason);
    fault.reason = format!("the server of `{}` ended while the command ran: {reason}", spec.stage);
    Some(fault.outcome())
}

//! Converts the exit status that a shim recorded into an outcome with a message for the user.

use runyard_devices::health::WorkloadImpact;
use runyard_proto::agent::{Exit, WorkerReport, WorkerSpec};
use runyard_runtime::{ExitReason, ExitStatus};
use runyard_types::FrozenText;
use runyard_types::{Cause, Outcome};

use crate::built_in_stage::{ERROR_VALUE, TRANSIENT_EXIT};
use crate::checkpoints::SaveReason;
use crate::fault::WorkerFailure;

/// Converts an exit status to its protocol message.
pub(super) fn exit_to_wire(status: &ExitStatus) -> Exit {
    Exit {
        code: status.code,
        signal: status.signal,
        oom: status.oom(),
        memory_peak_bytes: status.peak_memory_bytes,
        cpu_ms: status.cpu_ms,
        started_ms: status.started_ms,
        ended_ms: status.ended_ms,
        by_host_shutdown: status.reason == ExitReason::HostShutdown,
    }
}

/// Returns a warning for the user if the stage ran without read-only protection of its mounts.
/// Usually empty.
pub(super) fn writable_mounts_warning(status: &ExitStatus, spec: &WorkerSpec) -> String {
    let mounts: Vec<String> = spec
        .inputs
        .iter()
        .filter(|input| !input.mount.is_empty())
        .map(|input| format!("`{}`", input.name))
        .collect();
    // Mounts in a container are always read-only.
    if !spec.image.is_empty() {
        return String::new();
    }

    let words = || status.isolation_report.split_ascii_whitespace();
    if mounts.is_empty()
        || status.reason == ExitReason::NotStarted
        || words().any(|token| token == READ_ONLY)
    {
        return String::new();
    }

    let mount_error = words().find_map(|word| word.strip_prefix("no-read-only-mounts:"));
    let reason = mount_error.unwrap_or("the stage has no mount namespace");
    format!(
        "the node could not make `mount:` inputs read-only ({reason}): check that nothing was modified in \
         input{} {}",
        if mounts.len() == 1 { "" } else { "s" },
        mounts.join(", ")
    )
}

const EXIT_STATUS: FrozenText = FrozenText::ExitStatus;

/// The cause and the remedy of a failure to write to a pipe.
pub(super) const EARLY_READER_ADVICE: &str = "a program fails if the reader of its pipe exits early, as \
    in `… | head`, and that fails the whole command; use a reader that takes all input, such as \
    `sed -n 1,10p`";

/// The token in the shim's isolation report that means that mounts were read-only.
const READ_ONLY: &str = "read-only-mounts";
/// The shell that runs stage commands. Every host has it.
const SHELL: &str = "/bin/sh";

/// Classifies an exit as a success, a user failure or a system error. `was_stop_requested` means that the
/// cluster requested the stop.
pub(super) fn outcome(status: &ExitStatus, spec: &WorkerSpec, was_stop_requested: bool) -> Outcome {
    match classify_failure(status, spec, was_stop_requested) {
        None => Outcome::Succeeded,
        Some(fault) => fault.outcome(),
    }
}

/// Returns the failure that a built-in stage has described in its values, and removes it from them.
pub(super) fn built_in_failure(
    spec: &WorkerSpec,
    report: &mut WorkerReport,
) -> Option<WorkerFailure> {
    let is_built_in_stage = !spec.preparation.is_empty();
    if !is_built_in_stage {
        return None;
    }

    let code = report.exit.as_ref()?.code?;
    let reason = report.values.remove(ERROR_VALUE)?;
    let cause = if code == i32::from(TRANSIENT_EXIT) { Cause::Error } else { Cause::Failure };
    Some(WorkerFailure { cause, reason })
}

/// Returns `misread`, which says how a stage may read other data than was pinned, if it allows that.
pub(super) fn tolerate_misread(
    spec: &WorkerSpec,
    misread: String,
) -> Result<String, WorkerFailure> {
    if spec.allows_misread_inputs {
        return Ok(misread);
    }
    Err(WorkerFailure::user_failure(format!(
        "{misread}. To accept such a result, give the stage `allow: misread-inputs`"
    )))
}

/// Adjusts an outcome for device errors during the run: a failure on a faulty device counts as a
/// system error.
pub(super) fn adjust_for_device_errors(
    outcome: Outcome,
    device_error: Option<(WorkloadImpact, String)>,
) -> Outcome {
    match (outcome, device_error) {
        (
            Outcome::Ended { cause: Cause::Failure, reason },
            Some((WorkloadImpact::FailureExcused | WorkloadImpact::Stopped, description)),
        ) => Outcome::Ended {
            cause: Cause::Error,
            reason: format!("{description} (the stage ended with: {reason})"),
        },
        (
            Outcome::Ended { cause: Cause::Failure, reason },
            Some((WorkloadImpact::CausedByWorkload, description)),
        ) => {
            let reason =
                format!("{reason}; {description}, which is usually caused by the application");
            Outcome::Ended { cause: Cause::Failure, reason }
        }
        (outcome, _) => outcome,
    }
}

/// Adjusts the outcome of a stage that was asked to save a checkpoint and exit. A preempted or
/// evicted stage is unfinished and resumes elsewhere. A stage that exited because of its timeout
/// has not finished either, whatever its exit status, unless it is time-boxed.
pub(super) fn adjust_for_save_request(
    outcome: Outcome,
    save_reason: Option<SaveReason>,
    spec: &WorkerSpec,
) -> Outcome {
    let timed_out = |exit: &str, advice: &str| Outcome::Ended {
        cause: Cause::Failure,
        reason: format!(
            "asked to save a checkpoint and exit before the timeout of {} ({exit}); `runyard retry` \
             or `runyard run --resume-from` continues from its checkpoint{advice}",
            format_duration(spec.timeout_ms)
        ),
    };

    match (save_reason, outcome) {
        (Some(SaveReason::Preemption), _) => Outcome::Ended {
            cause: Cause::Cancelled,
            reason: "asked to save a checkpoint and exit".into(),
        },
        (Some(SaveReason::TimeLimit), Outcome::Succeeded) if !spec.allows_timeout => {
            let advice = ". To accept the result so far, give the stage `allow: timeout`";
            timed_out("it exited normally", advice)
        }
        (Some(SaveReason::TimeLimit), Outcome::Ended { cause: Cause::Failure, reason }) => {
            timed_out(&reason, "")
        }
        (_, outcome) => outcome,
    }
}

pub(super) fn classify_failure(
    status: &ExitStatus,
    spec: &WorkerSpec,
    was_stop_requested: bool,
) -> Option<WorkerFailure> {
    match status.reason {
        ExitReason::Timeout if spec.allows_timeout && status.code == Some(0) => {}
        ExitReason::Timeout => {
            let limit = format_duration(spec.timeout_ms);
            return Some(WorkerFailure::user_failure(format!("timed out after {limit}")));
        }
        // A replica is wanted until the cluster stops it, and then the cluster already knows.
        // Otherwise it was stopped locally, for example at the end of `runyard dev` or of a Slurm
        // job, and must be replaced.
        ExitReason::Stopped if !was_stop_requested || spec.serve.is_some() => {
            return Some(WorkerFailure::system_error("stopped locally on its host"));
        }
        ExitReason::Stopped => {
            return Some(WorkerFailure {
                cause: Cause::Cancelled,
                reason: "stopped on request".into(),
            });
        }
        ExitReason::HostShutdown => {
            return Some(WorkerFailure::system_error(status.error.as_deref().unwrap_or(
                "the host went down while the worker was running (SIGTERM from a shutdown, a logout or an \
                 administrator)",
            )));
        }
        ExitReason::LeaseExpired => {
            let text = "lease expired: the node could not reach the cluster in time";
            return Some(WorkerFailure::system_error(text));
        }
        ExitReason::NotStarted => return Some(not_started(status, spec)),
        ExitReason::Exit => {}
    }

    if let Some(error) = &status.error {
        return Some(WorkerFailure::system_error(format!("shim failed: {error}")));
    }
    if status.oom() {
        return Some(WorkerFailure::user_failure(oom_message(status, spec)));
    }
    match (status.code, status.signal) {
        (Some(0), _) => None,
        (Some(code), _) => Some(WorkerFailure::user_failure(describe_exit_code(code))),
        (None, Some(signal)) => {
            Some(WorkerFailure::user_failure(format!("killed by {}", signal_name(signal))))
        }
        (None, None) => Some(WorkerFailure::system_error(
            "the shim recorded neither an exit status nor a signal",
        )),
    }
}

/// Decides whether the user or the host is responsible for a stage that never started.
fn not_started(status: &ExitStatus, spec: &WorkerSpec) -> WorkerFailure {
    let reason = status.error.clone().unwrap_or_else(|| "no reason was given".into());
    let text = format!("failed to start: {reason}");
    // `per_gpu` means that the command runs once per device.
    let is_shell = spec.per_gpu || spec.argv.first().is_none_or(|program| program == SHELL);
    // An exit code means that a process was created but its exec failed.
    match (spec.image.is_empty(), status.code) {
        (true, Some(_)) if is_shell => WorkerFailure::system_error(format!(
            "{text}. This is a problem with the host, not the command: run `sudo runyard doctor` on that host"
        )),
        // Either a binary that the user named, or an image without a usable shell.
        (true, Some(_)) | (false, Some(126 | 127)) => WorkerFailure::user_failure(text),
        _ => WorkerFailure::system_error(text),
    }
}

fn describe_exit_code(code: i32) -> String {
    match code {
        126 => format!("{EXIT_STATUS} 126 (the command is not executable)"),
        127 => format!("{EXIT_STATUS} 127 (command not found)"),
        141 => format!(
            "{EXIT_STATUS} 141 (SIGPIPE in a child): {EARLY_READER_ADVICE}, or write \
             `{{ WRITER || [ $? = 141 ]; }} | head`"
        ),
        // Shells report a child's fatal signal as 128 + N.
        129..=159 => format!("{EXIT_STATUS} {code} ({} in a child)", signal_name(code - 128)),
        _ => format!("{EXIT_STATUS} {code}"),
    }
}

fn oom_message(status: &ExitStatus, spec: &WorkerSpec) -> String {
    // Docker does not report the peak.
    let peak = Some(status.peak_memory_bytes).filter(|bytes| *bytes > 0).map(format_size);
    let requested = spec.resources.as_ref().map_or(0, |resources| resources.memory_bytes);
    match (peak, requested) {
        (None, 0) => "out of memory; request more with `resources: memory:`".into(),
        (Some(peak), 0) => {
            format!("out of memory (peak {peak}); request more with `resources: memory:`")
        }
        (peak, requested) => format!(
            "out of memory: used {} the {} requested; raise `resources: memory:`",
            peak.map_or("all".into(), |peak| format!("{peak} of")),
            format_size(requested)
        ),
    }
}

fn signal_name(number: i32) -> String {
    match nix::sys::signal::Signal::try_from(number) {
        Ok(signal) => format!("signal {number} ({signal})"),
        Err(_) => format!("signal {number}"),
    }
}

fn format_size(bytes: u64) -> String {
    const UNITS: [(&str, u64); 3] = [("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];
    match UNITS.iter().find(|(_, unit)| bytes >= *unit) {
        Some((name, unit)) => {
            let tenths = bytes.saturating_mul(10) / unit;
            format!("{}.{} {name}", tenths / 10, tenths % 10)
        }
        None => format!("{bytes} bytes"),
    }
}

pub(crate) fn format_duration(ms: u64) -> String {
    const UNITS: [(&str, u64); 4] =
        [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000)];
    let exact = UNITS.iter().find(|(_, unit)| ms >= *unit && ms.is_multiple_of(*unit));
    match exact {
        Some((name, unit)) => format!("{}{name}", ms / unit),
        None => format!("{ms}ms"),
    }
}

#[cfg(test)]
mod tests {
    use runyard_proto::agent::Serve;
    use runyard_proto::v1::Resources;

    use super::*;

    fn said(status: ExitStatus) -> (Option<Cause>, String) {
        let spec = WorkerSpec {
            timeout_ms: 5_400_000,
            resources: Some(Resources { memory_bytes: 2 << 30, ..Resources::default() }),
            ..WorkerSpec::default()
        };
        match outcome(&status, &spec, true) {
            Outcome::Succeeded => (None, String::new()),
            Outcome::Ended { cause, reason } => (Some(cause), reason),
        }
    }

    #[test]
    fn each_exit_status_maps_to_cause_and_message() {
        let code = |code| ExitStatus { code: Some(code), ..ExitStatus::default() };
        let because = |reason| ExitStatus { reason, signal: Some(15), ..ExitStatus::default() };
        let killed = ExitStatus { signal: Some(9), ..ExitStatus::default() };
        let oom = ExitStatus { oom_kills: 1, peak_memory_bytes: 2 << 30, ..killed.clone() };
        let absent =
            ExitStatus { error: Some("no such file".into()), ..because(ExitReason::NotStarted) };
        for (status, cause, words) in [
            (code(3), Cause::Failure, "exit status 3"),
            (code(127), Cause::Failure, "command not found"),
            (code(139), Cause::Failure, "signal 11 (SIGSEGV)"),
            (code(141), Cause::Failure, "exits early, as in `… | head`"),
            (code(141), Cause::Failure, "`{ WRITER || [ $? = 141 ]; } | head`"),
            (killed, Cause::Failure, "killed by signal 9 (SIGKILL)"),
            (oom.clone(), Cause::Failure, "2.0 GiB of the 2.0 GiB"),
            (
                ExitStatus { peak_memory_bytes: 0, ..oom },
                Cause::Failure,
                "used all the 2.0 GiB requested",
            ),
            (because(ExitReason::Timeout), Cause::Failure, "timed out after 90m"),
            (because(ExitReason::Stopped), Cause::Cancelled, "stopped on request"),
            (because(ExitReason::LeaseExpired), Cause::Error, "lease"),
            (ExitStatus { reason: ExitReason::HostShutdown, ..code(0) }, Cause::Error, "went down"),
            (absent, Cause::Error, "no such file"),
            (ExitStatus::default(), Cause::Error, "neither"),
        ] {
            let (found, text) = said(status);
            assert_eq!(found, Some(cause), "{text}");
            assert!(text.contains(words), "{text}");
        }
        assert_eq!(said(code(0)), (None, String::new()));
        // A stop that the cluster did not request.
        match outcome(&because(ExitReason::Stopped), &WorkerSpec::default(), false) {
            Outcome::Ended { cause: Cause::Error, reason } => assert!(reason.contains("its host")),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn f37_gpu_fault_makes_failure_an_infra_error_and_application_xid_is_reported() {
        let failed = || Outcome::Ended { cause: Cause::Failure, reason: "exit status 1".into() };
        let adjusted = |outcome, work| match adjust_for_device_errors(
            outcome,
            Some((work, "GPU 0: XID".into())),
        ) {
            Outcome::Ended { cause, reason } => (cause, reason),
            Outcome::Succeeded => panic!("it ended otherwise"),
        };
        let (cause, reason) = adjusted(failed(), WorkloadImpact::FailureExcused);
        assert_eq!(
            (cause, reason.as_str()),
            (Cause::Error, "GPU 0: XID (the stage ended with: exit status 1)")
        );
        assert_eq!(adjusted(failed(), WorkloadImpact::Stopped).0, Cause::Error);
        let (cause, reason) = adjusted(failed(), WorkloadImpact::CausedByWorkload);
        assert_eq!(cause, Cause::Failure);
        assert!(reason.starts_with("exit status 1; GPU 0: XID"), "{reason}");
        let stopped = Outcome::Ended { cause: Cause::Cancelled, reason: "asked to".into() };
        assert_eq!(
            adjusted(stopped, WorkloadImpact::Stopped),
            (Cause::Cancelled, "asked to".into())
        );
        assert_eq!(
            adjust_for_device_errors(
                Outcome::Succeeded,
                Some((WorkloadImpact::Stopped, "XID".into()))
            ),
            Outcome::Succeeded
        );
        assert_eq!(adjust_for_device_errors(failed(), None), failed());
    }

    #[test]
    fn stage_that_was_asked_to_stop_succeeds_only_if_it_is_time_boxed() {
        let mut spec = WorkerSpec { timeout_ms: 60_000, ..WorkerSpec::default() };
        let asked = |reason, spec: &WorkerSpec| {
            adjust_for_save_request(Outcome::Succeeded, Some(reason), spec)
        };
        let terminated = |code, spec: &WorkerSpec| {
            let status = ExitStatus { reason: ExitReason::Timeout, code, ..ExitStatus::default() };
            outcome(&status, spec, false)
        };
        let Outcome::Ended { cause: Cause::Failure, reason } = asked(SaveReason::TimeLimit, &spec)
        else {
            panic!("it did not fail");
        };
        assert!(reason.contains("`runyard retry`") && reason.ends_with("`allow: timeout`"));
        assert_ne!(terminated(Some(0), &spec), Outcome::Succeeded);

        spec.allows_timeout = true;
        assert_eq!(asked(SaveReason::TimeLimit, &spec), Outcome::Succeeded);
        assert_eq!(terminated(Some(0), &spec), Outcome::Succeeded);
        assert_ne!(terminated(None, &spec), Outcome::Succeeded);
        assert_ne!(asked(SaveReason::Preemption, &spec), Outcome::Succeeded);
    }

    #[test]
    fn replica_stopped_on_host_ends_as_retryable_error() {
        let status = ExitStatus { reason: ExitReason::Stopped, ..ExitStatus::default() };
        let spec = WorkerSpec { serve: Some(Serve::default()), ..WorkerSpec::default() };
        let ended = outcome(&status, &spec, true);
        assert!(matches!(ended, Outcome::Ended { cause: Cause::Error, .. }), "{ended:?}");
    }

    #[test]
    fn misread_input_is_a_failure_unless_the_stage_allows_it() {
        let mut spec = WorkerSpec::default();
        let failure = tolerate_misread(&spec, "it changed".into()).expect_err("a failure");
        assert_eq!(failure.cause, Cause::Failure);
        assert!(failure.reason.ends_with("`allow: misread-inputs`"), "{}", failure.reason);

        spec.allows_misread_inputs = true;
        assert!(tolerate_misread(&spec, "it changed".into()).is_ok());
    }

    #[test]
    fn writable_mount_produces_warning() {
        let mount = |name: &str| runyard_proto::agent::Input {
            name: name.into(),
            mount: "/data".into(),
            ..Default::default()
        };
        let spec = WorkerSpec { inputs: vec![mount("rows")], ..WorkerSpec::default() };
        let warning_for = |words: &str, spec: &WorkerSpec| {
            writable_mounts_warning(
                &ExitStatus { isolation_report: words.into(), ..ExitStatus::default() },
                spec,
            )
        };
        assert_eq!(warning_for("mount-namespace read-only-mounts", &spec), "");
        assert_eq!(warning_for("no-read-only-mounts:EPERM", &WorkerSpec::default()), "");
        let text = warning_for("mount-namespace no-read-only-mounts:EPERM", &spec);
        assert!(text.contains("(EPERM)") && text.ends_with("in input `rows`"), "{text}");
        let both = WorkerSpec { inputs: vec![mount("rows"), mount("raw")], ..spec };
        let text = warning_for("no-pid-namespace:EPERM", &both);
        assert!(text.ends_with("in inputs `rows`, `raw`"), "{text}");
    }

    #[test]
    fn start_failure_is_attributed_to_stage_or_infrastructure() {
        let start_failure = |argv: &[&str], code| {
            let status = ExitStatus {
                reason: ExitReason::NotStarted,
                error: Some("cannot execute it".into()),
                code,
                ..ExitStatus::default()
            };
            let argv = argv.iter().map(|word| (*word).to_owned()).collect();
            match outcome(&status, &WorkerSpec { argv, ..WorkerSpec::default() }, true) {
                Outcome::Ended { cause, reason } => (cause, reason),
                Outcome::Succeeded => panic!("it did not begin"),
            }
        };
        let (cause, reason) = start_failure(&["trian"], Some(127));
        assert_eq!(cause, Cause::Failure);
        assert!(reason.contains("cannot execute it"), "{reason}");
        // The argv of a torchrun stage, and that of a plain command.
        for argv in [&["/bin/sh", "-c", "exec torchrun", "torchrun", "x"][..], &[]] {
            let (cause, reason) = start_failure(argv, Some(127));
            assert_eq!(cause, Cause::Error, "{reason}");
            assert!(reason.contains("`sudo runyard doctor`"), "{reason}");
        }
        assert_eq!(start_failure(&["trian"], None).0, Cause::Error, "there was not even a process");
    }
}

//! The `status` file, which records how a worker ended. Part of the frozen protocol v1.
//!
//! The format is `runyard-status 1`, then `key value` lines, then `end`. Newlines and backslashes
//! in values are escaped. A reader skips unknown keys. The file is renamed into place, so it is
//! either complete or absent.

use std::fmt::Write as _;

/// How a worker ended, as its shim saw it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ExitStatus {
    /// The exit code, if the stage's main process exited normally.
    pub code: Option<i32>,
    /// The signal that killed the main process, if any.
    pub signal: Option<i32>,
    /// Why the worker ended.
    pub reason: ExitReason,
    /// The failed operation and its cause, if the stage could not be started or the shim failed.
    pub error: Option<String>,
    /// Number of OOM kills in the worker's memory cgroup.
    pub oom_kills: u64,
    /// Peak memory usage in bytes, of the cgroup if there is one and otherwise of the largest
    /// process.
    pub peak_memory_bytes: u64,
    /// CPU time of the worker's processes in milliseconds.
    pub cpu_ms: u64,
    /// Total bytes of output, which is also the offset just past the last byte.
    pub log_end_offset: u64,
    /// Bytes of output that the shim dropped because of the quota or a full disk.
    pub log_dropped_bytes: u64,
    /// The ID of the boot in which the worker ran.
    pub boot_id: String,
    /// When the stage started, in Unix milliseconds.
    pub started_ms: u64,
    /// When the stage's main process ended, in Unix milliseconds.
    pub ended_ms: u64,
    /// The isolation that the stage got, as space-separated words such as `pid-namespace`,
    /// `mount-namespace`, `private-tmp` and `memory`. A feature that failed appears as
    /// `no-FEATURE:why`.
    pub isolation_report: String,
}

/// Why a worker ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ExitReason {
    /// The stage exited on its own.
    #[default]
    Exit,
    /// The stage was asked to stop.
    Stopped,
    /// The deadline set by the agent passed, as happens to an exclusive stage that has lost its
    /// agent.
    LeaseExpired,
    /// The stage exceeded its timeout.
    Timeout,
    /// The stage never started. `error` has the reason.
    NotStarted,
    /// The shim got SIGTERM from outside the stage, as at a shutdown or a logout. The agent also
    /// gives this reason to a container that its engine has stopped or lost, and says so in `error`.
    HostShutdown,
}

impl ExitReason {
    const ALL: [(Self, &str); 6] = [
        (Self::Exit, "exit"),
        (Self::Stopped, "stopped"),
        (Self::LeaseExpired, "deadline"),
        (Self::Timeout, "timeout"),
        (Self::NotStarted, "not-started"),
        // Older agents reject an unknown reason, so the key `stopped-by` tells the two apart.
        (Self::HostShutdown, "stopped"),
    ];

    /// Returns the value used in the status file.
    pub fn as_str(self) -> &'static str {
        Self::ALL.iter().find(|(reason, _)| *reason == self).map_or("exit", |(_, word)| word)
    }
}

/// Why a status file could not be parsed.
#[derive(Debug, thiserror::Error)]
#[error("status file is corrupt or has an unknown version: {detail}")]
pub struct StatusError {
    detail: String,
}

impl ExitStatus {
    /// Returns whether the stage exited on its own with code 0.
    pub fn success(&self) -> bool {
        self.code == Some(0) && self.error.is_none() && self.reason == ExitReason::Exit
    }

    /// Returns whether the worker failed because its cgroup ran out of memory.
    pub fn oom(&self) -> bool {
        self.oom_kills > 0 && !self.success()
    }

    /// Encodes the status in its file format.
    pub fn encode(&self) -> String {
        let mut out = String::from("runyard-status 1\n");
        let mut put = |key: &str, value: &dyn std::fmt::Display| {
            let value = value.to_string().replace('\\', "\\\\").replace('\n', "\\n");
            writeln!(out, "{key} {value}").expect("writing to a String succeeds");
        };

        if let Some(code) = self.code {
            put("exit", &code);
        }
        if let Some(signal) = self.signal {
            put("signal", &signal);
        }
        put("reason", &self.reason.as_str());
        if self.reason == ExitReason::HostShutdown {
            put("stopped-by", &"host");
        }
        if let Some(error) = &self.error {
            put("error", error);
        }
        put("oom-kills", &self.oom_kills);
        put("peak-memory-bytes", &self.peak_memory_bytes);
        put("cpu-ms", &self.cpu_ms);
        put("log-end", &self.log_end_offset);
        put("log-dropped", &self.log_dropped_bytes);
        put("boot", &self.boot_id);
        put("started-ms", &self.started_ms);
        put("ended-ms", &self.ended_ms);
        put("isolation", &self.isolation_report);

        out.push_str("end\n");
        out
    }

    /// Decodes a status from its file format.
    pub fn decode(text: &str) -> Result<Self, StatusError> {
        let corrupt = |detail: &str| StatusError { detail: detail.into() };
        let body =
            text.strip_prefix("runyard-status 1\n").ok_or(corrupt("unexpected first line"))?;
        let body = body.strip_suffix("end\n").ok_or(corrupt("missing `end` line"))?;

        let mut status = Self::default();
        for line in body.lines() {
            let (key, value) = line.split_once(' ').ok_or(corrupt(line))?;
            let number = || value.parse::<u64>().map_err(|_| corrupt(line));
            let signed = || value.parse::<i32>().map_err(|_| corrupt(line));
            match key {
                "exit" => status.code = Some(signed()?),
                "signal" => status.signal = Some(signed()?),
                "reason" => {
                    let entry = ExitReason::ALL.iter().find(|(_, word)| *word == value);
                    (status.reason, _) = *entry.ok_or(corrupt(line))?;
                }
                "stopped-by" if value == "host" => status.reason = ExitReason::HostShutdown,
                "error" => status.error = Some(unescape(value)),
                "oom-kills" => status.oom_kills = number()?,
                "peak-memory-bytes" => status.peak_memory_bytes = number()?,
                "cpu-ms" => status.cpu_ms = number()?,
                "log-end" => status.log_end_offset = number()?,
                "log-dropped" => status.log_dropped_bytes = number()?,
                "boot" => status.boot_id = unescape(value),
                "started-ms" => status.started_ms = number()?,
                "ended-ms" => status.ended_ms = number()?,
                "isolation" => status.isolation_report = unescape(value),
                _ => {}
            }
        }
        Ok(status)
    }
}

fn unescape(value: &str) -> String {
    let mut out = String::with_capacity(value.len());
    let mut chars = value.chars();
    while let Some(c) = chars.next() {
        match c {
            '\\' => match chars.next() {
                Some('n') => out.push('\n'),
                Some(other) => out.push(other),
                None => {}
            },
            _ => out.push(c),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_status_round_trips_and_truncation_is_detected() {
        let status = ExitStatus {
            code: None,
            signal: Some(9),
            reason: ExitReason::Timeout,
            error: Some("a\nb\\n c".into()),
            oom_kills: 1,
            peak_memory_bytes: 2,
            cpu_ms: 3,
            log_end_offset: 4,
            log_dropped_bytes: 5,
            boot_id: "b".into(),
            started_ms: 6,
            ended_ms: 7,
            isolation_report: "pid-namespace no-memory:EACCES".into(),
        };
        let text = status.encode();
        assert_eq!(ExitStatus::decode(&text).expect("own text"), status);
        for n in 0..text.len() {
            assert!(ExitStatus::decode(&text[..n]).is_err(), "cut to {n} bytes");
        }
        let newer = text.replace("end\n", "later 1\nend\n");
        assert_eq!(ExitStatus::decode(&newer).expect("unknown keys are skipped"), status);
    }

    #[test]
    fn host_shutdown_is_a_stop_to_an_older_agent() {
        let status = ExitStatus { reason: ExitReason::HostShutdown, ..ExitStatus::default() };
        let reason = |text: &str| ExitStatus::decode(text).expect("valid").reason;
        assert_eq!(reason(&status.encode()), ExitReason::HostShutdown);
        assert_eq!(reason(&status.encode().replace("stopped-by", "unknown")), ExitReason::Stopped);
    }

    #[test]
    fn exit_status_classifies_success_and_oom() {
        let done = ExitStatus { code: Some(0), oom_kills: 1, ..ExitStatus::default() };
        assert!(done.success() && !done.oom());
        let stopped = ExitStatus { reason: ExitReason::Stopped, ..done.clone() };
        assert!(!stopped.success());
        let killed = ExitStatus { code: None, signal: Some(9), ..done };
        assert!(killed.oom());
    }
}

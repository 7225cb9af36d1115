//! Checks the demo's prerequisites before anything starts, and reports all problems in one message.

use std::path::Path;
use std::process::Stdio;

use runyard_errors::{CliError, Result};

/// Free space required, in bytes. A generous estimate for the Python environment, logs and blobs.
const FREE_BYTES_MIN: u64 = 1 << 30;
const PYTHON_PROBE: &str = "import sys, venv, ensurepip; print('%d.%d' % sys.version_info[:2]); \
                      sys.exit(0 if sys.version_info >= (3, 9) else 9)";

/// Checks all prerequisites. The error lists each missing one with its fix.
pub(super) async fn check(dir: &Path, cache: &Path) -> Result<()> {
    let mut missing = Vec::new();
    if !runs_successfully("uv", &["--version"]).await
        && let Err(problem) = check_python().await
    {
        missing.push(problem);
    }
    for (label, folder) in [("demo directory", dir), ("cache directory", cache)] {
        if let Err(problem) = check_directory(folder) {
            missing.push(format!("the {label} `{}` {problem}", folder.display()));
        }
    }
    if let Err(error) = std::net::TcpListener::bind(("127.0.0.1", 0)) {
        missing.push(format!("cannot listen on 127.0.0.1 ({error}): allow loopback connections"));
    }

    match missing.as_slice() {
        [] => Ok(()),
        [problem] => Err(CliError::failed(format!("cannot start the demo: {problem}"))),
        problems => {
            let lines: String = problems.iter().map(|line| format!("\n  - {line}")).collect();
            Err(CliError::failed(format!(
                "cannot start the demo; {} prerequisites are missing:{lines}",
                problems.len()
            )))
        }
    }
}

async fn check_python() -> Result<(), String> {
    let remedy = "install Python 3.9 or newer with venv and pip (Debian: `apt install python3-venv`), or `uv`";
    let probe = tokio::process::Command::new("python3")
        .args(["-c", PYTHON_PROBE])
        .stdin(Stdio::null())
        .output();
    let output = match probe.await {
        Ok(output) => output,
        Err(_) => return Err(format!("neither `python3` nor `uv` was found in PATH: {remedy}")),
    };

    let version = String::from_utf8_lossy(&output.stdout).trim().to_owned();
    match output.status.code() {
        Some(0) => Ok(()),
        Some(9) => Err(format!("`python3` is too old ({version}): {remedy}")),
        _ => {
            let stderr = String::from_utf8_lossy(&output.stderr);
            let last_line = stderr.lines().last().unwrap_or("no error output").to_owned();
            Err(format!("`python3` lacks venv or pip ({last_line}): {remedy}"))
        }
    }
}

/// Returns whether `program` exists and exits successfully.
async fn runs_successfully(program: &str, args: &[&str]) -> bool {
    let mut command = tokio::process::Command::new(program);
    command.args(args).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    command.status().await.is_ok_and(|status| status.success())
}

/// Checks that a directory is writable and has enough free space.
fn check_directory(folder: &Path) -> Result<(), String> {
    let probe = folder.join(format!(".runyard-{}", std::process::id()));
    std::fs::create_dir_all(folder)
        .and_then(|()| std::fs::write(&probe, b"x"))
        .and_then(|()| std::fs::remove_file(&probe))
        .map_err(|error| {
            format!("is not writable ({error}): make it writable, or set XDG_CACHE_HOME")
        })?;

    let stat = nix::sys::statvfs::statvfs(folder)
        .map_err(|error| format!("cannot be checked for free space ({error})"))?;
    #[expect(
        clippy::useless_conversion,
        reason = "the width of these integers differs by platform"
    )]
    let free = u64::from(stat.blocks_available()).saturating_mul(u64::from(stat.fragment_size()));
    if free >= FREE_BYTES_MIN {
        Ok(())
    } else {
        Err(format!(
            "has {} free, but 1 GiB is required: free up disk space, or set XDG_CACHE_HOME",
            runyard_output::bytes(free)
        ))
    }
}

//! Stops the workers that an agent left running. Shims outlive their agent, so this uses only the
//! worker directories.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::fcntl::{Flock, FlockArg};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A running shim responds immediately.
const SHIM_RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Stops all workers under `roots` with SIGTERM, then SIGKILL after `grace`, leaving no process
/// behind. Returns how many were running.
pub fn stop_all(roots: &[PathBuf], grace: Duration) -> usize {
    let live_workers: Vec<PathBuf> = roots
        .iter()
        .flat_map(|root| worker_folders(root))
        .filter(|folder| is_alive(folder))
        .collect();
    let shim_pids: Vec<Option<i32>> = live_workers.iter().map(|folder| shim_pid(folder)).collect();

    for folder in &live_workers {
        // A shim that does not respond is killed below.
        let _ = send_shim_command(folder, &format!("stop {}", grace.as_millis()));
    }
    wait_until_stopped(&live_workers, grace + SHIM_RESPONSE_TIMEOUT);

    for (folder, shim_pid) in live_workers.iter().zip(shim_pids) {
        if is_alive(folder)
            && let Some(pid) = shim_pid
        {
            // The shim still holds its lock, so its PID has not been reused.
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
    }
    wait_until_stopped(&live_workers, SHIM_RESPONSE_TIMEOUT);

    // A worker without a PID namespace can leave processes behind. Find them by their
    // `RUNYARD_WORKER` variable.
    for root in roots {
        for folder in worker_folders(root) {
            kill_leftover_processes(&folder);
        }
    }
    live_workers.len()
}

/// Returns the shim PIDs of the running workers under `root`. Retries, because a shim may respond
/// late on a busy machine.
pub fn running_shim_pids(root: &Path) -> Vec<i32> {
    let deadline = Instant::now() + SHIM_RESPONSE_TIMEOUT * 10;
    let wait_for_shim_pid = |folder: &PathBuf| loop {
        match shim_pid(folder) {
            None if is_alive(folder) && Instant::now() < deadline => {
                std::thread::sleep(POLL_INTERVAL)
            }
            pid => break pid,
        }
    };
    worker_folders(root).iter().filter_map(wait_for_shim_pid).collect()
}

fn worker_folders(root: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(root).into_iter().flatten().flatten();
    let mut folders: Vec<PathBuf> =
        entries.map(|entry| entry.path()).filter(|path| path.join("spec").exists()).collect();
    folders.sort();
    folders
}

/// Returns whether a worker is alive, meaning that its lock is held.
fn is_alive(folder: &Path) -> bool {
    let Ok(file) = File::open(folder.join("lock")) else { return false };
    matches!(
        Flock::lock(file, FlockArg::LockExclusiveNonblock),
        Err((_, nix::errno::Errno::EWOULDBLOCK))
    )
}

fn shim_pid(folder: &Path) -> Option<i32> {
    let response = send_shim_command(folder, "ping").ok()?;
    response.strip_prefix("ok")?.split_ascii_whitespace().next()?.parse().ok()
}

/// Sends one command in version 1 of the shim protocol and returns the response line.
fn send_shim_command(folder: &Path, command: &str) -> std::io::Result<String> {
    // Connect through a file descriptor, because the path may be too long for a socket address.
    let directory = File::open(folder)?;
    let mut stream = UnixStream::connect(format!("/proc/self/fd/{}/sock", directory.as_raw_fd()))?;
    stream.set_read_timeout(Some(SHIM_RESPONSE_TIMEOUT))?;
    stream.set_write_timeout(Some(SHIM_RESPONSE_TIMEOUT))?;

    stream.write_all(format!("{command}\n").as_bytes())?;
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line)?;
    Ok(line)
}

fn wait_until_stopped(folders: &[PathBuf], timeout: Duration) {
    let deadline = Instant::now() + timeout;
    while folders.iter().any(|folder| is_alive(folder)) && Instant::now() < deadline {
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Kills every process whose environment has this worker's `RUNYARD_WORKER` value.
fn kill_leftover_processes(folder: &Path) {
    let Some(worker_id) = folder.file_name() else { return };
    let worker_variable = format!("RUNYARD_WORKER={}", worker_id.to_string_lossy());

    for entry in std::fs::read_dir("/proc").into_iter().flatten().flatten() {
        let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse::<i32>().ok()) else {
            continue;
        };
        let environment = std::fs::read(entry.path().join("environ")).unwrap_or_default();
        if environment.split(|byte| *byte == 0).any(|pair| pair == worker_variable.as_bytes()) {
            let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
        }
    }
}

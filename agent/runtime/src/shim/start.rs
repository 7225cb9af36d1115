//! The shim's entry point: claims the worker's directory, runs the stage and writes its status.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::BorrowedFd;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::time::Duration;

use nix::fcntl::{Flock, FlockArg};

use super::control::ControlSocket;
use super::event_loop::ShimLoop;
use super::namespaces::ShimSetup;
use crate::clock;
use crate::processes;
use crate::secrets::StageSecrets;
use crate::spec::WorkerSpec;
use crate::status::{ExitReason, ExitStatus};
use crate::sys::SingleThreaded;

/// Bytes reserved for the status when the worker starts, so that it can be written on a full disk.
pub(crate) const STATUS_RESERVED_BYTES: usize = 4096;

/// Runs the worker in `dir` to completion, and returns when none of its processes is left.
///
/// Writes one line to `reply`, `ok` or `error WHY`, as soon as the lock is held, the spec is read
/// and space for the status is reserved. An `error` means that nothing was started and only the
/// lock file was touched.
pub(super) fn run_worker(
    single_threaded: SingleThreaded,
    setup: ShimSetup,
    dir: &Path,
    mut reply: &File,
    secrets: Option<&File>,
    agent_socket: BorrowedFd<'_>,
    buffer: &mut [u8],
) {
    let mut respond = |text: String| drop(reply.write_all(text.as_bytes()));
    let _ = nix::sys::prctl::set_name(c"runyard-shim");

    let claimed = claim(dir, setup.pid).and_then(|lock| {
        // Use relative paths from here on, because later mounts may hide the directory's path.
        std::env::set_current_dir(dir)?;
        let spec = read_spec(dir)?;
        let secrets = secrets.map(StageSecrets::read_and_truncate).transpose()?;
        Ok((lock, spec, secrets.unwrap_or_default()))
    });
    let (lock, spec, secrets) = match claimed {
        Ok(parts) => parts,
        Err(error) => return respond(format!("error {error}\n")),
    };

    let control = reserve_status().and_then(|()| ControlSocket::new());
    respond("ok\n".into());

    let started_ms = clock::utc_ms();
    let status = match control {
        Ok(control) => ShimLoop::new(setup, &spec, secrets, control, started_ms).run(
            single_threaded,
            agent_socket,
            buffer,
        ),
        Err(error) => not_started_status(format!("{}: {error}", dir.display()), started_ms),
    };

    // The event loop has ended and the stage's processes are gone. The status may have been written
    // while they were still alive, but the lock is released only now.
    if !Path::new("status").exists() {
        let _ = write_status(&status);
    }
    // Release the lock explicitly, because exiting may have to wait for the kernel to tear down the
    // mount namespace.
    drop(lock);
}

/// Returns the status of a stage that never ran.
pub(super) fn not_started_status(error: String, started_ms: u64) -> ExitStatus {
    ExitStatus {
        reason: ExitReason::NotStarted,
        error: Some(error),
        boot_id: clock::boot_id(),
        started_ms,
        ended_ms: clock::utc_ms(),
        ..ExitStatus::default()
    }
}

/// Takes the worker's lock. This succeeds only once per worker, so a duplicate shim exits, such as
/// one started by an agent that crashed between request and response.
fn claim(dir: &Path, pid: u32) -> io::Result<Flock<File>> {
    let path = dir.join("lock");
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false).mode(0o600);
    let mut file = options.open(&path)?;

    let mut tries = 0;
    // Retry, because liveness checks hold the lock briefly.
    let lock = loop {
        match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
            Ok(lock) => break lock,
            Err((unlocked, nix::errno::Errno::EWOULDBLOCK)) if tries < 500 => {
                file = unlocked;
                tries += 1;
                std::thread::sleep(Duration::from_millis(1));
            }
            Err((_, error)) => {
                return Err(io::Error::other(format!(
                    "{}: locked by another shim: {error}",
                    path.display()
                )));
            }
        }
    };

    let mut text = [b' '; 16];
    lock.read_at(&mut text, 0)?;
    // A reused directory (`WorkerDirPool`) has a lock file filled with spaces.
    if !text.trim_ascii().is_empty() {
        return Err(io::Error::other(format!("{}: already started", dir.display())));
    }
    // While we waited, the directory may have been reused for another worker, in which case the
    // path no longer leads to our lock file.
    if !is_same_file(&lock, &path) {
        return Err(io::Error::other(format!("{}: was removed", dir.display())));
    }

    // Use the namespace-local PID, because `/proc` belongs to the shim's own namespace.
    let started_ticks =
        processes::start_ticks(std::process::id().cast_signed()).unwrap_or_default();
    let line = format!("{pid} {} {} {started_ticks}\n", clock::boot_id(), clock::utc_ms());
    lock.write_all_at(line.as_bytes(), 0)?;
    Ok(lock)
}

fn is_same_file(file: &File, path: &Path) -> bool {
    match (file.metadata(), path.symlink_metadata()) {
        (Ok(opened), Ok(at_path)) => (opened.dev(), opened.ino()) == (at_path.dev(), at_path.ino()),
        _ => false,
    }
}

fn read_spec(dir: &Path) -> io::Result<WorkerSpec> {
    let path = dir.join("spec");
    let with_path =
        |error: &dyn std::fmt::Display| io::Error::other(format!("{}: {error}", path.display()));
    let bytes = std::fs::read(&path).map_err(|error| with_path(&error))?;
    let spec = WorkerSpec::decode(&bytes).map_err(|error| with_path(&error))?;
    spec.check().map_err(|error| with_path(&error))?;
    Ok(spec)
}

fn reserve_status() -> io::Result<()> {
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(false).mode(0o600);
    let mut file = options.open("status.new")?;
    // A reused directory already has the reservation.
    if file.metadata()?.len() == STATUS_RESERVED_BYTES as u64 {
        return Ok(());
    }
    file.write_all(&[b' '; STATUS_RESERVED_BYTES])
}

/// Writes the status into the reserved blocks and renames the file into place.
pub(super) fn write_status(status: &ExitStatus) -> io::Result<()> {
    let mut text = status.encode();
    if text.len() > STATUS_RESERVED_BYTES
        && let Some(error) = &status.error
    {
        let truncated: String = error.chars().take(1000).collect();
        text = ExitStatus { error: Some(truncated + " …"), ..status.clone() }.encode();
    }

    let mut options = OpenOptions::new();
    let file = options.write(true).create(true).truncate(false).mode(0o600).open("status.new")?;
    file.write_all_at(text.as_bytes(), 0)?;
    file.set_len(text.len() as u64)?;
    std::fs::rename("status.new", "status")
}

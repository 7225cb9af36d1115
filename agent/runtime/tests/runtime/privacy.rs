//! A29: tests that other processes cannot inspect those that handle secrets.

use std::fs::{File, Permissions};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::common::{Yard, ended, until};
use nix::fcntl::{Flock, FlockArg};
use runyard_runtime::WorkerDir;

/// Root can inspect everything, so a test that runs as root switches to this unprivileged user.
const NOBODY: u32 = 65_534;

/// Returns whether other processes of the same user can trace a process and read its memory and
/// descriptors. If so, its `/proc` files belong to that user rather than root.
fn is_open(pid: u32) -> Option<bool> {
    std::fs::metadata(format!("/proc/{pid}/environ")).ok().map(|file| file.uid() != 0)
}

fn field(pid: u32, name: &str) -> Option<String> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    status.lines().find_map(|line| line.strip_prefix(name)).map(|value| value.trim().to_owned())
}

/// Returns the PIDs of a keeper and its shim under the given zygote.
fn shim(zygote: u32) -> Option<(u32, u32)> {
    let parent = |pid| field(pid, "PPid:")?.parse::<u32>().ok();
    let pids = std::fs::read_dir("/proc").ok()?.flatten();
    let mut pids = pids.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    pids.find_map(|pid| {
        let is_shim = field(pid, "Name:")? == "runyard-shim";
        let keeper = parent(pid).filter(|_| is_shim)?;
        (parent(keeper)? == zygote).then_some((keeper, pid))
    })
}

#[test]
fn a29_shim_is_unreadable_by_same_user_processes_even_before_secrets() {
    if runyard_testkit::delegate_to_own_process() {
        return;
    }
    let yard = Yard::new();
    let binary = yard.path().join("agent");
    std::fs::copy(env!("CARGO_BIN_EXE_runyard-shim-test"), &binary).expect("copied");
    std::fs::set_permissions(yard.path(), Permissions::from_mode(0o755)).expect("set");
    let is_root = nix::unistd::Uid::effective().is_root();
    let mut agent = Command::new(&binary);
    if is_root {
        agent.uid(NOBODY).gid(NOBODY);
    }
    let mut agent = agent.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("an agent");
    let mut to = agent.stdin.take().expect("piped");
    let mut from = BufReader::new(agent.stdout.take().expect("piped")).lines();
    let zygote = from.next().expect("a line").expect("read");
    let zygote: u32 = zygote.strip_prefix("zygote ").expect("its pid").parse().expect("a number");
    until("the zygote to be closed", || is_open(zygote) == Some(false));

    let mut seen = None;
    until("a shim to be seen at its lock", || {
        let mut spec = yard.script("true");
        let tmp = yard.path().join(format!("{}.tmp", spec.uid));
        std::fs::create_dir(&tmp).expect("made");
        give(&tmp, is_root);
        (spec.tmp, spec.private_shm) = (Some(tmp), true);
        let worker = WorkerDir::create(yard.path(), &spec).expect("a worker");
        let path = worker.path();
        // A shim reads nothing until it has this lock, for which it waits up to half a second.
        let lock = File::create(path.join("lock")).expect("made");
        for own in ["", "lock", "spec", "spool"].map(|name| path.join(name)) {
            give(&own, is_root);
        }
        let held = Flock::lock(lock, FlockArg::LockExclusive).expect("free");
        writeln!(to, "{}", path.display()).expect("asked");
        for _ in 0..100 {
            let look = |(keeper, shim)| Some((is_open(keeper)?, is_open(shim)?));
            seen = shim(zygote).and_then(look);
            if seen.is_some() {
                break;
            }
            std::thread::sleep(Duration::from_millis(2));
        }
        drop(held);
        if from.next().expect("a line").expect("read") == "ok" {
            let words = ended(&worker).isolation_report;
            // Being non-dumpable must not cost the shim any isolation feature.
            let has = |word| words.split(' ').any(|one| one == word);
            assert_eq!(has("user-namespace"), has("private-tmp") && has("private-shm"), "{words}");
        }
        seen.is_some()
    });
    assert_eq!(seen, Some((false, false)), "keeper and shim");
    agent.kill().expect("killed");
    agent.wait().expect("reaped");
}

fn give(path: &Path, is_root: bool) {
    if is_root {
        chown(path, Some(NOBODY), Some(NOBODY)).expect("given");
    }
}

//! Boots Debian with systemd and cgroup v2 in namespaces (`boot.sh`), and tests the package, units
//! and install script there step by step (`guest.sh`).

use std::os::unix::fs::symlink;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use runyard_harness::{exclusive_host, skip, wait_for};
use runyard_testkit::{AllowedSkip, skip_allowed};

use super::debian::unpack_host;
use super::release::repository;

const STEPS: &str = include_str!("guest.sh");
const UNIT: &str = "[Unit]\nDescription=The test\nAfter=multi-user.target\n\n[Service]\nType=oneshot\n\
    Environment=PATIENCE=TIMES\nExecStart=/bin/sh /release/guest.sh\nExecStopPost=/bin/systemctl poweroff -f\n\
    StandardOutput=append:/said\nStandardError=inherit\n";
/// The timeout for all steps together.
const OVER: Duration = Duration::from_secs(600);

#[test]
#[ignore = "long: builds a Debian and boots it with systemd"]
fn f24_systemd_packages_units_and_upgrades_do_not_interrupt_running_work() {
    let _host = exclusive_host();
    let root = match debian() {
        Ok(root) => root,
        Err(lacks) => return skip(format!("a host with systemd: {lacks}")),
    };
    let said = run(root.path());
    eprintln!("{said}");
    for (_, reason) in said.lines().filter_map(|line| line.split_once("skipped: ")) {
        match reason.starts_with("a limit of memory") {
            true => skip_allowed(AllowedSkip::CgroupV2MemoryController, reason),
            false => skip(reason),
        }
    }
    // The steps are the functions that the script's last loop calls.
    let called = STEPS.rsplit("\nfor name in ").next().expect("a loop").split(';').next();
    let steps: Vec<&str> =
        called.expect("names").split_whitespace().filter(|w| *w != "\\").collect();
    assert!(steps.len() >= 10, "{steps:?}");
    for name in steps {
        assert!(said.contains(&format!("passed: {name}")), "{name} did not pass");
    }
}

/// Returns a directory with the guest's root file system and the release.
fn debian() -> Result<tempfile::TempDir, String> {
    // Avoid `/tmp`: the guest has a separate one.
    let root = tempfile::tempdir_in(crate::target_tmpdir()).expect("a folder");
    unpack_host(root.path(), "debian")?;
    let units = root.path().join("etc/systemd/system");
    let patience = std::env::var("RUNYARD_TEST_PATIENCE").unwrap_or_else(|_| "1".into());
    for (path, text) in [
        ("release/guest.sh", STEPS),
        ("etc/systemd/system/guest.service", &UNIT.replace("TIMES", &patience)),
        ("said", ""),
    ] {
        let path: PathBuf = root.path().join(path);
        fs_err::create_dir_all(path.parent().expect("a folder")).expect("made");
        fs_err::write(path, text).expect("written");
    }
    fs_err::create_dir_all(units.join("default.target.wants")).expect("made");
    symlink("../guest.service", units.join("default.target.wants/guest.service")).expect("linked");
    Ok(root)
}

/// Boots the guest, waits for it to power off, and returns the output of its steps.
fn run(root: &Path) -> String {
    let script = repository().join("tests/e2e/install/boot.sh");
    let mut boot = Command::new("sh");
    boot.arg(script).arg(root).stdin(Stdio::null()).stdout(Stdio::null()).process_group(0);
    let mut host = boot.spawn().expect("a shell");
    let said =
        || String::from_utf8_lossy(&fs_err::read(root.join("said")).expect("read")).into_owned();
    let ended = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        wait_for("the host's end", OVER, || match host.try_wait() {
            Ok(Some(_)) => Ok(()),
            _ => Err(said()),
        });
    }));
    // The guest's init dies with its parent, and takes every other guest process with it.
    let _ = killpg(Pid::from_raw(host.id().cast_signed()), Signal::SIGKILL);
    let _ = host.wait();
    if let Err(panic) = ended {
        std::panic::resume_unwind(panic);
    }
    said()
}

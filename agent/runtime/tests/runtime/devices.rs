//! Tests that a stage cannot open other stages' devices, using stand-ins for GPU device files.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use crate::common::{Gate, Yard, await_output, ended, text};
use nix::sys::stat::{Mode, SFlag, makedev, mknod};
use runyard_runtime::{Isolation, IsolationMode, UnixUser, WorkerSpec};
use runyard_testkit::skip;

/// A script that prints `open` or `closed` for each file, depending on whether it can be opened.
const OPEN: &str =
    "for one in $FILES; do if (: <$one) 2>/dev/null; then echo open; else echo closed; fi; done";

/// Creates two device files that any user can open. Returns `None` if that is not permitted here.
fn devices(yard: &Yard) -> Option<[PathBuf; 2]> {
    let made = ["nvidia0", "nvidia1"].map(|name| {
        let path = yard.path().join(name);
        // The device numbers of `/dev/null`.
        let made = mknod(&path, SFlag::S_IFCHR, Mode::from_bits_truncate(0o666), makedev(1, 3));
        made.ok()?;
        // The umask has removed some permissions.
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o666)).expect("set");
        std::fs::File::open(&path).ok().map(|_| path)
    });
    match made {
        [Some(one), Some(other)] => Some([one, other]),
        _ => {
            skip("device files cannot be made here");
            None
        }
    }
}

fn spec(yard: &Yard, files: &[PathBuf; 2], script: &str) -> WorkerSpec {
    let mut spec = yard.script(script);
    let names = files.iter().map(|file| file.display().to_string()).collect::<Vec<_>>();
    spec.env.push(("FILES".into(), names.join(" ").into()));
    // A device file that no longer exists is not an error.
    spec.closed_devices = vec![files[1].clone(), yard.path().join("nvidia9")];
    spec
}

#[test]
fn a_stage_opens_its_own_devices_and_no_others() {
    let yard = Yard::new();
    let Some(files) = devices(&yard) else { return };
    std::fs::set_permissions(yard.path(), std::os::unix::fs::PermissionsExt::from_mode(0o755))
        .expect("open to all");
    let somebody = UnixUser { uid: 65_534, gid: 65_534, groups: Vec::new() };
    for (isolation, user) in [
        (IsolationMode::Auto, None),
        (IsolationMode::Auto, Some(somebody)),
        (IsolationMode::User, None),
    ] {
        let who = format!("{isolation:?}, {user:?}");
        let gate = Gate::new(&yard);
        let script = format!("{OPEN}; echo looked; {}", gate.wait());
        let worker = yard.start(&WorkerSpec { isolation, user, ..spec(&yard, &files, &script) });
        await_output(&worker, "looked\n");
        // A command that enters the worker has the same restrictions.
        let argv = ["sh", "-c", OPEN].map(str::to_owned);
        let visit = yard.launcher.exec_command(&worker, &argv, &BTreeMap::new(), false).output();
        gate.open();
        let status = ended(&worker);
        if !status.isolation_report.contains("mount-namespace") {
            skip(format!("device limits for {who}: {}", status.isolation_report));
            continue;
        }
        assert!(
            status.isolation_report.split(' ').any(|word| word == "device-limits"),
            "{}",
            status.isolation_report
        );
        assert_eq!(text(&worker), "open\nclosed\nlooked\n", "{who}");
        let visit = visit.expect("it starts");
        assert_eq!(String::from_utf8_lossy(&visit.stdout), "open\nclosed\n", "{who}: {visit:?}");
        assert!(std::fs::File::open(&files[1]).is_ok(), "the host's own is as it was");
    }
}

#[test]
fn stage_without_mount_namespace_opens_all_devices_and_probe_reports_it() {
    let yard = Yard::new();
    let Some(files) = devices(&yard) else { return };
    let worker =
        yard.run(&WorkerSpec { isolation: IsolationMode::None, ..spec(&yard, &files, OPEN) }).0;
    assert_eq!(text(&worker), "open\nopen\n");
    let got = Isolation::probe(&yard.launcher, Path::new("/var/tmp")).expect("probed");
    let said = got.missing_features.iter().any(|one| one.starts_with("device limits: "));
    assert_eq!(said, !got.device_limits, "{:?}", got.missing_features);
}

#[test]
fn device_numbers_apply_to_stage_and_exec_only_if_all_other_devices_are_closed() {
    let yard = Yard::new();
    let Some(files) = devices(&yard) else { return };
    let missing = yard.path().join("nvidia9");
    for (isolation, closed, can_close) in [
        (IsolationMode::Auto, &files[1], true),
        (IsolationMode::User, &files[1], true),
        (IsolationMode::Auto, &missing, false),
        (IsolationMode::None, &files[1], false),
    ] {
        let gate = Gate::new(&yard);
        let mut spec = yard.script(&format!("echo $GPUS; echo looked; {}", gate.wait()));
        spec.env.push(("GPUS".into(), "GPU-a".into()));
        spec.env_if_devices_closed = vec![("GPUS".into(), "0".into())];
        let worker =
            yard.start(&WorkerSpec { isolation, closed_devices: vec![closed.clone()], ..spec });
        await_output(&worker, "looked\n");
        let argv = ["sh", "-c", "echo $GPUS"].map(str::to_owned);
        let visit = yard.launcher.exec_command(&worker, &argv, &BTreeMap::new(), false).output();
        gate.open();
        let has_limits =
            ended(&worker).isolation_report.split(' ').any(|word| word == "device-limits");
        let expected = if can_close && has_limits { "0\n" } else { "GPU-a\n" };
        assert_eq!(text(&worker), format!("{expected}looked\n"), "{isolation:?}");
        assert_eq!(String::from_utf8_lossy(&visit.expect("it starts").stdout), expected);
    }
}

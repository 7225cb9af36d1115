//! Tests containers that read from a file server with root squashing.

use std::os::unix::fs::{PermissionsExt, chown};
use std::process::Command;

use runyard_harness::skip;

use super::*;

const NOBODY: u32 = 65_534;
/// A script that creates a mount in which root maps to `nobody`.
const SQUASHED: &str = include_str!("../faults/idmap.py");

#[test]
fn container_reads_root_squashed_mount_as_the_stage_user() {
    let Some(podman) = Podman::here() else { return };
    let (data, nas) = (podman.dir().join("data"), podman.dir().join("nas"));
    write_files(&data.join("numbers"), &[("numbers", "3 1 4 1 5\n")]);
    fs_err::create_dir(&nas).expect("made");
    for (path, mode) in [("numbers/numbers", 0o600), ("numbers", 0o700), ("", 0o755)] {
        let path = data.join(path);
        fs_err::set_permissions(&path, PermissionsExt::from_mode(mode)).expect("changed");
        chown(&path, Some(NOBODY), Some(NOBODY)).expect("given");
    }
    let mut mount = Command::new(runyard_testkit::python3());
    mount.args(["-S", "-c", SQUASHED]).arg(&data).arg(&nas).arg(NOBODY.to_string());
    if !mount.status().is_ok_and(|status| status.success()) {
        return skip("no mount can be had here in which root is nobody");
    }
    let _mounted = Mounted(&nas);
    fs_err::read_dir(nas.join("numbers")).map(drop).expect_err("root may look into it");

    let cluster = podman.builder(1).mount(&nas).agent_flags(&["--stage-user", "nobody"]).start();
    let stages = format!(
        "  reads:
    run: |
      cat data/numbers; touch mine; echo \"as $(id -u), $USER at $HOME\"
      while [ ! -e hold/go ]; do sleep 0.1; done
    image: IMAGE
    inputs: {{ data: {{ from: 'mount:{}/numbers', at: data }}, hold: {{ from: 'mount:HOLD', at: hold }} }}
  installs: {{ run: 'touch /etc/installed; echo \"as $(id -u)\"', image: IMAGE }}
",
        nas.display()
    );
    let name = submit(&cluster, "squashed", &stages);
    wait_said(&cluster, &format!("{name}/reads"), "as 65534, nobody at /tmp");
    // `exec` runs as the same user, with the stage's environment variables.
    let own = [
        "exec",
        &format!("{name}/reads"),
        "--",
        "sh",
        "-c",
        "id -u; cat data/numbers; echo $RUNYARD_STAGE",
    ];
    let said = cluster.cli(cluster.root(), &own).exits(0);
    assert_eq!(said.stdout, "65534\n3 1 4 1 5\nreads\n", "{said}");
    cluster.hold().release();
    let run = cluster.wait_over(&name, OVER);
    assert_eq!(run["state"], "succeeded", "{run}");
    wait_said(&cluster, &format!("{name}/reads"), "3 1 4 1 5");
    wait_said(&cluster, &format!("{name}/installs"), "as 0");
}

/// A mount that is unmounted on drop.
struct Mounted<'a>(&'a std::path::Path);

impl Drop for Mounted<'_> {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(self.0).status();
    }
}

//! Tests a non-root agent with rootless Podman.

use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use runyard_harness::{ProcessSweeper, skip};

use super::*;

const NOBODY: u32 = 65_534;
const SETTINGS: &str = "[containers]\ndefault_ulimits = []\n[engine]\nruntime = \"runc\"\n\
                        cgroup_manager = \"cgroupfs\"\nevents_logger = \"none\"\n";

/// An unprivileged user with only a home directory. Rootless Podman leaves a process that holds its
/// namespaces, which is stopped on drop.
struct Nobody(PathBuf);

impl Nobody {
    fn at(home: PathBuf) -> Self {
        write_files(&home, &[("containers.conf", SETTINGS), ("registries.conf", "")]);
        let run = home.join("run");
        fs_err::create_dir(&run).expect("made");
        for own in [&home, &run] {
            chown(own, Some(NOBODY), Some(NOBODY)).expect("root may");
        }
        Self(home)
    }

    fn calls(&self, program: &str, args: &[&str]) -> Command {
        let (id, home) = (NOBODY.to_string(), &self.0);
        let mut command = Command::new("setpriv");
        command.args(["--reuid", &id, "--regid", &id, "--clear-groups", "--", program]).args(args);
        command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
        command.env("HOME", home).env("XDG_RUNTIME_DIR", home.join("run"));
        command.env("DOCKER_HOST", format!("unix://{}/no-docker.sock", home.display()));
        command.env("CONTAINERS_CONF", home.join("containers.conf"));
        command.env("CONTAINERS_REGISTRIES_CONF", home.join("registries.conf"));
        command.current_dir(home).stdin(Stdio::null());
        command
    }

    /// Imports an image as this user. Returns whether that succeeded.
    fn imports(&self, tar: &Path) -> bool {
        let tar = fs_err::File::open(tar).expect("it is there").into_parts().0;
        let made = self.calls("podman", &["import", "-", IMAGE]).stdin(tar).output();
        made.expect("setpriv starts").status.success()
    }

    fn containers(&self) -> String {
        let said = self.calls("podman", &["ps", "--all", "--quiet"]).output().expect("it runs");
        String::from_utf8_lossy(&said.stdout).into_owned()
    }
}

impl Drop for Nobody {
    fn drop(&mut self) {
        for args in [&["rm", "--all", "--force", "--time", "0"][..], &["system", "migrate"]] {
            let _ = self.calls("podman", args).output();
        }
    }
}

#[test]
fn stage_runs_in_a_rootless_container() {
    let Some(podman) = Podman::here() else { return };
    let cluster = podman.cluster(0);
    let nobody = Nobody::at(cluster.folder("home"));
    if !nobody.calls(BINARY, &["version", "--client"]).output().is_ok_and(|it| it.status.success())
    {
        return skip("nobody can't run the binary here");
    }
    if !nobody.imports(&podman.dir().join("root.tar")) {
        return skip("podman works for root only here");
    }
    let said = cluster.cli(cluster.root(), &["token", "create", "agent", "-o", "json"]).exits(0);
    let join = format!("{}@{}", said.json()["token"].as_str().expect("a token"), cluster.address());
    let _sweep = ProcessSweeper::of(&nobody.0);
    let (dir, hold) =
        (nobody.0.join("agent").display().to_string(), cluster.hold().named_in("HOLD"));
    let offer = ["agent", "--node", "own", "--simulate-gpus", "0", "--cpus", "2"];
    let mut agent = nobody.calls(BINARY, &offer);
    agent.args(["--join", &join, "--dir", &dir, "--mount", &hold]);
    let log = fs_err::File::create(cluster.root().join("agent.log")).expect("a log");
    let mut agent = agent.stderr(log.into_parts().0).spawn().expect("it starts");
    cluster.wait_nodes("ready", 1);
    // A slow container engine is only reported once it has responded.
    wait_for("his podman", OVER, || {
        let node = cluster.cli(cluster.root(), &["nodes", "get", "own"]).exits(0).stdout;
        if node.contains("rootless") { Ok(()) } else { Err(node) }
    });

    // The agent can collect the outputs, although the stage is root inside its container.
    let works = "  one:
    run: |
      mkdir out; cat /which > out/which; echo \"as $(id -u)\"
      while [ ! -e hold/go ]; do sleep 0.1; done
    image: IMAGE
    inputs: { hold: { from: \"mount:HOLD\", at: hold } }
    outputs: { out: out }
";
    let run = submit(&cluster, "plain", works);
    wait_said(&cluster, &run, "as 0");
    let inside = cluster.cli(cluster.root(), &["exec", &run, "--", "cat", "out/which"]).exits(0);
    assert_eq!(inside.stdout, "first", "{inside}");
    super::exec::forwards_to_a_server_of_an_exec_session(&cluster, &run);
    let waits = "  one: { run: \"trap 'echo heard; exit 0' TERM; echo up; while :; do sleep 0.1; done\", image: IMAGE }\n";
    let stopped = submit(&cluster, "stopped", waits);
    wait_said(&cluster, &stopped, "up");
    cluster.cli(cluster.root(), &["cancel", &stopped]).exits(0);
    assert_eq!(cluster.wait_over(&stopped, OVER)["state"], "cancelled");
    wait_said(&cluster, &stopped, "heard");
    cluster.hold().release();
    let over = cluster.wait_over(&run, OVER);
    assert_eq!(over["state"], "succeeded", "{over}");
    assert_eq!(task(&over, "one")["outputs"][0]["files"], 1, "{over}");
    wait_for("no container", OVER, || match nobody.containers() {
        left if left.is_empty() => Ok(()),
        left => Err(left),
    });
    kill(Pid::from_raw(agent.id().cast_signed()), Signal::SIGTERM).expect("it lives");
    assert!(agent.wait().expect("it ends").success());
}

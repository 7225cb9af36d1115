//! Tests a host that offers neither PID namespaces nor cgroups.

use std::io::Write as _;
use std::process::{Command, Stdio};

use runyard_harness::{Cluster, ProcessSweeper, processes_of, skip, wait_for};

use super::{BINARY, OVER, repository, submit};

/// A script that runs a command with PID namespaces and cgroups unavailable.
const WEAK: &str = "echo 0 >/proc/sys/user/max_pid_namespaces && \
    mount -t tmpfs none /sys/fs/cgroup && exec \"$@\"";

const PIPELINE: &str = r#"version: 3
name: leaves
stages:
  work:
    run: |
      (setsid sh -c 'trap "" TERM HUP; while :; do sleep 1; done' left-behind &)
      echo done
    cache: false
"#;

fn weak(words: &[&str]) -> Command {
    let mut command = Command::new("unshare");
    command.args(["--user", "--map-root-user", "--mount", "sh", "-c", WEAK, "sh"]).args(words);
    command.stdin(Stdio::null()).stderr(Stdio::null());
    command
}

#[test]
fn f32_node_without_namespaces_or_cgroups_reports_it_and_still_cleans_up() {
    if !weak(&["true"]).status().is_ok_and(|status| status.success()) {
        return skip("no user namespace can be had here");
    }
    let cluster = Cluster::builder(BINARY).agents(0).start();
    let said =
        cluster.cli(cluster.root(), &["token", "create", "agent", "weak", "-o", "json"]).exits(0);
    let join = format!("{}@{}", said.json()["token"].as_str().expect("a token"), cluster.address());
    let dir = cluster.folder("weak");
    let _sweep = ProcessSweeper::of(&dir);
    let words = ["agent", "--node", "weak", "--join", &join, "--dir", &dir.display().to_string()];
    let mut agent = weak(&[&[BINARY][..], &words].concat()).spawn().expect("unshare starts");
    cluster.wait_nodes("ready", 1);
    let node = cluster.cli(cluster.root(), &["nodes", "get", "weak"]).exits(0).stdout;
    assert!(node.contains("WEAKER: no PID namespace and no cgroup"), "{node}");

    let folder = repository(&cluster, "leaves", PIPELINE);
    let run = submit(&cluster, &folder);
    assert_eq!(cluster.wait_over(&run, OVER)["state"], "succeeded");
    wait_for("its daemon to die", OVER, || {
        let left = processes_of(&dir).into_iter().filter(|line| line.contains("left-behind"));
        match left.collect::<Vec<_>>() {
            left if left.is_empty() => Ok(()),
            left => Err(left.join("\n")),
        }
    });

    // Such a host detects shell sessions differently. Stay longer than the idle timeout, then
    // leave.
    let room = ["shell", "--cpus", "0.5", "--idle", "6s", "--keep"];
    let mut shell = cluster.command(&folder, &room);
    let mut shell = shell.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("it starts");
    let typed = b"sleep 8; echo \"still $((1 + 1))\"\n";
    shell.stdin.take().expect("piped").write_all(typed).expect("it is typed");
    let said = shell.wait_with_output().expect("it ends");
    assert_eq!(String::from_utf8_lossy(&said.stdout), "still 2\n", "{said:?}");
    assert_eq!(cluster.wait_over("shell-1", OVER)["state"], "succeeded");

    let pid = nix::unistd::Pid::from_raw(agent.id().cast_signed());
    nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGTERM).expect("it lives");
    assert!(agent.wait().expect("it ends").success());
}

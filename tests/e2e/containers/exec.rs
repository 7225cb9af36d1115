//! Tests `exec` and SSH into a stage's container.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use runyard_harness::{free_address, http_request, skip};

use super::podman::found;
use super::*;

#[test]
fn exec_runs_in_the_container_not_on_the_host() {
    let Some(podman) = Podman::here() else { return };
    let cluster = podman.cluster(1);
    let stage = "  one:
    run: |
      echo up
      while [ ! -e hold/go ]; do sleep 0.1; done
    image: IMAGE
    env: { COLOUR: teal }
    inputs: { hold: { from: \"mount:HOLD\", at: hold } }
";
    let name = submit(&cluster, "visited", stage);
    wait_said(&cluster, &name, "up");
    let script = r#"cat /which; echo; basename "$PWD"; echo "$COLOUR $OWN $RUNYARD_STAGE"; ps | wc -l
        grep CapEff /proc/self/status; exit 7"#;
    let own = ["exec", "-e", "OWN=mine", &name, "--", "sh", "-c", script];
    let said = cluster.cli(cluster.root(), &own).exits(7);
    let lines: Vec<&str> = said.stdout.lines().collect();
    assert_eq!(lines[..3], ["first", "work", "teal mine one"], "{said}");
    assert!(lines[3].trim().parse::<u32>().is_ok_and(|count| count < 12), "{said}");
    let powers = lines[4].rsplit('\t').next().and_then(|hex| u64::from_str_radix(hex, 16).ok());
    assert_eq!(powers.map(|set| set >> 8), Some(0x400), "it may do more than its stage: {said}");
    forwards_to_a_server_of_an_exec_session(&cluster, &name);
    cluster.hold().release();
    assert_eq!(cluster.wait_over(&name, OVER)["state"], "succeeded");
}

/// Checks that `port-forward` takes a server that an exec session runs for the container's own.
pub(super) fn forwards_to_a_server_of_an_exec_session(cluster: &Cluster, run: &str) {
    let address = free_address();
    let serve = ["exec", run, "--", "httpd", "-f", "-h", "/", "-p", &address.to_string()];
    let _server = cluster.cli_begun(cluster.root(), &serve);

    let ports = format!("0:{}", address.port());
    let mut forward = cluster.cli_begun(cluster.root(), &["port-forward", run, &ports]);
    let mut line = String::new();
    BufReader::new(forward.stdout.take().expect("piped")).read_line(&mut line).expect("a line");
    let local = line.split(' ').next().and_then(|text| text.parse().ok()).expect("an address");
    wait_for("the forwarded port", OVER, || match http_request(local, "/which") {
        Ok((200, body)) if body == "first" => Ok(()),
        other => Err(format!("{other:?}")),
    });

    forward.kill().expect("it runs");
    let warnings = String::from_utf8_lossy(&forward.wait_with_output().stderr).into_owned();
    assert!(!warnings.contains("service of the host"), "{warnings}");
}

/// A script that adds the host's `sshd` and its libraries to the first image's root file system.
const WITH_SSHD: &str = r#"set -e
cd "$1"
# Since 9.8 it has parts of its own.
for program in /usr/sbin/sshd /usr/bin/ssh-keygen /usr/lib/openssh/sshd-*; do
  [ -e "$program" ] || continue
  mkdir -p ".${program%/*}"
  cp "$program" ".$program"
  for library in $(ldd "$program" | grep -o '/lib[^ ]*'); do
    mkdir -p ".${library%/*}"
    cp "$library" ".$library"
  done
done
printf 'root:x:0:0::/root:/bin/sh\nsshd:x:99:99::/:/bin/false\n' > etc/passwd
tar -cf ../ssh.tar .
"#;

#[test]
#[ignore = "long: `ssh_and_scp_reach_a_worker` and `exec_runs_in_the_container_*` cover it"]
fn ssh_gets_into_a_container() {
    let Some(podman) = Podman::here() else { return };
    if found("ssh").is_none() || !Path::new("/usr/sbin/sshd").exists() {
        return skip("OpenSSH's client and server are not installed");
    }
    let root = podman.dir().join("root");
    let made = Command::new("sh").args(["-c", WITH_SSHD, "sh"]).arg(root).status();
    assert!(made.expect("a shell").success());
    let tar = podman.dir().join("ssh.tar").display().to_string();
    podman.run(&["import", &tar, "localhost/ssh:latest"]);
    let cluster = podman.cluster(1);
    let stage = "  one:
    run: |
      echo up
      while [ ! -e hold/go ]; do sleep 0.1; done
    image: \"localhost/ssh:latest\"
    inputs: { hold: { from: \"mount:HOLD\", at: hold } }
";
    let name = submit(&cluster, "called", stage);
    wait_said(&cluster, &name, "up");
    let desk = cluster.folder("desk");
    let entry = cluster.cli(&desk, &["ssh-config", &name]).exits(0).stdout;
    write_files(&desk, &[("config", &entry)]);
    let mut ssh = Command::new("ssh");
    ssh.args([
        "-F",
        "config",
        "called-1-one-1-0",
        "cat /which; echo \" $RUNYARD_STAGE ${PWD##*/}\"; exit 9",
    ])
    .current_dir(&desk);
    for (name, value) in cluster.command(&desk, &[]).get_envs() {
        value.map(|value| ssh.env(name, value));
    }
    let said = ssh.stdin(Stdio::null()).output().expect("it starts");
    let shown = String::from_utf8_lossy(&said.stdout);
    assert_eq!((said.status.code(), &*shown), (Some(9), "first one work\n"), "{said:?}");
    cluster.hold().release();
    assert_eq!(cluster.wait_over(&name, OVER)["state"], "succeeded");
}

//! Tests exclusive stages from outside: an observer that every attempt writes to never sees two
//! attempts overlap.

use std::collections::BTreeMap;
use std::net::UdpSocket;
use std::time::Instant;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use runyard_harness::{Cluster, wait_for, write_files};

use super::{BINARY, OVER, submit, tasks, wait_running};

/// Shorter than the lease, so that only the lease holds the successor back. Long enough to see the node as unreachable.
const LOST_AFTER: &str = "30s";

/// Uses the shortest lease that a pipeline file may request.
const PIPELINE: &str = "version: 3
name: release
stages:
  publish:
    run: bash publish.sh
    exclusive: true
    lease: 50s
    matrix: { axes: { n: [0, 1] } }
    resources: { cpu: 2 }
";

/// The first attempt would run forever; later attempts finish after a while.
const PUBLISH: &str = r#"left=30
while [ $left -gt 0 ]; do
  echo "$RUNYARD_MATRIX_N $RUNYARD_FENCING_TOKEN" >/dev/udp/127.0.0.1/PORT
  sleep 0.1
  case "$RUNYARD_ATTEMPT" in *.1) ;; *) left=$((left - 1)) ;; esac
done
"#;

/// Arrival times of the first and last message, by task and fencing token.
type Heard = BTreeMap<(u32, u64), (Instant, Instant)>;

/// Records all pending messages in `heard`.
fn listen(outside: &UdpSocket, heard: &mut Heard) {
    let mut word = [0; 64];
    while let Ok(bytes) = outside.recv(&mut word) {
        let text = String::from_utf8_lossy(&word[..bytes]);
        let (task, token) = text.trim().split_once(' ').expect("a task and a token");
        let key = (task.parse().expect("a number"), token.parse().expect("a token"));
        let now = Instant::now();
        heard.entry(key).or_insert((now, now)).1 = now;
    }
}

#[test]
#[ignore = "long: waits out the shortest lease, 50 s"]
fn f22_an_exclusive_stage_stops_by_itself_before_its_successor_starts() {
    let outside = UdpSocket::bind("127.0.0.1:0").expect("a port");
    outside.set_nonblocking(true).expect("it can");
    let port = outside.local_addr().expect("it is bound").port().to_string();
    let mut cluster = Cluster::builder(BINARY)
        .agents(4)
        .gpus(0)
        .env("RUNYARD_NODE_LOST_AFTER", LOST_AFTER)
        .start();
    let folder = cluster.folder("release");
    let script = PUBLISH.replace("PORT", &port);
    write_files(&folder, &[("runyard.yaml", PIPELINE), ("publish.sh", &script)]);
    let run = submit(&cluster, &folder);
    wait_running(&cluster, &run, "publish", 2);
    let now = cluster.run(&run).expect("it is described");
    let node = |n: usize| {
        let task = &tasks(&now, "publish")[n];
        task["attempts"][0]["workers"][0]["node"].as_str().expect("a node").to_owned()
    };
    let (stopped, killed) = (node(0), node(1));
    assert_ne!(stopped, killed, "each takes a node for itself");

    // Freeze one agent, leaving its connections open, and kill the other.
    let agent = Pid::from_raw(cluster.pid(&stopped).expect("it lives"));
    kill(agent, Signal::SIGSTOP).expect("it is there");
    cluster.kill(&killed);
    let mut heard = Heard::new();
    let said = wait_for("the nodes to be missed", OVER, || {
        listen(&outside, &mut heard);
        let said = cluster.cli(&folder, &["why", &format!("{run}/publish[0]")]);
        if said.stdout.contains("unreachable") { Ok(said.stdout) } else { Err(said.to_string()) }
    });
    assert!(said.contains("the stage is exclusive, so it stops itself"), "{said}");

    let over = wait_for("other attempts to end", OVER, || {
        listen(&outside, &mut heard);
        let now = cluster.run(&run)?;
        if now["state"] == "succeeded" { Ok(now) } else { Err(now.to_string()) }
    });
    kill(agent, Signal::SIGCONT).expect("it is there");
    listen(&outside, &mut heard);
    for n in 0..2 {
        let all: Vec<_> = heard.range((n, 0)..=(n, u64::MAX)).map(|(_, times)| *times).collect();
        let [(_, last), (first, _)] = all.as_slice() else { panic!("{n}: {heard:?}; {over}") };
        assert!(last < first, "two attempts of {n} were at work: {heard:?}");
        println!("task {n}: nobody was at work for {:?}", first.duration_since(*last));
        let attempts = &tasks(&over, "publish")[n as usize]["attempts"];
        assert_eq!(attempts[0]["outcome"], "error", "{attempts}");
    }
    cluster.start(&killed);
    cluster.wait_nodes("ready", 4);
    wait_for("nothing to be left of the first attempts", OVER, || {
        match cluster.shims(&stopped) + cluster.shims(&killed) {
            0 => Ok(()),
            left => Err(format!("{left} shims")),
        }
    });
}

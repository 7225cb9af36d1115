//! Tests `runyard nodes autoscale` with start and stop commands, whose hosts are agents on loopback.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use runyard_harness::{Cluster, ProcessSweeper, wait_for, wait_none_left, write_files};

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const TIMEOUT: Duration = Duration::from_secs(60);
const PIPELINE: &str = "version: 3\nname: work\nstages:\n  a: { run: echo done, cache: false }\n";
/// The exit code for a refused credential.
const AUTH: i32 = 4;

fn autoscale<'a>(start: &'a str, stop: &'a str, flags: &[&'a str]) -> Vec<&'a str> {
    [["nodes", "autoscale", "--start", start, "--stop", stop].as_slice(), flags].concat()
}

/// Submits a run once the pool is known. `--strict` refuses a run that would get a warning about nodes.
fn submit(cluster: &Cluster) -> String {
    let folder = cluster.folder("repository");
    write_files(&folder, &[("runyard.yaml", PIPELINE)]);
    wait_for("the pool to be known", TIMEOUT, || {
        let said = cluster.cli(&folder, &["run", "-d", "--strict"]);
        if said.code == Some(0) { Ok(said.stdout.trim().to_owned()) } else { Err(said.to_string()) }
    })
}

#[track_caller]
fn wait_for_output(cluster: &Cluster, args: &[&str], words: &str) -> String {
    wait_for(words, TIMEOUT, || {
        let said = cluster.cli(cluster.root(), args);
        if said.stdout.contains(words) { Ok(said.stdout) } else { Err(said.to_string()) }
    })
}

fn lines(file: &Path) -> Vec<String> {
    fs_err::read_to_string(file).unwrap_or_default().lines().map(str::to_owned).collect()
}

#[test]
fn pool_starts_one_host_across_a_kill_and_stops_it_once_it_is_idle() {
    let cluster = Cluster::builder(BINARY).agents(0).start();
    let hosts = cluster.folder("hosts");
    let _sweep = ProcessSweeper::of(hosts.join("agents"));
    let start = format!(
        "echo $RUNYARD_HOST >> started; (while [ ! -e boot ]; do sleep 0.1; done; \
         exec {BINARY} agent $RUNYARD_AGENT_FLAGS --dir {}/agents/$RUNYARD_HOST) &",
        hosts.display()
    );
    // It fails the first time.
    let stop = "echo $RUNYARD_HOST >> stopped; [ $(wc -l < stopped) -ge 2 ]";
    let flags = ["--max", "3", "--idle", "3s", "--agent-flags", "--simulate-gpus 1 --cpus 1"];
    let args = autoscale(&start, stop, &flags);

    let first = cluster.cli_begun(&hosts, &args);
    let run = submit(&cluster);
    wait_for_output(&cluster, &["why", &run], "pool auto has requested job auto-");
    wait_for_output(&cluster, &["queue"], "pool auto has requested job auto-");
    cluster.cli(&hosts, &args).exits(6);
    drop(first);

    let _second = cluster.cli_begun(&hosts, &args);
    write_files(&hosts, &[("boot", "")]);
    assert_eq!(cluster.wait_over(&run, TIMEOUT)["state"], "succeeded");

    wait_for("the node to be removed", TIMEOUT, || {
        let nodes = cluster.cli(&hosts, &["nodes", "ls", "-o", "json"]).exits(0).json();
        let is_empty = nodes["items"].as_array().is_none_or(Vec::is_empty);
        if is_empty { Ok(()) } else { Err(nodes.to_string()) }
    });
    wait_none_left(&hosts.join("agents").join("auto-"));
    let started = lines(&hosts.join("started"));
    assert_eq!(started.len(), 1, "{started:?}");
    assert_eq!(lines(&hosts.join("stopped")), [started[0].as_str(); 2]);
    let events = cluster.cli(&hosts, &["events"]).exits(0).stdout;
    assert!(!events.contains("unreachable") && !events.contains("alarm"), "{events}");
}

#[test]
fn host_whose_agent_did_not_get_the_flags_is_stopped_once_it_is_idle() {
    let cluster = Cluster::builder(BINARY).agents(0).start();
    let hosts = cluster.folder("hosts");
    let dir = hosts.join("agent");
    let _sweep = ProcessSweeper::of(&dir);
    // `setsid` keeps the pool from killing the supervisor, which has to exit by itself.
    let start = format!(
        "setsid {BINARY} agent --supervise --simulate-gpus 1 --cpus 1 --dir {}/$RUNYARD_HOST &",
        dir.display()
    );
    let args = autoscale(&start, "touch stopped", &["--max", "1", "--idle", "3s"]);
    let _autoscaler = cluster.cli_begun(&hosts, &args);
    let run = submit(&cluster);
    assert_eq!(cluster.wait_over(&run, TIMEOUT)["state"], "succeeded");

    wait_for_output(&cluster, &["events"], "removed by pool auto");
    assert!(hosts.join("stopped").exists());
    wait_none_left(&dir.join("auto-"));
}

#[test]
fn agent_that_gets_sigterm_leaves_without_an_alarm() {
    let cluster = Cluster::builder(BINARY).agents(0).start();
    let hosts = cluster.folder("hosts");
    let dir = hosts.join("agent");
    let _sweep = ProcessSweeper::of(&dir);
    let start = format!("exec {BINARY} agent $RUNYARD_AGENT_FLAGS --dir {}", dir.display());
    let flags = ["--max", "1", "--agent-flags", "--simulate-gpus 1 --cpus 1"];
    let _autoscaler = cluster.cli_begun(&hosts, &autoscale(&start, "true", &flags));
    let run = submit(&cluster);
    assert_eq!(cluster.wait_over(&run, TIMEOUT)["state"], "succeeded");

    // `scancel` signals the agent itself, and not only its supervisor.
    let status = fs_err::read(dir.join("running.json")).expect("a file");
    let status: serde_json::Value = serde_json::from_slice(&status).expect("JSON");
    let pid = status["process"]["pid"].as_i64().expect("a number");
    kill(Pid::from_raw(i32::try_from(pid).expect("a PID")), Signal::SIGTERM).expect("it runs");

    let events = wait_for_output(&cluster, &["events"], "removed by pool auto");
    assert!(!events.contains("unreachable"), "{events}");
}

#[test]
fn host_that_never_joins_is_reported_with_its_output_and_stopped() {
    let cluster = Cluster::builder(BINARY).agents(0).start();
    let hosts = cluster.folder("hosts");
    let start = "echo no capacity for $RUNYARD_JOIN";
    let args = autoscale(start, "touch stopped", &["--max", "3", "--join-timeout", "1s"]);
    let _autoscaler = cluster.cli_begun(&hosts, &args);

    let run = submit(&cluster);
    let queue = wait_for_output(&cluster, &["queue"], "did not join");
    assert!(queue.contains("no capacity for [token]") && !queue.contains("ry1."), "{queue}");
    wait_for_output(&cluster, &["why", &run], "did not join");

    wait_for("its token to be revoked", TIMEOUT, || {
        let tokens = cluster.cli(&hosts, &["token", "ls", "-o", "json"]).exits(0).json();
        let mut items = tokens["items"].as_array().into_iter().flatten();
        let is_revoked = items.any(|it| it["kind"] == "agent" && it["revoked"] == true);
        if is_revoked { Ok(()) } else { Err(tokens.to_string()) }
    });
    assert!(hosts.join("stopped").exists());
}

#[test]
fn pool_token_needs_no_login_and_reaches_nothing_but_its_own_nodes() {
    let mut cluster = Cluster::builder(BINARY).agents(1).start();
    cluster.kill("node-1");
    let dir = cluster.folder("pool");
    let create = |kind: &str| {
        let created = cluster.cli(&dir, &["token", "create", kind, "gpu", "-o", "json"]).exits(0);
        let field = |name: &str| created.json()[name].as_str().expect("text").to_owned();
        (field("id"), format!("{}@{}", field("token"), cluster.address()))
    };
    let exit_code = |args: &[&str], join: &str| {
        let mut command = cluster.command(&dir, args);
        let output = command.env_remove("RUNYARD_TOKEN").env("RUNYARD_JOIN", join).output();
        output.expect("it starts").status.code()
    };
    let ((id, pool_join), (_, agent_join)) = (create("pool"), create("agent"));
    let clean_up = autoscale("false", "true", &["--max", "0", "--dir", "."]);
    let serve = autoscale("false", "true", &["--max", "1", "--dir", "."]);

    // Only an admin gets a pool token, and no other kind replaces it or is replaced by it.
    assert_eq!(exit_code(&serve, ""), Some(AUTH));
    assert_eq!(exit_code(&serve, &agent_join), Some(AUTH));
    let agent = ["agent", "--dir", "agent", "--node", "n", "--simulate-gpus", "1"];
    assert_eq!(exit_code(&agent, &pool_join), Some(AUTH));

    // A record that names another node does not get it removed.
    let record = r#"{"jobs": [{"name": "j", "requested_ms": 0, "is_outdated": false,
        "hosts": [{"name": "node-1", "phase": "stopped"}]}]}"#;
    write_files(&dir, &[("pool.json", record)]);
    assert_eq!(exit_code(&clean_up, &pool_join), Some(0));
    cluster.cli(&dir, &["nodes", "get", "node-1"]).exits(0);
    let mode = fs_err::metadata(dir.join("pool.json")).expect("a file").permissions().mode();
    assert_eq!(mode & 0o777, 0o600);

    cluster.cli(&dir, &["token", "revoke", &id, "--yes"]).exits(0);
    assert_eq!(exit_code(&serve, ""), Some(AUTH));
}

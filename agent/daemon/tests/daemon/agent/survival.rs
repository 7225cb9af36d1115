//! Tests of what survives the loss of an agent, a session or a coordinator, and of what stops a
//! worker.

use std::time::{Duration, Instant};

use runyard_daemon::{AgentConfig, AgentError};
use runyard_proto::agent::{Channel, Phase, Route, RouteReplica, RouteRevision, Tombstone};
use runyard_testkit::{wait_for_async, within};
use runyard_transport::task;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::{output, reason, run_when_free, spec};
use crate::common::{self, Group};

#[tokio::test(flavor = "multi_thread")]
async fn f24_restarted_agent_adopts_running_workers_and_finalizes_exited_ones() {
    let group = Group::start().await;
    let agent = group.agent("a");
    let gate = group.folder.path().join("gate");
    let mark = group.folder.path().join("mark");
    let lines = |until: &std::path::Path, own: &std::path::Path| {
        format!(
            "echo start >>{m}; i=0; until [ -e {g} ]; do i=$((i+1)); echo line $i; sleep 0.02; done; \
             echo last $i; mkdir out; echo $i >out/n",
            g = until.display(),
            m = own.display()
        )
    };
    let early = group.folder.path().join("early");
    let mut dies = group.worker("train[0]", &lines(&early, &mark));
    let mut lives = group.worker("train[1]", &lines(&gate, &mark));
    for one in [&mut dies, &mut lives] {
        spec(one).outputs = vec![output("n", "out")];
    }
    group.heard.want(|set| set.workers = vec![dies.clone(), lives.clone()]).await;
    group.phase(&dies.key, Phase::Running).await;
    group.phase(&lives.key, Phase::Running).await;
    agent.kill();
    // Let one worker end while no agent is running.
    std::fs::write(&early, "").expect("written");
    let dirs = runyard_runtime::WorkerDir::scan(&group.state_dir("a").join("workers"));
    let dirs = dirs.expect("listed");
    let ended = || dirs.iter().any(|dir| !dir.is_alive().expect("looked"));
    group.wait("one to end", |_| ended().then_some(())).await;
    group.heard.want(|set| set.workers.iter_mut().for_each(|one| one.started = true)).await;
    let before = Instant::now();
    let hellos = group.heard.hellos().len();
    let _agent = group.agent("a");
    let hello = group.wait("the second hello", |heard| heard.hellos().get(hellos).cloned()).await;
    let took = before.elapsed();
    eprintln!("adopted {} workers {took:?} after the start", hello.workers.len());
    assert_eq!(hello.workers.len(), 2, "{hello:?}");
    assert!(hello.session_counter > group.heard.hellos()[0].session_counter);
    let dead = group.released(&dies.key).await;
    assert!(dead.result.as_ref().expect("a result").succeeded, "{dead:?}");
    assert_eq!(group.heard.report(&lives.key).expect("told").phase, Phase::Running as i32);
    std::fs::write(&gate, "").expect("written");
    for key in [&dies.key, &lives.key] {
        let done = group.released(key).await;
        assert!(done.result.as_ref().expect("a result").succeeded, "{done:?}");
        let log = String::from_utf8(group.sealed(key, Channel::Log).await).expect("text");
        let count = log.lines().count();
        assert_eq!(log.lines().last(), Some(format!("last {}", count - 1).as_str()));
        let numbered = log.lines().take(count - 1).enumerate();
        for (n, line) in numbered {
            assert_eq!(line, format!("line {}", n + 1), "a line was lost or doubled");
        }
        let files = group.files(&done.outputs[0].root);
        assert_eq!(files[0].1, format!("{}\n", count - 1).into_bytes());
    }
    let starts = std::fs::read_to_string(&mark).expect("read");
    assert_eq!(starts.lines().count(), 2, "a stage ran twice");
}

#[tokio::test(flavor = "multi_thread")]
async fn f24_workers_are_adopted_while_the_engine_of_containers_hangs() {
    let group = Group::start().await;
    let agent = group.agent("a");
    let gate = group.folder.path().join("gate");
    let until = format!("until [ -e {} ]; do sleep 0.02; done", gate.display());
    let worker = group.worker("train", &until);
    group.heard.want(|set| set.workers = vec![worker.clone()]).await;
    group.phase(&worker.key, Phase::Running).await;
    agent.kill();

    group.heard.want(|set| set.workers[0].started = true).await;
    // An agent without workers would wait five seconds for the engine. A scaled limit would not
    // tell the two apart, so a start that a busy machine has delayed is repeated.
    let _agent = wait_for_async("a quick start", Duration::from_secs(20), async || {
        let (begun, hellos) = (Instant::now(), group.heard.hellos().len());
        let agent = group.agent_by("a", group.agent_with_slow_podman());
        let hello = group.wait("a hello", |heard| heard.hellos().get(hellos).cloned()).await;
        assert_eq!(hello.workers.len(), 1, "{hello:?}");
        let took = begun.elapsed();
        if took < Duration::from_secs(5) { Ok(agent) } else { Err(format!("it took {took:?}")) }
    })
    .await;
    std::fs::write(&gate, "").expect("written");
    assert!(group.released(&worker.key).await.result.expect("a result").succeeded);
}

#[tokio::test(flavor = "multi_thread")]
async fn f24_uninspectable_shim_is_not_treated_as_lost() {
    let group = Group::start().await;
    let agent = group.agent("a");
    let (gate, mark) = (group.folder.path().join("gate"), group.folder.path().join("mark"));
    let mut worker = group.worker(
        "train",
        &format!(
            "echo start >>{}; until [ -e {} ]; do sleep 0.02; done; mkdir out; echo 1 >out/n",
            mark.display(),
            gate.display()
        ),
    );
    spec(&mut worker).outputs = vec![output("n", "out")];
    group.heard.want(|set| set.workers = vec![worker.clone()]).await;
    group.wait("the stage to run", |_| mark.exists().then_some(())).await;
    group.phase(&worker.key, Phase::Running).await;
    agent.kill();
    // A symlink loop makes every read fail, with an error other than "not found".
    let workers = group.state_dir("a").join("workers");
    let dirs = runyard_runtime::WorkerDir::scan(&workers).expect("listed");
    let (spec_file, aside) = (dirs[0].path().join("spec"), dirs[0].path().join("spec.aside"));
    std::fs::rename(&spec_file, &aside).expect("moved");
    std::os::unix::fs::symlink(&spec_file, &spec_file).expect("linked");
    group.heard.want(|set| set.workers[0].started = true).await;
    let agents = group.heard.hellos().len();
    let _agent = group.agent("a");
    let hello = group.wait("the second hello", |heard| heard.hellos().get(agents).cloned()).await;
    assert_eq!(hello.workers.len(), 1, "{hello:?}");
    group.run_marker().await;
    let told = group.heard.report(&worker.key).expect("told");
    assert_eq!(told.phase, Phase::Running as i32, "{told:?}");
    assert!(group.heard.sealed(&worker.key, Channel::Log).is_none_or(|log| !log.complete));
    std::fs::remove_file(&spec_file).expect("removed");
    std::fs::rename(&aside, &spec_file).expect("moved back");
    std::fs::write(&gate, "").expect("written");
    let done = group.released(&worker.key).await;
    assert!(done.result.as_ref().expect("a result").succeeded, "{done:?}");
    assert_eq!(group.files(&done.outputs[0].root)[0].1, b"1\n");
    assert_eq!(std::fs::read_to_string(&mark).expect("read"), "start\n", "it ran twice");
}

#[tokio::test(flavor = "multi_thread")]
async fn f25_killed_shim_ends_worker_with_error_and_leaves_nothing_behind() {
    let group = Group::start().await;
    let _agent = group.agent("a");
    let pid = group.folder.path().join("pid");
    let worker =
        group.worker("train", &format!("echo x; sleep 300 & echo > {}; wait", pid.display()));
    group.heard.want(|set| set.workers = vec![worker.clone()]).await;
    group.wait("the stage to run", |_| pid.exists().then_some(())).await;
    let workers = group.state_dir("a").join("workers");
    let dirs = runyard_runtime::WorkerDir::scan(&workers).expect("listed");
    // Output that the shim has not read from its pipe is lost with it; output that it has read must
    // survive.
    let written = || dirs[0].output_reader().poll_new(1 << 20).expect("readable");
    group.wait("its output in the spool", |_| (!written().is_empty()).then_some(())).await;
    let shim = dirs[0].shim_pid().expect("readable").expect("it began");
    let shim = nix::unistd::Pid::from_raw(i32::try_from(shim).expect("a pid"));
    nix::sys::signal::kill(shim, nix::sys::signal::Signal::SIGKILL).expect("killed");
    let done = group.released(&worker.key).await;
    let (cause, text) = reason(&done);
    assert_eq!(cause, "error");
    assert!(text.contains("shim lost"), "{text}");
    assert!(dirs[0].live_processes().expect("looked").is_empty(), "processes are left");
    assert_eq!(group.sealed(&worker.key, Channel::Log).await, b"x\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn tombstone_stops_worker_but_graceful_agent_shutdown_does_not() {
    let group = Group::start().await;
    let node = "a".parse().expect("a name");
    let mut config = AgentConfig::new(group.state_dir("a"), vec![group.address.clone()], node);
    config.join_token = Some(group.token.clone());
    config.simulated_devices = Some(1);
    config.shim_exe = Some(env!("CARGO_BIN_EXE_runyard-agent-test").into());
    let worker = group.worker("train", "trap 'exit 0' TERM; echo up; while :; do sleep 0.02; done");
    group.heard.want(|set| set.workers = vec![worker.clone()]).await;
    let run = |config: AgentConfig, stop: &CancellationToken| {
        task::spawn("agent", run_when_free(config, stop.clone()))
    };
    let stop = CancellationToken::new();
    let first = run(config.clone(), &stop);
    group.phase(&worker.key, Phase::Running).await;
    // A second agent on the same state directory is rejected.
    let second = runyard_daemon::run(config.clone(), stop.clone());
    let second = task::spawn("agent", second).await.expect("no panic");
    let second = second.expect_err("taken");
    assert!(matches!(second, AgentError::StateDirLocked(_)), "{second}");
    stop.cancel();
    first.await.expect("no panic").expect("an orderly end");
    let dirs = runyard_runtime::WorkerDir::scan(&group.state_dir("a").join("workers"));
    assert!(dirs.expect("listed")[0].is_alive().expect("looked"), "the worker died with its agent");
    let stop = CancellationToken::new();
    let again = run(AgentConfig { join_token: None, ..config }, &stop);
    let tombstone = Tombstone {
        project: "default".into(),
        key: worker.key.clone(),
        reason: "cancelled by alice".into(),
        grace_ms: 2_000,
        save_ms: 0,
        index: 0,
    };
    group.heard.want(|set| set.tombstones = vec![tombstone]).await;
    let done = group.released(&worker.key).await;
    assert_eq!(reason(&done), ("cancelled".into(), "cancelled by alice".into()));
    stop.cancel();
    again.await.expect("no panic").expect("an orderly end");
}

#[tokio::test(flavor = "multi_thread")]
async fn f34_agent_with_hung_disk_stops_heartbeats_and_workers_keep_running() {
    let group = Group::start().await;
    let _agent = group.agent("a");
    let (gate, lines) = (group.folder.path().join("gate"), group.folder.path().join("lines"));
    let command = format!(
        "until [ -e {} ]; do echo x >>{}; sleep 0.05; done",
        gate.display(),
        lines.display()
    );
    let worker = group.worker("train", &command);
    group.heard.want(|set| set.workers = vec![worker.clone()]).await;
    group.phase(&worker.key, Phase::Running).await;
    // Opening a FIFO that has no writer blocks, which simulates a hung disk.
    let dirs = runyard_runtime::WorkerDir::scan(&group.state_dir("a").join("workers"));
    let dir = dirs.expect("listed").remove(0);
    let [lock, aside, pipe] = ["lock", "lock.aside", "pipe"].map(|name| dir.path().join(name));
    nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::S_IRWXU).expect("made");
    std::fs::rename(&lock, &aside).expect("moved");
    std::fs::rename(&pipe, &lock).expect("moved");
    let silence = async {
        let mut before = 0;
        while before != group.heard.beats() {
            before = group.heard.beats();
            // Silence shows only in real time: this is twenty heartbeat intervals.
            tokio::time::sleep(Duration::from_secs(2)).await;
        }
    };
    within("the heartbeats to stop", common::LONG, silence).await;
    let written = || std::fs::metadata(&lines).expect("it is there").len();
    let before = written();
    group.wait("the worker to go on", |_| (written() > before).then_some(())).await;

    std::fs::rename(&lock, &pipe).expect("moved");
    std::fs::rename(&aside, &lock).expect("moved back");
    let beats = group.heard.beats();
    let _writer = std::fs::File::options().read(true).write(true).open(&pipe).expect("opened");
    group.wait("heartbeats", |heard| (heard.beats() > beats).then_some(())).await;
    std::fs::write(&gate, "").expect("written");
    group.released(&worker.key).await;
}

/// Starts a replica that begins each response at once and finishes it when `may_end` is set.
async fn replica(may_end: watch::Receiver<bool>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address").to_string();
    drop(task::spawn("replica", async move {
        loop {
            let (mut stream, _) = listener.accept().await.expect("a connection");
            let mut may_end = may_end.clone();
            drop(task::spawn("answer", async move {
                let mut head = [0; 4_096];
                let len = stream.read(&mut head).await.unwrap_or(0);
                let begin =
                    "HTTP/1.1 200 OK\r\ncontent-length: 10\r\nconnection: close\r\n\r\nbegun";
                // Ignore write errors: a client that disconnects early is only a readiness probe.
                let _ = stream.write_all(begin.as_bytes()).await;
                if !head[..len].starts_with(b"GET /ready") {
                    may_end.wait_for(|may| *may).await.expect("the test lives");
                }
                let _ = stream.write_all(b"ended").await;
            }));
        }
    }));
    address
}

/// Sends a request through the gateway and returns once the response has begun. Returns `None` if
/// the replica is not serving yet.
async fn ask(gateway: &str) -> Option<TcpStream> {
    let mut stream = TcpStream::connect(gateway).await.expect("it listens");
    let request = b"GET /digits/ HTTP/1.1\r\nhost: gateway\r\nconnection: close\r\n\r\n";
    stream.write_all(request).await.expect("sent");
    let mut said = Vec::new();
    while !said.ends_with(b"begun") {
        if stream.read_buf(&mut said).await.expect("an answer") == 0 {
            return None;
        }
    }
    Some(stream)
}

#[tokio::test(flavor = "multi_thread")]
async fn in_flight_gateway_response_survives_agent_shutdown() {
    let group = Group::start().await;
    let (end, may_end) = watch::channel(false);
    let replica = RouteReplica {
        task: "digits@1/replica[0]".into(),
        address: replica(may_end).await,
        attempt: 1,
        ..Default::default()
    };
    let revision = RouteRevision {
        number: 1,
        weight_permille: 1_000,
        replicas: vec![replica],
        ready_path: "/ready".into(),
        ..RouteRevision::default()
    };
    let route = Route {
        project: "default".into(),
        deployment: "digits".into(),
        revisions: vec![revision],
        serving: 1,
        ..Route::default()
    };
    group.heard.want(|set| set.routes = vec![route]).await;

    let mut config = AgentConfig::new(
        group.state_dir("a"),
        vec![group.address.clone()],
        "a".parse().expect("a name"),
    );
    config.join_token = Some(group.token.clone());
    config.simulated_devices = Some(1);
    config.shim_exe = Some(env!("CARGO_BIN_EXE_runyard-agent-test").into());
    config.gateway = Some("127.0.0.1:0".parse().expect("an address"));
    let stop = CancellationToken::new();
    let agent = task::spawn("agent", run_when_free(config, stop.clone()));
    let hello = group.wait("a hello", |heard| heard.hellos().pop()).await;
    let gateway = hello.inventory.expect("it has one").gateway;
    let request = async || ask(&gateway).await.ok_or_else(|| "no response".to_owned());
    let mut answer = wait_for_async("the replica", common::LONG, request).await;
    stop.cancel();
    while TcpStream::connect(&gateway).await.is_ok() {
        assert!(!agent.is_finished(), "it ended while an answer was under way");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    end.send_replace(true);
    let mut rest = String::new();
    answer.read_to_string(&mut rest).await.expect("it comes to its end");
    assert_eq!(rest, "ended");
    agent.await.expect("no panic").expect("an orderly end");
}

#[tokio::test(flavor = "multi_thread")]
async fn agent_announces_host_shutdown_and_exits_after_drain() {
    let group = Group::start().await;
    let node = "a".parse().expect("a name");
    let mut config = AgentConfig::new(group.state_dir("a"), vec![group.address.clone()], node);
    config.join_token = Some(group.token.clone());
    config.simulated_devices = Some(1);
    config.shim_exe = Some(env!("CARGO_BIN_EXE_runyard-agent-test").into());
    let worker = group.worker("train", "echo up; while :; do sleep 0.02; done");
    group.heard.want(|set| set.workers = vec![worker.clone()]).await;
    let leave = config.drain_and_exit.clone();
    let agent = run_when_free(config, CancellationToken::new());
    let agent = task::spawn("agent", agent);
    group.phase(&worker.key, Phase::Running).await;
    leave.cancel();
    group.wait("the host's end to be told", |heard| heard.is_leaving().then_some(())).await;
    let tombstone = Tombstone {
        project: "default".into(),
        key: worker.key.clone(),
        reason: "its host goes".into(),
        grace_ms: 2_000,
        save_ms: 0,
        index: 0,
    };
    group.heard.want(|set| set.tombstones = vec![tombstone]).await;
    group.released(&worker.key).await;
    assert!(!agent.is_finished(), "the group has not let go of it yet");
    group.heard.want(|set| (set.workers, set.tombstones) = Default::default()).await;
    let ended = within("the agent to exit", common::LONG, agent).await;
    ended.expect("no panic").expect("an orderly end");
    assert_eq!(group.sealed(&worker.key, Channel::Log).await, b"up\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn broken_session_reconnects_and_resends_reports() {
    let group = Group::start().await;
    let _agent = group.agent("a");
    let worker = group.worker("train", "echo x");
    group.heard.want(|set| set.workers = vec![worker.clone()]).await;
    group.released(&worker.key).await;
    // Simulate a new leader, which has not received the worker's final report.
    group.heard.forget();
    group.wait("a second hello", |heard| heard.hellos().get(1).cloned()).await;
    let done = group.released(&worker.key).await;
    assert!(done.result.expect("a result").succeeded);
    assert_eq!(done.exit.expect("an exit").code, Some(0));
    let hellos = group.heard.hellos();
    assert!(hellos[1].session_counter > hellos[0].session_counter);
    assert_eq!(hellos[1].process_nonce, hellos[0].process_nonce);
    assert_eq!(hellos[1].index, 1, "the position that was obeyed");
    let early = hellos[1].workers.iter().find(|one| one.key == worker.key).expect("named");
    assert!(early.result.is_none(), "a hello gives no result away");
}

#[tokio::test(flavor = "multi_thread")]
async fn f28_stale_and_duplicate_desired_sets_are_ignored_and_absence_does_not_kill() {
    let group = Group::start().await;
    let _agent = group.agent("a");
    let gate = group.folder.path().join("gate");
    let mark = group.folder.path().join("mark");
    let command = format!(
        "echo x >>{}; until [ -e {} ]; do sleep 0.02; done",
        mark.display(),
        gate.display()
    );
    let worker = group.worker("train", &command);
    group.heard.want(|set| (set.index, set.workers) = (50, vec![worker.clone()])).await;
    group.phase(&worker.key, Phase::Running).await;
    let tombstone = Tombstone {
        project: "default".into(),
        key: worker.key.clone(),
        reason: "of an old leader".into(),
        ..Tombstone::default()
    };
    // Stale sets with a tombstone for the worker. They must be ignored.
    group.heard.want(|set| (set.index, set.tombstones) = (40, vec![tombstone.clone()])).await;
    group.heard.want(|set| (set.generation, set.index) = (0, 90)).await;
    // A current set that omits the worker.
    group
        .heard
        .want(|set| {
            (set.index, set.workers, set.tombstones) = (60, Vec::new(), Vec::new());
        })
        .await;
    group.wait("the orphan", |heard| heard.orphans().contains(&worker.key).then_some(())).await;
    let (back, other) = (worker.clone(), group.worker("other", "true"));
    let again = vec![back.clone(), back, other.clone()];
    group.heard.want(|set| (set.index, set.workers) = (61, again)).await;
    // Wait until this set is applied. A worker that ends as an orphan is forgotten, and would then
    // be started as if it were new.
    group.released(&other.key).await;
    std::fs::write(&gate, "").expect("written");
    let done = group.released(&worker.key).await;
    assert!(done.result.as_ref().expect("a result").succeeded, "{done:?}");
    assert_eq!(std::fs::read_to_string(&mark).expect("read"), "x\n", "it ran twice");
    let phases = group.heard.phases(&worker.key);
    assert!(phases.is_sorted(), "{phases:?}");
}

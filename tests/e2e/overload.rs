//! F23, F45: tests a coordinator that has too many clients, no file descriptors left, or too little
//! memory. It temporarily sheds user requests (backpressure), keeps its nodes and their work, and
//! recovers without a restart.

mod cluster;
mod flood;

use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::{once, pending};
use http_body_util::StreamBody;
use hyper::body::Frame;
use hyper_util::rt::{TokioExecutor, TokioIo};
use runyard_harness::{
    COORDINATOR, Cluster, exclusive_host, scaled_timeout, wait_for, write_files, write_script,
};
use runyard_proto::v1::fleet_client::FleetClient;
use runyard_proto::v1::{ListNodesRequest, SetQuotaRequest, StatusRequest};
use runyard_transport::retry::{RETRY_AFTER_MS, RetryDecision, classify};
use runyard_transport::token::UserToken;
use runyard_transport::{AuthInterceptor, ClusterTarget, TrustAnchor, certificate_from_pem, task};
use serde_json::Value;
use tokio::runtime::Runtime;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Code, Status};

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const OVER: Duration = Duration::from_secs(120);
/// A node is declared unreachable after ten seconds without a heartbeat.
const LONGER_THAN_SILENCE: Duration = Duration::from_secs(13);
const HELD: &str = "version: 3\nname: held\nstages:\n  a:\n    run: while [ ! -e hold/go ]; do sleep 0.1; done\n    inputs: { hold: { from: \"mount:HOLD\", at: hold } }\n";

/// A wrapper binary that applies descriptor and memory limits to coordinators.
struct Poor {
    dir: tempfile::TempDir,
}

impl Poor {
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("a folder");
        let at = dir.path().display();
        let script = format!(
            "#!/bin/sh\nif [ \"$1\" = server ]; then\n  [ ! -e {at}/descriptors ] || ulimit -n \"$(cat {at}/descriptors)\"\n  [ ! -e {at}/memory ] || export RUNYARD_SERVER_MEMORY=\"$(cat {at}/memory)\"\nfi\nexec {BINARY} \"$@\"\n"
        );
        let program = dir.path().join("runyard");
        write_script(&program, &script);
        Self { dir }
    }

    fn give(&self, what: &str, much: u64) {
        fs_err::write(self.dir.path().join(what), much.to_string()).expect("written");
    }

    fn program(&self) -> PathBuf {
        self.dir.path().join("runyard")
    }
}

type Fleet = FleetClient<InterceptedService<Channel, AuthInterceptor>>;

/// A cluster admin that connects directly over gRPC.
struct Admin {
    target: ClusterTarget,
    token: UserToken,
}

impl Admin {
    fn of(cluster: &Cluster) -> Self {
        let dir = cluster.coordinator_dir();
        let read = |path: PathBuf| fs_err::read_to_string(path).expect("it is there");
        let ca = certificate_from_pem(&read(dir.with_file_name("ca.pem"))).expect("a CA");
        let target =
            ClusterTarget::for_user(&[cluster.address()], TrustAnchor::Ca(ca)).expect("a target");
        Self { target, token: read(dir.join("admin.token")).trim().parse().expect("a token") }
    }

    /// Opens a new connection.
    async fn connect(&self) -> Fleet {
        let channel = self.target.connect().await.expect("connected");
        FleetClient::with_interceptor(channel, AuthInterceptor::new(&self.token))
    }
}

/// Starts a run whose stage continues until it is released.
fn hold(cluster: &Cluster) -> String {
    let folder = cluster.folder("held");
    write_files(&folder, &[("runyard.yaml", &cluster.hold().named_in(HELD))]);
    let run = cluster.cli(&folder, &["run", "-d"]).exits(0).stdout.trim().to_owned();
    wait_for("the stage to run", OVER, || {
        let now = cluster.run(&run)?;
        if now["stages"][0]["tasks"][0]["state"] == "running" {
            Ok(())
        } else {
            Err(now.to_string())
        }
    });
    run
}

/// Asserts that the run succeeds in one attempt and that no node was declared unreachable or lost.
#[track_caller]
fn check_undisturbed(cluster: &Cluster, run: &str, nodes: u32) {
    cluster.hold().release();
    let run = cluster.wait_over(run, OVER);
    let attempts = run["stages"][0]["tasks"][0]["attempts"].as_array().map(Vec::len);
    assert_eq!((&run["state"], attempts), (&Value::from("succeeded"), Some(1)), "{run}");
    for number in 1..=nodes {
        let node = format!("node-{number}");
        let events = cluster.cli(cluster.root(), &["events", &node, "-o", "json"]).exits(0);
        for silent in ["\"unreachable\"", "\"lost\""] {
            assert!(!events.stdout.contains(silent), "{events}");
        }
    }
}

#[track_caller]
fn sent_away(status: &Status) {
    assert_eq!(status.code(), Code::ResourceExhausted, "{status:?}");
    assert!(matches!(classify(status), RetryDecision::Retry { after: Some(_) }), "{status:?}");
    assert!(status.metadata().contains_key(RETRY_AFTER_MS), "{status:?}");
}

/// Returns the CPU time that the process has used.
fn worked(pid: i32) -> Duration {
    let stat = fs_err::read_to_string(format!("/proc/{pid}/stat")).expect("it lives");
    let fields = stat.rsplit(") ").next().expect("there is more").split(' ');
    let ticks: u64 = fields.skip(11).take(2).filter_map(|ticks| ticks.parse::<u64>().ok()).sum();
    Duration::from_millis(ticks * 10)
}

/// A descriptor limit that the standard streams use up, leaving none free.
const NONE_LEFT: u64 = 3;

/// Sets a process's soft descriptor limit to `count` and its hard limit to `most`. Open descriptors
/// stay open.
fn leave_descriptors(pid: i32, count: u64, most: u64) {
    let limit = format!("--nofile={count}:{most}");
    let done = Command::new("prlimit").args(["--pid", &pid.to_string(), &limit]).output();
    let done = done.expect("util-linux has it");
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
}

#[test]
#[ignore = "long: exhausts descriptors for longer than the liveness timeout"]
fn f45_descriptor_exhaustion_delays_users_but_not_nodes_and_recovers() {
    let _host = exclusive_host();
    let poor = Poor::new();
    poor.give("descriptors", 256);
    let mut cluster = Cluster::builder(poor.program()).agents(2).start();
    let (run, admin) = (hold(&cluster), Admin::of(&cluster));
    let pid = cluster.pid(COORDINATOR).expect("it runs");
    let runtime = Runtime::new().expect("a runtime");

    // One address gets only a share of the connections allowed to unknown clients, and is rejected
    // beyond that.
    let mut crowd = Vec::new();
    let refused = runtime.block_on(async {
        loop {
            let mut fleet = admin.connect().await;
            match fleet.status(StatusRequest {}).await {
                Ok(_) => crowd.push(fleet),
                Err(status) => break status,
            }
            assert!(crowd.len() < 128, "nobody is sent away");
        }
    });
    sent_away(&refused);
    let waiting = cluster.cli_begun(cluster.root(), &["nodes", "ls"]);
    let mut known = crowd.pop().expect("some were served");
    drop(crowd);
    let served = waiting.wait_with_output();
    assert!(served.status.success(), "{}", String::from_utf8_lossy(&served.stderr));

    // Now exhaust the descriptors for all clients.
    leave_descriptors(pid, NONE_LEFT, 256);
    let (begun, before) = (Instant::now(), worked(pid));
    while begun.elapsed() < LONGER_THAN_SILENCE {
        // Connected clients are still served, including writes to the WAL.
        let quota = SetQuotaRequest { name: "some".into(), runs: Some(7), ..Default::default() };
        runtime.block_on(known.set_quota(quota)).expect("served");
        std::thread::sleep(Duration::from_millis(500));
    }
    let spent = worked(pid) - before;
    assert!(spent < begun.elapsed() / 2, "it is busy with accepting nobody: {spent:?}");
    let refused = cluster.cli(cluster.root(), &["nodes", "ls"]);
    assert_ne!(refused.code, Some(0), "there was a descriptor left: {refused}");
    leave_descriptors(pid, 256, 256);
    wait_for("somebody new to be served", OVER, || {
        let said = cluster.cli(cluster.root(), &["nodes", "ls"]);
        if said.code == Some(0) { Ok(()) } else { Err(said.to_string()) }
    });
    assert_eq!(cluster.pid(COORDINATOR), Some(pid), "it was not started anew");
    check_undisturbed(&cluster, &run, 2);
}

/// Returns a process's private resident memory in bytes.
fn memory(pid: i32) -> u64 {
    let text = fs_err::read_to_string(format!("/proc/{pid}/statm")).expect("it lives");
    let pages: Vec<u64> = text.split(' ').filter_map(|word| word.parse().ok()).collect();
    (pages[1] - pages[2]) * 4_096
}

/// Starts `calls` requests on a new connection and leaves each with an almost complete message.
async fn fill(admin: &Admin, calls: usize) -> Vec<tokio::task::JoinHandle<()>> {
    const MESSAGE: u32 = 4 << 20;
    let stream = admin.target.dial().await.expect("connected");
    let (sender, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream))
            .await
            .expect("HTTP/2");
    let mut all = vec![task::spawn("connection", async move { drop(connection.await) })];
    for _ in 0..calls {
        let mut part = vec![0];
        part.extend(MESSAGE.to_be_bytes());
        part.resize(MESSAGE as usize, 0);
        let part = once(async { Ok::<_, std::io::Error>(Frame::data(Bytes::from(part))) });
        let request = http::Request::post("https://runyard/runyard.v1.Runs/Submit")
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .header("authorization", format!("Bearer {}", admin.token.expose()))
            .body(StreamBody::new(part.chain(pending()).boxed()))
            .expect("a request");
        let mut sender = sender.clone();
        all.push(task::spawn("call", async move { drop(sender.send_request(request).await) }));
    }
    all
}

#[test]
#[ignore = "long: fills the memory of a coordinator"]
fn f45_coordinator_rejects_new_work_until_memory_pressure_ends() {
    let _host = exclusive_host();
    const SPARE: u64 = 24 << 20;
    let poor = Poor::new();
    let mut cluster = Cluster::builder(poor.program()).agents(1).start();
    let run = hold(&cluster);
    let needs = memory(cluster.pid(COORDINATOR).expect("it runs"));
    cluster.kill(COORDINATOR);
    poor.give("memory", (needs + SPARE) * 100 / 85);
    cluster.start(COORDINATOR);
    cluster.wait_nodes("ready", 1);
    let (admin, pid) = (Admin::of(&cluster), cluster.pid(COORDINATOR).expect("it runs"));
    let runtime = Runtime::new().expect("a runtime");
    let mut fleet = runtime.block_on(admin.connect());
    runtime.block_on(fleet.list_nodes(ListNodesRequest {})).expect("there is memory");

    // Hold more than twice the spare memory: a freshly started coordinator needs less than was
    // measured earlier.
    let mut held: Vec<_> = (0..4).flat_map(|_| runtime.block_on(fill(&admin, 6))).collect();
    let refused = wait_for("the memory to be used up", OVER, || {
        match runtime.block_on(fleet.list_nodes(ListNodesRequest {})) {
            Err(status) => Ok(status),
            Ok(_) => {
                // The first calls may have been rejected, or have timed out since.
                held.extend(runtime.block_on(fill(&admin, 2)));
                Err(format!("{} MiB are used", memory(pid) >> 20))
            }
        }
    });
    sent_away(&refused);
    assert!(
        refused.message().contains("MiB of memory and is temporarily rejecting"),
        "{refused:?}"
    );
    // Status requests and requests that free resources are still served.
    runtime.block_on(fleet.status(StatusRequest {})).expect("it says how it is");
    held.iter().for_each(tokio::task::JoinHandle::abort);
    wait_for("memory", OVER, || {
        let served = runtime.block_on(fleet.list_nodes(ListNodesRequest {}));
        served.map(drop).map_err(|status| format!("{status:?}"))
    });
    assert_eq!(cluster.pid(COORDINATOR), Some(pid), "it was not started anew");
    cluster.hold().release();
    assert_eq!(cluster.wait_over(&run, OVER)["state"], "succeeded");
}

/// Outcome counts for the calls of a request storm.
#[derive(Debug, Default)]
struct Ends {
    served: AtomicUsize,
    sent_away: AtomicUsize,
    /// Calls that were rejected without a retry delay, or failed in another way.
    wrong: AtomicUsize,
}

/// Sends requests continuously, and retries much too soon when one is shed.
async fn storm(mut fleet: Fleet, until: Instant, ends: Arc<Ends>) {
    while Instant::now() < until {
        // This request needs a WAL write.
        let quota = SetQuotaRequest { name: "some".into(), runs: Some(7), ..Default::default() };
        let end = match fleet.set_quota(quota).await {
            Ok(_) => &ends.served,
            Err(status) if matches!(classify(&status), RetryDecision::Retry { after: Some(_) }) => {
                tokio::time::sleep(Duration::from_millis(20)).await;
                &ends.sent_away
            }
            Err(status) => {
                eprintln!("{status:?}");
                &ends.wrong
            }
        };
        end.fetch_add(1, Ordering::Relaxed);
    }
}

#[test]
#[ignore = "long: overloads a coordinator"]
fn f23_tenfold_overload_sheds_requests_without_losing_nodes() {
    let _host = exclusive_host();
    // With this little memory, 16 requests run concurrently and 16 per address are queued.
    const CALLERS: usize = 320;
    const CONNECTIONS: usize = 8;
    let poor = Poor::new();
    poor.give("memory", 512 << 20);
    let cluster = Cluster::builder(poor.program()).agents(2).start();
    let (run, admin) = (hold(&cluster), Admin::of(&cluster));
    let ends = Arc::new(Ends::default());
    Runtime::new().expect("a runtime").block_on(async {
        let (mut callers, until) = (Vec::new(), Instant::now() + LONGER_THAN_SILENCE);
        for _ in 0..CONNECTIONS {
            let fleet = admin.connect().await;
            callers
                .extend((0..CALLERS / CONNECTIONS).map(|_| {
                    task::spawn("caller", storm(fleet.clone(), until, Arc::clone(&ends)))
                }));
        }
        for caller in callers {
            caller.await.expect("no panic");
        }
    });
    let counted = |count: &AtomicUsize| count.load(Ordering::Relaxed);
    let (served, shed) = (counted(&ends.served), counted(&ends.sent_away));
    eprintln!("{served} calls were served, {shed} sent away");
    assert!(served > 0 && shed > 0 && counted(&ends.wrong) == 0, "{ends:?}");
    // The coordinator has fully recovered.
    cluster.cli(cluster.root(), &["nodes", "ls"]).exits(0);
    check_undisturbed(&cluster, &run, 2);
}

//! Simulates many agents inside this process. Each has a certificate, a session, heartbeats and
//! telemetry for eight GPUs, but is given no work.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use futures::channel::mpsc;
use futures::{SinkExt as _, StreamExt as _, TryStreamExt as _};
use runyard_proto::agent::agent_client::AgentClient;
use runyard_proto::agent::enrol_client::EnrolClient;
use runyard_proto::agent::{
    FromAgent, HeartbeatRequest, Hello, Inventory, JoinRequest, Report, from_agent, to_agent,
};
use runyard_proto::v1::fleet_client::FleetClient;
use runyard_proto::v1::{CreateTokenRequest, Device, DeviceSample};
use runyard_proto::{SESSION_PROTOCOL, v1};
use runyard_transport::retry::{self, Backoff};
use runyard_transport::token::{JoinToken, UserToken};
use runyard_transport::{
    AgentKey, AuthInterceptor, ClusterTarget, TrustAnchor, certificate_from_pem, task,
};
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;
use tokio::time::{MissedTickBehavior, interval, sleep};
use tonic::Status;
use tonic::transport::Channel;

use crate::{HaCluster, wait_for};

/// GPUs per agent, each with one reading per second.
const GPUS: u32 = 8;
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The number of agents that join concurrently.
const JOINING: usize = 16;
/// The backoff between sessions, matching that of real agents.
const RECONNECT_BACKOFF: Backoff =
    Backoff { base: Duration::from_millis(50), max: Duration::from_secs(3), budget: Duration::MAX };
/// A session that stayed open this long resets the backoff.
const GOOD_AFTER: Duration = Duration::from_secs(1);
const READY_TIMEOUT: Duration = Duration::from_secs(120);

/// A fleet of simulated agents, which stop on drop.
#[derive(Debug)]
pub struct FakeFleet {
    runtime: Option<Runtime>,
    way: FleetConnection,
    agents: BTreeMap<String, FakeAgent>,
}

/// The addresses and credentials for reaching the cluster.
#[derive(Debug, Clone)]
struct FleetConnection {
    addresses: Vec<String>,
    ca: Vec<u8>,
    token: UserToken,
}

#[derive(Debug)]
struct FakeAgent {
    is_mute: Arc<AtomicBool>,
    life: JoinHandle<()>,
}

impl FakeFleet {
    /// Creates an empty fleet for a cluster.
    ///
    /// # Panics
    /// Panics if the cluster has no coordinator.
    pub fn of(group: &HaCluster) -> Self {
        let read = |path: &str| fs_err::read_to_string(group.root().join(path)).expect("a file");
        let way = FleetConnection {
            addresses: group.addresses().split(',').map(str::to_owned).collect(),
            ca: certificate_from_pem(&read("ca.pem")).expect("a certificate").to_vec(),
            token: read("home/c1/admin.token").trim().parse().expect("a token"),
        };
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
        Self { runtime: Some(runtime.expect("a runtime")), way, agents: BTreeMap::new() }
    }

    /// Joins `count` more agents, and waits until the cluster reports all of them as ready.
    ///
    /// # Panics
    /// Panics if an agent is refused.
    pub fn join(&mut self, group: &HaCluster, count: usize) {
        let first = self.agents.len();
        let names = (first..first + count).map(|number| format!("sim-{number:04}"));
        let names: Vec<String> = names.collect();
        let way = &self.way;
        let runtime = self.runtime.as_ref().expect("until the drop");
        let joined = runtime.block_on(async {
            let channel = way.user().connect().await.expect("connected");
            let enrol = |name: String| enrol(way, channel.clone(), name);
            futures::stream::iter(names).map(enrol).buffer_unordered(JOINING).try_collect().await
        });
        let joined: Vec<(String, ClusterTarget)> = joined.expect("none is refused");
        for (name, target) in joined {
            let is_mute = Arc::<AtomicBool>::default();
            let agent = FakeAgentContext { name: name.clone(), target, is_mute: is_mute.clone() };
            let _runtime = runtime.enter();
            let life = task::spawn("simulated agent", agent.live());
            self.agents.insert(name, FakeAgent { is_mute, life });
        }
        let all = self.agents.len();
        wait_for("the simulated nodes", READY_TIMEOUT, || {
            let said = group.cli(group.root(), &["nodes", "ls", "-o", "json"]);
            let nodes =
                if said.code == Some(0) { said.json() } else { return Err(said.to_string()) };
            let nodes = nodes["items"].as_array().cloned().unwrap_or_default();
            let is_ready = |node: &&serde_json::Value| {
                node["liveness"] == "ready"
                    && node["name"].as_str().is_some_and(|name| self.agents.contains_key(name))
            };
            let ready = nodes.iter().filter(is_ready).count();
            if ready == all { Ok(()) } else { Err(format!("{ready} of {all} are ready")) }
        });
    }

    /// Returns the names of all agents.
    pub fn names(&self) -> Vec<String> {
        self.agents.keys().cloned().collect()
    }

    /// Returns the age, at the time of the request, of the cluster's oldest current reading of the
    /// fleet's GPUs.
    ///
    /// # Errors
    /// Fails if the cluster does not respond or lacks a reading for some GPU.
    pub fn oldest_reading(&self, group: &HaCluster) -> Result<Duration, String> {
        let asked_ms = now_ms();
        let said = group.cli(group.root(), &["nodes", "ls", "-o", "json"]);
        let nodes = if said.code == Some(0) { said.json() } else { return Err(said.to_string()) };
        let nodes = nodes["items"].as_array().into_iter().flatten();
        let devices = nodes.flat_map(|node| node["devices"].as_array().into_iter().flatten());
        let read: Vec<u64> = devices.filter_map(|gpu| gpu["last"]["at_ms"].as_u64()).collect();
        let all = self.agents.len() * GPUS as usize;
        match read.iter().min().filter(|_| read.len() == all) {
            Some(oldest_ms) => Ok(Duration::from_millis(asked_ms.saturating_sub(*oldest_ms))),
            None => Err(format!("it has readings of {} of {all} GPUs", read.len())),
        }
    }

    /// Silences an agent but keeps its connections open, like a host that hangs or is unplugged.
    pub fn mute(&self, name: &str) {
        self.agents[name].is_mute.store(true, Ordering::Relaxed);
    }

    /// Stops an agent and closes its connections.
    pub fn end(&self, name: &str) {
        self.agents[name].life.abort();
    }
}

impl Drop for FakeFleet {
    fn drop(&mut self) {
        // The caller may be inside another runtime, where blocking is not allowed.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl FleetConnection {
    fn user(&self) -> ClusterTarget {
        let trust = TrustAnchor::Ca(self.ca.clone().into());
        ClusterTarget::for_user(&self.addresses, trust).expect("addresses")
    }
}

/// Enrolls an agent, performing both the admin's and the agent's steps.
async fn enrol(
    way: &FleetConnection,
    channel: Channel,
    name: String,
) -> Result<(String, ClusterTarget), Status> {
    let mut fleet =
        FleetClient::with_interceptor(channel.clone(), AuthInterceptor::new(&way.token));
    let request = CreateTokenRequest {
        kind: "agent".into(),
        name: name.clone(),
        ttl_ms: 3_600_000,
        ..CreateTokenRequest::default()
    };
    let token = fleet.create_token(request).await?.into_inner().token;
    let token: JoinToken = token.parse().expect("a token");
    let key = AgentKey::generate().expect("a key");
    let request = JoinRequest {
        token_id: token.id.as_str().to_owned(),
        token_secret: token.secret.expose().to_owned(),
        node: name.clone(),
        csr_der: key.signing_request().expect("a request").into(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
    };
    let answer = EnrolClient::new(channel).join(request).await?.into_inner();
    let identity = key
        .with_certificate(answer.certificate_der.to_vec().into(), way.ca.clone().into())
        .expect("a certificate for this key");
    Ok((name, ClusterTarget::for_agent(&way.addresses, &identity).expect("an agent's")))
}

/// The state of one simulated agent.
struct FakeAgentContext {
    name: String,
    target: ClusterTarget,
    is_mute: Arc<AtomicBool>,
}

impl FakeAgentContext {
    async fn live(self) {
        let mut failed = 0;
        loop {
            let mut opened = None;
            // Ignore why the session ended: the leader may have changed.
            let _ = Box::pin(self.session(&mut opened)).await;
            let was_good = opened.is_some_and(|at| at.elapsed() >= GOOD_AFTER);
            failed = if was_good { 0 } else { failed + 1 };
            sleep(RECONNECT_BACKOFF.random_delay(failed, None)).await;
        }
    }

    async fn session(&self, opened: &mut Option<Instant>) -> Result<(), Status> {
        let channel = self.target.connect().await;
        let mut client = AgentClient::new(channel.map_err(|e| Status::unavailable(e.to_string()))?);
        let (heart, (mut send, receive)) = (client.clone(), mpsc::channel(4));
        let hello = from_agent::Message::Hello(self.hello());
        let _ = send.send(FromAgent { message: Some(hello) }).await;
        let mut incoming = client.session(receive).await?.into_inner();
        *opened = Some(Instant::now());
        let (told, mut session) = tokio::sync::watch::channel(None);
        let listen = async {
            while let Some(message) = incoming.message().await? {
                if let Some(to_agent::Message::Welcome(welcome)) = message.message {
                    self.target.add_addresses(&welcome.addresses);
                    told.send_replace(Some(welcome));
                }
            }
            Ok(())
        };
        let tell = async {
            let mut every = interval(REPORT_INTERVAL);
            every.set_missed_tick_behavior(MissedTickBehavior::Delay);
            loop {
                every.tick().await;
                let report = Report { devices: self.devices(), ..Report::default() };
                let report = FromAgent { message: Some(from_agent::Message::Report(report)) };
                if !self.is_mute.load(Ordering::Relaxed) && send.send(report).await.is_err() {
                    return Err(Status::unavailable("no more reports are taken"));
                }
            }
        };
        let beat = async {
            // Clone the value, so that the watch's borrow is released at once.
            let welcome = session.wait_for(Option::is_some).await.map(|welcome| welcome.clone());
            let welcome = welcome.ok().flatten().unwrap_or_default();
            // Send heartbeats on the session's connection, as real agents do.
            let mut client = heart;
            loop {
                let beat = HeartbeatRequest {
                    node: self.name.clone(),
                    session: welcome.session.clone(),
                    sent_boottime_ms: now_ms(),
                    clock_ahead_ms: 0,
                };
                let every = Duration::from_millis(welcome.heartbeat_ms);
                // A failed heartbeat is not retried; the next one follows on schedule.
                if !self.is_mute.load(Ordering::Relaxed)
                    && let Ok(answer) =
                        client.heartbeat(retry::request_with_timeout(beat, every)).await
                    && !answer.get_ref().known
                {
                    return Err(Status::aborted("the session is unknown"));
                }
                sleep(every).await;
            }
        };
        // Cancel-safe: the first branch to finish ends the session.
        tokio::select! {
            ended = listen => ended,
            ended = tell => ended,
            ended = beat => ended,
        }
    }

    fn hello(&self) -> Hello {
        Hello {
            node: self.name.clone(),
            boot_id: format!("boot of {}", self.name),
            process_nonce: 1,
            session_counter: now_ms(),
            inventory: Some(Inventory {
                cpu_milli: 64_000,
                memory_bytes: 1 << 40,
                devices: self.devices(),
                networks: vec!["ib0".into()],
                isolation: "process: simulated".into(),
                address: "127.0.0.1".into(),
                platform: "linux-x86_64-cpython-3.11".into(),
                ..Inventory::default()
            }),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            protocol: SESSION_PROTOCOL,
            chains: true,
            pipeline_version: 3,
            ..Hello::default()
        }
    }

    /// Returns the agent's devices, with a full set of current readings.
    fn devices(&self) -> Vec<Device> {
        let at_ms = now_ms();
        let busy = |index: u32| f64::from((at_ms / 1_000 % 100) as u32 + index) / 108.0;
        let device = |index: u32| v1::Device {
            index,
            uuid: format!("GPU-{}-{index}", self.name),
            model: "NVIDIA H100 80GB HBM3".into(),
            memory_bytes: 80 << 30,
            health: "ok".into(),
            driver: "550.90.07".into(),
            cuda: "12.4".into(),
            pci: format!("00000000:{index:02X}:00.0"),
            numa_node: Some(index / 4),
            nvlink_peers: (0..4).map(|link| format!("00000000:C{link}:00.0")).collect(),
            topology: (0..GPUS)
                .filter(|other| *other != index)
                .map(|i| (i, "SYS".into()))
                .collect(),
            last: Some(DeviceSample {
                at_ms,
                utilization_ratio: Some(busy(index)),
                memory_busy_ratio: Some(busy(index) / 2.0),
                encoder_ratio: Some(0.0),
                decoder_ratio: Some(0.0),
                memory_used_bytes: Some(70 << 30),
                memory_reserved_bytes: Some(600 << 20),
                temperature_celsius: Some(40.0 + 30.0 * busy(index)),
                memory_celsius: Some(45.0 + 30.0 * busy(index)),
                power_watts: Some(100.0 + 600.0 * busy(index)),
                power_limit_watts: Some(700.0),
                energy_joules: Some(at_ms as f64),
                sm_clock_mhz: Some(1_980),
                memory_clock_mhz: Some(2_619),
                slowed: Some(String::new()),
                pcie_sent_bytes: Some(at_ms * 1_000),
                pcie_received_bytes: Some(at_ms * 2_000),
                pcie_replays: Some(0),
                nvlinks: Some(18),
                nvlink_sent_bytes: Some(at_ms * 10_000),
                nvlink_received_bytes: Some(at_ms * 20_000),
                nvlink_errors: Some(0),
                ecc_corrected: Some(0),
                ecc_uncorrected: Some(0),
                ecc_corrected_ever: Some(0),
                ecc_uncorrected_ever: Some(0),
                rows_remapped: Some(0),
                rows_remapped_uncorrected: Some(0),
                remap_pending: Some(false),
                remap_failed: Some(false),
                last_xid: Some(0),
                xids: BTreeMap::new(),
            }),
            ..v1::Device::default()
        };
        (0..GPUS).map(device).collect()
    }
}

fn now_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(now.as_millis()).unwrap_or(u64::MAX)
}

/// Returns when each node was first reported as not ready, in UTC ms, according to the cluster's
/// events.
pub fn first_not_ready_times(group: &HaCluster) -> BTreeMap<String, u64> {
    let said = group.cli(group.root(), &["events", "-o", "json"]).exits(0).json();
    let mut first = BTreeMap::new();
    for event in said["items"].as_array().into_iter().flatten() {
        let liveness = &event["attributes"]["liveness"];
        let (name, at_ms) = (event["subject"].as_str(), event["at_ms"].as_u64());
        if let (Some(name), Some(at_ms)) = (name, at_ms)
            && !liveness.is_null()
            && liveness != "ready"
        {
            first.entry(name.to_owned()).or_insert(at_ms);
        }
    }
    first
}

//! Concurrent clients of a cluster that record every call.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::future::join_all;
use runyard_harness::{HaCluster, SeededRng};
use runyard_linearizability::{Call, CallResponse, Recorder};
use runyard_proto::v1;
use runyard_proto::v1::fleet_client::FleetClient;
use runyard_proto::v1::models_client::ModelsClient;
use runyard_proto::v1::runs_client::RunsClient;
use runyard_transport::retry::is_connect_failure;
use runyard_transport::{
    AuthInterceptor, ClusterTarget, RequestKey, TrustAnchor, certificate_from_pem,
};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep_until, timeout};
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Code, Status};

/// The request timeout. After it, the call's outcome is unknown.
const PATIENCE: Duration = Duration::from_secs(1);
/// How many times a client that fails over tries a write whose response was lost. All tries share
/// one idempotency key and count as one call in the history.
const TRIES: usize = 3;
/// The backoff of a client pinned to an unresponsive coordinator. Each lost call makes the history
/// harder to check.
const REST: Duration = Duration::from_secs(1);
/// One in this many clients is pinned to its coordinator. The others fail over, as real clients do.
const FAITHFUL: u32 = 4;
/// One in this many successful calls is followed by a switch of coordinator anyway.
const CURIOUS: u64 = 20;
/// The capacity of a coordinator's WAL on a full disk: the active segment and one in reserve.
const LOG_BYTES_MAX: u64 = 32 << 20;
/// The number of aliases that are moved.
const ALIASES: u64 = 5;
/// Calls target this many of the most recent runs.
const RECENT: u64 = 12;
/// The page size for listing runs. One page usually contains all the recent runs.
const PAGE: u32 = 50;

/// A pipeline that requests more than any node has, so its runs stay pending.
const WAITS: &str =
    "version: 3\nname: waits\nstages:\n  never: { run: \"true\", resources: { gpu: 64 } }\n";

/// The outcome of a call, as seen by the client.
enum Told {
    Answer(CallResponse),
    Unknown(String),
    /// The call had no effect: no coordinator was reachable, or it was rejected before execution.
    Failed(String),
}

/// A connection to one coordinator.
type Peer = InterceptedService<Channel, AuthInterceptor>;

/// State shared by all clients.
pub(super) struct Clients {
    runtime: Handle,
    /// One connection for each coordinator, by address.
    peers: Mutex<BTreeMap<String, Peer>>,
    recorder: Recorder,
    model: String,
    /// The prefix of this history's alias names.
    slots: String,
    versions: u64,
    runs: Mutex<Vec<String>>,
    /// The last revision seen for each alias.
    revisions: Mutex<BTreeMap<String, u64>>,
    stopped: AtomicBool,
    answers: AtomicU64,
    repeats: AtomicU64,
}

impl Clients {
    /// Creates clients for a cluster that has `versions` versions of `model`. The history is
    /// written to a new file.
    pub(super) fn new(
        group: &HaCluster,
        runtime: &Handle,
        (model, versions): (&str, u64),
        history: &Path,
    ) -> Self {
        let clients = Self {
            runtime: runtime.clone(),
            peers: Mutex::default(),
            recorder: Recorder::create(history).expect("a new file"),
            model: model.to_owned(),
            // Use fresh names: an alias from an earlier history would not start out unset.
            slots: ulid::Ulid::generate().to_string().to_lowercase(),
            versions,
            runs: Mutex::default(),
            revisions: Mutex::default(),
            stopped: AtomicBool::new(false),
            answers: AtomicU64::new(0),
            repeats: AtomicU64::new(0),
        };
        clients.meet(group);
        clients
    }

    /// Updates the connections to match the cluster's current coordinators.
    pub(super) fn meet(&self, group: &HaCluster) {
        let read = |path: &str| fs_err::read_to_string(group.root().join(path)).expect("a file");
        let token = read("home/c1/admin.token").parse().expect("a token");
        let ca = certificate_from_pem(&read("ca.pem")).expect("a certificate");
        let _inside = self.runtime.enter();
        let connect = |address: &str| {
            let trust = TrustAnchor::Ca(ca.clone());
            let target = ClusterTarget::for_user(&[address.to_owned()], trust).expect("an address");
            InterceptedService::new(target.lazy_channel(), AuthInterceptor::new(&token))
        };
        let mut peers = locked(&self.peers);
        let mut before = std::mem::take(&mut *peers);
        *peers = group
            .addresses()
            .split(',')
            .map(|address| {
                let known = before.remove(address);
                (address.to_owned(), known.unwrap_or_else(|| connect(address)))
            })
            .collect();
    }

    /// Returns the coordinator at index `place`, modulo the number of coordinators.
    fn peer(&self, place: u64) -> Peer {
        let peers = locked(&self.peers);
        let place = place as usize % peers.len();
        peers.values().nth(place).cloned().expect("there is one in each place")
    }

    /// Returns the time on the history's clock.
    pub(super) fn elapsed(&self) -> Duration {
        self.recorder.elapsed()
    }

    /// Returns the number of calls answered so far.
    pub(super) fn answers(&self) -> u64 {
        self.answers.load(Ordering::Relaxed)
    }

    /// Returns the number of writes that were confirmed only when retried with their idempotency
    /// key.
    pub(super) fn repeats(&self) -> u64 {
        self.repeats.load(Ordering::Relaxed)
    }

    /// Stops each client after its current call.
    pub(super) fn stop(&self) {
        self.stopped.store(true, Ordering::Relaxed);
    }

    /// Finishes the history. Fails if it was not written completely.
    pub(super) fn finish(self) -> std::io::Result<()> {
        self.recorder.finish()
    }

    /// Makes random calls until stopped: one per `pause`, or as fast as responses arrive if that is
    /// slower.
    pub(super) async fn client(&self, number: u32, mut dice: SeededRng, pause: Duration) {
        let (mut again, mut place) = (None, u64::from(number / FAITHFUL));
        let is_faithful = number.is_multiple_of(FAITHFUL);
        while !self.stopped.load(Ordering::Relaxed) {
            let mut next = Instant::now() + pause;
            let call = again.take().unwrap_or_else(|| self.choose(&mut dice));
            let pending = self.recorder.begin(number, &call);
            let key = RequestKey::generate();
            let mut told = self.try_at(place, (&call, key), &mut dice).await;
            for _ in 1..TRIES {
                if is_faithful || !has_key(&call) || !matches!(told, Told::Unknown(_)) {
                    break;
                }
                place += dice.between(1, 3);
                // Only accept success: refusals are not recorded under the key, so the lost try may
                // still arrive and succeed.
                if let made @ Told::Answer(CallResponse::Moved { .. } | CallResponse::Cancelled) =
                    self.try_at(place, (&call, key), &mut dice).await
                {
                    told = made;
                    self.repeats.fetch_add(1, Ordering::Relaxed);
                }
            }
            let is_answered = matches!(told, Told::Answer(_));
            match told {
                Told::Answer(answer) => {
                    self.learn(&call, &answer);
                    pending.answer(answer);
                    self.answers.fetch_add(1, Ordering::Relaxed);
                }
                Told::Unknown(why) => {
                    pending.unknown(why);
                    // Resubmit as real clients do: the idempotency key makes both submissions one
                    // run.
                    again = Some(call).filter(|call| matches!(call, Call::Submit { .. }));
                }
                Told::Failed(why) => pending.failed(why),
            }
            match (is_faithful, is_answered) {
                (true, false) => next += REST,
                (false, true) if dice.between(0, CURIOUS) > 0 => {}
                (false, _) => place += dice.between(1, 3),
                (true, true) => {}
            }
            sleep_until(next).await;
        }
    }

    /// Writes until the leader runs out of disk space. Each value overwrites the last in the
    /// replicated state, but the WAL keeps them all.
    pub(super) fn fill_log(&self) {
        const VALUE_BYTES: usize = 64 << 10;
        const AT_ONCE: u64 = 8;
        let write = |place| {
            let mut fleet = FleetClient::new(self.peer(place));
            let (name, value) = ("ballast".to_owned(), vec![b'x'; VALUE_BYTES].into());
            let request = v1::SetSecretRequest { name, value, ..Default::default() };
            async move { timeout(PATIENCE, fleet.set_secret(request)).await }
        };
        self.runtime.block_on(async {
            for _ in 0..LOG_BYTES_MAX / VALUE_BYTES as u64 / AT_ONCE {
                let written = join_all((0..AT_ONCE).map(write)).await;
                let is_full = |status: &Status| status.code() == Code::ResourceExhausted;
                if written.iter().flatten().any(|one| one.as_ref().is_err_and(is_full)) {
                    return;
                }
            }
        });
    }

    fn learn(&self, call: &Call, answer: &CallResponse) {
        match (call, answer) {
            (_, CallResponse::Submitted { run }) => locked(&self.runs).push(run.clone()),
            (Call::ReadAlias { alias }, CallResponse::Alias { revision, .. }) => {
                locked(&self.revisions).insert(alias.clone(), revision.unwrap_or(0));
            }
            _ => {}
        }
    }

    fn choose(&self, dice: &mut SeededRng) -> Call {
        let alias = format!("{}@{}-{}", self.model, self.slots, dice.between(0, ALIASES));
        let run = {
            let runs = locked(&self.runs);
            let back = dice.between(1, RECENT + 1) as usize;
            runs.len().checked_sub(back).map(|at| runs[at].clone())
        };
        let version = Some(dice.between(1, self.versions + 1));
        match (dice.between(0, 100), run) {
            (0..16, _) => Call::SetAlias { alias, version },
            (16..19, _) => Call::SetAlias { alias, version: None },
            (19..36, _) => {
                let expected_revision = locked(&self.revisions).get(&alias).copied().unwrap_or(0);
                Call::CompareAndSet { alias, expected_revision, version }
            }
            (36..61, _) => Call::ReadAlias { alias },
            (61..73, Some(run)) => Call::Cancel { run },
            (73..88, Some(run)) => Call::ReadRun { run },
            _ => Call::Submit { key: ulid::Ulid::generate().to_string(), request: "waits".into() },
        }
    }

    async fn try_at(
        &self,
        place: u64,
        (call, key): (&Call, RequestKey),
        dice: &mut SeededRng,
    ) -> Told {
        match timeout(PATIENCE, self.ask(self.peer(place), (call, key), dice)).await {
            Ok(Ok(answer)) => Told::Answer(answer),
            Ok(Err(status)) => understood(call, &status),
            Err(_) => Told::Unknown("no answer in time".into()),
        }
    }

    async fn ask(
        &self,
        peer: Peer,
        (call, key): (&Call, RequestKey),
        dice: &mut SeededRng,
    ) -> Result<CallResponse, Status> {
        let (mut runs, mut models) = (RunsClient::new(peer.clone()), ModelsClient::new(peer));
        let alias_of = |alias: &str| alias.rsplit('@').next().unwrap_or_default().to_owned();
        match call {
            Call::SetAlias { alias, version } | Call::CompareAndSet { alias, version, .. } => {
                let request = v1::SetAliasRequest {
                    model: self.model.clone(),
                    alias: alias_of(alias),
                    version: version.unwrap_or(0),
                    remove: version.is_none(),
                    expected_revision: match call {
                        Call::CompareAndSet { expected_revision, .. } => Some(*expected_revision),
                        _ => None,
                    },
                    ..Default::default()
                };
                models.set_alias(keyed(request, key)).await?;
                Ok(CallResponse::Moved { revision: None })
            }
            Call::ReadAlias { alias } => {
                let name = self.model.clone();
                let request = v1::GetModelRequest { name, ..Default::default() };
                let model = models.get_model(request).await?.into_inner();
                let name = alias_of(alias);
                let found = model.aliases.iter().find(|alias| alias.name == name);
                Ok(CallResponse::Alias {
                    version: found.map(|alias| alias.version),
                    revision: Some(found.map_or(0, |alias| alias.revision)),
                })
            }
            Call::Submit { key, .. } => {
                let request = v1::SubmitRequest {
                    idempotency_key: key.clone(),
                    pipeline: WAITS.into(),
                    ..Default::default()
                };
                Ok(CallResponse::Submitted { run: runs.submit(request).await?.into_inner().run })
            }
            Call::Cancel { run } => {
                let request = v1::CancelRequest { run: run.clone(), ..Default::default() };
                runs.cancel(keyed(request, key)).await?;
                Ok(CallResponse::Cancelled)
            }
            Call::ReadRun { run } => {
                let request = v1::GetRunRequest { run: run.clone(), ..Default::default() };
                let run = match dice.between(0, 3) {
                    0 => listed(runs, run).await?,
                    _ => runs.get(request).await?.into_inner(),
                };
                let is_stopping = run.state == "running" && run.reason.starts_with("cancelled by");
                let state = if is_stopping { "stopping" } else { &run.state };
                let state = serde_json::from_value(state.into())
                    .unwrap_or_else(|_| panic!("{} is {state}", run.name));
                Ok(CallResponse::Run { key: run.uid, state })
            }
        }
    }
}

/// Returns whether `call` is a write made idempotent by a [`RequestKey`]. A submission carries its
/// own key.
fn has_key(call: &Call) -> bool {
    matches!(call, Call::SetAlias { .. } | Call::CompareAndSet { .. } | Call::Cancel { .. })
}

fn keyed<T>(message: T, key: RequestKey) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    key.add_to_metadata(request.metadata_mut());
    request
}

/// Finds a run by listing. Followers serve lists themselves, whereas they forward most other calls
/// to the leader.
async fn listed(mut runs: RunsClient<Peer>, run: &str) -> Result<v1::Run, Status> {
    let mut request = v1::ListRunsRequest { all: true, limit: PAGE, ..Default::default() };
    loop {
        let page = runs.list(request.clone()).await?.into_inner();
        if let Some(found) = page.items.into_iter().find(|found| found.name == run) {
            return Ok(found);
        }
        // Runs are listed newest first, so every run that existed at the first page appears on some
        // page.
        if page.next_page_token.is_empty() {
            return Err(Status::not_found("no page has it"));
        }
        request.page_token = page.next_page_token;
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Classifies an error status: a refusal is a definite response, while a lost call has an unknown
/// outcome.
fn understood(call: &Call, status: &Status) -> Told {
    if is_connect_failure(status) {
        return Told::Failed(status.to_string());
    }
    // This describes the contacted coordinator, and says nothing about what the leader did with the
    // call.
    if status.message().contains("removed from the cluster") {
        return Told::Unknown(status.to_string());
    }
    match (call, status.code()) {
        (
            Call::SetAlias { version: None, .. } | Call::Cancel { .. } | Call::ReadRun { .. },
            Code::NotFound,
        ) => Told::Answer(CallResponse::NotFound),
        (Call::Cancel { .. }, Code::FailedPrecondition) => Told::Answer(CallResponse::Ended),
        (Call::CompareAndSet { .. }, Code::FailedPrecondition) => {
            Told::Answer(CallResponse::Conflict)
        }
        (Call::Submit { .. }, Code::AlreadyExists) => Told::Answer(CallResponse::Conflict),
        // For example, a full disk: the call is rejected before it has any effect.
        (_, Code::ResourceExhausted) => Told::Failed(status.to_string()),
        (
            _,
            Code::Unavailable
            | Code::DeadlineExceeded
            | Code::Cancelled
            | Code::Unknown
            | Code::Internal,
        ) => Told::Unknown(status.to_string()),
        _ => panic!("{call}: {status}"),
    }
}

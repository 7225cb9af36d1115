//! Concurrent clients of a group, each call of which is written down.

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
use runyard_transport::retry::is_unconnected;
use runyard_transport::{
    AuthInterceptor, ClusterTarget, RequestKey, TrustAnchor, certificate_from_pem,
};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep_until, timeout};
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Code, Status};

/// How long a client waits for an answer; then it does not know what came of its call.
const PATIENCE: Duration = Duration::from_secs(1);
/// Who goes elsewhere asks so often for a change whose answer was lost, by one key: to the history that is one call.
const TRIES: usize = 3;
/// Who stays with a coordinator that does not answer lets it rest for so long: each lost call makes the history harder to
/// judge.
const REST: Duration = Duration::from_secs(1);
/// Of so many clients, one stays with its coordinator whatever happens. Others go elsewhere, as people's do.
const FAITHFUL: u32 = 4;
/// One call in so many goes elsewhere all the same.
const CURIOUS: u64 = 20;
/// What a coordinator's log has room for when its disk is full: the segment in use, and one in reserve.
const LOG_BYTES_MAX: u64 = 32 << 20;
/// The aliases that are moved.
const ALIASES: u64 = 5;
/// Calls go to the runs that were submitted last.
const RECENT: u64 = 12;
/// Runs in a page of a list: as a rule it has those.
const PAGE: u32 = 50;

/// It asks for more than any node has: such a run does nothing by itself.
const WAITS: &str =
    "version: 1\nname: waits\nstages:\n  never: { run: \"true\", resources: { gpu: 64 } }\n";

/// What a client learns of its call.
enum Told {
    Answer(CallResponse),
    Unknown(String),
    /// It never left: nobody could be reached.
    Failed(String),
}

/// A connection to one coordinator.
type Peer = InterceptedService<Channel, AuthInterceptor>;

/// What all clients share.
pub(super) struct Clients {
    runtime: Handle,
    /// By address, one for each coordinator.
    peers: Mutex<BTreeMap<String, Peer>>,
    recorder: Recorder,
    model: String,
    /// What the names of its aliases begin with.
    slots: String,
    versions: u64,
    runs: Mutex<Vec<String>>,
    /// Where each alias was last seen.
    revisions: Mutex<BTreeMap<String, u64>>,
    stopped: AtomicBool,
    answers: AtomicU64,
    repeats: AtomicU64,
}

impl Clients {
    /// Of a group that has so many versions of a model; their history goes to a new file.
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
            // An alias that a history before this one had would not begin with nothing.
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

    /// From now on all coordinators of the group are called, and no others.
    pub(super) fn meet(&self, group: &HaCluster) {
        let read = |path: &str| fs_err::read_to_string(group.root().join(path)).expect("a file");
        let token = read("home/c1/admin.token").parse().expect("a token");
        let ca = certificate_from_pem(&read("ca.pem")).expect("a certificate");
        let _inside = self.runtime.enter();
        let connect = |address: &str| {
            let trust = TrustAnchor::Ca(ca.clone());
            let target = ClusterTarget::user(&[address.to_owned()], trust).expect("an address");
            InterceptedService::new(target.lazy(), AuthInterceptor::new(&token))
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

    /// The coordinator at this place, whoever is there.
    fn peer(&self, place: u64) -> Peer {
        let peers = locked(&self.peers);
        let place = place as usize % peers.len();
        peers.values().nth(place).cloned().expect("there is one in each place")
    }

    /// The time by which the history goes.
    pub(super) fn elapsed(&self) -> Duration {
        self.recorder.elapsed()
    }

    /// How many calls were answered until now.
    pub(super) fn answers(&self) -> u64 {
        self.answers.load(Ordering::Relaxed)
    }

    /// How many changes were known to be made only when they were asked for again, by their key.
    pub(super) fn repeats(&self) -> u64 {
        self.repeats.load(Ordering::Relaxed)
    }

    /// Lets each client finish the call that it is in.
    pub(super) fn stop(&self) {
        self.stopped.store(true, Ordering::Relaxed);
    }

    /// Says whether the whole history was written.
    pub(super) fn finish(self) -> std::io::Result<()> {
        self.recorder.finish()
    }

    /// Calls anything, once in each `pause` or as often as answers come, until it is stopped.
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
                // A refusal is not remembered: the try that was lost may yet arrive, and meet none.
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
                    // As people's clients do: the key makes one run of both.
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

    /// Writes until whoever leads has no room for more. In the state each value takes the place of the one before; the log
    /// keeps them all.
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

/// Whether it is a change that a [`RequestKey`] makes once. A submission has a key of its own.
fn has_key(call: &Call) -> bool {
    matches!(call, Call::SetAlias { .. } | Call::CompareAndSet { .. } | Call::Cancel { .. })
}

fn keyed<T>(message: T, key: RequestKey) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    key.write(request.metadata_mut());
    request
}

/// A run as lists show it. Whoever follows answers these itself, where it hands most other calls on to the leader.
async fn listed(mut runs: RunsClient<Peer>, run: &str) -> Result<v1::Run, Status> {
    let mut request = v1::ListRunsRequest { all: true, limit: PAGE, ..Default::default() };
    loop {
        let page = runs.list(request.clone()).await?.into_inner();
        if let Some(found) = page.items.into_iter().find(|found| found.name == run) {
            return Ok(found);
        }
        // The newest come first, so whatever was there when the first page was made is in one of them.
        if page.next_page_token.is_empty() {
            return Err(Status::not_found("no page has it"));
        }
        request.page_token = page.next_page_token;
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// What a failed call says: a refusal is an answer, a lost one tells nothing.
fn understood(call: &Call, status: &Status) -> Told {
    if is_unconnected(status) {
        return Told::Failed(status.to_string());
    }
    // Said of the coordinator that was asked, whatever the leader made of the call.
    if status.message().contains("removed from its group") {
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
        // As on a full disk: it is refused before anything is done.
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

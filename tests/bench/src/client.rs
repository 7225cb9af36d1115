//! The API client that the benchmarks use, over a single channel.

use std::time::Duration;

use runyard_proto::v1;
use runyard_proto::v1::blobs_client::BlobsClient;
use runyard_proto::v1::datasets_client::DatasetsClient;
use runyard_proto::v1::fleet_client::FleetClient;
use runyard_proto::v1::repositories_client::RepositoriesClient;
use runyard_proto::v1::runs_client::RunsClient;
use runyard_transport::token::UserToken;
use runyard_transport::{AuthInterceptor, TrustAnchor};
use tonic::metadata::MetadataMap;
use tonic::service::Interceptor as _;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;

use crate::BenchError;

/// The project in which all benchmarks run.
pub(crate) const PROJECT: &str = "default";
/// Poll interval when waiting for a single task.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// A channel that sends the token.
pub(crate) type AuthChannel = InterceptedService<Channel, AuthInterceptor>;

/// A connected client.
#[derive(Debug, Clone)]
pub(crate) struct BenchClient {
    pub(crate) channel: Channel,
    auth: AuthInterceptor,
}

impl BenchClient {
    /// Connects to the first coordinator that responds, and fails over to another if the connection
    /// is lost.
    pub(crate) async fn connect(
        addresses: &[String],
        trust: TrustAnchor,
        token: &UserToken,
    ) -> Result<Self, BenchError> {
        let channel = runyard_transport::connect_user(addresses, trust).await?;
        Ok(Self { channel, auth: AuthInterceptor::new(token) })
    }

    /// Returns a client with a new idempotency key, for one write that is applied once however
    /// often it is retried.
    pub(crate) fn keyed(&self) -> Self {
        Self { channel: self.channel.clone(), auth: self.auth.clone().with_idempotency_key() }
    }

    /// Returns the metadata sent with each request.
    pub(crate) fn metadata(&self) -> MetadataMap {
        let mut auth = self.auth.clone();
        auth.call(tonic::Request::new(()))
            .map(|request| request.metadata().clone())
            .unwrap_or_default()
    }

    pub(crate) fn runs(&self) -> RunsClient<AuthChannel> {
        let service = InterceptedService::new(self.channel.clone(), self.auth.clone());
        RunsClient::new(service).max_decoding_message_size(64 << 20)
    }

    pub(crate) fn fleet(&self) -> FleetClient<AuthChannel> {
        FleetClient::new(InterceptedService::new(self.channel.clone(), self.auth.clone()))
    }

    pub(crate) fn repositories(&self) -> RepositoriesClient<AuthChannel> {
        RepositoriesClient::new(InterceptedService::new(self.channel.clone(), self.auth.clone()))
    }

    pub(crate) fn datasets(&self) -> DatasetsClient<AuthChannel> {
        DatasetsClient::new(InterceptedService::new(self.channel.clone(), self.auth.clone()))
    }

    pub(crate) fn blobs(&self) -> BlobsClient<AuthChannel> {
        BlobsClient::new(InterceptedService::new(self.channel.clone(), self.auth.clone()))
    }

    /// Returns the number of ready nodes.
    pub(crate) async fn ready_nodes(&self) -> Result<usize, BenchError> {
        let answer = self.fleet().list_nodes(v1::ListNodesRequest::default()).await?;
        Ok(answer.into_inner().items.iter().filter(|node| node.liveness == "ready").count())
    }

    /// Submits a pipeline with caching disabled.
    pub(crate) async fn submit(&self, pipeline: String) -> Result<String, BenchError> {
        let request = v1::SubmitRequest {
            project: PROJECT.into(),
            idempotency_key: ulid::Ulid::generate().to_string(),
            pipeline,
            file_name: "bench.yaml".into(),
            no_cache: true,
            strict: true,
            ..Default::default()
        };
        Ok(self.runs().submit(request).await?.into_inner().run)
    }

    /// Waits until no run is active, polling at interval `every`. Each poll makes the coordinator
    /// visit all tasks of an active run.
    pub(crate) async fn quiet(&self, every: Duration) -> Result<(), BenchError> {
        loop {
            let request =
                v1::ListRunsRequest { project: PROJECT.into(), limit: 1, ..Default::default() };
            if self.runs().list(request).await?.into_inner().items.is_empty() {
                return Ok(());
            }
            tokio::time::sleep(every).await;
        }
    }

    /// Fetches a run with all its details.
    pub(crate) async fn run(&self, run: &str) -> Result<v1::Run, BenchError> {
        let request = v1::GetRunRequest { project: PROJECT.into(), run: run.into() };
        Ok(self.runs().get(request).await?.into_inner())
    }

    /// Waits until no run is active, and fails unless `run` and all its tasks succeeded.
    pub(crate) async fn succeeded(&self, run: &str) -> Result<v1::Run, BenchError> {
        self.quiet(POLL_INTERVAL).await?;
        let run = self.run(run).await?;
        let unlike =
            run.stages.iter().flat_map(|stage| &stage.tasks).find(|task| task.state != "succeeded");
        match unlike {
            None if run.state == "succeeded" => Ok(run),
            None => Err(format!("{} is {}: {}", run.name, run.state, run.reason).into()),
            Some(task) => Err(format!("{} is {}: {}", task.key, task.state, task.reason).into()),
        }
    }

    /// Follows a run's log from start to end.
    pub(crate) async fn follow(
        &self,
        run: &str,
    ) -> Result<tonic::Streaming<v1::LogRecord>, BenchError> {
        let request = v1::LogsRequest {
            project: PROJECT.into(),
            target: run.into(),
            follow: true,
            ..Default::default()
        };
        Ok(self.runs().logs(request).await?.into_inner())
    }

    /// Cancels a run and waits until no run is active.
    pub(crate) async fn cancel(&self, run: &str) -> Result<(), BenchError> {
        let request = v1::CancelRequest {
            project: PROJECT.into(),
            run: run.into(),
            reason: "measured".into(),
        };
        self.runs().cancel(request).await?;
        self.quiet(POLL_INTERVAL).await
    }
}

/// Returns a single-stage pipeline with `tasks` tasks of one CPU each.
pub(crate) fn pipeline(command: &str, tasks: usize) -> String {
    let mut text = format!(
        "version: 3\nname: bench\nstages:\n  t:\n    run: {}\n    resources: {{ cpu: 1 }}\n",
        serde_json::Value::from(command)
    );
    if tasks > 1 {
        let numbers: Vec<String> = (0..tasks).map(|n| n.to_string()).collect();
        text.push_str(&format!("    matrix: {{ axes: {{ n: [{}] }} }}\n", numbers.join(", ")));
    }
    text
}

/// Returns a shell command that runs this binary as a payload.
pub(crate) fn payload(args: &[&str]) -> Result<String, BenchError> {
    let own = std::env::current_exe()?;
    let quoted = |text: &str| format!("'{}'", text.replace('\'', r"'\''"));
    let mut words = vec![quoted(&own.display().to_string())];
    words.extend(args.iter().map(|arg| quoted(arg)));
    Ok(words.join(" "))
}

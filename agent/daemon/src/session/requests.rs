//! Dispatches the coordinator's requests. Each is handled by its own task, so that none delays the
//! session.
//!
//! In the protocol and in task names, a *survey* looks up a digest or commit, and *enter* is exec.

use std::sync::Arc;

use runyard_blobs::Downloader;
use runyard_gateway::Gateway;
use runyard_proto::agent::{
    CacheRequest, CaptureJobRequest, CheckRequest, EnterRequest, ReplayRequest, StacksRequest,
    SurveyRequest, TailRequest, UpgradeOrder,
};
use runyard_transport::ClusterTarget;

use super::renewal::{self, RenewalContext};
use super::{capture_job, gate_job, git_lookup, replay};
use crate::cache::{self, CacheContext};
use crate::client::CoordinatorClient;
use crate::containers;
use crate::diagnostics::{self, DiagnosticsContext};
use crate::exec::{self, ExecContext};
use crate::logs::{self, TailContext};
use crate::mounts::{self, MountScanner};
use crate::stacks;
use crate::stage_users::StageUsers;
use crate::state_dir::AgentPaths;
use crate::tasks::TaskSpawner;
use crate::upgrade::{self, UpgradeContext};

/// The contexts needed to handle each kind of request.
#[derive(Debug)]
pub(crate) struct RequestHandlers {
    pub(crate) tasks: TaskSpawner,
    pub(crate) client: Arc<CoordinatorClient>,
    pub(crate) tail: Arc<TailContext>,
    pub(crate) diagnostics: Arc<DiagnosticsContext>,
    pub(crate) cache: Arc<CacheContext>,
    pub(crate) exec: Arc<ExecContext>,
    pub(crate) upgrade: Arc<UpgradeContext>,
    pub(crate) renewal: Arc<RenewalContext>,
    pub(crate) mount_scanner: Arc<MountScanner>,
    /// The accounts that mounts are scanned and git requirements are resolved as.
    pub(crate) stage_users: StageUsers,
    pub(crate) paths: AgentPaths,
}

impl RequestHandlers {
    /// Streams a live log.
    pub(super) fn tail(&self, request: TailRequest) {
        let ctx = self.tail.clone();
        self.tasks.spawn("tail", async move { logs::tail(&ctx, request).await });
    }

    /// Runs the host diagnostics, or a node-to-node probe.
    pub(super) fn run_diagnostics(&self, request: CheckRequest) {
        let ctx = self.diagnostics.clone();
        // `way` describes the network path to probe.
        let is_probe = request.way.is_some();
        let work = async move { diagnostics::handle_check_request(&ctx, request).await };
        if is_probe {
            // A probe measures throughput, so it transfers a lot of data.
            self.tasks.spawn_io("way", work);
        } else {
            self.tasks.spawn("checkup", work);
        }
    }

    /// Lists or prunes the caches.
    pub(super) fn cache(&self, request: CacheRequest) {
        let (ctx, client) = (self.cache.clone(), self.client.clone());
        self.tasks.spawn("cache", async move {
            cache::handle_cache_request(&ctx, &client.channels, request).await;
        });
    }

    /// Finds the digest of a mount or of an image, or the commit of a git requirement.
    pub(super) fn resolve_digest_or_commit(&self, mut request: SurveyRequest) {
        let client = self.client.clone();
        if let Some(lookup) = request.git.take() {
            let users = &self.stage_users;
            let user = users.for_project(&request.project);
            let user = user.map(|user| (user.clone(), self.paths.home(user, users)));
            self.tasks.spawn("survey", async move {
                git_lookup::handle(&client.channels, request.ticket, lookup, user).await;
            });
        } else if !request.gate_job.is_empty() {
            let user = self.stage_users.for_project(&request.project).cloned();
            let scratch = self.paths.cache();
            self.tasks.spawn("survey", async move {
                Box::pin(gate_job::handle(&client, request, user, scratch)).await;
            });
        } else if request.image.is_empty() {
            let (scanner, users) = (self.mount_scanner.clone(), self.stage_users.clone());
            let (files, scratch) = (self.cache.stores.files.clone(), self.paths.cache());
            self.tasks.spawn("survey", async move {
                let (project, root) = (request.project.clone(), request.listing.clone());
                let listing = async {
                    // Only a listing needs a project.
                    let Ok(project) = project.parse() else { return Ok(None) };
                    let downloader =
                        Downloader::new(client.remote_store(&project)).with_cache(files);
                    mounts::fetch_listing(downloader, &root, scratch).await
                };
                mounts::handle_scan_request(
                    &scanner,
                    &users,
                    &client.channels,
                    request,
                    Box::pin(listing),
                )
                .await;
            });
        } else {
            let ctx = self.cache.clone();
            self.tasks.spawn("survey", async move {
                let (manager, images) = (ctx.stores.containers.clone(), ctx.stores.images.clone());
                let workers = ctx.registry.clone();
                containers::handle_digest_request(
                    manager,
                    images,
                    workers,
                    &client.channels,
                    request,
                )
                .await;
            });
        }
    }

    /// Runs a command in a worker, or forwards one of its ports.
    pub(super) fn exec(&self, request: EnterRequest) {
        let ctx = self.exec.clone();
        self.tasks.spawn_io("enter", async move { exec::handle_exec_request(&ctx, request).await });
    }

    /// Collects the stacks of a stalled worker's ranks.
    pub(super) fn stacks(&self, request: StacksRequest) {
        let ctx = self.exec.clone();
        let work = async move { stacks::handle_stacks_request(&ctx, request).await };
        self.tasks.spawn_io("stacks", work);
    }

    /// Has the gateway send a captured request to two revisions.
    pub(super) fn replay(&self, gateway: Option<Arc<Gateway>>, request: ReplayRequest) {
        let client = self.client.clone();
        self.tasks.spawn_io("replay", async move {
            replay::handle(gateway.as_deref(), &client.channels, request).await;
        });
    }

    /// Converts captured requests and joins labels.
    pub(super) fn capture_job(&self, request: CaptureJobRequest) {
        let client = self.client.clone();
        let work = async move { capture_job::handle(&client, request).await };
        self.tasks.spawn_io("capture-job", work);
    }

    /// Starts an upgrade of the agent's binary.
    pub(super) fn upgrade(&self, order: UpgradeOrder) {
        upgrade::handle_order(&self.upgrade, order);
    }

    /// Renews the agent's certificate ahead of schedule.
    pub(super) fn renew_certificate(&self, target: &ClusterTarget) {
        renewal::renew_now(&self.renewal, &self.tasks, target);
    }
}

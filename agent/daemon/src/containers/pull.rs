//! Pulls the image that a worker needs, and reports progress.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};

use runyard_proto::agent::Phase;
use runyard_runtime::container::{ContainerEngine, ImageConfig};
use runyard_transport::task::blocking;
use runyard_types::{ImageRef, WorkerKey};
use tokio_util::sync::CancellationToken;

use super::{ContainerManager, ImageTracker, pull_failure};
use crate::fault::WorkerFailure;
use crate::outbox::ReportOutbox;

/// Minimum interval between progress reports of a pull.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(300);

/// The node's workers, whose images a pull must not evict.
pub(crate) trait NodeWorkers: std::fmt::Debug + Send + Sync {
    /// Maps each container image to the workers that use it.
    fn by_image(&self) -> BTreeMap<String, Vec<String>>;
}

/// The worker that waits for an image: it gets progress reports and can cancel the pull.
#[derive(Debug, Clone)]
pub(crate) struct PullRequester {
    pub(crate) key: WorkerKey,
    pub(crate) cancel: CancellationToken,
    pub(crate) outbox: Arc<ReportOutbox>,
    pub(crate) registry: Arc<dyn NodeWorkers>,
}

impl PullRequester {
    fn report_progress(&self, detail: String) {
        self.outbox.update_now(&self.key, |report| {
            report.phase = Phase::Preparing as i32;
            report.detail = detail;
        });
    }
}

impl ContainerManager {
    /// Pulls `image` unless it is present. Stages that need the same image share one pull.
    pub(crate) async fn ensure_image(
        self: &Arc<Self>,
        tracker: &Arc<ImageTracker>,
        requester: &PullRequester,
        image: &ImageRef,
    ) -> Result<(), WorkerFailure> {
        let engine = match self.engine() {
            Ok(engine) => engine,
            Err(_) => {
                let containers = self.clone();
                blocking(move || containers.wait_for_engine()).await??
            }
        };

        let image_lock = {
            let mut images = self.images.lock().unwrap_or_else(PoisonError::into_inner);
            images.entry(image.clone()).or_default().clone()
        };
        let mut is_present = match image_lock.clone().try_lock_owned() {
            Ok(guard) => guard,
            Err(_) => {
                requester
                    .report_progress(format!("waiting for another stage to pull image {image}"));
                image_lock.lock_owned().await
            }
        };

        *is_present &= tracker.record_use(image);
        // If a user has removed the image since, starting the container pulls it again.
        if *is_present {
            return Ok(());
        }

        let (tracker, requester, image) = (tracker.clone(), requester.clone(), image.clone());
        // Move the lock into the pull, which may outlive its caller.
        blocking(move || {
            if !engine.has_image(&image) {
                pull(&engine, &tracker, &requester, &image)?;
            }
            *is_present = true;
            // Record it again: a listing during the pull would have found the image absent and
            // dropped its record.
            tracker.record_use(&image);
            Ok(())
        })
        .await?
    }

    /// Returns the settings of an image. Call [`Self::ensure_image`] first.
    pub(crate) async fn image_config(
        &self,
        tracker: &Arc<ImageTracker>,
        requester: &PullRequester,
        image: &ImageRef,
    ) -> Result<ImageConfig, WorkerFailure> {
        let engine = self.engine()?;
        let (tracker, requester, image) = (tracker.clone(), requester.clone(), image.clone());
        blocking(move || {
            // The image may have been removed since it was pulled.
            if !engine.has_image(&image) {
                pull(&engine, &tracker, &requester, &image)?;
            }
            engine.image_config(&image).map_err(|error| pull_failure(&error))
        })
        .await?
    }
}

fn pull(
    engine: &ContainerEngine,
    tracker: &ImageTracker,
    requester: &PullRequester,
    image: &ImageRef,
) -> Result<(), WorkerFailure> {
    let mut last_report: Option<Instant> = None;
    requester.report_progress(format!("pulling image {image}"));

    let mut log = |line: &str| {
        if !line.trim().is_empty() && last_report.is_none_or(|at| at.elapsed() >= PROGRESS_INTERVAL)
        {
            last_report = Some(Instant::now());
            let line: String = line.chars().take(200).collect();
            requester.report_progress(format!("pulling image {image}: {line}"));
        }
        if requester.cancel.is_cancelled() {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    };
    let workers = || requester.registry.by_image();
    let pulled = tracker.pull_with_eviction(engine, workers, || engine.pull(image, &mut log));
    pulled.map_err(|error| pull_failure(&error))?;
    tracker.retention.record_pull(image, /* tag */ None);
    Ok(())
}

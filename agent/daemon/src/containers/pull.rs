//! Pulls the image that a worker needs, and reports progress.

use std::ops::ControlFlow;
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};

use runyard_proto::agent::Phase;
use runyard_runtime::container::{ContainerEngine, ImageEntrypoint};
use runyard_transport::task::blocking;
use runyard_types::{ImageRef, WorkerKey};
use tokio_util::sync::CancellationToken;

use super::{ContainerManager, ImageTracker, pull_failure};
use crate::fault::WorkerFailure;
use crate::outbox::ReportOutbox;

/// Minimum interval between progress reports of a pull.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(300);

/// The worker that waits for an image: it gets progress reports and can cancel the pull.
#[derive(Debug, Clone)]
pub(crate) struct PullRequester {
    pub(crate) key: WorkerKey,
    pub(crate) cancel: CancellationToken,
    pub(crate) outbox: Arc<ReportOutbox>,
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

        tracker.record_use(image);
        // If the image has been removed since, starting the container pulls it again.
        if *is_present {
            return Ok(());
        }

        let (tracker, requester, image) = (tracker.clone(), requester.clone(), image.clone());
        // Move the lock into the pull, which may outlive its caller.
        blocking(move || {
            if !engine.has_image(&image) {
                pull(&engine, &requester, &image)?;
            }
            *is_present = true;
            // Record it again: a listing during the pull would have found the image absent and
            // dropped its record.
            tracker.record_use(&image);
            Ok(())
        })
        .await?
    }

    /// Returns the default command of an image. Call [`Self::ensure_image`] first.
    pub(crate) async fn image_entrypoint(
        &self,
        requester: &PullRequester,
        image: &ImageRef,
    ) -> Result<ImageEntrypoint, WorkerFailure> {
        let engine = self.engine()?;
        let (requester, image) = (requester.clone(), image.clone());
        blocking(move || {
            // The image may have been removed since it was pulled.
            if !engine.has_image(&image) {
                pull(&engine, &requester, &image)?;
            }

            let entrypoint = engine.image_entrypoint(&image).map_err(|error| pull_failure(&error))?;
if entrypoint.argv.is_empty() { return Err(WorkerFailure::user_failure(format!(
"image {image} has no default command; set `run:` to the command that starts the server"
))); }
Ok(entrypoint)
        })
        .await?
    }
}

fn pull(
    engine: &ContainerEngine,
    requester: &PullRequester,
    image: &ImageRef,
) -> Result<(), WorkerFailure> {
    let mut last_report: Option<Instant> = None;
    requester.report_progress(format!("pulling image {image}"));

    let pulled = engine.pull(image, |line| {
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
    });
    pulled.map_err(|error| pull_failure(&error))
}

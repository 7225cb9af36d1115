//! Records which images must stay on this node, and which ones the agent pulled and may evict.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use runyard_runtime::container::ContainerEngine;
use runyard_transport::task::blocking;
use runyard_types::ImageRef;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use super::{ContainerManager, ImageTracker};
use crate::state_dir::replace_file;

/// Interval between attempts to change tags that the engine did not change before.
const RETRY_INTERVAL: Duration = Duration::from_secs(300);

/// Sets of images that are pinned by digest.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct RetentionRecord {
    /// The images of the cluster's live revisions and rollback targets.
    pub(super) kept: BTreeSet<ImageRef>,
    /// The images that have the tag of [`ContainerEngine::hold_image`].
    pub(super) held: BTreeSet<ImageRef>,
    /// The images that the agent pulled, each with the tags that it pulled them by.
    pub(super) pulled: BTreeMap<ImageRef, BTreeSet<ImageRef>>,
}

/// Stores the record, because eviction may run before a restarted agent hears from the leader.
#[derive(Debug)]
pub(crate) struct ImageRetention {
    file: PathBuf,
    record: Mutex<RetentionRecord>,
    changed: Notify,
}

impl ImageRetention {
    /// Loads the record from `file`. An unreadable file is treated as empty.
    pub(super) fn open(file: PathBuf) -> Self {
        let saved = std::fs::read(&file).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
        Self { file, record: Mutex::new(saved.unwrap_or_default()), changed: Notify::new() }
    }

    /// Replaces the images that deployments need.
    pub(crate) fn keep(&self, names: &[String]) {
        let images = names.iter().filter_map(|name| ImageRef::parse(name).ok());
        self.update(|record| record.kept = images.filter(|it| it.digest().is_some()).collect());
    }

    pub(super) fn record(&self) -> RetentionRecord {
        self.record.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Records that the agent has pulled `image`, by `tag` or else by its digest.
    pub(super) fn record_pull(&self, image: &ImageRef, tag: Option<ImageRef>) {
        self.update(|record| record.pulled.entry(image.clone()).or_default().extend(tag));
    }

    /// Records that `image` is no longer on this node.
    pub(super) fn forget(&self, image: &ImageRef) {
        self.update(|record| {
            record.pulled.remove(image);
            record.held.remove(image);
        });
    }

    fn update<T>(&self, change: impl FnOnce(&mut RetentionRecord) -> T) {
        let mut record = self.record.lock().unwrap_or_else(PoisonError::into_inner);
        let before = record.clone();
        change(&mut record);
        if *record == before {
            return;
        }

        let text = serde_json::to_vec(&*record).expect("strings serialize to JSON");
        if let Err(error) = replace_file(&self.file, &text) {
            tracing::warn!(%error, "failed to save image retention");
        }
        self.changed.notify_one();
    }

    /// Holds the kept images that this node has, and releases all others. Blocks.
    fn update_holds(&self, engine: &ContainerEngine) {
        let RetentionRecord { kept, held, .. } = self.record();
        for image in kept.difference(&held).filter(|image| engine.has_image(image)) {
            match engine.hold_image(image) {
                Ok(()) => self.update(|record| record.held.insert(image.clone())),
                Err(error) => tracing::warn!(%image, %error, "failed to tag a deployment's image"),
            }
        }
        for image in held.difference(&kept) {
            match engine.release_image(image) {
                Ok(()) => self.update(|record| record.held.remove(image)),
                Err(error) => tracing::debug!(%image, %error, "failed to untag image"),
            }
        }
    }
}

/// Updates the engine's tags whenever the record or the engine changes.
pub(crate) async fn hold_kept_images(containers: Arc<ContainerManager>, images: Arc<ImageTracker>) {
    let mut engine_changes = containers.changes();
    loop {
        if let Ok(engine) = containers.engine() {
            let images = images.clone();
            let _ = blocking(move || images.retention.update_holds(&engine)).await;
        }
        tokio::select! {
            () = images.retention.changed.notified() => {}
            Ok(()) = engine_changes.changed() => {}
            () = tokio::time::sleep(RETRY_INTERVAL) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kept_image_has_a_tag_until_it_is_released_even_across_a_restart() {
        let dir = tempfile::tempdir().expect("a folder");
        let podman = dir.path().join("podman");
        let script = "#!/bin/sh\ncase $* in *absent*) exit 1 ;; *tag*) echo \"$1 $3\" >>\"$0.log\" ;; esac\n";
        runyard_testkit::write_script(&podman, script);
        let engine = ContainerEngine::from_command(&[podman.into()]).expect("it is named so");
        let open = || ImageRetention::open(dir.path().join("record"));
        let digest = "a".repeat(64);

        open().keep(&["a", "absent"].map(|name| format!("localhost/{name}@sha256:{digest}")));
        open().update_holds(&engine);
        open().update_holds(&engine);
        open().keep(&[]);
        open().update_holds(&engine);

        let tag = format!("localhost/a:runyard-{digest}");
        let log = fs_err::read_to_string(dir.path().join("podman.log")).expect("a log");
        assert_eq!(log, format!("tag {tag}\nuntag {tag}\n"));
    }
}

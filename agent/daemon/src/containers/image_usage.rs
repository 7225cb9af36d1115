//! Tracks the images that stages on this node have used, and when. The agent never removes any
//! other image.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use runyard_runtime::container::ContainerEngine;
use runyard_support::{error_chain, wall_ms};
use runyard_types::ImageRef;

use crate::state_dir::replace_file;

/// Timeout for querying an image's size.
const IMAGE_SIZE_TIMEOUT: Duration = Duration::from_secs(5);

/// Records which images stages have used. The record survives agent restarts.
#[derive(Debug)]
pub(crate) struct ImageTracker {
    file: PathBuf,
    /// Each image with the time of its last use, in UTC ms.
    last_used_ms: Mutex<BTreeMap<ImageRef, u64>>,
    /// The size in bytes that the engine last reported for each image.
    bytes: Mutex<BTreeMap<ImageRef, u64>>,
    size_timeout: Duration,
}

/// The size and last use of an image that stages have used.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ImageUsage {
    pub(crate) image: ImageRef,
    pub(crate) used_ms: u64,
    pub(crate) bytes: u64,
}

impl ImageTracker {
    /// Loads the records from `file`. An unreadable file is treated as empty; images are recorded
    /// again on their next use.
    pub(crate) fn open(file: PathBuf) -> Self {
        let saved = std::fs::read(&file).ok();
        let last_used_ms =
            saved.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default();
        Self {
            file,
            last_used_ms: Mutex::new(last_used_ms),
            bytes: Mutex::default(),
            size_timeout: IMAGE_SIZE_TIMEOUT,
        }
    }

    /// Records that a stage is using `image` now.
    pub(crate) fn record_use(&self, image: &ImageRef) {
        let mut last_used_ms = lock(&self.last_used_ms);
        last_used_ms.insert(image.clone(), wall_ms());
        self.save(&last_used_ms);
    }

    /// Returns the images that were present at the last check, each with its last use in UTC ms.
    pub(crate) fn last_uses(&self) -> BTreeMap<ImageRef, u64> {
        lock(&self.last_used_ms).clone()
    }

    /// Returns the used images that can be pulled again. An image built on this host exists nowhere
    /// else and must not be evicted.
    pub(crate) fn pullable_images(&self) -> BTreeMap<ImageRef, u64> {
        self.last_uses().into_iter().filter(|(image, _)| image.registry() != "localhost").collect()
    }

    /// Removes an image. Returns `false` if it was already gone. The engine refuses to remove an
    /// image that a container uses. Blocks.
    pub(crate) fn remove(
        &self,
        engine: &ContainerEngine,
        image: &ImageRef,
    ) -> Result<bool, String> {
        let bytes = engine.image_bytes(image, self.size_timeout);
        let is_present = bytes.map_err(|error| error_chain(&error))?.is_some();
        if is_present {
            engine.remove_image(image).map_err(|error| error_chain(&error))?;
        }
        self.forget(image);
        Ok(is_present)
    }

    /// Drops the record of an image that is no longer present.
    fn forget(&self, image: &ImageRef) {
        let mut last_used_ms = lock(&self.last_used_ms);
        if last_used_ms.remove(image).is_some() {
            self.save(&last_used_ms);
        }
    }

    /// Returns the tracked images that are present, least recently used first, and `false` if the
    /// engine hangs. If the engine cannot report a size, the last known size is used. Blocks.
    pub(crate) fn list_present(&self, engine: &ContainerEngine) -> (Vec<ImageUsage>, bool) {
        let mut present = Vec::new();
        let mut engine_responds = true;
        for (image, used_ms) in self.last_uses() {
            let started_at = Instant::now();
            // After one timeout, stop querying the engine.
            match engine_responds.then(|| engine.image_bytes(&image, self.size_timeout)) {
                Some(Ok(Some(bytes))) => drop(lock(&self.bytes).insert(image.clone(), bytes)),
                Some(Ok(None)) => {
                    self.forget(&image);
                    continue;
                }
                Some(Err(error)) => {
                    tracing::warn!(error = error_chain(&error), "failed to inspect image");
                    // A quick error concerns only this image; a timeout means that the engine
                    // hangs.
                    engine_responds = started_at.elapsed() < self.size_timeout;
                }
                None => {}
            }

            let last_size = lock(&self.bytes).get(&image).copied();
            present.extend(last_size.map(|bytes| ImageUsage { image, used_ms, bytes }));
        }

        present.sort_by_key(|usage| usage.used_ms);
        (present, engine_responds)
    }

    fn save(&self, last_used_ms: &BTreeMap<ImageRef, u64>) {
        let text = serde_json::to_vec(last_used_ms).expect("strings and numbers serialize to JSON");
        if let Err(error) = replace_file(&self.file, &text) {
            tracing::warn!(%error, "failed to save image usage");
        }
    }
}

fn lock(map: &Mutex<BTreeMap<ImageRef, u64>>) -> MutexGuard<'_, BTreeMap<ImageRef, u64>> {
    map.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A fake podman that responds with the contents of a file next to it, and fails if there is no
    /// such file.
    const PODMAN: &str = r#"#!/bin/sh
said=$(cat "${0%/*}/${5##*/}" 2>&1)
case $said in
  hangs) exec sleep 60 ;;
  gone) echo "Error: $5: image not known" >&2; exit 125 ;;
  [0-9]*) echo "$said" ;;
  *) echo "Error: cannot connect to Podman" >&2; exit 125 ;;
esac
"#;

    #[test]
    fn locally_built_images_are_not_eviction_candidates() {
        let dir = tempfile::tempdir().expect("a folder");
        let images = ImageTracker::open(dir.path().join("images.json"));
        let [fetched, built] =
            ["python:3", "localhost/trainer"].map(|name| ImageRef::parse(name).expect("an image"));
        images.record_use(&fetched);
        images.record_use(&built);
        assert_eq!(images.last_uses().len(), 2);
        assert_eq!(images.pullable_images().into_keys().collect::<Vec<_>>(), [fetched]);
    }

    #[test]
    fn image_usage_survives_agent_restart_and_unresponsive_engine() {
        let dir = tempfile::tempdir().expect("a folder");
        let (file, podman) = (dir.path().join("images.json"), dir.path().join("podman"));
        runyard_testkit::write_script(&podman, PODMAN);
        let engine = ContainerEngine::from_command(&[podman.into()]).expect("it is named so");
        let says = |name: &str, what: &str| {
            fs_err::write(dir.path().join(name), what).expect("written");
        };
        let mut images = ImageTracker::open(file.clone());
        let all = |images: &ImageTracker| {
            let (all, answers) = images.list_present(&engine);
            let name = |image: &ImageRef| {
                let name = image.to_string();
                name.rsplit('/').next().map(str::to_owned).expect("a name")
            };
            let all = all.iter().map(|usage| (name(&usage.image), usage.bytes));
            (all.collect::<BTreeMap<_, _>>(), answers)
        };
        images.record_use(&ImageRef::parse("python:3").expect("an image"));
        images.record_use(&ImageRef::parse("debian:12").expect("an image"));
        assert_eq!(all(&images), (BTreeMap::new(), true), "nobody has said yet what they take");
        says("python:3", "900");
        says("debian:12", "100");
        let both = BTreeMap::from([("python:3".to_owned(), 900), ("debian:12".to_owned(), 100)]);
        let expected_sizes = BTreeMap::from([("debian:12".to_owned(), 100)]);
        assert_eq!(all(&ImageTracker::open(file.clone())), (both.clone(), true));
        assert_eq!(all(&images), (both.clone(), true));
        says("python:3", "trouble");
        assert_eq!(all(&images), (both.clone(), true));
        says("debian:12", "hangs");
        images.size_timeout = Duration::from_millis(100);
        assert_eq!(all(&images), (both, false));
        images.size_timeout = IMAGE_SIZE_TIMEOUT;
        says("python:3", "gone");
        says("debian:12", "100");
        assert_eq!(all(&images), (expected_sizes.clone(), true));
        says("python:3", "900");
        assert_eq!(all(&ImageTracker::open(file)), (expected_sizes, true), "others are not ours");
    }
}

//! Tracks the images that stages on this node have used, and when. The agent never removes any
//! other image.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use runyard_runtime::container::{ContainerEngine, EngineError, ImagePullError};
use runyard_support::{error_chain, wall_ms};
use runyard_types::ImageRef;

use super::retention::ImageRetention;
use crate::state_dir::replace_file;

/// Timeout for querying an image's size.
const IMAGE_SIZE_TIMEOUT: Duration = Duration::from_secs(5);

/// Maps the name of each image that is in use to its users.
pub(crate) type ImageUsers = BTreeMap<String, Vec<String>>;

/// Records which images stages have used. The record survives agent restarts.
#[derive(Debug)]
pub(crate) struct ImageTracker {
    file: PathBuf,
    /// Each image with the time of its last use, in UTC ms.
    last_used_ms: Mutex<BTreeMap<ImageRef, u64>>,
    /// The size in bytes that the engine last reported for each image.
    bytes: Mutex<BTreeMap<ImageRef, u64>>,
    size_timeout: Duration,
    pub(crate) retention: ImageRetention,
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
            retention: ImageRetention::open(file.with_file_name("image-retention.json")),
            file,
            last_used_ms: Mutex::new(last_used_ms),
            bytes: Mutex::default(),
            size_timeout: IMAGE_SIZE_TIMEOUT,
        }
    }

    /// Records that a stage is using `image` now. Returns `false` if it is new or has been removed.
    pub(crate) fn record_use(&self, image: &ImageRef) -> bool {
        let mut last_used_ms = lock(&self.last_used_ms);
        let is_known = last_used_ms.insert(image.clone(), wall_ms()).is_some();
        self.save(&last_used_ms);
        is_known
    }

    /// Returns the images that must stay: those of `workers`, and those that deployments need.
    pub(crate) fn users(&self, mut workers: ImageUsers) -> ImageUsers {
        for image in self.retention.record().kept {
            workers.entry(image.to_string()).or_insert_with(|| vec!["a deployment".to_owned()]);
        }
        workers
    }

    /// Repeats `pull` while the disk is full and unused images that the agent pulled can be evicted,
    /// least recently used first. Blocks.
    pub(super) fn pull_with_eviction<T>(
        &self,
        engine: &ContainerEngine,
        workers: impl Fn() -> ImageUsers,
        mut pull: impl FnMut() -> Result<T, ImagePullError>,
    ) -> Result<T, ImagePullError> {
        let evict = |image: &ImageRef| {
            if self.users(workers()).contains_key(&image.to_string()) {
                return false;
            }
            let removed = self.remove(engine, image);
            tracing::info!(%image, ?removed, "evicting image to make room for a pull");
            removed.is_ok()
        };

        // The missing space is unknown, and each try may download gigabytes, so the batches double.
        let mut batch_size = 1_usize;
        loop {
            let result = pull();
            if !matches!(result, Err(ImagePullError::DiskFull { .. })) {
                return result;
            }

            let last_uses = self.last_uses();
            let mut pulled = Vec::from_iter(self.retention.record().pulled.into_keys());
            pulled.sort_by_key(|image| last_uses.get(image).copied());
            if pulled.into_iter().filter(evict).take(batch_size).count() == 0 {
                return result;
            }
            batch_size = batch_size.saturating_mul(2);
        }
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
            self.remove_with_tags(engine, image).map_err(|error| error_chain(&error))?;
        }
        self.forget(image);
        Ok(is_present)
    }

    /// Removes an image and the tags that the agent gave it, any of which would keep its layers.
    fn remove_with_tags(
        &self,
        engine: &ContainerEngine,
        image: &ImageRef,
    ) -> Result<(), EngineError> {
        let record = self.retention.record();
        for tag in record.pulled.get(image).into_iter().flatten() {
            if engine.stored_digest(tag) == image.digest() {
                engine.remove_image(tag)?;
            }
        }
        if record.held.contains(image) {
            engine.release_image(image)?;
        }

        // Docker removes an image with its last tag.
        if engine.has_image(image) { engine.remove_image(image) } else { Ok(()) }
    }

    /// Drops the record of an image that is no longer present.
    fn forget(&self, image: &ImageRef) {
        self.retention.forget(image);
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
    fn full_disk_evicts_only_unused_images_that_the_agent_pulled() {
        let dir = tempfile::tempdir().expect("a folder");
        let podman = dir.path().join("podman");
        runyard_testkit::write_script(&podman, "#!/bin/sh\necho 1\n");
        let engine = ContainerEngine::from_command(&[podman.into()]).expect("it is named so");
        let images = ImageTracker::open(dir.path().join("images.json"));
        let name = |name: &str| format!("r.example/{name}@sha256:{}", "a".repeat(64));
        for (used_ms, short) in (0..).zip(["foreign", "kept", "running", "old", "new"]) {
            let image = ImageRef::parse(&name(short)).expect("an image");
            if short != "foreign" {
                images.retention.record_pull(&image, None);
            }
            lock(&images.last_used_ms).insert(image, used_ms);
        }
        images.retention.keep(&[name("kept")]);

        let left = || Vec::from_iter(images.last_uses().keys().map(ToString::to_string));
        let fits_beside = |count| {
            let full = || ImagePullError::DiskFull { image: String::new(), message: String::new() };
            let pull = || if left().len() <= count { Ok(()) } else { Err(full()) };
            images
                .pull_with_eviction(&engine, || [(name("running"), Vec::new())].into(), pull)
                .is_ok()
        };
        assert!(fits_beside(4));
        assert_eq!(left(), ["foreign", "kept", "new", "running"].map(name));
        assert!(!fits_beside(0));
        assert_eq!(left(), ["foreign", "kept", "running"].map(name));
    }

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

//! Caches the digests of images that were built on this host.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::os::unix::fs::MetadataExt as _;
use std::sync::{Mutex, PoisonError};

use runyard_types::{Digest, ImageRef};

use super::engine::ContainerEngine;
use super::image::ImagePullError;

/// Detects that a file was rewritten: its inode, modification time (seconds and nanoseconds) and
/// size.
type FileStamp = (u64, i64, i64, u64);

/// Caches the digests of local images until any image on this host changes. Querying podman costs a
/// fifth of a container's start time.
#[derive(Debug, Default)]
pub struct LocalImageCache(Mutex<StampedDigests>);

#[derive(Debug, Default)]
struct StampedDigests {
    /// The state of the image store for which the digests are valid.
    stamp: Option<FileStamp>,
    digests: BTreeMap<ImageRef, Digest>,
}

impl LocalImageCache {
    /// Returns the result of [`ContainerEngine::digest`], from the cache if possible. Blocks.
    pub fn digest(
        &self,
        engine: &ContainerEngine,
        image: &ImageRef,
        log: impl FnMut(&str) -> ControlFlow<()>,
    ) -> Result<Digest, ImagePullError> {
        // Cache only local images, because a registry may have moved the tag. Take the stamp before
        // the query, so that a concurrent change invalidates the result.
        let stamp = if image.registry() == "localhost" { engine.image_store_stamp() } else { None };
        if stamp.is_none() {
            return engine.digest(image, log);
        }

        {
            let cache = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            if cache.stamp == stamp
                && let Some(digest) = cache.digests.get(image)
            {
                return Ok(*digest);
            }
        }

        let digest = engine.digest(image, log)?;
        let mut cache = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if cache.stamp != stamp {
            *cache = StampedDigests { stamp, digests: BTreeMap::new() };
        }
        cache.digests.insert(image.clone(), digest);
        Ok(digest)
    }
}

impl ContainerEngine {
    /// Returns a stamp that changes whenever a local image is created, tagged or removed. Returns
    /// `None` if that cannot be detected.
    fn image_store_stamp(&self) -> Option<FileStamp> {
        let metadata = self.image_index.as_ref()?.metadata().ok()?;
        Some((metadata.ino(), metadata.mtime(), metadata.mtime_nsec(), metadata.size()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::container::engine::EngineKind;

    #[test]
    fn podman_image_lookup_is_cached_until_images_change() {
        let dir = tempfile::tempdir().expect("a folder");
        let (program, images) = (dir.path().join("podman"), dir.path().join("images.json"));
        let (calls, answer) = (dir.path().join("calls"), dir.path().join("answer"));
        let script = format!("#!/bin/sh\necho >>{}\ncat {}\n", calls.display(), answer.display());
        runyard_testkit::write_script(&program, &script);
        let mut engine = ContainerEngine::fake_engine(EngineKind::Podman);
        (engine.program, engine.image_index) = (program, Some(images.clone()));
        let names = LocalImageCache::default();
        let asked = || std::fs::read(&calls).map_or(0, |calls| calls.len());
        let image = ImageRef::parse("localhost/trainer:latest").expect("an image");
        let meant = |digest: Digest| {
            std::fs::write(&answer, format!("sha256:{digest}\n")).expect("written");
            names.digest(&engine, &image, |_| ControlFlow::Continue(())).expect("it is there")
        };
        let (first, second) = (Digest::of(b"first"), Digest::of(b"second"));
        assert_eq!((meant(first), meant(first), asked()), (first, first, 2), "nobody can tell");
        std::fs::write(&images, "[]").expect("written");
        assert_eq!((meant(first), meant(first), asked()), (first, first, 3));
        std::fs::write(&images, "[{}]").expect("written");
        assert_eq!((meant(second), meant(second), asked()), (second, second, 4));
    }
}

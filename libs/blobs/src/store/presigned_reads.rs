//! Gives out URLs for reading chunks from a bucket.
//!
//! A pack can hold the chunks of many pipeline runs, and an index of their digests. Each URL is
//! therefore signed for one range, which holds only chunks that the caller has named.
//!
//! A *window* is a group of consecutive requested chunks that the client fetches together.

use runyard_proto::v1::{PresignedRange, PresignedWindow};
use runyard_types::{Digest, ProjectName};

use super::read_windows::plan_windows;
use super::{BlobStore, DIRECT_URL_TTL, StoreError};
use crate::pack::encode_index;

/// No further window is signed after this many URLs. A URL with a session token takes about 2 KiB,
/// and a message at most 4 MiB.
const URLS_MAX: usize = 512;

impl BlobStore {
    /// Returns whether the store is in a bucket whose options let clients use presigned URLs.
    pub(crate) fn accepts_presigned_urls(&self) -> bool {
        self.raw_files().backend.as_bucket().is_some_and(|bucket| bucket.accepts_presigned_urls())
    }

    /// Returns whether the store is in a bucket whose URLs name the loopback interface.
    pub(crate) fn is_bucket_on_loopback(&self) -> bool {
        self.raw_files().backend.as_bucket().is_some_and(|bucket| bucket.is_on_loopback())
    }

    /// Returns windows for a prefix of `chunks`, which ends before the first missing chunk at the
    /// latest. Returns none for a directory.
    pub(crate) fn presign_windows(
        &self,
        project: &ProjectName,
        chunks: &[Digest],
    ) -> Result<Vec<PresignedWindow>, StoreError> {
        let (Some(bucket), Some(project)) =
            (self.raw_files().backend.as_bucket(), self.existing_project(project))
        else {
            return Ok(Vec::new());
        };

        let located = chunks.iter().map_while(|id| project.locate(id).transpose());
        let located = located.collect::<Result<Vec<_>, _>>()?;
        let mut windows = Vec::new();
        let mut url_count = 0;
        for window in plan_windows(&located) {
            let named_ranges =
                window.ranges.iter().map(|(file, range)| (project.file_name(*file), range.clone()));
            let urls = bucket.presign_ranges(named_ranges, DIRECT_URL_TTL)?;
            url_count += urls.len();

            let ranges = urls.into_iter().zip(window.ranges);
            let ranges = ranges.map(|(url, (_, range))| PresignedRange {
                url,
                start: range.start,
                end: range.end,
            });
            let entries = encode_index(&window.entries).into();
            windows.push(PresignedWindow {
                entries,
                ranges: ranges.collect(),
                range_of: window.range_index_by_entry,
            });
            if url_count >= URLS_MAX {
                break;
            }
        }
        Ok(windows)
    }
}

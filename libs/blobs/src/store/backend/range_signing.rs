//! Signs URLs that can read only one range of a file.

use std::ops::Range;
use std::time::Duration;

use object_store::signer::{HeaderName, Method, SignedUrlOptions};

use super::BucketBackend;
use crate::store::StoreError;

impl BucketBackend {
    pub(in crate::store) fn accepts_presigned_urls(&self) -> bool {
        self.client.accepts_presigned_urls()
    }

    pub(in crate::store) fn is_on_loopback(&self) -> bool {
        self.client.is_on_loopback()
    }

    /// Returns a URL for each non-empty range of a named file. The signature covers the request's
    /// `Range` header.
    pub(in crate::store) fn presign_ranges(
        &self,
        ranges: impl Iterator<Item = (String, Range<u64>)>,
        ttl: Duration,
    ) -> Result<Vec<String>, StoreError> {
        let ranges: Vec<_> = ranges.map(|(name, range)| (self.client.path(&name), range)).collect();
        self.request("sign URLs for", "", |server, _| async move {
            let mut urls = Vec::with_capacity(ranges.len());
            for (path, range) in ranges {
                let value = format!("bytes={}-{}", range.start, range.end - 1);
                let value = value.try_into().expect("digits are valid in a header");
                let options = SignedUrlOptions::new()
                    .with_signed_header(HeaderName::from_static("range"), value);
                urls.push(server.signed_url_opts(Method::GET, &path, ttl, &options).await?.into());
            }
            Ok(urls)
        })
    }
}

//! Lists the objects below a prefix.
//!
//! `object_store`'s listing is not used: it has no version ids, turns a folder marker into a file,
//! and rewrites or refuses unusual keys.

use percent_encoding::percent_decode_str;
use reqwest::Method;
use reqwest::header::HeaderMap;
use runyard_s3::{S3Client, xml};

use crate::download::read_document;
use crate::error::{RemoteError, retrying};
use crate::manifest::RemoteFile;

/// Pages through the current objects below a prefix, in the server's order.
pub(crate) struct BucketListing<'a> {
    client: &'a S3Client,
    prefix: &'a str,
    /// Whether to list with version ids. Cleared if the server lacks or denies that listing.
    has_versions: bool,
    /// The parameters that select the next page: none for the first, and `None` after the last.
    cursor: Option<Vec<(&'static str, String)>>,
}

impl<'a> BucketListing<'a> {
    pub(crate) fn new(client: &'a S3Client, prefix: &'a str, has_versions: bool) -> Self {
        Self { client, prefix, has_versions, cursor: Some(Vec::new()) }
    }

    /// Returns the next objects, with paths relative to the prefix, and without folder markers.
    pub(crate) async fn next_page(&mut self) -> Result<Option<Vec<RemoteFile>>, RemoteError> {
        let Some(cursor) = self.cursor.take() else { return Ok(None) };
        let mut page = retrying(|| self.request(&cursor)).await;
        if self.has_versions
            && cursor.is_empty()
            && page.as_ref().is_err_and(|error| !error.is_transient())
        {
            self.has_versions = false;
            page = retrying(|| self.request(&cursor)).await;
        }
        let page = page?;

        let invalid = |fault| RemoteError::invalid_response(&self.name(), fault);
        let is_encoded = xml::text(&page, "EncodingType").as_deref() == Some("url");
        let decoded_key = |element: &str, name: &str| {
            let text = xml::text(element, name)?;
            if !is_encoded {
                return Some(text);
            }
            percent_decode_str(&text.replace('+', " ")).decode_utf8().ok().map(String::from)
        };

        let mut files = Vec::new();
        for entry in xml::elements(&page, if self.has_versions { "Version" } else { "Contents" }) {
            let path = decoded_key(entry, "Key")
                .and_then(|key| Some(key.strip_prefix(self.prefix)?.to_owned()));
            let path = path.ok_or_else(|| invalid("a key is unreadable or outside the prefix"))?;
            let size = xml::text(entry, "Size").and_then(|size| size.parse().ok());
            let size: u64 = size.ok_or_else(|| invalid("an object has no size"))?;
            let is_folder_marker = size == 0 && (path.is_empty() || path.ends_with('/'));
            if is_folder_marker || xml::text(entry, "IsLatest").as_deref() == Some("false") {
                continue;
            }

            let etag = xml::text(entry, "ETag").map(|etag| etag.trim_matches('"').to_owned());
            let etag = etag.filter(|etag| !etag.is_empty());
            let etag = Some(etag.ok_or_else(|| invalid("an object has no ETag"))?);
            let version_id = xml::text(entry, "VersionId").filter(|id| is_immutable_version(id));
            let last_modified = xml::text(entry, "LastModified");
            files.push(RemoteFile { path, size, version_id, etag, sha256: None, last_modified });
        }

        if xml::text(&page, "IsTruncated").as_deref() == Some("true") {
            let next_cursor = if self.has_versions {
                vec![
                    ("key-marker", decoded_key(&page, "NextKeyMarker")),
                    ("version-id-marker", xml::text(&page, "NextVersionIdMarker")),
                ]
            } else {
                vec![("continuation-token", xml::text(&page, "NextContinuationToken"))]
            };
            let next_cursor =
                next_cursor.into_iter().filter_map(|(name, value)| Some((name, value?)));
            let next_cursor: Vec<_> = next_cursor.filter(|(_, value)| !value.is_empty()).collect();
            if next_cursor.is_empty() || next_cursor == cursor {
                return Err(invalid("the listing is incomplete and names no next page"));
            }
            self.cursor = Some(next_cursor);
        }
        Ok(Some(files))
    }

    async fn request(&self, cursor: &[(&'static str, String)]) -> Result<String, RemoteError> {
        let (listing_parameter, root_element) = if self.has_versions {
            (("versions", ""), "ListVersionsResult")
        } else {
            (("list-type", "2"), "ListBucketResult")
        };
        let mut query = vec![listing_parameter, ("prefix", self.prefix), ("encoding-type", "url")];
        for (name, value) in cursor {
            query.push((name, value));
        }

        let response = self.client.send(Method::GET, "", &query, HeaderMap::new()).await?;
        if !response.status().is_success() {
            return Err(self.client.response_error("list", self.prefix, response).await.into());
        }

        let page = read_document(response, &self.name()).await?;
        if xml::elements(&page, root_element).next().is_none() {
            return Err(RemoteError::invalid_response(&self.name(), "it is not an S3 listing"));
        }
        Ok(page)
    }

    fn name(&self) -> String {
        format!("s3://{}/{}", self.client.location().bucket, self.prefix)
    }
}

/// An object that was written while versioning was off has the id `null`, and can be overwritten.
pub(crate) fn is_immutable_version(id: &str) -> bool {
    !matches!(id, "" | "null")
}

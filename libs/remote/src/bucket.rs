//! One object, or all objects below a prefix, in an S3 bucket.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt, TryStreamExt, stream};
use reqwest::header::{HeaderMap, HeaderValue, IF_MATCH};
use reqwest::{Method, Response};
use runyard_pipeline::IncludeFilter;
use runyard_s3::{S3Client, S3Location, S3Settings, connect};

use crate::bucket_listing::{BucketListing, is_immutable_version};
use crate::download::{CONCURRENT_REQUESTS_MAX, ContentCheck, FileDownload, header, strong_etag};
use crate::error::{RemoteError, RemoteErrorKind, retrying};
use crate::manifest::{RemoteFile, RemoteManifest};

/// The paths of the objects that have their pinned content, each with the time of its last write.
pub(crate) type CurrentObjects = BTreeMap<String, Option<String>>;

pub(crate) struct BucketSource {
    client: S3Client,
    key: String,
    /// `key` as a folder: empty, or ending with `/`.
    prefix: String,
}

impl BucketSource {
    pub(crate) async fn new(
        bucket: &str,
        key: &str,
        env_variable: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, RemoteError> {
        let location = S3Location { bucket: bucket.to_owned(), prefix: String::new() };
        let settings = S3Settings::from_variables(env_variable)?;
        if settings.express_zone(bucket).is_some() {
            return Err(RemoteError::new(
                RemoteErrorKind::Invalid,
                format!("s3://{bucket} is a directory bucket, which can only hold the blob store"),
                "copy the data to a general purpose bucket",
            ));
        }
        let mut client = connect(&location, &settings)?;

        // AWS names a bucket's region in every answer, so the buckets of one project need not share
        // AWS_REGION. If this request fails, the next one reports why.
        if let Ok(response) = client.send(Method::HEAD, "", &[], HeaderMap::new()).await
            && !response.status().is_success()
            && let Some(region) = header(&response, "x-amz-bucket-region")
            && let Some(settings) = client.settings().in_region(region)
        {
            client = connect(&location, &settings)?;
        }

        let slash = if key.is_empty() || key.ends_with('/') { "" } else { "/" };
        Ok(Self { client, key: key.to_owned(), prefix: format!("{key}{slash}") })
    }

    /// Records the size, ETag and version of the object or of the selected objects below the prefix.
    pub(crate) async fn pin(
        &self,
        source: String,
        filter: &IncludeFilter,
    ) -> Result<RemoteManifest, RemoteError> {
        // Credentials can allow reading one object but not listing, or only listing and reading
        // below a prefix, so a refusal of one request is not yet an error.
        let mut refusal = None;
        let may_be_object = self.key != self.prefix;
        if may_be_object {
            match retrying(|| self.head(&self.key, None)).await {
                Ok(file) => return self.pin_object(source, without_write_time(file)).await,
                Err(error) if error.is_transient() => return Err(error),
                Err(error) if error.kind() == RemoteErrorKind::NotFound => {}
                Err(error) => refusal = Some(error),
            }
        }

        let with_versions = true;
        let mut listing = BucketListing::new(&self.client, &self.prefix, with_versions);
        let mut files = Vec::new();
        while let Some(page) = listing.next_page().await? {
            if !page.is_empty() {
                refusal = None;
            }
            files.extend(
                page.into_iter().filter(|file| filter.matches(&file.path)).map(without_write_time),
            );
        }
        drop_folder_markers(&mut files);
        refusal.map_or_else(|| RemoteManifest::for_folder(source, files), Err)
    }

    async fn pin_object(
        &self,
        source: String,
        file: RemoteFile,
    ) -> Result<RemoteManifest, RemoteError> {
        let with_versions = false;
        match BucketListing::new(&self.client, &self.prefix, with_versions).next_page().await {
            Ok(Some(page)) if !page.is_empty() => Err(RemoteError::new(
                RemoteErrorKind::Invalid,
                format!("{source} is both an object and a folder"),
                "end the name with `/` for the folder, or rename the object",
            )),
            Err(error) if error.is_transient() => Err(error),
            _ => RemoteManifest::for_file(source, file),
        }
    }

    async fn head(&self, key: &str, version_id: Option<&str>) -> Result<RemoteFile, RemoteError> {
        let response = self.request(Method::HEAD, key, version_id, HeaderMap::new()).await?;
        let size = header(&response, "content-length").and_then(|size| size.parse().ok());
        let (Some(size), Some(etag)) = (size, strong_etag(&response)) else {
            return Err(RemoteError::invalid_response(key, "it has no size or no ETag"));
        };

        let version_id =
            header(&response, "x-amz-version-id").filter(|id| is_immutable_version(id));
        Ok(RemoteFile {
            path: key.rsplit('/').next().unwrap_or(key).to_owned(),
            size,
            version_id: version_id.map(str::to_owned),
            etag: Some(etag.to_owned()),
            sha256: None,
            last_modified: header(&response, "last-modified").map(str::to_owned),
        })
    }

    /// Requests a version of an object. If the version has expired or may not be read, it requests
    /// the current object, which the caller accepts only with the pinned ETag.
    async fn request(
        &self,
        method: Method,
        key: &str,
        version_id: Option<&str>,
        headers: HeaderMap,
    ) -> Result<Response, RemoteError> {
        let query: Vec<_> = version_id.map(|id| ("versionId", id)).into_iter().collect();
        let mut response = self.client.send(method.clone(), key, &query, headers.clone()).await?;
        if version_id.is_some() && matches!(response.status().as_u16(), 400 | 403 | 404) {
            response = self.client.send(method, key, &[], headers).await?;
        }

        match response.status().as_u16() {
            200 | 206 => Ok(response),
            412 | 416 => {
                let name = format!("s3://{}/{key}", self.client.location().bucket);
                Err(RemoteError::changed(&name, "it was overwritten"))
            }
            _ => Err(self.client.response_error("read", key, response).await.into()),
        }
    }

    fn key_of(&self, manifest: &RemoteManifest, file: &RemoteFile) -> String {
        if manifest.is_file { self.key.clone() } else { format!("{}{}", self.prefix, file.path) }
    }

    pub(crate) fn prepare_download<'a>(
        &'a self,
        manifest: &RemoteManifest,
        file: &'a RemoteFile,
    ) -> FileDownload<'a> {
        let key = self.key_of(manifest, file);
        let etag = file.etag.clone().unwrap_or_default();
        let condition = HeaderValue::try_from(format!("\"{etag}\"")).ok();

        FileDownload {
            name: manifest.display_name_of(&file.path),
            size: Some(file.size),
            check: ContentCheck::Etag(etag),
            supports_range_requests: true,
            send: Box::new(move |mut headers| {
                if let Some(condition) = &condition {
                    headers.insert(IF_MATCH, condition.clone());
                }
                let key = key.clone();
                let version_id = file.version_id.as_deref();
                Box::pin(async move { self.request(Method::GET, &key, version_id, headers).await })
            }),
        }
    }

    /// Checks that the pinned objects can still be fetched. Only those that a listing does not
    /// confirm take a request each. The result lacks those that can be read only by version.
    pub(crate) async fn verify(
        &self,
        manifest: &RemoteManifest,
        files: Vec<&RemoteFile>,
    ) -> Result<CurrentObjects, RemoteError> {
        let is_same = |a: &RemoteFile, b: &RemoteFile| (a.size, &a.etag) == (b.size, &b.etag);
        let mut unconfirmed = BTreeMap::new();
        for file in files {
            unconfirmed.insert(file.path.as_str(), file);
        }

        let mut confirmed = CurrentObjects::new();
        let mut confirm = |current: RemoteFile| {
            if unconfirmed
                .get(current.path.as_str())
                .is_some_and(|pinned| is_same(pinned, &current))
            {
                unconfirmed.remove(current.path.as_str());
                confirmed.insert(current.path, current.last_modified);
            }
        };
        if manifest.is_file {
            // After an error, the request for the pinned version decides.
            match retrying(|| self.head(&self.key, None)).await {
                Ok(current) => confirm(current),
                Err(error) if error.is_transient() => return Err(error),
                Err(_) => {}
            }
        } else {
            let with_versions = false;
            let mut listing = BucketListing::new(&self.client, &self.prefix, with_versions);
            while let Some(page) = listing.next_page().await? {
                page.into_iter().for_each(&mut confirm);
            }
        }

        let unconfirmed: &[&RemoteFile] = &unconfirmed.into_values().collect::<Vec<_>>();
        let check = |index: usize| async move {
            let file = unconfirmed[index];
            let key = self.key_of(manifest, file);
            let change = match retrying(|| self.head(&key, file.version_id.as_deref())).await {
                Ok(current) if is_same(file, &current) => return Ok(()),
                Ok(_) => "it was overwritten",
                Err(error) if error.kind() == RemoteErrorKind::NotFound => "it is missing",
                Err(error) => return Err(error),
            };
            Err(RemoteError::changed(&manifest.display_name_of(&file.path), change))
        };
        stream::iter(0..unconfirmed.len())
            .map(Ok)
            .try_for_each_concurrent(CONCURRENT_REQUESTS_MAX, check)
            .await?;
        Ok(confirmed)
    }
}

/// A pin identifies content, whenever it was written.
fn without_write_time(file: RemoteFile) -> RemoteFile {
    RemoteFile { last_modified: None, ..file }
}

/// Drops the empty objects that have the name of a folder, with which some tools mark one.
fn drop_folder_markers(files: &mut Vec<RemoteFile>) {
    let folders = files
        .iter()
        .flat_map(|file| file.path.match_indices('/').map(|(end, _)| file.path[..end].to_owned()));
    let folders: BTreeSet<_> = folders.collect();
    files.retain(|file| file.size > 0 || !folders.contains(&file.path));
}

//! Pins, fetches and verifies any kind of source.

use std::path::Path;
use std::sync::Arc;

use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use runyard_pipeline::RemoteSource;
use runyard_s3::HttpClients;
use runyard_transport::task::blocking;
use tokio::sync::Semaphore;

use crate::bucket::BucketSource;
use crate::directory::{MOUNT_SCHEME, copy_pinned, path_of, verify_directory};
use crate::download::{CONCURRENT_REQUESTS_MAX, FetchContext};
use crate::error::{RemoteError, RemoteErrorKind};
use crate::https::{TOKEN_VARIABLE_PREFIX, UrlSource, token_variable};
use crate::hub::{HUB_VARIABLES, HubSource};
use crate::manifest::{RemoteFile, RemoteManifest, include_filter};

const S3_VARIABLES: [&str; 7] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SESSION_TOKEN",
    "AWS_REGION",
    "AWS_DEFAULT_REGION",
    "AWS_ENDPOINT_URL",
    "AWS_ENDPOINT_URL_S3",
];

/// Returns whether [`variables_for`] can return `name` for some source.
pub fn is_source_variable(name: &str) -> bool {
    S3_VARIABLES.contains(&name)
        || HUB_VARIABLES.contains(&name)
        || name.starts_with(TOKEN_VARIABLE_PREFIX)
}

/// Returns the variables that configure access to `source` and that a project may supply. Those
/// that name local files or switch on the metadata service are not among them.
pub fn variables_for(source: &RemoteSource) -> Vec<String> {
    match source {
        RemoteSource::S3 { .. } => S3_VARIABLES.map(str::to_owned).into(),
        RemoteSource::HuggingFace { .. } => HUB_VARIABLES.map(str::to_owned).into(),
        RemoteSource::Https { url, .. } => {
            url.parse().ok().and_then(|url| token_variable(&url)).into_iter().collect()
        }
    }
}

type VariableLookup = dyn Fn(&str) -> Option<String> + Send + Sync;

/// A client of S3, web servers and the Hugging Face Hub.
#[derive(Clone)]
pub struct RemoteClient {
    variables: Arc<VariableLookup>,
    http: HttpClients,
}

impl std::fmt::Debug for RemoteClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RemoteClient").finish_non_exhaustive()
    }
}

enum SourceClient {
    Bucket(BucketSource),
    Url(UrlSource),
    Hub(HubSource),
}

impl RemoteClient {
    /// Creates a client that takes credentials and endpoints from `variables`.
    pub fn new(variables: impl Fn(&str) -> Option<String> + Send + Sync + 'static) -> Self {
        let variables = move |name: &str| {
            Some(variables(name)?.trim().to_owned()).filter(|value| !value.is_empty())
        };
        Self { variables: Arc::new(variables), http: HttpClients::default() }
    }

    /// Records what `source` has now. Fails if `include` selects nothing, or selects a name that
    /// cannot be a path below a directory.
    pub async fn pin(
        &self,
        source: &RemoteSource,
        include: &[String],
    ) -> Result<RemoteManifest, RemoteError> {
        let filter = include_filter(include)?;
        let name = source.to_string();
        let variables = &*self.variables;

        let pinning: BoxFuture<'_, Result<RemoteManifest, RemoteError>> = Box::pin(async move {
            let manifest = match source {
                RemoteSource::S3 { bucket, key } => {
                    BucketSource::new(bucket, key, variables).await?.pin(name, &filter).await?
                }
                RemoteSource::Https { url, sha256 } => {
                    let source = UrlSource::new(&self.http, url, variables)?;
                    RemoteManifest::for_file(name, source.pin(sha256.as_deref()).await?)?
                }
                RemoteSource::HuggingFace { kind, repo, revision } => {
                    let source = HubSource::new(&self.http, *kind, repo, variables)?;
                    source.pin(name, revision, &filter).await?
                }
            };
            selected_files(&manifest, include)?;
            Ok(manifest)
        });
        pinning.await
    }

    /// Writes the selected files below `dir`, and reports each piece's size to `progress`. A file
    /// appears only when it is complete and verified. Fails with the name of a file that has
    /// changed, is missing or is truncated.
    pub async fn fetch(
        &self,
        manifest: &RemoteManifest,
        include: &[String],
        dir: &Path,
        progress: impl Fn(u64) + Send + Sync,
    ) -> Result<(), RemoteError> {
        let requests = Semaphore::new(CONCURRENT_REQUESTS_MAX);
        let context = &FetchContext { root: dir, request_permits: requests, progress: &progress };
        let fetching: BoxFuture<'_, Result<(), RemoteError>> = Box::pin(async move {
            let files = &selected_files(manifest, include)?;
            let created = tokio::fs::create_dir_all(dir).await;
            created.map_err(|error| RemoteError::disk("create", dir, &error))?;

            let indexes = stream::iter(0..files.len()).map(Ok);
            if let Some(mount) = manifest.source.strip_prefix(MOUNT_SCHEME) {
                let copy = |index: usize| {
                    copy_from_mount(manifest, Path::new(mount), files[index], context)
                };
                return indexes.try_for_each_concurrent(CONCURRENT_REQUESTS_MAX, copy).await;
            }

            let source = &self.open(manifest).await?;
            let save = |index: usize| async move {
                let file = files[index];
                let download = match source {
                    SourceClient::Bucket(source) => source.prepare_download(manifest, file),
                    SourceClient::Url(source) => source.prepare_download(file),
                    SourceClient::Hub(source) => source.prepare_download(manifest, file),
                };
                download.save(&file.path, context).await
            };
            indexes.try_for_each_concurrent(CONCURRENT_REQUESTS_MAX, save).await
        });
        fetching.await
    }

    /// Checks that a dataset version whose data was not copied to the blob store is unchanged: in a
    /// bucket without downloading it, and on a mount as [`verify_directory`] does.
    pub async fn verify(
        &self,
        manifest: &RemoteManifest,
        include: &[String],
    ) -> Result<(), RemoteError> {
        let verifying: BoxFuture<'_, Result<(), RemoteError>> = Box::pin(async move {
            let files = selected_files(manifest, include)?;
            if manifest.source.starts_with(MOUNT_SCHEME) {
                let manifest = manifest.clone();
                return blocking(move || verify_directory(&manifest)).propagate_panic().await;
            }

            let SourceClient::Bucket(source) = self.open(manifest).await? else {
                let cause = format!("{} cannot be verified in place", manifest.display_source());
                return Err(RemoteError::new(RemoteErrorKind::Invalid, cause, "fetch it instead"));
            };
            source.verify(manifest, files).await
        });
        verifying.await
    }

    async fn open(&self, manifest: &RemoteManifest) -> Result<SourceClient, RemoteError> {
        let sha256 = manifest.files.first().and_then(|file| file.sha256.as_deref());
        let sha256 = if manifest.source.starts_with("http") { sha256 } else { None };
        let source =
            RemoteSource::parse_with_sha256(&manifest.source, sha256).map_err(|error| {
                RemoteError::new(
                    RemoteErrorKind::Invalid,
                    error.to_string(),
                    "add the version again",
                )
            })?;

        let variables = &*self.variables;
        Ok(match source {
            RemoteSource::S3 { bucket, key } => {
                SourceClient::Bucket(BucketSource::new(&bucket, &key, variables).await?)
            }
            RemoteSource::Https { url, .. } => {
                SourceClient::Url(UrlSource::new(&self.http, &url, variables)?)
            }
            RemoteSource::HuggingFace { kind, repo, .. } => {
                SourceClient::Hub(HubSource::new(&self.http, kind, &repo, variables)?)
            }
        })
    }
}

/// Checks the manifest's paths, and returns the files that `include` selects. Only an empty
/// manifest may give none.
fn selected_files<'a>(
    manifest: &'a RemoteManifest,
    include: &[String],
) -> Result<Vec<&'a RemoteFile>, RemoteError> {
    manifest.check_paths()?;
    let filter = include_filter(include)?;
    let files: Vec<_> = manifest.files.iter().filter(|file| filter.matches(&file.path)).collect();
    if files.is_empty() && !manifest.files.is_empty() {
        let cause = format!("`include` selects no file of {}", manifest.display_source());
        return Err(RemoteError::new(RemoteErrorKind::NotFound, cause, "check the patterns"));
    }
    Ok(files)
}

async fn copy_from_mount(
    manifest: &RemoteManifest,
    mount: &Path,
    file: &RemoteFile,
    context: &FetchContext<'_>,
) -> Result<(), RemoteError> {
    let from = path_of(mount, manifest.is_file, file);
    let name = manifest.display_name_of(&file.path);
    let (pinned, root) = (file.clone(), context.root.to_owned());
    blocking(move || copy_pinned(&from, &name, &pinned, &root)).propagate_panic().await?;
    (context.progress)(file.size);
    Ok(())
}

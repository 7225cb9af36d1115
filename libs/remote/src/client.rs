//! Pins, fetches and verifies any kind of source.

use std::path::Path;
use std::sync::Arc;

use futures::future::BoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use runyard_pipeline::{IncludeFilter, RemoteSource};
use runyard_transport::task::blocking;
use tokio::sync::Semaphore;

use crate::bucket::{BucketSource, CurrentObjects};
use crate::directory::{MOUNT_SCHEME, copy_pinned, path_of};
use crate::download::{CONCURRENT_REQUESTS_MAX, FetchContext};
use crate::error::{RemoteError, RemoteErrorKind};
use crate::https::{TOKEN_VARIABLE_PREFIX, UrlSource, token_variable};
use crate::hub::{HUB_VARIABLES, HubSource};
use crate::local_copies::{LocalCopies, staged_name};
use crate::manifest::{RemoteFile, RemoteManifest, include_filter};
use crate::notices::Notices;
use crate::saved_logins::{CREDENTIAL_VARIABLES, SavedVariables, describe_login, saved_variables};
use crate::web::WebClient;

const S3_VARIABLES: [&str; 9] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SESSION_TOKEN",
    "AWS_REGION",
    "AWS_DEFAULT_REGION",
    "AWS_ENDPOINT_URL",
    "AWS_ENDPOINT_URL_S3",
    "AWS_REQUEST_PAYER",
    "AWS_SSE_CUSTOMER_KEY_BASE64",
];

/// Returns whether [`variables_for`] can return `name` for some source, with or without the prefix of
/// a connection.
pub fn is_source_variable(name: &str) -> bool {
    let is_named = |variable: &&str| {
        name.strip_suffix(*variable)
            .is_some_and(|prefix| prefix.is_empty() || prefix.ends_with('_'))
    };
    S3_VARIABLES.iter().chain(&HUB_VARIABLES).any(is_named)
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
    reads_saved_logins: bool,
    /// Whether the server has refused the saved login's credentials, so that only its settings apply.
    is_login_refused: bool,
    web: WebClient,
}

impl std::fmt::Debug for RemoteClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RemoteClient").finish_non_exhaustive()
    }
}

/// A write to a pinned object that has left the pinned content readable. Holds the object's name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ObjectChange {
    /// The object was overwritten or deleted, and can be read only by version.
    Superseded(String),
    /// The object has the pinned content, but may have had another in between.
    Rewritten(String),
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
        Self {
            variables: Arc::new(variables),
            reads_saved_logins: false,
            is_login_refused: false,
            web: WebClient::default(),
        }
    }

    /// Also uses the Hugging Face login and the AWS profile in the files that the variables lead to.
    /// Only a user's own command may do so.
    pub fn with_saved_logins(self) -> Self {
        Self { reads_saved_logins: true, ..self }
    }

    /// Passes lines for the user to `show`, such as that a rate limit is being waited out.
    pub fn with_notices(mut self, show: impl Fn(&str) + Send + Sync + 'static) -> Self {
        self.web.notices = Notices::new(show);
        self
    }

    /// Records what `source` has now. Fails if `include` selects nothing, or selects a name that
    /// cannot be a path below a directory.
    pub async fn pin(
        &self,
        source: &RemoteSource,
        include: &[String],
    ) -> Result<RemoteManifest, RemoteError> {
        self.pin_selected(source, &include_filter(include)?).await
    }

    /// Like [`Self::pin`]. Afterwards, `filter` knows which of its patterns match no file.
    pub async fn pin_selected(
        &self,
        source: &RemoteSource,
        filter: &IncludeFilter,
    ) -> Result<RemoteManifest, RemoteError> {
        let pinning = self.with_anonymous_fallback(Some(source), |client| {
            Box::pin(async move {
                let (name, variables) = (source.to_string(), client.variables_of(source));
                let manifest = match source {
                    RemoteSource::S3 { bucket, key } => {
                        BucketSource::new(bucket, key, variables).await?.pin(name, filter).await?
                    }
                    RemoteSource::Https { url, sha256 } => {
                        let source = UrlSource::new(&client.web, url, variables)?;
                        RemoteManifest::for_file(name, source.pin(sha256.as_deref()).await?)?
                    }
                    RemoteSource::HuggingFace { kind, repo, revision } => {
                        let source = HubSource::new(&client.web, *kind, repo, variables)?;
                        source.pin(name, revision, filter).await?
                    }
                };
                files_matching(&manifest, filter)?;
                Ok(manifest)
            })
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
        self.fetch_missing(manifest, include, dir, LocalCopies::default(), progress).await.map(drop)
    }

    /// Like [`Self::fetch`], but downloads only what `copies` lacks. Returns the number of files that
    /// were taken from there.
    pub async fn fetch_missing(
        &self,
        manifest: &RemoteManifest,
        include: &[String],
        dir: &Path,
        copies: LocalCopies,
        progress: impl Fn(u64) + Send + Sync,
    ) -> Result<usize, RemoteError> {
        let fetching: BoxFuture<'_, Result<usize, RemoteError>> = Box::pin(async move {
            let files: Vec<_> = selected_files(manifest, include)?.into_iter().cloned().collect();
            let file_count = files.len();
            let created = tokio::fs::create_dir_all(dir).await;
            created.map_err(|error| RemoteError::disk("create", dir, &error))?;

            let source = RemoteManifest {
                source: manifest.source.clone(),
                revision: manifest.revision.clone(),
                is_file: manifest.is_file,
                files: Vec::new(),
            };
            let local = Arc::new((copies, source, dir.to_owned()));
            let shared = local.clone();
            let reusing = blocking(move || {
                let (copies, source, dir) = &*shared;
                let changed = copies.take_unchanged(source, files, dir)?;
                let missing = copies.unstaged(source, &changed);
                Ok::<_, RemoteError>((changed, missing))
            });
            let (changed, missing) = reusing.propagate_panic().await?;

            let staging = local.0.staging.clone();
            let context = FetchContext {
                root: staging.as_deref().unwrap_or(dir),
                request_permits: Semaphore::new(CONCURRENT_REQUESTS_MAX),
                progress: &progress,
            };
            let (files, context, is_staged) = (&missing, &context, staging.is_some());
            let remote = manifest.source.parse().ok();
            let downloading = self.with_anonymous_fallback(remote.as_ref(), |client| {
                Box::pin(async move { client.download(manifest, files, context, is_staged).await })
            });
            downloading.await?;

            let moving = blocking(move || {
                let (copies, source, dir) = &*local;
                copies.take_staged(source, &changed, dir)
            });
            moving.propagate_panic().await?;
            Ok(file_count - missing.len())
        });
        fetching.await
    }

    async fn download(
        &self,
        manifest: &RemoteManifest,
        files: &[RemoteFile],
        context: &FetchContext<'_>,
        is_staged: bool,
    ) -> Result<(), RemoteError> {
        let path_of_copy = |file: &RemoteFile| {
            if is_staged { staged_name(manifest, file) } else { file.path.clone() }
        };
        let indexes = stream::iter(0..files.len()).map(Ok);
        if let Some(mount) = manifest.source.strip_prefix(MOUNT_SCHEME) {
            let copy = |index: usize| {
                let file = &files[index];
                copy_from_mount(manifest, Path::new(mount), file, path_of_copy(file), context)
            };
            return indexes.try_for_each_concurrent(CONCURRENT_REQUESTS_MAX, copy).await;
        }

        let source = &self.open(manifest).await?;
        let save = |index: usize| {
            let file = &files[index];
            let path = path_of_copy(file);
            async move {
                let download = match source {
                    SourceClient::Bucket(source) => source.prepare_download(manifest, file),
                    SourceClient::Url(source) => source.prepare_download(file),
                    SourceClient::Hub(source) => source.prepare_download(manifest, file),
                };
                download.save(&path, context).await
            }
        };
        indexes.try_for_each_concurrent(CONCURRENT_REQUESTS_MAX, save).await
    }

    /// Checks that a dataset version whose data was not copied to the blob store is unchanged in its
    /// bucket, without downloading it. For a mount, see [`verify_directory`](crate::verify_directory).
    pub async fn verify(
        &self,
        manifest: &RemoteManifest,
        include: &[String],
    ) -> Result<(), RemoteError> {
        self.current_objects(manifest, include).await.map(drop)
    }

    /// Records when each object in a bucket was last written, so that [`Self::find_change`] also
    /// notices a change that was undone. Fails like [`Self::verify`].
    pub async fn record_write_times(
        &self,
        manifest: &mut RemoteManifest,
    ) -> Result<(), RemoteError> {
        let mut current = self.current_objects(manifest, &[]).await?;
        for file in &mut manifest.files {
            file.last_modified = current.remove(&file.path).flatten();
        }
        Ok(())
    }

    /// Compares a bucket with a manifest that has write times. Fails like [`Self::verify`].
    pub async fn find_change(
        &self,
        manifest: &RemoteManifest,
    ) -> Result<Option<ObjectChange>, RemoteError> {
        let current = self.current_objects(manifest, &[]).await?;
        let name = |file: &RemoteFile| manifest.display_name_of(&file.path);
        if let Some(file) = manifest.files.iter().find(|file| !current.contains_key(&file.path)) {
            return Ok(Some(ObjectChange::Superseded(name(file))));
        }

        let rewritten =
            manifest.files.iter().find(|file| current.get(&file.path) != Some(&file.last_modified));
        Ok(rewritten.map(|file| ObjectChange::Rewritten(name(file))))
    }

    async fn current_objects(
        &self,
        manifest: &RemoteManifest,
        include: &[String],
    ) -> Result<CurrentObjects, RemoteError> {
        let verifying: BoxFuture<'_, Result<CurrentObjects, RemoteError>> = Box::pin(async move {
            let files = selected_files(manifest, include)?;
            let SourceClient::Bucket(source) = self.open(manifest).await? else {
                let cause = format!("{} cannot be verified in place", manifest.display_source());
                return Err(RemoteError::new(RemoteErrorKind::Invalid, cause, "fetch it instead"));
            };
            source.verify(manifest, files).await
        });
        verifying.await
    }

    /// Runs `operation` with this client. If the server refuses a saved login, runs it again without
    /// one, because an expired login must not make a public source unreadable.
    async fn with_anonymous_fallback<'a, T>(
        &self,
        source: Option<&RemoteSource>,
        operation: impl Fn(Self) -> BoxFuture<'a, Result<T, RemoteError>>,
    ) -> Result<T, RemoteError> {
        let refusal = match operation(self.clone()).await {
            Err(error) if error.kind() == RemoteErrorKind::Denied => error,
            result => return result,
        };
        let has_credentials = |source: &&RemoteSource| {
            let saved = self.saved_variables(source, &Notices::default());
            CREDENTIAL_VARIABLES.iter().any(|name| saved.contains_key(name))
        };
        let Some(source) = source.filter(has_credentials) else { return Err(refusal) };

        let login = describe_login(source, &*self.variables);
        match operation(Self { is_login_refused: true, ..self.clone() }).await {
            Ok(value) => {
                let warning = format!("warning: the server refused {login}, and needed no login");
                self.web.notices.show(&warning);
                Ok(value)
            }
            Err(error) if error.kind() == RemoteErrorKind::Disk => Err(error),
            Err(_) => {
                let cause = format!("with {login}: {}", refusal.cause());
                Err(RemoteError::new(refusal.kind(), cause, refusal.remedy()))
            }
        }
    }

    fn saved_variables(&self, source: &RemoteSource, notices: &Notices) -> SavedVariables {
        if !self.reads_saved_logins {
            return SavedVariables::new();
        }

        let mut saved = saved_variables(source, &*self.variables, notices);
        saved.retain(|name, _| !(self.is_login_refused && CREDENTIAL_VARIABLES.contains(name)));
        saved
    }

    /// Returns the variables for `source`, in which a saved login fills the gaps.
    fn variables_of(&self, source: &RemoteSource) -> Box<VariableLookup> {
        let variables = self.variables.clone();
        let saved = self.saved_variables(source, &self.web.notices);
        Box::new(move |name: &str| variables(name).or_else(|| saved.get(name).cloned()))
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

        let variables = self.variables_of(&source);
        Ok(match source {
            RemoteSource::S3 { bucket, key } => {
                SourceClient::Bucket(BucketSource::new(&bucket, &key, variables).await?)
            }
            RemoteSource::Https { url, .. } => {
                SourceClient::Url(UrlSource::new(&self.web, &url, variables)?)
            }
            RemoteSource::HuggingFace { kind, repo, .. } => {
                SourceClient::Hub(HubSource::new(&self.web, kind, &repo, variables)?)
            }
        })
    }
}

/// Checks the manifest's paths, and returns the files that `include` selects. Only an empty
/// manifest may give none.
/// Returns the files that `include` selects.
///
/// # Errors
/// Fails if a pattern is invalid, or if they select nothing.
pub fn selected_files<'a>(
    manifest: &'a RemoteManifest,
    include: &[String],
) -> Result<Vec<&'a RemoteFile>, RemoteError> {
    files_matching(manifest, &include_filter(include)?)
}

fn files_matching<'a>(
    manifest: &'a RemoteManifest,
    filter: &IncludeFilter,
) -> Result<Vec<&'a RemoteFile>, RemoteError> {
    manifest.check_paths()?;
    let files: Vec<_> = manifest.files.iter().filter(|file| filter.matches(&file.path)).collect();
    if files.is_empty() && !manifest.files.is_empty() {
        let cause = format!("`include` selects no file of {}", manifest.display_source());
        return Err(RemoteError::empty_selection(&cause, "check the patterns"));
    }
    Ok(files)
}

async fn copy_from_mount(
    manifest: &RemoteManifest,
    mount: &Path,
    file: &RemoteFile,
    path_of_copy: String,
    context: &FetchContext<'_>,
) -> Result<(), RemoteError> {
    let from = path_of(mount, manifest.is_file, file);
    let name = manifest.display_name_of(&file.path);
    let pinned = RemoteFile { path: path_of_copy, ..file.clone() };
    let root = context.root.to_owned();
    blocking(move || copy_pinned(&from, &name, &pinned, &root)).propagate_panic().await?;
    (context.progress)(file.size);
    Ok(())
}

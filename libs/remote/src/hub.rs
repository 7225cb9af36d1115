//! Repositories on the Hugging Face Hub.
//!
//! A `source` string is the input's `hf://` address, which manifests and errors show.

use std::collections::BTreeSet;

use reqwest::header::HeaderMap;
use ring::digest::{Context, SHA1_FOR_LEGACY_USE_ONLY, SHA256};
use runyard_pipeline::{HubRepoKind, IncludeFilter};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use url::Url;

use crate::download::{ContentCheck, FileDownload, header, read_document};
use crate::error::{RemoteError, RemoteErrorKind, retrying};
use crate::manifest::{RemoteFile, RemoteManifest, is_hex};
use crate::web::{WebClient, WebServer, resolve_server_link};

pub(crate) const HUB_VARIABLES: [&str; 2] = ["HF_TOKEN", "HF_ENDPOINT"];
const DEFAULT_ENDPOINT: &str = "https://huggingface.co";
/// The Hub answers 401 for a repository that does not exist, too.
const ACCESS_REMEDY: &str = "check the repository's name; for a private or gated one, set HF_TOKEN \
                             to the token of an account that has access";

pub(crate) struct HubSource {
    server: WebServer,
    endpoint: Url,
    kind: HubRepoKind,
    repo: String,
}

#[derive(Deserialize)]
struct RevisionInfo {
    sha: String,
}

#[derive(Deserialize)]
struct TreeEntry {
    r#type: String,
    path: String,
    #[serde(default)]
    size: u64,
    /// The git blob hash. For a file in LFS, it is the hash of the pointer.
    #[serde(default)]
    oid: String,
    lfs: Option<LfsObject>,
}

#[derive(Deserialize)]
struct LfsObject {
    /// The content's SHA-256.
    oid: String,
    size: u64,
}

impl HubSource {
    pub(crate) fn new(
        web: &WebClient,
        kind: HubRepoKind,
        repo: &str,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, RemoteError> {
        let [token, endpoint] = HUB_VARIABLES.map(variable);
        let endpoint = Url::parse(endpoint.as_deref().unwrap_or(DEFAULT_ENDPOINT)).ok();
        let endpoint = endpoint.filter(|url| matches!(url.scheme(), "http" | "https"));
        let endpoint = endpoint.ok_or_else(|| {
            let cause = "HF_ENDPOINT is not an HTTP URL";
            RemoteError::new(RemoteErrorKind::Invalid, cause, "write it as https://HOST")
        })?;

        let server = WebServer::new(web, &endpoint, token, ACCESS_REMEDY.to_owned())?;
        Ok(Self { server, endpoint, kind, repo: repo.to_owned() })
    }

    /// Resolves `revision` to a commit, and lists that commit's files.
    pub(crate) async fn pin(
        &self,
        source: String,
        revision: &str,
        filter: &IncludeFilter,
    ) -> Result<RemoteManifest, RemoteError> {
        let kind = if self.kind == HubRepoKind::Dataset { "datasets" } else { "models" };
        let url = self.url(&["api", kind], &["revision", revision]);
        let (RevisionInfo { sha: commit }, _) = retrying(|| self.page(&url, &source)).await?;
        if !is_hex(&commit, 40) || (is_hex(revision, 40) && revision != commit) {
            return Err(RemoteError::invalid_response(&source, "it does not name the commit"));
        }

        let mut url = self.url(&["api", kind], &["tree", &commit]);
        url.set_query(Some("recursive=true"));
        let mut files = Vec::new();
        let mut visited = BTreeSet::new();
        let mut next_url = Some(url);
        while let Some(url) = next_url {
            if !visited.insert(url.clone()) {
                return Err(RemoteError::invalid_response(&source, "its pages form a loop"));
            }
            let (entries, next_page_url): (Vec<TreeEntry>, _) =
                retrying(|| self.page(&url, &source)).await?;
            for entry in entries {
                if entry.r#type != "directory" && filter.matches(&entry.path) {
                    files.push(pinned_file(entry, &source)?);
                }
            }
            next_url = next_page_url;
        }

        Ok(RemoteManifest { revision: Some(commit), ..RemoteManifest::for_folder(source, files)? })
    }

    /// Returns a JSON document and the URL of the next page.
    async fn page<T: DeserializeOwned>(
        &self,
        url: &Url,
        source: &str,
    ) -> Result<(T, Option<Url>), RemoteError> {
        let response = self.server.get(url.clone(), source, HeaderMap::new()).await?;
        let next_url = header(&response, "link").and_then(next_link);
        let next_url =
            next_url.map(|link| resolve_server_link(response.url(), link, source)).transpose()?;

        let document = serde_json::from_str(&read_document(response, source).await?);
        let invalid = |_| RemoteError::invalid_response(source, "it is not the expected JSON");
        Ok((document.map_err(invalid)?, next_url))
    }

    pub(crate) fn prepare_download(
        &self,
        manifest: &RemoteManifest,
        file: &RemoteFile,
    ) -> FileDownload<'_> {
        let check = match file.sha256.clone() {
            Some(sha256) => ContentCheck::Hash(Box::new(Context::new(&SHA256)), sha256),
            None => {
                let mut hasher = Box::new(Context::new(&SHA1_FOR_LEGACY_USE_ONLY));
                hasher.update(format!("blob {}\0", file.size).as_bytes());
                ContentCheck::Hash(hasher, file.etag.clone().unwrap_or_default())
            }
        };

        let mut suffix = vec!["resolve", manifest.revision.as_deref().unwrap_or_default()];
        suffix.extend(file.path.split('/'));
        let prefix: &[&str] = if self.kind == HubRepoKind::Dataset { &["datasets"] } else { &[] };
        let url = self.url(prefix, &suffix);
        let name = manifest.display_name_of(&file.path);

        FileDownload {
            name: name.clone(),
            size: Some(file.size),
            check,
            supports_range_requests: true,
            send: Box::new(move |headers| {
                let (url, name) = (url.clone(), name.clone());
                Box::pin(async move { self.server.get(url, &name, headers).await })
            }),
        }
    }

    /// Returns the URL with the repository's name between two lists of path segments.
    fn url(&self, prefix: &[&str], suffix: &[&str]) -> Url {
        let mut url = self.endpoint.clone();
        if let Ok(mut segments) = url.path_segments_mut() {
            segments.pop_if_empty().extend(prefix).extend(self.repo.split('/')).extend(suffix);
        }
        url
    }
}

fn pinned_file(entry: TreeEntry, source: &str) -> Result<RemoteFile, RemoteError> {
    let TreeEntry { path, size, oid, lfs, .. } = entry;
    match lfs {
        Some(LfsObject { oid, size }) if is_hex(&oid, 64) => {
            Ok(RemoteFile { path, size, sha256: Some(oid), ..RemoteFile::default() })
        }
        None if is_hex(&oid, 40) => {
            Ok(RemoteFile { path, size, etag: Some(oid), ..RemoteFile::default() })
        }
        _ => {
            let cause = format!("the Hub gives no hash for `{path}` in {source}");
            Err(RemoteError::new(RemoteErrorKind::Denied, cause, ACCESS_REMEDY))
        }
    }
}

/// Returns the target of `rel="next"` in a `Link` header.
fn next_link(header: &str) -> Option<&str> {
    let mut links = header.split('<').filter_map(|link| link.split_once('>'));
    links
        .find(|(_, parameters)| parameters.replace('"', "").contains("rel=next"))
        .map(|(target, _)| target)
}

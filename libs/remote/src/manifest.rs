//! The list of files that a source had when it was pinned.

use ring::digest::{SHA256, digest};
use runyard_pipeline::IncludeFilter;
use serde::{Deserialize, Serialize};

use crate::error::{RemoteError, RemoteErrorKind};

const NAME_BYTES_MAX: usize = 255;
/// The blob store's limit on a path.
const PATH_BYTES_MAX: usize = 3_000;

/// Identifies the content of a source. Equal content at one source gives equal bytes, so a manifest
/// can be part of a cache key.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoteManifest {
    /// A [`runyard_pipeline::RemoteSource`] as it displays, or `mount:/PATH`.
    pub source: String,
    /// The commit of a Hugging Face repository.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<String>,
    /// Whether the source names the only entry of `files`, and not a folder.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_file: bool,
    /// Sorted by path.
    pub files: Vec<RemoteFile>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoteFile {
    /// Relative to the source.
    pub path: String,
    /// In bytes. Zero for a URL that is pinned by a given SHA-256, which takes no request.
    pub size: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version_id: Option<String>,
    /// Without quotes. For a file that the Hub keeps in git, its blob hash.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub etag: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sha256: Option<String>,
    /// When the object was written, as the bucket's server puts it. Only the manifest of a streamed
    /// input has it; see [`crate::RemoteClient::record_write_times`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_modified: Option<String>,
}

impl RemoteManifest {
    /// Size limit of an in-place version's manifest, which the coordinator reads into memory.
    pub const BYTES_MAX: u64 = 512 << 20;
    /// The name of a manifest in a tree.
    pub const FILE_NAME: &str = "manifest.json";

    /// Sorts and checks the files that a listing found.
    pub(crate) fn for_folder(
        source: String,
        mut files: Vec<RemoteFile>,
    ) -> Result<Self, RemoteError> {
        if files.is_empty() {
            let cause = format!("{source} has no files, or `include` selects none of them");
            let remedy = "check the name and the patterns";
            return Err(RemoteError::empty_selection(&cause, remedy));
        }

        files.sort_unstable_by(|a, b| a.path.cmp(&b.path));
        files.shrink_to_fit();
        let manifest = Self { source, files, ..Self::default() };
        manifest.check_paths()?;
        Ok(manifest)
    }

    pub(crate) fn for_file(source: String, file: RemoteFile) -> Result<Self, RemoteError> {
        Ok(Self { is_file: true, ..Self::for_folder(source, vec![file])? })
    }

    /// Returns the canonical JSON form.
    pub fn to_bytes(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("strings and numbers can be serialized")
    }

    /// Returns the JSON form for a stage that reads the files itself. Each file also has its `url`,
    /// which on the Hub names the commit. [`Self::from_bytes`] reads this form too.
    pub fn to_bytes_with_urls(&self) -> Vec<u8> {
        #[derive(Serialize)]
        struct FileWithUrl<'a> {
            url: String,
            #[serde(flatten)]
            file: &'a RemoteFile,
        }
        #[derive(Serialize)]
        struct ManifestWithUrls<'a> {
            source: &'a str,
            revision: Option<&'a str>,
            is_file: bool,
            files: Vec<FileWithUrl<'a>>,
        }

        let revision = self.revision.as_deref();
        let url = |path: &str| match revision {
            Some(commit) => format!("{}@{commit}/{path}", self.location()),
            None => self.display_name_of(path),
        };
        let files =
            self.files.iter().map(|file| FileWithUrl { url: url(&file.path), file }).collect();
        let manifest =
            ManifestWithUrls { source: &self.source, revision, is_file: self.is_file, files };
        serde_json::to_vec(&manifest).expect("strings and numbers can be serialized")
    }

    /// Parses a manifest, and checks that its paths stay inside a directory.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, RemoteError> {
        let manifest: Self = serde_json::from_slice(bytes).map_err(|error| {
            let cause = format!("invalid manifest of remote data: {error}");
            RemoteError::new(RemoteErrorKind::Invalid, cause, "add the version again")
        })?;
        manifest.check_paths()?;
        Ok(manifest)
    }

    pub fn total_bytes(&self) -> u64 {
        self.files.iter().fold(0, |sum, file| sum.saturating_add(file.size))
    }

    /// Returns a short identifier of the content: a commit, a single file's hash, version or ETag,
    /// or else the manifest's hash.
    pub fn content_id(&self) -> String {
        let file_pin = || {
            if !self.is_file {
                return None;
            }
            let file = self.files.first()?;
            let pins =
                [("sha256", &file.sha256), ("version", &file.version_id), ("etag", &file.etag)];
            pins.into_iter().find_map(|(kind, value)| Some(format!("{kind}:{}", value.as_ref()?)))
        };
        self.revision.clone().or_else(file_pin).unwrap_or_else(|| {
            format!("manifest:{}", hex::encode(digest(&SHA256, &self.to_bytes())))
        })
    }

    /// Returns the source without the revision of a Hugging Face repository.
    pub fn location(&self) -> &str {
        match self.source.split_once('@') {
            Some((repository, _)) if self.revision.is_some() => repository,
            _ => &self.source,
        }
    }

    /// Returns the source for messages. A URL's query can hold a signature.
    pub(crate) fn display_source(&self) -> &str {
        match self.source.split_once('?') {
            Some((url, _)) if url.starts_with("http") => url,
            _ => &self.source,
        }
    }

    /// Returns a file's full name for messages.
    pub(crate) fn display_name_of(&self, path: &str) -> String {
        let source = self.display_source();
        if self.is_file {
            source.to_owned()
        } else {
            format!("{}/{path}", source.strip_suffix('/').unwrap_or(source))
        }
    }

    /// Fails unless every file can be written below one directory without replacing another.
    pub(crate) fn check_paths(&self) -> Result<(), RemoteError> {
        let mut paths: Vec<&str> = self.files.iter().map(|file| file.path.as_str()).collect();
        paths.sort_unstable();

        for (index, path) in paths.iter().enumerate() {
            let mut folders = path.match_indices('/').map(|(end, _)| &path[..end]);
            let (path, fault) = if let Some(fault) = path_fault(path) {
                (*path, fault)
            } else if paths.get(index + 1) == Some(path) {
                (*path, "is listed twice")
            } else if let Some(file) = folders.find(|folder| paths.binary_search(folder).is_ok()) {
                (file, "is both a file and a folder")
            } else {
                continue;
            };
            return Err(RemoteError::new(
                RemoteErrorKind::Invalid,
                format!("`{path}` in {} {fault}", self.display_source()),
                "rename it, or leave it out with `include`",
            ));
        }
        Ok(())
    }
}

/// Returns why `path` cannot name a file below a directory.
pub(crate) fn path_fault(path: &str) -> Option<&'static str> {
    if path.len() > PATH_BYTES_MAX {
        return Some("is too long for a path");
    }
    path.split('/').find_map(|part| match part {
        "" => Some("starts or ends with `/`, or has two in a row"),
        "." | ".." => Some("has a `.` or `..` component"),
        _ if part.contains('\0') => Some("contains a NUL byte"),
        _ if part.len() > NAME_BYTES_MAX => Some("has a name longer than 255 bytes"),
        _ => None,
    })
}

pub(crate) fn is_hex(text: &str, digits: usize) -> bool {
    text.len() == digits && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

pub(crate) fn include_filter(include: &[String]) -> Result<IncludeFilter, RemoteError> {
    IncludeFilter::new(include)
        .map_err(|cause| RemoteError::new(RemoteErrorKind::Invalid, cause, "correct `include`"))
}

//! The data of a new version: where it comes from, and its upload.

use std::collections::HashSet;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use runyard_blobs::files::{
    ExcludedEntries, FileListing, RootDir, STAGING_DIR, ScanLimits, scan_paths,
    scan_user_path_excluding,
};
use runyard_blobs::tree::{TreeLimits, TreeSize};
use runyard_blobs::{FileEntry, PublishedTree, RelPath};
use runyard_client::{Client, CommandContext, data_transfer_error};
use runyard_errors::RefusalKind;
use runyard_errors::{CliError, CliErrorKind, ErrorContext as _, Result};
use runyard_output::{Progress, bytes, count, escape_controls};
use runyard_pipeline::{IncludeFilter, RemoteSource};
use runyard_remote::{RemoteManifest, pin_directory};
use runyard_types::Digest;

use super::placeholders::describe_placeholders;
use super::previous_download::IncrementalDownload;
use super::remote::{fetch_remote_files, remote_client, remote_error, temporary_dir};

/// The state of other tools, which is not data and may hold credentials.
pub(crate) const DEFAULT_EXCLUDES: [&str; 4] =
    [".git", ".dvc/", ".runyard/", "/.cache/huggingface/"];
const UPLOADS_MAX: u32 = 3;

/// The flags that select the files of a new version.
#[derive(Debug, Default, clap::Args)]
pub(crate) struct SelectionArgs {
    /// Leave out the files that match this gitignore pattern; repeatable
    #[arg(long, value_name = "GLOB")]
    exclude: Vec<String>,
    /// Take only the matching files of a bucket or a hub repository; repeatable
    #[arg(long, value_name = "GLOB")]
    include: Vec<String>,
}

impl SelectionArgs {
    pub(crate) fn is_empty(&self) -> bool {
        self.exclude.is_empty() && self.include.is_empty()
    }
}

/// The place that a new version comes from.
#[derive(Debug, PartialEq)]
pub(crate) enum DataSource {
    Local {
        path: PathBuf,
        exclude: Vec<String>,
    },
    /// Data that is downloaded and then stored.
    Remote {
        source: RemoteSource,
        include: Vec<String>,
    },
    /// Data that stays in its bucket; only a manifest is stored.
    InPlaceBucket(RemoteSource),
    InPlaceMount(PathBuf),
}

/// Files on this host that are ready to be uploaded.
pub(crate) struct PreparedData {
    /// Where the data came from. A hub repository is named with its commit.
    pub(crate) origin: String,
    /// Whether a file that only stands in for data is an error, and not a warning.
    pub(crate) refuses_placeholders: bool,
    path: PathBuf,
    files: PreparedFiles,
}

enum PreparedFiles {
    Local {
        exclude: Vec<String>,
    },
    /// A download, which is kept until the version has been added so that a retry can reuse it.
    Downloaded {
        files: Vec<RelPath>,
        download: Box<IncrementalDownload>,
    },
    Manifest {
        _dir: tempfile::TempDir,
        /// Describes the files of the location that only stand in for data.
        placeholders: Vec<String>,
    },
}

impl DataSource {
    /// Interprets the command's `PATH`.
    pub(crate) fn parse(text: &str, in_place: bool, selection: SelectionArgs) -> Result<Self> {
        let SelectionArgs { exclude, mut include } = selection;
        let remote = text.contains("://").then(|| text.parse::<RemoteSource>()).transpose();
        let remote = remote.map_err(|error| CliError::usage(error.to_string()))?;

        let usage_error = |error: &str, help: &str| Err(CliError::usage(error).help(help));
        match (remote, text.strip_prefix("mount:")) {
            _ if in_place && !(exclude.is_empty() && include.is_empty()) => usage_error(
                "--in-place versions a whole location",
                "name a narrower one, or select files with `include:` where the dataset is used",
            ),
            (Some(source @ RemoteSource::S3 { .. }), _) if in_place => {
                Ok(Self::InPlaceBucket(source))
            }
            (None, Some(path)) if in_place && path.starts_with('/') => {
                Ok(Self::InPlaceMount(path.into()))
            }
            _ if in_place => usage_error(
                "--in-place needs a location that the agents can read",
                "use s3://BUCKET/PREFIX, or mount:/PATH for a path that is the same on every node",
            ),
            (None, Some(_)) => usage_error(
                "a `mount:` path can only be a dataset with --in-place",
                "add --in-place, or leave out `mount:` to store a copy",
            ),
            (Some(source), _) => {
                include.extend(exclude.iter().map(|pattern| format!("!{pattern}")));
                Ok(Self::Remote { source, include })
            }
            (None, None) if !include.is_empty() => usage_error(
                "--include applies only to a bucket or a hub repository",
                "use --exclude for a local directory",
            ),
            (None, None) => {
                let exclude =
                    DEFAULT_EXCLUDES.into_iter().map(str::to_owned).chain(exclude).collect();
                Ok(Self::Local { path: text.into(), exclude })
            }
        }
    }

    /// Lists, hashes or downloads the data, as its kind requires. `kept` are the files to which it is
    /// appended.
    pub(crate) async fn prepare(
        self,
        client: &Client,
        env: &CommandContext,
        progress: &Progress,
        kept: &[&FileEntry],
    ) -> Result<PreparedData> {
        match self {
            Self::Local { path, exclude } => {
                // The upload checks the new files alone, and reports a scan that fails.
                let scan = || scan_user_path_excluding(&path, ScanLimits::default(), &exclude);
                if let Ok(listing) = tokio::task::block_in_place(scan) {
                    if path.is_dir() {
                        refuse_credentials(&listing, &exclude)?;
                    }
                    if !kept.is_empty() {
                        check_version_size(kept, listing.file_sizes().collect())?;
                    }
                }
                prepare_local(path, exclude)
            }
            Self::Remote { source, include } => {
                let filter = IncludeFilter::new(&include).map_err(CliError::usage)?;
                let pinned = remote_client(progress).pin_selected(&source, &filter).await;
                let manifest = pinned.map_err(|error| remote_error(&error))?;
                let candidate = format!("file of {}", origin_of(&manifest));
                if let Some(warning) =
                    filter.unmatched_warning("--include or --exclude", &candidate)
                {
                    env.printer.warn(&format!("warning: {}", escape_controls(&warning)));
                }
                check_version_size(
                    kept,
                    manifest.files.iter().map(|it| (&*it.path, it.size)).collect(),
                )?;
                prepare_download(client, manifest, &env.paths.cache, progress).await
            }
            Self::InPlaceBucket(source) => {
                progress.print_line(&format!("● listing {}", escape_controls(&source.to_string())));
                let pinned = remote_client(progress).pin(&source, /* include */ &[]).await;
                prepare_in_place(
                    pinned.map_err(|error| remote_error(&error))?,
                    /* mount */ None,
                )
            }
            Self::InPlaceMount(path) => {
                progress
                    .print_line(&format!("● hashing {}", escape_controls(&path.to_string_lossy())));
                let pinned = tokio::task::block_in_place(|| pin_directory(&path));
                prepare_in_place(pinned.map_err(|error| remote_error(&error))?, Some(&path))
            }
        }
    }
}

/// Fails if a file looks like credentials, unless a `!` pattern in `exclude` names such files.
fn refuse_credentials(listing: &FileListing, exclude: &[String]) -> Result<()> {
    let taken = exclude.iter().filter_map(|pattern| pattern.strip_prefix('!'));
    let is_json_file = |pattern: &str| pattern.ends_with(".json") && !pattern.contains('*');
    let taken = taken.filter(|it| is_json_file(it) || runyard_text::looks_like_credentials(it));
    let taken = Vec::from_iter(taken.map(str::to_owned));
    let filter = IncludeFilter::new(&taken).map_err(CliError::usage)?;
    let is_taken = |path: &RelPath| !taken.is_empty() && filter.matches(path.as_str());
    let Some(found) = listing.listed_credentials(is_taken) else { return Ok(()) };
    Err(CliError::usage(escape_controls(&format!("the folder has {found}"))).help(
        "move each away or leave it out with `--exclude FILE`; `--exclude '!FILE'` takes it, for all \
         of the project's viewers",
    ))
}

/// Fails if a version cannot hold the `added` paths and sizes, and the `kept` files at other paths.
fn check_version_size<'a>(kept: &[&'a FileEntry], added: Vec<(&'a str, u64)>) -> Result<()> {
    let replaced: HashSet<&str> = added.iter().map(|(path, _)| *path).collect();
    let kept = kept.iter().map(|file| (file.path.as_str(), file.size));
    let size = TreeSize::of_files(kept.filter(|(path, _)| !replaced.contains(path)).chain(added));
    size.check(&TreeLimits::default())
        .map_err(|error| data_transfer_error(error.into(), "no version was added"))
}

fn prepare_local(path: PathBuf, exclude: Vec<String>) -> Result<PreparedData> {
    let canonical_path = path
        .canonicalize()
        .context(CliErrorKind::NotFound, || format!("cannot open `{}`", path.display()))?;
    if canonical_path.join(STAGING_DIR).exists() {
        let error = format!("a pull into `{}` has not finished", path.display());
        let help = format!(
            "repeat the pull, or remove `{STAGING_DIR}` there to add the files as they are"
        );
        return Err(CliError::new(CliErrorKind::Conflict, error).help(help));
    }

    Ok(PreparedData {
        origin: canonical_path.display().to_string(),
        refuses_placeholders: false,
        path,
        files: PreparedFiles::Local { exclude },
    })
}

async fn prepare_download(
    client: &Client,
    pinned: RemoteManifest,
    cache: &Path,
    progress: &Progress,
) -> Result<PreparedData> {
    let path = cache.join("downloads").join(Digest::of(&pinned.to_bytes()).to_string());
    fs_err::create_dir_all(&path)
        .context(CliErrorKind::Failed, || "failed to create the download directory".into())?;
    let origin = origin_of(&pinned);

    let download = Box::new(IncrementalDownload::plan(client, pinned, cache).await);
    let mut manifest = download.changed_files();
    let files =
        manifest.files.iter().map(|file| RelPath::parse(&file.path)).collect::<Result<_, _>>();
    let files = files.context(CliErrorKind::Usage, || format!("cannot store {origin}"))?;

    // A file appears only once it is complete and verified.
    manifest.files.retain(|file| {
        !path.join(&file.path).metadata().is_ok_and(|metadata| metadata.len() == file.size)
    });
    let (file_count, size) =
        (count(manifest.files.len() as u64, "file"), bytes(manifest.total_bytes()));
    progress.print_line(&escape_controls(&format!(
        "● downloading {file_count}, {size}, from {origin} into {}",
        path.display()
    )));
    fetch_remote_files(&manifest, &path, progress).await?;
    let files = PreparedFiles::Downloaded { files, download };
    Ok(PreparedData { origin, refuses_placeholders: false, path, files })
}

fn origin_of(manifest: &RemoteManifest) -> String {
    let source_before = |separator| manifest.source.split(separator).next().unwrap_or_default();
    match &manifest.revision {
        Some(commit) => format!("{}@{commit}", source_before('@')),
        // A URL's query can hold a signature.
        None if manifest.source.starts_with("http") => source_before('?').to_owned(),
        None => manifest.source.clone(),
    }
}

fn prepare_in_place(manifest: RemoteManifest, mount: Option<&Path>) -> Result<PreparedData> {
    let sizes: Vec<_> = manifest.files.iter().map(|file| (file.path.as_str(), file.size)).collect();
    let open = |path: &str| {
        File::open(if manifest.is_file { mount?.to_owned() } else { mount?.join(path) }).ok()
    };
    let placeholders = tokio::task::block_in_place(|| describe_placeholders(&sizes, &open));

    let encoded = manifest.to_bytes();
    if encoded.len() as u64 > RemoteManifest::BYTES_MAX {
        let error = format!("the list of the files exceeds {}", bytes(RemoteManifest::BYTES_MAX));
        return Err(CliError::usage(error).help("name a narrower location"));
    }

    let dir = temporary_dir()?;
    let path = dir.path().join(RemoteManifest::FILE_NAME);
    fs_err::write(&path, encoded)
        .context(CliErrorKind::Failed, || "failed to write the manifest".into())?;
    let files = PreparedFiles::Manifest { _dir: dir, placeholders };
    Ok(PreparedData { origin: manifest.source, refuses_placeholders: false, path, files })
}

impl PreparedData {
    /// Uploads the files, and passes their tree's root to `register`.
    pub(crate) async fn upload_and_register<T>(
        &self,
        client: &Client,
        env: &CommandContext,
        progress: &Progress,
        register: impl AsyncFn(String) -> Result<T>,
    ) -> Result<(T, PublishedTree)> {
        let path = &self.path;
        let limits = ScanLimits::default();
        let list = || match &self.files {
            PreparedFiles::Local { exclude } => scan_user_path_excluding(path, limits, exclude),
            PreparedFiles::Downloaded { files, .. } => {
                scan_paths(RootDir::open(path)?, files, limits)
            }
            PreparedFiles::Manifest { .. } => scan_user_path_excluding(path, limits, &[]),
        };
        let placeholders = OnceLock::new();
        let printer = &env.printer;
        let scan = || {
            list().inspect(|listing| {
                placeholders.get_or_init(|| {
                    // Before the upload, which the user can still interrupt.
                    self.unmatched_exclude_warnings(listing).for_each(|line| printer.warn(&line));
                    self.placeholders_in(listing)
                });
            })
        };
        let canonical_path =
            matches!(self.files, PreparedFiles::Local { .. }).then(|| Path::new(&self.origin));

        let (mut uploads, mut new_bytes, mut uploaded_bytes) = (0, 0, 0);
        loop {
            let (mut tree, excluded) = client
                .upload_rejecting_changes(&scan, canonical_path, &env.paths, progress)
                .await?;
            uploads += 1;
            new_bytes += tree.new_bytes;
            uploaded_bytes += tree.uploaded_bytes;
            if uploads == 1 && excluded.count > 0 {
                env.printer.note(&escape_controls(&describe_excluded(&excluded)));
            }
            if let (1, Some(placeholders)) = (uploads, placeholders.get()) {
                self.object_to(placeholders, env)?;
            }

            if let PreparedFiles::Downloaded { download, .. } = &self.files {
                tree = download.add_unchanged_files(client, tree).await?;
            }
            match register(tree.root.to_string()).await {
                Err(error)
                    if uploads < UPLOADS_MAX && error.is_refusal(RefusalKind::IncompleteUpload) => {
                }
                Err(error) if error.kind == CliErrorKind::Unreachable => {
                    return Err(error.help(
                        "the version may have been added; repeating the command adds no second one",
                    ));
                }
                Err(error) => return Err(error),
                Ok(added) => {
                    let has_placeholders =
                        placeholders.get().is_some_and(|found| !found.is_empty());
                    if let Err(error) = self.finish_download(tree.root, has_placeholders) {
                        env.printer.warn(&format!("warning: {error}"));
                    }
                    return Ok((added, PublishedTree { new_bytes, uploaded_bytes, ..tree }));
                }
            }
        }
    }

    /// Removes a download that has become the tree `root`, and records it for the next one. Placeholders
    /// are found only in downloaded files, so a download that has any is not recorded.
    fn finish_download(&self, root: Digest, has_placeholders: bool) -> std::io::Result<()> {
        let PreparedFiles::Downloaded { download, .. } = &self.files else { return Ok(()) };
        fs_err::remove_dir_all(&self.path)?;
        if has_placeholders { Ok(()) } else { download.record(root) }
    }

    /// Returns a warning for each of the user's patterns that matches nothing in a local source.
    fn unmatched_exclude_warnings(&self, listing: &FileListing) -> impl Iterator<Item = String> {
        let patterns = match &self.files {
            PreparedFiles::Local { exclude } => exclude.as_slice(),
            PreparedFiles::Downloaded { .. } | PreparedFiles::Manifest { .. } => &[],
        };

        let given = patterns.iter().skip(DEFAULT_EXCLUDES.len());
        given.filter(|pattern| !listing.excluded.matched_patterns.contains(*pattern)).map(
            |pattern| {
                escape_controls(&format!(
                    "warning: the --exclude pattern `{pattern}` matches no file in {}",
                    self.path.display()
                ))
            },
        )
    }

    /// Describes the files that only stand in for data. Blocks.
    fn placeholders_in(&self, listing: &FileListing) -> Vec<String> {
        if let PreparedFiles::Manifest { placeholders, .. } = &self.files {
            return placeholders.clone();
        }

        let files = listing.files.iter();
        let mut sizes: Vec<_> = files.map(|file| (file.path.as_str(), file.stat.size)).collect();
        if let PreparedFiles::Downloaded { download, .. } = &self.files {
            sizes.extend(
                download.unchanged_files().iter().map(|file| (file.path.as_str(), file.size)),
            );
        }
        let open = |path: &str| listing.root.open_file(&RelPath::parse(path).ok()?).ok();
        describe_placeholders(&sizes, &open)
    }

    fn object_to(&self, placeholders: &[String], env: &CommandContext) -> Result<()> {
        if self.refuses_placeholders && !placeholders.is_empty() {
            let error = format!("no version was added: {}", placeholders.join(". "));
            return Err(CliError::usage(error).help(
                "fetch the data, leave the file out with --exclude, or add it with --allow-placeholders",
            ));
        }

        for message in placeholders {
            env.printer.warn(&format!("warning: {message}, and add the version again"));
        }
        Ok(())
    }
}

fn describe_excluded(excluded: &ExcludedEntries) -> String {
    let examples: Vec<&str> = excluded.examples.iter().map(RelPath::as_str).collect();
    match excluded.count - examples.len() as u64 {
        0 => format!("left out {}", examples.join(", ")),
        omitted => format!("left out {} and {omitted} more", examples.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn append_beyond_the_size_limit_is_refused_unless_it_replaces_files() {
        let (path, size) = (RelPath::parse("old").expect("a path"), 60 << 40);
        let chunks = runyard_blobs::tree::ContentRef { size, list_levels: 2, id: Digest::of(b"") };
        let old = FileEntry { path, executable: false, size, chunks };
        check_version_size(&[&old], vec![("old", 5 << 40)]).expect("it fits");
        let error = check_version_size(&[&old], vec![("new", 5 << 40)]).expect_err("65 TiB");
        assert!(error.render().contains("64 TiB"), "{}", error.render());
    }

    fn parse(text: &str, in_place: bool, include: &[&str], exclude: &[&str]) -> Result<DataSource> {
        let owned = |patterns: &[&str]| patterns.iter().map(ToString::to_string).collect();
        DataSource::parse(
            text,
            in_place,
            SelectionArgs { include: owned(include), exclude: owned(exclude) },
        )
    }

    #[test]
    fn flags_that_do_not_apply_to_the_source_are_refused() {
        for (parsed, remedy) in [
            (parse("data", true, &[], &[]), "mount:/PATH"),
            (parse("mount:data", true, &[], &[]), "mount:/PATH"),
            (parse("hf://org/name@main", true, &[], &[]), "s3://BUCKET"),
            (parse("mount:/data", false, &[], &[]), "add --in-place"),
            (parse("s3://bucket/a", true, &[], &["x"]), "narrower"),
            (parse("data", false, &["x"], &[]), "--exclude"),
        ] {
            let text = parsed.expect_err(remedy).render();
            assert!(text.contains(remedy), "{text}");
        }
        assert!(parse("gs://bucket/a", false, &[], &[]).is_err());
        let source = "s3://bucket/a".parse().expect("a source");
        let expected = DataSource::Remote { source, include: vec!["*.csv".into(), "!old".into()] };
        assert_eq!(parse("s3://bucket/a", false, &["*.csv"], &["old"]).expect("valid"), expected);
    }

    #[test]
    fn origin_has_the_commit_and_no_signature() {
        let origin = |source: &str, revision: Option<&str>| {
            origin_of(&RemoteManifest {
                source: source.into(),
                revision: revision.map(Into::into),
                ..Default::default()
            })
        };
        assert_eq!(origin("hf://org/name@main", Some("abc")), "hf://org/name@abc");
        assert_eq!(origin("https://example.com/m.bin?sig=1", None), "https://example.com/m.bin");
    }
}

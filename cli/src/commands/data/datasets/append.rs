//! `datasets add --append` and `--remove`: makes a version from the latest one.

use std::collections::{BTreeMap, BTreeSet};

use runyard_blobs::{FileEntry, TreeListing};
use runyard_client::{Client, CommandContext};
use runyard_errors::{CliError, CliErrorKind, Result};
use runyard_output::{count, escape_controls};
use runyard_pipeline::IncludeFilter;
use runyard_proto::v1;

use crate::commands::data::edited_tree::edited_tree;

/// How often the version is made again because another one was added meanwhile.
const CONFLICTS_MAX: u32 = 50;

/// A change to the latest version of a dataset.
pub(super) struct VersionEdit<'e> {
    pub(super) client: &'e Client,
    pub(super) name: &'e str,
    /// The `--remove` patterns.
    pub(super) remove: &'e [String],
    /// The listing of the version that was the latest before the upload.
    pub(super) first_base: Option<TreeListing>,
}

impl VersionEdit<'_> {
    /// Returns the version to start from, or `None` if an append creates the dataset.
    pub(super) async fn base(&self) -> Result<Option<v1::DatasetVersion>> {
        let name = self.name;
        let base = match super::fetch_page(self.client, name, "latest", 0).await {
            Err(error) if error.kind == CliErrorKind::NotFound && self.remove.is_empty() => None,
            dataset => dataset?.versions.pop(),
        };

        match base {
            Some(base) if !base.in_place.is_empty() => {
                let error = format!(
                    "cannot append to or remove from {name}@{}, whose files are in place at {}",
                    base.version,
                    escape_controls(&base.in_place)
                );
                Err(CliError::new(CliErrorKind::Conflict, error)
                    .help("change the files there, and add that location again with --in-place"))
            }
            base => Ok(base),
        }
    }

    /// Returns the files of `first_base` that are not removed.
    pub(super) fn kept_files(&self) -> Result<Vec<&FileEntry>> {
        let filter = IncludeFilter::new(self.remove).map_err(CliError::usage)?;
        let files = self.first_base.iter().flat_map(|base| &base.files);
        Ok(files.filter(|it| self.remove.is_empty() || !filter.matches(it.path.as_str())).collect())
    }

    /// Adds the version, with the files of the stored tree `appended_root`. `send` gets the new root
    /// and the number of its base, and the coordinator refuses it unless that is still the latest.
    pub(super) async fn apply(
        &self,
        env: &CommandContext,
        appended_root: Option<&str>,
        send: impl AsyncFn(String, u64) -> Result<v1::AddDatasetResponse>,
    ) -> Result<v1::AddDatasetResponse> {
        let appended = match appended_root {
            Some(root) => Some(self.client.tree_listing(root).await?),
            None => None,
        };
        if appended.as_ref().is_some_and(|tree| tree.files.is_empty()) {
            return Err(CliError::usage("there are no files to append").help("check the path"));
        }

        let mut base = self.base().await?;
        let mut conflicts = 0;
        loop {
            let filter = IncludeFilter::new(self.remove).map_err(CliError::usage)?;
            let base_number = base.as_ref().map_or(0, |base| base.version);
            let mut duplicates = None;
            let root = match &base {
                None => appended_root.unwrap_or_default().to_owned(),
                Some(base) => {
                    let listing = match &self.first_base {
                        Some(first) if first.root.to_string() == base.root => first,
                        _ => &self.client.tree_listing(&base.root).await?,
                    };
                    // A filter without patterns selects every file.
                    let is_removed = |path: &str| !self.remove.is_empty() && filter.matches(path);
                    let tree = edited_tree(listing, &is_removed, appended.as_ref())?;
                    self.client.upload_tree_nodes(&tree).await?;
                    duplicates = appended
                        .as_ref()
                        .and_then(|appended| duplicates_warning(listing, &is_removed, appended));
                    tree.root.to_string()
                }
            };

            let conflict = match send(root, base_number).await {
                Ok(response) => {
                    let candidate = format!("file of {}@{base_number}", self.name);
                    let unmatched = filter.unmatched_warning("--remove", &candidate);
                    for warning in unmatched.into_iter().chain(duplicates) {
                        env.printer.warn(&format!("warning: {warning}"));
                    }
                    return Ok(response);
                }
                Err(error) if error.kind == CliErrorKind::Conflict => error,
                Err(error) => return Err(error),
            };

            base = self.base().await?;
            conflicts += 1;
            let has_new_base = base.as_ref().map_or(0, |base| base.version) != base_number;
            if !has_new_base || conflicts == CONFLICTS_MAX {
                return Err(conflict);
            }
        }
    }
}

/// Returns a warning if appended files have the content of files that stay under other names, as after
/// an export that chooses random names.
fn duplicates_warning(
    base: &TreeListing,
    is_removed: &dyn Fn(&str) -> bool,
    appended: &TreeListing,
) -> Option<String> {
    let replaced: BTreeSet<_> = appended.files.iter().map(|file| &file.path).collect();
    let staying = base.files.iter().filter(|file| {
        file.size > 0 && !replaced.contains(&file.path) && !is_removed(file.path.as_str())
    });
    let staying: BTreeMap<_, _> = staying.map(|file| (file.chunks, &file.path)).collect();

    let mut duplicates =
        appended.files.iter().filter_map(|file| Some((&file.path, staying.get(&file.chunks)?)));
    let (new_path, old_path) = duplicates.next()?;
    Some(escape_controls(&format!(
        "the version has the content of {} twice, such as `{new_path}`, which equals `{old_path}`; to \
         replace files, also name the old ones with --remove",
        count(duplicates.count() as u64 + 1, "appended file")
    )))
}

//! The result of `datasets add` and `models add`.

use runyard_blobs::PublishedTree;
use runyard_client::{Client, CommandContext};
use runyard_dataset_diff::{ChangeKind, are_removals_moves, changes};
use runyard_errors::Result;
use runyard_output::{bytes, count, escape_controls};
use serde_json::{Value, json};

use super::remote::version_listing;

/// A version that was added, or that already had the content.
pub(crate) struct AddedVersion<'v> {
    pub(crate) name: &'v str,
    pub(crate) number: u64,
    pub(crate) existed: bool,
    pub(crate) files: u64,
    pub(crate) bytes: u64,
    /// Where the data stays if only its manifest is stored (`--in-place`); otherwise empty.
    pub(crate) in_place_location: &'v str,
    /// `None` if files were only removed.
    pub(crate) upload: Option<&'v PublishedTree>,
    /// The version exists even if the comparison has failed.
    pub(crate) changes: &'v Result<ChangeCounts>,
}

/// A version to compare.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StoredVersion<'v> {
    pub(crate) number: u64,
    pub(crate) root: &'v str,
    /// The bucket or mount that holds the data if only its manifest is stored; otherwise empty.
    pub(crate) in_place_location: &'v str,
}

/// How the files of a version differ from those of the previous one.
#[derive(Debug, Default)]
pub(crate) struct ChangeCounts {
    /// `None` for a first version, and if no version was added.
    pub(crate) previous: Option<u64>,
    added: u64,
    changed: u64,
    pub(crate) dropped: u64,
    /// Files of equal size whose checksums are of different kinds.
    uncompared: u64,
    /// `None` if the dropped files have only moved.
    pub(crate) first_dropped: Option<String>,
}

impl ChangeCounts {
    /// Compares the listings of two versions. `files` is the number that `new` has.
    pub(crate) async fn between(
        client: &Client,
        previous: Option<StoredVersion<'_>>,
        new: StoredVersion<'_>,
        files: u64,
    ) -> Result<Self> {
        let Some(previous) = previous else { return Ok(Self { added: files, ..Self::default() }) };
        let old = version_listing(client, previous.root, previous.in_place_location).await?;
        let new = version_listing(client, new.root, new.in_place_location).await?;

        let mut counts = Self { previous: Some(previous.number), ..Self::default() };
        let changes = changes(&old, &new);
        for change in &changes {
            match change.kind {
                ChangeKind::Added => counts.added += 1,
                ChangeKind::Modified => counts.changed += 1,
                ChangeKind::Unknown => counts.uncompared += 1,
                ChangeKind::Removed => {
                    counts.dropped += 1;
                    counts.first_dropped.get_or_insert_with(|| change.path.to_owned());
                }
            }
        }
        if are_removals_moves(&changes) {
            counts.first_dropped = None;
        }
        Ok(counts)
    }

    fn describe(&self, name: &str) -> Option<String> {
        let Self { changed, dropped, .. } = self;
        let uncompared = match self.uncompared {
            0 => String::new(),
            files => format!(", {files} not comparable"),
        };
        Some(format!(
            "since {name}@{}: {} added, {changed} changed, {dropped} dropped{uncompared}",
            self.previous?,
            count(self.added, "file")
        ))
    }
}

impl AddedVersion<'_> {
    /// Prints a summary on stderr, and on stdout `NAME@VERSION`, or `document` with the outcome's
    /// fields added.
    pub(crate) fn print(&self, env: &CommandContext, mut document: Value) -> Result<()> {
        let reference = format!("{}@{}", self.name, self.number);
        let size = format!("{}, {}", count(self.files, "file"), bytes(self.bytes));
        let stored = self.upload.filter(|_| self.in_place_location.is_empty());
        let new_bytes = stored.map_or(0, |upload| upload.new_bytes);
        env.printer.note(&match (self.existed, self.in_place_location) {
            (true, _) => {
                format!("✓ {reference} already has this content ({size}); no version was added")
            }
            (false, "") => format!("✓ added {reference}: {size}, {} new", bytes(new_bytes)),
            (false, location) => {
                format!("✓ added {reference}: {size}, in place at {}", escape_controls(location))
            }
        });
        match self.changes.as_ref().map(|counts| counts.describe(self.name)) {
            Ok(Some(line)) => env.printer.note(&line),
            Ok(None) => {}
            Err(error) => env.printer.warn(&format!(
                "warning: cannot tell which files {reference} changes or drops: {}",
                escape_controls(error.message())
            )),
        }

        if !env.printer.is_structured_format() {
            return env.printer.write_stdout(format!("{reference}\n").as_bytes());
        }

        let counts = self.changes.as_ref().ok();
        document["name"] = json!(self.name);
        document["existed"] = json!(self.existed);
        document["new_bytes"] = json!(new_bytes);
        document["uploaded_bytes"] = json!(self.upload.map_or(0, |upload| upload.uploaded_bytes));
        document["previous_version"] = json!(counts.and_then(|counts| counts.previous));
        document["added_files"] = json!(counts.map(|counts| counts.added));
        document["changed_files"] = json!(counts.map(|counts| counts.changed));
        document["dropped_files"] = json!(counts.map(|counts| counts.dropped));
        document["uncompared_files"] = json!(counts.map(|counts| counts.uncompared));
        env.printer.show_if_structured(&document)
    }
}

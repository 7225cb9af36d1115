//! Lists the files that differ between two code snapshots, and writes their unified diffs.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use runyard_blobs::store::StoreSource;
use runyard_blobs::tree::read_file;
use runyard_blobs::{Tree, TreeFile};
use runyard_proto::v1::FileChange;
use runyard_support::error_chain;
use runyard_types::ByteSize;
use similar::TextDiff;

/// A larger file gets no diff.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// Limits on all diffs of one response.
const DIFF_BYTES_MAX: usize = 1 << 20;
const READ_BYTES_MAX: u64 = 32 << 20;
const DURATION_MAX: Duration = Duration::from_secs(5);

/// What the diffs of one response may still use.
#[derive(Debug)]
pub(super) struct DiffBudget {
    diff_bytes: usize,
    read_bytes: u64,
    deadline: Instant,
}

impl DiffBudget {
    pub(super) fn new() -> Self {
        let deadline = Instant::now() + DURATION_MAX;
        Self { diff_bytes: DIFF_BYTES_MAX, read_bytes: READ_BYTES_MAX, deadline }
    }
}

/// A path whose file differs. A snapshot stores a symlink as a copy, so files are all it has.
#[derive(Debug, Clone, Copy)]
pub(super) struct ChangedFile<'a> {
    path: &'a str,
    before: Option<&'a TreeFile>,
    after: Option<&'a TreeFile>,
}

/// Returns the files that were added, changed or removed, sorted by path.
pub(super) fn changed_files<'a>(before: &'a Tree, after: &'a Tree) -> Vec<ChangedFile<'a>> {
    let mut files = BTreeMap::new();
    for file in &before.files {
        let path = file.path.as_str();
        files.insert(path, ChangedFile { path, before: Some(file), after: None });
    }
    for file in &after.files {
        let path = file.path.as_str();
        let added = ChangedFile { path, before: None, after: None };
        files.entry(path).or_insert(added).after = Some(file);
    }
    files.into_values().filter(|file| file.before != file.after).collect()
}

impl ChangedFile<'_> {
    /// Describes the change, with its diff if there is a `budget`. Blocks.
    pub(super) fn to_message(
        self,
        chunks: &StoreSource<'_>,
        budget: Option<&mut DiffBudget>,
    ) -> FileChange {
        let change = match (self.before, self.after) {
            (None, _) => "added",
            (_, None) => "removed",
            (Some(_), Some(_)) => "changed",
        };
        let (diff, diff_note) = match budget.map(|budget| self.diff(chunks, budget)) {
            Some(Ok(diff)) => (diff, String::new()),
            Some(Err(note)) => (String::new(), note),
            None => Default::default(),
        };
        FileChange { path: self.path.to_owned(), change: change.to_owned(), diff, diff_note }
    }

    /// Returns the hunks of the unified diff, or why there are none.
    fn diff(self, chunks: &StoreSource<'_>, budget: &mut DiffBudget) -> Result<String, String> {
        let over_budget = || {
            "no diff, because the comparison has reached its limit; download the code with `runyard \
             artifacts get RUN --code`"
                .to_owned()
        };
        let sizes = [self.before, self.after].map(|file| file.map_or(0, |file| file.size));
        if sizes.iter().any(|size| *size > FILE_BYTES_MAX) {
            return Err(format!("no diff, because it is larger than {}", ByteSize(FILE_BYTES_MAX)));
        }
        if Instant::now() >= budget.deadline {
            return Err(over_budget());
        }
        budget.read_bytes =
            budget.read_bytes.checked_sub(sizes.iter().sum()).ok_or_else(over_budget)?;

        let (before, after) = (read_text(chunks, self.before)?, read_text(chunks, self.after)?);
        if before == after {
            let is_mode_change = self.before.is_some() && self.after.is_some();
            let note =
                if is_mode_change { "only its executable bit differs" } else { "it is empty" };
            return Err(note.to_owned());
        }

        // At the deadline, the diff is still correct, but may be longer than necessary.
        let lines = TextDiff::configure().deadline(budget.deadline).diff_lines(&before, &after);
        let diff = lines.unified_diff().to_string();
        budget.diff_bytes = budget.diff_bytes.checked_sub(diff.len()).ok_or_else(over_budget)?;
        Ok(diff)
    }
}

fn read_text(chunks: &StoreSource<'_>, file: Option<&TreeFile>) -> Result<String, String> {
    let Some(file) = file else { return Ok(String::new()) };
    let bytes = read_file(chunks, file, FILE_BYTES_MAX)
        .map_err(|error| format!("failed to read it: {}", error_chain(&error)))?;

    let text = String::from_utf8(bytes).ok().filter(|text| !text.contains('\0'));
    text.ok_or_else(|| "no diff, because it is not text".to_owned())
}

//! Writes the labelled rows that an input's `rows:` selects from a version of a captured dataset.

use std::io;
use std::path::Path;
use std::sync::Arc;

use runyard_capture::{
    Extent, KeyExclusion, RowRange, SCHEMA_FILE, Selection, TableFile, UPLOADS_FOLDER, file_span,
    select_rows,
};
use runyard_pipeline::{
    ExcludedKeys, Input, PinnedCapture, Preparation, RowSelector, RowSpan, SelectedRows,
};
use runyard_types::TimestampMs;

use super::{host_error, input_path, warn, write_output_value};
use crate::fault::WorkerFailure;

/// Names the uploads that the agent has left out of the stage's input, each followed by a NUL.
pub(crate) const WITHHELD_UPLOADS_FILE: &str = "withheld-uploads";
/// Names those of them that the agent must add to the output, in the same way.
pub(crate) const SELECTED_UPLOADS_FILE: &str = "selected-uploads";

/// Runs a select stage, and returns a summary.
pub(super) fn select(preparation: &Preparation) -> Result<String, WorkerFailure> {
    let (input, capture) = (&preparation.input, preparation.capture.clone().unwrap_or_default());
    let selector = input.rows.ok_or_else(|| WorkerFailure::system_error("no rows to select"))?;
    let output = Path::new(Preparation::FILES);
    let outcome = match input_path(Preparation::FILES) {
        Some(version) => {
            let withheld = fs_err::read_to_string(WITHHELD_UPLOADS_FILE).map_err(host_error)?;
            write_selection(&version, &withheld, selector, &capture, output)?
        }
        None => {
            fs_err::create_dir(output).map_err(host_error)?;
            Err("nothing has been captured to it yet".to_owned())
        }
    };

    let source = &input.source;
    let uploads = outcome.iter().flat_map(|selection| &selection.uploads);
    let uploads: String = uploads.flat_map(|path| [path.as_str(), "\0"]).collect();
    fs_err::write(SELECTED_UPLOADS_FILE, uploads).map_err(host_error)?;
    match outcome {
        Ok(Selection { rows: count, span, warnings, .. }) => {
            warn((!warnings.is_empty()).then(|| format!("{source}: {}", warnings.join("; "))))?;
            let (oldest, newest) = (TimestampMs(span.first_ms), TimestampMs(span.last_ms));
            let rows = SelectedRows { count, oldest, newest };
            for (key, value) in rows.to_values() {
                write_output_value(key, &value.to_string())?;
            }
            Ok(format!("selected {rows}"))
        }
        Err(reason) if input.optional => {
            warn(Some(format!("the optional input from {source} is an empty folder: {reason}")))?;
            Ok("selected no rows".to_owned())
        }
        Err(reason) => Err(WorkerFailure::user_failure(format!(
            "`{selector}` selects nothing from {source}: {reason}. With `optional: true`, the stage \
             gets an empty folder instead"
        ))),
    }
}

/// Creates the folder `output` with the selected rows of the folder `version`, and with their uploads
/// unless those are `withheld`. The inner error says why there are no rows.
pub(super) fn write_selection(
    version: &Path,
    withheld: &str,
    selector: RowSelector,
    capture: &PinnedCapture,
    output: &Path,
) -> Result<Result<Selection, String>, WorkerFailure> {
    let mut names = names_in(version).map_err(host_error)?;
    if names.iter().any(|name| name == UPLOADS_FOLDER) {
        for day in names_in(&version.join(UPLOADS_FOLDER)).map_err(host_error)? {
            let folder = format!("{UPLOADS_FOLDER}/{day}");
            let files = names_in(&version.join(&folder)).map_err(host_error)?;
            names.extend(files.iter().map(|name| format!("{folder}/{name}")));
        }
    }
    names.extend(withheld.split_terminator('\0').map(str::to_owned));
    fs_err::create_dir(output).map_err(host_error)?;

    let exclusion = selector.exclude_keys.zip(capture.key.as_deref());
    let range = RowRange {
        skip_last: selector.skip_last.map(extent),
        last: selector.last.map(extent),
        min_score: selector.min_score.map(|score| score.to_f64()),
        labels: capture.labels.as_ref(),
        version_time_ms: capture.version_time_ms,
        exclusion: exclusion
            .map(|(keys, key)| KeyExclusion { key, of_newer_rows: keys == ExcludedKeys::Newer }),
    };
    let mut open = |name: &str| -> io::Result<TableFile<'static>> {
        Ok(TableFile::Shared(Arc::new(fs_err::read(version.join(name))?)))
    };
    let mut write = |name: &str, bytes: &[u8]| fs_err::write(output.join(name), bytes);

    match select_rows(&names, range, &mut open, &mut write) {
        Ok(selection) => {
            for path in selection.uploads.iter().filter(|_| withheld.is_empty()) {
                let copy = output.join(path);
                fs_err::create_dir_all(copy.parent().unwrap_or(output)).map_err(host_error)?;
                fs_err::copy(version.join(path), copy).map_err(host_error)?;
            }
            Ok(Ok(selection))
        }
        Err(error) if error.is_empty_selection() => Ok(Err(error.to_string())),
        Err(error) if error.is_bad_input() => Err(WorkerFailure::user_failure(error.to_string())),
        Err(error) => Err(WorkerFailure::system_error(error.to_string())),
    }
}

fn names_in(folder: &Path) -> io::Result<Vec<String>> {
    let entries = fs_err::read_dir(folder)?;
    entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
}

fn extent(span: RowSpan) -> Extent {
    match span {
        RowSpan::Duration(duration) => Extent::Millis(duration.0),
        RowSpan::Share(share) => Extent::Share(f64::from(share) / f64::from(RowSpan::WHOLE)),
        RowSpan::Count(count) => Extent::Rows(count),
    }
}

/// Returns whether `input` is optional, and its `folder` has no rows.
pub(super) fn is_empty_selection(input: &Input, folder: &Path) -> bool {
    input.optional && fs_err::read_dir(folder).is_ok_and(|mut entries| entries.next().is_none())
}

/// Returns the columns of captured rows that hold neither a field of the request nor the label, and
/// none for other data. They differ between any two periods or revisions, so they show no drift.
pub(super) fn bookkeeping_columns(folder: &Path) -> Result<Vec<String>, WorkerFailure> {
    // The first file has every column, in a version and in a selection.
    let entries = fs_err::read_dir(folder).into_iter().flatten().flatten();
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    let captured = names.filter(|name| name == SCHEMA_FILE || file_span(name).is_some());
    let Some(first_file) = captured.min() else { return Ok(Vec::new()) };

    let bytes = fs_err::read(folder.join(first_file)).map_err(host_error)?;
    let schema = runyard_capture::Schema::read(TableFile::Memory(&bytes))
        .map_err(|error| WorkerFailure::system_error(error.to_string()))?;

    let names = schema.columns().map(|(name, _)| name).filter(|name| {
        *name != runyard_capture::columns::LABEL
            && runyard_capture::columns::request_field(name).is_none()
    });
    Ok(names.map(str::to_owned).collect())
}

//! Measures what a submission would upload, without uploading anything.

use std::path::Path;

use runyard_blobs::files::{ScanLimits, scan_code, scan_user_path};
use runyard_blobs::{MeasuredTree, TransferError};
use runyard_errors::Result;
use runyard_output::Progress;

use super::Client;
use super::upload::{canonical_folder, checked_input_path, transfer_error};
use crate::paths::CliPaths;

/// Returns the total size in bytes of the code in `folder` and the `file:` inputs. Reads only file
/// metadata.
pub fn source_size<'p>(folder: &Path, inputs: impl IntoIterator<Item = &'p String>) -> Result<u64> {
    let folder = canonical_folder(folder)?;
    let code = scan_code(&folder, ScanLimits::default()).map_err(|error| {
        let failure_message = format!("failed to read the code in `{}`", folder.display());
        transfer_error(TransferError::File(error), &failure_message)
    })?;

    let mut bytes = code.bytes();
    for path in inputs {
        let input = scan_user_path(&checked_input_path(&folder, path)?, ScanLimits::default())
            .map_err(|error| {
                transfer_error(TransferError::File(error), &format!("failed to read `file:{path}`"))
            })?;
        bytes += input.bytes();
    }
    Ok(bytes)
}

impl Client {
    /// Measures the code that `upload_code_snapshot` would upload.
    pub async fn measure_code(
        &self,
        folder: &Path,
        paths: &CliPaths,
        progress: &Progress,
    ) -> Result<MeasuredTree> {
        let folder = canonical_folder(folder)?;
        let (label, kind, input_name) = ("reading", "code", "code");
        let (bar, uploader) =
            self.uploader_with_bar(label, kind, &folder, input_name, paths, progress)?;
        let measured = uploader.measure_code(&folder).await;
        bar.finish();
        measured.map_err(|error| {
            transfer_error(error, &format!("failed to read the code in `{}`", folder.display()))
        })
    }

    /// Measures the `file:` input that `upload_input` would upload.
    pub async fn measure_input(
        &self,
        folder: &Path,
        path: &str,
        paths: &CliPaths,
        progress: &Progress,
    ) -> Result<MeasuredTree> {
        let folder = canonical_folder(folder)?;
        let input_path = checked_input_path(&folder, path)?;
        let (bar, uploader) =
            self.uploader_with_bar("reading", "input", &folder, path, paths, progress)?;
        let measured = uploader.measure_user_path(&input_path).await;
        bar.finish();
        measured.map_err(|error| transfer_error(error, &format!("failed to read `file:{path}`")))
    }
}

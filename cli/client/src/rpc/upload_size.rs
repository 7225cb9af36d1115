//! What a submission would send, with nothing sent.

use std::path::Path;

use runyard_blobs::files::{ScanLimits, scan_code, scan_named};
use runyard_blobs::{MeasuredTree, TransferError};
use runyard_errors::Result;
use runyard_output::Progress;

use super::Client;
use super::upload::{named, transfer, whole};
use crate::paths::CliPaths;

/// Bytes of the code in a folder and of `file:` inputs, by a look at their sizes alone.
pub fn source_size<'p>(folder: &Path, inputs: impl IntoIterator<Item = &'p String>) -> Result<u64> {
    let folder = whole(folder)?;
    let code = scan_code(&folder, ScanLimits::default()).map_err(|error| {
        let tried = format!("cannot read the code in `{}`", folder.display());
        transfer(TransferError::File(error), &tried)
    })?;
    let mut bytes = code.bytes();
    for path in inputs {
        let input = scan_named(&named(&folder, path)?, ScanLimits::default()).map_err(|error| {
            transfer(TransferError::File(error), &format!("cannot read `file:{path}`"))
        })?;
        bytes += input.bytes();
    }
    Ok(bytes)
}

impl Client {
    /// The code in a folder, as `send_code` would send it.
    pub async fn measure_code(
        &self,
        folder: &Path,
        paths: &CliPaths,
        progress: &Progress,
    ) -> Result<MeasuredTree> {
        let folder = whole(folder)?;
        let (bar, uploader) = self.uploader("reading", "code", &folder, "code", paths, progress)?;
        let measured = uploader.measure_code(&folder).await;
        bar.finish();
        measured.map_err(|error| {
            transfer(error, &format!("cannot read the code in `{}`", folder.display()))
        })
    }

    /// A `file:` input, as `send_input` would send it.
    pub async fn measure_input(
        &self,
        folder: &Path,
        path: &str,
        paths: &CliPaths,
        progress: &Progress,
    ) -> Result<MeasuredTree> {
        let folder = whole(folder)?;
        let named = named(&folder, path)?;
        let (bar, uploader) = self.uploader("reading", "input", &folder, path, paths, progress)?;
        let measured = uploader.measure_named(&named).await;
        bar.finish();
        measured.map_err(|error| transfer(error, &format!("cannot read `file:{path}`")))
    }
}

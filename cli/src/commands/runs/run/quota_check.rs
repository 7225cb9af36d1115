//! Checks that a submission fits the project's storage quota before anything is uploaded.

use std::collections::BTreeSet;
use std::path::Path;

use runyard_client::{Client, CommandContext, source_size};
use runyard_errors::Result;
use runyard_output::Progress;

/// Fails if the code in `folder`, or one of the `file:` inputs, would exceed the project's storage
/// quota.
pub(super) async fn check(
    client: &Client,
    env: &CommandContext,
    progress: &Progress,
    folder: &Path,
    inputs: &BTreeSet<String>,
) -> Result<()> {
    let Some(quota) = client.storage_quota().await? else { return Ok(()) };
    if source_size(folder, inputs)? <= quota.free_bytes() {
        return Ok(());
    }

    // Only the compressed size of new data counts, and measuring it requires reading the files.
    // Data shared by code and inputs is uploaded once, so only the largest part is a certain lower
    // bound. The store itself rejects any excess.
    let mut needed = client.measure_code(folder, &env.paths, progress).await?.packed_bytes;
    for path in inputs {
        let input = client.measure_input(folder, path, &env.paths, progress).await?;
        needed = needed.max(input.packed_bytes);
    }
    let remedy = "find large uploads with `runyard plan` and exclude code files in .runyardignore";
    quota.check(needed, "new code and inputs", remedy)
}

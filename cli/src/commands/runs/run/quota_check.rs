//! Checks that a submission fits the project's storage quota before anything is uploaded.

use std::collections::BTreeSet;
use std::path::Path;

use runyard_client::{Client, CommandContext, retry, source_size};
use runyard_errors::{CliError, Result};
use runyard_output::{Progress, bytes};
use runyard_proto::v1;

/// Fails if the code in `folder`, or one of the `file:` inputs, would exceed the project's storage
/// quota.
pub(super) async fn check(
    client: &Client,
    env: &CommandContext,
    progress: &Progress,
    folder: &Path,
    inputs: &BTreeSet<String>,
) -> Result<()> {
    let quotas = retry(|| {
        let mut fleet = client.fleet();
        async move { fleet.list_quotas(v1::ListQuotasRequest {}).await }
    })
    .await?;
    let quota = quotas.items.into_iter().find(|quota| quota.name == client.project);
    // `stored_bytes` is the quota's limit, if it has one.
    let Some((used, limit)) =
        quota.and_then(|quota| Some((quota.stored_bytes_used, quota.stored_bytes?)))
    else {
        return Ok(());
    };

    // If the quota is already used up, let the coordinator reject the upload: its error says whom
    // to ask.
    if used >= limit || source_size(folder, inputs)? <= limit - used {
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
    if needed <= limit - used {
        return Ok(());
    }

    let project = &client.project;
    let (needed, used, limit) = (bytes(needed), bytes(used), bytes(limit));
    Err(CliError::failed(format!(
        "storage quota exceeded: project {project} uses {used} of its {limit} in the blob store and needs \
         {needed} more for new code and inputs; nothing was uploaded"
    ))
    .help(format!(
        "ask an admin to raise the quota with `runyard quota set {project} --stored SIZE`, or find large \
         uploads with `runyard plan` and exclude code files in .runyardignore"
    )))
}

//! Compares an upload with the project's storage quota before it starts.

use runyard_errors::{CliError, Result};
use runyard_output::bytes;
use runyard_proto::v1;

use super::{Client, retry};

/// A project's storage quota, of which some is left.
#[derive(Debug)]
pub struct StorageQuota {
    project: String,
    used: u64,
    limit: u64,
}

impl Client {
    /// Returns `None` if there is no quota, or if it is used up. The coordinator then rejects an upload
    /// at once, and its error says whom to ask.
    pub async fn storage_quota(&self) -> Result<Option<StorageQuota>> {
        let quotas = retry(|| {
            let mut fleet = self.fleet();
            async move { fleet.list_quotas(v1::ListQuotasRequest {}).await }
        })
        .await?;
        Ok(quotas.items.into_iter().find(|quota| quota.name == self.project).and_then(|quota| {
            let (used, limit) = (quota.stored_bytes_used, quota.stored_bytes?);
            (used < limit).then_some(StorageQuota { project: quota.name, used, limit })
        }))
    }
}

impl StorageQuota {
    pub fn free_bytes(&self) -> u64 {
        self.limit - self.used
    }

    /// Fails unless `needed` bytes for `subject` fit. `remedy` is the alternative to a larger quota.
    pub fn check(&self, needed: u64, subject: &str, remedy: &str) -> Result<()> {
        if needed <= self.free_bytes() {
            return Ok(());
        }

        let project = &self.project;
        let (needed, used, limit) = (bytes(needed), bytes(self.used), bytes(self.limit));
        Err(CliError::failed(format!(
            "storage quota exceeded: project {project} uses {used} of its {limit} in the blob store and needs \
             {needed} more for {subject}; nothing was uploaded"
        ))
        .help(format!(
            "ask an admin to raise the quota with `runyard quota set {project} --stored SIZE`, or {remedy}"
        )))
    }
}

//! Reads the changes that a lost cluster's audit logs have recorded, for a restore.

use std::collections::BTreeSet;
use std::error::Error;
use std::path::{Path, PathBuf};

use runyard_blobs::store::StoreFiles;
use runyard_datadir::blob_dir::parse_location;
use runyard_support::error_chain;
use runyard_types::FrozenText;
use runyard_types::states::AuditResult;
use serde::Serialize;

use super::bucket_copies::AUDIT_FOLDER;
use super::shared_copies::AuditLocation;
use super::{AuditQuery, AuditRecord, files};

/// Prefixes of the audited calls that leave nothing to repeat, such as logins and reads.
const NOT_CHANGES: &[&str] = &[
    "/",
    "GET ",
    "Agent/",
    "Blobs/",
    "Workers/",
    "Fleet/Audit",
    "Fleet/Backup",
    "Fleet/CreateLoginCode",
    "Fleet/FinishLogin",
    "Fleet/NodeCache",
    "Fleet/TransferLeader",
    "Models/Get",
    "Repositories/PollRepository",
    "Storage/CheckStorage",
];

/// What is left of a cluster's audit logs.
#[derive(Debug, Default, Serialize)]
pub struct SurvivingAudit {
    /// The places from which a log was read. Empty if none was found.
    pub sources: Vec<String>,
    /// The known reasons why `changes` is incomplete.
    pub gaps: Vec<String>,
    /// The changes that succeeded or may have, oldest first.
    pub changes: Vec<AuditRecord>,
}

impl SurvivingAudit {
    /// Reads the changes since `since_ms` from the copies in a shared blob store and from coordinators'
    /// own `folders`. A failure becomes a gap, because it must not stop a restore. Blocks.
    pub fn read(shared_store: Option<&str>, folders: &[PathBuf], since_ms: u64) -> Self {
        let mut audit = Self::default();
        let mut locations =
            shared_store.map_or(Ok(Vec::new()), copies_in).unwrap_or_else(|error| {
                audit.gaps.push(format!("cannot read the blob store: {}", error_chain(&*error)));
                Vec::new()
            });
        for folder in folders {
            if files::list_files(folder).is_ok_and(|files| files.is_empty()) {
                audit.gaps.push(format!("{} has no audit files", folder.display()));
            } else {
                locations.push(AuditLocation::Folder(folder.clone()));
            }
        }

        let query = AuditQuery { since_ms, ..AuditQuery::default() };
        locations.iter().for_each(|location| audit.add_log(location, &query));

        // A record can be in both a log and its copy.
        let mut seen = BTreeSet::new();
        audit.changes.retain(|record| seen.insert((record.at_ms, record.request.clone())));
        audit.changes.sort_by_key(|record| record.at_ms);
        audit
    }

    fn add_log(&mut self, location: &AuditLocation, query: &AuditQuery) {
        let mut dropped = 0_u64;
        let result = location.read(query, |record| {
            if FrozenText::AuditRecordsDropped.is_in(&record.message) {
                dropped += u64::from(record.times);
            } else if is_change(&record) {
                self.changes.push(record);
            }
            true
        });

        let place = location.describe();
        if dropped > 0 {
            self.gaps.push(format!("{place} lacks {dropped} records that were dropped under load"));
        }
        match result {
            Ok(()) => self.sources.push(place),
            Err(error) => self.gaps.push(format!("cannot read {place}: {}", error_chain(&error))),
        }
    }
}

/// Lists the copies of all coordinators, including those that joined after the backup.
fn copies_in(store: &str) -> Result<Vec<AuditLocation>, Box<dyn Error>> {
    let files = StoreFiles::from_environment(&parse_location(Path::new(store))?)?;
    let names = files.list_dirs(AUDIT_FOLDER)?;
    let peers = names.iter().filter_map(|name| u64::from_str_radix(name, 16).ok());
    Ok(peers.map(|peer| AuditLocation::for_mirror(&files, peer)).collect())
}

fn is_change(record: &AuditRecord) -> bool {
    let is_check = FrozenText::AuditedCheck.is_in(&record.message)
        || FrozenText::AuditedDryRun.is_in(&record.message);
    (record.result == AuditResult::Ok || record.result == AuditResult::Left)
        && !is_check
        && !NOT_CHANGES.iter().any(|prefix| record.call.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rpc_policy::{AuditField, RPCS};

    #[test]
    fn flag_that_makes_a_call_change_nothing_ends_its_record() {
        for policy in RPCS {
            let is_misplaced = policy
                .audit_fields
                .iter()
                .rev()
                .skip(1)
                .any(|field| matches!(field, AuditField::Flag(_, "check_only" | "dry_run")));
            assert!(
                !is_misplaced,
                "a restore would list a dry run of {} as a change",
                policy.name()
            );
        }
    }

    #[test]
    fn later_changes_of_all_logs_are_merged_once_and_gaps_are_named() {
        let store = tempfile::tempdir().expect("a folder");
        let write = |folder: &str, records: &[AuditRecord]| {
            files::AuditFileWriter::new(store.path().join(folder)).write(records);
        };
        let record = |at_ms, call: &str, result: &str| AuditRecord {
            at_ms,
            call: call.into(),
            result: result.into(),
            ..AuditRecord::default()
        };
        let first = [
            record(1, "Fleet/SetUser", "ok"),
            record(6, "Fleet/RemoveUser", "refused"),
            record(7, "Fleet/Backup", "ok"),
            record(9, "Models/Rollback", "ok"),
        ];
        let message = FrozenText::AuditRecordsDropped.to_string();
        let dropped = AuditRecord { message, times: 3, ..record(9, "", "failed") };
        write("own", &first);
        write("audit/000000000000000a", &first);
        write("audit/000000000000000b", &[record(8, "Fleet/RevokeToken", "left"), dropped]);

        let folders = ["own", "mistyped"].map(|name| store.path().join(name));
        let audit = SurvivingAudit::read(store.path().to_str(), &folders, 5);
        let calls = Vec::from_iter(audit.changes.iter().map(|record| record.call.as_str()));
        assert_eq!(calls, ["Fleet/RevokeToken", "Models/Rollback"]);
        assert_eq!((audit.sources.len(), audit.gaps.len()), (3, 2), "{audit:?}");
    }
}

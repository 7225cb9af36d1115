//! Finds the references that the leader has given a check stage, and fetches those that are versioned
//! in place.

use std::collections::BTreeMap;
use std::path::PathBuf;

use runyard_checks::DriftReference;
use runyard_pipeline::{DriftBaseline, Input, PinnedCapture, Preparation, ReferenceSlot};
use runyard_remote::{RemoteClient, RemoteErrorKind};
use tokio::runtime::Runtime;

use super::select::write_selection;
use super::{input_path, read_manifest_input, remote_error};
use crate::fault::WorkerFailure;

/// The references of an input's `drift` checks.
#[derive(Debug, Default)]
pub(super) struct References<'a> {
    pub(super) available: BTreeMap<&'a DriftBaseline, DriftReference>,
    /// Among them the reason for each reference that is not available.
    pub(super) warnings: Vec<String>,
    /// Whether a reference was not found at its source, where it may yet be restored.
    pub(super) has_failed_fetch: bool,
}

impl<'a> References<'a> {
    /// # Errors
    /// Fails if a named version is unavailable, or if credentials or a retry could help.
    pub(super) fn load(
        preparation: &'a Preparation,
        client: &RemoteClient,
        runtime: &Runtime,
    ) -> Result<Self, WorkerFailure> {
        let input = &preparation.input;
        let mut references = Self::default();
        for (position, baseline) in input.drift_baselines().into_iter().enumerate() {
            let slot = ReferenceSlot(position);
            let warning = std::env::var(slot.warning_variable()).ok();
            let not_given = || WorkerFailure::system_error(format!("{baseline} was not prepared"));
            let Ok(label) = std::env::var(slot.label_variable()) else {
                references.warnings.push(warning.ok_or_else(not_given)?);
                continue;
            };

            let found = if input_path(&slot.manifest_input()).is_some() {
                fetch(slot, input, client, runtime).map_err(|failure| {
                    let reason = format!("`drift` cannot read {label}: {}", failure.reason);
                    WorkerFailure { reason, ..failure }
                })?
            } else {
                select(slot, preparation, input_path(&slot.files_input()).ok_or_else(not_given)?)?
            };
            let path = match found {
                ReferenceFiles::At(path) => path,
                ReferenceFiles::Gone(cause) if baseline.is_required() => {
                    return Err(WorkerFailure::user_failure(format!(
                        "`drift` cannot read {label}: {cause}; name another version with `against`"
                    )));
                }
                ReferenceFiles::Gone(cause) => {
                    let warning = format!("drift was not checked against {label}: {cause}");
                    references.warnings.push(warning);
                    references.has_failed_fetch = true;
                    continue;
                }
            };

            references.warnings.extend(warning);
            references.available.insert(baseline, DriftReference { label, path });
        }
        Ok(references)
    }
}

enum ReferenceFiles {
    At(PathBuf),
    /// The source no longer has them, or has none that the input includes. Holds the cause.
    Gone(String),
}

/// Applies the input's `rows:` to the reference in `folder`, if that is a whole captured version.
fn select(
    slot: ReferenceSlot,
    preparation: &Preparation,
    folder: PathBuf,
) -> Result<ReferenceFiles, WorkerFailure> {
    let time_ms = std::env::var(slot.unselected_variable()).ok().and_then(|it| it.parse().ok());
    let Some((selector, version_time_ms)) = preparation.input.rows.zip(time_ms) else {
        return Ok(ReferenceFiles::At(folder));
    };

    let copy = PathBuf::from(slot.files_input());
    let capture =
        PinnedCapture { version_time_ms, ..preparation.capture.clone().unwrap_or_default() };
    let outcome = write_selection(&folder, /* withheld */ "", selector, &capture, &copy)?;
    Ok(outcome.map_or_else(ReferenceFiles::Gone, |_| ReferenceFiles::At(copy)))
}

/// Copies the included files of a reference that is versioned in place into the working directory.
fn fetch(
    slot: ReferenceSlot,
    input: &Input,
    client: &RemoteClient,
    runtime: &Runtime,
) -> Result<ReferenceFiles, WorkerFailure> {
    let mut manifest = read_manifest_input(&slot.manifest_input())?;
    if manifest.source.starts_with("mount:") {
        // Only the input's path has been checked against the agent's allowlist.
        let Some(mount) = input_path(&slot.files_input()) else {
            return Ok(ReferenceFiles::Gone("its directory no longer exists".to_owned()));
        };
        manifest.source = format!("mount:{}", mount.display());
    }

    let copy = PathBuf::from(slot.files_input());
    let fetched = runtime.block_on(client.fetch(&manifest, &input.include, &copy, |_| {}));
    match fetched {
        Ok(()) => Ok(ReferenceFiles::At(copy)),
        Err(error)
            if matches!(error.kind(), RemoteErrorKind::Changed | RemoteErrorKind::NotFound) =>
        {
            Ok(ReferenceFiles::Gone(error.cause().to_owned()))
        }
        Err(error) => Err(remote_error(&error, input)),
    }
}

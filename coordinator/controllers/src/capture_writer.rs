//! What the leader knows only in memory about its writes to captured datasets.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use runyard_types::{DatasetName, ProjectName};
use tokio::sync::{MutexGuard as AsyncMutexGuard, OwnedMutexGuard};

/// How long the controller leaves a dataset alone after it has failed to make a version.
const FAILURE_PAUSE: Duration = Duration::from_secs(10);

pub type CaptureKey = (ProjectName, DatasetName);

/// What a dataset's owner should know about the making of its versions.
#[derive(Debug, Default)]
pub(crate) struct CaptureWarnings {
    /// A `key` that no row has, and the warning about it.
    pub(crate) missing_key: Option<(String, String)>,
    /// The last warning from joining feedback.
    pub(crate) feedback: Option<String>,
}

#[derive(Debug, Default)]
pub struct CaptureWriter {
    /// A project makes one version at a time. The controller's slots and `label_table` bound the total.
    turns: Mutex<BTreeMap<ProjectName, Arc<tokio::sync::Mutex<()>>>>,
    /// One table of labels is in memory at a time.
    label_table: tokio::sync::Mutex<()>,
    /// When and why the last try failed, for each dataset that is still due for a version.
    failures: Mutex<BTreeMap<CaptureKey, (Instant, String)>>,
    warnings: Mutex<BTreeMap<CaptureKey, CaptureWarnings>>,
}

impl CaptureWriter {
    /// Waits until no other version of `project` is being made.
    pub(crate) async fn take_turn(&self, project: &ProjectName) -> OwnedMutexGuard<()> {
        let turn = {
            let mut turns = self.turns.lock().unwrap_or_else(PoisonError::into_inner);
            Arc::clone(turns.entry(project.clone()).or_default())
        };
        turn.lock_owned().await
    }

    /// Waits until no other table of labels is being received or joined.
    pub async fn label_table_slot(&self) -> AsyncMutexGuard<'_, ()> {
        self.label_table.lock().await
    }

    pub fn failure(&self, key: &CaptureKey) -> Option<String> {
        self.lock_failures().get(key).map(|(_, reason)| reason.clone())
    }

    pub(crate) fn has_just_failed(&self, key: &CaptureKey) -> bool {
        self.lock_failures().get(key).is_some_and(|(at, _)| at.elapsed() < FAILURE_PAUSE)
    }

    pub(crate) fn set_failure(&self, key: &CaptureKey, reason: Option<String>) {
        let mut failures = self.lock_failures();
        match reason {
            Some(reason) => failures.insert(key.clone(), (Instant::now(), reason)),
            None => failures.remove(key),
        };
    }

    /// Forgets the failures of all datasets but `due`.
    pub(crate) fn retain_failures(&self, due: &[CaptureKey]) {
        self.lock_failures().retain(|key, _| due.contains(key));
    }

    /// Takes the warnings of a new version. One about feedback stays until there is another.
    pub(crate) fn update_warnings(&self, key: &CaptureKey, new: CaptureWarnings) {
        let mut warnings = self.warnings.lock().unwrap_or_else(PoisonError::into_inner);
        let feedback = new.feedback.or_else(|| warnings.remove(key)?.feedback);
        warnings.insert(key.clone(), CaptureWarnings { feedback, ..new });
    }

    /// Returns the warnings for a dataset whose `capture.key` is now `key_field`.
    pub fn warnings(&self, key: &CaptureKey, key_field: Option<&str>) -> Vec<String> {
        let warnings = self.warnings.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(CaptureWarnings { missing_key, feedback }) = warnings.get(key) else {
            return Vec::new();
        };

        let missing_key = missing_key.iter().filter(|(field, _)| Some(field.as_str()) == key_field);
        let feedback = feedback.iter().map(|it| format!("the last problem with feedback: {it}"));
        missing_key.map(|(_, warning)| warning.clone()).chain(feedback).collect()
    }

    fn lock_failures(&self) -> MutexGuard<'_, BTreeMap<CaptureKey, (Instant, String)>> {
        self.failures.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

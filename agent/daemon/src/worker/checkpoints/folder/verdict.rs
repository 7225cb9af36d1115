//! Decides whether the files that a stage has written form a complete save. No I/O.
//!
//! The evidence, from strongest to weakest: a marker that the writer creates last, the same files
//! as in the previous save, and a time without writes.

use super::manifest::SavePattern;
use super::names::{self, FileRole, file_name, parent};
use super::scan::{FolderScan, ScannedEntry};

/// The quiet time for a save that is known to be complete. It exceeds the tick of file timestamps,
/// so any later write changes a file's version.
const COMPLETE_MS: u64 = 50;
/// The quiet time for the first save of a known layout, whose other processes may lag.
const TRAILING_MS: u64 = 1_000;
/// The quiet time for the first save of unknown files.
const UNKNOWN_FILES_MS: u64 = 5_000;
/// The quiet time for the first step directory of an unknown layout.
const UNKNOWN_DIR_MS: u64 = 10_000;
/// The quiet time for a save that looks unfinished.
const DOUBTFUL_MS: u64 = 60_000;

const TRAINER_STATE: &str = "trainer_state.json";
const DONE: &str = ".done";

/// Whether the stage can still write, and if not, whether it finished its writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WriterState {
    Running,
    /// The stage exited in an orderly way.
    Finished,
    /// The stage crashed or was told to terminate, possibly in the middle of a save.
    Interrupted,
}

/// Changed files that are saved together or not at all.
#[derive(Debug)]
pub(super) struct PendingSave<'a> {
    /// The step directory, or `""` for the files outside any.
    pub(super) dir: &'a str,
    /// The files that changed since the last checkpoint, without logs.
    pub(super) changed: Vec<(&'a str, &'a ScannedEntry)>,
    /// What this save has written so far.
    pub(super) written: SavePattern,
    /// What the previous save of this kind wrote; empty if there was none.
    pub(super) expected: SavePattern,
    /// When training state was last written, in Unix ms.
    pub(super) written_ms: u64,
    /// Whether the stage has moved on to a later step directory.
    pub(super) is_superseded: bool,
    /// Whether the worker is in a gang and not its first.
    pub(super) is_secondary: bool,
}

/// How a complete save was recognized.
enum CompletionEvidence {
    /// The writer marked the save as complete, which vouches for all its files.
    Marker { quiet_ms: u64 },
    /// The save has the expected files.
    Layout { quiet_ms: u64 },
    /// Nothing but time shows that the save is complete.
    Silence { quiet_ms: u64 },
}

impl PendingSave<'_> {
    /// Returns `Ok` if the save is complete, and otherwise the reason to wait.
    pub(super) fn check(&self, scan: &FolderScan, writer: WriterState) -> Result<(), String> {
        if let Some((path, entry)) = self.changed.iter().find(|(_, entry)| entry.is_partial()) {
            let how = if entry.is_open { "still open for writing" } else { "truncated" };
            return Err(format!("`{path}` is {how}"));
        }
        let is_marked = self.check_markers(scan)?;
        if writer == WriterState::Finished {
            return Ok(());
        }
        let (quiet_ms, is_sure, is_vouched) = match self.evidence(is_marked)? {
            CompletionEvidence::Marker { quiet_ms } => (quiet_ms, true, true),
            CompletionEvidence::Layout { quiet_ms } => (quiet_ms, true, self.is_superseded),
            CompletionEvidence::Silence { quiet_ms } => (quiet_ms, false, false),
        };
        let is_finished = is_vouched || self.changed.iter().all(|(_, entry)| entry.is_finished());
        let is_quiet = match writer {
            WriterState::Running => scan.at_ms.saturating_sub(self.written_ms) >= quiet_ms,
            // The silence of a dead stage proves nothing.
            _ => is_sure,
        };
        match is_finished && is_quiet {
            true => Ok(()),
            false => Err("the stage may not have finished writing it".to_owned()),
        }
    }

    fn evidence(&self, is_marked: bool) -> Result<CompletionEvidence, String> {
        use CompletionEvidence::{Layout, Marker, Silence};
        let lacking = self.lacking();
        let is_repeat = !self.expected.is_empty() && lacking.is_none();
        let is_renamed = self.is_renamed();
        let is_dir_renamed = self.changed.iter().all(|(_, entry)| entry.is_dir_renamed);
        let state = || self.changed.iter().filter(|(_, entry)| entry.role != FileRole::Note);
        // Lightning writes `last.ckpt` after the other checkpoint of the same step, if there is one.
        let ends_with_last = state()
            .max_by_key(|(_, entry)| entry.written_ms)
            .is_some_and(|last| file_name(last.0).starts_with("last") && last.0.ends_with(".ckpt"));
        Ok(match lacking {
            _ if self.has(|name| name == DONE) => Marker { quiet_ms: COMPLETE_MS },
            _ if is_renamed && !self.dir.is_empty() => Marker { quiet_ms: COMPLETE_MS },
            _ if is_marked && (is_repeat || self.is_superseded) => Marker { quiet_ms: COMPLETE_MS },
            None if is_marked => Marker { quiet_ms: TRAILING_MS },
            Some(_) if is_marked => Silence { quiet_ms: UNKNOWN_DIR_MS },
            _ if is_repeat || self.is_superseded => Layout { quiet_ms: COMPLETE_MS },
            Some(why) if !self.dir.is_empty() => return Err(why),
            _ if ends_with_last && self.dir.is_empty() => Layout { quiet_ms: COMPLETE_MS },
            Some(_) => Silence { quiet_ms: DOUBTFUL_MS },
            None if is_dir_renamed => Layout { quiet_ms: TRAILING_MS },
            None if self.has(names::is_model_file) => Silence { quiet_ms: DOUBTFUL_MS },
            None if is_renamed && state().count() == 1 => Layout { quiet_ms: TRAILING_MS },
            None if !self.dir.is_empty() => Silence { quiet_ms: UNKNOWN_DIR_MS },
            None if state().all(|(path, _)| names::is_self_contained(path)) => {
                Layout { quiet_ms: TRAILING_MS }
            }
            None => Silence { quiet_ms: UNKNOWN_FILES_MS },
        })
    }

    /// Describes a file of the previous save that this one lacks, or has only in part.
    fn lacking(&self) -> Option<String> {
        self.expected.iter().find_map(|(shape, expected)| {
            match self.written.iter().find(|(written, _)| written == shape) {
                None => Some(format!("`{shape}`, which the previous save wrote, is missing")),
                // `torch.save` closes its archive properly even when an exception interrupts it.
                Some((_, size)) if *expected >= 4_096 && *size < expected - expected / 50 => {
                    Some(format!("`{shape}` is smaller than in the previous save"))
                }
                Some(_) => None,
            }
        })
    }

    /// Returns whether the save was renamed into place. A file that is renamed within a step
    /// directory says nothing about the files that are still to come.
    fn is_renamed(&self) -> bool {
        let is_loose = self.dir.is_empty();
        self.changed.iter().all(|(_, it)| it.is_dir_renamed || (is_loose && it.is_renamed))
    }

    fn has(&self, matches: impl Fn(&str) -> bool) -> bool {
        self.changed.iter().any(|(path, _)| matches(file_name(path)))
    }

    /// Returns whether the writer has marked the save as complete. Fails if it is known to write a
    /// marker and has not done so yet.
    fn check_markers(&self, scan: &FolderScan) -> Result<bool, String> {
        let is_expected = |name: &str| self.expected.iter().any(|(it, _)| file_name(it) == name);
        let missing = |name: &str| Err(format!("`{name}` has not been written yet"));
        let marker = |dir: &str, name: &str| {
            let path = if dir.is_empty() { name.to_owned() } else { format!("{dir}/{name}") };
            scan.files.get(&path).map(|entry| entry.version.modified_ns)
        };
        let is_trainer = names::is_trainer_name(file_name(self.dir))
            && (self.has(|name| name == "training_args.bin") || is_expected(TRAINER_STATE));
        if is_trainer && marker(self.dir, TRAINER_STATE).is_none() && !self.is_secondary_part() {
            return missing(TRAINER_STATE);
        }
        if is_expected(DONE)
            && !self.written.iter().any(|(it, _)| file_name(it) == DONE)
            && !self.is_renamed()
        {
            return missing(DONE);
        }
        // A marker that is older than a file beside it belongs to the save being overwritten.
        for (path, entry) in self.changed.iter().filter(|(_, it)| it.role == FileRole::Weights) {
            let name = file_name(path);
            let is_core = names::is_model_file(name) || name.starts_with("optimizer");
            let markers = [
                (DONE, !entry.is_renamed),
                ("random_states_0.pkl", is_core && !self.is_secondary),
                (TRAINER_STATE, is_core && !self.dir.is_empty() && !self.is_secondary),
            ];
            for (name, _) in markers.into_iter().filter(|(_, applies)| *applies) {
                if marker(parent(path), name).is_some_and(|at| at < entry.version.modified_ns) {
                    return missing(name);
                }
            }
        }
        let is_marked = self.has(|name| name == "random_states_0.pkl")
            || (!self.dir.is_empty() && self.has(|name| name == TRAINER_STATE));
        Ok(is_marked || self.is_secondary_part())
    }

    /// Returns whether this is the part of a node that ends its save with its random state, because
    /// the first node writes the marker.
    fn is_secondary_part(&self) -> bool {
        self.is_secondary
            && self.has(|name| name.starts_with("rng_state_") || name.starts_with("random_states_"))
            && !self.has(|name| name == "training_args.bin")
    }
}

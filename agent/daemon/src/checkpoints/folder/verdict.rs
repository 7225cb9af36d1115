//! Decides whether the files that a stage has written form a complete save. No I/O.
//!
//! The evidence, from strongest to weakest: a marker that the writer creates last, the same files
//! as in the previous save, and a time without writes.
//!
//! A *step directory* holds the save of one training step, such as `checkpoint-500`.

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

/// The file with which Hugging Face Trainer ends a save. Accelerate ends with `random_states_0.pkl`.
const TRAINER_STATE: &str = "trainer_state.json";
const DONE_MARKER: &str = ".done";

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
    /// The shape (the path with `#` for step numbers) and size of each file written so far.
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
    pub(super) fn check_complete(
        &self,
        scan: &FolderScan,
        writer: WriterState,
    ) -> Result<(), String> {
        if let Some((path, entry)) = self.changed.iter().find(|(_, entry)| entry.is_partial()) {
            let problem = if entry.is_open { "still open for writing" } else { "truncated" };
            return Err(format!("`{path}` is {problem}"));
        }
        let has_framework_marker = self.check_markers(scan)?;
        if writer == WriterState::Finished {
            return Ok(());
        }

        // Conclusive evidence needs no quiet time. Evidence that covers all files makes it
        // unnecessary to check each one.
        let (quiet_ms, is_conclusive, covers_all_files) =
            match self.evidence(has_framework_marker)? {
                CompletionEvidence::Marker { quiet_ms } => (quiet_ms, true, true),
                CompletionEvidence::Layout { quiet_ms } => (quiet_ms, true, self.is_superseded),
                CompletionEvidence::Silence { quiet_ms } => (quiet_ms, false, false),
            };
        let is_finished =
            covers_all_files || self.changed.iter().all(|(_, entry)| entry.is_finished());
        let is_quiet = match writer {
            WriterState::Running => scan.at_ms.saturating_sub(self.written_ms) >= quiet_ms,
            // The silence of a dead stage proves nothing.
            _ => is_conclusive,
        };
        if is_finished && is_quiet {
            Ok(())
        } else {
            Err("the stage may not have finished writing it".to_owned())
        }
    }

    /// Returns the strongest evidence. Fails if a step directory lacks a file of the previous save.
    fn evidence(&self, has_framework_marker: bool) -> Result<CompletionEvidence, String> {
        use CompletionEvidence::{Layout, Marker, Silence};

        let is_step_dir = !self.dir.is_empty();
        if self.has_file_named(|name| name == DONE_MARKER) || (is_step_dir && self.is_renamed()) {
            return Ok(Marker { quiet_ms: COMPLETE_MS });
        }

        let missing_file = self.missing_file();
        let repeats_previous_save = !self.expected.is_empty() && missing_file.is_none();
        let has_all_files = repeats_previous_save || self.is_superseded;
        if has_framework_marker {
            return Ok(if has_all_files {
                Marker { quiet_ms: COMPLETE_MS }
            } else if missing_file.is_none() {
                Marker { quiet_ms: TRAILING_MS }
            } else {
                Silence { quiet_ms: UNKNOWN_DIR_MS }
            });
        }
        if has_all_files || (!is_step_dir && self.ends_with_last_ckpt()) {
            return Ok(Layout { quiet_ms: COMPLETE_MS });
        }

        match missing_file {
            Some(reason) if is_step_dir => Err(reason),
            Some(_) => Ok(Silence { quiet_ms: DOUBTFUL_MS }),
            None => Ok(self.first_save_evidence()),
        }
    }

    /// Returns the evidence for a save that has neither a marker nor a predecessor to compare with.
    fn first_save_evidence(&self) -> CompletionEvidence {
        use CompletionEvidence::{Layout, Silence};

        if self.changed.iter().all(|(_, entry)| entry.is_dir_renamed) {
            Layout { quiet_ms: TRAILING_MS }
        } else if self.has_file_named(names::is_model_file) {
            Silence { quiet_ms: DOUBTFUL_MS }
        } else if self.is_renamed() && self.state_files().count() == 1 {
            Layout { quiet_ms: TRAILING_MS }
        } else if !self.dir.is_empty() {
            Silence { quiet_ms: UNKNOWN_DIR_MS }
        } else if self.state_files().all(|(path, _)| names::is_self_contained(path)) {
            Layout { quiet_ms: TRAILING_MS }
        } else {
            Silence { quiet_ms: UNKNOWN_FILES_MS }
        }
    }

    fn state_files(&self) -> impl Iterator<Item = &(&str, &ScannedEntry)> {
        self.changed.iter().filter(|(_, entry)| entry.role != FileRole::Auxiliary)
    }

    /// Lightning writes `last.ckpt` after the other checkpoint of the same step, if there is one.
    fn ends_with_last_ckpt(&self) -> bool {
        let newest = self.state_files().max_by_key(|(_, entry)| entry.written_ms);
        newest
            .is_some_and(|(path, _)| file_name(path).starts_with("last") && path.ends_with(".ckpt"))
    }

    /// Describes a file of the previous save that this one lacks, or has only in part.
    fn missing_file(&self) -> Option<String> {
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
        let is_outside_step_dir = self.dir.is_empty();
        self.changed
            .iter()
            .all(|(_, entry)| entry.is_dir_renamed || (is_outside_step_dir && entry.is_renamed))
    }

    fn has_file_named(&self, matches: impl Fn(&str) -> bool) -> bool {
        self.changed.iter().any(|(path, _)| matches(file_name(path)))
    }

    /// Returns whether Trainer or Accelerate has marked the save as complete. Fails if the writer
    /// is known to write a marker and has not done so yet.
    fn check_markers(&self, scan: &FolderScan) -> Result<bool, String> {
        let is_expected =
            |name: &str| self.expected.iter().any(|(shape, _)| file_name(shape) == name);
        let missing = |name: &str| Err(format!("`{name}` has not been written yet"));
        let marker_mtime = |dir: &str, name: &str| {
            let path = if dir.is_empty() { name.to_owned() } else { format!("{dir}/{name}") };
            scan.files.get(&path).map(|entry| entry.version.modified_ns)
        };

        let is_trainer = names::is_hf_checkpoint_name(file_name(self.dir))
            && (self.has_file_named(|name| name == "training_args.bin")
                || is_expected(TRAINER_STATE));
        if is_trainer
            && marker_mtime(self.dir, TRAINER_STATE).is_none()
            && !self.is_secondary_part()
        {
            return missing(TRAINER_STATE);
        }
        if is_expected(DONE_MARKER)
            && !self.written.iter().any(|(shape, _)| file_name(shape) == DONE_MARKER)
            && !self.is_renamed()
        {
            return missing(DONE_MARKER);
        }

        // A marker that is older than a file beside it belongs to the save being overwritten.
        for (path, entry) in
            self.changed.iter().filter(|(_, entry)| entry.role == FileRole::Weights)
        {
            let name = file_name(path);
            let is_model_or_optimizer = names::is_model_file(name) || name.starts_with("optimizer");
            let markers = [
                (DONE_MARKER, !entry.is_renamed),
                ("random_states_0.pkl", is_model_or_optimizer && !self.is_secondary),
                (
                    TRAINER_STATE,
                    is_model_or_optimizer && !self.dir.is_empty() && !self.is_secondary,
                ),
            ];
            for (name, _) in markers.into_iter().filter(|(_, applies)| *applies) {
                if marker_mtime(parent(path), name).is_some_and(|at| at < entry.version.modified_ns)
                {
                    return missing(name);
                }
            }
        }

        let has_framework_marker = self.has_file_named(|name| name == "random_states_0.pkl")
            || (!self.dir.is_empty() && self.has_file_named(|name| name == TRAINER_STATE));
        Ok(has_framework_marker || self.is_secondary_part())
    }

    /// Returns whether this is the part of a node that ends its save with its random state, because
    /// the first node writes the marker.
    fn is_secondary_part(&self) -> bool {
        self.is_secondary
            && self.has_file_named(|name| {
                name.starts_with("rng_state_") || name.starts_with("random_states_")
            })
            && !self.has_file_named(|name| name == "training_args.bin")
    }
}

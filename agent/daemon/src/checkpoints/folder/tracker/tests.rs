//! Plays the write patterns of real frameworks against the tracker, on a scripted clock.

use super::super::integrity::FileIntegrity;
use super::super::manifest::SavedLink;
use super::*;

const TRAINER: [&str; 6] = [
    "config.json",
    "model.safetensors",
    "training_args.bin",
    "optimizer.pt",
    "rng_state.pth",
    "trainer_state.json",
];

/// A simulated stage whose directory is scanned four times a second.
struct Timeline {
    scan: FolderScan,
    tracker: FolderTracker,
    snapshots: Vec<FolderSnapshot>,
    incomplete: Option<IncompleteSave>,
}

impl Timeline {
    fn new(position: GangPosition) -> Self {
        Self {
            scan: FolderScan { at_ms: 1_000_000, ..Default::default() },
            tracker: FolderTracker::new(FolderManifest::default(), position),
            snapshots: Vec::new(),
            incomplete: None,
        }
    }

    fn alone() -> Self {
        Self::new(GangPosition::Alone)
    }

    /// Returns the next attempt, which starts from the last snapshot.
    fn resumed(mut self) -> Self {
        let saved = self.tracker.saved_manifest().clone();
        self.scan.files.retain(|path, entry| saved.files.get(path) == Some(&entry.version));
        self.tracker = FolderTracker::new(saved, self.tracker.position);
        self.snapshots.clear();
        self
    }

    /// Writes and closes a file.
    fn write(&mut self, path: &str) -> &mut ScannedEntry {
        self.scan.at_ms += 1;
        let now = self.scan.at_ms;
        for dir in super::super::manifest::ancestors(parent(path)) {
            self.scan.dirs.insert(dir.to_owned(), now);
        }
        let entry = ScannedEntry {
            version: FileVersion { size: 10_000, modified_ns: now as i64 * 1_000_000 },
            role: names::role(path, false),
            written_ms: now,
            is_open: false,
            integrity: FileIntegrity::Unknown,
            is_renamed: false,
            is_dir_renamed: false,
            closed_ms: None,
            writer_outlived_close: false,
        };
        self.scan.files.entry(path.to_owned()).and_modify(|old| *old = entry).or_insert(entry)
    }

    fn write_all(&mut self, dir: &str, files: &[&str], pause_ms: u64) {
        for file in files {
            self.wait(pause_ms);
            self.write(&format!("{dir}/{file}"));
        }
    }

    fn remove(&mut self, path: &str) {
        self.scan.files.retain(|other, _| !is_within(other, path));
        self.scan.dirs.retain(|other, _| !is_within(other, path));
        self.scan.dirs.entry(parent(path).to_owned()).and_modify(|ms| *ms = self.scan.at_ms);
    }

    fn link(&mut self, path: &str, target: Option<&str>) {
        let link = target.map(|target| SavedLink { target: target.into(), modified_ns: 1 });
        self.scan.links.insert(path.into(), link);
    }

    fn look(&mut self, writer: WriterState) {
        self.tracker.observe(&self.scan);
        let plan = self.tracker.plan(&self.scan, writer);
        self.incomplete = plan.incomplete;
        if let Some(snapshot) = plan.snapshot {
            self.tracker.commit(snapshot.manifest.clone());
            self.snapshots.push(snapshot);
        }
    }

    fn wait(&mut self, ms: u64) {
        for _ in 0..ms / 250 {
            self.scan.at_ms += 250;
            for entry in self.scan.files.values_mut().filter(|entry| !entry.is_open) {
                entry.writer_outlived_close = entry.written_ms + 650 <= self.scan.at_ms;
            }
            self.look(WriterState::Running);
        }
    }

    fn kill(&mut self) {
        self.scan.files.values_mut().for_each(|entry| entry.is_open = false);
        self.scan.at_ms += 100_000;
        self.look(WriterState::Interrupted);
    }

    fn steps(&self) -> Vec<&str> {
        self.snapshots.iter().map(|snapshot| snapshot.step.as_str()).collect()
    }

    fn top(&self) -> Vec<&str> {
        let saved = self.tracker.saved_manifest();
        let all = saved.files.keys().chain(&saved.dirs).chain(saved.links.keys());
        let top: BTreeSet<&str> = all.map(String::as_str).filter(|it| !it.contains('/')).collect();
        top.into_iter().collect()
    }

    /// Asserts that in every snapshot, `files` were written in this order, and so by one save.
    #[track_caller]
    fn assert_unmixed(&self, files: &[&str]) {
        for snapshot in &self.snapshots {
            let times = files.iter().map(|path| snapshot.manifest.files[*path].modified_ns);
            assert!(times.is_sorted(), "{snapshot:?}");
        }
    }
}

#[test]
fn trainer_checkpoint_is_never_saved_in_part_wherever_it_pauses_or_dies() {
    for complete in [0, 1] {
        for written in 0..TRAINER.len() {
            let mut stage = Timeline::alone();
            stage.write("runs/a/events.out.tfevents.1").is_open = true;
            if complete == 1 {
                stage.write_all("checkpoint-1", &TRAINER, 20_000);
            }
            stage.scan.dirs.insert("checkpoint-2".into(), stage.scan.at_ms);
            stage.write_all("checkpoint-2", &TRAINER[..written], 0);
            stage.wait(30_000);
            stage.kill();
            assert_eq!(stage.steps(), ["checkpoint-1"][..complete], "after {written} files");
            assert_eq!(stage.top(), ["checkpoint-1", "runs"][..complete * 2]);
        }
    }
}

#[test]
fn checkpoint_completed_just_before_a_crash_is_saved() {
    let mut stage = Timeline::alone();
    stage.write_all("checkpoint-9", &TRAINER, 0);
    stage.write_all("checkpoint-10", &TRAINER, 0);
    stage.write_all("checkpoint-11", &TRAINER[..2], 0);
    stage.kill();
    assert_eq!(stage.steps(), ["checkpoint-10"]);
    assert_eq!(stage.top(), ["checkpoint-10", "checkpoint-9"]);
}

#[test]
fn final_model_and_growing_logs_make_no_checkpoint() {
    let mut stage = Timeline::alone();
    stage.write_all("checkpoint-1", &TRAINER, 0);
    let written_ms = stage.scan.at_ms;
    for file in ["runs/events.out.tfevents.1", "model.safetensors", "training_args.bin", "a.json"] {
        stage.wait(70_000);
        stage.write(file);
    }
    stage.look(WriterState::Finished);
    assert_eq!(stage.steps(), ["checkpoint-1"]);
    assert!(stage.snapshots[0].saved_ms <= written_ms);
}

#[test]
fn rotated_directories_disappear_whole() {
    let mut stage = Timeline::alone();
    for step in 1..=3 {
        stage.write_all(&format!("checkpoint-{step}"), &TRAINER, 0);
        match step {
            2 => stage.remove("checkpoint-1/optimizer.pt"),
            3 => stage.remove("checkpoint-1"),
            _ => {}
        }
        stage.wait(2_000);
    }
    assert!(stage.snapshots[1].manifest.files.contains_key("checkpoint-1/optimizer.pt"));
    assert_eq!(stage.top(), ["checkpoint-2", "checkpoint-3"]);
}

#[test]
fn accelerate_directory_is_not_saved_while_it_is_overwritten() {
    let files = ["model.safetensors", "optimizer.bin", "random_states_0.pkl"];
    let mut stage = Timeline::alone();
    stage.write_all("state", &files, 20_000);
    stage.write_all("state", &files, 200_000);
    stage.write_all("state", &files[..2], 2_000);
    stage.kill();
    assert_eq!(stage.snapshots.len(), 2);
    stage.assert_unmixed(&[
        "state/model.safetensors",
        "state/optimizer.bin",
        "state/random_states_0.pkl",
    ]);
}

#[test]
fn file_overwritten_every_second_is_saved_but_not_its_interrupted_version() {
    let mut stage = Timeline::alone();
    stage.write("experiment.db").is_open = true;
    for _ in 0..10 {
        stage.write("model.pt");
        stage.wait(1_000);
    }
    assert_eq!(stage.snapshots.len(), 9, "the first save only shows the pattern");
    assert_eq!(stage.top(), ["model.pt"]);
    stage.write("model.pt").is_open = true;
    stage.wait(200_000);
    assert!(stage.incomplete.as_ref().is_some_and(|save| save.reason.contains("still open")));
    stage.kill();
    assert_eq!(stage.snapshots.len(), 9);
}

#[test]
fn well_formed_file_that_shrank_is_not_saved_after_a_crash() {
    for (size, saves) in [(10_000, 2), (6_000, 1)] {
        let mut stage = Timeline::alone();
        stage.write("last.pt");
        stage.wait(2_000);
        let entry = stage.write("last.pt");
        (entry.integrity, entry.version.size) = (FileIntegrity::Complete, size);
        stage.wait(3_000);
        stage.kill();
        assert_eq!(stage.snapshots.len(), saves);
    }
}

#[test]
fn files_of_different_saves_are_not_mixed_even_after_a_resume() {
    let files = ["model.pt", "optim.pt", "step.json"];
    let mut stage = Timeline::alone();
    for pause_ms in [1_000, 1_000, 20_000, 3_000] {
        stage.write_all("a", &files, pause_ms);
    }
    stage.wait(1_000);
    assert_eq!(stage.snapshots.len(), 3);
    stage.assert_unmixed(&["a/model.pt", "a/optim.pt", "a/step.json"]);
    let mut stage = stage.resumed();
    stage.write_all("a", &files[..2], 20_000);
    stage.kill();
    assert_eq!(stage.steps(), [""; 0]);
}

#[test]
fn progress_file_and_occasional_best_model_do_not_delay_saves() {
    let mut stage = Timeline::alone();
    for save in 0..6 {
        stage.write("last.pt");
        if save % 2 == 0 {
            stage.write("best.pt");
        }
        for _ in 0..8 {
            stage.write("progress.json").integrity = FileIntegrity::Complete;
            stage.wait(250);
        }
    }
    assert_eq!(stage.snapshots.len(), 5);
}

#[test]
fn lightning_link_is_never_saved_without_its_target() {
    let mut stage = Timeline::alone();
    let dir = "lightning_logs/version_0/checkpoints";
    let (last, name) = (format!("{dir}/last.ckpt"), |n| format!("{dir}/epoch={n}-step={n}0.ckpt"));
    stage.write("lightning_logs/version_0/hparams.yaml");
    stage.wait(20_000);
    for epoch in 1..4 {
        stage.write(&name(epoch));
        stage.remove(&name(epoch - 1));
        stage.link(&last, None);
        stage.wait(750);
        stage.link(&last, Some(&name(epoch)));
        stage.wait(1_000);
    }
    assert_eq!(
        stage.steps(),
        ["epoch=1-step=10.ckpt", "epoch=2-step=20.ckpt", "epoch=3-step=30.ckpt"]
    );
    for snapshot in &stage.snapshots {
        assert!(snapshot.manifest.links[&last].target.ends_with(&snapshot.step));
        assert_eq!(snapshot.manifest.files.len(), 2);
    }
}

#[test]
fn renamed_and_marked_directories_are_saved_at_once_and_others_never() {
    let mut stage = Timeline::alone();
    let entry = stage.write("step-1/state");
    (entry.is_renamed, entry.is_dir_renamed) = (true, true);
    stage.wait(250);
    stage.write_all("step-2", &["state", ".done"], 0);
    stage.wait(250);
    assert_eq!(stage.steps(), ["step-1", "step-2"]);
    stage.write("step-3/state");
    stage.wait(200_000);
    stage.look(WriterState::Finished);
    assert_eq!(stage.top(), ["step-1", "step-2"]);
}

#[test]
fn unknown_step_directory_must_have_the_files_of_its_predecessor() {
    let mut stage = Timeline::alone();
    stage.write_all("step-1", &["a.pt", "b.pt"], 3_000);
    stage.write_all("step-2", &["a.pt", "b.pt"], 3_000);
    stage.write_all("step-3", &["a.pt"], 3_000);
    stage.wait(200_000);
    stage.kill();
    assert_eq!(stage.steps(), ["step-1", "step-2"]);
}

#[test]
fn worker_without_state_makes_no_checkpoint_and_offers_files_of_any_name() {
    let mut stage = Timeline::new(GangPosition::OutputsOnly);
    for path in ["preds_rank1.npy", "step-1/a.pt", "step-2/scores.json"] {
        stage.write(path);
    }
    stage.wait(3_000);
    stage.remove("step-1");
    stage.look(WriterState::Finished);
    assert!(stage.snapshots.is_empty() && !stage.tracker.has_written_state());

    let part = stage.tracker.plan_outputs_part(&stage.scan, WriterState::Finished, 1).manifest;
    let paths = ["preds_rank1.npy", "step-2/scores.json"];
    assert!(part.files.keys().eq(paths) && part.omits_state, "{part:?}");
}

#[test]
fn random_state_alone_is_a_part_only_on_a_secondary_node() {
    for (position, steps) in [(GangPosition::First, 0), (GangPosition::Secondary, 2)] {
        let mut stage = Timeline::new(position);
        stage.write("checkpoint-1/rng_state_1.pth");
        if position == GangPosition::Secondary {
            stage.write("checkpoint-2/rng_state_1.pth");
        }
        stage.wait(3_000);
        assert_eq!(stage.steps(), ["checkpoint-1", "checkpoint-2"][..steps]);
    }
}

#[test]
fn file_renamed_within_a_step_directory_does_not_complete_it() {
    let mut stage = Timeline::alone();
    for (path, pause_ms) in
        [("step-1/model.pt", 3_000), ("step-1/optim.pt", 11_000), ("step-2/model.pt", 30_000)]
    {
        stage.write(path).is_renamed = true;
        stage.wait(pause_ms);
    }
    stage.kill();
    assert_eq!(stage.steps(), ["step-1"]);
    stage.assert_unmixed(&["step-1/model.pt", "step-1/optim.pt"]);
}

#[test]
fn model_that_every_save_writes_last_is_awaited() {
    let mut stage = Timeline::alone();
    for _ in 0..3 {
        stage.write_all("a", &["checkpoint.pt", "model.safetensors"], 750);
    }
    stage.wait(750);
    assert_eq!(stage.snapshots.len(), 2);
    stage.assert_unmixed(&["a/checkpoint.pt", "a/model.safetensors"]);
}

#[test]
fn checkpoints_are_saved_even_if_all_are_named_final() {
    for path in ["final-run/last.ckpt", "final_checkpoint.pt"] {
        let mut stage = Timeline::alone();
        stage.write(path);
        stage.wait(2_000);
        assert_eq!(stage.steps(), [names::file_name(path)]);
    }
}

#[test]
fn overwritten_numbered_directory_does_not_await_its_best_model() {
    let mut stage = Timeline::alone();
    stage.write_all("42", &["last.pt", "best.pt"], 0);
    stage.wait(11_000);
    stage.write("42/last.pt");
    stage.wait(2_000);
    assert_eq!(stage.snapshots.len(), 2);
}

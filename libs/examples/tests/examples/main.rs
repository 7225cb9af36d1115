//! Tests the reader and the runner together, as a stage uses them.

mod asking;
mod folders;
mod nested;
mod scoring;
mod tables;

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use runyard_examples::{EXAMPLES_VARIABLE, ExamplesJob, JobFolders};
use runyard_pipeline::Examples;
use tempfile::TempDir;

runyard_testkit::kill_descendants_on_exit!();

/// A working directory, and the keys of its evaluation.
struct Project {
    dir: TempDir,
    snapshot: Vec<String>,
    keys: String,
    task_count: u32,
}

/// What the runner has written.
#[derive(Debug)]
struct Outcome {
    notes: Vec<String>,
    log: String,
    files: BTreeMap<String, String>,
}

impl Project {
    /// `examples` is the content of that key's map.
    fn new(files: &[(&str, &str)], examples: &str) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let keys = format!("examples: {{ {examples} }}");
        let mut project = Self { dir, snapshot: Vec::new(), keys, task_count: 0 };
        files.iter().for_each(|(name, text)| project.write(name, text.as_bytes()));
        project
    }

    fn with_keys(mut self, keys: &str) -> Self {
        self.keys += &format!(", {keys}");
        self
    }

    fn write(&mut self, name: &str, bytes: &[u8]) {
        let path = self.dir.path().join(name);
        fs_err::create_dir_all(path.parent().expect("has one")).expect("is created");
        fs_err::write(path, bytes).expect("is written");
        self.snapshot.push(name.to_owned());
    }

    /// Runs a script whose `predict` returns `expression`.
    fn predict(&self, expression: &str) -> Result<Outcome, String> {
        self.run(&format!("def predict(example): return {expression}"))
    }

    /// Runs `script`. Returns the refusal of the reader, or the error output of the runner.
    fn run(&self, script: &str) -> Result<Outcome, String> {
        let file = format!(
            "version: 3\nname: p\nstages:\n  t: {{ run: x, outputs: {{ m: m }} }}\n  \
             e: {{ run: x, evaluates: {{ model: t.m }}, {} }}\n",
            self.keys
        );
        let pipeline = runyard_pipeline::parse("runyard.yaml", &file).expect(&file).pipeline;
        let mut job = pipeline.stage("e").and_then(ExamplesJob::of).expect("has examples");
        job.task_count = self.task_count;

        let [prepared, results] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
        let (work, output) = (self.dir.path(), Path::new(Examples::OUTPUT_PATH));
        fs_err::create_dir_all(work.join(output)).expect("is created");
        fs_err::write(work.join("runyard_eval.py"), script).expect("is written");
        let folders = JobFolders { work, prepared: prepared.path(), output };
        let notes = job.prepare(folders, self.snapshot.iter().map(String::as_str));
        let notes = notes.map_err(|error| error.to_string())?;

        let mut python = Command::new(runyard_testkit::python3());
        python.arg(prepared.path()).arg("runyard_eval.py").current_dir(work);
        python.env(EXAMPLES_VARIABLE, prepared.path()).env("RUNYARD_RESULTS", results.path());
        let ran = python.output().expect("python3 starts");
        if !ran.status.success() {
            assert!(
                !results.path().join("rows.csv").exists(),
                "a failed evaluation leaves no rows"
            );
            return Err(String::from_utf8_lossy(&ran.stderr).into_owned());
        }

        let files = fs_err::read_dir(results.path()).expect("is listed").flatten().map(|entry| {
            let bytes = fs_err::read(entry.path()).expect("is read");
            let text = String::from_utf8_lossy(&bytes).into_owned();
            (entry.file_name().to_string_lossy().into_owned(), text)
        });
        Ok(Outcome {
            notes,
            log: String::from_utf8_lossy(&ran.stdout).into_owned(),
            files: files.collect(),
        })
    }
}

impl Outcome {
    fn column(&self, name: &str) -> Vec<String> {
        self.column_of("rows.csv", name)
    }

    /// The tests' cells have no commas.
    fn column_of(&self, file: &str, name: &str) -> Vec<String> {
        let mut rows = self.files[file].lines().map(|line| line.split(','));
        let index = rows.next().and_then(|mut header| header.position(|it| it == name));
        let index = index.unwrap_or_else(|| panic!("no `{name}` in {}", self.files[file]));
        rows.map(|mut row| row.nth(index).expect("a cell").to_owned()).collect()
    }
}

#[track_caller]
fn assert_refused(outcome: Result<Outcome, String>, part: &str) {
    let error = outcome.expect_err(part);
    assert!(error.contains(part), "no `{part}` in: {error}");
}

//! Decides from the listings of test and training data whether there is a leak, and words it.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use runyard_text::shorten;
use runyard_types::Digest;

use super::file_roles::is_held_out;

/// Maximum length of a source in a message, in characters.
const SOURCE_CHARS_MAX: usize = 80;

/// An input that holds examples.
#[derive(Debug, Clone)]
pub(super) struct DataInput {
    /// The stage that reads it, or the training of a registered model.
    pub(super) reader: String,
    /// Its name in that stage.
    pub(super) name: Option<String>,
    /// Its source, as the pipeline file has it.
    pub(super) source: String,
    /// Whether the reader's code may pick a split: it has neither `include` nor `rows`, and
    /// `examples:` does not test all of it.
    pub(super) may_be_split: bool,
    /// Whether `reader` is the stage that made the model, and not one before it.
    pub(super) is_direct: bool,
    /// The stages of the run that made it, directly or not.
    pub(super) made_by: BTreeSet<String>,
    pub(super) files: Vec<DataFile>,
    /// What the reader takes of a mount, which is one entry in `files`.
    pub(super) mount_part: MountPart,
}

#[derive(Debug, Clone, Default)]
pub(super) struct MountPart {
    pub(super) include: Vec<String>,
    /// The selected examples, if a manifest lists them.
    pub(super) paths: Option<Vec<String>>,
}

impl MountPart {
    fn is_same(&self, other: &Self) -> bool {
        let paths = self.paths.as_ref().zip(other.paths.as_ref());
        paths.map_or(self.include == other.include, |(own, others)| own == others)
    }
}

#[derive(Debug, Clone)]
pub(super) struct DataFile {
    /// Empty for a mount, whose files are unknown.
    pub(super) path: String,
    pub(super) content: Digest,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Leak {
    /// The name of the evaluation's input.
    pub(super) test_input: String,
    /// The source of the training's input.
    pub(super) training_source: String,
    pub(super) kind: LeakKind,
    pub(super) message: String,
}

/// How likely it is that the model was trained on its test data. The first kind is the worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum LeakKind {
    Certain,
    /// The run's selections differ, but one outcome can have labelled rows on both sides.
    MissingGap,
    /// An earlier model from which the tested one was made shares outcomes with the test.
    SharedOutcomes,
    /// The gate's champion, and not the tested model, was trained on the test's rows or outcomes.
    Champion,
    /// Both stages take all of one source, which their code may split.
    SharedSource,
    /// The training gets the test data under a name such as `val`.
    HeldOutInput,
}

/// How a training input contains all files of a test input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Containment {
    /// They are copies, in another source or under other names.
    Copied,
    /// Both inputs are the same files of one source.
    SameFiles,
    /// They are probably the test split of data that the training takes as a whole.
    Split,
}

/// Returns the leaks from `training` into `test`, the worst first.
pub(super) fn find_leaks(test: &[DataInput], training: &[DataInput]) -> Vec<Leak> {
    let mut pairs = Vec::new();
    let mut has_own_data = false;
    for test in test {
        let found = training.iter().filter_map(|train| Some((train, containment(test, train)?)));
        let found: Vec<_> = found.filter(|(_, kind)| *kind != Containment::Split).collect();
        has_own_data |= found.iter().all(|(train, _)| train.is_held_out());
        pairs.extend(found.into_iter().map(|(train, kind)| (test, train, kind)));
    }

    let leaks = pairs.into_iter().filter_map(|(test, train, kind)| match kind {
        _ if train.is_held_out() => Some(held_out_input(test, train)),
        // Beside data of its own, an evaluation may rightly share a corpus, or a folder of images.
        Containment::SameFiles if has_own_data => None,
        Containment::SameFiles if test.may_be_split && train.may_be_split => {
            Some(shared_source(test, train))
        }
        _ => Some(certain_leak(test, train)),
    });
    let mut leaks = Vec::from_iter(leaks);
    leaks.sort_by_key(|leak| leak.kind);
    leaks
}

impl DataInput {
    fn is_held_out(&self) -> bool {
        self.name.as_deref().is_some_and(is_held_out)
    }

    fn describe(&self) -> String {
        let source = shorten(&self.source, SOURCE_CHARS_MAX);
        match &self.name {
            Some(name) => format!("input `{name}` of {} ({source})", self.reader),
            None => format!("the data of {} ({source})", self.reader),
        }
    }
}

fn containment(test: &DataInput, train: &DataInput) -> Option<Containment> {
    // The stage that splits the data has read the test data, of course.
    if test.made_by.contains(&train.reader) {
        return None;
    }

    let mut training_paths: BTreeMap<Digest, Vec<&str>> = BTreeMap::new();
    for file in &train.files {
        training_paths.entry(file.content).or_default().push(&file.path);
    }
    let contents: BTreeSet<Digest> = test.files.iter().map(|file| file.content).collect();
    if !contents.iter().all(|content| training_paths.contains_key(content))
        || !train.mount_part.is_same(&test.mount_part)
    {
        return None;
    }

    let is_equal = contents.len() == training_paths.len();
    let are_same_files = is_same_origin(&test.source, &train.source)
        && test.files.iter().all(|file| {
            training_paths[&file.content].iter().any(|path| is_same_path(path, &file.path))
        });
    let has_training_name =
        |content: &Digest| training_paths[content].iter().any(|path| !is_held_out(path));
    Some(match (is_equal, are_same_files) {
        (true, true) => Containment::SameFiles,
        (true, false) => Containment::Copied,
        (false, false) if train.is_direct && contents.iter().all(has_training_name) => {
            Containment::Copied
        }
        (false, _) => Containment::Split,
    })
}

/// Returns whether two sources are versions of one dataset, or one lies inside the other.
fn is_same_origin(a: &str, b: &str) -> bool {
    let [a, b] = [a, b].map(|source| {
        let unversioned = source.rsplit_once('@').map_or(source, |(start, _)| start);
        format!("{}/", unversioned.trim_end_matches('/'))
    });
    a.starts_with(&b) || b.starts_with(&a)
}

/// Returns whether two paths can be one file, seen from a folder and from one inside it.
fn is_same_path(a: &str, b: &str) -> bool {
    a.rsplit('/').zip(b.rsplit('/')).all(|(a, b)| a == b)
}

fn certain_leak(test: &DataInput, train: &DataInput) -> Leak {
    let part = if test.files.len() < train.files.len() { "a part of " } else { "" };
    let message = format!(
        "the model is tested on its training data: {} has the same content as {part}{}; test it on \
         data that the training does not read",
        test.describe(),
        train.describe()
    );
    Leak::new(test, train, LeakKind::Certain, message)
}

fn shared_source(test: &DataInput, train: &DataInput) -> Leak {
    let message = format!(
        "both {} and {} take the whole of {}, so the scores rely on their code to keep the splits apart; \
         `overlap:` can check that",
        train.reader,
        test.reader,
        shorten(&test.source, SOURCE_CHARS_MAX)
    );
    Leak::new(test, train, LeakKind::SharedSource, message)
}

fn held_out_input(test: &DataInput, train: &DataInput) -> Leak {
    let message = format!(
        "the test data is also {}, so the scores are too high if the training learns from it or picks \
         a checkpoint by it",
        train.describe()
    );
    Leak::new(test, train, LeakKind::HeldOutInput, message)
}

impl Leak {
    fn new(test: &DataInput, train: &DataInput, kind: LeakKind, message: String) -> Self {
        let test_input = test.name.clone().unwrap_or_default();
        Self { test_input, training_source: train.source.clone(), kind, message }
    }
}

//! Decides whether `args: hydra` passes `a,b` as a string.
//!
//! With multirun, Hydra takes that for a sweep, and otherwise refuses it. A command, a wrapper script or
//! a configuration file can turn multirun on, so commas are quoted only if none of them mentions it.

use std::collections::BTreeMap;

use runyard_blobs::BlobStore;
use runyard_pipeline::{Args, Pipeline, Stage};
use runyard_proto::v1::CodeFile;
use runyard_types::ProjectName;

use super::param_usage::script_text;

/// These files turn nothing on, although they may describe a multirun.
const DOCUMENT_ENDINGS: [&str; 4] = [".md", ".rst", ".txt", ".ipynb"];

/// Sets `quotes_commas` where it can matter, and no multirun is possible. Returns a note if a file keeps
/// a parameter's commas from being quoted.
pub(super) fn mark_stages(
    (store, project): (&BlobStore, &ProjectName),
    files: &[CodeFile],
    params: &BTreeMap<String, String>,
    pipeline: &mut Pipeline,
) -> Option<String> {
    let with_comma = params.iter().find(|(_, value)| value.contains(','));
    let is_affected = |stage: &Stage| {
        let command = stage.command().unwrap_or_default();
        stage.args == Some(Args::Hydra)
            && (with_comma.is_some() || stage.fan_out().is_sweep())
            && !mentions_multirun(command)
            && !command.lines().any(has_short_flag)
    };
    if !pipeline.stages.iter().any(is_affected) || params.values().any(|it| mentions_multirun(it)) {
        return None;
    }

    let mut scripts =
        files.iter().filter(|it| !DOCUMENT_ENDINGS.iter().any(|end| it.path.ends_with(end)));
    let is_multirun = |file: &&CodeFile| {
        script_text(store, project, file).is_some_and(|it| mentions_multirun(&it))
    };
    let Some(file) = scripts.find(is_multirun) else {
        pipeline.stages.iter_mut().for_each(|stage| stage.quotes_commas = is_affected(stage));
        return None;
    };
    let (name, _) = with_comma.filter(|(_, value)| !value.starts_with(['[', '{', '\'', '"']))?;
    Some(format!(
        "`{}` mentions Hydra's multirun, so the commas in `{name}` may be a sweep; for a string, put single quotes into the value",
        file.path
    ))
}

fn mentions_multirun(text: &str) -> bool {
    let is_python = |line: &&str| line.contains("python") || line.contains(".py ");
    text.contains("--multirun")
        || text.contains("MULTIRUN")
        || text.lines().filter(is_python).any(has_short_flag)
}

/// Returns whether a command has Hydra's `-m`. That of Python or pytest is followed by a name or a quoted phrase.
fn has_short_flag(line: &str) -> bool {
    let words: Vec<&str> = line.split_whitespace().collect();
    let is_argument = |word: &&str| word.contains(['=', '$']) || word.starts_with(['-', '\\']);
    (0..words.len())
        .any(|index| words[index] == "-m" && words.get(index + 1).is_none_or(is_argument))
}

#[cfg(test)]
mod tests {
    use runyard_pipeline::argument_variables;

    use super::*;

    #[test]
    fn commas_are_quoted_unless_something_can_turn_on_multirun() {
        let dir = tempfile::tempdir().expect("a folder");
        let store = BlobStore::open(dir.path()).expect("a store");
        let project = ProjectName::default_project();

        for (command, (path, text), expected) in [
            ("python train.py", ("conf/a.yaml", "lr: 1"), Some("'a,b'")),
            ("python -m pkg.train", (".gitignore", "multirun/"), Some("'a,b'")),
            ("python train.py -m", ("conf/a.yaml", "lr: 1"), None),
            ("python train.py --multirun", ("conf/a.yaml", "lr: 1"), None),
            ("python train.py", ("conf/a.yaml", "hydra: { mode: MULTIRUN }"), None),
            (
                "python train.py",
                ("ci.yml", "python -m pytest -m 'not slow'\nfree -m"),
                Some("'a,b'"),
            ),
            ("make train", ("Makefile", "train:\n\t$(PY) train.py --multirun"), None),
            ("sh train.sh", ("train.sh", "python train.py -m \"$@\""), None),
        ] {
            let file =
                format!("version: 3\nname: t\nstages: {{ a: {{ run: {command}, args: hydra }} }}");
            let mut pipeline = runyard_pipeline::parse("t.yaml", &file).expect("valid").pipeline;
            let chunks =
                vec![store.put_blob(&project, text.to_owned()).expect("stored").to_string()];
            let files = [CodeFile { path: path.to_owned(), executable: false, chunks }];
            let params = [("tags".to_owned(), "a,b".to_owned())].into();
            mark_stages((&store, &project), &files, &params, &mut pipeline);

            let params = [("tags".parse().expect("a name"), "a,b".to_owned())].into();
            let variables = argument_variables(&pipeline.stages[0], &params);
            assert_eq!(
                variables.values().next().map(String::as_str),
                expected,
                "{command}, {text}"
            );
        }
    }
}

//! Guesses from a stage's text whether it uses the model registry, where no record tells.

use runyard_pipeline::Stage;
use runyard_state::entity::Run;

use super::snapshots::CodeSnapshots;
use super::sources::StageFiles;
use crate::stage_spec::visible_params;

/// Maximum number of files that are searched.
const READS_MAX: usize = 1_000;
/// Beside `mlflow`, these show that a text does more than log metrics.
const REGISTRY_WORDS: [&str; 6] =
    ["client", "load_model", "register", "model_version", "model-version", "spark_udf"];

/// Returns whether the command, variables, parameters or files of `stage` mention MLflow's registry.
/// It is also true if the code snapshot cannot be read.
pub fn mentions_registry(snapshots: &dyn CodeSnapshots, run: &Run, stage: &Stage) -> bool {
    any_stage_text(snapshots, run, stage, is_mention)
}

/// Returns whether the command, a variable, a parameter or a file of `stage` `is_mention`, or the code
/// snapshot cannot be read.
pub(super) fn any_stage_text(
    snapshots: &dyn CodeSnapshots,
    run: &Run,
    stage: &Stage,
    is_mention: fn(&str) -> bool,
) -> bool {
    let params = visible_params(run, stage);
    let axes = stage.matrix.iter().flat_map(|matrix| matrix.axes.values().flatten());
    let variables = stage.own_definitions().flat_map(|it| it.env.values());
    let values = variables.chain(params.values()).chain(axes).map(String::as_str);
    if stage.own_definitions().filter_map(Stage::command).chain(values).any(is_mention) {
        return true;
    }

    let Some(root) = run.code_root else { return false };
    let Some(files) = StageFiles::read(snapshots, run, Some(root), stage) else { return true };
    let read = snapshots.reader(&run.project, root);
    files.paths().take(READS_MAX).any(|path| read(path).is_some_and(|text| is_mention(&text)))
}

fn is_mention(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    text.contains("models:/")
        || text.contains("mlflow") && REGISTRY_WORDS.iter().any(|word| text.contains(word))
}

#[cfg(test)]
mod tests {
    use runyard_proto::v1::CodeFile;
    use runyard_test_state::StateFixture;
    use runyard_types::{Digest, ProjectName};

    use super::super::snapshots::SnapshotReader;
    use super::*;

    const FILES: [(&str, &str); 3] = [
        ("lookup.py", "from mlflow import MlflowClient\n"),
        ("score.py", "import lookup\n"),
        ("train.py", "import mlflow\nmlflow.log_metric('loss', 1)\n"),
    ];

    struct Checkout;

    impl CodeSnapshots for Checkout {
        fn listing(&self, _: &ProjectName, _: Digest) -> Option<Vec<CodeFile>> {
            Some(FILES.map(|(path, _)| CodeFile { path: path.into(), ..Default::default() }).into())
        }

        fn reader<'a>(&'a self, _: &'a ProjectName, _: Digest) -> SnapshotReader<'a> {
            Box::new(|path| Some(FILES.iter().find(|(name, _)| *name == path)?.1.to_owned()))
        }
    }

    #[test]
    fn imported_file_or_variable_mentions_the_registry_but_logging_does_not() {
        let mut env = StateFixture::new();
        env.submit(
            "version: 3
name: p
stages:
  train: { run: python train.py }
  score: { run: python score.py }
  tune: { run: python train.py, env: { BASE: 'models:/base@live' } }
",
        );
        let mut run = Run::clone(env.state.runs.values().next().expect("a run"));
        run.code_root = Some(Digest::of(b"code"));

        let mentions = ["train", "score", "tune"].map(|name| {
            mentions_registry(&Checkout, &run, run.pipeline.stage(name).expect("a stage"))
        });
        assert_eq!(mentions, [false, true, true]);
    }
}

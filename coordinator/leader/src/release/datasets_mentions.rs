//! Guesses from a stage's text whether it uses Hugging Face's `datasets` library.

use runyard_pipeline::Stage;
use runyard_state::entity::Run;

use super::registry_mentions::any_stage_text;
use super::snapshots::CodeSnapshots;

/// Training and evaluation tools that load a path with the library.
const TOOLS: [&str; 5] = ["trl", "axolotl", "llamafactory", "lm_eval", "torchtune"];

/// Returns whether the command, variables, parameters or files of `stage` mention the library. It is
/// also true if the code snapshot cannot be read.
pub fn mentions_datasets_library(snapshots: &dyn CodeSnapshots, run: &Run, stage: &Stage) -> bool {
    any_stage_text(snapshots, run, stage, is_mention)
}

fn is_mention(text: &str) -> bool {
    let words = || text.split(|c: char| !c.is_alphanumeric() && c != '_');
    let has = |word: &str| words().any(|found| found == word);
    // torchvision, scikit-learn and Keras have a module named `datasets` too, without these functions.
    has("datasets") && (has("load_dataset") || has("load_dataset_builder") || has("from_generator"))
        || words().any(|word| TOOLS.contains(&word))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loaders_and_tools_are_mentions_but_other_modules_named_datasets_are_not() {
        for (text, expected) in [
            ("import os, datasets\nrows = datasets.load_dataset(path)", true),
            ("from datasets import Dataset\nDataset.from_generator(rows)", true),
            ("llamafactory-cli train sft.yaml", true),
            ("from torchvision import datasets\ndatasets.ImageFolder(path)", false),
            ("def load_dataset(path): ...  # ctrl-c stops it", false),
        ] {
            assert_eq!(is_mention(text), expected, "{text}");
        }
    }
}

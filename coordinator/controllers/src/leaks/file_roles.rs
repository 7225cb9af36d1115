//! Tells by their names which files are examples, and which are meant to be held out.
//!
//! Training and evaluation rightly share settings, vocabularies and weights.

use runyard_tables::{FileKind, LeftOutReason};

const MEDIA_EXTENSIONS: &str = "bmp dcm flac gif jpeg jpg mp3 mp4 nii ogg png tif tiff wav webp";
/// Python objects, which are more often a fitted encoder than examples.
const PICKLE_EXTENSIONS: &str = "pickle pkl";
/// Parts of the names of `.json` and `.txt` files that describe data or a model.
const DESCRIPTION_WORDS: &str = "class config label merges meta param prompt schema token vocab";
const HELD_OUT_WORDS: &str = "dev eval evaluation heldout holdout test testing testset val valid \
    validation";

/// What a file is to a stage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FileRole {
    Examples,
    /// A document, a setting, or a file that a tool keeps beside the data.
    Description,
    /// It holds examples only if its input is known to be data.
    Unknown,
}

pub(crate) fn role_of(path: &str) -> FileRole {
    let name = path.rsplit('/').next().unwrap_or_default().to_ascii_lowercase();
    let (stem, extension) = name.rsplit_once('.').unwrap_or((&name, ""));
    let describes = matches!(extension, "json" | "txt")
        && DESCRIPTION_WORDS.split(' ').any(|word| stem.contains(word));
    if describes || has_word("md yaml yml", extension) || has_word("license readme", stem) {
        return FileRole::Description;
    }

    match FileKind::of_path(path) {
        FileKind::Auxiliary | FileKind::LeftOut(LeftOutReason::LoaderCache) => {
            FileRole::Description
        }
        _ if has_word(PICKLE_EXTENSIONS, extension) => FileRole::Unknown,
        FileKind::Table(_) | FileKind::NoExtension | FileKind::LeftOut(_) => FileRole::Examples,
        FileKind::Other if has_word(MEDIA_EXTENSIONS, extension) => FileRole::Examples,
        FileKind::Other => FileRole::Unknown,
    }
}

/// Returns whether a path or an input's name has a word such as `test` or `val`.
pub(crate) fn is_held_out(name: &str) -> bool {
    name.split(|character: char| !character.is_ascii_alphabetic())
        .any(|word| has_word(HELD_OUT_WORDS, word))
}

pub(crate) fn is_weights(path: &str) -> bool {
    let extension = path.rsplit('.').next().unwrap_or_default();
    has_word("ckpt gguf onnx pth safetensors", extension) || path.contains("pytorch_model")
}

/// Returns whether a path leads into a repository of a Hugging Face cache.
pub(crate) fn is_hub_cache(path: &str) -> bool {
    path.split('/').any(|name| name.starts_with("models--") || name.starts_with("datasets--"))
}

fn has_word(words: &str, word: &str) -> bool {
    words.split(' ').any(|candidate| candidate.eq_ignore_ascii_case(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_and_weights_are_not_examples() {
        for path in ["a/rows.csv", "squad.json", "tokenized.parquet", "cat/1.JPG", "x.npy", "a.txt"]
        {
            assert_eq!(role_of(path), FileRole::Examples, "{path}");
        }
        for path in ["tokenizer.json", "vocab.txt", "README.md", "c.yaml", "_SUCCESS", "LICENSE"] {
            assert_eq!(role_of(path), FileRole::Description, "{path}");
        }
        for path in ["model.safetensors", "scaler.pkl", "train.py"] {
            assert_eq!(role_of(path), FileRole::Unknown, "{path}");
        }
    }
}

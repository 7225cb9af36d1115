//! Tells by their names which files are examples, and where a file is.
//!
//! Training and evaluation rightly share settings, vocabularies and weights.

use std::path::Path;

use runyard_tables::{FileKind, LeftOutReason};

const MEDIA_EXTENSIONS: &str = "bmp dcm flac gif jpeg jpg mp3 mp4 nii ogg png tif tiff wav webp";
/// Python objects, which are more often a fitted encoder than examples.
const PICKLE_EXTENSIONS: &str = "pickle pkl";
/// Parts of the names of `.json` and `.txt` files that describe data or a model.
const DESCRIPTION_WORDS: &str = "class config label merges meta param prompt schema token vocab";

/// What a file is to a stage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FileRole {
    Examples,
    /// A document, a setting, or a file that a tool keeps beside the data.
    Description,
    /// It holds examples only if its input is known to be data.
    Unknown,
}

pub(super) fn role_of(path: &str) -> FileRole {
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

/// Returns where a file of `source` is: its path in the repository, or its address without a version.
pub(super) fn location(source: &str, path: &str) -> String {
    let base = match source.strip_prefix("file:") {
        Some(base) => base.trim_start_matches("./"),
        None => source.rsplit_once('@').map_or(source, |(unversioned, _)| unversioned),
    };
    match base.trim_end_matches('/') {
        "" | "." => path.to_owned(),
        // A source that is one file has only that file's name in its listing.
        base if path.contains('.') && Path::new(base).ends_with(path) => base.to_owned(),
        base => format!("{base}/{path}"),
    }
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

    #[test]
    fn file_has_one_location_through_every_source() {
        for (source, path) in
            [("file:.", "data/a.csv"), ("file:data/", "a.csv"), ("file:./data/a.csv", "a.csv")]
        {
            assert_eq!(location(source, path), "data/a.csv");
        }
        assert_eq!(location("dataset://d@latest", "a.csv"), location("dataset://d@3", "a.csv"));
        assert_ne!(location("file:train", "cat/1.jpg"), location("file:test", "cat/1.jpg"));
    }
}

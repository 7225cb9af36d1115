//! Finds the files that only stand in for data: pointers of other tools, and saved error pages.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Read as _;
use std::ops::RangeInclusive;

use runyard_output::escape_controls;
use runyard_text::{InvalidText, decode_text};

/// Maximum number of files that are opened. More candidates are sampled evenly.
const OPENED_FILES_MAX: usize = 20_000;
/// How much of a file's start is read.
const START_BYTES: u64 = 256;
/// The sizes of Git LFS and git-annex pointers.
const POINTER_BYTES: RangeInclusive<u64> = 40..=512;
/// A larger file is not taken for an error or login page.
const PAGE_BYTES_MAX: u64 = 2 << 20;
/// The extensions of formats that never start like a web page.
const DATA_EXTENSIONS: &str = "7z arrow avro bin bz2 ckpt csv feather flac gguf gz h5 hdf5 joblib \
    jpeg jpg json jsonl mp3 mp4 ndjson npy npz onnx parquet pkl png pt pth safetensors tar tfrecord \
    tgz tif tiff tsv wav webp xlsx xz zip zst";
/// The number of paths that one message names.
const PATHS_SHOWN: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PlaceholderKind {
    LfsPointer,
    DvcPointer,
    AnnexPointer,
    WebPage,
}

impl PlaceholderKind {
    const ALL: [Self; 4] = [Self::LfsPointer, Self::DvcPointer, Self::AnnexPointer, Self::WebPage];

    fn name_and_remedy(self) -> (&'static str, &'static str) {
        match self {
            Self::LfsPointer => ("a Git LFS pointer", "run `git lfs pull`"),
            Self::DvcPointer => ("a DVC pointer", "run `dvc pull`"),
            Self::AnnexPointer => ("a git-annex pointer", "run `git annex get`"),
            Self::WebPage => ("an error or login page", "check the download's address and login"),
        }
    }
}

/// Returns a message for each kind of placeholder among `files`, which are paths with sizes. `open`
/// returns `None` for a file that cannot be read.
pub(super) fn describe_placeholders(
    files: &[(&str, u64)],
    open: &dyn Fn(&str) -> Option<File>,
) -> Vec<String> {
    let mut found: Vec<_> =
        dvc_pointers(files).map(|path| (PlaceholderKind::DvcPointer, path)).collect();

    let is_candidate = |(path, size): &&(&str, u64)| {
        POINTER_BYTES.contains(size) || *size <= PAGE_BYTES_MAX && has_data_extension(path)
    };
    let candidates: Vec<_> = files.iter().filter(is_candidate).collect();
    let stride = candidates.len().div_ceil(OPENED_FILES_MAX).max(1);
    for &(path, _) in candidates.into_iter().step_by(stride) {
        let mut start = Vec::new();
        if open(path).is_some_and(|file| file.take(START_BYTES).read_to_end(&mut start).is_ok()) {
            found.extend(kind_of(path, &start).map(|kind| (kind, path)));
        }
    }

    let describe = |kind: PlaceholderKind| {
        let paths: Vec<_> = found.iter().filter(|(it, _)| *it == kind).map(|(_, it)| it).collect();
        let shown: Vec<_> = paths.iter().take(PATHS_SHOWN).map(|it| format!("`{it}`")).collect();
        let list = escape_controls(&shown.join(", "));
        let subject = match paths.len() {
            0 => return None,
            1 => format!("{list} is"),
            2..=PATHS_SHOWN => format!("each of {list} is"),
            total => format!("each of {list} and {} more is", total - PATHS_SHOWN),
        };
        let (name, remedy) = kind.name_and_remedy();
        Some(format!("{subject} {name}, not the data; {remedy}"))
    };
    PlaceholderKind::ALL.into_iter().filter_map(describe).collect()
}

/// Returns each `NAME.dvc` that has no file or directory `NAME` beside it.
fn dvc_pointers<'f>(files: &[(&'f str, u64)]) -> impl Iterator<Item = &'f str> {
    let targets = files.iter().filter_map(|(path, _)| path.strip_suffix(".dvc"));
    let mut missing: BTreeSet<&str> = targets.collect();
    for (path, _) in files {
        for end in path.match_indices('/').map(|(end, _)| end).chain([path.len()]) {
            missing.remove(&path[..end]);
        }
    }

    let paths = files.iter().map(|(path, _)| *path);
    paths.filter(move |path| path.strip_suffix(".dvc").is_some_and(|it| missing.contains(it)))
}

fn kind_of(path: &str, start: &[u8]) -> Option<PlaceholderKind> {
    let text = decode_text(start).unwrap_or_else(InvalidText::into_lossy).to_ascii_lowercase();
    let text = text.trim_start();
    // S3 and the stores like it answer with an XML error.
    let is_page = text.starts_with("<!doctype html")
        || text.starts_with("<html")
        || text.starts_with("<?xml") && (text.contains("<error>") || text.contains("html"));
    // Where symbolic links are unavailable, git writes a link's target into a file.
    let is_annex_pointer = text.starts_with("/annex/objects/")
        || text.trim_start_matches("../").starts_with(".git/annex/objects/");

    if text.starts_with("version https://git-lfs.github.com/spec/") {
        Some(PlaceholderKind::LfsPointer)
    } else if is_annex_pointer {
        Some(PlaceholderKind::AnnexPointer)
    } else {
        (is_page && has_data_extension(path)).then_some(PlaceholderKind::WebPage)
    }
}

fn has_data_extension(path: &str) -> bool {
    path.rsplit_once('.').is_some_and(|(_, extension)| {
        DATA_EXTENSIONS.split(' ').any(|known| known.eq_ignore_ascii_case(extension))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pointers_and_pages_are_named_but_html_files_and_pulled_dvc_data_are_not() {
        let oid = "0".repeat(64);
        let lfs = format!("version https://git-lfs.github.com/spec/v1\noid sha256:{oid}\nsize 9\n");
        let annex = format!("/annex/objects/SHA256E-s9--{oid}.nii\n");
        let page = "\n<!DOCTYPE html><html><title>Sign in</title></html>";
        let files = [
            ("weights", lfs.as_str()),
            ("scan.nii", annex.as_str()),
            ("train.CSV", page),
            ("test.zip", "<?xml version=\"1.0\"?>\n<Error><Code>AccessDenied</Code></Error>"),
            ("index.html", page),
            ("rows.csv", "html,label\n<html>,1\n"),
            ("absent.dvc", "outs:"),
            ("pulled.dvc", "outs:"),
            ("pulled/a", ""),
        ];
        let dir = tempfile::tempdir().expect("a directory");
        fs_err::create_dir(dir.path().join("pulled")).expect("created");
        for (path, text) in files {
            fs_err::write(dir.path().join(path), text).expect("written");
        }

        let sizes = files.map(|(path, text)| (path, text.len() as u64));
        let messages =
            describe_placeholders(&sizes, &|path| File::open(dir.path().join(path)).ok());
        let subjects: Vec<_> = messages.iter().filter_map(|it| it.split(", not").next()).collect();
        let expected = [
            "`weights` is a Git LFS pointer",
            "`absent.dvc` is a DVC pointer",
            "`scan.nii` is a git-annex pointer",
            "each of `train.CSV`, `test.zip` is an error or login page",
        ];
        assert_eq!(subjects, expected);
    }
}

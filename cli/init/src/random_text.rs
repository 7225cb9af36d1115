//! Recognizes text that may be a key by its letters alone.

/// Minimum length of a run of letters and digits that may be a key.
const RUN_CHARS_MIN: usize = 16;
/// Words after which hexadecimal digits identify something, as in `--revision` or `runs:/`.
const HASH_WORDS: &[&str] = &[
    "revision",
    "rev",
    "commit",
    "checkout",
    "hard",
    "git",
    "snapshots",
    "resolve",
    "blob",
    "tree",
    "sha",
    "sha1",
    "sha256",
    "md5",
    "hash",
    "checksum",
    "digest",
    "id",
    "runs",
];

/// Returns the runs of letters and digits that are long enough for a key.
pub(crate) fn long_runs(text: &str) -> impl Iterator<Item = &str> {
    runs(text).filter(|run| run.len() >= RUN_CHARS_MIN)
}

/// Returns whether `text` has a long run that is neither a number nor words, as `MeanAccuracyTop5` is.
pub(crate) fn looks_random(text: &str) -> bool {
    long_runs(text).any(|run| {
        let bytes = run.as_bytes();
        let changes =
            bytes.windows(2).filter(|pair| pair[0].is_ascii_digit() != pair[1].is_ascii_digit());
        let lower_case = bytes.iter().filter(|byte| byte.is_ascii_lowercase()).count();
        let is_mixed = changes.count() >= 5 || 2 * lower_case <= run.len();
        is_mixed && !bytes.iter().all(u8::is_ascii_digit) || run.len() >= 32 && is_hex(run)
    })
}

/// Returns the random runs in a pipeline file, except the hashes that it labels as such.
pub(crate) fn possible_keys(text: &str) -> impl Iterator<Item = &str> {
    text.lines().flat_map(|line| {
        // The label of a parameter's default is the parameter's name.
        let runs = runs(line).filter(|run| !matches!(*run, "" | "type" | "string" | "default"));
        let labelled = std::iter::once("").chain(runs.clone()).zip(runs);
        labelled.filter_map(move |(label, run)| {
            let is_hash = HASH_WORDS.iter().any(|word| word.eq_ignore_ascii_case(label))
                || run.len() == 64 && line.contains("sha256")
                || line.contains("hf://") && line.contains(&format!("@{run}"));
            (looks_random(run) && !(is_hash && is_hex(run))).then_some(run)
        })
    })
}

fn runs(text: &str) -> impl Iterator<Item = &str> + Clone {
    text.split(|c: char| !c.is_ascii_alphanumeric())
}

fn is_hex(run: &str) -> bool {
    run.bytes().all(|byte| byte.is_ascii_hexdigit())
}

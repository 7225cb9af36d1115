//! Names the *sources* of points, and matches them across a resume.
//!
//! A source is a TensorBoard directory, such as `logs/fold1`, or a run, such as
//! `fold1 wandb:3nesnwmo`. Its *family* is its name without the parts that a library generates.

use super::NAME_BYTES_MAX;

/// A directory name with this many digits is taken to contain a date or a time.
const TIMESTAMP_DIGITS_MIN: usize = 6;

/// A way in which a stage logs points. Of two equal curves, that of the greater logger is shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum MetricLogger {
    /// The files of W&B runs.
    Wandb,
    /// TensorBoard's event files.
    TensorBoard,
    /// The agent's MLflow endpoint.
    Mlflow,
    /// `$RUNYARD_METRICS`.
    StageFile,
}

impl MetricLogger {
    /// Returns the logger of the source with this name.
    pub fn of(source: &str) -> Self {
        match source.rsplit_once(':') {
            Some((start, _)) if start.ends_with("wandb") => Self::Wandb,
            Some((start, _)) if start.ends_with("mlflow") => Self::Mlflow,
            _ if source.is_empty() => Self::StageFile,
            _ => Self::TensorBoard,
        }
    }
}

/// Returns the source name of a run of `mlflow` or `wandb`. `title` may be empty.
pub fn run_name(library: &str, title: &str, id: &str) -> String {
    bounded_name(format!("{title} {library}:{id}").trim_start())
}

/// Replaces the start of an overlong name by a checksum.
pub fn bounded_name(name: &str) -> String {
    if name.len() <= NAME_BYTES_MAX {
        return name.to_owned();
    }
    let end = (name.len() - NAME_BYTES_MAX / 2..).find_map(|from| name.get(from..));
    format!("{:08x}…{}", checksum(name), end.unwrap_or_default())
}

/// Returns a checksum of the source's family. It is never 0.
pub fn family(source: &str) -> u32 {
    checksum(&family_name(source)).max(1)
}

/// FNV-1a. Checkpoints store its results, so it must not change.
fn checksum(text: &str) -> u32 {
    text.bytes().fold(0x811c_9dc5, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193))
}

fn family_name(source: &str) -> String {
    if MetricLogger::of(source) != MetricLogger::TensorBoard {
        return source.rsplit_once(':').map_or(source, |(start, _id)| start).to_owned();
    }

    let mut family = Vec::new();
    for part in source.split_inclusive('/') {
        let has_timestamp = part.bytes().filter(u8::is_ascii_digit).count() >= TIMESTAMP_DIGITS_MIN;
        // Lightning counts `version_N`. A single digit beside a timestamp is a fold's number.
        let is_generated = |word: &[u8]| {
            word[0].is_ascii_digit()
                && (part.starts_with("version_") || has_timestamp && word.len() > 1)
        };
        let words = part.as_bytes().chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit());
        family.extend(words.filter(|word| !is_generated(word)).flatten().copied());
    }
    String::from_utf8_lossy(&family).into_owned()
}

/// A source's curve of one metric before a resume.
#[derive(Debug, Clone, Copy)]
pub struct EarlierCurve {
    /// The source's [`family`].
    pub family: u32,
    /// The step of its first point; 0 if it has no steps.
    pub first_step: i64,
    /// The step of its last point; 0 if it has no steps.
    pub last_step: i64,
}

/// Returns which of the `earlier` curves, oldest first, a resumed script continues if it logs `step`
/// to the new `source`. `None` means that the source is another fold or model.
pub fn continued_curve(earlier: &[EarlierCurve], source: &str, step: i64) -> Option<usize> {
    let goes_on = |curve: &EarlierCurve| curve.first_step < curve.last_step.min(step);
    let family = family(source);
    let mut relatives = earlier.iter().enumerate().rev().filter(|(_, it)| it.family == family);
    if let Some((index, curve)) = relatives.next() {
        let is_whole_fold = relatives.next().is_some_and(|(_, it)| it.last_step <= curve.last_step);
        // Lightning restores its step, so only another training starts over.
        let restores_step = source.contains("version_") && curve.first_step < curve.last_step;
        return (goes_on(curve) || !(is_whole_fold || restores_step)).then_some(index);
    }

    // A generated name may also contain the host's.
    let (last, others) = earlier.split_last()?;
    let follows = others.is_empty() && step > last.last_step && family_name(source) != source;
    (goes_on(last) || follows).then_some(others.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each earlier curve has the steps from 1 to its number.
    fn continued(earlier: &[(&str, i64)], source: &str, step: i64) -> Option<usize> {
        let curve = |&(name, last_step): &(&str, i64)| EarlierCurve {
            family: family(name),
            first_step: 1,
            last_step,
        };
        continued_curve(&Vec::from_iter(earlier.iter().map(curve)), source, step)
    }

    #[test]
    fn resumed_script_continues_its_curve_under_a_generated_name() {
        assert_eq!(continued(&[("out/12-00-00/tb", 5)], "out/13-10-00/tb", 1), Some(0));
        assert_eq!(continued(&[("Dec31_21-08-53_a", 1)], "Jan01_01-00-00_b", 2), Some(0));
        assert_eq!(continued(&[("exp", 5)], "exp2", 4), Some(0));
        assert_eq!(continued(&[("wandb:a", 5)], "wandb:b", 0), Some(0));
        assert_eq!(continued(&[("120000/a", 5), ("120000/b", 5)], "130000/a", 6), Some(0));
        assert_eq!(continued(&[("version_0", 5), ("version_1", 2)], "version_2", 3), Some(1));
    }

    #[test]
    fn next_fold_after_a_resume_is_a_new_curve() {
        assert_eq!(continued(&[("fold0", 5)], "fold1", 1), None);
        assert_eq!(continued(&[("fold0", 1)], "fold1", 2), None);
        assert_eq!(continued(&[("fold0_120000", 5)], "fold1_130000", 1), None);
        assert_eq!(continued(&[("a mlflow:1", 5)], "b mlflow:2", 1), None);
        assert_eq!(continued(&[("120000", 5), ("130000", 5)], "140000", 1), None);
        assert_eq!(continued(&[("version_0", 5)], "version_1", 1), None);
    }

    #[test]
    fn overlong_names_stay_distinct_and_keep_their_logger() {
        let [a, b] =
            ["a", "b"].map(|it| run_name("wandb", &format!("{it}{}", "€".repeat(99)), "1"));
        assert!(a != b && a.len() <= NAME_BYTES_MAX && MetricLogger::of(&a) == MetricLogger::Wandb);
    }
}

//! Recognizes YOLO's label files. In that format, an image without objects needs none.

use crate::example::Value;

/// Returns whether some of `labels` have YOLO's boxes, and all others are empty.
pub(crate) fn are_boxes<'a>(labels: impl Iterator<Item = &'a Value>) -> bool {
    let mut has_box = false;
    for label in labels {
        let Value::Text(text) = label else { return false };
        if !text.lines().all(|line| line.trim().is_empty() || is_box(line)) {
            return false;
        }
        has_box |= !text.is_empty();
    }
    has_box
}

/// A line has a class, and four shares of the image's size, which may be slightly outside it. Polygons
/// and keypoints have more numbers.
fn is_box(line: &str) -> bool {
    let numbers: Result<Vec<f64>, _> = line.split_whitespace().map(str::parse).collect();
    let Some([class, x, y, width, height, ..]) = numbers.as_deref().ok() else { return false };
    class.fract() == 0.0 && [x, y, width, height].into_iter().all(|it| (-0.01..=1.01).contains(it))
}

//! Detects example IDs that suggest clustered data.

use std::collections::BTreeSet;

use super::texts::Texts;

/// Returns the number of groups if the IDs look grouped (`doc7_0`, `doc7_1`, …). Examples from one
/// document are not independent, and an interval that assumes independence is too narrow.
pub(crate) fn apparent_group_count(ids: &Texts) -> Option<usize> {
    let mut stems = BTreeSet::new();
    for id in ids.iter() {
        let stem = id.trim_end_matches(|c: char| c.is_ascii_digit());
        let group = stem.strip_suffix(['_', '-', '.', '/', ':', '#'])?;
        if stem.len() == id.len() || !group.ends_with(|c: char| c.is_ascii_digit()) {
            return None;
        }
        stems.insert(group);
    }

    let groups = stems.len();
    // More groups than 70% of the IDs would leave most examples alone.
    (groups >= 2 && groups * 10 <= ids.len() * 7).then_some(groups)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grouping_is_detected_only_for_ids_with_group_and_part_numbers() {
        let ids = |make: &dyn Fn(usize) -> String| {
            let mut ids = Texts::default();
            (0..60).for_each(|i| ids.push(&make(i)));
            ids
        };
        assert_eq!(apparent_group_count(&ids(&|i| format!("doc{}_{}", i / 4, i % 4))), Some(15));
        assert_eq!(apparent_group_count(&ids(&|i| format!("gsm8k/{i}"))), None);
        assert_eq!(apparent_group_count(&ids(&|i| format!("{i}"))), None);
    }
}

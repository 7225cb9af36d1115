//! Turns a list of chunks into range requests that cover those chunks and nothing else.

use std::collections::HashMap;
use std::hash::Hash;
use std::ops::Range;

use crate::pack::PackEntry;

/// Stored bytes of the chunks that a client fetches together and then delivers in order.
pub(crate) const WINDOW_BYTES: usize = 8 << 20;
/// A window with shorter ranges than this, on average, is read faster through the coordinator,
/// which may read across the gaps.
const MEAN_RANGE_BYTES_MIN: u64 = 128 << 10;
/// Ranges that a window may have whatever their length.
const SHORT_RANGES_MAX: u64 = 4;

/// Consecutive chunks of a download, in files of type `F`.
#[derive(Debug)]
pub(super) struct ReadWindow<F> {
    /// In the order of delivery.
    pub(super) entries: Vec<PackEntry>,
    /// Empty if the chunks are too scattered.
    pub(super) ranges: Vec<(F, Range<u64>)>,
    /// For each entry, its position in `ranges`. Empty if `ranges` is empty.
    pub(super) range_index_by_entry: Vec<u32>,
}

pub(super) fn plan_windows<F: Copy + Eq + Hash>(
    mut chunks: &[(F, PackEntry)],
) -> impl Iterator<Item = ReadWindow<F>> {
    std::iter::from_fn(move || {
        let mut bytes = 0;
        let fits = |(_, entry): &&(F, PackEntry)| {
            bytes += entry.stored_len as usize;
            bytes <= WINDOW_BYTES
        };
        let (window, rest) =
            chunks.split_at_checked(chunks.iter().take_while(fits).count().max(1))?;
        chunks = rest;
        Some(plan_window(window))
    })
}

/// Joins adjacent chunks, in whatever order they are wanted.
fn plan_window<F: Copy + Eq + Hash>(chunks: &[(F, PackEntry)]) -> ReadWindow<F> {
    let mut first_use = HashMap::new();
    let mut order = Vec::with_capacity(chunks.len());
    for (index, (file, entry)) in chunks.iter().enumerate() {
        let file_rank = *first_use.entry(*file).or_insert(index);
        order.push((file_rank, entry.offset, index));
    }
    order.sort_unstable();

    let mut ranges = Vec::<(F, Range<u64>)>::new();
    let mut range_of = vec![0; chunks.len()];
    for (_, offset, index) in order {
        let (file, entry) = chunks[index];
        let start = u64::from(offset);
        let end = start + u64::from(entry.stored_len);
        match ranges.last_mut() {
            Some((last_file, last)) if *last_file == file && start <= last.end => {
                last.end = last.end.max(end);
            }
            _ => ranges.push((file, start..end)),
        }
        range_of[index] = ranges.len() as u32 - 1;
    }

    let bytes: u64 = ranges.iter().map(|(_, range)| range.end - range.start).sum();
    if ranges.len() as u64 > SHORT_RANGES_MAX + bytes / MEAN_RANGE_BYTES_MIN {
        (ranges, range_of) = Default::default();
    }
    ReadWindow {
        entries: chunks.iter().map(|(_, entry)| *entry).collect(),
        ranges,
        range_index_by_entry: range_of,
    }
}

#[cfg(test)]
mod tests {
    use runyard_types::Digest;

    use super::*;
    use crate::pack::ChunkEncoding;

    fn chunk(file: char, offset: u32, stored: u32) -> (char, PackEntry) {
        let (id, encoding) = (Digest::of(b""), ChunkEncoding::Raw);
        (file, PackEntry { id, offset, stored_len: stored, raw_len: stored, encoding })
    }

    #[test]
    fn only_adjacent_chunks_share_a_range() {
        let places = [('a', 18), ('b', 28), ('a', 8), ('a', 8), ('a', 29)];
        let wanted = places.map(|(file, offset)| chunk(file, offset, 10));
        let windows: Vec<_> = plan_windows(&wanted).collect();
        assert_eq!(windows.len(), 1);
        assert_eq!(windows[0].ranges, [('a', 8..28), ('a', 29..39), ('b', 28..38)]);
        assert_eq!(windows[0].range_index_by_entry, [0, 2, 0, 0, 1]);
    }

    #[test]
    fn windows_are_bounded_and_scattered_ones_get_no_ranges() {
        let adjacent = (0..100).map(|n| chunk('a', n * 100_000, 100_000));
        let scattered = (0..1_000).map(|n| chunk('b', n * 20_000, 10_000));
        let wanted: Vec<_> = adjacent.chain(scattered).collect();
        let sizes = plan_windows(&wanted).map(|window| (window.entries.len(), window.ranges.len()));
        assert_eq!(sizes.collect::<Vec<_>>(), [(83, 1), (17 + 668, 0), (332, 0)]);
    }
}

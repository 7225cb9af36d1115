//! Splits the versions of a dataset or a model into pages.

use prost::Message;

/// How many bytes of versions one response holds: half of the gRPC message size limit.
pub(super) const PAGE_BYTES: usize = 2 << 20;

/// Takes versions, which come newest first with their numbers, until `count_max` of them or
/// `bytes_max` are reached. Returns at least one, oldest first, and the version number below which
/// the next page starts, or 0 if this is the last page.
pub(super) fn page<M: Message>(
    versions: impl Iterator<Item = (u64, M)>,
    count_max: usize,
    bytes_max: usize,
) -> (Vec<M>, u64) {
    let mut items = Vec::new();
    let mut size = 0;
    let mut next_before = 0;
    let mut oldest = 0;
    for (number, version) in versions {
        size += version.encoded_len();
        if !items.is_empty() && (items.len() >= count_max || size > bytes_max) {
            next_before = oldest;
            break;
        }
        oldest = number;
        items.push(version);
    }

    items.reverse();
    (items, next_before)
}

#[cfg(test)]
mod tests {
    use runyard_proto::v1::DatasetVersion;

    use super::*;

    #[test]
    fn pages_cover_every_version_once_and_fit_in_a_message() {
        let message = "x".repeat(1_000);
        let version =
            |version| DatasetVersion { version, message: message.clone(), ..Default::default() };
        let (mut before, mut seen) = (10_001, Vec::new());
        while before > 0 {
            let older = (1..before).rev().map(|number| (number, version(number)));
            let (found, next) = page(older, usize::MAX, PAGE_BYTES);
            assert!(found.iter().map(Message::encoded_len).sum::<usize>() <= PAGE_BYTES);
            seen.splice(0..0, found.iter().map(|item| item.version));
            before = next;
        }
        assert_eq!(seen, (1..=10_000).collect::<Vec<u64>>());
        let (found, next) = page([3, 2].into_iter().map(|number| (number, version(number))), 9, 0);
        assert_eq!((found.len(), next), (1, 3), "a version larger than the page is still returned");
    }
}

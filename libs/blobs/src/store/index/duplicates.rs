//! The size of a project's second copies, so that its stored bytes count each chunk once.

/// Uploads and evictions adjust the size. After a change whose chunks are not at hand, such as a start
/// or a vanished pack, it is approximate until the project's records have been counted again.
#[derive(Debug, Default)]
pub(super) struct DuplicateBytes {
    pub(super) total: u64,
    /// The next key of an unfinished count, which is 0 until it begins, and the size below that key.
    recount: Option<(i64, u64)>,
}

impl DuplicateBytes {
    pub(super) fn invalidate(&mut self) {
        self.recount = Some((0, 0));
    }

    pub(super) fn next_key(&self) -> Option<i64> {
        self.recount.map(|(key, _)| key)
    }

    /// Records that the second copies of the chunk with `key` have changed their size.
    pub(super) fn adjust(&mut self, key: i64, before: u64, after: u64) {
        self.total = (self.total + after).saturating_sub(before);
        if let Some((next_key, counted)) = &mut self.recount
            && key < *next_key
        {
            *counted = (*counted + after).saturating_sub(before);
        }
    }

    /// Adds the `bytes` that were counted up to `next_key`, or to the end.
    pub(super) fn advance(&mut self, bytes: u64, next_key: Option<i64>) {
        let counted = bytes + self.recount.map_or(0, |(_, counted)| counted);
        self.recount = next_key.map(|key| (key, counted));
        if next_key.is_none() {
            self.total = counted;
        }
    }
}

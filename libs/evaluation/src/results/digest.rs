//! The digests of a results table. They do not depend on the files' format or row order.

use runyard_types::Digest;

use super::cell::Cell;
use super::cell_reader::CellReader;
use super::predictions::Predictions;
use super::slices::cell_formatter;
use super::table::Table;

/// BLAKE3 is several times faster on inputs of this size than on single cells.
const BUFFER_BYTES: usize = 64 << 10;

impl Table {
    /// Returns the digest of the evaluation set: the sorted IDs and the hashes of their targets.
    /// Two results with equal digests cover the same examples.
    pub fn set_digest(&self) -> Digest {
        *self.set_digest.get_or_init(|| self.compute_set_digest())
    }

    /// Returns the digest of everything that a decision can depend on. Values are hashed by bit
    /// pattern.
    pub fn digest(&self) -> Digest {
        *self.digest.get_or_init(|| self.compute_digest())
    }

    fn compute_set_digest(&self) -> Digest {
        let mut hasher = BufferedHasher::default();
        hasher.write(b"runyard evaluation set 1\n");

        let hash = |target: Cell<'_>| blake3::hash(target.text.as_bytes());
        let mut entry_hashes = Vec::new();
        for (example, id) in self.ids.iter().enumerate() {
            hasher.feed(id.as_bytes());
            let Some(targets) = &self.targets else {
                hasher.feed(b"");
                continue;
            };

            // Entries are in the order of their first examples.
            let entry = targets.shared_entry(example);
            if entry == Some(entry_hashes.len()) {
                entry_hashes.push(hash(targets.get(example)));
            }
            let target_hash =
                entry.map_or_else(|| hash(targets.get(example)), |entry| entry_hashes[entry]);
            hasher.feed(target_hash.as_bytes());
        }
        hasher.finish()
    }

    fn compute_digest(&self) -> Digest {
        let mut hasher = BufferedHasher::default();
        hasher.write(b"runyard results 2\n");
        hasher.write(self.set_digest().as_bytes());

        // A check can slice by any column, so all of them are hashed.
        for column in &self.rows.columns {
            hasher.feed(format!("{:?} {}", column.role, column.name).as_bytes());
            let mut texts = CellReader::new(column, cell_formatter(column));
            for row_ref in &self.rows.sorted {
                hasher.feed(texts.read(*row_ref).unwrap_or_default().as_bytes());
            }
        }

        for (name, metric) in &self.metrics {
            hasher.feed(name.as_bytes());
            hasher.feed_numbers(&metric.values);
            hasher.feed_flags(&metric.not_applicable);
        }

        hasher.feed_numbers(self.weights.as_deref().unwrap_or_default());
        hasher.feed_indices(self.clusters.as_deref().unwrap_or_default().iter().copied());
        hasher.feed_indices(self.rows.rows_by_answer.starts());
        hasher.feed_indices(self.rows.answers_by_example.starts());
        hasher.feed_flags(&self.has_error_row);
        // The examples whose rows were all removed by `error-rows: drop`.
        hasher.feed_flags(&self.dropped);
        if let Ok(predictions) = &self.derived.predictions {
            hasher.feed_predictions(predictions);
        }

        if let Some(totals) = &self.totals {
            hasher.feed(totals.digest().as_bytes());
        }

        let policies = (
            self.error_row_policy,
            self.error_share_max,
            self.missing_policy,
            self.notes.error_rows,
        );
        hasher.feed(format!("{policies:?}").as_bytes());

        for (name, metric) in &self.grouped_metrics {
            hasher.feed(name.as_bytes());
            let Ok(metric) = metric else { continue };
            hasher.feed_indices(metric.groups.by_example.iter().map(|it| it.unwrap_or(u32::MAX)));
            for values in &metric.seeds {
                hasher.feed_numbers(&[values.whole]);
                hasher.feed_numbers(&values.without);
            }
        }
        hasher.finish()
    }
}

/// A BLAKE3 hasher for many small inputs.
#[derive(Default)]
struct BufferedHasher {
    hasher: blake3::Hasher,
    buffer: Vec<u8>,
}

impl BufferedHasher {
    #[inline]
    fn write(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
        if self.buffer.len() >= BUFFER_BYTES {
            self.hash_full_buffers();
        }
    }

    /// Leaves the remainder in the buffer, because unaligned input makes BLAKE3 slower.
    #[cold]
    fn hash_full_buffers(&mut self) {
        let length = self.buffer.len() - self.buffer.len() % BUFFER_BYTES;
        self.hasher.update(&self.buffer[..length]);
        self.buffer.drain(..length);
    }

    fn finish(mut self) -> Digest {
        Digest::from_bytes(*self.hasher.update(&self.buffer).finalize().as_bytes())
    }

    /// Hashes a length prefix, so that different sequences never produce the same input.
    #[inline]
    fn write_length(&mut self, length: usize) {
        self.write(&(length as u64).to_le_bytes());
    }

    #[inline(always)]
    fn feed(&mut self, bytes: &[u8]) {
        self.write_length(bytes.len());
        self.write(bytes);
    }

    fn feed_numbers(&mut self, values: &[f64]) {
        self.write_length(size_of_val(values));
        // Canonicalize NaNs, whose payload bits are meaningless.
        self.write_each(values, |value| {
            if value.is_nan() { f64::NAN } else { value }.to_le_bytes()
        });
    }

    #[inline]
    fn feed_indices(&mut self, indices: impl ExactSizeIterator<Item = u32>) {
        self.write_length(indices.len());
        indices.for_each(|index| self.write(&index.to_le_bytes()));
    }

    fn feed_flags(&mut self, flags: &[bool]) {
        self.write_length(flags.len());
        self.write_each(flags, |flag| [u8::from(flag)]);
    }

    fn write_each<T: Copy, const N: usize>(&mut self, items: &[T], bytes: impl Fn(T) -> [u8; N]) {
        for chunk in items.chunks(1024) {
            self.write(Vec::from_iter(chunk.iter().copied().map(&bytes)).as_flattened());
        }
    }

    /// Hashes how the cells were read as labels. Scores and numbers follow from the cells.
    fn feed_predictions(&mut self, predictions: &Predictions) {
        self.feed_indices(predictions.example_starts.iter().copied());
        self.feed_flags(&predictions.is_error_row);
        predictions.classes.iter().for_each(|class| self.feed(class.as_bytes()));
        for labels in predictions.truth.iter().chain(&predictions.predicted) {
            for row in 0..predictions.is_error_row.len() {
                self.feed_indices(labels.get(row).unwrap_or(&[u32::MAX]).iter().copied());
            }
        }
    }
}

//! The digests of a results table. They do not depend on the files' format or row order.

use blake3::Hasher;
use runyard_types::Digest;

use super::predictions::Predictions;
use super::slices::cell_formatter;
use super::table::Table;

impl Table {
    /// Returns the digest of the evaluation set: the sorted IDs and the hashes of their targets.
    /// Two results with equal digests cover the same examples.
    pub fn set_digest(&self) -> Digest {
        let mut hasher = Hasher::new();
        hasher.update(b"runyard evaluation set 1\n");
        for (index, id) in self.ids.iter().enumerate() {
            feed(&mut hasher, id.as_bytes());
            match self.targets.as_ref().map(|targets| targets.get(index).text) {
                None => feed(&mut hasher, b""),
                Some(target) => feed(&mut hasher, blake3::hash(target.as_bytes()).as_bytes()),
            }
        }
        Digest::from_bytes(*hasher.finalize().as_bytes())
    }

    /// Returns the digest of everything that a decision can depend on. Values are hashed by bit
    /// pattern.
    pub fn digest(&self) -> Digest {
        let mut hasher = Hasher::new();
        hasher.update(b"runyard results 2\n");
        hasher.update(self.set_digest().as_bytes());

        // A check can slice by any column, so all of them are hashed.
        for column in &self.rows.columns {
            feed(&mut hasher, format!("{:?} {}", column.role, column.name).as_bytes());
            let format_cell = cell_formatter(column);
            for cell in self.rows.sorted.iter().map(|row_ref| column.get(*row_ref)) {
                feed(&mut hasher, cell.map(format_cell).unwrap_or_default().as_bytes());
            }
        }

        for (name, metric) in &self.metrics {
            feed(&mut hasher, name.as_bytes());
            feed_numbers(&mut hasher, &metric.values);
            feed_flags(&mut hasher, &metric.not_applicable);
        }

        feed_numbers(&mut hasher, self.weights.as_deref().unwrap_or_default());
        feed_indices(&mut hasher, self.clusters.as_deref().unwrap_or_default());
        // The starts group rows into answers, and answers into examples.
        feed_indices(&mut hasher, &self.rows.answer_starts);
        feed_indices(&mut hasher, &self.rows.example_starts);
        feed_flags(&mut hasher, &self.has_error_row);
        // The examples whose rows were all removed by `error-rows: drop`.
        feed_flags(&mut hasher, &self.dropped);
        if let Ok(predictions) = &self.derived.predictions {
            feed_predictions(&mut hasher, predictions);
        }

        let policies = (
            self.error_row_policy,
            self.error_share_max,
            self.missing_policy,
            self.notes.error_rows,
        );
        feed(&mut hasher, format!("{policies:?}").as_bytes());
        Digest::from_bytes(*hasher.finalize().as_bytes())
    }
}

/// Hashes how the cells were read as labels. Scores and numbers follow from the cells.
fn feed_predictions(hasher: &mut Hasher, predictions: &Predictions) {
    feed_indices(hasher, &predictions.example_starts);
    feed_flags(hasher, &predictions.is_error_row);
    predictions.classes.iter().for_each(|class| feed(hasher, class.as_bytes()));
    for labels in predictions.truth.iter().chain(&predictions.predicted) {
        for row in 0..predictions.is_error_row.len() {
            feed_indices(hasher, labels.get(row).unwrap_or(&[u32::MAX]));
        }
    }
}

/// Hashes `bytes` with a length prefix, so that different sequences of strings never produce the
/// same input.
fn feed(hasher: &mut Hasher, bytes: &[u8]) {
    hasher.update(&(bytes.len() as u64).to_le_bytes());
    hasher.update(bytes);
}

fn feed_numbers(hasher: &mut Hasher, values: &[f64]) {
    // Canonicalize NaNs, whose payload bits are meaningless.
    let bytes = |value: &f64| if value.is_nan() { f64::NAN } else { *value }.to_le_bytes();
    feed(hasher, &values.iter().flat_map(bytes).collect::<Vec<u8>>());
}

fn feed_indices(hasher: &mut Hasher, indices: &[u32]) {
    hasher.update(&(indices.len() as u64).to_le_bytes());
    for index in indices {
        hasher.update(&index.to_le_bytes());
    }
}

fn feed_flags(hasher: &mut Hasher, flags: &[bool]) {
    feed(hasher, &flags.iter().map(|flag| u8::from(*flag)).collect::<Vec<u8>>());
}

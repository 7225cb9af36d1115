//! Seeded random columns, and their summaries.

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};
use runyard_checks::{ColumnDistribution, TableDistribution, Value};
use runyard_tables::{Cell, CellKind};

pub(crate) struct Random(ChaCha8Rng);

impl Random {
    pub(crate) fn new(seed: u64) -> Self {
        Self(ChaCha8Rng::seed_from_u64(seed))
    }

    pub(crate) fn uniform(&mut self) -> f64 {
        (self.0.next_u64() >> 11) as f64 / (1_u64 << 53) as f64
    }

    pub(crate) fn below(&mut self, end: u64) -> u64 {
        self.0.next_u64() % end
    }

    pub(crate) fn normal(&mut self) -> f64 {
        let radius = (-2.0 * (1.0 - self.uniform()).ln()).sqrt();
        radius * (std::f64::consts::TAU * self.uniform()).cos()
    }

    /// Returns `text` with the probability `share`, and otherwise `other`.
    pub(crate) fn either(&mut self, share: f64, text: &str, other: impl ToString) -> String {
        if self.uniform() < share { text.to_owned() } else { other.to_string() }
    }
}

/// Returns the CSV cell of the row with this number. Numbers continue from one export to the next.
pub(crate) type Generator = fn(&mut Random, u64) -> String;

pub(crate) fn sample(
    random: &mut Random,
    columns: &[(&str, Generator)],
    rows: std::ops::Range<u64>,
) -> TableDistribution {
    let distributions = columns.iter().map(|(name, generate)| {
        let mut distribution = ColumnDistribution::default();
        for row in rows.clone() {
            let text = generate(random, row);
            if let Some(value) = Value::of(Cell::new(CellKind::Unquoted, &text), None) {
                distribution.add(value);
            }
        }
        ((*name).to_owned(), distribution)
    });
    TableDistribution::new(rows.end - rows.start, true, distributions.collect())
}

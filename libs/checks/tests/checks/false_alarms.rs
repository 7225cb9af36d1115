//! Measures how often `drift` objects to two samples from one distribution.
//!
//! The tolerance is 0, which is the hardest case: any tolerance only removes alarms.

use runyard_checks::{ColumnRole, compare_tables};
use runyard_testkit::case_count;

use crate::samples::{Generator, Random, sample};

/// Columns whose distribution is compared.
const MEASURED: [(&str, Generator); 12] = [
    ("normal", |random, _| random.normal().to_string()),
    ("skewed", |random, _| (3.0 * random.normal()).exp().to_string()),
    ("mostly_zero", |random, _| {
        let amount = random.below(50);
        random.either(0.9, "0", amount)
    }),
    ("rating", |random, _| random.below(5).to_string()),
    ("flag", |random, _| random.either(0.5, "true", "false")),
    ("rare", |random, _| random.either(0.01, "1", "0")),
    ("half_null", |random, _| {
        let number = random.uniform();
        random.either(0.5, "", number)
    }),
    ("mixed", |random, _| {
        let number = random.below(90);
        random.either(0.5, "?", number)
    }),
    ("ten", |random, _| format!("c{}", random.below(10))),
    ("hundred", |random, _| format!("c{}", random.below(100))),
    ("thousand", |random, _| format!("c{}", random.below(1000))),
    ("long_tail", |random, _| format!("c{}", (1.0 / (1.0 - random.uniform())).powi(2) as u64)),
];

/// Columns that differ in every export.
const ADVANCING: [(&str, Generator); 10] = [
    ("id", |_, row| row.to_string()),
    ("sessionId", |_, row| format!("s{}", row / 20)),
    ("invoice", |random, row| (row * 3 + random.below(3)).to_string()),
    ("token", |random, _| format!("t{:x}", random.below(u64::MAX))),
    ("comment", |random, row| format!("review {row} says {}", random.below(9))),
    ("seen", |_, row| format!("{}-01-{:02} 10:00:00", 1970 + row / 2800, 1 + row / 100 % 28)),
    ("shipped", |_, row| format!("{:02}/01/{}", 1 + row / 100 % 28, 1970 + row / 2800)),
    ("clicked", |random, row| (1.7e9 + row as f64 + 9.0 * random.uniform()).to_string()),
    ("logged", |_, row| (1_700_000_000_000 + row / 4 * 900).to_string()),
    ("year", |_, row| (2000 + row / 100).to_string()),
];

/// Returns the share of `trials` in which any column drifts.
fn alarm_rate(columns: &[(&str, Generator)], [old_rows, new_rows]: [u64; 2], trials: u64) -> f64 {
    let mut random = Random::new(old_rows * 1_000_003 + new_rows);
    let alarms = (0..trials).filter(|_| {
        let old = sample(&mut random, columns, 0..old_rows);
        let new = sample(&mut random, columns, old_rows..old_rows + new_rows);
        compare_tables([&old, &new], 0.0).drifted_columns > 0
    });
    alarms.count() as f64 / trials as f64
}

#[test]
fn whole_table_has_under_five_percent_false_alarms() {
    let columns = [&MEASURED[..], &ADVANCING[..]].concat();
    for sizes in [[1, 1], [2, 300], [300, 3], [10, 10], [60, 60], [1001, 100]] {
        let rate = alarm_rate(&columns, sizes, case_count(10, 40).into());
        assert!(rate < 0.05, "{sizes:?}: {rate}");
    }
}

#[test]
fn identifiers_times_and_text_are_recognized() {
    let mut random = Random::new(1);
    let sides = [0..3000, 3000..6000].map(|rows| sample(&mut random, &ADVANCING, rows));
    for column in compare_tables(sides.each_ref(), 0.0).columns {
        let expected = match column.name.as_str() {
            "id" | "sessionId" | "invoice" => ColumnRole::Identifier,
            "token" | "comment" => ColumnRole::Text,
            _ => ColumnRole::Time,
        };
        assert_eq!((column.role, column.score), (expected, 0.0), "{column:?}");
    }
}

#[test]
#[ignore = "long: compares thousands of tables"]
fn false_alarms_stay_under_five_percent_at_every_size_and_width() {
    let whole_table = [&MEASURED[..], &ADVANCING[..]].concat();
    let wide_table = MEASURED.repeat(10);
    let mut cases = Vec::new();
    for sizes in [[1, 1], [3, 3], [1, 500], [500, 1], [10, 10], [30, 30], [100, 100], [20, 500]] {
        cases.push(("whole table", &whole_table[..], sizes, 400));
    }
    for sizes in [[1001, 100], [5000, 300], [1000, 1000], [500, 5000]] {
        cases.push(("whole table", &whole_table[..], sizes, 100));
    }
    cases.push(("whole table", &whole_table[..], [50_000, 50_000], 5));
    cases.push(("120 columns", &wide_table[..], [200, 200], 100));
    // Alone, a column gets the most generous level.
    for column in MEASURED.chunks(1) {
        cases.extend([[8, 8], [50, 50], [600, 60]].map(|sizes| (column[0].0, column, sizes, 400)));
    }

    for (name, columns, sizes, trials) in cases {
        let rate = alarm_rate(columns, sizes, trials);
        println!("{name} {sizes:?}: {:.2}% of {trials}", rate * 100.0);
        assert!(rate < 0.05, "{name} {sizes:?}: {rate}");
    }
}

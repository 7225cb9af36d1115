use runyard_testkit::case_count;

use super::*;
use crate::results::{Results, ResultsOptions, parse};
use crate::stats::SampleDesign;
use crate::stats::test_random::Random;

const EXAMPLES: usize = 400;

fn table(ids: impl Iterator<Item = String>) -> Table {
    let csv = format!("id,x\n{}", String::from_iter(ids.map(|id| id + ",0\n")));
    match parse(&[("r.csv", csv.as_bytes())], &ResultsOptions::default()) {
        Ok(Results::Rows(table)) => table,
        other => panic!("rows, not {other:?}"),
    }
}

/// `differences` are in the order of the rows of `table`.
fn find(table: &Table, baseline: &Table, differences: &[f64]) -> Option<Correlation> {
    let examples = Vec::from_iter(0..EXAMPLES);
    let row = |example: usize| table.file_position(example).expect("a row").1 as usize;
    let values = Vec::from_iter((0..EXAMPLES).map(|example| differences[row(example)]));
    let (_, influence) = SampleDesign::of(EXAMPLES, None, None).mean_and_influence(&values);
    Correlation::of(table, baseline, &examples, &influence).map(|(found, _)| found)
}

#[test]
fn at_most_one_in_a_hundred_independent_tests_looks_correlated() {
    // Each takes the scale of the example's group.
    let populations: [fn(&mut Random, f64) -> f64; 6] = [
        |random, _| random.normal(),
        |random, _| (2.0 * random.normal()).exp(),
        |random, _| f64::from(random.chance(0.01)),
        |random, _| f64::from(random.chance(0.1)) - f64::from(random.chance(0.05)),
        |random, scale| scale * random.normal(),
        |random, scale| scale * (random.normal().powi(2) - 1.0),
    ];
    let nested = table((0..EXAMPLES).map(|i| format!("s{}/c{}-{i}", i / 40, i / 8)));
    let numbered = table((0..EXAMPLES).map(|i| i.to_string()));
    let runs = case_count(500, 5000);

    let mut random = Random::new(1);
    for (index, draw) in populations.into_iter().enumerate() {
        for table in [&nested, &numbered] {
            let mut alarms = 0;
            for _ in 0..runs {
                let scales = [(); EXAMPLES / 40].map(|()| random.normal().exp());
                let values =
                    Vec::from_iter((0..EXAMPLES).map(|i| draw(&mut random, scales[i / 40])));
                alarms += u32::from(find(table, table, &values).is_some());
            }
            println!("population {index}, IDs like {}: {alarms} of {runs}", table.id(0));
            assert!(alarms * 100 <= runs);
        }
    }
}

#[test]
fn speakers_who_explain_a_fifth_of_the_variance_are_found() {
    let table = table((0..EXAMPLES).map(|i| format!("test/speaker{}-{i}.wav", i % 20)));
    let mut random = Random::new(2);
    let mut found = 0;
    for _ in 0..100 {
        let speakers = [(); 20].map(|()| random.normal() / 2.0);
        let values = Vec::from_iter((0..EXAMPLES).map(|i| speakers[i % 20] + random.normal()));
        found += u32::from(find(&table, &table, &values).is_some_and(|it| it.prefixes == Some(20)));
    }
    assert!(found >= 90, "{found}");
}

#[test]
fn a_series_is_found_by_its_ids_or_by_an_order_that_both_files_have() {
    let mut random = Random::new(3);
    let mut level = 0.0;
    let series = [(); EXAMPLES].map(|()| {
        level = 0.4 * level + random.normal();
        level
    });
    let prefixes = |a: &Table, b: &Table| find(a, b, &series).map(|it| it.prefixes);

    let days = || (0..EXAMPLES).map(|i| format!("day{i}"));
    assert_eq!(prefixes(&table(days()), &table(days().rev())), Some(None));
    let hashes = || days().map(|day| blake3::hash(day.as_bytes()).to_string());
    assert_eq!(prefixes(&table(hashes()), &table(hashes())), Some(None));
    assert_eq!(prefixes(&table(hashes()), &table(hashes().rev())), None);
}

#[test]
fn classes_and_suites_may_gain_different_amounts() {
    let mut random = Random::new(4);
    let examples = Vec::from_iter(0..EXAMPLES);
    let gains = Vec::from_iter((0..EXAMPLES).map(|i| (i / 40) as f64 - 4.5 + random.normal()));
    let is_found = |column: &str, files: usize| {
        let texts = Vec::from_iter(examples.chunks(EXAMPLES / files).map(|part| {
            let rows = String::from_iter(part.iter().map(|i| format!("c{0}/{i},{0},0\n", i / 40)));
            (format!("{}.csv", part[0]), format!("id,{column},x\n{rows}"))
        }));
        let files = Vec::from_iter(texts.iter().map(|(name, csv)| (name.as_str(), csv.as_bytes())));
        let Ok(Results::Rows(table)) = parse(&files, &ResultsOptions::default()) else {
            panic!("rows")
        };
        Correlation::of(&table, &table, &examples, &gains).is_some()
    };

    assert!(is_found("store", 1));
    assert!(!is_found("y_true", 1) && !is_found("suite", 10));
}

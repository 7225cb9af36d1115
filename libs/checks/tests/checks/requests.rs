//! Tests the comparison of requests with a model's training data.

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};
use runyard_checks::{
    FileSummary, TableComparison, TableDistribution, compare_requests, summarize_bytes,
};
use runyard_evaluation::gate::share_of_look;
use runyard_tables::{Cell, CellKind};

const FIELDS: [&str; 3] = ["Price", "plan", "campaign"];
/// What drift gets of the default false-alarm rate.
const RATE: f64 = 0.005;

type Request = [String; 3];

/// Draws requests whose prices are uniform from `shift` to `shift + 1`.
fn draw(random: &mut ChaCha8Rng, count: usize, shift: f64) -> Vec<Request> {
    let request = |_| {
        let price = f64::from(random.next_u32()) / f64::from(u32::MAX) + shift;
        let plan = ["free", "free", "team", ""][random.next_u32() as usize % 4];
        [price.to_string(), plan.to_owned(), "spring".to_owned()]
    };
    (0..count).map(request).collect()
}

fn training(rows: &[Request]) -> TableDistribution {
    let lines: String = rows.iter().map(|[price, plan, _]| format!("{price},{plan},1\n")).collect();
    let csv = format!("price,plan,churned\n{lines}");
    let Ok(FileSummary::Table(_, table)) = summarize_bytes("train.csv", csv.into_bytes()) else {
        panic!("it is a table");
    };
    table
}

fn compare(
    training: &TableDistribution,
    requests: &[Request],
    tolerance: f64,
    look: u64,
) -> Option<TableComparison> {
    let cells: Vec<Vec<Cell<'_>>> = requests
        .iter()
        .map(|request| request.iter().map(|text| Cell::new(CellKind::Text, text)).collect())
        .collect();
    compare_requests(training, &FIELDS, &cells, tolerance, RATE * share_of_look(look))
}

#[test]
fn only_shared_columns_of_the_newest_requests_are_compared() {
    let random = &mut ChaCha8Rng::seed_from_u64(1);
    let training = training(&draw(random, 2000, 0.0));
    let mut requests = draw(random, 6000, 0.0);
    let same = compare(&training, &requests, 0.1, 1).expect("shared columns");
    assert_eq!((same.rows, same.compared_columns, same.drifted_columns), ([2000, 5000], 2, 0));
    assert_eq!(same.columns.len(), 2);

    requests.extend(draw(random, 1000, 0.3));
    let shifted = compare(&training, &requests, 0.1, 1).expect("shared columns");
    assert_eq!((shifted.drifted_columns, shifted.columns[0].name.as_str()), (1, "price"));
    assert!(compare(&training, &[], 0.1, 1).is_none());
}

#[test]
fn field_that_is_gone_stays_compared_and_has_drifted() {
    let random = &mut ChaCha8Rng::seed_from_u64(1);
    let training = training(&draw(random, 2000, 0.0));
    let mut requests = draw(random, 5000, 0.0);
    for [_, plan, _] in &mut requests {
        plan.clear();
    }

    let gone = compare(&training, &requests, 0.1, 1).expect("shared columns");
    assert_eq!((gone.compared_columns, gone.drifted_columns), (2, 1));

    let nulls = vec![vec![Cell::NULL]; 500];
    let gone = compare_requests(&training, &["plan"], &nulls, 0.1, RATE);
    assert_eq!(gone.map(|it| it.drifted_columns), Some(1));
}

#[test]
fn text_that_is_null_in_csv_is_no_drift_with_any_reference() {
    let plans = || ["free", "pro", "NA"].into_iter().cycle().take(3000);
    let table = |name: &str, text: String| match summarize_bytes(name, text.into_bytes()) {
        Ok(FileSummary::Table(_, table)) => table,
        _ => panic!("it is a table"),
    };
    let rows: String = plans().map(|plan| format!("{plan},1\n")).collect();
    let csv = table("a.csv", format!("plan,churned\n{rows}"));
    let typed =
        table("a.jsonl", plans().map(|plan| format!("{{\"plan\": \"{plan}\"}}\n")).collect());
    let mut pooled = csv.clone();
    pooled.merge(&typed);

    for training in [csv, typed, pooled] {
        for missing in [Cell::new(CellKind::Text, "NA"), Cell::NULL] {
            let cell = |plan| if plan == "NA" { missing } else { Cell::new(CellKind::Text, plan) };
            let requests: Vec<_> = plans().map(|plan| vec![cell(plan)]).collect();
            let comparison = compare_requests(&training, &["plan"], &requests, 0.0, RATE);
            assert_eq!(comparison.map(|it| it.drifted_columns), Some(0));
        }
    }
}

/// Adds `step` requests before each of 200 looks. Returns their number at the first alarm.
fn requests_until_alarm(seed: u64, shift: f64, tolerance: f64, step: usize) -> Option<usize> {
    let random = &mut ChaCha8Rng::seed_from_u64(seed);
    let training = training(&draw(random, 5000, 0.0));
    let mut requests = Vec::new();
    (1..=200).find_map(|look| {
        requests.extend(draw(random, step, shift));
        let newest = &requests[requests.len().saturating_sub(5000)..];
        let comparison = compare(&training, newest, tolerance, look)?;
        (comparison.drifted_columns > 0).then_some(requests.len())
    })
}

#[test]
#[ignore = "long: simulates many models with hundreds of looks each"]
fn drift_of_requests_is_found_without_false_alarms() {
    let alarms = (0..30).filter_map(|seed| requests_until_alarm(seed, 0.0, 0.0, 10)).count();
    println!("{alarms} false alarms for 30 models");
    assert!(alarms <= 1);

    for shift in [0.2, 0.3] {
        let mut counts: Vec<usize> = (0..21)
            .map(|seed| requests_until_alarm(seed, shift, 0.1, 250).unwrap_or(usize::MAX))
            .collect();
        counts.sort_unstable();
        println!("shift of {shift}: median {}, 90% {}", counts[10], counts[18]);
        assert!(counts[10] <= 3000);
    }
}

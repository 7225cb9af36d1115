//! Tests searches over a few runs.

use runyard_proto::v1::{self, SearchRunsRequest, SearchRunsResponse};
use runyard_state::entity::TriggerKind;

use super::{RunSearch, SearchError, SearchRow};
use crate::run_values::RunValues;

/// 2026-01-01.
const START_MS: u64 = 1_767_225_600_000;
const DAY_MS: u64 = 86_400_000;

/// Returns run `number`, which was created at noon of that day of January and took as many minutes.
fn row(number: u64, lr: &str, losses: &[(&str, f64)]) -> SearchRow {
    let created_ms = START_MS + number * DAY_MS - DAY_MS / 2;
    let branch = if number.is_multiple_of(2) { "main" } else { "fix/Tokenizer" }.into();
    let pull = v1::Trigger { kind: "pull_request".into(), pull_request: 12, ..Default::default() };
    let run = v1::Run {
        name: format!("t-{number}"),
        state: if number == 10 { "running" } else { "succeeded" }.into(),
        created_ms,
        started_ms: created_ms,
        ended_ms: created_ms + number * 60_000,
        git: Some(v1::Git { branch, commit: format!("c{number}ffee"), ..Default::default() }),
        trigger: (number == 3).then_some(pull),
        ..Default::default()
    };
    let mut values = RunValues::default();
    values.params.insert("", "lr", lr.to_owned());
    values.params.insert("", "batch size", number.to_string());
    losses.iter().for_each(|(task, loss)| values.metrics.insert(task, "val/loss", *loss));
    SearchRow::of_run(run, values)
}

fn search(request: &SearchRunsRequest) -> Result<SearchRunsResponse, SearchError> {
    let mut search = RunSearch::new(request, START_MS + 10 * DAY_MS)?;
    search.offer(row(1, "1e-3", &[("train", 0.5)]));
    search.offer(row(2, "0.02", &[("train", 0.1), ("eval", 0.9)]));
    search.offer(row(3, "10", &[("train", f64::NAN)]));
    search.offer(row(4, "auto", &[]));
    search.offer(row(10, "9", &[("train", 0.7)]));
    search.finish()
}

fn numbers(response: &SearchRunsResponse) -> Vec<u64> {
    response.items.iter().map(|item| item.target[2..].parse().expect("a number")).collect()
}

fn filtered(filter: &str) -> Result<SearchRunsResponse, SearchError> {
    search(&SearchRunsRequest { filter: filter.into(), ..Default::default() })
}

#[test]
fn filters_select_runs_newest_first() {
    for (filter, expected) in [
        ("", &[10, 4, 3, 2, 1][..]),
        ("params.lr<0.01", &[1]),
        ("params.lr = '0.001'", &[1]),
        ("params.lr > 9", &[3]),
        ("params.lr != 9 AND params.lr != auto", &[3, 2, 1]),
        ("params.\"batch size\" >= 4", &[10, 4]),
        ("metrics.val/loss < 0.6", &[2, 1]),
        ("metrics.eval:val/loss > 0.6", &[2]),
        ("metrics.val/loss = nan", &[3]),
        ("branch = main and state = succeeded", &[4, 2]),
        ("branch ~ tokenizer", &[3, 1]),
        ("commit = C2F", &[2]),
        ("pr = #12 and trigger = pull_request", &[3]),
        ("trigger != manual", &[3]),
        ("created = 2026-01-02", &[2]),
        ("created > 2026-01-03", &[10, 4]),
        ("created <= 2026-01-02T11:00:00Z", &[1]),
        ("age < 7d and duration > 4m", &[10]),
    ] {
        assert_eq!(numbers(&filtered(filter).expect(filter)), expected, "{filter}");
    }
    let text = SearchRunsRequest { text: "TOKEN".into(), ..Default::default() };
    assert_eq!(numbers(&search(&text).expect("valid")), [3, 1]);
    let active = SearchRunsRequest { active_only: true, ..Default::default() };
    assert_eq!(numbers(&search(&active).expect("valid")), [10]);
}

#[test]
fn runs_that_an_alarm_started_can_be_searched() {
    let mut alarm_run = row(2, "1", &[]);
    let trigger = v1::Trigger { kind: TriggerKind::Alarm.name().into(), ..Default::default() };
    alarm_run.message.run.as_mut().expect("a pipeline run").trigger = Some(trigger);

    let request = SearchRunsRequest { filter: "trigger = alarm".into(), ..Default::default() };
    let mut search = RunSearch::new(&request, START_MS).expect("a valid filter");
    for run in [row(1, "1", &[]), alarm_run, row(3, "1", &[])] {
        search.offer(run);
    }

    assert_eq!(numbers(&search.finish().expect("a page")), [2]);
}

#[test]
fn mistakes_are_errors_with_a_remedy() {
    for (filter, expected) in [
        ("brnach = main", "did you mean `branch`?"),
        ("parms.lr = 1", "did you mean `params.lr`?"),
        ("dropout = 1", "`params.dropout`"),
        ("params.rl = 1", "no run has the parameter `rl`; did you mean `params.lr`?"),
        ("metrics.loss < 1", "did you mean `metrics.val/loss`?"),
        ("metrics.accuracy > 0.9", "no run has logged the metric `accuracy` (gates' scores"),
        ("metrics.lr < 1", "did you mean `params.lr`?"),
        ("state = failed and params.xyz = 1", "the most common are batch size, lr"),
        ("state = success", "did you mean `succeeded`?"),
        ("metrics.val/loss < low", "write a number"),
        ("metrics.val/loss ~ 1", "is not text"),
        ("duration > 10", "such as 90s"),
        ("created > yesterday", "such as 2026-01-31"),
        ("branch = a or branch = b", "`or` is not supported"),
        ("branch = a,state=failed", "` and ` between comparisons"),
        ("message = two words", "quotes around the value"),
        ("branch = a and", "expected `and` and a comparison"),
        ("branch like a", "expected one of ="),
        ("branch = 'é", "a closing quote"),
        ("branch =", "expected a value at its end"),
        ("(branch = a)", "expected a field"),
        ("tags.a = 1", "no run has the tag `a`"),
        (&"é".repeat(3_000), "longer than 4096 bytes"),
    ] {
        let error = filtered(filter).expect_err(filter).to_string();
        assert!(error.contains(expected), "{filter}: {error}");
    }
    let typo = || vec!["metrics.val/los".to_owned()];
    assert!(search(&SearchRunsRequest { order_by: typo(), ..Default::default() }).is_err());
    assert!(search(&SearchRunsRequest { columns: typo(), ..Default::default() }).is_err());
    assert!(search(&SearchRunsRequest { page_token: "00".into(), ..Default::default() }).is_err());
}

#[test]
fn every_prefix_of_a_filter_parses_or_fails_without_a_panic() {
    let filter = "params.`é ü` != 'ß' and\u{2003}created>2026-01-0é and message~\"é\"";
    for (end, _) in filter.char_indices() {
        let _ = filtered(&filter[..end]);
    }
}

#[test]
fn pages_follow_the_order_with_missing_values_last() {
    for (order, expected) in [
        ("metrics.val/loss", [2, 1, 10, 4, 3]),
        ("-metrics.val/loss", [2, 10, 1, 4, 3]),
        ("params.lr", [1, 2, 10, 3, 4]),
        ("-params.lr", [3, 10, 2, 1, 4]),
        ("name", [1, 2, 3, 4, 10]),
        ("-age", [1, 2, 3, 4, 10]),
        ("-branch,duration", [2, 4, 10, 1, 3]),
    ] {
        for limit in [1, 2, 5] {
            let order_by = order.split(',').map(str::to_owned).collect();
            let mut request = SearchRunsRequest { order_by, limit, ..Default::default() };
            let mut found = Vec::new();
            loop {
                let page = search(&request).expect(order);
                assert_eq!(page.total, 5);
                found.extend(numbers(&page));
                request.page_token = page.next_page_token;
                if request.page_token.is_empty() {
                    break;
                }
            }
            assert_eq!(found, expected, "{order} in pages of {limit}");
        }
    }
}

#[test]
fn response_lists_names_and_the_columns_in_use() {
    let page = filtered("metrics.val/loss < 0.8 and branch ~ i").expect("valid");
    assert_eq!(page.metric_names, ["val/loss", "eval:val/loss", "train:val/loss"]);
    assert_eq!(page.param_names, ["batch size", "lr"]);
    assert_eq!(page.columns, ["metrics.val/loss"]);
    assert_eq!(page.items[1].columns["metrics.val/loss"], "0.1, 0.9");
    assert_eq!(page.items[1].metrics["eval:val/loss"], 0.9);
}

#[test]
fn metric_that_one_task_logged_is_also_under_the_key_that_other_runs_give_it() {
    let response = filtered("").expect("a page");
    let first = response.items.last().expect("t-1");
    assert_eq!(first.metrics.get("train:val/loss"), Some(&0.5));
    assert_eq!(first.metrics.get("eval:val/loss"), None);
}

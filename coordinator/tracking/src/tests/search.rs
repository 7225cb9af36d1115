//! Tests of filters, orders and paging.

use super::*;
use crate::search::{ExperimentSearch, ModelOrder, ModelSearch, PageRequest, RunSearch};

/// Returns runs named `a` to `d`, each started after the previous one.
async fn four_runs(test: &TestProject) -> TrackingSnapshot {
    let rows = [
        ("a", Some(0.5), "adam"),
        ("b", Some(f64::NAN), "Adamax"),
        ("c", None, ""),
        ("d", Some(-2.0), "sgd"),
    ];
    for ((name, loss, optimizer), start) in rows.into_iter().zip(1..) {
        let new = NewRun { name: name.into(), start_ms: Some(start), ..NewRun::default() };
        let id = test.user.create_run(new).await.expect("a run").id.clone();
        let mut batch = metrics(loss.iter().map(|loss| metric("val/loss", 0, *loss)).collect());
        if !optimizer.is_empty() {
            batch.params = pairs(&[("opt.name", optimizer), ("batch size", "8")]);
            let tags = BTreeMap::from_iter(pairs(&[("mlflow.data.context", "train")]));
            let dataset = DatasetInput { name: optimizer.into(), tags, ..DatasetInput::default() };
            test.user.log_inputs(&id, vec![dataset], Vec::new()).await.expect("logged");
        }
        test.user.log_batch(&id, batch).await.expect("logged");
    }
    test.user.snapshot().await.expect("loaded")
}

fn request(filter: &str, order_by: &[&str]) -> RunSearch {
    RunSearch {
        experiment_ids: vec!["0".into()],
        filter: filter.to_owned(),
        order_by: order_by.iter().map(ToString::to_string).collect(),
        ..RunSearch::default()
    }
}

fn found(search: &RunSearch, data: &TrackingSnapshot) -> String {
    search.run(data).expect(&search.filter).items.iter().map(|run| run.name.as_str()).collect()
}

#[tokio::test]
async fn filters_and_orders_follow_mlflow() {
    let data = four_runs(&TestProject::new()).await;
    for (filter, expected) in [
        (" ", "dcba"),
        ("metrics.`val/loss` < 1", "da"),
        ("metric.\"val/loss\">=-2e0 and metrics.val/loss<=0", "d"),
        ("metrics.`val/loss` != 0.5", "db"),
        ("params.opt.name != 'sgd'", "ba"),
        ("params.`opt.name` LIKE 'adam%'", "a"),
        ("params.`opt.name` ilike \"ADAM%\"", "ba"),
        ("params.`opt.name` LIKE '%a_'", "ba"),
        ("params.`opt.name` LIKE '%d%a%x'", "b"),
        ("params.`batch size` = '8' AND attributes.start_time > 1", "db"),
        ("params.`batch size` IS NULL", "c"),
        ("tags.`mlflow.runName` is not null and `Run Name` = 'c'", "c"),
        ("run_name = 'a AND b' AND status = 'it''s'", ""),
        ("run_name NOT IN ('d', \"a\",)", "cb"),
        ("datasets.name IN ('sgd') and dataset.context = 'train'", "d"),
        ("end_time > 0", ""),
    ] {
        assert_eq!(found(&request(filter, &[]), &data), expected, "{filter}");
    }
    for (order, expected) in [
        (&["metrics.`val/loss`"][..], "dabc"),
        (&["metrics.`val/loss` desc"], "adbc"),
        (&["params.`batch size` DESC", "created ASC"], "abdc"),
        (&["params.`batch size`"], "dbac"),
    ] {
        assert_eq!(found(&request("", order), &data), expected, "{order:?}");
    }
}

#[tokio::test]
async fn invalid_queries_say_what_is_wrong_and_no_prefix_panics() {
    let data = four_runs(&TestProject::new()).await;
    let (many, long) = (vec!["metrics.a > 1"; 101].join(" and "), " ".repeat(70_000));
    for (filter, words) in [
        ("metrics.a > 1 or metrics.a < 0", "OR and parentheses are not supported"),
        ("(metrics.a > 1)", "expected a field"),
        ("metrics.a > 1 and", "at the end"),
        ("metrics.a > '1'", "is a number"),
        ("metrics.a > nan", "a number or a quoted string"),
        ("params.a = 1", "is text"),
        ("params.a < 'b'", "is text"),
        ("params.a = 'é", "closing quote"),
        ("status IS NULL", "only supported for tags and params"),
        ("run_id IN ()", "a list of quoted strings"),
        ("colour = 'red'", "Invalid attribute key 'colour'"),
        ("métrics.a > 1", "Invalid entity type"),
        (many.as_str(), "at most 100"),
        (long.as_str(), "maximum length"),
    ] {
        assert_invalid(request(filter, &[]).run(&data), words);
        for (end, _) in filter.char_indices().take(60) {
            drop(request(&filter[..end], &[&filter[..end]]).run(&data));
        }
    }
    assert_invalid(request("", &["metrics.a sideways"]).run(&data), "ASC, DESC");
    assert_invalid(request("", &["created", "start_time DESC"]).run(&data), "listed twice");
}

#[tokio::test]
async fn pages_cover_each_run_of_the_view_once() {
    let test = TestProject::new();
    let data = four_runs(&test).await;
    let page = |size, token: &str| RunSearch {
        page: PageRequest { max_results: Some(size), token: token.to_owned() },
        ..request("", &[])
    };
    let first = page(2, "").run(&data).expect("a page");
    let second = page(2, &first.next_token.expect("more follow"));
    assert_eq!(found(&second, &data), "ba");
    assert_eq!(second.run(&data).expect("a page").next_token, None);
    assert_eq!(found(&page(2, &usize::MAX.to_string()), &data), "");
    assert_invalid(page(0, "").run(&data), "max_results");
    assert_invalid(page(1, "x").run(&data), "Invalid page token");

    test.user.delete_run(&first.items[0].id).await.expect("deleted");
    let data = test.user.snapshot().await.expect("loaded");
    assert_eq!(found(&request("", &[]), &data), "cba");
    assert_eq!(
        found(&RunSearch { view: LifecycleView::DeletedOnly, ..request("", &[]) }, &data),
        "d"
    );
}

#[tokio::test]
async fn experiments_and_logged_models_are_searched_by_their_own_fields() {
    let test = TestProject::new();
    let run = new_run(&test.user).await;
    for (name, score) in (1..=10).map(|n| (format!("e{n}"), f64::from(n % 4))) {
        test.user.create_experiment(&name, None, Vec::new()).await.expect("new");
        let new = NewLoggedModel { name, ..NewLoggedModel::default() };
        let model_id = Some(test.user.create_model(new).await.expect("a model").id.clone());
        let batch = metrics(vec![LoggedMetric { model_id, ..metric("f1", 0, score) }]);
        test.user.log_batch(&run, batch).await.expect("buffered");
    }
    let data = test.user.snapshot().await.expect("loaded");
    let (filter, order_by) = ("name LIKE 'e%'".to_owned(), vec!["experiment_id DESC".to_owned()]);
    let experiments = ExperimentSearch { filter, order_by, ..Default::default() }.run(&data);
    assert_eq!(experiments.expect("a page").items[0].name, "e10");

    let by = |name: &str, is_ascending| ModelOrder {
        field_name: name.into(),
        is_ascending,
        dataset: None,
    };
    let search = ModelSearch {
        experiment_ids: vec!["0".into()],
        filter: "metrics.f1 >= 2 AND status = 'PENDING'".into(),
        order_by: vec![by("metrics.f1", false), by("name", true)],
        ..Default::default()
    };
    let models = search.run(&data).expect("a page").items;
    assert_eq!(
        Vec::from_iter(models.iter().map(|model| &model.name)),
        ["e3", "e7", "e10", "e2", "e6"]
    );
}

//! The sample files of lm-evaluation-harness.

use super::{assert_has, assert_warns, refusal, table, values};

const FILE: &str = "samples_quiz_2025-03-01T08-00-00.5.jsonl";

#[test]
fn a_metric_is_found_without_its_only_filter() {
    let text = r#"{"doc_id":0,"filter":"none","acc":1.0,"acc_norm":0.0}
{"doc_id":0,"filter":"strict","exact_match":0.0}
{"doc_id":0,"filter":"loose","exact_match":1.0}"#;
    let table = table(&[(FILE, text)]);
    assert_eq!(values(&table, "acc"), [1.0]);
    assert!(table.metric("exact_match").is_none(), "two filters fit");
    assert_eq!(values(&table, "exact_match,loose"), [1.0]);
}

#[test]
fn a_document_that_occurs_twice_is_refused() {
    let unnamed = "{\"doc_id\":4,\"acc\":0}\n{\"doc_id\":4,\"acc\":1}\n";
    assert_has(&refusal(&[(FILE, unnamed)]), &["more than one row (4)", "add a `filter` key"]);
    let named = "{\"doc_id\":4,\"filter\":\"none\",\"acc\":0}\n".repeat(2);
    assert_has(&refusal(&[(FILE, &named)]), &["one row per doc_id and filter"]);
}

#[test]
fn log_likelihoods_are_not_offered_as_a_perplexity() {
    for (name, cell) in [("perplexity", "-1.5"), ("word_perplexity", "[-1.5, 12]")] {
        let text = format!("{{\"doc_id\":0,\"filter\":\"none\",\"{name}\":{cell}}}");
        let table = table(&[(FILE, &text)]);
        assert!(table.metric(name).is_none());
        assert_eq!(values(&table, "log_likelihood"), [-1.5]);
        assert_warns(&table, &["check `log_likelihood` instead"]);
    }
}

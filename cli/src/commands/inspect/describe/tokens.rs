//! Describes the tokens of a deployment's revisions, and their time to the first token.

use std::collections::BTreeMap;

use runyard_output::{Cell, Column, RenderOptions, Table, count};
use runyard_proto::v1;
use runyard_types::DurationMs;

/// Renders a row for each revision that has answered OpenAI completions.
pub(super) fn render_tokens(
    deployment: &v1::Deployment,
    options: &RenderOptions,
) -> Option<String> {
    let rows: Vec<_> = (deployment.revisions.iter())
        .filter_map(|revision| Some((revision.number, revision.tokens.as_ref()?)))
        .collect();
    let uncounted = rows.iter().map(|(_, it)| it.uncounted_answers).reduce(u64::saturating_add)?;

    let columns = ["REVISION", "ANSWERS", "PROMPT", "COMPLETION", "FIRST TOKEN"];
    let mut table = Table::new(columns.map(Column::new), "");
    for (number, stats) in rows {
        let tokens = |sum: u64| token_sum(sum, stats.uncounted_answers);
        table.row([
            Cell::new(number),
            Cell::new(stats.answers),
            tokens(stats.prompt_tokens),
            tokens(stats.completion_tokens),
            Cell::new(describe_first_token(stats).unwrap_or_default()),
        ]);
    }

    let mut text = format!("\ntokens\n{}", table.render(options));
    if uncounted > 0 {
        text += &format!(
            "{} gave no token counts; a stream needs `stream_options.include_usage`, and must be \
             read to its end\n",
            count(uncounted, "answer")
        );
    }
    Some(text)
}

/// Shows a sum of tokens, which lacks the uncounted answers.
pub(crate) fn token_sum(sum: u64, uncounted_answers: u64) -> Cell {
    match (sum, uncounted_answers) {
        (_, 0) => Cell::with_csv(sum, sum),
        (0, _) => Cell::with_csv("unknown", ""),
        _ => Cell::with_csv(format!("over {sum}"), sum),
    }
}

/// Returns `None` if no answer was streamed.
fn describe_first_token(stats: &v1::TokenStats) -> Option<String> {
    let streams = stats.first_token_ms.values().copied().fold(0, u64::saturating_add);
    let mean = DurationMs(stats.first_token_sum_ms.checked_div(streams)?);
    Some(format!("mean {mean}, {}", describe_p95(&stats.first_token_ms)?))
}

/// Returns `None` if the histogram is empty.
pub(super) fn describe_p95(histogram: &BTreeMap<u32, u64>) -> Option<String> {
    let total = histogram.values().copied().reduce(u64::saturating_add).filter(|it| *it > 0)?;
    let (mut slower, mut last_bound) = (total, DurationMs(0));
    for (&bound, &in_bucket) in histogram.range(..u32::MAX) {
        (slower, last_bound) = (slower.saturating_sub(in_bucket), DurationMs(bound.into()));
        if slower <= total / 20 {
            return Some(format!("p95 within {last_bound}"));
        }
    }
    Some(format!("p95 over {last_bound}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_token_has_its_mean_and_the_bound_of_its_p95() {
        let describe = |fast, slow| {
            describe_first_token(&v1::TokenStats {
                first_token_ms: [(100, 0), (200, fast), (10_000, 0), (u32::MAX, slow)].into(),
                first_token_sum_ms: 40_000,
                ..Default::default()
            })
        };

        assert_eq!(describe(19, 1).as_deref(), Some("mean 2s, p95 within 200ms"));
        assert_eq!(describe(18, 2).as_deref(), Some("mean 2s, p95 over 10s"));
        assert_eq!(describe(0, 0), None);
    }
}

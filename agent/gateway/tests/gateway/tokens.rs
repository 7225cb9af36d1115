//! Tests the counts of tokens.

use crate::common::{Backend, Env, revision, with_status};

const ROLE: &str = r#"{"choices":[{"index":0,"delta":{"role":"assistant","content":""}}]}"#;
pub(crate) const TOKEN: &str = r#"{"choices":[{"index":0,"delta":{"content":"Hi"}}]}"#;
const USAGE: &str = r#"{"choices":[],"usage":{"prompt_tokens":7,"completion_tokens":2}}"#;

/// Starts a server that answers with these events.
pub(crate) async fn streaming(chunks: &'static [&'static str]) -> Backend {
    Backend::start(move |_, _| async move {
        let events = format!("data: {}\n\ndata: [DONE]\n\n", chunks.join("\n\ndata: "));
        let mut response = with_status(200, &events);
        response.headers_mut().insert("content-type", "text/event-stream".parse().expect("a type"));
        response
    })
    .await
}

#[tokio::test]
async fn reported_tokens_count_once_and_only_a_streamed_token_is_timed() {
    for (backend, expected) in [
        (streaming(&[ROLE, TOKEN, USAGE, TOKEN, USAGE]).await, (7, 2, 0, 1)),
        (streaming(&[ROLE, TOKEN]).await, (0, 0, 1, 1)),
        (streaming(&[ROLE, USAGE]).await, (7, 2, 0, 0)),
        (Backend::saying(USAGE).await, (7, 2, 0, 0)),
    ] {
        let env = Env::serving_one(revision(1, 1_000, &[backend.address])).await;
        for path in ["/digits/predict", "/digits/v1/chat/completions?a=1"] {
            assert_eq!(env.post(path, "{}").await.status, 200);
        }

        let tokens = env.report(1).tokens;
        let timed: u64 = tokens.first_token.iter().sum();
        let found =
            (tokens.prompt_tokens, tokens.completion_tokens, tokens.uncounted_answers, timed);
        assert_eq!((tokens.answers, found), (1, expected));
    }
}

#[tokio::test]
async fn tokens_of_the_responses_api_are_counted() {
    let backend = streaming(&[
        r#"{"type":"response.output_text.delta","delta":"Hi"}"#,
        r#"{"type":"response.completed","response":{"usage":{"input_tokens":7,"output_tokens":2}}}"#,
    ])
    .await;
    let env = Env::serving_one(revision(1, 1_000, &[backend.address])).await;
    assert_eq!(env.post("/digits/v1/responses", "{}").await.status, 200);

    let tokens = env.report(1).tokens;
    let timed: u64 = tokens.first_token.iter().sum();
    assert_eq!((tokens.prompt_tokens, tokens.completion_tokens, timed), (7, 2, 1));
}

#[tokio::test]
async fn tokens_of_anthropics_messages_and_of_reranking_are_counted() {
    let messages = streaming(&[
        r#"{"type":"message_start","message":{"usage":{"input_tokens":1,"cache_read_input_tokens":6}}}"#,
        r#"{"type":"content_block_delta","index":0,"delta":{"text":"Hi"}}"#,
        r#"{"type":"message_delta","delta":{},"usage":{"output_tokens":2}}"#,
    ])
    .await;
    let reranker = Backend::saying(r#"{"usage":{"total_tokens":7},"results":[]}"#).await;
    for (backend, path, expected) in
        [(messages, "/digits/v1/messages", (7, 2)), (reranker, "/digits/v2/rerank", (7, 0))]
    {
        let env = Env::serving_one(revision(1, 1_000, &[backend.address])).await;
        assert_eq!(env.post(path, "{}").await.status, 200);
        let tokens = env.report(1).tokens;
        assert_eq!((tokens.prompt_tokens, tokens.completion_tokens), expected);
    }
}

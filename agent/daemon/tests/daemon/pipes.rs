//! Tests the message of a command that fails because the reader of a pipe exits early.

use crate::common::Group;

#[tokio::test(flavor = "multi_thread")]
async fn pipe_into_head_fails_with_advice_that_works() {
    let group = Group::start().await;
    let _agent = group.agent("a");
    let python = "python3 -c 'for n in range(2000): print(n, 500 * \"x\")'";

    for (name, command, failure) in [
        ("signal", "yes | head -1".to_owned(), Some("exit status 141 (SIGPIPE")),
        ("python", format!("{python} | head -1"), Some("(BrokenPipeError)")),
        ("sed", format!("{python} | sed -n 1,10p"), None),
        ("excused", "{ yes || [ $? = 141 ]; } | head -1".to_owned(), None),
        ("other", "false | head -1".to_owned(), Some("exit status 1")),
    ] {
        let mut worker = group.worker(name, &command);
        worker.spec.as_mut().expect("it has one").pipeline_version = 2;
        group.heard.want(|set| set.workers = vec![worker.clone()]).await;
        let result = group.released(&worker.key).await.result.expect("a result");

        assert_eq!(result.succeeded, failure.is_none(), "{name}: {result:?}");
        assert!(result.reason.contains(failure.unwrap_or_default()), "{name}: {result:?}");
        let has_advice = result.reason.contains("use a reader that takes all input");
        assert_eq!(has_advice, matches!(name, "signal" | "python"), "{name}: {result:?}");
    }
}

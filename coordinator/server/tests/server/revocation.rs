//! A23: a revoked or expired token ends its open gRPC streams.

use std::time::{Duration, Instant};

use runyard_proto::v1::{
    Event, EventsRequest, LogRecord, LogsRequest, RevokeTokenRequest, StatusRequest, SubmitRequest,
};
use runyard_testkit::{scaled_timeout, wait_for_async};
use runyard_transport::token::UserToken;
use tokio_stream::StreamExt;
use tonic::{Code, Status, Streaming};

use crate::common::{DEADLINE, Group};

/// Skips messages until the stream fails, and returns its status.
async fn end<T>(stream: &mut Streaming<T>) -> Status {
    let wait = async {
        loop {
            match stream.next().await {
                Some(Ok(_)) => {}
                Some(Err(status)) => return status,
                None => panic!("it ended as if all were well"),
            }
        }
    };
    tokio::time::timeout(scaled_timeout(DEADLINE), wait).await.expect("the stream is open still")
}

async fn open(
    group: &Group,
    token: &UserToken,
) -> Result<(Streaming<Event>, Streaming<LogRecord>), Status> {
    let follow = EventsRequest { follow: true, ..EventsRequest::default() };
    let mut events = group.runs(token).events(follow).await?.into_inner();
    events.next().await.expect("an event, or why there is none")?;
    let submission = SubmitRequest {
        idempotency_key: ulid::Ulid::generate().to_string(),
        pipeline: "version: 3\nname: one\nstages:\n  a:\n    run: echo a\n".into(),
        ..SubmitRequest::default()
    };
    let run = group.runs(token).submit(submission).await?.into_inner().run;
    let follow = LogsRequest { target: run, follow: true, ..LogsRequest::default() };
    let logs = group.runs(token).logs(follow).await?.into_inner();
    Ok((events, logs))
}

#[tokio::test(flavor = "multi_thread")]
async fn a23_a_revoked_token_ends_its_open_streams() {
    let group = Group::start().await;
    let token: UserToken = group.token("user", "ada", 0).await.parse().expect("a token");
    let (mut events, mut logs) = open(&group, &token).await.expect("opened");
    let (mut others, _logs) = open(&group, &group.admin).await.expect("opened");
    // Stay open for longer than the recheck interval, to show that it is the revocation that ends
    // the streams. Elapsed time is the input here.
    let quiet = tokio::time::timeout(Duration::from_millis(1_200), logs.next()).await;
    assert!(quiet.is_err(), "{quiet:?}");

    let request = RevokeTokenRequest { id: token.id.as_str().into(), ..Default::default() };
    group.fleet(&group.admin).revoke_token(request).await.expect("revoked");
    for status in [end(&mut events).await, end(&mut logs).await] {
        assert_eq!(status.code(), Code::Unauthenticated, "{status:?}");
        assert!(status.message().contains("revoked"), "{status:?}");
    }
    let refused = group.fleet(&token).status(StatusRequest {}).await.expect_err("revoked");
    assert_eq!(refused.code(), Code::Unauthenticated);
    // Other users' streams continue, and receive the revocation event.
    let revoked = async {
        while let Some(event) = others.next().await {
            if event.expect("open").subject == token.id.as_str() {
                return;
            }
        }
        panic!("the admin's stream ended");
    };
    tokio::time::timeout(scaled_timeout(DEADLINE), revoked).await.expect("the event comes");
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a23_a_token_that_expires_ends_its_open_streams() {
    let group = Group::start().await;
    // On a busy machine the token may expire before its streams are open; then retry with a longer
    // lifetime.
    for ttl_ms in [2_000, 10_000, 40_000] {
        let begun = Instant::now();
        let token = group.token("user", "ada", ttl_ms).await.parse().expect("a token");
        let (mut events, mut logs) = match open(&group, &token).await {
            Ok(streams) => streams,
            Err(status) => {
                assert_eq!(status.code(), Code::Unauthenticated, "{status:?}");
                continue;
            }
        };
        for status in [end(&mut events).await, end(&mut logs).await] {
            assert_eq!(status.code(), Code::Unauthenticated, "{status:?}");
            assert!(status.message().contains("expired"), "{status:?}");
        }
        assert!(begun.elapsed() >= Duration::from_millis(ttl_ms - 500), "{:?}", begun.elapsed());
        return group.stop().await;
    }
    panic!("no stream was open within 40 s");
}

#[tokio::test(flavor = "multi_thread")]
async fn a23_token_revocation_aborts_upload_in_progress() {
    use runyard_blobs::Chunk;
    use runyard_blobs::pack::PackBuilder;
    use runyard_proto::v1::blobs_client::BlobsClient;
    use runyard_proto::v1::{PackStatusRequest, UploadPackRequest};
    use runyard_transport::AuthInterceptor;
    use tokio_stream::wrappers::ReceiverStream;

    let group = Group::start().await;
    let token: UserToken = group.token("user", "ada", 0).await.parse().expect("a token");
    let (send, receive) = tokio::sync::mpsc::channel(4);
    let mut builder = PackBuilder::new().expect("zstd has memory");
    assert!(builder.push(&Chunk::new(vec![7; 100].into())));
    let pack = builder.finish();
    let first = UploadPackRequest {
        project: "default".into(),
        pack: pack.id.as_bytes().to_vec().into(),
        size_bytes: pack.size,
        offset: 0,
        index: pack.index,
        data: pack.buffers[0].clone(),
    };
    let status = PackStatusRequest {
        project: first.project.clone(),
        pack: first.pack.clone(),
        beside: false,
    };
    send.send(first).await.expect("room");
    let mut blobs =
        BlobsClient::with_interceptor(group.anybody().lazy_channel(), AuthInterceptor::new(&token));
    let mut observer = blobs.clone();
    let upload = runyard_transport::task::spawn("upload", async move {
        blobs.upload_pack(ReceiverStream::new(receive)).await
    });
    wait_for_async("the upload to start", DEADLINE, async || {
        let status = observer.pack_status(status.clone()).await.expect("a status").into_inner();
        if status.received_bytes > 0 { Ok(()) } else { Err(format!("{status:?}")) }
    })
    .await;
    assert!(!upload.is_finished(), "it waits for more");
    let request = RevokeTokenRequest { id: token.id.as_str().into(), ..Default::default() };
    group.fleet(&group.admin).revoke_token(request).await.expect("revoked");
    let cut = tokio::time::timeout(scaled_timeout(DEADLINE), upload)
        .await
        .expect("it is under way still");
    let status = cut.expect("no panic").expect_err("cut");
    assert_eq!(status.code(), Code::Unauthenticated, "{status:?}");
    group.stop().await;
}

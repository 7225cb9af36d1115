//! After any fault, a transfer gives the right bytes or an error.

use std::sync::atomic::Ordering;

use runyard_harness::{ProxyFaults, S3Server};
use tokio::net::TcpSocket;

use super::fixture::{BucketService, one_file, take};

pub(super) async fn unreachable_store_is_relayed(s3: &S3Server) {
    let mut served = BucketService::start(s3, "unreachable").await;
    // A bound socket that does not listen refuses connections.
    let closed = TcpSocket::new_v4().expect("a socket");
    closed.bind("127.0.0.1:0".parse().expect("an address")).expect("binds");
    let address = closed.local_addr().expect("has an address");
    served.faults.change_urls(move |url| *url = format!("http://{address}/pack"));
    let dir = one_file(1);
    let root = served.publish(&dir).await;
    assert!(served.route.is_paused() && take(&served.traffic.received_bytes) > 2 << 20);
    served.publish(&one_file(2)).await;
    assert_eq!(take(&served.traffic.direct_uploads_abandoned), 1, "one attempt, then a pause");

    served.restart_client();
    served.fetch(root, &dir).await.expect("fetches");
    assert!(served.route.is_paused() && take(&served.traffic.sent_bytes) > 2 << 20);
}

pub(super) async fn expired_url_is_replaced(s3: &S3Server) {
    let served = BucketService::start(s3, "expired").await;
    let expire_next_url = || {
        let mut is_first = true;
        served.faults.change_urls(move |url| {
            if std::mem::take(&mut is_first) {
                let year = url.find("X-Amz-Date=").expect("a date") + "X-Amz-Date=".len();
                url.replace_range(year..year + 4, "2020");
            }
        });
    };
    let (dir, traffic) = (one_file(1), &served.traffic);
    expire_next_url();
    let root = served.publish(&dir).await;
    assert_eq!(
        (take(&traffic.direct_uploads_abandoned), take(&traffic.direct_uploads_stored)),
        (1, 1)
    );
    expire_next_url();
    served.fetch(root, &dir).await.expect("fetches");
    assert_eq!(take(&traffic.presigned_bytes), 2 * (2 << 20));
    assert!(
        !served.route.is_paused()
            && take(&traffic.received_bytes) + take(&traffic.sent_bytes) < 1 << 20
    );
}

pub(super) async fn refused_and_truncated_transfers_are_relayed(s3: &S3Server) {
    let mut served = BucketService::start(s3, "refused").await;
    served.proxy.set_faults(ProxyFaults { unavailable_percent: 100, ..ProxyFaults::default() });
    let dir = one_file(1);
    let root = served.publish(&dir).await;
    assert!(served.route.is_paused() && take(&served.traffic.direct_uploads_abandoned) == 3);

    served.restart_client();
    served.proxy.set_faults(ProxyFaults { truncate_percent: 100, ..ProxyFaults::default() });
    served.fetch(root, &dir).await.expect("fetches");
    assert!(served.route.is_paused() && served.proxy.faults_injected() == 6);
}

pub(super) async fn bytes_damaged_in_transit_are_sent_again(s3: &S3Server) {
    let served = BucketService::start(s3, "transit").await;
    let dir = one_file(1);
    served.flips.store(1, Ordering::SeqCst);
    let root = served.publish(&dir).await;
    assert_eq!(
        (served.proxy.requests().len(), take(&served.traffic.direct_uploads_stored)),
        (2, 1)
    );
    let large = s3.list("transit/").into_iter().filter(|object| object.size > 1 << 20);
    assert_eq!(large.count(), 1, "the damaged upload is deleted");

    served.flips.store(1, Ordering::SeqCst);
    served.fetch(root, &dir).await.expect("fetches");
    assert!(take(&served.traffic.sent_bytes) > 2 << 20);
}

pub(super) async fn damaged_pack_is_an_error(s3: &S3Server) {
    for prefix in ["flipped", "cut"] {
        let served = BucketService::start(s3, prefix).await;
        let dir = one_file(1);
        let root = served.publish(&dir).await;
        // The service now has the tree's nodes in its cache, so the error is about the file.
        served.fetch(root, &dir).await.expect("fetches");
        let pack =
            s3.list(prefix).into_iter().find(|object| object.size > 1 << 20).expect("a pack");
        match prefix {
            "cut" => s3.put(&pack.key, &s3.get(&pack.key).expect("a pack")[..1 << 20]),
            _ => s3.corrupt(&pack.key),
        }
        let error = served.fetch(root, &dir).await.expect_err("damaged").to_string();
        assert!(error.contains("corrupt") && !error.contains("X-Amz"), "{prefix}: {error}");
    }
}

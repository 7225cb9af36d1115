//! Tests a bucket that fails, is slow, is full, or refuses the coordinator.

use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::time::Duration;

use runyard_harness::{
    FaultProxy, HaCluster, HaClusterOptions, ProxyFaults, S3Server, free_address, wait_for,
    write_files,
};

use super::{BINARY, OVER, assert_intact, offline, pin_ports, run_with};

#[test]
#[ignore = "long: every request may be delayed and repeated"]
fn runs_backups_and_a_failover_get_through_503s_resets_and_delays() {
    for (seed, start) in [(1, S3Server::minio as fn() -> _), (2, S3Server::garage)] {
        let Some(s3) = start() else { continue };
        let (proxy, url) = (FaultProxy::start(&s3, seed), s3.url("blobs"));
        proxy.set_faults(ProxyFaults::flaky());
        let options = HaClusterOptions::with_blobs(&url, proxy.variables());
        let mut group = HaCluster::start_in(options, BINARY, 3, 1);
        let before = run_with(&group, "before");
        let leader = group.leader();
        group.kill(&leader);
        let after = run_with(&group, "after");
        assert_intact(&group, &before, "before");
        assert_intact(&group, &after, "after");
        group.cli(group.root(), &["backup", "save", "copy"]).exits(0);
        offline(group.root(), &proxy.variables(), &["backup", "verify", "copy", "--blobs", &url])
            .exits(0);
        assert!(proxy.faults_injected() > 0);
    }
}

#[test]
#[ignore = "long: waits for a hundred slow requests"]
fn leadership_moves_if_the_bucket_fails_for_the_leader_but_not_if_it_is_slow_for_all() {
    let Some(s3) = S3Server::minio() else { return };
    let proxy = FaultProxy::start(&s3, 1);
    let options = HaClusterOptions::with_blobs(s3.url("blobs"), proxy.variables());
    let mut group = HaCluster::start_in(options, BINARY, 3, 1);
    let (term, sent) = (group.term(), proxy.requests().len());
    let delay_max = Duration::from_secs(14);
    proxy.set_faults(ProxyFaults { delay_percent: 100, delay_max, ..Default::default() });
    wait_for("a hundred slow requests", OVER * 3, || match proxy.requests().len() - sent {
        100.. => Ok(()),
        fewer => Err(format!("{fewer} so far")),
    });
    group.cli(group.root(), &["token", "create", "agent"]).exits(0);
    proxy.set_faults(ProxyFaults::default());
    run_with(&group, "after");
    assert_eq!(group.term(), term);

    let own = FaultProxy::start(&s3, 2);
    group.options_mut().coordinators_env = own.variables();
    pin_ports(&mut group, "c2");
    group.wait_in_step();
    let id = group.id("c2");
    wait_for("c2 to lead", OVER, || {
        let said = group.cli(group.root(), &["cluster", "transfer-leader", &id]);
        if group.leader() == "c2" { Ok(()) } else { Err(said.to_string()) }
    });
    own.hold();
    wait_for("another leader", OVER, || match group.leader() {
        leader if leader == "c2" => Err(leader),
        _ => Ok(()),
    });
    let run = run_with(&group, "elsewhere");
    assert_intact(&group, &run, "elsewhere");
}

/// Starts a server that answers every request as AWS does for an expired session, and returns its URL.
fn expired_session_server() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let url = format!("http://{}", listener.local_addr().expect("an address"));
    let body = "<Error><Code>ExpiredToken</Code><Message>The provided token has expired.</Message></Error>";
    let head =
        format!("HTTP/1.1 400 Bad Request\r\nconnection: close\r\ncontent-length: {}", body.len());
    std::thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let _ = client.read(&mut [0; 4096]);
            let _ = write!(client, "{head}\r\n\r\n{body}");
            // Closing with unread data would reset the connection.
            let _ = client.read_to_end(&mut Vec::new());
        }
    });
    url
}

#[test]
#[ignore = "long: an unreachable store is retried"]
fn coordinator_that_cannot_use_its_bucket_says_why_and_changes_nothing() {
    let (expired, closed) = (expired_session_server(), format!("http://{}", free_address()));
    for start in [S3Server::minio as fn() -> _, S3Server::garage] {
        let Some(s3) = start() else { continue };
        let dir = tempfile::tempdir().expect("a folder");
        offline(dir.path(), &s3.variables(), &["server", "init", "--dir", "c"]).exits(0);
        s3.put("taken/group", "OTHER\n");
        s3.put("used/rows/a.csv", "n\n");
        let (url, taken, used) = (s3.url("blobs"), s3.url("taken"), s3.url("used"));
        for (url, (name, value), cause) in [
            (
                url.as_str(),
                ("AWS_SECRET_ACCESS_KEY", "not-the-secret"),
                "the credentials are wrong",
            ),
            (
                &url,
                ("AWS_ACCESS_KEY_ID", "GK000000000000000000000000"),
                "the credentials are wrong",
            ),
            (&url, ("AWS_SECRET_ACCESS_KEY", ""), "AWS_SECRET_ACCESS_KEY is not set"),
            (&url, ("AWS_ENDPOINT_URL", expired.as_str()), "the credentials have expired"),
            (&url, ("AWS_ENDPOINT_URL", closed.as_str()), "the store is unreachable"),
            ("s3://mistyped/blobs", ("UNUSED", ""), "the bucket does not exist"),
            ("gs://runyard/blobs", ("UNUSED", ""), "`gs:` is not supported"),
            (&taken, ("UNUSED", ""), "contains the blobs of cluster OTHER"),
            (&used, ("UNUSED", ""), "already holds other data, such as `rows`"),
        ] {
            let mut variables = s3.variables();
            variables.insert(name.into(), value.into());
            let any = "127.0.0.1:0";
            let args =
                ["server", "--dir", "c", "--listen", any, "--peer-listen", any, "--blobs", url];
            let refused = offline(dir.path(), &variables, &args).exits(1);
            assert!(refused.stderr.contains(cause), "{cause}: {refused}");
            let secrets = ["not-the-secret", &s3.variables()["AWS_SECRET_ACCESS_KEY"]];
            assert!(!secrets.iter().any(|secret| refused.stderr.contains(secret)), "{refused}");
            assert!(
                !dir.path().join("c/blobs.json").exists(),
                "{cause}: the location was recorded"
            );
        }
        assert_eq!(s3.list("blobs"), []);
    }
}

#[test]
#[ignore = "long: a full bucket is noticed at the next probe"]
fn full_bucket_is_reported_and_leaves_no_half_version() {
    let Some(s3) = S3Server::garage() else { return };
    let options = HaClusterOptions::with_blobs(s3.url("blobs"), s3.variables());
    let mut group = HaCluster::start_in(options, BINARY, 1, 1);
    let (root, before) = (group.root().to_owned(), run_with(&group, "before"));
    assert_intact(&group, &before, "before");
    let rows: String =
        (0..400_000_u64).map(|n| format!("{}\n", n.wrapping_mul(0x9e37_79b9_7f4a_7c15))).collect();
    write_files(&group.folder("data"), &[("rows.txt", &rows)]);

    s3.set_quota(Some(1));
    let refused = group.cli(&root, &["datasets", "add", "rows", "data"]);
    assert!(refused.code != Some(0) && refused.stderr.contains("full"), "{refused}");
    let listed = group.cli(&root, &["datasets", "ls", "-o", "json"]).exits(0);
    assert!(!listed.stdout.contains("rows"), "{listed}");
    let saved = group.cli(&root, &["backup", "save", "copy"]).exits(0);
    assert!(saved.stderr.contains("are not kept for it"), "{saved}");

    // A coordinator must start with a full bucket, or nothing could be collected.
    group.kill("c1");
    group.begin("c1");
    wait_for("doctor to report the bucket", OVER, || {
        let said = group.cli(&root, &["doctor"]);
        if said.to_string().contains("raise the bucket's quota") {
            Ok(())
        } else {
            Err(said.to_string())
        }
    });
    assert_intact(&group, &before, "before");

    s3.set_quota(None);
    group.cli(&root, &["datasets", "add", "rows", "data"]).exits(0);
    group.cli(&root, &["datasets", "pull", "rows@1", "--into", "pulled"]).exits(0);
    assert!(fs_err::read_to_string(root.join("pulled/rows.txt")).expect("pulled") == rows);
}

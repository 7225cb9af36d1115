use runyard_harness::{FaultProxy, ProxyFaults, S3Server};

use super::*;

fn client_of(variables: BTreeMap<String, String>) -> RemoteClient {
    RemoteClient::new(move |name| variables.get(name).cloned())
}

/// Starts a store without versions that lists one key a page, and ignores `If-Match`.
fn store_with(keys: &'static [&'static str]) -> RemoteClient {
    let server = ScriptedServer::start(move |request| {
        if request.contains("?versions") {
            return response(501, &[], "");
        }
        if !request.contains("list-type=2") {
            return response(200, &["etag: \"other\""], "x");
        }
        let token = request.split_once("continuation-token=");
        let page: usize = token.map_or(0, |(_, rest)| rest[..1].parse().unwrap());
        let (key, next) = (keys[page], page + 1);
        let (size, is_truncated) = (u8::from(!key.ends_with('/')), next < keys.len());
        let listing = format!(
            "<ListBucketResult><IsTruncated>{is_truncated}</IsTruncated>\
             <NextContinuationToken>{next}</NextContinuationToken><Contents><Key>p/{key}</Key>\
             <Size>{size}</Size><ETag>&quot;e&quot;</ETag></Contents></ListBucketResult>"
        );
        response(200, &[], &listing)
    });
    let credentials = [("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "secret")];
    client_with(&[credentials[0], credentials[1], ("AWS_ENDPOINT_URL", &server.url)])
}

#[tokio::test]
async fn unusable_keys_are_errors_unless_they_are_excluded() {
    let cases: [(&'static [&'static str], &str); 5] = [
        (&["ok", "../x"], "`../x`"),
        (&["ok", "/etc/x"], "`/etc/x`"),
        (&["ok", "a//b"], "`a//b`"),
        (&["a/b", "a.txt", "ok", "a"], "`a` in s3://b/p/ is both a file and a folder"),
        (&["ok", "a", "a"], "is listed twice"),
    ];
    for (keys, words) in cases {
        let client = store_with(keys);
        assert_fails(pin(&client, "s3://b/p/").await, words);
        let selected = client.pin(&"s3://b/p/".parse().unwrap(), &["ok".into()]).await;
        assert_eq!(selected.unwrap().files.len(), 1);
    }
}

#[tokio::test]
async fn change_is_noticed_although_the_server_ignores_if_match() {
    let client = store_with(&["folder/", "a"]);
    let manifest = pin(&client, "s3://b/p/").await.unwrap();
    assert_fails(fetch(&client, &manifest).await, "s3://b/p/a has changed");
}

#[tokio::test]
async fn undone_change_is_noticed_by_its_write_time_and_keeps_the_pin() {
    for source in ["s3://b/p/", "s3://b/p/a"] {
        let time = Arc::new(Mutex::new("Monday"));
        let served_time = time.clone();
        let server = ScriptedServer::start(move |request| {
            let time = *served_time.lock().unwrap();
            if request.starts_with("HEAD") {
                return response(200, &["etag: \"e\"", &format!("last-modified: {time}")], "");
            }
            let listing = format!(
                "<ListBucketResult><Contents><Key>p/a</Key><Size>0</Size><ETag>e</ETag>\
                 <LastModified>{time}</LastModified></Contents></ListBucketResult>"
            );
            let may_list = source.ends_with('/') && request.contains("list-type=2");
            if may_list { response(200, &[], &listing) } else { response(403, &[], "") }
        });
        let client = client_with(&[
            ("AWS_ACCESS_KEY_ID", "id"),
            ("AWS_SECRET_ACCESS_KEY", "secret"),
            ("AWS_ENDPOINT_URL", &server.url),
        ]);

        let pinned = pin(&client, source).await.unwrap();
        let mut timed = pinned.clone();
        client.record_write_times(&mut timed).await.unwrap();
        let timed = RemoteManifest::from_bytes(&timed.to_bytes_with_urls()).unwrap();
        assert_eq!(client.find_change(&timed).await, Ok(None));

        *time.lock().unwrap() = "Tuesday";
        let rewritten = crate::ObjectChange::Rewritten("s3://b/p/a".into());
        assert_eq!(client.find_change(&timed).await, Ok(Some(rewritten)));
        assert_eq!(pin(&client, source).await, Ok(pinned));
    }
}

/// Pins, fetches and then changes a prefix on a real server.
async fn check_server(s3: &S3Server, has_versions: bool) {
    let large: String = (0..400_000).map(|number| format!("{number}\n")).collect();
    let objects = [("a +%&é.txt", "one"), ("d/empty", ""), ("large", large.as_str())];
    s3.put("p/large", "an earlier version");
    for (key, content) in objects {
        s3.put(&format!("p/{key}"), content);
    }
    s3.put("p/deleted", "x");
    s3.delete("p/deleted");
    s3.put("p2/other", "x");
    let client = client_of(s3.variables());
    let (folder, object) =
        (pin(&client, &s3.url("p")).await, pin(&client, &s3.url("p/large")).await);
    let (folder, object) = (folder.unwrap(), object.unwrap());
    let paths: Vec<_> = folder.files.iter().map(|file| file.path.as_str()).collect();
    assert_eq!(paths, objects.map(|(key, _)| key));
    assert_eq!((object.is_file, &object.files[0]), (true, &folder.files[2]));
    assert_eq!(object.files[0].version_id.is_some(), has_versions);
    assert_eq!(client.verify(&folder, &[]).await, Ok(()));

    // Every response is cut in half: the download resumes until one byte of a part is left.
    let proxy = FaultProxy::start(s3, 1);
    proxy.set_faults(ProxyFaults { truncate_percent: 100, ..ProxyFaults::default() });
    assert_fails(fetch(&client_of(proxy.variables()), &object).await, "p/large was truncated");
    assert!(proxy.faults_injected() > 16);
    assert!(fetch(&client, &folder).await.unwrap() == objects.map(|(_, content)| content));

    s3.put("p/large", large.replace('1', "2"));
    let (verified, fetched) = (client.verify(&folder, &[]).await, fetch(&client, &object).await);
    if has_versions {
        assert!(verified.is_ok() && fetched.unwrap() == [large]);
    } else {
        assert_fails(verified, "p/large has changed");
        assert_fails(fetched, "p/large has changed");
        s3.delete("p/large");
        let missing = "p/large has changed since it was pinned: it is missing";
        assert_fails(client.verify(&folder, &[]).await, missing);
    }

    assert_fails(pin(&client, &s3.url("nothing")).await, "has no files");
    assert_fails(pin(&client, "s3://no-such-bucket/p").await, "the bucket does not exist");
    let mut wrong = s3.variables();
    wrong.insert("AWS_SECRET_ACCESS_KEY".into(), "not-the-secret".into());
    assert_fails(pin(&client_of(wrong), &s3.url("p")).await, "the credentials are wrong");
}

#[tokio::test]
async fn minio_with_versions_serves_the_pinned_version() {
    let Some(s3) = S3Server::minio() else { return };
    s3.enable_versioning();
    check_server(&s3, true).await;
}

#[tokio::test]
async fn garage_without_versions_names_the_changed_object() {
    let Some(s3) = S3Server::garage() else { return };
    check_server(&s3, false).await;
}

#[tokio::test]
#[ignore = "long: writes more objects than one page lists"]
async fn listings_of_several_pages_are_complete() {
    for s3 in [S3Server::minio(), S3Server::garage()].into_iter().flatten() {
        (0..1_010).for_each(|number| s3.put(&format!("p/a +{number}"), "x"));
        let client = client_of(s3.variables());
        let manifest = pin(&client, &s3.url("p/")).await.unwrap();
        assert_eq!(manifest.files.len(), 1_010);
        assert_eq!(client.verify(&manifest, &[]).await, Ok(()));
    }
}

#[tokio::test]
async fn empty_object_with_the_name_of_a_folder_is_a_marker() {
    let server = ScriptedServer::start(|_| {
        let objects = [("a", 0), ("a/b", 1), ("empty", 0)].map(|(key, size)| {
            format!("<Version><Key>p/{key}</Key><Size>{size}</Size><ETag>e</ETag></Version>")
        });
        response(
            200,
            &[],
            &format!("<ListVersionsResult>{}</ListVersionsResult>", objects.concat()),
        )
    });
    let manifest = pin(&client_with(&[("AWS_ENDPOINT_URL", &server.url)]), "s3://b/p/").await;
    let paths: Vec<_> = manifest.unwrap().files.into_iter().map(|file| file.path).collect();
    assert_eq!(paths, ["a/b", "empty"]);
}

#[tokio::test]
async fn stale_or_unsupported_profile_leaves_a_public_object_readable() {
    let server = ScriptedServer::start(|request| {
        let is_signed = request.to_lowercase().contains("authorization:");
        if is_signed || !request.contains("/b/public ") {
            return response(403, &[], "<Error><Code>AccessDenied</Code></Error>");
        }
        response(200, &["etag: \"e\""], "x")
    });
    let home = tempfile::tempdir().unwrap();
    let config = "[profile stale]\naws_access_key_id = id\naws_secret_access_key = secret\n\
                  [profile sso]\nsso_session = team\n";
    runyard_harness::write_files(home.path(), &[(".aws/config", config)]);
    let client = |profile| {
        let home = ("HOME", home.path().to_str().unwrap());
        let variables = [home, ("AWS_PROFILE", profile), ("AWS_ENDPOINT_URL", &server.url)];
        client_with(&variables).with_saved_logins()
    };

    for client in [client("stale"), client("sso")] {
        let manifest = pin(&client, "s3://b/public").await.unwrap();
        assert_eq!(fetch(&client, &manifest).await.unwrap(), ["x"]);
    }
    assert_fails(pin(&client("stale"), "s3://b/private").await, "with the AWS profile `stale`");
}

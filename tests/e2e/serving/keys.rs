//! API keys and their rate limits.

use runyard_harness::{Cluster, reserve_address, wait_for};

use super::fixture::{BINARY, HEADER, Shop, TIMEOUT, predict};

#[test]
fn keys_close_a_deployment_until_they_are_disabled() {
    let shop = Shop::start(&[]);
    let keys = |args: &[&str]| shop.cli(&[&["deploy", "keys"], args].concat());
    let status = |key: &str| {
        predict(shop.gateway(), "", &[&format!("authorization: Bearer {}", key.trim())]).0
    };
    let wait_for_status = |key: &str, wanted| {
        wait_for("the status", TIMEOUT, || match status(key) {
            got if got == wanted => Ok(()),
            got => Err(got.to_string()),
        });
    };
    assert_ne!(keys(&["add", "shop", "web"]).code, Some(0), "a mistyped name must not pass");
    let web = keys(&["add", "shop", "web", "--before-deploy"]).exits(0).stdout;
    shop.deploy("one");
    wait_for_status(&web, 200);
    assert_eq!((status("wrong"), predict(shop.gateway(), "", &[]).0), (401, 401));

    keys(&["add", "shop", "batch", "--rate", "0/s"]).exits(3);
    let batch = keys(&["add", "shop", "batch", "--rate", "2/h"]).exits(0).stdout;
    wait_for_status(&batch, 200);
    assert_eq!([&batch, &batch, &web].map(|key| status(key)), [200, 429, 200]);
    let listed = keys(&["ls", "shop"]).exits(0).stdout;
    assert!(listed.contains("2/h") && !listed.contains(web.trim()), "{listed}");

    keys(&["rm", "shop", "batch"]).exits(0);
    keys(&["rm", "shop", "web"]).exits(0);
    wait_for_status(&web, 401);
    keys(&["disable", "shop", "--yes"]).exits(0);
    wait_for_status("wrong", 200);
    shop.stop();
}

#[test]
fn exposed_gateway_admits_only_the_runs_stages_until_the_deployment_is_public() {
    const STAGES: &str = r#"  serve:
    deploy: { name: shop, model: shop@1, run: exec python3 -S server.py }
  smoke:
    needs: serve
    run: python3 -S -c 'import sys, urllib.request as r; print(r.build_opener(r.ProxyHandler({})).open(sys.argv[1]).url)' "$RUNYARD_DEPLOYMENT_SHOP/predict"
"#;
    let gateway = reserve_address([127, 0, 0, 1].into()).expect("a free port");
    // This URL does not name loopback, but Linux connects it there.
    let (listen, url) = (gateway.to_string(), format!("http://0.0.0.0:{}", gateway.port()));
    let flags = ["--gateway", listen.as_str(), "--gateway-url", url.as_str()];
    let shop = Shop::on(Cluster::builder(BINARY).agents(1).agent_flags(&flags).start());
    shop.write(&[("runyard.yaml", &format!("{HEADER}{STAGES}"))]);

    let first = shop.cli(&["run", "--wait"]).exits(0);
    assert!(first.to_string().contains("runyard deploy keys add shop"), "{first}");
    assert_eq!(predict(gateway, "", &[]).0, 401);
    shop.assert_prints(&["logs", "shop-1/smoke"], "/shop~***/predict");

    shop.configure(&["run: exec python3 -S server.py", "public: true"]);
    shop.deploy("one");
    shop.cli(&["deploy", "keys", "add", "shop", "labels"]).exits(0);
    wait_for("a public deployment", TIMEOUT, || match predict(gateway, "", &[]) {
        (200, _) => Ok(()),
        other => Err(format!("{other:?}")),
    });

    // An older commit lacks the key `public`.
    shop.configure(&["run: exec python3 -S server.py"]);
    shop.assert_prints(&["run", "--wait"], "shop is public");
    assert_eq!(predict(gateway, "", &[]).0, 200);
    shop.stop();
}

#[test]
fn restore_revives_no_key_or_user_that_was_revoked_after_the_backup() {
    let mut shop = Shop::start(&[]);
    for key in ["kept-key", "leaked-key"] {
        shop.cli(&["deploy", "keys", "add", "shop", key, "--before-deploy"]).exits(0);
    }
    shop.cli(&["user", "set", "leaver", "--role", "viewer", "--all-projects"]).exits(0);
    let token = shop.cli(&["token", "create", "user", "leaver", "-q"]).exits(0).stdout;
    let file = shop.folder.join("leaver.token");
    fs_err::write(&file, token.trim()).expect("written");
    fs_err::set_permissions(&file, std::os::unix::fs::PermissionsExt::from_mode(0o600))
        .expect("set");
    let as_leaver = ["whoami", "--token-file", "leaver.token"];
    shop.cli(&as_leaver).exits(0);
    shop.cli(&["backup", "save", "copy"]).exits(0);
    shop.cli(&["deploy", "keys", "rm", "shop", "leaked-key"]).exits(0);
    shop.cli(&["user", "set", "leaver", "--disable"]).exits(0);
    let tokens = shop.cli(&["token", "ls"]).exits(0).stdout;
    let is_marked_correctly = |row: &str| row.contains("leaver") == row.contains("disabled");
    assert!(tokens.contains("leaver") && tokens.lines().all(is_marked_correctly), "{tokens}");

    shop.cluster.terminate("coordinator");
    let (dir, lost) = (shop.cluster.coordinator_dir(), shop.folder.join("lost"));
    fs_err::rename(&dir, &lost).expect("moved");
    let target = dir.to_str().expect("UTF-8");
    let restore = ["backup", "restore", "copy", "--dir", target, "--key", "lost/sealing.key"];
    shop.assert_prints(&restore, "revoked after the backup may be");
    fs_err::rename(lost.join("blobs"), dir.join("blobs")).expect("moved");
    shop.cluster.start("coordinator");

    let listed = shop.cli(&["deploy", "keys", "ls", "shop"]).exits(0).stdout;
    assert!(listed.contains("kept-key") && !listed.contains("leaked-key"), "{listed}");
    shop.cli(&as_leaver).exits(4);
    shop.stop();
}

#[test]
fn restore_lists_a_lost_key_and_the_gateway_asks_for_it_until_keys_are_disabled() {
    let mut shop = Shop::start(&[]);
    let gateway = shop.gateway();
    let wait_for_status = |headers: &[&str], wanted: u16| {
        wait_for("the status", TIMEOUT, || match predict(gateway, "", headers) {
            (got, _) if got == wanted => Ok(()),
            other => Err(format!("{other:?}")),
        });
    };
    shop.deploy("one");
    shop.cli(&["backup", "save", "copy"]).exits(0);
    let key = shop.cli(&["deploy", "keys", "add", "shop", "web"]).exits(0).stdout;
    wait_for_status(&[], 401);

    shop.cluster.terminate("coordinator");
    let (dir, lost) = (shop.cluster.coordinator_dir(), shop.folder.join("lost"));
    fs_err::rename(&dir, &lost).expect("moved");
    let restore = ["backup", "restore", "copy", "--dir", dir.to_str().expect("UTF-8")];
    let flags = ["--key", "lost/sealing.key", "--audit", "lost/audit"];
    shop.assert_prints(&[&restore[..], &flags[..]].concat(), "Models/AddApiKey shop");
    fs_err::rename(lost.join("blobs"), dir.join("blobs")).expect("moved");
    shop.cluster.start("coordinator");

    shop.wait_until("the kept keys", |it| it["gateways_keeping_keys"][0].is_string());
    assert_eq!(predict(gateway, "", &[]).0, 401);
    wait_for_status(&[&format!("x-api-key: {}", key.trim())], 200);
    shop.assert_prints(&["deploy", "keys", "ls", "shop"], "still ask for them");
    shop.assert_prints(&["doctor"], "lost its API keys");

    shop.cli(&["deploy", "keys", "disable", "shop", "--yes"]).exits(0);
    wait_for_status(&[], 200);
    shop.stop();
}

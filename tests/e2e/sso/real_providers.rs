//! Tests logins with Gitea and with npm's `oidc-provider`.

use std::path::Path;
use std::process::{Child, Command, Stdio};

use runyard_harness::{Cluster, HaCluster, skip, skip_without, wait_for, write_files};
use serde_json::{Value, json};

use super::person::Person;
use super::{BINARY, PATIENCE, set_up};
use crate::ci::gitea_server::{Gitea, PASSWORD, PROGRAMS, output_of};

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/e2e/sso");

/// Fills in the provider's forms as the user `owner`, and returns the URL to which they lead back.
fn approve(page: &str) -> String {
    let script = format!("{SCRIPTS}/fill_forms.py");
    output_of(Command::new(runyard_testkit::python3()).args([
        script.as_str(),
        page,
        "owner",
        PASSWORD,
    ]))
}

#[test]
#[ignore = "long: starts Gitea and three coordinators, and waits for an election"]
fn gitea_organization_gives_a_role_through_a_follower_and_across_a_new_leader() {
    if skip_without(&PROGRAMS) {
        return;
    }
    let (gitea, mut cluster) = (Gitea::start(), HaCluster::start(BINARY, 3, 0));
    let leader = cluster.leader();
    let follower = cluster.names().into_iter().find(|name| *name != leader).expect("a follower");
    let url = format!("https://{}", cluster.address(&follower));

    let redirects = [format!("{url}/sso/callback")];
    let client = json!({ "name": "ci", "redirect_uris": redirects, "confidential_client": false });
    let client = gitea.request("POST", "/user/applications/oauth2", &client).expect("a client");
    let client_id = client["client_id"].as_str().expect("its ID");
    gitea.request("POST", "/orgs", &json!({ "username": "ml" })).expect("an organization");

    let admin = |args: &[&str]| cluster.cli(cluster.root(), args).exits(0);
    admin(&["sso", "set", "--issuer", &gitea.issuer(), "--client-id", client_id, "--url", &url]);
    admin(&["sso", "map", "ml:owners", "--role", "operator", "--all-projects"]);
    let ca = admin(&["cert", "ca"]).stdout;
    let person = Person::new(cluster.folder("person"), cluster.address(&follower), &ca);

    person.log_cli_in(approve).exits(0);
    assert_eq!(person.cli(&["whoami", "-o", "json"]).exits(0).json()["principal"], "owner");
    person.replay_login(approve).fails_with("a code works once");

    let done = person.log_in(|page| {
        cluster.kill(&leader);
        wait_for("a new leader", PATIENCE, || {
            let answer = person.get("/api/v1/sso");
            if answer.status == 200 { Ok(()) } else { Err(answer.body) }
        });
        approve(page)
    });
    assert_eq!(done.status, 303, "{done:?}");
    assert_eq!(person.me()["cluster_role"], "operator");

    gitea.request("DELETE", "/orgs/ml", &Value::Null).expect("the organization is deleted");
    person.log_in(approve).fails_with("has no role here");
    assert_eq!(person.get("/api/v1/me").status, 401);
}

/// A process that is killed on drop.
struct NodeProcess(Child);

impl Drop for NodeProcess {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Starts `oidc-provider` in `folder` with a self-signed certificate, and returns its issuer too.
fn start_oidc_provider(package: &str, folder: &Path) -> (NodeProcess, String) {
    let mut openssl = Command::new("openssl");
    openssl.args(["req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=provider"]);
    openssl.args([
        "-addext",
        "subjectAltName=IP:127.0.0.1",
        "-keyout",
        "key.pem",
        "-out",
        "ca.pem",
    ]);
    output_of(openssl.current_dir(folder));

    let mut node = Command::new("node");
    node.arg(format!("{SCRIPTS}/provider.mjs")).arg(package).current_dir(folder);
    let process = NodeProcess(node.stdin(Stdio::piped()).spawn().expect("node starts"));
    let issuer = wait_for("the provider to listen", PATIENCE, || {
        fs_err::read_to_string(folder.join("issuer")).map_err(|error| error.to_string())
    });
    (process, issuer)
}

#[test]
#[ignore = "long: needs npm's oidc-provider, and waits for a login to expire"]
fn oidc_provider_with_a_private_ca_gives_groups_by_userinfo_and_its_faults_are_refused() {
    let Ok(package) = std::env::var("RUNYARD_TEST_OIDC_PROVIDER") else {
        return skip("RUNYARD_TEST_OIDC_PROVIDER does not name the package's directory");
    };
    let folder = tempfile::tempdir().expect("a directory");
    let (provider, issuer) = start_oidc_provider(&package, folder.path());
    let trust = [("SSL_CERT_FILE".to_owned(), folder.path().join("ca.pem").display().to_string())];
    let cluster = Cluster::builder(BINARY).agents(0).coordinator_env(trust.into()).start();

    let configure = |changes: Value| {
        let redirect = format!("https://{}/sso/callback", cluster.address());
        let text = json!({ "redirect": redirect, "changes": changes }).to_string();
        write_files(folder.path(), &[("settings.json", &text)]);
    };
    configure(json!({}));
    let person = set_up(&cluster, &issuer);
    person.log_cli_in(approve).exits(0);
    person.replay_login(approve).fails_with("invalid_grant");

    configure(json!({ "key": "rotated", "email": "married@example.invalid" }));
    assert_eq!(person.log_in(approve).status, 303);
    assert_eq!(person.me()["principal"], "ada");
    for (changes, cause) in [
        (json!({ "audience": "other" }), "Invalid audiences"),
        (json!({ "expiresAt": 1_000 }), "Expired"),
        (json!({ "groups": ["sales"] }), "has no role here"),
    ] {
        configure(changes);
        person.log_in(approve).fails_with(cause);
    }
    assert_ne!(person.cli(&["whoami"]).code, Some(0), "the removed group ends the CLI's login");

    configure(json!({}));
    cluster.cli(cluster.root(), &["sso", "set", "--expires", "20s"]).exits(0);
    person.log_cli_in(approve).exits(0);
    drop(provider);
    wait_for("the login to expire", PATIENCE, || {
        let said = person.cli(&["whoami"]).stderr;
        if said.contains("log in again with `runyard login`") { Ok(()) } else { Err(said) }
    });
    cluster.cli(cluster.root(), &["sso", "get"]).exits(0);
}

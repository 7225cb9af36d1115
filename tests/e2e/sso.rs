//! Tests single sign-on, from `runyard sso set` to the logins of a browser and of `runyard login`.

mod person;
mod real_providers;

use std::time::Duration;

use runyard_harness::{Browser, CliOutput, Cluster, skip, skip_without, wait_for, write_files};
use runyard_test_forge::{MockAccount, MockIdentityProvider, MockVendor};
use serde_json::{Value, json};

use self::person::Person;

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const PATIENCE: Duration = Duration::from_secs(60);

/// Sets up a provider that knows the mock's client ID and secret, and maps the group `ml`.
fn set_up(cluster: &Cluster, issuer: &str) -> Person {
    let (root, url) = (cluster.root(), format!("https://{}", cluster.address()));
    write_files(root, &[("client-secret", MockIdentityProvider::CLIENT_SECRET)]);
    let mut set = cluster.command(root, &["sso", "set", "--issuer", issuer, "--url", &url]);
    set.args(["--client-id", MockIdentityProvider::CLIENT_ID, "--client-secret-stdin"]);
    set.stdin(fs_err::File::open(root.join("client-secret")).expect("the file").into_file());
    let set = CliOutput::new("sso set".into(), set.output().expect("it starts")).exits(0);
    assert!(set.stdout.contains(&format!("{url}/sso/callback")), "{set}");

    cluster.cli(root, &["sso", "map", "ml", "--role", "submitter", "--project", "vision"]).exits(0);
    let ca = cluster.cli(root, &["cert", "ca"]).exits(0).stdout;
    Person::new(cluster.folder("person"), &cluster.address(), &ca)
}

fn ada_in(groups: &[&str]) -> Value {
    json!({ "preferred_username": "Ada", "groups": groups })
}

#[test]
fn browser_and_cli_log_in_and_their_tokens_outlive_the_provider() {
    if skip_without(&["curl"]) {
        return;
    }
    let (cluster, mock) =
        (Cluster::builder(BINARY).agents(0).start(), MockIdentityProvider::start());
    let person = set_up(&cluster, &mock.issuer());
    let admin = |args: &[&str]| cluster.cli(cluster.root(), args);
    admin(&["secrets", "rotate-key"]).exits(0);
    admin(&["sso", "set", "--client-id", "other"]).exits(3);
    let settings = admin(&["sso", "set", "--expires", "1h", "-o", "json"]).exits(0).json();
    assert_eq!(settings["has_client_secret"], true);

    // Someone else's answer, such as an attacker's, does not log this browser in.
    let other = Person::new(cluster.folder("other"), &cluster.address(), "");
    let provider_page = person.get("/sso/start?next=%23/fleet").location;
    let foreign = mock.approve(&other.get("/sso/start").location, ada_in(&["ml"]));
    person.get(&foreign).fails_with("not started in this browser");
    let done = person.get(&mock.approve(&provider_page, ada_in(&["ml"])));
    assert_eq!(done.location, format!("https://{}/#/fleet", cluster.address()), "{done:?}");
    assert_eq!(person.me()["projects"], json!([{ "name": "vision", "role": "submitter" }]));

    // The last login without the group ends the earlier ones.
    person.log_cli_in(|page| mock.approve(page, ada_in(&["ml"]))).exits(0);
    let refused = person.log_in(|page| mock.approve(page, ada_in(&["<b>"])));
    refused.fails_with("&lt;b&gt;");
    assert_eq!(person.get("/api/v1/me").status, 401);
    let ended = person.cli(&["whoami"]);
    assert!(ended.stderr.contains("log in again with `runyard login`"), "{ended}");

    person.log_cli_in(|page| mock.approve(page, ada_in(&["ml"]))).exits(0);
    drop(mock);
    assert_eq!(person.cli(&["whoami", "-o", "json"]).exits(0).json()["principal"], "ada");
    wait_for("the audit records", PATIENCE, || {
        let audit = admin(&["audit", "--call", "/sso/callback", "-o", "json"]).stdout;
        // Further refusals are written only after a minute.
        let is_complete = audit.contains("\"ada\"") && audit.contains("not started in this");
        if is_complete { Ok(()) } else { Err(audit) }
    });
}

#[test]
fn workspace_user_gets_roles_without_groups_and_a_token_for_mlflow() {
    if skip_without(&["curl"]) {
        return;
    }
    let cluster = Cluster::builder(BINARY).agents(0).start();
    let google = MockIdentityProvider::imitating(MockVendor::Google);
    let person = set_up(&cluster, &google.issuer());
    let admin = |line: &str| cluster.cli(cluster.root(), &Vec::from_iter(line.split(' '))).exits(0);
    admin("sso map --hosted-domain x.example --role viewer --project vision");
    assert!(
        admin("sso map x.example --role viewer --project vision").stderr.contains("as a group")
    );
    admin("sso map --email ada@X.example --role operator --project vision");

    let log_in = |account| person.log_in(|page| google.approve_account(page, account));
    let workspace = Some("x.example");
    let ada = MockAccount { email: "Ada@x.example", is_verified: true, workspace, groups: &[] };
    log_in(MockAccount { email: "eve@x.example", workspace: None, ..ada })
        .fails_with("no Google Workspace");
    log_in(MockAccount { is_verified: false, ..ada });
    assert_eq!(person.me()["projects"][0]["role"], "viewer");
    person.log_cli_in(|page| google.approve_account(page, ada)).exits(0);
    assert_eq!(person.me()["projects"][0]["role"], "operator");

    let with_overage = |email: &str| {
        let claims = json!({ "hasgroups": true, "email": email, "email_verified": true });
        person.log_in(|page| google.approve(page, claims))
    };
    with_overage("unmapped@x.example").fails_with("overage");
    let unverified =
        json!({ "hasgroups": true, "email": "ada@x.example", "email_verified": false });
    person.log_in(|page| google.approve(page, unverified)).fails_with("xms_edov");
    assert_eq!(person.me()["projects"][0]["role"], "operator");
    assert_eq!(with_overage("ada@x.example").status, 303);

    let refused = person.cli(&["token", "create", "user", "ada"]);
    assert!(refused.stderr.contains("`runyard token mlflow`"), "{refused}");
    let token = person.cli(&["token", "mlflow"]).exits(0).stdout;
    let get = |path: &str| person.get_with_token(path, token.trim());
    let search = |project: &str| {
        get(&format!("/mlflow/{project}/api/2.0/mlflow/experiments/search?max_results=1")).status
    };
    get("/mlflow/api/2.0/mlflow/experiments/search").fails_with("names no project");
    assert!(person.cli(&["mlflow"]).stderr.contains("`runyard token mlflow`"));

    // She sees and revokes her own MLflow tokens, but neither her logins nor another user's tokens.
    let foreign = admin("token mlflow --project vision").stdout;
    let leaked = person.cli(&["token", "mlflow"]).exits(0);
    assert!(leaked.stderr.contains("/mlflow/vision"), "{leaked}");
    assert!(person.cli(&["token", "ls"]).stderr.contains("only your own MLflow tokens"));
    assert!(!admin("token ls").stderr.contains("only your own"));
    let listed = person.cli(&["token", "ls", "-o", "json"]).exits(0).json();
    assert_eq!(listed["items"].as_array().map(Vec::len), Some(2), "{listed}");
    let refused = person.cli(&["token", "revoke", foreign.trim()]);
    assert!(refused.stderr.contains("requires the admin role"), "{refused}");
    person.cli(&["token", "revoke", leaked.stdout.trim()]).exits(0);
    let path = "/mlflow/vision/api/2.0/mlflow/experiments/search";
    assert_eq!(person.get_with_token(path, leaked.stdout.trim()).status, 401);

    admin("sso map --email ada@x.example --role admin --all-projects");
    assert_eq!([search("vision"), search("speech")], [200, 403]);
    get("/api/v1/me").fails_with("only as MLFLOW_TRACKING_TOKEN");
    admin("user set ada --disable");
    assert_eq!(search("vision"), 401);
}

#[test]
#[ignore = "long: starts a browser"]
fn login_page_has_a_button_that_returns_to_the_requested_screen() {
    let mut browser = match Browser::start() {
        Ok(browser) => browser,
        Err(reason) => return skip(reason),
    };
    let (cluster, mock) =
        (Cluster::builder(BINARY).agents(0).start(), MockIdentityProvider::start());
    set_up(&cluster, &mock.issuer());

    browser.visit(&format!("https://{}/?project=vision#/models", cluster.address()));
    browser.wait_until("document.querySelector('#sso')");
    browser.value("setTimeout(() => document.querySelector('#sso').click())");
    browser.wait_until("location.pathname === '/authorize' && document.readyState === 'complete'");

    // A navigation from the provider's page is cross-site, which decides what cookies are sent.
    let provider_page = browser.value("location.href");
    let callback = mock.approve(provider_page.as_str().expect("a URL"), ada_in(&["ml"]));
    browser.value(&format!("setTimeout(() => location.assign({}))", json!(callback)));
    browser.wait_until("location.hash === '#/models' && document.querySelector('nav')");
}

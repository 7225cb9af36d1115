//! Tests the web UI in a real browser, with hostile text in every field that a user controls.

mod audited;
mod compare;
mod deployments;
mod fleet;
mod gate;
mod gate_media;
mod home;
mod hostile_text;
mod pipelines;
mod registry;
mod releases;
mod run;
mod runs;
mod same_as_cli;

use std::ops::{Deref, DerefMut};
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use runyard_harness::{Browser, Cluster, skip, write_files};
use serde_json::{Value, json};

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const RUN_TIMEOUT: Duration = Duration::from_secs(120);

/// Text that would execute, or alter other content, if the page treated it as markup.
const EVIL: &str = "<img src=x onerror=window.owned=1><script>window.owned=2</script>\
    <svg onload=window.owned=3>'\"><a href=javascript:window.owned=4>";

/// Selects the elements that hostile text would create.
const INJECTED: &str =
    "body script, iframe, [onerror], [onload], [onclick], img[src=x], [href^='javascript:']";

/// A browser that shows a cluster's web UI.
struct WebUi {
    browser: Browser,
    origin: String,
}

impl Deref for WebUi {
    type Target = Browser;
    fn deref(&self) -> &Browser {
        &self.browser
    }
}

impl DerefMut for WebUi {
    fn deref_mut(&mut self) -> &mut Browser {
        &mut self.browser
    }
}

impl WebUi {
    /// Opens the login form. Without a browser, reports the test as skipped and returns `None`.
    fn start(cluster: &Cluster) -> Option<Self> {
        let mut browser = Browser::start().map_err(skip).ok()?;
        browser.resize(1440, 1000);
        // Without a GPU, a spinner takes CPU time for as long as a test waits.
        let media =
            json!({ "features": [{ "name": "prefers-reduced-motion", "value": "reduce" }] });
        browser.call("Emulation.setEmulatedMedia", media).expect("animations are off");

        let origin = format!("https://{}", cluster.address());
        browser.visit(&format!("{origin}/"));
        browser.wait_for_element("#token");
        Some(Self { browser, origin })
    }

    /// Like [`start`](Self::start), and logs in as the admin.
    fn as_admin(cluster: &Cluster) -> Option<Self> {
        let mut ui = Self::start(cluster)?;
        ui.log_in(&admin_token(cluster));
        Some(ui)
    }

    /// Logs out if necessary, and enters `token` in the login form.
    #[track_caller]
    fn log_in(&mut self, token: &str) {
        if self.count("#logout") > 0 {
            self.click("#logout");
        }
        self.fill("#token", token);
        self.click("#login button");
        self.wait_for_element("#logout");
    }

    /// Goes to a route such as `/runs/digits-1?tab=logs`, and waits until its data has loaded.
    #[track_caller]
    fn go(&mut self, route: &str) {
        // The page's listener runs first, and its rendering precedes the timer.
        self.value(&format!(
            "new Promise((done) => {{
                const before = location.href;
                addEventListener('hashchange', () => setTimeout(done), {{ once: true }});
                location.hash = {};
                if (location.href === before) done();
            }})",
            json!(route)
        ));
        self.wait_until("!document.querySelector('.loading')");
    }

    /// Waits until the URL's fragment, decoded, contains `text`.
    #[track_caller]
    fn wait_for_route(&mut self, text: &str) {
        let route = "decodeURIComponent(location.hash.replaceAll('+', ' '))";
        self.wait_until(&format!("{route}.includes({})", json!(text)));
    }

    /// Performs the action with this button text, and returns the CLI command that its dialog showed.
    #[track_caller]
    fn perform(&mut self, label: &str, reason: Option<&str>) -> String {
        self.click_text("main button", label);
        self.wait_for_element("dialog[open]");
        if let Some(reason) = reason {
            self.fill("dialog[open] input", reason);
        }
        let command = self.texts("dialog[open] .cli code").concat();
        self.click("dialog[open] button[type=submit]");
        self.wait_until("!document.querySelector('dialog[open]')");
        command
    }

    /// Asserts that no injected text has become markup, that the page has reported no error or
    /// policy violation, and that it made no request to another origin.
    #[track_caller]
    fn assert_harmless(&mut self) {
        assert_eq!(self.value("String(window.owned)"), "undefined", "a script ran");
        assert_eq!(self.count(INJECTED), 0, "text became markup");
        for method in [
            "Page.javascriptDialogOpening",
            "Page.windowOpen",
            "Page.downloadWillBegin",
            "Runtime.exceptionThrown",
            "Runtime.consoleAPICalled",
        ] {
            assert_eq!(self.reported(method), Vec::<Value>::new(), "{method}");
        }
        // Policy violations are logged here. So are HTTP errors, which the page itself shows.
        let mut errors = self.reported("Log.entryAdded");
        errors.retain(|it| it["entry"]["level"] == "error" && it["entry"]["source"] != "network");
        assert_eq!(errors, Vec::<Value>::new(), "the browser logged errors");
        let requests = self.reported("Network.requestWillBeSent");
        assert!(!requests.is_empty(), "requests are reported");
        let own = format!("{}/", self.origin);
        let urls = requests.iter().filter_map(|request| request["request"]["url"].as_str());
        // Chromium draws some form controls with `data:` images.
        let foreign: Vec<&str> =
            urls.filter(|url| !url.starts_with(&own) && !url.starts_with("data:")).collect();
        assert_eq!(foreign, Vec::<&str>::new(), "requests to other origins");
    }
}

fn admin_token(cluster: &Cluster) -> String {
    let token = fs_err::read_to_string(cluster.coordinator_dir().join("admin.token"));
    token.expect("the admin token").trim().to_owned()
}

/// Creates a user with `role` in `project`, and returns a token for that user.
pub(crate) fn user_token(cluster: &Cluster, name: &str, role: &str, project: &str) -> String {
    let root = cluster.root();
    cluster.cli(root, &["user", "set", name, "--role", role, "--project", project]).exits(0);
    cluster.cli(root, &["token", "create", "user", name]).exits(0).stdout.trim().to_owned()
}

/// Creates a git repository of `files`, with markup in its branch, author and commit subject.
fn hostile_repository(cluster: &Cluster, files: &[(&str, &str)]) -> PathBuf {
    let folder = cluster.folder("repository");
    write_files(&folder, files);
    for args in [
        &["init", "-q", "-b", "<svg/onload=window.owned=12>"][..],
        &["add", "-A"],
        &["-c", "user.name=<b>x</b>", "-c", "user.email=a@b", "commit", "-qm", EVIL],
    ] {
        let status = Command::new("git").args(args).current_dir(&folder).status();
        assert!(status.expect("git is installed").success());
    }
    folder
}

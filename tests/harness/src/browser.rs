//! Drives a real browser through the DevTools protocol over a pair of pipes.

mod input;
mod pipe;

use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use serde_json::{Value, json};

use pipe::DevToolsPipe;

/// A browser on a loaded machine starts slowly.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// How often a condition is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const NAMES: [&str; 4] = ["chromium", "chromium-browser", "google-chrome", "chrome"];
const FLAGS: [&str; 14] = [
    "--remote-debugging-pipe",
    "--headless=new",
    "--no-sandbox",
    "--disable-gpu",
    "--disable-quic",
    "--disable-dev-shm-usage",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--no-first-run",
    "--no-default-browser-check",
    // No page but the test's own, because each has a process.
    "--no-startup-window",
    "--disable-features=InitialWebUI,PreloadTopChromeWebUI,WebUIOmniboxPopup,WebUIOmniboxAimPopup,SpareRendererForSitePerProcess",
    // The browser does not trust the cluster's CA. The rest of TLS is unaffected.
    "--ignore-certificate-errors",
];

/// A browser with one page. It is killed on drop.
#[derive(Debug)]
pub struct Browser {
    child: Child,
    pipe: DevToolsPipe,
    session: String,
    number: u64,
    /// The events that the page has reported so far.
    events: Vec<Value>,
    _profile: tempfile::TempDir,
}

impl Browser {
    /// Starts a browser.
    ///
    /// # Errors
    /// Fails with a message if no browser is installed or it does not start.
    pub fn start() -> Result<Self, String> {
        let program = find().ok_or("there is no chromium on the PATH")?;
        let profile = tempfile::tempdir().map_err(|error| error.to_string())?;
        let said = profile.path().join("said");
        let log = std::fs::File::create(&said).map_err(|error| error.to_string())?;
        let (pipe, command) =
            DevToolsPipe::open(profile.path()).map_err(|error| error.to_string())?;
        let mut command: Command = command;
        let child = command
            .arg(program)
            .args(FLAGS)
            .arg(format!("--user-data-dir={}", profile.path().join("profile").display()))
            .env("HOME", profile.path())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log);
        // Use a process group, so that its helper processes are killed with it.
        let child = std::os::unix::process::CommandExt::process_group(child, 0)
            .spawn()
            .map_err(|error| error.to_string())?;
        let (session, events) = (String::new(), Vec::new());
        let mut browser = Self { child, pipe, session, number: 0, events, _profile: profile };
        browser.attach().map_err(|error| {
            let said = std::fs::read(&said).unwrap_or_default();
            format!("{error}; it said: {}", String::from_utf8_lossy(&said))
        })?;
        Ok(browser)
    }

    /// Opens the page.
    fn attach(&mut self) -> Result<(), String> {
        let target = self.call("Target.createTarget", json!({ "url": "about:blank" }))?;
        let attach = json!({ "targetId": target["targetId"], "flatten": true });
        let attached = self.call("Target.attachToTarget", attach)?;
        self.session = attached["sessionId"].as_str().ok_or("no session")?.to_owned();
        for domain in ["Page", "Runtime", "Log", "Network"] {
            self.call(&format!("{domain}.enable"), json!({}))?;
        }
        Ok(())
    }

    /// Calls a DevTools protocol method.
    ///
    /// # Errors
    /// Fails if the browser returns an error or does not respond.
    pub fn call(&mut self, method: &str, params: Value) -> Result<Value, String> {
        self.number += 1;
        let mut message = json!({ "id": self.number, "method": method, "params": params });
        if !self.session.is_empty() {
            message["sessionId"] = json!(self.session);
        }
        self.pipe.send(&message).map_err(|error| format!("{method}: {error}"))?;
        let give_up = Instant::now() + crate::scaled_timeout(RESPONSE_TIMEOUT);
        loop {
            let left = give_up.saturating_duration_since(Instant::now());
            let answer = self.pipe.receive(left).map_err(|error| format!("{method}: {error}"))?;
            if answer["id"] != self.number {
                self.events.push(answer);
            } else if answer["error"].is_null() {
                return Ok(answer["result"].clone());
            } else {
                return Err(format!("{method}: {}", answer["error"]));
            }
        }
    }

    /// Evaluates an expression in the page, awaiting it if it is a promise.
    ///
    /// # Panics
    /// Panics if the expression throws.
    #[track_caller]
    pub fn value(&mut self, expression: &str) -> Value {
        let params =
            json!({ "expression": expression, "awaitPromise": true, "returnByValue": true });
        let answer =
            self.call("Runtime.evaluate", params).unwrap_or_else(|error| panic!("{error}"));
        let thrown = &answer["exceptionDetails"];
        assert!(thrown.is_null(), "{expression} throws {thrown}");
        answer["result"]["value"].clone()
    }

    /// Navigates to a URL.
    ///
    /// # Panics
    /// Panics if navigation fails.
    #[track_caller]
    pub fn visit(&mut self, address: &str) {
        let mut navigate = || self.call("Page.navigate", json!({ "url": address }));
        // On a busy machine, a new browser's first TLS handshake can outlast the server's timeout.
        let answer = match navigate() {
            Ok(answer) if answer["errorText"] == "net::ERR_SOCKET_NOT_CONNECTED" => navigate(),
            answer => answer,
        };
        let answer = answer.unwrap_or_else(|error| panic!("{error}"));
        assert!(answer["errorText"].is_null(), "{address}: {}", answer["errorText"]);
    }

    /// Waits until an expression is true.
    ///
    /// # Panics
    /// Panics on timeout, with the page's text in the message.
    #[track_caller]
    pub fn wait_until(&mut self, condition: &str) {
        let give_up = Instant::now() + crate::scaled_timeout(RESPONSE_TIMEOUT);
        // Catch exceptions: the elements may not exist until the page has loaded.
        let asked = format!(
            "(() => {{ try {{ return Boolean({condition}) }} catch {{ return false }} }})()"
        );
        let params = json!({ "expression": asked, "returnByValue": true });
        loop {
            // An evaluation fails if the page navigates while it is under way.
            let answer = self.call("Runtime.evaluate", params.clone());
            if answer.as_ref().is_ok_and(|answer| answer["result"]["value"] == true) {
                return;
            }
            if Instant::now() >= give_up {
                let text = self.text();
                panic!("timed out waiting for {condition}: {answer:?}; the page: {text}");
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Returns the page's visible text.
    #[track_caller]
    pub fn text(&mut self) -> String {
        self.value("document.body.innerText").as_str().unwrap_or_default().to_owned()
    }

    /// Discards the events reported so far.
    pub fn forget(&mut self) {
        let _ = self.call("Runtime.evaluate", json!({ "expression": "0" }));
        self.events.clear();
    }

    /// Returns the parameters of all events so far with the given method name, such as
    /// `Page.javascriptDialogOpening`.
    pub fn reported(&mut self, method: &str) -> Vec<Value> {
        // Make a round trip: all earlier events arrive before its response.
        let _ = self.call("Runtime.evaluate", json!({ "expression": "0" }));
        let of = |event: &&Value| event["method"] == method;
        self.events.iter().filter(of).map(|event| event["params"].clone()).collect()
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        let _ = killpg(Pid::from_raw(self.child.id().cast_signed()), Signal::SIGKILL);
        let _ = self.child.wait();
    }
}

fn find() -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    let folders: Vec<PathBuf> = std::env::split_paths(&path).collect();
    let all = NAMES.iter().flat_map(|name| folders.iter().map(move |folder| folder.join(name)));
    all.into_iter().find(|candidate| candidate.is_file())
}

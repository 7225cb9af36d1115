//! Someone with a browser, played by curl, and a CLI that has no token.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use runyard_harness::{CliOutput, write_files};
use serde_json::Value;

use super::BINARY;
use crate::ci::gitea_server::output_of;

pub(super) struct Person {
    home: PathBuf,
    address: String,
}

#[derive(Debug)]
pub(super) struct Page {
    pub(super) status: u16,
    /// Where the page redirects to, or empty.
    pub(super) location: String,
    pub(super) body: String,
}

impl Page {
    #[track_caller]
    pub(super) fn fails_with(&self, text: &str) {
        assert!(self.status >= 400 && self.body.contains(text), "expected `{text}` in {self:?}");
    }
}

impl Person {
    pub(super) fn new(home: PathBuf, address: &str, ca: &str) -> Self {
        write_files(&home, &[("ca.pem", ca)]);
        Self { home, address: address.to_owned() }
    }

    /// Requests a URL or a path of the coordinator, and follows no redirect.
    pub(super) fn get(&self, target: &str) -> Page {
        self.request(target, &[])
    }

    pub(super) fn get_with_token(&self, target: &str, token: &str) -> Page {
        self.request(target, &["-H", &format!("Authorization: Bearer {token}")])
    }

    fn request(&self, target: &str, options: &[&str]) -> Page {
        let mut curl = Command::new("curl");
        curl.args(["-qsS", "--insecure", "--noproxy", "*", "-b", "cookies", "-c", "cookies"]);
        curl.args(["-w", "\nstatus=%{http_code},%{redirect_url}"])
            .args(options)
            .current_dir(&self.home);
        let origin = format!("https://{}", self.address);
        curl.arg(format!("{}{target}", if target.starts_with('/') { origin.as_str() } else { "" }));

        let output = output_of(&mut curl);
        let (body, summary) = output.rsplit_once("status=").expect("curl's summary");
        let (status, location) = summary.split_once(',').expect("two fields");
        Page {
            status: status.parse().expect("a status"),
            location: location.into(),
            body: body.into(),
        }
    }

    #[track_caller]
    pub(super) fn me(&self) -> Value {
        let page = self.get("/api/v1/me");
        assert_eq!(page.status, 200, "{page:?}");
        serde_json::from_str(&page.body).expect("JSON")
    }

    /// Logs the browser in. `approve` gets the provider's page, and returns the URL to which it leads back.
    pub(super) fn log_in(&self, approve: impl FnOnce(&str) -> String) -> Page {
        self.follow("/sso/start", approve)
    }

    /// Uses the code of a login a second time, with the cookie that the first use removed.
    pub(super) fn replay_login(&self, approve: impl FnOnce(&str) -> String) -> Page {
        let callback = approve(&self.get("/sso/start").location);
        let cookies = fs_err::read_to_string(self.home.join("cookies")).expect("the cookies");
        assert_eq!(self.get(&callback).status, 303);
        write_files(&self.home, &[("cookies", &cookies)]);
        self.get(&callback)
    }

    fn follow(&self, link: &str, approve: impl FnOnce(&str) -> String) -> Page {
        let started = self.get(link);
        assert_eq!(started.status, 303, "{started:?}");
        self.get(&approve(&started.location))
    }

    /// Runs `runyard login --sso`, opens its link and pastes the code. Only the first login names the cluster.
    pub(super) fn log_cli_in(&self, approve: impl FnOnce(&str) -> String) -> CliOutput {
        let mut login = self.command(&["login", "--sso"]);
        if !self.home.join("config").exists() {
            login.args([self.address.as_str(), "--ca-file", "ca.pem"]);
        }
        login.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = login.spawn().expect("the binary starts");

        let mut messages = BufReader::new(child.stderr.take().expect("a pipe"));
        let mut printed = String::new();
        while !printed.contains("/sso/start") {
            assert_ne!(messages.read_line(&mut printed).expect("text"), 0, "no link: {printed}");
        }
        let page = self.follow(printed.split_whitespace().last().expect("the link"), approve);
        let code =
            page.body.split_once("id=\"code\">").and_then(|(_, rest)| rest.split('<').next());
        let code = code.unwrap_or_else(|| panic!("no code in {page:?}"));

        writeln!(child.stdin.take().expect("a pipe"), "{code}").expect("the CLI reads");
        messages.read_to_string(&mut printed).expect("text");
        let output = child.wait_with_output().expect("it ends");
        CliOutput { stderr: printed, ..CliOutput::new("runyard login".into(), output) }
    }

    pub(super) fn cli(&self, args: &[&str]) -> CliOutput {
        CliOutput::new(args.join(" "), self.command(args).output().expect("the binary starts"))
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(BINARY);
        command.args(args).current_dir(&self.home).stdin(Stdio::null()).env_clear();
        command.env("HOME", &self.home).env("XDG_CONFIG_HOME", self.home.join("config"));
        command
    }
}

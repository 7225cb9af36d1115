//! A real Gitea on loopback, with one user who owns one private repository.

use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use runyard_harness::{free_address, scaled_timeout, wait_for};
use serde_json::{Value, json};
use tempfile::TempDir;

/// The programs that [`Gitea`] needs.
pub(crate) const PROGRAMS: [&str; 4] = ["gitea", "git", "curl", "setpriv"];
pub(crate) const PASSWORD: &str = "a-test-password";
const NOBODY: u32 = 65_534;

/// `{dir}` and `{port}` are replaced. Webhooks go to a coordinator, whose CA Gitea does not know.
const CONFIG: &str = "WORK_PATH = {dir}
[server]
HTTP_ADDR = 127.0.0.1
HTTP_PORT = {port}
ROOT_URL = http://127.0.0.1:{port}/
DISABLE_SSH = true
OFFLINE_MODE = true
[database]
DB_TYPE = sqlite3
SQLITE_JOURNAL_MODE = WAL
SQLITE_TIMEOUT = 30000
[security]
INSTALL_LOCK = true
[webhook]
ALLOWED_HOST_LIST = loopback
SKIP_TLS_VERIFY = true
DELIVER_TIMEOUT = 60
[cron.update_checker]
ENABLED = false
[picture]
DISABLE_GRAVATAR = true
ENABLE_FEDERATED_AVATAR = false
[actions]
ENABLED = false
";

/// The server, which is killed on drop. If the test panics, its directory is kept.
pub(crate) struct Gitea {
    process: Child,
    dir: TempDir,
    address: SocketAddr,
    pub(super) token: String,
}

impl Gitea {
    pub(crate) fn start() -> Self {
        let dir = tempfile::Builder::new().prefix("runyard-gitea-").tempdir().expect("a directory");
        let (home, address) = (dir.path(), free_address());
        let config = CONFIG
            .replace("{dir}", &home.display().to_string())
            .replace("{port}", &address.port().to_string());
        fs_err::write(home.join("app.ini"), config).expect("the configuration is written");
        if is_root() {
            for path in [home, &home.join("app.ini")] {
                std::os::unix::fs::chown(path, Some(NOBODY), Some(NOBODY)).expect("a new owner");
            }
        }
        output_of(gitea(home).arg("migrate"));
        output_of(
            gitea(home)
                .args(["admin", "user", "create", "--username", "owner", "--password", PASSWORD])
                .args(["--email", "owner@example.invalid", "--must-change-password=false"]),
        );
        let log = fs_err::File::create(home.join("web.log")).expect("a log").into_file();
        let mut web = gitea(home);
        web.arg("web").stderr(log.try_clone().expect("a descriptor")).stdout(log);
        let process = web.spawn().expect("Gitea starts");
        let mut server = Self { process, dir, address, token: String::new() };
        wait_for("Gitea to listen", Duration::from_secs(60), || {
            let exit = server.process.try_wait().expect("Gitea can be waited for");
            assert_eq!(exit, None, "Gitea exited; see web.log");
            let log = fs_err::read_to_string(server.dir.path().join("web.log")).expect("a log");
            if !log.contains("Starting new Web server") {
                return Err(log);
            }
            server.request("GET", "/version", &Value::Null)
        });
        let scopes = ["write:repository", "write:issue", "write:user", "write:organization"];
        let token = json!({ "name": "test", "scopes": scopes });
        let token = server.request("POST", "/users/owner/tokens", &token).expect("a token");
        server.token = token["sha1"].as_str().expect("the token's value").to_owned();
        let repository = json!({ "name": "ml", "default_branch": "main", "private": true });
        server.request("POST", "/user/repos", &repository).expect("a repository");
        server
    }

    /// Returns the issuer of its ID tokens.
    pub(crate) fn issuer(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Returns the repository's URL, without credentials.
    pub(super) fn url(&self) -> String {
        format!("http://{}/owner/ml.git", self.address)
    }

    /// Returns a URL with which the owner can push.
    pub(super) fn push_url(&self) -> String {
        self.url().replace("//", &format!("//owner:{}@", self.token))
    }

    /// Reads `path` below the repository's API.
    pub(super) fn get(&self, path: &str) -> Result<Value, String> {
        self.request("GET", &format!("/repos/owner/ml/{path}"), &Value::Null)
    }

    /// Posts to `path` below the repository's API. An error starts with the HTTP status.
    pub(super) fn post(&self, path: &str, body: &Value) -> Result<Value, String> {
        self.request("POST", &format!("/repos/owner/ml/{path}"), body)
    }

    /// Calls `path` below the API's root.
    pub(crate) fn request(&self, method: &str, path: &str, body: &Value) -> Result<Value, String> {
        let password = if self.token.is_empty() { PASSWORD } else { &self.token };
        let mut curl = Command::new("curl");
        let seconds = scaled_timeout(Duration::from_secs(60)).as_secs().to_string();
        curl.args(["-qsS", "--noproxy", "*", "--max-time", &seconds, "-w", "\n%{http_code}"]);
        curl.args(["-X", method, "-u", &format!("owner:{password}")]);
        if !body.is_null() {
            curl.args(["-H", "content-type: application/json", "-d", &body.to_string()]);
        }
        curl.arg(format!("http://{}/api/v1{path}", self.address));
        let output = curl.output().expect("curl starts");
        let text = String::from_utf8_lossy(&output.stdout);
        let (body, status) = text.rsplit_once('\n').unwrap_or_default();
        if !status.starts_with('2') {
            return Err(format!("{status} {body}{}", String::from_utf8_lossy(&output.stderr)));
        }
        Ok(serde_json::from_str(body).unwrap_or_default())
    }
}

impl Drop for Gitea {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
        if std::thread::panicking() {
            self.dir.disable_cleanup(true);
            eprintln!("Gitea's directory, with its log: {}", self.dir.path().display());
        }
    }
}

/// Runs a command that must succeed, and returns its trimmed output.
pub(crate) fn output_of(command: &mut Command) -> String {
    let output = command.output().expect("the program starts");
    assert!(output.status.success(), "{command:?} failed: {output:?}");
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

fn is_root() -> bool {
    nix::unistd::geteuid().is_root()
}

/// Returns a command for Gitea, which refuses to run as root.
fn gitea(home: &Path) -> Command {
    let mut command = Command::new("setpriv");
    if is_root() {
        command.args([format!("--reuid={NOBODY}"), format!("--regid={NOBODY}")]);
        command.arg("--clear-groups");
    }
    command.args(["gitea", "--config"]).arg(home.join("app.ini"));
    command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    command.env("HOME", home).env("USER", "gitea").current_dir(home).stdin(Stdio::null());
    command
}

//! Accepted URLs, where the token goes, and the errors of HTTP servers and of the installation.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use runyard_git::{UrlKind, check_url};
use runyard_testkit::{skip_without, test_name};

use crate::fixture::*;
use crate::http_server::HttpServer;

#[test]
fn check_url_accepts_only_plain_urls() {
    let accepted = [
        (UrlKind::Http, &["https://h.invalid/a/b.git", "http://[::1]:3000/a%20b"][..]),
        (UrlKind::Ssh, &["ssh://git@h.invalid:2222/a", "git@h.invalid:a/b.git", "h:/srv/a"]),
        (UrlKind::Local, &["/srv/my repo", "file:///srv/a"]),
    ];
    for (kind, urls) in accepted {
        urls.iter().for_each(|url| assert_eq!(check_url(url).expect(url), kind));
    }
    let refused = "|a/b|./a:b|ext::true|fd::3|-oX=y:a|ssh://-oX/a|ssh://-u@h/a|h:-a|git://h/a|\
        file://h/a|https://u:hunter2@h/a|https://hunter2@h/a|ssh://u:hunter2@h/a|u:hunter2@h:a|\
        https://h/a?t=hunter2|https://h/a\nb|https://*/a|https://h\\@i/a|https://h:x/a|https://h|\
        ssh://h/a@[i]/b|ssh://h/a%40%5Bi]/b";
    for url in refused.split('|') {
        let mirror = TestDir::new().mirror(url, Some("hunter2"));
        assert!(!format!("{:?} {mirror:?}", check_url(url).expect_err(url)).contains("hunter2"));
    }
}

#[tokio::test]
async fn token_is_sent_as_password_and_failures_name_remedy() {
    let dir = TestDir::new();
    let (commit, server) = (dir.repo("a").commit(&[]), HttpServer::start(&dir, Some(TOKEN)).await);
    let url = server.url("a.git");
    for token in [None, Some("expired")] {
        let mirror = dir.mirror(&url, token);
        assert_transient(mirror.list_refs().await, "wrong or expired", "runyard secrets set");
        assert_transient(fetch(&mirror, &commit).await, "wrong or expired", "runyard repos set");
    }
    for token in [format!("{TOKEN}\n"), format!("user:{TOKEN}")] {
        check_out(&dir.mirror(&url, Some(&token)), &commit).await.expect("checks out");
        dir.mirror(&url, Some(&token)).list_refs().await.expect("lists");
    }
    assert!(contents(&dir.path("mirror")).values().all(|text| !text.contains(TOKEN)));
    for url in [server.url("b.git"), dir.path("b").to_string_lossy().into_owned()] {
        let result = dir.mirror(&url, Some(TOKEN)).list_refs().await;
        assert_transient(result, "was not found", "runyard repos set");
    }
}

#[tokio::test]
async fn echoed_token_is_redacted_and_output_shortened() {
    let dir = TestDir::new();
    let server = HttpServer::start(&dir, None).await;
    let error = dir.mirror(&server.url("echo.git"), Some(TOKEN)).list_refs().await;
    let text = error.expect_err("fails").to_string();
    assert!(
        text.contains("got [redacted]") && text.contains("x-access-token:[redacted]"),
        "{text}"
    );
    assert!(text.len() < 1000, "{text}");
}

#[tokio::test]
async fn token_does_not_follow_redirect_to_other_server() {
    let dir = TestDir::new();
    let commit = dir.repo("a").commit(&[]);
    let own = HttpServer::start(&dir, Some(TOKEN)).await;
    let (public, private) =
        (HttpServer::start(&dir, None).await, HttpServer::start(&dir, Some(TOKEN)).await);
    let moved = |port| dir.mirror(&own.url(&format!("to/{port}/a.git")), Some(TOKEN));
    assert_transient(fetch(&moved(private.port), &commit).await, "redirects", "NAME --url");
    fetch(&moved(public.port), &commit).await.expect("fetches");
    public.assert_used_without_credential();
    private.assert_used_without_credential();
    dir.mirror(&own.url("a"), Some(TOKEN)).list_refs().await.expect("lists without the suffix");
}

#[tokio::test]
async fn closed_port_is_unreachable() {
    // The socket reserves a port without listening on it.
    let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
    socket.bind(([127, 0, 0, 1], 0).into()).expect("binds");
    let url = format!("http://{}/a.git", socket.local_addr().expect("an address"));
    assert_transient(TestDir::new().mirror(&url, None).list_refs().await, "unreachable", "reach");
}

#[tokio::test]
async fn self_signed_certificate_is_not_trusted() {
    if skip_without(&["openssl"]) {
        return;
    }
    let dir = TestDir::new();
    let openssl = |args: &str| {
        let mut command = clean_command("openssl");
        command.args(args.split(' ')).current_dir(dir.path("")).stderr(Stdio::null());
        command
    };
    let request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test";
    assert!(openssl(&format!("{request} -keyout key -out cert")).status().expect("runs").success());
    let mut command = openssl("s_server -www -key key -cert cert -accept 127.0.0.1:0");
    let mut server = command.stdout(Stdio::piped()).spawn().expect("starts");
    let mut lines = BufReader::new(server.stdout.take().expect("a pipe")).lines();
    let address = lines.find_map(|line| Some(line.ok()?.strip_prefix("ACCEPT ")?.to_owned()));
    let url = format!("https://{}/a.git", address.unwrap_or_default());
    let result = dir.mirror(&url, Some(TOKEN)).list_refs().await;
    server.kill().and_then(|()| server.wait()).expect("stops");
    assert_transient(result, "certificate is not trusted", "SSL_CERT_FILE");
}

/// Runs the calling test again with only `programs` in PATH, and with git settings in the
/// environment that would break it. Returns `false` in that second process.
pub(crate) fn delegate_with_programs(programs: &[&str]) -> bool {
    if std::env::var_os("RUNYARD_TEST_OWN_PATH").is_some() {
        return false;
    }
    let dir = TestDir::new();
    let path = std::env::var_os("PATH").unwrap_or_default();
    for name in programs {
        let found = std::env::split_paths(&path).map(|dir| dir.join(name)).find(|p| p.exists());
        std::os::unix::fs::symlink(found.expect("is installed"), dir.path(name)).expect("links");
    }
    fs_err::write(dir.path(".gitconfig"), "[invalid").expect("writes");
    let output = Command::new(std::env::current_exe().expect("a path"))
        .args(["--exact", &test_name()])
        .envs([("RUNYARD_TEST_OWN_PATH", "1"), ("GIT_CONFIG_PARAMETERS", "invalid")])
        .envs([("PATH", dir.path("")), ("HOME", dir.path(""))])
        .output()
        .expect("starts");
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(stdout.contains(" 1 passed"), "{stdout}");
    true
}

#[tokio::test]
async fn missing_git_is_reported() {
    if !delegate_with_programs(&[]) {
        let result = TestDir::new().mirror("/a", None).list_refs().await;
        assert_transient(result, "git is not installed", "install git");
    }
}

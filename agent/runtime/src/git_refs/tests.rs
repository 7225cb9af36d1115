use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::path::Path;

use super::*;

fn query(url: &str, name: &str) -> GitRefQuery {
    GitRefQuery {
        url: url.into(),
        ref_name: name.into(),
        secrets: Vec::new(),
        user: None,
        is_trusted: true,
        timeout: Duration::from_secs(60),
    }
}

fn git(folder: &Path, args: &str) -> String {
    let mut command = Command::new("git");
    command.args(["-c", "user.name=a", "-c", "user.email=a@localhost"]).args(args.split(' '));
    let output = command.env("GIT_CONFIG_GLOBAL", "/dev/null").current_dir(folder).output();
    let output = output.expect("git is installed");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

#[test]
fn branches_tags_and_head_resolve_to_commits() {
    let dir = tempfile::tempdir().expect("a folder");
    let git = |args| git(dir.path(), args);
    git("init -b main");
    git("commit --allow-empty -m first");
    git("tag -a v1 -m v1");
    git("branch old/main");
    git("commit --allow-empty -m second");
    let (first, second) = (git("rev-parse HEAD~"), git("rev-parse HEAD"));
    let url = format!("file://{}", dir.path().display());
    let resolve = |name| query(&url, name).resolve(|| false);
    for (name, commit) in [
        ("HEAD", &*second),
        ("main", &*second),
        ("refs/heads/main", &*second),
        ("old/main", &*first),
        ("v1", &*first),
        (&first[..8], &first[..8]),
    ] {
        assert_eq!(resolve(name).as_deref(), Ok(commit), "{name}");
    }
    for name in ["gone", "*", "--heads"] {
        let error = resolve(name).expect_err(name);
        assert!(error.message.contains("no branch or tag") && !error.is_transient, "{error}");
    }
}

#[test]
fn options_and_command_transports_are_not_accepted_as_urls() {
    let mut by_secret = query("${URL}", "main");
    by_secret.secrets = vec![("URL".into(), "ext::true".into())];
    for query in
        [query("ext::true ://", "main"), query("--upload-pack=true ://", "main"), by_secret]
    {
        let error = query.resolve(|| false).expect_err("refused");
        assert!(error.message.contains("scheme must be"), "{error}");
    }
}

#[test]
fn errors_name_a_secret_instead_of_its_value() {
    let dir = tempfile::tempdir().expect("a folder");
    let mut query = query(&format!("file://{}/${{KEY}}", dir.path().display()), "main");
    query.secrets = vec![("KEY".into(), "hunter22".into())];
    let error = query.resolve(|| false).expect_err("no repository");
    assert!(error.message.contains("${KEY}") && !error.message.contains("hunter22"), "{error}");
}

#[test]
fn silent_server_is_a_transient_timeout() {
    let silent = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("git://{}/x", silent.local_addr().expect("an address"));
    let query = GitRefQuery { timeout: Duration::from_millis(200), ..query(&url, "main") };
    let error = query.resolve(|| false).expect_err("no response");
    assert!(error.is_transient && error.message.contains("timed out"), "{error}");
}

#[test]
fn login_reaches_the_server_but_not_the_command_line() {
    let server = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("http://ci:${{KEY}}@{}/x.git", server.local_addr().expect("an address"));
    let secrets = vec![("KEY".into(), "hunter22".into())];
    let query = GitRefQuery { secrets, ..query(&url, "main") };
    let command = query.command(&query.expanded(&url));
    assert!(command.get_args().all(|word| !word.to_string_lossy().contains("hunter22")));

    let (sender, headers) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        for mut stream in server.incoming().take(2).flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            lines.take_while(|line| !line.is_empty()).for_each(|line| drop(sender.send(line)));
            let response = "HTTP/1.1 401 No\r\nWWW-Authenticate: Basic realm=\"x\"\r\n\
                Content-Length: 0\r\nConnection: close\r\n\r\n";
            stream.write_all(response.as_bytes()).expect("git is listening");
        }
    });
    query.resolve(|| false).expect_err("the server accepts no login");
    assert!(headers.try_iter().any(|line| line == "Authorization: Basic Y2k6aHVudGVyMjI="));
}

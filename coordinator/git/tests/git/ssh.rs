//! SSH keys and host keys, against an sshd that the test starts for each connection.

use std::os::fd::OwnedFd;
use std::process::Stdio;

use runyard_git::{Limits, Remote};
use runyard_testkit::{skip_without, skip_without_login_shell};

use crate::fixture::*;

const SSHD: &str = "/usr/sbin/sshd";

/// Writes a new key pair and returns the private key.
fn generate_key(dir: &TestDir, name: &str) -> String {
    let _ = fs_err::remove_file(dir.path(name));
    let mut keygen = clean_command("ssh-keygen");
    keygen.args(["-q", "-t", "ed25519", "-N", "", "-f"]).arg(dir.path(name));
    assert!(keygen.status().expect("runs").success());
    fs_err::read_to_string(dir.path(name)).expect("reads")
}

/// Serves SSH with the host key `host` to the holder of the key `client`, and returns a URL prefix.
async fn start_sshd(dir: &TestDir) -> String {
    let (config, host, client) = (dir.path("sshd"), dir.path("host"), dir.path("client.pub"));
    // Root needs PAM if its password is locked. For others, PAM needs a setgid helper, which a
    // restricted container denies.
    let pam = if nix::unistd::geteuid().is_root() { "yes" } else { "no" };
    let text =
        format!("HostKey {host:?}\nAuthorizedKeysFile {client:?}\nStrictModes no\nUsePAM {pam}\n");
    fs_err::write(&config, text).expect("writes");
    // As root, sshd needs this directory.
    let _ = fs_err::create_dir_all("/run/sshd");
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("binds");
    let url = format!("ssh://{}", listener.local_addr().expect("an address"));
    runyard_transport::task::spawn("sshd", async move {
        let mut children = Vec::new();
        while let Ok((stream, _)) = listener.accept().await {
            let stream = stream.into_std().expect("converts");
            stream.set_nonblocking(false).expect("sets");
            let socket = OwnedFd::from(stream);
            let mut sshd = tokio::process::Command::new(SSHD);
            sshd.args(["-i", "-e", "-f"]).arg(&config).stderr(Stdio::null()).kill_on_drop(true);
            sshd.stdin(socket.try_clone().expect("clones")).stdout(socket);
            children.push(sshd.spawn().expect("starts"));
        }
    });
    url
}

#[tokio::test]
async fn ssh_key_works_only_on_own_server_and_changed_host_key_is_refused() {
    if skip_without(&[SSHD, "ssh", "ssh-keygen"]) || skip_without_login_shell() {
        return;
    }
    let dir = TestDir::new();
    let (key, wrong_key) = (generate_key(&dir, "client"), generate_key(&dir, "host"));
    let (own, other) = (start_sshd(&dir).await, start_sshd(&dir).await);
    let (top, sub) = (dir.repo("top"), dir.repo("sub"));
    let mirror = |key: &str| {
        let remote =
            Remote { url: own.clone() + &top.url(), token: None, ssh_key: Some(key.into()) };
        dir.mirror_with(remote, Limits::default())
    };
    let pinned = sub.commit(&[("f", "text")]);
    let commit = top.commit_submodule("sub", "../sub.git", &pinned);
    let checkout = check_out(&mirror(key.trim()), &commit).await.expect("checks out");
    assert_eq!(read(&checkout, "sub/f"), "text");
    assert!(dir.path("it's 100%/known_hosts").exists());

    assert_transient(mirror(&wrong_key).list_refs().await, "wrong or expired", "--ssh-key");
    let commit = top.commit_submodule("sub", &(other + &sub.url()), &pinned);
    assert_transient(check_out(&mirror(&key), &commit).await, "Permission denied", "own host");
    generate_key(&dir, "host");
    assert_transient(mirror(&key).list_refs().await, "host key has changed", "ssh-keygen");
}

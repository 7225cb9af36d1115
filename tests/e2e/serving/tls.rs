//! The gateway's TLS, as stock clients see it.

use std::path::Path;

use runyard_harness::{COORDINATOR, CliOutput, Cluster, reserve_address, skip_without, wait_for};

use super::fixture::{BINARY, HEADER, Shop, TIMEOUT};
use super::programs::{ml_environment, run, stdout_if_succeeded};

const WITH_SMOKE_TEST: &str = "  serve:
    deploy: { name: shop, model: shop@1, run: exec python3 -S server.py }
  smoke: { needs: serve, run: python3 smoke.py }
";

/// Starts a cluster whose gateway has a certificate from the CA in `ca.pem`, and returns its address
/// too. The gateway cannot use 127.0.0.1, which is the coordinator's.
fn with_cluster_certificate() -> (Shop, String) {
    let address = reserve_address([127, 0, 0, 2].into()).expect("a free port").to_string();
    let flags = ["--gateway", &address, "--gateway-tls"];
    let shop = Shop::on(Cluster::builder(BINARY).agents(1).agent_flags(&flags).start());
    save_cluster_ca(&shop);
    (shop, address)
}

fn save_cluster_ca(shop: &Shop) -> String {
    let pem = shop.cli(&["cert", "ca"]).exits(0).stdout;
    shop.write(&[("ca.pem", &pem)]);
    pem
}

/// Runs a command whose arguments contain no space.
fn command(folder: &Path, program: &str, args: &str) -> CliOutput {
    run(folder, program, &args.split_whitespace().collect::<Vec<_>>())
}

/// Waits until curl succeeds, and returns its output.
#[track_caller]
fn curl(folder: &Path, args: &str) -> String {
    wait_for("curl to succeed", TIMEOUT, || {
        stdout_if_succeeded(command(folder, "curl", &format!("-sS --max-time 30 {args}")))
    })
}

/// Creates `NAME.pem` and `NAME.key` for the host `models.test`.
fn self_signed(folder: &Path, name: &str, days: u32) {
    let args = format!(
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days {days} -subj /CN={name} \
         -addext subjectAltName=DNS:models.test -out {name}.pem -keyout {name}.key"
    );
    command(folder, "openssl", &args).exits(0);
}

/// Signs `NAME.pem` again, so that a long lifetime ends tomorrow. Only `openssl ca` takes a start date.
fn backdate(folder: &Path, name: &str) {
    let config = "[d]\ndatabase=index\nnew_certs_dir=.\nrand_serial=yes\ndefault_md=sha256\n\
                  policy=p\ncopy_extensions=copy\n[p]\ncommonName=supplied\n";
    runyard_harness::write_files(folder, &[("ca.cnf", config), ("index", "")]);
    let request = format!(
        "req -new -key {name}.key -subj /CN={name} -addext subjectAltName=DNS:models.test -out request"
    );
    let sign = format!(
        "ca -batch -notext -config ca.cnf -name d -selfsign -keyfile {name}.key -in request \
         -startdate 20200101000000Z -days 1 -out {name}.pem"
    );
    for args in [request, sign] {
        command(folder, "openssl", &args).exits(0);
    }
}

/// Returns the expiry that `cert ls` gives for the gateway's certificate.
fn gateway_expiry(shop: &Shop) -> u64 {
    let listed = shop.cli(&["cert", "ls", "-o", "json"]).exits(0).json();
    let mut items = listed["items"].as_array().expect("certificates").iter();
    let gateway = items.find(|item| item["kind"] == "gateway" && item["name"] == "node-1");
    gateway.and_then(|item| item["until_ms"].as_u64()).expect("the gateway's certificate")
}

#[track_caller]
fn wait_for_agent_log(cluster: &Cluster, text: &str) {
    wait_for(text, TIMEOUT, || {
        let log = fs_err::read_to_string(cluster.root().join("cluster/logs/node-1.log"));
        let log = log.expect("the agent's log");
        if log.contains(text) { Ok(()) } else { Err(log) }
    });
}

#[test]
fn cluster_certificate_follows_a_ca_rotation_and_outlives_the_coordinator() {
    if skip_without(&["curl"]) {
        return;
    }
    let (mut shop, address) = with_cluster_certificate();
    let pipeline = format!("{HEADER}{WITH_SMOKE_TEST}");
    shop.write(&[("runyard.yaml", &pipeline), ("smoke.py", include_str!("tls_smoke.py"))]);
    shop.deploy("one");
    let url = format!("https://{address}/shop/");
    shop.wait_until("the https address", |deployment| deployment["addresses"][0] == *url);
    let request = format!("--fail --cacert ca.pem {url}predict");
    for (flags, version) in [("--http2", "}2"), ("--http1.1 --tls-max 1.2", "}1.1")] {
        let answer = curl(&shop.folder, &format!("{request} {flags} -w %{{http_version}}"));
        assert!(answer.contains("cat") && answer.ends_with(version), "{answer}");
    }
    shop.assert_prints(&["audit"], "CertifyGateway");

    let old_ca = save_cluster_ca(&shop);
    shop.cli(&["cert", "rotate", "--authority"]).exits(0);
    let new_ca = save_cluster_ca(&shop).replace(&old_ca, "");
    wait_for("the node to adopt the new CA", TIMEOUT, || {
        stdout_if_succeeded(shop.cli(&["cert", "rotate", "--authority", "--finish"]))
    });
    assert_eq!(new_ca.matches("BEGIN CERTIFICATE").count(), 1);
    shop.write(&[("ca.pem", &new_ca)]);
    curl(&shop.folder, &request);

    shop.cluster.kill(COORDINATOR);
    shop.cluster.kill("node-1");
    shop.cluster.start("node-1");
    curl(&shop.folder, &request);
    shop.stop();
}

#[test]
#[ignore = "long: needs grpcio"]
fn grpc_client_accepts_the_cluster_certificate() {
    let Some(venv) = ml_environment() else { return };
    let (shop, address) = with_cluster_certificate();
    let args = ["-c", include_str!("tls_grpc.py"), &address];
    run(&shop.folder, &format!("{venv}/bin/python"), &args).exits(0);
    shop.stop();
}

#[test]
fn cluster_certifies_neither_a_coordinators_host_nor_another_machine() {
    for (url, reason) in [
        ("https://127.0.0.1", "is a coordinator's host"),
        ("https://agent.runyard", "is reserved for coordinators"),
        // An address reserved for documentation. It is only compared, never contacted.
        ("https://192.0.2.7", "does not lead to 127.0.0.1"),
    ] {
        let flags = ["--gateway-tls", "--gateway-url", url];
        let mut cluster = Cluster::builder(BINARY).agents(1).gateway().agent_flags(&flags).start();
        wait_for_agent_log(&cluster, reason);
        assert!(!cluster.agent_dir("node-1").join("gateway/chain.pem").exists());
        cluster.stop();
    }
}

#[test]
fn operators_certificate_is_reported_and_replaced_once_both_files_are_renewed() {
    if skip_without(&["curl", "openssl"]) {
        return;
    }
    let files = tempfile::tempdir().expect("a folder");
    let files = files.path();
    let install = |from: &str, to: &str| {
        // As saved by a Windows editor.
        let text = fs_err::read_to_string(files.join(from)).expect("a PEM file");
        let text = format!("\u{feff}{}", text.replace('\n', " \r\n"));
        fs_err::write(files.join(to), text).expect("written");
        files.join(to).display().to_string()
    };
    self_signed(files, "old", 1);
    backdate(files, "old");
    self_signed(files, "new", 90);
    let (chain, key) = (install("old.pem", "chain"), install("old.key", "key"));
    let flags =
        ["--gateway-cert", &chain, "--gateway-key", &key, "--gateway-url=https://models.test"];
    let shop = Shop::on(Cluster::builder(BINARY).agents(1).gateway().agent_flags(&flags).start());
    shop.configure(&["run: exec python3 -S server.py", "public: true"]);
    shop.deploy("one");
    shop.wait_until("the public URL", |it| it["addresses"][0] == "https://models.test/shop/");
    let request = format!("--fail --connect-to ::{} https://models.test/shop/", shop.gateway());

    let doctor_says = |text: &str| {
        wait_for(text, TIMEOUT, || {
            let said = shop.cli(&["doctor", "-o", "json"]);
            if said.stdout.contains(text) { Ok(()) } else { Err(said.to_string()) }
        });
    };
    doctor_says("the certificate of the gateway on node-1 expires");
    doctor_says(&format!("replace `{chain}`"));
    let old_expiry = gateway_expiry(&shop);
    save_cluster_ca(&shop);
    let token = fs_err::read_to_string(shop.cluster.coordinator_dir().join("admin.token"));
    let (token, address) = (token.expect("a token"), shop.cluster.address());
    let scrape = format!("--cacert ca.pem --oauth2-bearer {token} https://{address}/metrics");
    let sample = format!("{{kind=\"gateway\",name=\"node-1\"}} {}", old_expiry / 1_000);
    assert!(curl(&shop.folder, &scrape).contains(&sample));

    install("new.pem", "chain");
    doctor_says("does not match the key");
    assert_eq!(gateway_expiry(&shop), old_expiry);
    assert!(curl(files, &format!("{request} --cacert old.pem")).contains("cat"));
    install("new.key", "key");
    assert!(curl(files, &format!("{request} --cacert new.pem")).contains("cat"));
    doctor_says("none expires soon");
    assert!(gateway_expiry(&shop) > old_expiry);
    shop.stop();
}

#[test]
fn agent_names_the_unusable_file_and_does_not_start() {
    if skip_without(&["openssl"]) {
        return;
    }
    let files = tempfile::tempdir().expect("a folder");
    let files = files.path();
    self_signed(files, "a", 1);
    self_signed(files, "b", 1);
    command(files, "openssl", "pkey -in a.key -aes128 -passout pass:secret -out locked.key")
        .exits(0);
    command(files, "openssl", "x509 -in a.pem -outform der -out a.der").exits(0);
    fs_err::write(files.join("cut.pem"), "-----BEGIN CERTIFICATE-----\nMIIB\n").expect("written");
    for (chain, key, blamed, problem) in [
        ("gone.pem", "a.key", "gone.pem", "No such file"),
        ("a.pem", "b.key", "a.pem", "does not match the key in `b.key`"),
        ("a.key", "a.pem", "a.key", "no `BEGIN CERTIFICATE`"),
        ("a.pem", "b.pem", "b.pem", "no `BEGIN PRIVATE KEY`"),
        ("a.pem", "locked.key", "locked.key", "has a passphrase"),
        ("a.der", "a.key", "a.der", "not PEM text"),
        ("cut.pem", "a.key", "cut.pem", "damaged or incomplete"),
        ("a.pem", "a.key", "a.pem", "not valid for `other.test`"),
    ] {
        let args = format!(
            "agent --dir state --node a --gateway 127.0.0.1:0 --gateway-url https://other.test \
             --gateway-cert {chain} --gateway-key {key}"
        );
        let refused = command(files, BINARY, &args).exits(3);
        assert!(refused.stderr.contains(&format!("cannot use `{blamed}`")), "{refused}");
        assert!(refused.stderr.contains(problem), "{refused}");
    }
}

//! Tests clusters that use the operator's existing CA.

use std::path::{Path, PathBuf};

use runyard_harness::{HaCluster, HaClusterOptions, skip_without, write_files};

use super::*;

const OPENSSL: &str = "[req]\ndistinguished_name = name\n[name]\n\
    [root]\nbasicConstraints = critical, CA:TRUE\nkeyUsage = critical, keyCertSign, cRLSign\nsubjectKeyIdentifier = hash\n\
    [below]\nbasicConstraints = critical, CA:TRUE, pathlen:0\nkeyUsage = critical, keyCertSign\n\
    subjectKeyIdentifier = hash\nauthorityKeyIdentifier = keyid\n";
const SHORT: &str = "version: 3\nname: short\nstages:\n  say: { run: echo hello }\n";

/// A directory that holds the operator's CAs.
struct Office(tempfile::TempDir);

impl Office {
    fn new() -> Self {
        let office = Self(tempfile::tempdir().expect("a folder"));
        std::fs::write(office.at("conf"), OPENSSL).expect("written");
        office
    }

    fn at(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    #[track_caller]
    fn openssl(&self, line: &str) {
        let done =
            Command::new("openssl").args(line.split(' ')).current_dir(self.0.path()).output();
        let done = done.expect("openssl starts");
        assert!(done.status.success(), "{line}: {}", String::from_utf8_lossy(&done.stderr));
    }

    /// Creates a root CA as `NAME.pem` and `NAME.key`.
    fn root(&self, name: &str, kind: &str) {
        self.openssl(&format!(
            "req -x509 -config conf -extensions root -newkey {kind} -nodes -keyout {name}.key -out {name}.pem -days 2000 -subj /O=Example/CN={name}"
        ));
    }

    /// Creates an intermediate CA signed by `above`, as `NAME.pem` and `NAME.key`.
    fn below(&self, name: &str, above: &str) {
        self.openssl(&format!(
            "req -new -config conf -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout {name}.key -out {name}.csr -subj /O=Example/CN={name}"
        ));
        self.openssl(&format!(
            "x509 -req -in {name}.csr -CA {above}.pem -CAkey {above}.key -CAcreateserial -days 1000 -extfile conf -extensions below -out {name}.pem"
        ));
    }

    /// Asserts that third-party clients that trust only `root` can connect to `address`.
    #[track_caller]
    fn visits(&self, root: &str, address: &str) {
        let page = format!("https://{address}/healthz");
        let said = Command::new("curl")
            .args(["--silent", "--show-error", "--fail", "--max-time", "60", "--cacert"])
            .arg(self.at(root))
            .arg(page)
            .output()
            .expect("curl starts");
        assert!(said.status.success(), "{}", String::from_utf8_lossy(&said.stderr));
        self.openssl(&format!(
            "s_client -connect {address} -CAfile {root} -verify_return_error -verify_ip 127.0.0.1"
        ));
    }
}

fn text(path: &Path) -> String {
    path.display().to_string()
}

#[test]
#[ignore = "long: the unit tests of the CA cover the certificates"]
fn cluster_works_with_an_external_intermediate_ca() {
    if skip_without(&["openssl", "curl"]) {
        return;
    }
    let office = Office::new();
    office.root("root", "rsa:2048");
    office.below("gpus", "root");
    let both = ["gpus.pem", "root.pem"].map(|name| std::fs::read_to_string(office.at(name)));
    std::fs::write(office.at("chain.pem"), both.map(|text| text.expect("read")).concat())
        .expect("written");
    let authority = Some((office.at("chain.pem"), office.at("gpus.key")));
    let surroundings = HaClusterOptions { authority, ..HaClusterOptions::default() };
    // A second coordinator and an agent join using the CA's pin.
    let mut group = HaCluster::start_in(surroundings, BINARY, 2, 1);
    for name in ["c1", "c2"] {
        office.visits("root.pem", group.address(name));
    }
    let folder = group.folder("short");
    write_files(&folder, &[("runyard.yaml", SHORT)]);
    let run = group.submit(&folder);
    group.wait_state(&run, "succeeded");
    let known = group.cli(group.root(), &["cert", "ls", "-o", "json"]).exits(0).json();
    let pin = known["items"][0]["fingerprint"].as_str().expect("the authority's").to_owned();
    group.cli(group.root(), &["cert", "rotate", "node-1"]).exits(0);

    // A backup restores the CA.
    let root = group.root().to_owned();
    let key = text(&group.home("c1").join("sealing.key"));
    group.cli(&root, &["backup", "save", "copy"]).exits(0);
    let dir = text(&group.home("c9"));
    let restore = ["backup", "restore", "copy", "--dir", &dir, "--key", &key, "-o", "json"];
    let restored = group.cli(&root, &restore).exits(0).json();
    assert_eq!(restored["pin"], *pin);
    ["c1", "c2"].iter().for_each(|name| group.kill(name));
    group.begin("c9");
    office.visits("root.pem", group.address("c9"));
    group.wait_state(&run, "succeeded");
}

#[test]
fn external_cas_of_supported_key_types_work_and_unsuitable_ones_are_rejected() {
    if skip_without(&["openssl", "curl"]) {
        return;
    }
    let office = Office::new();
    let kinds = [
        ("rsa", "rsa:3072"),
        ("p384", "ec -pkeyopt ec_paramgen_curve:P-384"),
        ("ed25519", "ed25519"),
        ("p521", "ec -pkeyopt ec_paramgen_curve:P-521"),
    ];
    let init = |dir: &Path, certificate: &str, key: &str| {
        let files =
            [dir.to_owned(), office.at(certificate), office.at(key)].map(|path| text(&path));
        let [dir, certificate, key] = &files;
        runyard(&["server", "init", "--dir", dir, "--ca-cert", certificate, "--ca-key", key])
    };
    for (name, kind) in kinds {
        office.root(name, kind);
    }
    for (name, _) in &kinds[..3] {
        let (certificate, key) =
            (office.at(&format!("{name}.pem")), office.at(&format!("{name}.key")));
        let surroundings =
            HaClusterOptions { authority: Some((certificate, key)), ..HaClusterOptions::default() };
        let group = HaCluster::start_in(surroundings, BINARY, 1, 0);
        office.visits(&format!("{name}.pem"), group.address("c1"));
    }
    let dir = office.at("server");
    refused(&init(&dir, "p521.pem", "p521.key"), 3, &["p521.pem", "P-256 or P-384", "Ed25519"]);
    refused(&init(&dir, "rsa.pem", "p384.key"), 3, &["does not match any of the certificates"]);
    office.openssl("x509 -in rsa.pem -signkey rsa.key -days 60 -out soon.pem");
    refused(&init(&dir, "soon.pem", "rsa.key"), 3, &["CN=rsa", "90 more days"]);
    office.openssl(
        "req -x509 -config conf -extensions root -newkey ed25519 -nodes -keyout dc.key -out dc.pem -days 900 -subj /DC=org/DC=example/CN=gpus",
    );
    refused(&init(&dir, "dc.pem", "dc.key"), 3, &["DC=example", "cannot be re-encoded"]);
    let open = std::os::unix::fs::PermissionsExt::from_mode(0o644);
    std::fs::set_permissions(office.at("rsa.key"), open).expect("set");
    let said = init(&dir, "rsa.pem", "rsa.key");
    let said = String::from_utf8_lossy(&said.stderr);
    assert!(said.contains("rsa.key") && said.contains("chmod 600"), "{said}");
    assert!(!dir.exists(), "nothing is half done");
}

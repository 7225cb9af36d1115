//! Tests `runyard datasets`, and `runyard models` for models that no run produced.

use std::io::{BufRead as _, BufReader, Read as _};
use std::path::Path;
use std::process::{Command, Output, Stdio};

use runyard_harness::{Cluster, FaultProxy, S3Server, write_files};
use runyard_types::Digest;
use serde_json::{Value, json};

use crate::remote_inputs::hub::{COMMIT, MockHub, TOKEN};

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const MIB: usize = 1 << 20;

/// Runs the CLI in the cluster's directory.
struct DataUser<'c> {
    cluster: &'c Cluster,
    variables: Vec<(String, String)>,
}

impl DataUser<'_> {
    fn command(&self, line: &str) -> Command {
        let mut command =
            self.cluster.command(self.cluster.root(), &line.split(' ').collect::<Vec<_>>());
        command.envs(self.variables.clone());
        command
    }

    fn output(&self, line: &str) -> Output {
        self.command(line).output().expect("it starts")
    }

    /// Returns stdout and stderr.
    #[track_caller]
    fn says(&self, line: &str, code: i32, words: &[&str]) -> String {
        expect(&self.output(line), code, words)
    }

    #[track_caller]
    fn json(&self, line: &str) -> Value {
        let output = self.output(&format!("{line} -o json"));
        expect(&output, 0, &[]);
        serde_json::from_slice(&output.stdout).expect("one document")
    }

    fn read(&self, path: &str) -> Option<Vec<u8>> {
        fs_err::read(self.cluster.root().join(path)).ok()
    }
}

#[track_caller]
fn expect(output: &Output, code: i32, words: &[&str]) -> String {
    let text = String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned();
    assert_eq!(output.status.code(), Some(code), "{text}");
    words.iter().for_each(|word| assert!(text.contains(word), "no `{word}` in {text}"));
    text
}

/// Writes a file of incompressible bytes that depend on its name, and returns them.
fn write_noise(dir: &Path, name: &str, len: usize) -> Vec<u8> {
    let mut state = Digest::of(name.as_bytes())
        .to_string()
        .bytes()
        .fold(1, |sum: u64, byte| sum.wrapping_mul(31) ^ u64::from(byte));
    let words = std::iter::repeat_with(|| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state.to_le_bytes()
    });
    let bytes = words.take(len / 8).collect::<Vec<_>>().concat();
    fs_err::write(dir.join(name), &bytes).expect("a file");
    bytes
}

#[test]
fn versions_are_added_compared_pulled_and_removed() {
    let hub = MockHub::start();
    let cluster = Cluster::builder(BINARY).agents(0).start();
    let variables = vec![("HF_ENDPOINT".into(), hub.endpoint()), ("HF_TOKEN".into(), TOKEN.into())];
    let (user, data) = (DataUser { cluster: &cluster, variables }, cluster.folder("data"));
    write_files(
        &data,
        &[("t/rows.csv", "id,old,n\n1,a,1\n"), ("gone.txt", "x"), (".git/config", "private")],
    );
    let big = write_noise(&data, "big.bin", 6 * MIB);
    user.says(
        "datasets add raw data -m first",
        0,
        &["raw@1\n", "3 files", " new", "left out .git"],
    );
    let again = user.json("datasets add raw data");
    assert_eq!(
        (&again["version"], &again["existed"], &again["new_bytes"]),
        (&json!(1), &json!(true), &json!(0))
    );

    let rows = "id,n,new\n1,0.5,x\n2,1.5,y\n";
    write_files(&data, &[("t/rows.csv", rows)]);
    fs_err::remove_file(data.join("gone.txt")).expect("removes");
    assert_eq!(user.json("datasets add raw data")["new_bytes"], rows.len());
    user.says(
        "datasets diff raw@1",
        0,
        &["gone.txt", "1 → 2", "-old, n (int → float), +new (string)", "1 removed, 1 modified"],
    );
    assert_eq!(
        user.json("datasets diff raw@1 raw@2 --max-download 1B")["items"][1]["new_rows"],
        Value::Null
    );

    // A download that runs out of room leaves no file of the version, and the next one resumes.
    let pull = user.command("datasets pull raw@1 --into copy");
    let mut limited = Command::new("bash");
    limited
        .args(["-c", "trap '' XFSZ; ulimit -f 3072; exec \"$@\"", "-", BINARY])
        .args(pull.get_args());
    limited
        .current_dir(cluster.root())
        .envs(pull.get_envs().filter_map(|(name, value)| Some((name, value?))));
    expect(&limited.output().expect("it starts"), 1, &["failed to pull raw@1", "big.bin"]);
    assert_eq!((user.read("copy/big.bin"), user.read("copy/gone.txt")), (None, None));
    user.says("datasets add raw copy", 6, &["has not finished"]);
    let resumed = user.json("datasets pull raw@1 --into copy");
    assert!(resumed["downloaded_bytes"].as_u64().expect("a number") < 4 * MIB as u64, "{resumed}");
    assert!(user.read("copy/big.bin") == Some(big));

    user.says(
        "datasets pull raw --into copy",
        6,
        &["`t/rows.csv` would be overwritten", "--force"],
    );
    user.says("datasets pull raw --into copy --force", 0, &["such as `gone.txt`"]);
    assert_eq!(user.json("datasets pull raw --into copy --delete")["deleted_files"], 1);
    assert_eq!(user.json("datasets add raw copy")["existed"], true);
    assert_eq!(user.json("datasets pull raw@1 --into part --include *.csv")["files"], 1);
    user.says("datasets pull raw@1 --into none --include *.png", 5, &["selects no file"]);

    user.says("datasets alias raw@train 1", 0, &[]);
    user.says("describe raw@train", 0, &["raw@1", "first"]);
    user.says("datasets rm raw@1", 6, &["train"]);
    user.says("datasets rm raw", 3, &["--all"]);
    user.says("datasets alias raw@train --remove", 0, &[]);
    user.says("datasets rm raw@1", 0, &[]);
    user.says("datasets get raw@1", 5, &[]);
    assert_eq!(user.json("datasets ls")["items"][0]["versions_total"], 1);
    cluster.folder("empty");
    user.says("datasets add raw empty", 3, &["no files"]);
    user.says("datasets add raw missing", 5, &["`missing`"]);

    user.says(
        &format!("datasets add shared mount:{} --in-place", data.join("t").display()),
        0,
        &["shared@1"],
    );
    user.says("datasets pull shared --into shared", 0, &[]);
    assert_eq!(user.read("shared/rows.csv"), Some(rows.into()));
    write_files(&data, &[("t/rows.csv", "id\n1\n")]);
    user.says("datasets pull shared --into changed", 6, &["rows.csv has changed"]);

    user.says(
        "models add base data/big.bin --alias champion --tag size=small -m old",
        0,
        &["base@1"],
    );
    assert_eq!(
        user.json("models add base hf://org/name@v1")["source"],
        format!("hf://org/name@{COMMIT}")
    );
    user.says("models add base hf://org/escape@v1", 3, &["`../x`"]);
    user.says("models update base@champion -m better --tag audited --remove-tag size", 0, &[]);
    assert!(!user.says("describe base@1", 0, &["better", "audited", "champion"]).contains("small"));
    user.says("models pull base@2 --into model", 0, &[]);
    assert_eq!(user.read("model/config.json"), Some("hello\n".into()));
    assert_eq!(user.json("models get base")["versions_total"], 2);
}

#[test]
fn data_that_changes_or_does_not_fit_leaves_no_version() {
    let Some(s3) = S3Server::garage() else { return };
    let proxy = FaultProxy::start(&s3, 1);
    let cluster =
        Cluster::builder(BINARY).agents(0).blobs_in(s3.url("blobs"), proxy.variables()).start();
    let (user, data) = (
        DataUser { cluster: &cluster, variables: s3.variables().into_iter().collect() },
        cluster.folder("data"),
    );
    write_noise(&data, "big.bin", 6 * MIB);
    write_files(&data, &[("log.txt", "one line")]);

    // The first line follows the listing, and the upload cannot end while its writes are held.
    proxy.hold_matching(|request| request.method == "PUT");
    let mut adding =
        user.command("datasets add raw data").stderr(Stdio::piped()).spawn().expect("it starts");
    let (mut stderr, mut text) =
        (BufReader::new(adding.stderr.take().expect("piped")), String::new());
    stderr.read_line(&mut text).expect("text");
    write_files(&data, &[("log.txt", "one line, and another")]);
    proxy.release();
    stderr.read_to_string(&mut text).expect("text");
    assert_eq!(adding.wait().expect("it ends").code(), Some(6), "{text}");
    assert!(
        text.contains("`log.txt` was modified") && text.contains("no version was added"),
        "{text}"
    );
    user.says("datasets get raw", 5, &[]);
    assert_eq!(user.json("datasets add raw data")["version"], 1);

    s3.put("rows/a.csv", "n\n1\n");
    user.says("datasets add rows s3://runyard/rows/", 0, &["rows@1"]);
    s3.put("rows/a.csv", "n\n1\n2\n");
    user.says("datasets add rows s3://runyard/rows/ --in-place", 0, &["rows@2", "in place"]);
    assert_eq!(user.json("datasets add rows s3://runyard/rows/ --in-place")["existed"], true);
    user.says("datasets diff rows@1", 0, &["a.csv", "1 → 2"]);
    s3.put("rows/a.csv", "n\n1\n3\n");
    user.says("datasets pull rows --into rows", 6, &["s3://runyard/rows/a.csv has changed"]);
    let mut wrong = user.command("datasets add rows s3://runyard/rows/ --in-place");
    expect(&wrong.env("AWS_SECRET_ACCESS_KEY", "wrong").output().expect("it starts"), 4, &[]);

    s3.set_quota(Some(1));
    write_noise(&data, "more.bin", 6 * MIB);
    user.says("datasets add raw data", 1, &["no version was added", "full"]);
    assert_eq!(user.json("datasets get raw")["latest"], 1);
}

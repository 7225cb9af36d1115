//! Tests the bundled Prometheus and Grafana configuration against a running cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use runyard_fake_driver::{DriverScenario, FakeGpu, SCENE_VARIABLE, XidEvent, library};
use runyard_harness::{Cluster, ProcessSweeper, free_address, skip, wait_for, write_files};
use serde_json::Value;

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const PATIENCE: Duration = Duration::from_secs(60);
const DEPLOY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy");

/// One stage runs, one fails twice, and one waits for a GPU.
const PIPELINE: &str = "version: 3
name: work
stages:
  one:
    run: while [ ! -e hold/go ]; do sleep 0.1; done
    resources: { gpu: 1, cpu: 0.1 }
    inputs: { hold: { from: 'mount:HOLD', at: hold } }
  two: { run: 'exit 3', retry: 1, resources: { cpu: 0.1 } }
  three: { run: 'true', resources: { gpu: 2, cpu: 0.1 } }
";

/// Series by name, with their labels.
type Series = BTreeMap<String, BTreeSet<String>>;

/// Series that a coordinator lacks, at least initially, while it is alone, nothing is queued or
/// deployed, and nothing has failed.
const RARE: [(&str, &[&str]); 9] = [
    ("runyard_deployment_health", &["project", "deployment", "health"]),
    ("runyard_deployment_ready_replicas", &["project", "deployment", "revision"]),
    ("runyard_deployment_wanted_replicas", &["project", "deployment", "revision"]),
    ("runyard_deployment_outcomes_total", &["project", "deployment", "revision", "outcome"]),
    ("runyard_deployment_first_byte_seconds_bucket", &["project", "deployment", "revision", "le"]),
    ("runyard_clock_offset_seconds", &["peer"]),
    ("runyard_backup_age_seconds", &[]),
    ("runyard_queue_oldest_timestamp_seconds", &["queue"]),
    ("runyard_read_model_rebuilt_timestamp_seconds", &[]),
];
/// Labels that Prometheus adds.
const GIVEN: [&str; 2] = ["instance", "job"];

/// Parses the series in a coordinator's metrics output.
fn told_of(text: &str) -> Series {
    let mut all = Series::new();
    for line in text.lines().filter(|line| !line.starts_with('#')) {
        let (name, rest) = line.split_at(line.find(['{', ' ']).expect("a value"));
        let mut parts: Vec<&str> = rest.split("=\"").collect();
        // Drop the last label value and the rest of the line.
        parts.pop();
        let labels = parts.iter().filter_map(|part| part.rsplit(['{', ',']).next());
        all.entry(name.to_owned()).or_default().extend(labels.map(str::to_owned));
    }
    all
}

/// Returns the series that an expression uses, with the labels by which it filters, groups or
/// joins.
fn wanted(expression: &str) -> Series {
    let mut all = Series::new();
    for (at, _) in expression.match_indices("runyard_") {
        let rest = &expression[at..];
        let is_other = |c: char| !c.is_ascii_alphanumeric() && c != '_';
        let (name, rest) = rest.split_at(rest.find(is_other).unwrap_or(rest.len()));
        let filters = rest.strip_prefix('{').and_then(|rest| rest.split_once('}'));
        let filters = filters.map_or("", |(filters, _)| filters).split(',');
        let filters = filters.filter_map(|filter| filter.split(['=', '!']).next());
        let labels = filters.chain(groups(expression, at)).map(str::trim);
        let labels = labels.filter(|label| !label.is_empty() && !GIVEN.contains(label));
        all.entry(name.to_owned()).or_default().extend(labels.map(str::to_owned));
    }
    all
}

/// Returns the labels by which an expression groups or joins the series at offset `at`.
fn groups(expression: &str, at: usize) -> Vec<&str> {
    let mut labels = Vec::new();
    for (word, is_by) in [(" by (", true), (" on (", false)] {
        for (begin, _) in expression.match_indices(word) {
            let rest = &expression[begin + word.len()..];
            let (list, rest) = rest.split_once(')').expect("a list");
            let mut depth = 0;
            let ends = |c: char| {
                depth += i32::from(c == '(') - i32::from(c == ')');
                c == ')' && depth == 0
            };
            // The grouped expression is in the parentheses after the label list.
            let from = expression.len() - rest.len();
            let to = from + rest.find(ends).unwrap_or(rest.len());
            if !is_by || (from..to).contains(&at) {
                labels.extend(list.split(','));
            }
        }
    }
    labels
}

/// Returns all expressions in a rules file or a dashboard.
fn expressions(of: &Value) -> Vec<String> {
    match of {
        Value::Object(map) => {
            let own = map.iter().filter_map(|(key, value)| match (key.as_str(), value.as_str()?) {
                ("expr", text) => Some(text.to_owned()),
                ("definition", text) => {
                    let (name, label) =
                        text.strip_prefix("label_values(")?.strip_suffix(')')?.split_once(',')?;
                    Some(format!("max by ({label}) ({name})"))
                }
                _ => None,
            });
            own.chain(map.values().flat_map(expressions)).collect()
        }
        Value::Array(all) => all.iter().flat_map(expressions).collect(),
        _ => Vec::new(),
    }
}

#[test]
fn promql_scan_extracts_filter_grouping_and_join_labels() {
    let text = "max by (a) (rate(runyard_x{b=~\"1|2\",c!=\"\"}[1m])) > 0 and on (d) runyard_y";
    let series = |labels: &[&str]| labels.iter().map(|label| (*label).to_owned()).collect();
    let expected = [
        ("runyard_x".to_owned(), series(&["a", "b", "c", "d"])),
        ("runyard_y".to_owned(), series(&["d"])),
    ];
    assert_eq!(wanted(text), Series::from(expected));
    let told = told_of("# TYPE x gauge\nx{a=\"1,2\",b=\"{}\"} 1\ny 2\n");
    let expected = [("x".to_owned(), series(&["a", "b"])), ("y".to_owned(), series(&[]))];
    assert_eq!(told, Series::from(expected));
}

fn shipped(file: &str) -> String {
    std::fs::read_to_string(Path::new(DEPLOY).join(file)).expect("it is shipped")
}

/// A child process that is killed on drop.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A node whose GPU is throttled and has reported an error.
struct Ailing {
    /// The address of its agent's metrics endpoint.
    metrics: String,
    scene: DriverScenario,
    scene_file: PathBuf,
    _agent: Running,
    /// Kills the node's workers on drop, since they outlive the agent.
    _sweep: ProcessSweeper,
}

impl Ailing {
    /// Injects an XID error into the GPU.
    fn xid(&mut self, number: u64) {
        self.scene.xids.push(XidEvent { uuid: self.scene.gpus[0].uuid.clone(), number });
        self.scene.write(&self.scene_file);
    }
}

fn ailing_node(cluster: &Cluster) -> Ailing {
    let said = cluster.cli(cluster.root(), &["token", "create", "agent", "gpu-1", "-o", "json"]);
    let token = said.exits(0).json()["token"].as_str().expect("a token").to_owned();
    let dir = cluster.folder("gpu-1");
    let sweep = ProcessSweeper::of(&dir);
    let gpu = FakeGpu { slowed: Some(0x4), nvlink_kib: Some([1, 1]), ..FakeGpu::new(0) };
    let (scene, scene_file, metrics) =
        (DriverScenario::of([gpu]), dir.join("scene.json"), free_address().to_string());
    scene.write(&scene_file);
    let mut agent = Command::new(BINARY);
    agent.args(["agent", "--node", "gpu-1", "--cpus", "1", "--metrics", &metrics, "--join"]);
    agent.arg(format!("{token}@{}", cluster.address())).arg("--dir").arg(dir.join("state"));
    agent.env("RUNYARD_NVML_LIB", library()).env("RUNYARD_CUDA_LIB", library());
    agent.env(SCENE_VARIABLE, &scene_file);
    let log = std::fs::File::create(dir.join("agent.log")).expect("a log");
    let agent = Running(agent.stdin(Stdio::null()).stderr(log).spawn().expect("it starts"));
    cluster.wait_nodes("ready", 2);
    let mut node = Ailing { metrics, scene, scene_file, _agent: agent, _sweep: sweep };
    // The agent only sees XID events raised after it has subscribed.
    node.xid(31);
    node
}

fn promtool(args: &[&str], input: Option<&str>) -> Option<Output> {
    let mut command = Command::new("promtool");
    command.args(args).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let file = input.map(|text| {
        let mut file = tempfile::tempfile().expect("a file");
        std::io::Write::write_all(&mut file, text.as_bytes()).expect("it is written");
        std::io::Seek::rewind(&mut file).expect("a file can");
        file
    });
    if let Some(file) = file {
        command.stdin(file);
    }
    command.output().ok()
}

/// Returns the lines that `promtool check metrics` reports for `text`, or `None` if promtool is not
/// installed.
fn lints(text: &str) -> Option<Vec<String>> {
    let checked = promtool(&["check", "metrics"], Some(text))?;
    let said = String::from_utf8_lossy(&checked.stderr);
    assert_eq!(checked.status.success(), said.is_empty(), "{}: {said}", checked.status);
    Some(said.lines().map(str::to_owned).collect())
}

/// Returns whether a lint is caused by dcgm-exporter's own names, which dashboards match exactly:
/// its counters lack a lowercase `_total` suffix, one ends in `_COUNTER`, and the label `modelName`
/// is camel case.
fn is_dcgms_own(lint: &str) -> bool {
    match lint.strip_prefix("DCGM_FI_DEV_").and_then(|rest| rest.split_once(' ')) {
        Some((name, "metric name should not include type 'counter'")) => {
            name == "PCIE_REPLAY_COUNTER"
        }
        Some((_, fault)) => [
            "counter metrics should have \"_total\" suffix",
            "label names should be written in 'snake_case' not 'camelCase'",
        ]
        .contains(&fault),
        None => false,
    }
}

#[test]
fn deployment_alerts_fire_only_for_lasting_outages_and_failures() {
    let cases = format!("{DEPLOY}/../tests/e2e/monitoring/deployment_alerts.yml");
    let Some(tested) = promtool(&["test", "rules", &cases], None) else {
        return skip("no promtool (Debian's `prometheus`)");
    };
    assert!(tested.status.success(), "{}", String::from_utf8_lossy(&tested.stderr));
}

#[test]
fn dashboard_and_alerts_match_series_scraped_by_real_prometheus() {
    let agent = free_address().to_string();
    let cluster = Cluster::builder(BINARY).agents(1).agent_flags(&["--metrics", &agent]).start();
    let folder = cluster.folder("prometheus");
    write_files(&folder, &[("runyard.yaml", &cluster.hold().named_in(PIPELINE))]);
    let mut ailing = ailing_node(&cluster);
    let said = cluster.cli(&folder, &["run", "-d", "-q"]).exits(0);

    // Follow the instructions in the bundled configuration.
    let cli = |args: &[&str]| cluster.cli(&folder, args).exits(0).stdout;
    std::fs::write(folder.join("runyard-ca.pem"), cli(&["cert", "ca"])).expect("it is written");
    cli(&["user", "set", "prometheus", "--role", "viewer", "--all-projects"]);
    let token = cli(&["token", "create", "user", "prometheus"]);
    std::fs::write(folder.join("runyard-token"), &token).expect("it is written");
    let config = shipped("prometheus/prometheus.yml")
        .replace("coordinator-1:7443", &cluster.address())
        .replace("gpu-01:9633", &agent)
        .replace("15s", "1s\n  evaluation_interval: 1s");
    write_files(
        &folder,
        &[("prometheus.yml", &config), ("alerts.yml", &shipped("prometheus/alerts.yml"))],
    );

    let scrape = |url: &str| {
        let bearer = format!("authorization: Bearer {}", token.trim());
        let ca = folder.join("runyard-ca.pem");
        let mut curl = Command::new("curl");
        curl.args(["-sS", "--fail", "-H", &bearer, "--cacert"]).arg(ca).arg(url);
        let output = curl.output().expect("curl is there");
        assert!(output.status.success(), "{url}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).expect("it is text")
    };
    if Command::new("curl").arg("--version").output().is_err() {
        return skip("no curl");
    }
    let mut files = serde_saphyr::from_multiple::<Value>(&shipped("prometheus/alerts.yml"))
        .expect("it is YAML");
    files.push(serde_json::from_str(&shipped("grafana/runyard.json")).expect("it is JSON"));
    let expressions = expressions(&Value::Array(files));
    assert!(expressions.len() > 40, "{expressions:?}");
    let told = wait_for("all series that alerts and dashboard go by", PATIENCE, || {
        let told = scrape(&format!("https://{}/metrics", cluster.address()));
        let mut seen = told_of(&told);
        for (name, labels) in RARE {
            let family = name.trim_end_matches("_bucket");
            assert!(told.contains(&format!("# TYPE {family} ")), "{name}");
            let labels = labels.iter().map(ToString::to_string);
            seen.entry(name.to_owned()).or_default().extend(labels);
        }
        let is_there = |(name, labels): &(String, BTreeSet<String>)| {
            seen.get(name).is_some_and(|has| labels.is_subset(has))
        };
        let all = expressions.iter().flat_map(|one| wanted(one));
        let missing: Vec<_> = all.filter(|one| !is_there(one)).collect();
        if missing.is_empty() { Ok(told) } else { Err(format!("{missing:?} in\n{told}")) }
    });
    cluster.hold().release();
    cluster.wait_over(said.stdout.trim(), PATIENCE);
    let dcgm = scrape(&format!("http://{agent}/metrics?names=dcgm"));
    assert!(dcgm.contains("DCGM_FI_DEV_GPU_UTIL{gpu=\"0\""), "{dcgm}");
    assert!(!scrape(&format!("http://{agent}/metrics")).contains("DCGM_"), "only on request");

    let Some(faults) = lints(&told) else {
        return skip("no promtool (Debian's `prometheus`)");
    };
    assert_eq!(faults, [""; 0], "of the coordinator");
    // Check both agents: a driver reports more than a simulated GPU, and only series with a value
    // are linted.
    for agent in [&agent, &ailing.metrics] {
        let faults = |query: &str| {
            lints(&scrape(&format!("http://{agent}/metrics{query}"))).expect("it was there")
        };
        assert_eq!(faults(""), [""; 0], "of an agent");
        let mut faults = faults("?names=dcgm");
        faults.retain(|lint| !is_dcgms_own(lint));
        assert_eq!(faults, [""; 0], "of an agent, with DCGM's names");
    }
    let path = folder.join("prometheus.yml").display().to_string();
    let checked = promtool(&["check", "config", &path], None).expect("it was there");
    assert!(checked.status.success(), "{}", String::from_utf8_lossy(&checked.stderr));

    let address = free_address().to_string();
    let prometheus = Command::new("prometheus")
        .arg(format!("--config.file={path}"))
        .arg(format!("--storage.tsdb.path={}", folder.join("data").display()))
        .arg(format!("--web.listen-address={address}"))
        .stdout(Stdio::null())
        .stderr(std::fs::File::create(folder.join("prometheus.log")).expect("a file"))
        .spawn()
        .expect("it came with promtool");
    let _prometheus = Running(prometheus);
    let url = format!("http://{address}");
    let finds = |query: &str, wanted: &str| {
        wait_for(&format!("`{query}` to be {wanted}"), PATIENCE, || {
            let output = promtool(&["query", "instant", &url, query], None).expect("it was there");
            let said = String::from_utf8_lossy(&output.stdout).into_owned();
            let value = said.split("=> ").nth(1).and_then(|rest| rest.split(' ').next());
            let why = || format!("{said}{}", String::from_utf8_lossy(&output.stderr));
            (value == Some(wanted)).then_some(()).ok_or_else(why)
        });
    };
    finds("sum(up)", "2");
    finds("sum(runyard_gpus)", "3");
    finds("sum(runyard_attempts_finished_total{outcome=\"succeeded\"})", "2");
    finds("sum(runyard_attempts_finished_total{outcome=\"failure\"})", "2");
    finds("runyard_queue_wait_seconds_count", "4");
    finds("count(ALERTS{alertname=\"RunyardGpuError\",alertstate=\"firing\"})", "1");
    finds("count(ALERTS{severity!=\"info\",alertstate=\"firing\"}) or vector(0)", "0");

    // The GPU falls off the bus, and its node takes no more work.
    let (unhealthy, ill) = ("runyard_gpus{state=\"unhealthy\"}", "runyard_nodes{health=\"ill\"}");
    finds(&format!("sum({unhealthy} or {ill}) or vector(0)"), "0");
    ailing.xid(79);
    finds(&format!("sum({unhealthy})"), "1");
    finds(&format!("sum({ill})"), "1");
    finds("count(ALERTS{alertname=\"RunyardGpuUnhealthy\",alertstate=\"firing\"})", "1");
}

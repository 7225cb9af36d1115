//! Tests `deploy/slurm` on a one-node Slurm, whose allocations become nodes of a cluster.

mod autoscale;

use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use runyard_harness::{
    Cluster, ProcessSweeper, free_address, scaled_timeout, skip_without, wait_for, wait_none_left,
    write_files, write_script,
};
use serde_json::Value;

use super::BINARY;
use super::release::repository;

const OVER: Duration = Duration::from_secs(120);
/// How long killed jobs may take to exit.
const KILLED: Duration = Duration::from_secs(30);
const PROGRAMS: [&str; 4] = ["munged", "slurmctld", "slurmd", "sbatch"];
const MIB: u64 = 1 << 20;

/// One stage has a timeout and so is certain to end in time; the other has none. Like Lightning, both
/// exit with status 0 on SIGTERM.
const PIPELINE: &str = r#"version: 3
name: works
defaults: { resources: { cpu: 0.1 }, cache: false, retry: 0 }
stages:
  short:
    run: trap 'exit 0' TERM; echo training; while [ ! -e hold/go ]; do sleep 0.1; done
    timeout: 3m
    inputs: { hold: { from: "mount:HOLD", at: hold } }
  endless:
    run: trap 'exit 0' TERM; echo training; while [ ! -e hold/go ]; do sleep 0.1; done
    inputs: { hold: { from: "mount:HOLD", at: hold } }
"#;

/// A training of two days that may not be retried. It saves only when it is asked to, and ends once it has
/// resumed twice.
const TRAINING: &str = r#"version: 3
name: days
stages:
  train:
    run: |
      mkdir -p ckpt; echo "resumed after [$(cat ckpt/jobs 2>/dev/null)]"
      [ "$(cat ckpt/jobs 2>/dev/null)" != xx ] || exit 0
      trap 'printf x >> ckpt/jobs; exit 3' USR1
      echo "training in $RUNYARD_ATTEMPT"; while :; do sleep 0.1; done
    resources: { cpu: 0.1 }
    checkpoint: ckpt/
    timeout: 48h
    retry: 0
"#;

/// A Slurm installation on loopback, in its own directory. Its processes stop on drop.
struct Slurm {
    dir: PathBuf,
    daemons: Vec<Child>,
}

impl Slurm {
    /// Starts Slurm and waits until its node accepts jobs. `proctrack` decides which processes it signals.
    fn start(dir: PathBuf, proctrack: &str) -> Self {
        Self::with_nodes(dir, proctrack, 1)
    }

    /// Starts Slurm with `count` nodes, all on this host.
    fn with_nodes(dir: PathBuf, proctrack: &str, count: usize) -> Self {
        let host = nix::unistd::gethostname().expect("a name").into_string().expect("text");
        let host = host.split('.').next().expect("a part");
        let user = nix::unistd::User::from_uid(nix::unistd::geteuid()).expect("asked");
        let user = user.expect("this user").name;
        let cpus = std::thread::available_parallelism().expect("told");
        let [control, node] = [(); 2].map(|()| free_address().port());
        let at = dir.display();
        let others: Vec<String> = (1..count).map(|number| format!("other{number}")).collect();
        let other_nodes = others.iter().map(|name| {
            let port = free_address().port();
            format!("NodeName={name} NodeAddr=127.0.0.1 Port={port} CPUs={cpus} RealMemory=1000\n")
        });
        let other_nodes = other_nodes.collect::<Vec<_>>().concat();
        let conf = format!(
            "ClusterName=test\nSlurmctldHost={host}(127.0.0.1)\nSlurmUser={user}\nSlurmdUser={user}\n\
             SlurmctldPort={control}\nSlurmdPort={node}\nAuthType=auth/munge\nAuthInfo=socket={at}/munge.socket\n\
             StateSaveLocation={at}/state\nSlurmdSpoolDir={at}/spool-%n\n\
             SlurmctldPidFile={at}/control.pid\nSlurmdPidFile={at}/%n.pid\n\
             ProctrackType=proctrack/{proctrack}\nTaskPlugin=task/none\nJobAcctGatherType=jobacct_gather/none\n\
             SelectType=select/cons_tres\nSelectTypeParameters=CR_CPU_Memory\nReturnToService=2\n\
             NodeName={host} NodeAddr=127.0.0.1 CPUs={cpus} RealMemory=1000\n{other_nodes}\
             PartitionName=all Nodes=ALL Default=YES MaxTime=INFINITE\n"
        );
        write_files(
            &dir,
            &[("slurm.conf", &conf), ("munge.key", &"not a secret".repeat(9)), ("state/.keep", "")],
        );
        let key = dir.join("munge.key");
        fs_err::set_permissions(key, std::os::unix::fs::PermissionsExt::from_mode(0o600))
            .expect("changed");
        let mut slurm = Self { dir, daemons: Vec::new() };
        let own = |name: &str, file: &str| format!("--{name}={}", slurm.dir.join(file).display());
        let munge = [
            "--foreground".to_owned(),
            own("socket", "munge.socket"),
            own("key-file", "munge.key"),
            own("pid-file", "munge.pid"),
            own("seed-file", "munge.seed"),
            own("log-file", "munge.log"),
        ];
        slurm.begin("munged", &munge);
        wait_for("munge", OVER, || {
            slurm.dir.join("munge.socket").exists().then_some(()).ok_or_else(|| slurm.log("munged"))
        });
        slurm.begin("slurmctld", &["-D".to_owned()]);
        for name in std::iter::once(host.to_owned()).chain(others) {
            slurm.begin("slurmd", &["-D".to_owned(), "-N".to_owned(), name]);
        }
        slurm.wait_idle();
        slurm
    }

    fn begin(&mut self, program: &str, args: &[String]) {
        let log = fs_err::OpenOptions::new().create(true).append(true).open(self.dir.join(program));
        let log = log.expect("a log").into_parts().0;
        let again = log.try_clone().expect("a descriptor");
        let mut command = self.command(program);
        command.args(args).stdout(again).stderr(log);
        self.daemons.push(command.spawn().expect("it starts"));
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command.env("SLURM_CONF", self.dir.join("slurm.conf")).stdin(Stdio::null());
        command
    }

    fn log(&self, of: &str) -> String {
        fs_err::read_to_string(self.dir.join(of)).unwrap_or_else(|error| error.to_string())
    }

    /// Runs a Slurm command and returns its output.
    fn says(&self, program: &str, args: &[&str]) -> Result<String, String> {
        let output =
            self.command(program).args(args).output().map_err(|error| error.to_string())?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
    }

    /// Waits until the Slurm node is idle.
    #[track_caller]
    fn wait_idle(&self) {
        wait_for("a free node of Slurm", OVER, || {
            match self.says("sinfo", &["--noheader", "--format=%t"])? {
                idle if idle == "idle" => Ok(()),
                other => Err(format!("{other}\n{}\n{}", self.log("slurmctld"), self.log("slurmd"))),
            }
        });
    }

    /// Submits the repository's batch script, which starts an agent. Returns the job ID.
    fn submit(&self, cluster: &Cluster, limit: &str, join: Option<&str>) -> String {
        let hold = cluster.hold().named_in("HOLD");
        let mut command = self.command("sbatch");
        command.args(["--parsable", limit, "--mem-per-cpu=200"]);
        command.arg(format!("--output={}", self.dir.join("job").display()));
        command.arg(repository().join("deploy/slurm/runyard-agent.sbatch"));
        command.args(["--node", "slurm", "--mount", &hold]);
        command.env("RUNYARD", BINARY).env("RUNYARD_AGENT_DIR", cluster.folder("slurm"));
        command.envs(join.map(|join| ("RUNYARD_JOIN", join)));
        let output = command.output().expect("it starts");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    }
}

impl Drop for Slurm {
    fn drop(&mut self) {
        let _ = self.says("scancel", &["--signal=KILL", "--full", "--state=RUNNING"]);
        // A job's supervisor reports its end to the controller, and would retry for an hour if the
        // controller were gone.
        let give_up = Instant::now() + scaled_timeout(KILLED);
        while self.says("squeue", &["--noheader"]).is_ok_and(|jobs| !jobs.is_empty())
            && Instant::now() < give_up
        {
            std::thread::sleep(Duration::from_millis(100));
        }
        // Stop the daemons in reverse start order.
        while let Some(mut daemon) = self.daemons.pop() {
            let _ = daemon.kill();
            let _ = daemon.wait();
        }
    }
}

fn attempts(run: &Value, stage: &str) -> Vec<Value> {
    let mut stages = run["stages"].as_array().into_iter().flatten();
    let found = stages.find(|one| one["name"] == stage).expect("the stage");
    found["tasks"][0]["attempts"].as_array().cloned().unwrap_or_default()
}

/// Waits until attempt number `count` is in `state`.
#[track_caller]
fn wait_attempt(cluster: &Cluster, run: &str, stage: &str, (count, state): (usize, &str)) -> Value {
    wait_for(&format!("attempt {count} of {stage} to be {state}"), OVER, || {
        let now = cluster.run(run)?;
        match attempts(&now, stage).get(count - 1) {
            Some(attempt) if attempt["state"] == state => Ok(attempt.clone()),
            _ => Err(now.to_string()),
        }
    })
}

/// Waits until the node is gone, and checks that no view takes that for a fault.
#[track_caller]
fn wait_gone(cluster: &Cluster, waiting_task: &str) {
    let view = |args: &[&str]| cluster.cli(cluster.root(), args);
    let node = wait_for("the node to be gone", OVER, || {
        let node = view(&["nodes", "get", "slurm", "-o", "json"]).exits(0).json();
        if node["gone"] == true { Ok(node) } else { Err(node.to_string()) }
    });
    assert!(node["liveness"] == "unreachable" || node["liveness"] == "lost", "{node}");

    let views: [&[&str]; 5] = [
        &["nodes", "ls"],
        &["nodes", "get", "slurm"],
        &["top"],
        &["why", waiting_task],
        &["doctor"],
    ];
    for args in views {
        let shown = view(args);
        let is_alarming = ["unreachable", "not ready", "✗ lost", "✗ bad", "✗ the node"]
            .iter()
            .any(|word| shown.stdout.contains(word));
        assert!(shown.stdout.contains("gone") && !is_alarming, "{shown}");
    }
    let events = view(&["events"]).exits(0);
    assert!(events.stdout.contains("gone") && !events.stdout.contains("unreachable"), "{events}");
}

#[test]
#[ignore = "long: starts Slurm"]
fn slurm_allocation_joins_as_node_and_requeues_its_work_when_it_ends() {
    if skip_without(&PROGRAMS) {
        return;
    }
    let cluster = Cluster::builder(BINARY).agents(0).start();
    let _sweep = ProcessSweeper::of(cluster.folder("slurm"));
    let slurm = Slurm::start(cluster.folder("scheduler"), "pgid");
    let said = cluster.cli(cluster.root(), &["token", "create", "agent", "-o", "json"]).exits(0);
    let join = format!("{}@{}", said.json()["token"].as_str().expect("a token"), cluster.address());
    let job = slurm.submit(&cluster, "--time=60", Some(&join));
    cluster.wait_nodes("ready", 1);
    let node =
        cluster.cli(cluster.root(), &["nodes", "get", "slurm", "-o", "json"]).exits(0).json();
    let cpus = node["cpu_milli"].as_u64().expect("a number") / 1_000;
    assert_eq!(node["memory_bytes"], 200 * MIB * cpus, "what the job has: {node}");
    assert_eq!(node["labels"]["slurm-job"], job.as_str(), "{node}");

    // A stage that might outlast the allocation is not placed on it.
    let folder = cluster.folder("repository");
    write_files(&folder, &[("runyard.yaml", &cluster.hold().named_in(PIPELINE))]);
    let run = cluster.cli(&folder, &["run", "-d"]).exits(0).stdout.trim().to_owned();
    wait_attempt(&cluster, &run, "short", (1, "running"));
    let why = cluster.cli(cluster.root(), &["why", &format!("{run}/endless")]).exits(0);
    assert!(why.stdout.contains("`timeout:`"), "{why}");

    // One that saves checkpoints is.
    let days = cluster.folder("days");
    write_files(&days, &[("runyard.yaml", TRAINING)]);
    let training = cluster.cli(&days, &["run", "-d"]).exits(0).stdout.trim().to_owned();
    let train = format!("{training}/train");
    let wait_training = |attempt: u32| {
        wait_for(&format!("attempt {attempt} to train"), OVER, || {
            let log = cluster.cli(&days, &["logs", "--no-follow", &train]).stdout;
            if log.contains(&format!("training in {train}.{attempt}")) { Ok(()) } else { Err(log) }
        });
    };
    wait_training(1);

    // The agent leaves before the allocation ends: Slurm has nothing to kill, and the work is
    // requeued.
    slurm.says("scontrol", &["update", &format!("JobId={job}"), "TimeLimit=3"]).expect("shortened");
    slurm.wait_idle();
    let ended = slurm.says("scontrol", &["show", "job", &job]).expect("it is known");
    assert!(ended.contains("JobState=COMPLETED"), "{ended}\n{}", slurm.log("job"));
    let left = wait_attempt(&cluster, &run, "short", (1, "finished"));
    assert!(
        left["reason"].as_str().is_some_and(|why| why.contains("pod or job is terminating")),
        "{left}"
    );
    wait_none_left(&cluster.folder("slurm"));
    wait_gone(&cluster, &train);

    // An unlimited allocation takes both stages and needs no token. Cancelling it leaves nothing
    // behind.
    let job = slurm.submit(&cluster, "--time=UNLIMITED", None);
    wait_attempt(&cluster, &run, "endless", (1, "running"));
    wait_attempt(&cluster, &run, "short", (2, "running"));
    wait_training(2);
    slurm.says("scancel", &[&job]).expect("cancelled");
    slurm.wait_idle();
    wait_none_left(&cluster.folder("slurm"));
    let left = wait_attempt(&cluster, &run, "endless", (1, "finished"));
    assert!(
        left["reason"].as_str().is_some_and(|why| why.contains("pod or job is terminating")),
        "{left}"
    );
    cluster.cli(cluster.root(), &["cancel", &run]).exits(0);
    wait_gone(&cluster, &train);

    // The training has saved at the end of both jobs, and finishes in the third.
    slurm.submit(&cluster, "--time=60", None);
    let ended = cluster.wait_over(&training, OVER);
    assert_eq!(ended["state"], "succeeded", "{ended}");
    assert_eq!(attempts(&ended, "train").len(), 3, "{ended}");
}

/// Runs the manual's recipe. Its three jobs run one after another, as if on the hosts 1, 0 and 1.
fn submit_recipe(cluster: &Cluster, slurm: &Slurm) {
    let page =
        fs_err::read_to_string(repository().join("docs/guide/install-hosts.md")).expect("the page");
    let mut blocks = page.split("```").filter_map(|block| block.strip_prefix("sh\n"));
    let recipe = blocks.find(|block| block.contains("runyard-agent.sbatch")).expect("a block");
    assert!(recipe.contains("trainer.example.org:7443"), "{recipe}");
    let recipe = recipe
        .replace("trainer.example.org:7443", &cluster.address())
        .replace("runyard token", &format!("{BINARY} token"))
        .replace("--gpus 4", &format!("--output={}", slurm.dir.join("job").display()));

    let (bin, hold) = (cluster.folder("bin"), cluster.hold().named_in("HOLD"));
    write_script(&bin.join("hostname"), "#!/bin/sh\necho host-$((SLURM_JOB_ID % 2))\n");
    let agent = format!("#!/bin/sh\nexec {BINARY} \"$@\" --node $(hostname) --mount {hold}\n");
    write_script(&bin.join("runyard"), &agent);

    let mut shell = slurm.command("sh");
    let cli = cluster.command(cluster.root(), &[]);
    shell.envs(cli.get_envs().filter_map(|(name, value)| Some((name, value?))));
    shell.env("PATH", format!("{}:{}", bin.display(), std::env::var("PATH").expect("set")));
    shell.env("XDG_STATE_HOME", cluster.folder("slurm")).current_dir(repository());
    let output = shell.args(["-ec", &recipe]).output().expect("a shell");
    assert!(output.status.success() && output.stdout.starts_with(b"Submitted"), "{output:?}");
}

#[test]
#[ignore = "long: starts Slurm"]
fn queued_jobs_all_join_and_a_stage_that_slurm_signals_does_not_succeed() {
    if skip_without(&PROGRAMS) {
        return;
    }
    let cluster = Cluster::builder(BINARY).agents(0).start();
    let _sweep = ProcessSweeper::of(cluster.folder("slurm"));
    // This plugin signals every process of a job, children first.
    let slurm = Slurm::start(cluster.folder("scheduler"), "linuxproc");
    submit_recipe(&cluster, &slurm);
    cluster.wait_nodes("ready", 1);

    let folder = cluster.folder("repository");
    write_files(&folder, &[("runyard.yaml", &cluster.hold().named_in(PIPELINE))]);
    let run = cluster.cli(&folder, &["run", "-d"]).exits(0).stdout.trim().to_owned();
    let wait_for_output = |args: &[&str], text: &str| {
        wait_for(text, OVER, || {
            let output = cluster.cli(&folder, args).stdout;
            if output.contains(text) { Ok(()) } else { Err(output + &slurm.log("job")) }
        });
    };
    wait_for_output(&["logs", "--no-follow", &format!("{run}/short")], "training");
    slurm.says("scancel", &["1"]).expect("cancelled");
    wait_for_output(&["nodes", "get", "host-0", "-o", "json"], "slurm-job");
    slurm.says("scancel", &["2"]).expect("cancelled");

    // Slurm has stopped the agent too, so the host's next job reports the result.
    let stopped = wait_attempt(&cluster, &run, "short", (1, "finished"));
    assert!(
        stopped["reason"].as_str().is_some_and(|why| why.contains("SIGTERM from a shutdown")),
        "{stopped}"
    );
    let events = cluster.cli(&folder, &["events", "-o", "json"]).exits(0).stdout;
    assert!(!events.contains("token.alarm"), "{events}");
}

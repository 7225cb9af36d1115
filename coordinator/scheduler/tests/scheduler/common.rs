//! Parses and runs scheduler scenarios. Each input line describes a node, an allocation or a task,
//! and each output line is a decision.
//!
//! ```text
//! node gpu-1 cpu=8 mem=64GB gpu=4xH100:80GB net=a,b mounts=/data [containers] [cordoned=why] [draining=why] [unwell=why] [unreachable] [lost]
//!      [arch=aarch64] [taints=team=vision] [labels=disk=ssd,rack=a] [cuda=12.2] [driver=535] [cc=8.0] [left=MS] [closes=MS] [apart=ib0:why]
//! busy gpu-1 gpu=0,1 cpu=2 mem=1GB by=digits-1/train.1:0
//! runs digits-1/train.1 gpu-1:0,1 gpu-2 cpu=2 prio=-1 loses=3600
//! withheld gpu-1 gpu=3 why=xid-79
//! quota most=4 held=2 [served=1]
//! task d-2/train[0] gpu=2 model=h100 gpumem=40GB cpu=1 mem=1GB nodes=2 prio=1 since=5 net=a
//!      avoid=gpu-1,gpu-2:0 mounts=/data [container] bytes=gpu-1:5GB [kept=gpu-1] [resumes] [lasts=MS] [expected=MS]
//!      [arch=aarch64] [tolerates=team] [labels=disk=ssd|nvme,rack=a] [cuda=12.4] [driver=535] [cc=8.0]
//! now 900000
//! explain d-2/train[0]
//! preempt
//! fits gpu=8 model=h100 nodes=1
//! ```

use std::collections::BTreeMap;
use std::fmt::Write;

use runyard_scheduler::{
    Availability, ClusterSnapshot, Demand, Device, Explanation, GpuQuota, Node, PassOptions,
    PreemptibleAttempt, PreemptionBehavior, PreemptionCost, SchedulingPlan, WorkerAllocation,
    WorkerPlacement, check_ever_schedulable, explain, preempt, schedule,
};
use runyard_types::{
    Arch, AttemptKey, ByteSize, CpuMilli, DeviceMemory, DeviceVersions, GpuRequest, NodeName,
    ProjectName, Resources, TaskKey,
};

#[derive(Default)]
struct Scenario {
    cluster: ClusterSnapshot,
    queue: Vec<Demand>,
    running: Vec<PreemptibleAttempt>,
    limits: PassOptions,
    out: String,
}

/// Runs a scenario and returns the scheduler's decisions as text.
pub(crate) fn run(text: &str) -> String {
    let mut scenario = Scenario::default();
    let mut asked = false;
    for line in text.lines() {
        let words: Vec<&str> = line.split_whitespace().collect();
        match words[..] {
            [] => {}
            [comment, ..] if comment.starts_with('#') => {}
            ["node", name, ref rest @ ..] => scenario.node(name, &Args::new(rest)),
            ["busy", name, ref rest @ ..] => scenario.busy(name, &Args::new(rest)),
            ["withheld", name, ref rest @ ..] => scenario.withheld(name, &Args::new(rest)),
            ["quota", ref rest @ ..] => scenario.quota(&Args::new(rest)),
            ["runs", attempt, ref rest @ ..] => scenario.runs(attempt, &Args::new(rest)),
            ["preempt"] => {
                asked = true;
                scenario.preempt();
            }
            ["task", key, ref rest @ ..] => {
                let demand = scenario.demand(key, &Args::new(rest));
                scenario.queue.push(demand);
            }
            ["now", ms] => scenario.limits.now_ms = ms.parse().expect("now MS"),
            ["explain", key] => {
                asked = true;
                let limits = scenario.limits;
                let found = explain(&scenario.cluster, &scenario.queue, &limits, &task(key));
                scenario.out += &explanation(&found.expect("the task is in the queue"));
            }
            ["fits", ref rest @ ..] => {
                asked = true;
                let demand = scenario.demand("fits-1/x", &Args::new(rest));
                match check_ever_schedulable(&scenario.cluster, &demand.resources, demand.nodes) {
                    Ok(()) => scenario.out += "fits\n",
                    Err(never) => scenario.out += &format!("never: {never}\n"),
                }
            }
            _ => panic!("unknown line: {line}"),
        }
    }
    if !asked {
        let made = schedule(&scenario.cluster, &scenario.queue, &scenario.limits);
        scenario.out += &plan(&made);
    }
    scenario.out
}

pub(crate) fn task(key: &str) -> TaskKey {
    TaskKey::parse(&ProjectName::default_project(), key).expect("a task key")
}

pub(crate) fn node_name(name: &str) -> NodeName {
    NodeName::new(name).expect("a node name")
}

/// Parses `NETWORK:WHY` into a network and the reason why the node cannot join a gang on it.
fn apart(text: &str) -> (String, String) {
    let (network, why) = text.split_once(':').expect("NETWORK:WHY");
    (network.to_owned(), why.to_owned())
}

struct Args<'a>(BTreeMap<&'a str, &'a str>);

impl<'a> Args<'a> {
    fn new(words: &[&'a str]) -> Self {
        Self(words.iter().map(|word| word.split_once('=').unwrap_or((word, ""))).collect())
    }
    fn get(&self, key: &str) -> Option<&'a str> {
        self.0.get(key).copied()
    }
    fn number(&self, key: &str, default: u64) -> u64 {
        self.get(key).map_or(default, |text| text.parse().expect("a number"))
    }
    fn cpu(&self, default: u64) -> CpuMilli {
        self.get("cpu").map_or(CpuMilli(default), |text| CpuMilli::parse(text).expect("CPUs"))
    }
    fn bytes(&self, key: &str, default: u64) -> ByteSize {
        self.get(key).map_or(ByteSize(default), |text| ByteSize::parse(text).expect("a size"))
    }
    fn parsed<T: std::str::FromStr>(&self, key: &str) -> Option<T> {
        self.get(key).map(|text| text.parse().unwrap_or_else(|_| panic!("{key}={text}")))
    }
    fn list(&self, key: &str) -> Vec<&'a str> {
        self.get(key).map_or(Vec::new(), |text| text.split(',').collect())
    }
    fn labels(&self) -> impl Iterator<Item = (String, &'a str)> {
        let pairs = self.list("labels").into_iter();
        pairs.map(|pair| pair.split_once('=').expect("KEY=VALUE")).map(|(k, v)| (k.to_owned(), v))
    }
}

impl Scenario {
    fn node(&mut self, name: &str, args: &Args<'_>) {
        let versions = DeviceVersions {
            driver: args.parsed("driver"),
            cuda: args.parsed("cuda"),
            compute_capability: args.parsed("cc"),
        };
        let mut devices = Vec::new();
        for group in args.list("gpu") {
            let (count, rest) = group.split_once('x').expect("4xH100:80GB");
            let (model, memory) = rest.split_once(':').expect("4xH100:80GB");
            for _ in 0..count.parse::<usize>().expect("a count") {
                devices.push(Device {
                    uuid: format!("{name}:{}", devices.len()),
                    model: format!("NVIDIA {model}"),
                    memory: ByteSize::parse(memory).expect("a size"),
                    versions,
                    ..Device::default()
                });
            }
        }
        let availability = match (args.get("cordoned"), args.get("draining")) {
            (Some(why), _) => Availability::Cordoned(why.into()),
            (_, Some(why)) => Availability::Draining(why.into()),
            _ if args.get("unwell").is_some() => {
                Availability::Unhealthy(args.get("unwell").unwrap_or_default().into())
            }
            _ if args.get("unreachable").is_some() => Availability::Unreachable,
            _ if args.get("lost").is_some() => Availability::Lost,
            _ if args.get("reconciling").is_some() => Availability::Reconciling,
            _ => Availability::Open,
        };
        let node = Node {
            cpu: args.cpu(8_000),
            memory: args.bytes("mem", 64_000_000_000),
            devices,
            availability,
            networks: args.list("net").into_iter().map(str::to_owned).collect(),
            nat_address: args.get("nat").map(str::to_owned),
            gang_exclusions: args.list("apart").into_iter().map(apart).collect(),
            mounts: args.list("mounts").into_iter().map(str::to_owned).collect(),
            has_containers: args.get("containers").is_some(),
            arch: args.get("arch").and_then(Arch::parse),
            taints: args.list("taints").iter().map(|one| one.parse().expect("a taint")).collect(),
            labels: args.labels().map(|(key, value)| (key, value.to_owned())).collect(),
            ends_in_ms: args.parsed("left"),
            maintenance_in_ms: args.parsed("closes"),
            ..Node::default()
        };
        self.cluster.nodes.insert(node_name(name), node);
    }

    fn busy(&mut self, name: &str, args: &Args<'_>) {
        let node = self.cluster.nodes.get_mut(name).expect("a node named before");
        node.cpu_used.0 += args.cpu(0).0;
        node.memory_used.0 += args.bytes("mem", 0).0;
        node.allocations.extend(args.get("by").map(|by| WorkerAllocation {
            name: by.to_owned(),
            cpu: args.cpu(0),
            memory: args.bytes("mem", 0),
        }));
        for place in args.list("gpu") {
            let device = &mut node.devices[place.parse::<usize>().expect("a place")];
            device.holder = Some(args.get("by").expect("by=WORKER").to_owned());
        }
    }

    /// Adds a preemptible attempt and allocates the resources that it lists.
    fn runs(&mut self, attempt: &str, args: &Args<'_>) {
        let (cpu, memory) = (args.cpu(1_000), args.bytes("mem", 0));
        let places = args.0.iter().filter(|(_, value)| value.is_empty()).map(|(place, _)| *place);
        let workers = places.map(|place| {
            let (name, devices) = place.split_once(':').unwrap_or((place, ""));
            let node = self.cluster.nodes.get_mut(&node_name(name)).expect("a node named before");
            node.cpu_used.0 += cpu.0;
            node.memory_used.0 += memory.0;
            let take = |place: &str| {
                let device = &mut node.devices[place.parse::<usize>().expect("a place")];
                device.holder = Some(attempt.to_owned());
                device.uuid.clone()
            };
            let devices = devices.split(',').filter(|place| !place.is_empty()).map(take).collect();
            WorkerPlacement { node: node_name(name), devices }
        });
        let workers = workers.collect();
        let device_ms = args.number("loses", 0);
        let key = AttemptKey::parse(&ProjectName::default_project(), attempt).expect("one");
        self.running.push(PreemptibleAttempt {
            priority_class: args.parsed("prio").unwrap_or(0),
            cpu,
            memory,
            lost_work: PreemptionCost { device_ms, cpu_ms: 0 },
            ..PreemptibleAttempt::new(key, workers)
        });
    }

    fn preempt(&mut self) {
        let class = |demand: &Demand| demand.priority;
        let found = preempt(&self.cluster, &self.queue, &self.running, class, &self.limits);
        for room in &found {
            let nodes: Vec<&str> = room.nodes.iter().map(NodeName::as_str).collect();
            let victims: Vec<String> = room.victims.iter().map(ToString::to_string).collect();
            let (nodes, victims) = (nodes.join(" + "), victims.join(", "));
            writeln!(self.out, "{} -> {nodes} in place of {victims}", room.task).expect("a string");
        }
        if found.is_empty() {
            self.out += "nobody leaves\n";
        }
    }

    fn withheld(&mut self, name: &str, args: &Args<'_>) {
        let node = self.cluster.nodes.get_mut(name).expect("a node named before");
        for place in args.list("gpu") {
            let device = &mut node.devices[place.parse::<usize>().expect("a place")];
            device.withheld_reason = Some(args.get("why").expect("why=WORDS").to_owned());
        }
    }

    /// Sets the GPU quota of the default project, to which all tasks belong.
    fn quota(&mut self, args: &Args<'_>) {
        let [held, served, most] =
            ["held", "served", "most"].map(|key| args.number(key, 0) * 1_000);
        let quota = GpuQuota { held, held_by_replicas: served, limit: most };
        self.cluster.gpu_quotas.insert(ProjectName::default_project(), quota);
    }

    fn demand(&self, key: &str, args: &Args<'_>) -> Demand {
        let avoid = args.list("avoid").into_iter().map(|place| match place.split_once(':') {
            None => (node_name(place), None),
            Some((node, _)) => (node_name(node), Some(place.to_owned())),
        });
        let preferred = args.list("bytes").into_iter().map(|place| {
            let (node, bytes) = place.split_once(':').expect("node:5GB");
            (node_name(node), ByteSize::parse(bytes).expect("a size"))
        });
        let size = |key| args.get(key).map(|text| ByteSize::parse(text).expect("a size"));
        let mut resources = Resources {
            gpu: GpuRequest {
                count: args.number("gpu", 0) as u32,
                models: args.list("model").into_iter().map(str::to_owned).collect(),
                memory: DeviceMemory { min: size("gpumem"), max: size("gpumem-max") },
                ..GpuRequest::default()
            },
            cpu: args.cpu(1_000),
            memory: args.bytes("mem", 0),
            constraints: None,
        };
        resources.constrain(|constraints| {
            constraints.arch = args.get("arch").and_then(Arch::parse);
            constraints.driver = args.parsed("driver").unwrap_or_default();
            constraints.cuda = args.parsed("cuda").unwrap_or_default();
            constraints.compute_capability = args.parsed("cc").unwrap_or_default();
            let taints = args.list("tolerates").into_iter();
            constraints.tolerations = taints.map(|one| one.parse().expect("a taint")).collect();
            let several = |values: &str| values.split('|').map(str::to_owned).collect();
            constraints.labels = args.labels().map(|(k, values)| (k, several(values))).collect();
        });
        Demand {
            priority: args.parsed("prio").unwrap_or(0),
            ready_since_ms: args.number("since", 0),
            nodes: args.number("nodes", 1) as u32,
            network: args.get("net").map(str::to_owned),
            mounts: args.list("mounts").into_iter().map(str::to_owned).collect(),
            needs_container: args.get("container").is_some(),
            is_fork: false,
            avoid: avoid.collect(),
            cached_inputs: preferred.collect(),
            max_duration_ms: args.parsed("lasts"),
            expected_duration_ms: args.number("expected", 0),
            promised_nodes: args.list("kept").into_iter().map(node_name).collect(),
            on_preemption: args
                .get("resumes")
                .map_or(PreemptionBehavior::Restarts, |_| PreemptionBehavior::Resumes),
            lends_reservation: true,
            is_awaiting_preemption: args.get("kept").is_some(),
            ..Demand::new(task(key), resources)
        }
    }
}

pub(crate) fn plan(plan: &SchedulingPlan) -> String {
    let mut out = String::new();
    for placement in &plan.placements {
        let workers = placement.workers.iter().map(|worker| {
            let places: Vec<&str> =
                worker.devices.iter().filter_map(|uuid| uuid.split(':').nth(1)).collect();
            match places[..] {
                [] => worker.node.to_string(),
                _ => format!("{} gpu {}", worker.node, places.join(",")),
            }
        });
        let workers: Vec<String> = workers.collect();
        writeln!(out, "{} -> {}", placement.task, workers.join(" + ")).expect("a string");
    }
    for waiting in &plan.waiting {
        writeln!(out, "{} waits, {} in line", waiting.task, waiting.position).expect("a string");
        for reason in &*waiting.reasons {
            writeln!(out, "  {reason}").expect("a string");
        }
    }
    for reservation in &plan.reservations {
        let nodes: Vec<&str> = reservation.nodes.iter().map(NodeName::as_str).collect();
        writeln!(out, "kept for {}: {}", reservation.task, nodes.join(", ")).expect("a string");
    }
    out
}

fn explanation(found: &Explanation) -> String {
    let mut out = String::new();
    match (&found.placement, found.position) {
        (Some(_), _) => writeln!(out, "{} is placed", found.task),
        (None, position) => writeln!(out, "{} waits, {position:?} in line", found.task),
    }
    .expect("a string");
    for reason in &found.reasons {
        writeln!(out, "  {reason}").expect("a string");
    }
    if let Some(change) = &found.suggested_change {
        writeln!(out, "  cheapest change: {change}").expect("a string");
    }
    if let Some(largest) = &found.largest_node {
        writeln!(out, "  largest: {largest}").expect("a string");
    }
    out
}

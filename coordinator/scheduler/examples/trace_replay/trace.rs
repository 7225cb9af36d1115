//! Reads the trace's CSV files and draws the order of arrival.
//!
//! Columns are found by name. Nodes have `sn`, `cpu_milli`, `memory_mib`, `gpu` and `model`. Tasks
//! have `cpu_milli`, `memory_mib`, `num_gpu`, `gpu_milli` and, optionally, `gpu_spec`.

use std::collections::BTreeMap;
use std::path::Path;
use std::str::FromStr;

use runyard_scheduler::{ClusterSnapshot, Demand, Device, Node};
use runyard_types::{
    ByteSize, CpuMilli, GpuRequest, GpuShare, NodeName, ProjectName, Resources, TaskKey,
};

pub(crate) fn read_nodes(path: &Path) -> Result<ClusterSnapshot, String> {
    let nodes = read_rows(path, |_, row| {
        let name = NodeName::new(&row.get::<String>("sn")?).map_err(|error| error.to_string())?;
        let model: String = row.get("model")?;
        let devices = (0..row.get::<u8>("gpu")?).map(|index| Device {
            uuid: format!("GPU-{name}-{index}"),
            model: model.clone(),
            ..Device::default()
        });
        let devices = devices.collect();
        Ok((name, Node { cpu: row.cpu()?, memory: row.memory()?, devices, ..Node::default() }))
    })?;

    if nodes.iter().all(|(_, node)| node.devices.is_empty()) {
        return Err(format!("{} has no node with a GPU", path.display()));
    }
    Ok(ClusterSnapshot { nodes: nodes.into_iter().collect(), ..ClusterSnapshot::default() })
}

pub(crate) fn read_tasks(path: &Path) -> Result<Vec<Demand>, String> {
    let project = ProjectName::default_project();
    let tasks = read_rows(path, |line, row| {
        let (count, thousandths) = (row.get("num_gpu")?, row.get("gpu_milli")?);
        let spec = row.0.get("gpu_spec").copied().unwrap_or_default();
        let gpu = GpuRequest {
            count,
            share: (count == 1 && thousandths < 1_000)
                .then_some(GpuShare::Thousandths(thousandths)),
            models: spec.split('|').filter(|model| !model.is_empty()).map(str::to_owned).collect(),
            ..GpuRequest::default()
        };

        let resources =
            Resources { gpu, cpu: row.cpu()?, memory: row.memory()?, constraints: None };
        let key = TaskKey::parse(&project, &format!("trace-{line}/task"));
        Ok(Demand::new(key.map_err(|error| error.to_string())?, resources))
    })?;

    if tasks.iter().all(|task| task.gpu_thousandths() == 0) {
        return Err(format!("{} has no task that requests a GPU", path.display()));
    }
    Ok(tasks)
}

/// Returns all tasks in random order, with random ones repeated or removed so that their demand is
/// just under `thousandths` of a GPU.
pub(crate) fn arrivals(tasks: &[Demand], thousandths: u64, seed: u64) -> Vec<&Demand> {
    let mut random = SplitMix64(seed);
    let mut arrivals: Vec<&Demand> = tasks.iter().collect();
    let mut total: u64 = tasks.iter().map(Demand::gpu_thousandths).sum();
    if total > thousandths {
        while total > thousandths {
            total -= arrivals.swap_remove(random.below(arrivals.len())).gpu_thousandths();
        }
    } else {
        let drawn = std::iter::repeat_with(|| &tasks[random.below(tasks.len())]);
        arrivals.extend(drawn.take_while(|task| {
            total += task.gpu_thousandths();
            total <= thousandths
        }));
    }

    for last in (1..arrivals.len()).rev() {
        arrivals.swap(last, random.below(last + 1));
    }
    arrivals
}

/// A generator whose sequence no dependency update can change.
struct SplitMix64(u64);

impl SplitMix64 {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ (mixed >> 31)) % bound as u64) as usize
    }
}

/// The fields of one line, by column name.
struct CsvRow<'a>(BTreeMap<&'a str, &'a str>);

impl CsvRow<'_> {
    fn get<T: FromStr>(&self, column: &str) -> Result<T, String> {
        let text = self.0.get(column).ok_or_else(|| format!("column {column} is missing"))?;
        text.parse().map_err(|_| format!("invalid {column}: {text:?}"))
    }

    fn cpu(&self) -> Result<CpuMilli, String> {
        self.get::<u32>("cpu_milli").map(|milli| CpuMilli(milli.into()))
    }

    fn memory(&self) -> Result<ByteSize, String> {
        self.get::<u32>("memory_mib").map(|mib| ByteSize(u64::from(mib) << 20))
    }
}

/// Calls `parse` with the line number and the fields of each line after the header.
fn read_rows<T>(
    path: &Path,
    parse: impl Fn(usize, CsvRow<'_>) -> Result<T, String>,
) -> Result<Vec<T>, String> {
    let text = std::fs::read_to_string(path)
        .map_err(|error| format!("failed to read {}: {error}", path.display()))?;

    let mut lines = (1..).zip(text.lines()).filter(|(_, line)| !line.is_empty());
    let header = lines.next().map_or("", |(_, header)| header);
    let rows = lines.map(|(number, line)| {
        parse(number, CsvRow(header.split(',').zip(line.split(',')).collect()))
            .map_err(|error| format!("{}:{number}: {error}", path.display()))
    });
    rows.collect()
}

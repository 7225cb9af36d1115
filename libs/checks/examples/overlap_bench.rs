//! Runs an `overlap:` on two files or directories, and prints its report and peak memory.
//!
//! ```sh
//! cargo run --release -p runyard-checks --example overlap_bench -- TRAIN TEST COLUMN[,COLUMN…]
//! ```

use std::io::Write;
use std::path::Path;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [train, test, columns] = &arguments[..] else {
        return Err("usage: overlap_bench TRAIN TEST COLUMN[,COLUMN…]".into());
    };
    let file = format!(
        "version: 3\nname: bench\nstages:\n  s:\n    run: x\n    \
         inputs: {{ a: 'dataset://a', b: 'dataset://b' }}\n    \
         overlap: {{ train: a, test: b, on: [{columns}], max: 100% }}\n"
    );
    let parsed = runyard_pipeline::parse("runyard.yaml", &file).map_err(|_| "invalid columns")?;

    let check = &parsed.pipeline.stages[0].overlap[0];
    let report = runyard_checks::find_overlap(Path::new(train), Path::new(test), check);

    let status = std::fs::read_to_string("/proc/self/status")?;
    let peak_memory = status.lines().find(|line| line.starts_with("VmHWM")).unwrap_or_default();
    for line in report.warnings.iter().map(String::as_str).chain([peak_memory]) {
        writeln!(std::io::stderr(), "{line}")?;
    }
    writeln!(std::io::stdout(), "{}", report.outcome?)?;
    Ok(())
}

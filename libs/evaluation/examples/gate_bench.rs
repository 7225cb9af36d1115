//! Decides a gate on three results files, as the coordinator's child process does. `gate_bench.py`
//! runs and measures it.
//!
//! Usage: `gate_bench CHECKS_JSON CANDIDATE CHAMPION ANCHOR`, with a JSON list of checks.

use runyard_evaluation::gate::{Against, GateInput, GateSpec, Side, decide};
use runyard_evaluation::results::{ResultsOptions, ResultsReader};

type Failure = Box<dyn std::error::Error>;

fn read_side(path: &str, spec: &GateSpec) -> Result<Side, Failure> {
    let options = ResultsOptions::default();
    let mut reader = ResultsReader::new(&options);
    let bytes = std::fs::read(path).map_err(|error| format!("cannot read {path}: {error}"))?;
    reader.add_file(path, &bytes, &[])?;
    drop(bytes);

    let (label, model) = (path.to_owned(), path.to_owned());
    let side = Side { label, model, evaluation_key: String::new(), results: Ok(reader.finish()?) };
    Ok(side.narrowed_to(spec))
}

fn main() -> Result<(), Failure> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [checks, candidate, champion, anchor] = &arguments[..] else {
        return Err("usage: gate_bench CHECKS_JSON CANDIDATE CHAMPION ANCHOR".into());
    };

    let checks = serde_json::from_str(checks)?;
    let spec = GateSpec { checks, anchor_margin: Some(1.0), ..GateSpec::default() };
    let record = decide(&GateInput {
        spec: &spec,
        candidate: &read_side(candidate, &spec)?,
        champion: &Against::Model(read_side(champion, &spec)?),
        anchor: &Against::Model(read_side(anchor, &spec)?),
        seed: 1,
        set_uses: 0,
    })?;

    std::io::Write::write_all(&mut std::io::stdout(), &record.to_bytes())?;
    Ok(())
}

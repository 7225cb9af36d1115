//! Decides one check on three results files, as the coordinator's child process does. `gate_bench.py`
//! runs and measures it.
//!
//! Usage: `gate_bench CHECK_JSON CANDIDATE CHAMPION ANCHOR`.

use runyard_evaluation::gate::{Against, GateInput, GateSpec, Side, decide};
use runyard_evaluation::results::{ResultsOptions, parse};

type Failure = Box<dyn std::error::Error>;

fn read_side(path: &str) -> Result<Side, Failure> {
    let bytes = std::fs::read(path).map_err(|error| format!("cannot read {path}: {error}"))?;
    let results = parse(&[(path, &bytes)], &ResultsOptions::default())?;
    let (label, model) = (path.to_owned(), path.to_owned());
    Ok(Side { label, model, evaluation_key: String::new(), results: Ok(results) })
}

fn main() -> Result<(), Failure> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [check, candidate, champion, anchor] = &arguments[..] else {
        return Err("usage: gate_bench CHECK_JSON CANDIDATE CHAMPION ANCHOR".into());
    };

    let checks = vec![serde_json::from_str(check)?];
    let spec = GateSpec { checks, anchor_margin: Some(1.0), ..GateSpec::default() };
    let record = decide(&GateInput {
        spec: &spec,
        candidate: &read_side(candidate)?,
        champion: &Against::Model(read_side(champion)?),
        anchor: &Against::Model(read_side(anchor)?),
        seed: 1,
        set_uses: 0,
    })?;

    std::io::Write::write_all(&mut std::io::stdout(), &record.to_bytes())?;
    Ok(())
}

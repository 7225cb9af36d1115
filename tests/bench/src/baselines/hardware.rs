//! Baselines that do the same work with plain shell tools.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;

use crate::BenchError;
use crate::client::payload;
use crate::payload::{ages, now_ns};
use crate::stats::Samples;

/// Runs a shell script and fails unless it exits successfully.
pub(crate) fn shell(script: &str) -> Result<(), BenchError> {
    let status = Command::new("sh").args(["-c", script]).stdin(Stdio::null()).status()?;
    if status.success() { Ok(()) } else { Err(format!("`{script}`: {status}").into()) }
}

/// Runs a shell script and returns its duration in seconds.
pub(crate) fn timed_shell(script: &str) -> Result<f64, BenchError> {
    let begun = Instant::now();
    shell(script)?;
    Ok(begun.elapsed().as_secs_f64())
}

/// Returns the seconds taken to run `/bin/true` `n` times, two at a time.
pub(crate) fn xargs(n: usize) -> Result<f64, BenchError> {
    timed_shell(&format!("seq {n} | xargs -P2 -n1 /bin/true"))
}

/// Returns the seconds taken to pipe lines through `cat` into a file.
pub(crate) fn cat_to_file(bytes: u64, how: &str, dir: &Path) -> Result<f64, BenchError> {
    let (file, mark) = (dir.join("cat"), dir.join("cat-mark"));
    let lines = payload(&["__lines", &bytes.to_string(), how, &mark.display().to_string()])?;
    let seconds = timed_shell(&format!("{lines} | cat > '{}'", file.display()))?;
    std::fs::remove_file(file)?;
    Ok(seconds)
}

/// Returns the latency of each line through a pipe and `cat`, in milliseconds.
pub(crate) fn pipe_latency(lines: usize, every_ms: u64) -> Result<Samples, BenchError> {
    let stamps = payload(&["__stamps", &lines.to_string(), &every_ms.to_string()])?;
    let mut child = Command::new("sh")
        .args(["-c", &format!("{stamps} | cat")])
        .stdout(Stdio::piped())
        .spawn()?;
    let output = child.stdout.take().ok_or("no pipe")?;
    let mut values = Samples::default();
    for line in BufReader::new(output).lines() {
        let line = line?;
        ages(&line, now_ns()).into_iter().for_each(|age| values.push(age));
    }
    child.wait()?;
    Ok(values)
}

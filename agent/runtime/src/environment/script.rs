//! Runs a Python script under the conditions of a build, for example to ask a build backend.

use std::fs::File;
use std::ops::ControlFlow;
use std::path::Path;
use std::process::Command;

use super::credentials::TextMasker;
use super::files::{io_error, read_text};
use super::step_runner::StepRunner;
use super::{EnvironmentCache, EnvironmentError, EnvironmentSpec};

impl EnvironmentCache {
    /// Runs `script` with `argument` in the environment `spec`, as the build user and in the
    /// directory `scratch`. Returns the file `result` that it writes there. `log` is as for
    /// [`Self::get_or_build`].
    pub fn run_script(
        &self,
        spec: &EnvironmentSpec,
        script: &str,
        argument: &str,
        scratch: &Path,
        mut log: impl FnMut(&str) -> ControlFlow<()>,
    ) -> Result<String, EnvironmentError> {
        let built = self.get_or_build(spec, &mut log)?;
        let null = Path::new("/dev/null");
        let no_lock = File::open(null).map_err(io_error("open", null))?;
        let mut runner = StepRunner {
            key: &built.key,
            environment_dir: &built.path,
            scratch,
            host: &self.host,
            masker: TextMasker::new(self.host.secrets.as_ref()),
            lock: &no_lock,
            log: &mut log,
        };

        let mut python = Command::new(runner.python());
        python.args(["-I", "-B", "-c", script, argument]);
        runner.run(&mut python, &self.host.plan(spec)?.variables, "-c")?;

        let file = scratch.join("result");
        let result = read_text(&file).map_err(io_error("read", &file))?;
        std::fs::remove_file(&file).map_err(io_error("remove", &file))?;
        Ok(result)
    }
}

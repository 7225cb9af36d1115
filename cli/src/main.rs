//! The `runyard` binary, which contains the CLI and, with the `host` feature, the agent and the
//! coordinator.

mod app;
mod commands;
mod logging;

use std::process::ExitCode;

use commands::host;

fn main() -> ExitCode {
    if let Some(exit) = host::run_if_child_process() {
        return exit;
    }

    // Use `ring` for every TLS connection in this process.
    runyard_transport::install_crypto();
    let app = match app::parse(std::env::args_os()) {
        Ok(app) => app,
        Err(exit) => return ExitCode::from(exit.0),
    };

    host::limit_malloc_arenas();
    let runtime = match tokio::runtime::Builder::new_multi_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            let error = runyard_errors::CliError::failed("failed to start the async runtime")
                .because(error);
            return ExitCode::from(runyard_output::report(&error, app.global.wants_json()).0);
        }
    };

    let exit = runtime.block_on(app::run(app));
    // A detached task, such as a stream reader, must not delay the exit.
    runtime.shutdown_background();
    ExitCode::from(exit.0)
}

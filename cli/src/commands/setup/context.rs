//! `runyard context`: lists and selects contexts, the saved connections to clusters.

use runyard_client::CommandContext;
use runyard_errors::{CliError, ExitOutcome, Result};
use runyard_output::{Cell, Column, Printable, RenderOptions, Table};
use runyard_transport::ContextStore;
use runyard_types::Name;
use serde_json::{Value, json};

/// Flags of `context`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    verb: ContextCommand,
}

#[derive(Debug, clap::Subcommand)]
enum ContextCommand {
    /// List contexts; the current one is marked
    Ls,
    /// Set the current context; with --project, also the project that it remembers
    Use {
        /// The context's name, as listed by `context ls`
        name: String,
    },
}

/// Runs `runyard context`.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let contexts = ContextStore::at(&env.paths.config);
    match args.verb {
        ContextCommand::Ls => {
            let current = contexts.current()?;
            let mut rows = Vec::new();
            for name in contexts.list()? {
                // A context that is corrupt or has unsafe permissions is listed with its error.
                let addresses = match contexts.load(&name) {
                    Ok(context) => context.addresses,
                    Err(error) => vec![error.to_string()],
                };
                let is_current = current.as_ref() == Some(&name);
                rows.push(ContextRow { name: name.to_string(), addresses, is_current });
            }
            env.printer.show(&ContextList(rows))?;
        }
        ContextCommand::Use { name } => {
            let name = Name::new(&name).map_err(|error| CliError::usage(error.to_string()))?;
            contexts.set_current(&name)?;
            env.printer.note(&format!("switched to context `{name}`"));
            if let Some(project) = &env.flags_and_config().0.project {
                super::login::remember_project(env, &name, project)?;
            }
            env.printer
                .show_if_structured(&json!({ "context": name.to_string(), "current": true }))?;
            if env.paths.local_config.is_some() {
                env.printer.note("(./.runyard/config.toml takes precedence in this directory)");
            }
        }
    }
    Ok(ExitOutcome::OK)
}

struct ContextRow {
    name: String,
    addresses: Vec<String>,
    is_current: bool,
}

struct ContextList(Vec<ContextRow>);

impl Printable for ContextList {
    fn json(&self) -> Result<Value> {
        let items: Vec<Value> = self
            .0
            .iter()
            .map(|row| json!({ "name": row.name, "addresses": row.addresses, "current": row.is_current }))
            .collect();
        // `index` is a list's Raft log index. This list is local, so it has none.
        Ok(json!({ "api_version": "runyard.v1", "index": 0, "items": items }))
    }

    fn names(&self) -> Vec<String> {
        self.0.iter().map(|row| row.name.clone()).collect()
    }

    fn table(&self, _options: &RenderOptions) -> Table {
        let columns = [Column::new("CURRENT"), Column::new("NAME"), Column::new("ADDRESSES")];
        let mut table = Table::new(
            columns,
            "No contexts; create one with `runyard login HOST:PORT --pin SHA256`.",
        );

        for row in &self.0 {
            table.row([
                Cell::with_csv(if row.is_current { "*" } else { "" }, row.is_current),
                Cell::new(&row.name),
                Cell::new(row.addresses.join(", ")),
            ]);
        }
        table
    }
}

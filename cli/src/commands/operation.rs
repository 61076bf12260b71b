//! `ashlar operation`: lists, shows and steers the operations of zones.

mod view;

use ashlar_admin::Failure;
use ashlar_admin::internal::ask_all;
use ashlar_cli_base::completion;
use ashlar_cli_base::connect::{self, ZoneClient, client_token};
use ashlar_cli_base::global::GlobalArgs;
use ashlar_cli_base::render::Renderer;
use ashlar_host::process;
use ashlar_proto::v1;
use clap::Subcommand;

use view::{OperationGraph, OperationList, OperationView};

/// Commands for operations.
#[derive(Debug, Subcommand)]
pub(crate) enum OperationCommand {
    /// List the unfinished operations of all zones.
    #[command(alias = "ls")]
    List {
        /// List only this zone.
        #[arg(long, add = completion::zones())]
        zone: Option<String>,
        /// List the last 200 finished ones of each zone too.
        #[arg(long)]
        all: bool,
        /// List only those that have used up their attempts.
        #[arg(long, conflicts_with = "all")]
        dead_letters: bool,
    },
    /// Show an operation, with its attempts.
    Show {
        /// Its id.
        operation: String,
    },
    /// Draw the steps of an operation, and where it stands.
    Graph {
        /// Its id.
        operation: String,
        /// Print it for Graphviz.
        #[arg(long)]
        dot: bool,
    },
    /// Stop an operation, and undo what it has done.
    Cancel(SteerArgs),
    /// Give a dead letter new attempts, from the step that failed.
    Redrive(SteerArgs),
    /// Give up a dead letter, and undo what it has done.
    Discard(SteerArgs),
}

/// Options of the commands that change an operation.
#[derive(Debug, clap::Args)]
pub(crate) struct SteerArgs {
    /// Its id.
    operation: String,
    /// Validate, but change nothing.
    #[arg(long)]
    dry_run: bool,
}

/// Runs the command.
///
/// # Errors
/// If the control plane rejects the call.
pub(crate) fn run(
    command: OperationCommand,
    global: &GlobalArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    process::end_on_broken_pipe();
    let (control, client_token) = (connect::find(global)?, client_token());
    let get = |operation: String| {
        let what = format!("show operation {operation}");
        control.ask(&what, &v1::GetOperationRequest { operation }).map(|answer| answer.operation)
    };
    let operation = match command {
        OperationCommand::List { zone, all, dead_letters } => {
            use v1::OperationState::{DeadLetter, Pending, Running};
            let states: &[_] = match (all, dead_letters) {
                (true, _) => &[],
                (_, true) => &[DeadLetter],
                _ => &[Pending, Running, DeadLetter],
            };
            return output.show(&list(&control, zone, states)?);
        }
        OperationCommand::Graph { operation, dot } => {
            return output.show(&OperationGraph {
                operation: get(operation)?.unwrap_or_default().into(),
                dot,
            });
        }
        OperationCommand::Show { operation } => get(operation)?,
        OperationCommand::Cancel(SteerArgs { operation, dry_run }) => {
            let what = format!("cancel operation {operation}");
            control
                .ask(&what, &v1::CancelOperationRequest { operation, client_token, dry_run })?
                .operation
        }
        OperationCommand::Redrive(SteerArgs { operation, dry_run }) => {
            let what = format!("redrive operation {operation}");
            control
                .ask(&what, &v1::RedriveOperationRequest { operation, client_token, dry_run })?
                .operation
        }
        OperationCommand::Discard(SteerArgs { operation, dry_run }) => {
            let what = format!("discard operation {operation}");
            control
                .ask(&what, &v1::DiscardOperationRequest { operation, client_token, dry_run })?
                .operation
        }
    };
    output.show(&OperationView::from(operation.unwrap_or_default()))
}

fn list(
    control: &ZoneClient,
    zone: Option<String>,
    states: &[v1::OperationState],
) -> Result<OperationList, Failure> {
    let states: Vec<i32> = states.iter().map(|state| (*state).into()).collect();
    let request =
        |zone| v1::ListOperationsRequest { zone, states: states.clone(), ..Default::default() };
    let answers = ask_zones(control, "list the operations", zone, request)?;
    let operations = answers.into_iter().flat_map(|answer| answer.operations);
    Ok(OperationList { operations: operations.map(OperationView::from).collect() })
}

/// The answer of the named zone, or else those of all zones that give one.
pub(crate) fn ask_zones<R: ashlar_proto::rpc::Rpc>(
    control: &ZoneClient,
    what: &str,
    zone: Option<String>,
    request: impl Fn(String) -> R,
) -> Result<Vec<R::Reply>, Failure> {
    Ok(match zone {
        Some(zone) if control.zones()?.cells_of(&zone).len() == 1 => {
            vec![control.ask(what, &request(zone))?]
        }
        zone => connect::block_on(ask_all(control, (what, zone.as_deref()), request))?
            .into_iter()
            .filter_map(|(_, answer)| answer)
            .collect(),
    })
}

//! `ashlar incident`: lists and shows incidents, and posts notices.

mod view;

use ashlar_admin::Failure;
use ashlar_cli_base::connect::{self, block_on};
use ashlar_cli_base::global::GlobalArgs;
use ashlar_cli_base::render::Renderer;
use ashlar_cli_base::{completion, duration};
use ashlar_host::process;
use ashlar_proto::v1;

use super::operation::ask_zones;
pub(crate) use view::NoticeView;
use view::{IncidentList, IncidentView, PostedView};

/// Commands for incidents.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum IncidentCommand {
    /// List the incidents of the last 30 days, and the availability of each project.
    #[command(alias = "ls")]
    List {
        /// List only this zone.
        #[arg(long, add = completion::zones())]
        zone: Option<String>,
        /// Only what this project sees.
        #[arg(long)]
        project: Option<String>,
    },
    /// Show an incident: its timeline, and which projects and volumes were affected for how long.
    Show {
        /// Its id.
        incident: String,
        /// Only what this project sees.
        #[arg(long)]
        project: Option<String>,
    },
    /// Tell the affected projects, in `volume health` and in their errors. It replaces the last notice.
    Notice {
        /// One line of at most 200 bytes.
        text: String,
        /// The incident (default: the zone's open one).
        #[arg(long, conflicts_with = "zone")]
        incident: Option<String>,
        /// Zone, if the region has several.
        #[arg(long, add = completion::zones())]
        zone: Option<String>,
        /// Show it at least this long, even if the incident ends; at most 7d.
        #[arg(long = "for", value_name = "TIME", default_value = "1h", value_parser = duration::parse_span)]
        for_millis: u64,
        /// Tell all projects. Opens an incident if none is open, and keeps it open for that time.
        #[arg(long)]
        all_projects: bool,
    },
}

pub(crate) fn run(
    command: IncidentCommand,
    global: &GlobalArgs,
    output: &Renderer,
) -> Result<(), Failure> {
    process::end_on_broken_pipe();
    let control = connect::find(global)?;
    match command {
        IncidentCommand::List { zone, project } => {
            let request = |zone| v1::ListIncidentsRequest {
                zone,
                project: project.clone().unwrap_or_default(),
            };
            output.show(&IncidentList::of(ask_zones(
                &control,
                "list the incidents",
                zone,
                request,
            )?))
        }
        IncidentCommand::Show { incident, project } => {
            let request = v1::GetIncidentRequest { incident, project: project.unwrap_or_default() };
            output.show(&IncidentView::from(block_on(control.admin().incident(request))?))
        }
        IncidentCommand::Notice { text, incident, zone, for_millis, all_projects } => {
            let zone =
                zone.unwrap_or_else(|| control.default_zone().unwrap_or_default().to_owned());
            let incident = incident.unwrap_or_default();
            let request = v1::PostNoticeRequest {
                zone,
                incident,
                text,
                for_millis,
                all_projects,
                ..Default::default()
            };
            output.show(&PostedView { incident: block_on(control.admin().post_notice(request))? })
        }
    }
}

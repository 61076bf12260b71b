//! `ashlar snapshot accept-repository`. The call is not routed, so it goes to a member of the zone itself.

use ashlar_admin::{Failure, FailureKind};
use ashlar_cli_base::completion;
use ashlar_cli_base::connect::ZoneClient;
use ashlar_cli_base::render::Show;
use ashlar_proto::v1;
use serde::Serialize;

use super::calls::SnapshotCalls;

#[derive(Debug, clap::Args)]
pub(crate) struct AcceptRepositoryArgs {
    /// A copy target, as for `snapshot copy` (default: the zone's own repository). Its earlier ones stay accepted.
    #[arg(long)]
    to: Option<String>,
    /// Zone, if the region has several.
    #[arg(long, add = completion::zones())]
    zone: Option<String>,
}

#[derive(Debug, Serialize)]
pub(super) struct AcceptedRepository {
    id: String,
    location: String,
}

impl Show for AcceptedRepository {
    fn table(&self) -> String {
        format!("accepted repository {} in {}", self.id, self.location)
    }
}

pub(super) async fn run(
    calls: &SnapshotCalls,
    arguments: AcceptRepositoryArgs,
) -> Result<AcceptedRepository, Failure> {
    let (what, to) = ("accept the repository", arguments.to.unwrap_or_default());
    let request = v1::AcceptRepositoryRequest { to };
    let v1::AcceptRepositoryResponse { id, location } = match calls {
        SnapshotCalls::Direct(_) => calls.ask(what, request).await?,
        SnapshotCalls::Zone(any) => {
            let region = any.call(what, any.within(), &v1::ListZonesRequest {}).await?.with_cells();
            let named = arguments.zone.as_deref().or(any.default_zone());
            let mut zones =
                region.zones.iter().filter(|zone| named.is_none_or(|name| name == zone.name));
            let (Some(zone), None) = (zones.next(), zones.next()) else {
                return Err(Failure::new(FailureKind::Usage, what)
                    .because("name one zone of the region with --zone")
                    .try_next("ashlar zone list"));
            };
            let members = match region.zones.len() == 1 {
                true => any.clone(),
                false => ZoneClient::from_addresses(&zone.members.join(","), any.within())?,
            };
            members.call(what, any.within(), &request).await?
        }
    };
    Ok(AcceptedRepository { id, location })
}

//! How a storage pod calls its zone.

use std::time::Duration;

use ashlar_admin::Failure;
use ashlar_admin::connect::{ZoneClient, unix_millis};
use ashlar_install::pod::{self, PodService};
use ashlar_proto::connector::transport_with;
use ashlar_proto::v1;
use ashlar_tls::{Credentials, TlsFolder};

/// The timeout of a call. The next round repeats what has failed.
pub(super) const ANSWER_WITHIN: Duration = Duration::from_secs(5);

/// A zone that has a leader, as it has just answered.
#[derive(Debug)]
pub(super) struct ZoneSurvey {
    pub(super) control: ZoneClient,
    pub(super) leader: u64,
    pub(super) members: Vec<v1::Member>,
    pub(super) nodes: Vec<v1::Node>,
}

impl ZoneSurvey {
    pub(super) fn take(control: ZoneClient) -> Result<Self, Failure> {
        let v1::ListMembersResponse { zone, leader, members, .. } =
            control.ask("list the members", &v1::ListMembersRequest::default())?;
        let control = control.at(&leader_first(&members));
        let request = v1::ListNodesRequest { zone, ..Default::default() };
        let nodes = control.ask("list the nodes", &request)?.nodes;
        Ok(Self { control, leader, members, nodes })
    }

    pub(super) fn addresses(&self) -> Vec<String> {
        self.members.iter().map(|member| member.address.clone()).collect()
    }

    pub(super) fn node(&self, number: Option<u32>) -> Option<&v1::Node> {
        self.nodes.iter().find(|node| Some(node.id) == number)
    }
}

/// The members' addresses in the best order to call them. Each call connects anew, so a detour costs a handshake.
pub(super) fn leader_first(members: &[v1::Member]) -> Vec<String> {
    let mut members = Vec::from_iter(members);
    members.sort_by_key(|member| (!member.leader, !member.reachable));
    members.into_iter().map(|member| member.address.clone()).collect()
}

/// Whether the folder has a certificate that is revoked, or has expired because the host was off for months. The holder
/// of a revoked certificate does not learn of that, but the host's other processes do.
pub(super) fn has_lapsed(folder: TlsFolder) -> bool {
    let open = |folder: TlsFolder| Credentials::open(folder.0, true);
    let all = [
        pod::commands_tls_folder(),
        PodService::Member.tls_folder(),
        PodService::Node.tls_folder(),
    ];
    open(folder).own().ok().flatten().is_some_and(|own| {
        let revokes = |other| open(other).policy().revokes(own.subject.name(), own.since_millis);
        own.expires_millis <= unix_millis() || all.into_iter().any(revokes)
    })
}

/// A client for these members, with the certificate of the host's commands. If that has lapsed, it uses the member's,
/// which the member renews by itself.
pub(super) fn client(members: &[String]) -> Result<ZoneClient, Failure> {
    let of_member = PodService::Member.tls_folder();
    let uses_member = of_member.0.exists() && has_lapsed(pod::commands_tls_folder());
    let folder = if uses_member { of_member } else { pod::commands_tls_folder() };
    let control = ZoneClient::from_addresses(&members.join(","), ANSWER_WITHIN)?;
    Ok(control.over(transport_with(Credentials::open(folder.0, true))))
}

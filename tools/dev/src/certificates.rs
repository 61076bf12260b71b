//! The certificates of a `dev --tls` cluster. Each start issues new ones, so a folder may rest for any time.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ashlar_controlplane::hosts_of;
use ashlar_tls::{
    CertificateAuthority, CertificateTerms, Credentials, Subject, TlsFile, TlsFolder, TrustPolicy,
};

use super::layout::{ClusterSpec, Layout};
use super::monitoring::{http_address, of_clients};

/// The folder of the certificate that commands use.
pub fn admin_certificate(root: &Path) -> PathBuf {
    root.join("tls/admin")
}

/// The folder of a process, if the cluster has TLS.
pub(super) fn folder_of(layout: &Layout, name: &str) -> Option<PathBuf> {
    Some(layout.root().join("tls"))
        .filter(|all| all.join("authority").exists())
        .map(|all| all.join(name))
}

/// Does nothing unless TLS `is_wanted`, or was at an earlier start.
pub(super) fn issue_all(layout: &Layout, cluster: &ClusterSpec, is_wanted: bool) -> io::Result<()> {
    if !is_wanted && folder_of(layout, "authority").is_none() {
        return Ok(());
    }
    let folder = |name: &str| TlsFolder(layout.root().join("tls").join(name));
    let mut authority = Arc::new(CertificateAuthority::found(&folder("authority"))?);
    // The members know if it was replaced.
    let members = cluster
        .zones
        .iter()
        .flat_map(|zone| zone.members.iter().map(|member| zone.member_name(member)));
    let newest = members
        .map(|name| Credentials::open(folder(&name).0, false))
        .max_by_key(|own| own.authorities().step);
    authority = newest.and_then(|own| own.authority()).unwrap_or(authority);
    let equip = |name: &str, subject, addresses: &[std::net::SocketAddr]| {
        let hosts: BTreeSet<_> =
            addresses.iter().flat_map(|at| hosts_of(&at.to_string())).collect();
        let policy = folder(name)
            .read(TlsFile::Policy)?
            .map(|text| text.parse::<TrustPolicy>())
            .transpose()?;
        authority.equip(
            &folder(name),
            CertificateTerms::new(subject, hosts.into_iter().collect()),
            &policy.unwrap_or_default(),
        )
    };
    for zone in &cluster.zones {
        for member in &zone.members {
            authority.save(&folder(&zone.member_name(member)))?;
            equip(
                &zone.member_name(member),
                Subject::member(&zone.name, member.id.into()),
                &[member.address, http_address(member.address)],
            )?;
        }
        for node in &zone.nodes {
            equip(
                &zone.node_name(node),
                Subject::node(&zone.name, node.id.into()),
                &[node.primary, http_address(node.primary)],
            )?;
        }
    }
    let admin = "admin/dev".parse().map_err(io::Error::other)?;
    of_clients(cluster).map_or(Ok(()), |http| equip("admin", admin, &[http]))
}

//! The HTTP addresses of a `dev` cluster, and a configuration for a Prometheus that scrapes them.
//!
//! The addresses follow from those in `cluster.toml`, so clusters of earlier releases have them too.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use super::layout::{ClusterSpec, Layout};

/// The port of the first process in a namespace.
const PORT: u16 = 7180;

/// The HTTP address of the member or node that listens at `main`: 127.4.zone.node, or 127.6.zone.member.
pub(super) fn http_address(main: SocketAddr) -> SocketAddr {
    match main.ip() {
        IpAddr::V4(ip) if let [127, network, zone, number] = ip.octets() => {
            (Ipv4Addr::new(127, network.wrapping_add(3), zone, number), main.port()).into()
        }
        ip => (ip, main.port().saturating_add(PORT - super::networks::PORT)).into(),
    }
}

fn members(cluster: &ClusterSpec) -> impl Iterator<Item = SocketAddr> {
    cluster.zones.iter().flat_map(|zone| &zone.members).map(|member| member.address)
}

/// Where `dev` itself serves the metrics of attached volumes.
pub(super) fn of_clients(cluster: &ClusterSpec) -> Option<SocketAddr> {
    members(cluster).next().map(|member| (Ipv4Addr::new(127, 7, 0, 1), member.port()).into())
}

/// Writes the files for Prometheus, and returns the lines that say where everything is.
pub(super) fn prepare(layout: &Layout, cluster: &ClusterSpec) -> std::io::Result<String> {
    let nodes = cluster.zones.iter().flat_map(|zone| &zone.nodes).map(|node| node.primary);
    let targets = members(cluster).chain(nodes).map(http_address).chain(of_clients(cluster));
    let targets: String = targets.map(|target| format!("\n          - {target}")).collect();
    let file = layout.config("prometheus").with_extension("yml");
    fs::write(file.with_file_name("alerts.yml"), ashlar_monitor::ALERT_RULES)?;
    let has_tls = super::certificates::folder_of(layout, "admin").is_some();
    let tls = "    scheme: https\n    tls_config: {ca_file: ../tls/admin/ca.crt, cert_file: ../tls/admin/tls.crt, key_file: ../tls/admin/tls.key}\n";
    let tls = if has_tls { tls } else { "" };
    fs::write(
        &file,
        format!(
            "global:\n  scrape_interval: 5s\n  evaluation_interval: 5s\nrule_files: [alerts.yml]\nscrape_configs:\n  \
             - job_name: ashlar\n{tls}    static_configs:\n      - targets:{targets}\n"
        ),
    )?;
    let console = members(cluster).take(1).map(|member| {
        if has_tls {
            "  console: `ashlar console` prints a link\n".to_owned()
        } else {
            format!("  console: http://{}\n", http_address(member))
        }
    });
    Ok(format!(
        "{}  metrics: prometheus --config.file {}",
        console.collect::<String>(),
        file.display()
    ))
}

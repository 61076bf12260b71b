//! The names by which a zone knows this host and its user.

use std::fs;

/// Has the name of this host's zone.
pub const ZONE_FILE: &str = "/etc/ashlar/zone";

/// Name of this client in a volume's status. Only the host name, because an attachment outlives the daemon that created
/// it.
pub fn client_name() -> String {
    match fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default().trim() {
        "" => "unknown host".to_owned(),
        host => host.to_owned(),
    }
}

/// This host's zone, if that is known.
pub fn host_zone() -> Option<String> {
    let zone = std::env::var("ASHLAR_HOST_ZONE")
        .or_else(|_| fs::read_to_string(ZONE_FILE))
        .unwrap_or_default();
    zone.trim().parse::<ashlar_types::ZoneId>().ok().map(|zone| zone.to_string())
}

/// [`client_name`] with this host's zone, if that is known.
pub fn located_name() -> String {
    let located = |zone: String| ashlar_types::regional::client_in(&client_name(), &zone);
    host_zone().map_or_else(client_name, located)
}

/// User and host name, for records of who did something.
pub fn operator() -> String {
    let user = std::env::var("USER").unwrap_or_else(|_| "unknown".to_owned());
    let host = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    match host.trim() {
        "" => user,
        host => format!("{user}@{host}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    #[test]
    fn an_attachment_has_the_name_of_its_host_whichever_process_serves_it() {
        let host = Command::new("uname").arg("-n").output().unwrap().stdout;
        assert_eq!(client_name(), String::from_utf8_lossy(&host).trim());
    }
}

//! Puts the heap in huge pages during node startup only.
//!
//! A node with 100,000 replicas touches 400 MB at startup, and page faults would take a third of that time. The C
//! library requests huge pages if an environment variable is set before the process starts. After startup they could
//! stall a request while the kernel compacts memory.

use ashlar_types::Time;
use std::time::Duration;

/// A longer startup is waiting for other nodes, and already serves clients.
const START_MAX: Duration = Duration::from_secs(30);

/// The variable and its value. Set for nodes by `ashlar dev` and by their systemd unit (docs/start/install.md).
pub const ENVIRONMENT: (&str, &str) = ("GLIBC_TUNABLES", "glibc.malloc.hugetlb=1");

/// Deadline for disabling huge pages; `None` once they are disabled.
#[derive(Debug)]
pub(crate) struct HugePages(Option<Time>);

impl HugePages {
    pub(crate) fn new(now: Time) -> Self {
        Self(Some(now + START_MAX))
    }

    /// `unserved`: chunks that the node is primary of and does not serve yet.
    pub(crate) fn on_tick(&mut self, now: Time, unserved: usize) {
        if self.0.take_if(|until| unserved == 0 || now >= *until).is_some() {
            use_host_huge_page_policy();
        }
    }
}

/// Without the variable, leave huge pages to the host's policy.
fn use_host_huge_page_policy() {
    let (variable, value) = ENVIRONMENT;
    if std::env::var(variable).is_ok_and(|set| set.contains(value))
        && let Err(error) = ashlar_env::memory::keep_huge_pages_for_buffers()
    {
        tracing::debug!(%error, "cannot disable huge pages");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn they_end_with_the_start_or_when_chunks_wait_long_for_other_nodes() {
        let are_asked_for = |seconds: u64, unserved| {
            let mut pages = HugePages::new(Time::ZERO);
            pages.on_tick(Time::from_millis(seconds * 1_000), unserved);
            pages.0.is_some()
        };
        assert!(are_asked_for(29, 1));
        assert!(!are_asked_for(1, 0) && !are_asked_for(30, 1));
    }
}

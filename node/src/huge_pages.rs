//! Huge pages for the start of a node, and only for that.
//!
//! A node with 100,000 replicas touches 400 MB when it starts, and a third of that time would be page faults. The C library
//! asks for huge pages if the environment says so, which has to be before the process begins. Later a request could wait
//! while the kernel makes room for such a page.

use ashlar_types::Time;
use std::time::Duration;

/// A start that takes longer waits for other nodes, and clients are served meanwhile.
const START_MAX: Duration = Duration::from_secs(30);

/// The variable, and its value. `ashlar dev` sets it for nodes, as does their unit (docs/install.md).
pub const ENVIRONMENT: (&str, &str) = ("GLIBC_TUNABLES", "glibc.malloc.hugetlb=1");

/// Until when a node asks for them at most; `None`: no more.
#[derive(Debug)]
pub(crate) struct HugePages(Option<Time>);

impl HugePages {
    pub(crate) fn new(now: Time) -> Self {
        Self(Some(now + START_MAX))
    }

    /// So many chunks that the node leads are not served yet.
    pub(crate) fn on_tick(&mut self, now: Time, unserved: usize) {
        if self.0.take_if(|until| unserved == 0 || now >= *until).is_some() {
            stop_asking();
        }
    }
}

/// Without the variable it stays with the host whether there are huge pages.
fn stop_asking() {
    let (variable, value) = ENVIRONMENT;
    if std::env::var(variable).is_ok_and(|set| set.contains(value))
        && let Err(error) = nix::sys::prctl::set_thp_disable(true)
    {
        tracing::debug!(%error, "huge pages stay on");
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

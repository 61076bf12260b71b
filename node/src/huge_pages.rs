//! Huge pages for the start of a node, and only for that.
//!
//! A node with 100,000 replicas touches 400 MB when it starts, and a third of that time would be page faults. The C library
//! asks for huge pages if the environment says so, which has to be before the process begins. Later a request could wait
//! while the kernel makes room for such a page.

/// The variable, and its value. `ashlar dev` sets it for nodes, as does their unit (docs/install.md).
pub const ENVIRONMENT: (&str, &str) = ("GLIBC_TUNABLES", "glibc.malloc.hugetlb=1");

/// The start is over. Without the variable it stays with the host whether there are huge pages.
pub(crate) fn stop_asking() {
    let (variable, value) = ENVIRONMENT;
    if std::env::var(variable).is_ok_and(|set| set.contains(value))
        && let Err(error) = nix::sys::prctl::set_thp_disable(true)
    {
        tracing::debug!(%error, "huge pages stay on");
    }
}

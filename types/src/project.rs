//! Which project owns a volume. Access rights and quotas rest on this rule.

/// The project in the name of a volume: what precedes its first dot.
#[must_use]
pub fn project_of(name: &str) -> Option<&str> {
    name.split_once('.').map(|(project, _)| project).filter(|project| !project.is_empty())
}

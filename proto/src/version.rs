//! The version, commit and feature levels that processes tell each other.

use crate::v1::Build;
use ashlar_types::level::FeatureLevel;
use std::fmt;
use std::sync::OnceLock;

/// Set at run time, so that a new commit does not recompile every crate.
static COMMIT: OnceLock<&'static str> = OnceLock::new();

/// Longest version or commit that is kept of another process.
const TEXT_CHARS_MAX: usize = 64;

impl Build {
    /// Names the commit of this process. Only the first call counts.
    pub fn set_current_commit(commit: &'static str) {
        COMMIT.get_or_init(|| commit);
    }

    /// What this process runs.
    #[must_use]
    pub fn current() -> Self {
        Self {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            commit: COMMIT.get().copied().unwrap_or_default().to_owned(),
            level_min: FeatureLevel::LOWEST.0,
            level_max: FeatureLevel::HIGHEST.0,
        }
    }

    /// What another process runs, cut to a safe size. Releases that report nothing support only level 1.
    #[must_use]
    pub fn reported(build: Option<&Self>) -> Self {
        let Some(build) = build else {
            return Self { level_min: 1, level_max: 1, ..Self::default() };
        };
        let cut =
            |text: &str| text.chars().filter(char::is_ascii_graphic).take(TEXT_CHARS_MAX).collect();
        Self { version: cut(&build.version), commit: cut(&build.commit), ..*build }
    }

    /// Its version and commit as one word.
    #[doc(hidden)]
    #[must_use]
    pub fn word(&self) -> String {
        format!("{}+{}", self.version, self.commit).replace(' ', "-")
    }

    /// Whether it can run in a zone at this level.
    #[must_use]
    pub fn supports(&self, level: FeatureLevel) -> bool {
        (self.level_min..=self.level_max).contains(&level.0)
    }
}

impl fmt::Display for Build {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.version.as_str(), self.commit.as_str()) {
            ("", _) => f.write_str("an earlier release"),
            (version, "") => f.write_str(version),
            (version, commit) => write!(f, "{version} ({commit})"),
        }
    }
}

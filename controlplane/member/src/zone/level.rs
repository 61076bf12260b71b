//! The zone's feature level: who may run at it, and which commands it allows.
//!
//! A member exits when it finds a command that it cannot read, and again at every start. So no such command may be
//! proposed while one of the zone's members could run an earlier release.

use crate::fatal::MemberError;
use crate::time::Now;
use crate::zone::Zone;
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_proto::v1;
use ashlar_types::level::FeatureLevel;

/// The newest command version of 98057294.
const LAST_VERSION_WITHOUT_LEVELS: u16 = 14;

impl Zone {
    /// For what has no command of its own.
    pub(crate) fn check_feature(
        &self,
        feature: ashlar_types::level::Feature,
    ) -> Result<(), ApiError> {
        let why = "this needs a higher feature level: upgrade the zone, then run `ashlar upgrade finalize`";
        self.state
            .level()
            .allows(feature)
            .then_some(())
            .ok_or_else(|| ApiError::new(Reason::UnsupportedVersion, why))
    }

    /// A member must not run in a zone whose level it does not support.
    pub(crate) fn check_own_level(&self) -> Result<(), MemberError> {
        let level = self.state.level();
        if level > FeatureLevel::HIGHEST { Err(MemberError::Level(level)) } else { Ok(()) }
    }

    /// Checks that the zone's level allows a command. One that is older than levels is also allowed if each member says
    /// that it reads it, or if the caller has `vouched` for that.
    pub(crate) fn check_level(
        &self,
        now: Now,
        action: &ZoneAction,
        vouched: bool,
    ) -> Result<(), ApiError> {
        let (needed, version) = (action.level(), action.version());
        let all_read = || vouched || self.raft.all_read(version.into());
        if self.state.level() >= needed || (version <= LAST_VERSION_WITHOUT_LEVELS && all_read()) {
            return Ok(());
        }
        let mut steps = self.member_obstacles(needed, false);
        steps.push("run `ashlar upgrade finalize`".to_owned());
        let text = format!("this needs feature level {needed}: {}", steps.join("; "));
        let reason =
            if self.expects_voters(now) { Reason::NoQuorum } else { Reason::UnsupportedVersion };
        Err(ApiError::new(reason, text))
    }

    pub(crate) fn member_obstacles(&self, level: FeatureLevel, force: bool) -> Vec<String> {
        let of_member = |member: v1::Member| {
            // A member that answers and has not said what it runs is never skipped.
            let build = member.reachable.then(|| v1::Build::reported(member.build.as_ref()));
            obstacle(&format!("member-{}", member.id), build.as_ref(), level, force)
        };
        self.member_views().into_iter().filter_map(of_member).collect()
    }
}

/// Why a process keeps the zone below `level`. It has no `build` if it does not answer.
pub(crate) fn obstacle(
    name: &str,
    build: Option<&v1::Build>,
    level: FeatureLevel,
    force: bool,
) -> Option<String> {
    match build {
        Some(build) => (!build.supports(level)).then(|| format!("{name} runs {build}: upgrade it")),
        None => (!force).then(|| format!("{name} does not answer: start or remove it")),
    }
}

/// Checks that a node can run at the zone's level.
pub(crate) fn check_node_level(build: &v1::Build, level: FeatureLevel) -> Result<(), ApiError> {
    if build.supports(level) {
        return Ok(());
    }
    let remedy = if build.level_max < level.0 {
        "upgrade the node"
    } else {
        "run `ashlar upgrade finalize` with the previous release first"
    };
    let text = format!(
        "the node runs {build}, which does not support the zone's feature level {level}: {remedy}"
    );
    Err(ApiError::new(Reason::UnsupportedVersion, text))
}

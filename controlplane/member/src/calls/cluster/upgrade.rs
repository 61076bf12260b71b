//! The zone's feature level: who may run at it, which commands it allows, and when it may be raised.
//!
//! A member exits when it finds a command that it cannot read, and again at every start. So no such command may be
//! proposed while one of the zone's members could run an earlier release.

use crate::errors::api_error;
use crate::leader::leading;
use crate::{CallStep, Member, MemberError, Now, Reply};
use ashlar_controlplane_core::state::command::ZoneAction;
use ashlar_proto::reason::{ApiError, Reason};
use ashlar_proto::v1;
use ashlar_types::level::FeatureLevel;

/// The newest command version of 98057294.
const LAST_VERSION_WITHOUT_LEVELS: u16 = 14;

impl Member {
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

    /// Sets the level at which a new zone starts, for zones in which earlier releases are to run.
    pub const fn set_initial_level(&mut self, level: FeatureLevel) {
        self.initial_level = level;
    }

    /// The command that gives a new zone its level, unless one of its founding members could not read it.
    pub(crate) fn initial_level_action(&self) -> Option<ZoneAction> {
        let level = self.initial_level;
        let mut builds = self.member_views().into_iter().filter_map(|member| member.build);
        let is_due = level > self.state.level() && builds.all(|build| build.supports(level));
        is_due.then_some(ZoneAction::RaiseLevel { to: level.0.into() })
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

    pub(crate) fn finalize_upgrade(
        &mut self,
        now: Now,
        request: &v1::FinalizeUpgradeRequest,
    ) -> Result<CallStep, ApiError> {
        let (previous, level) = (self.state.level(), FeatureLevel::HIGHEST);
        let reply = Reply::FinalizeUpgrade(v1::FinalizeUpgradeResponse {
            previous_level: previous.0,
            feature_level: level.0,
            dry_run: request.dry_run,
            revision: None,
        });
        if previous == level {
            return Ok(CallStep::Done(reply));
        }
        let mut obstacles = self.member_obstacles(level, request.force);
        let lead = leading(&mut self.lead);
        for node in self.state.nodes().map(|record| record.node) {
            let is_connected = lead.seen.node(node).is_some_and(|seen| seen.connected);
            if !is_connected && lead.seen.is_awaited(now.time, node) {
                return Err(api_error::just_elected());
            }
            let build = lead.processes.build_of(node).filter(|_| is_connected);
            obstacles.extend(obstacle(&node.to_string(), build, level, request.force));
        }
        if !obstacles.is_empty() {
            let text = format!(
                "feature level {level} needs every member and node: {}",
                obstacles.join("; ")
            );
            return Err(ApiError::new(Reason::UnsupportedVersion, text));
        }
        if request.dry_run {
            return Ok(CallStep::Done(reply));
        }
        Ok(CallStep::commit(
            ZoneAction::RaiseLevel { to: level.0.into() },
            |_member, _now, _done| reply,
        ))
    }

    /// A backup may be from before `upgrade finalize`. The node waits until the zone has that level again, because below
    /// it the zone would not follow the node's keys and sizes.
    pub(crate) fn regain_level(&mut self, now: Now, seen: v1::ZoneStamp) -> Result<(), ApiError> {
        let level = FeatureLevel(seen.feature_level).min(FeatureLevel::HIGHEST);
        if level <= self.state.level()
            || self.state.rescued().is_none()
            || !self.member_obstacles(level, true).is_empty()
        {
            return Ok(());
        }
        self.propose(now, ZoneAction::RaiseLevel { to: level.0.into() })?;
        Err(api_error::just_elected())
    }

    fn member_obstacles(&self, level: FeatureLevel, force: bool) -> Vec<String> {
        let of_member = |member: v1::Member| {
            // A member that answers and has not said what it runs is never skipped.
            let build = member.reachable.then(|| v1::Build::reported(member.build.as_ref()));
            obstacle(&format!("member-{}", member.id), build.as_ref(), level, force)
        };
        self.member_views().into_iter().filter_map(of_member).collect()
    }
}

/// Why a process keeps the zone below `level`. It has no `build` if it does not answer.
fn obstacle(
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

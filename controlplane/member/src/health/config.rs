//! The check that all members use the same settings.

use super::warning;
use ashlar_proto::v1;

fn used<'a>(setting: &'a v1::ConfigSetting, file: &'a v1::ConfigFileValue) -> &'a str {
    setting.value.as_ref().or(file.value.as_ref()).unwrap_or(&setting.default_value)
}

pub(super) fn disagreement(status: &v1::GetStatusResponse) -> Option<v1::HealthCheck> {
    // Each host may have its own listener, and its own path to the repository, whose id is compared elsewhere.
    let differs = |setting: &&v1::ConfigSetting| {
        let is_location = setting.default_value.is_empty();
        let values = setting.files.iter().map(|file| used(setting, file));
        let values =
            values.map(|value| if is_location && !value.is_empty() { "some" } else { value });
        !setting.key.ends_with("http_listen") && values.clone().min() != values.max()
    };
    let words = |setting: &v1::ConfigSetting| {
        let each = setting
            .files
            .iter()
            .map(|file| format!("{:?} on member-{}", used(setting, file), file.member));
        format!("{} is {}", setting.key, each.collect::<Vec<_>>().join(", "))
    };
    let found: Vec<String> = status.config.iter().filter(differs).map(words).collect();
    let remedy =
        format!("`ashlar config set KEY VALUE --zone {}` gives all members one value", status.zone);
    (!found.is_empty()).then(|| warning("ZONE_CONFIG", found.join("; "), remedy))
}

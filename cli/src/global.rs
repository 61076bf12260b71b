//! The options that every command accepts.

use crate::render::Format;

/// Options of every command.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct GlobalArgs {
    /// Output format.
    #[arg(short, long, global = true, value_enum, default_value_t = Format::Table)]
    pub(crate) output: Format,
    /// Comma-separated addresses of control-plane members in any zone (default: the `ashlar dev` cluster in
    /// $ASHLAR_DEV_DIR or ./.dev, then `endpoint` in $ASHLAR_CONFIG, ~/.config/ashlar/config.toml or
    /// /etc/ashlar/config.toml).
    #[arg(long, global = true, env = "ASHLAR_ENDPOINT", value_name = "ADDRESS[,...]")]
    pub(crate) endpoint: Option<String>,
    /// Command timeout, in seconds.
    #[arg(long, global = true, value_name = "SECONDS", default_value_t = 10)]
    pub(crate) timeout: u64,
    #[command(flatten)]
    pub(crate) secrets: crate::secrets::SecretArgs,
    /// What the command is about; `zone/names.rs` sets it.
    #[arg(skip)]
    pub(crate) subject: CommandSubject,
}

/// Decides which member is called first.
#[derive(Debug, Clone, Default)]
pub(crate) enum CommandSubject {
    /// The endpoints keep their order, because it chooses the zone of a command that names none.
    #[default]
    Region,
    /// A volume in any zone.
    Volume,
    Zone(String),
}

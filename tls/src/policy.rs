//! What a process has last heard from its zone about whom to trust. It is saved, so it holds without a control plane.

use crate::invalid;
use std::collections::BTreeMap;
use std::str::FromStr;
use std::{fmt, io};

const FIRST_LINE: &str = "ashlar policy 1";

/// The content of the file `policy`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TrustPolicy {
    /// The zone is moving to TLS, and connections without it still have every right.
    pub allows_plain: bool,
    /// By name, when it was revoked. A name that ends with `/` stands for all that begin with it.
    pub revoked: BTreeMap<String, u64>,
    /// Whom to ask for the next policy.
    pub members: Vec<String>,
}

impl TrustPolicy {
    /// Whether the holder of this name, who was let in at that time, has been revoked since.
    #[must_use]
    pub fn revokes(&self, name: &str, since_millis: u64) -> bool {
        let groups = name.match_indices('/').filter_map(|(at, _)| name.get(..=at));
        groups
            .chain([name])
            .any(|name| self.revoked.get(name).is_some_and(|at| since_millis <= *at))
    }

    /// The earliest time that no revocation covers.
    #[must_use]
    pub fn after_all(&self) -> u64 {
        self.revoked.values().max().map_or(1, |at| at.saturating_add(1))
    }

    /// Adds revocations. None is ever dropped, whatever a restored or new control plane knows.
    pub fn revoke(&mut self, revoked: impl IntoIterator<Item = (String, u64)>) {
        for (name, at_millis) in revoked {
            let known = self.revoked.entry(name).or_default();
            *known = at_millis.max(*known);
        }
    }
}

impl fmt::Display for TrustPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{FIRST_LINE}\nplain {}", self.allows_plain)?;
        self.members.iter().try_for_each(|address| writeln!(f, "member {address}"))?;
        self.revoked.iter().try_for_each(|(name, at)| writeln!(f, "revoked {name} {at}"))
    }
}

impl FromStr for TrustPolicy {
    type Err = io::Error;

    fn from_str(text: &str) -> io::Result<Self> {
        let (mut policy, mut lines) = (Self::default(), text.lines());
        if lines.next() != Some(FIRST_LINE) {
            return Err(invalid(format!("policy does not begin with `{FIRST_LINE}`")));
        }
        for line in lines {
            match line.split(' ').collect::<Vec<_>>()[..] {
                ["plain", allows] => policy.allows_plain = allows == "true",
                ["member", address] => policy.members.push(address.to_owned()),
                ["revoked", name, at] if let Ok(at) = at.parse() => {
                    policy.revoke([(name.to_owned(), at)])
                }
                _ => return Err(invalid(format!("policy has the malformed line {line:?}"))),
            }
        }
        Ok(policy)
    }
}

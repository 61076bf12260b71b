//! The parts of a certificate's name: `ROLE/NAME`, `client/PROJECT/NAME`, `node/ZONE/NUMBER` or `member/ZONE/NUMBER`.
//!
//! A name that ends with `/` is a *group*: in revocations and tokens, it stands for all names that begin with it.
//! This module refuses no text, because records and requests also hold groups and names of later releases.
//! `Subject` in `tls/src/identity.rs` decides which names a certificate may have.

use alloc::format;
use alloc::string::String;
use core::fmt;

/// The first part of a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Sees everything but the content of volumes.
    Viewer,
    /// Uses volumes and snapshots: all, or those of its project.
    Client,
    /// Runs the zone.
    Operator,
    /// Also decides who has access.
    Admin,
    /// A storage node.
    Node,
    /// A member of a control plane. It passes on the calls of all others.
    Member,
}

impl Role {
    const ALL: [Self; 6] =
        [Self::Viewer, Self::Client, Self::Operator, Self::Admin, Self::Node, Self::Member];
    /// The roles whose names have a zone and a number.
    pub const SERVERS: [Self; 2] = [Self::Member, Self::Node];

    const fn word(self) -> &'static str {
        match self {
            Self::Viewer => "viewer",
            Self::Client => "client",
            Self::Operator => "operator",
            Self::Admin => "admin",
            Self::Node => "node",
            Self::Member => "member",
        }
    }

    /// The group of all names with this role.
    #[must_use]
    pub fn group(self) -> String {
        format!("{self}/")
    }

    /// The group of the clients in a project, or of the nodes or members in a zone.
    #[must_use]
    pub fn group_in(self, project_or_zone: impl fmt::Display) -> String {
        format!("{self}/{project_or_zone}/")
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.word())
    }
}

/// The name of a certificate or of a group, in its parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CertificateName<'a> {
    role: Option<Role>,
    /// What is between the first two slashes, if there are two.
    project_or_zone: Option<&'a str>,
    /// What follows the last slash, if there is one.
    last: Option<&'a str>,
}

impl<'a> CertificateName<'a> {
    /// Splits any text.
    #[must_use]
    pub fn decode(name: &'a str) -> Self {
        let parts = name.split_once('/');
        Self {
            role: parts.and_then(|(word, _)| Role::ALL.into_iter().find(|it| it.word() == word)),
            project_or_zone: parts.and_then(|(_, rest)| Some(rest.split_once('/')?.0)),
            last: name.rsplit_once('/').map(|(_, last)| last),
        }
    }

    /// `None` unless the name begins with a role and a slash.
    #[must_use]
    pub const fn role(self) -> Option<Role> {
        self.role
    }

    /// Whether the name has this role.
    #[must_use]
    pub fn is(self, role: Role) -> bool {
        self.role == Some(role)
    }

    /// Whether it names nodes or members.
    #[must_use]
    pub fn is_server(self) -> bool {
        self.role.is_some_and(|role| Role::SERVERS.contains(&role))
    }

    /// Whether it stands for all names that begin with it.
    #[must_use]
    pub fn is_group(self) -> bool {
        self.last == Some("")
    }

    /// The project that a client is confined to.
    #[must_use]
    pub fn project(self) -> Option<&'a str> {
        self.project_or_zone.filter(|_| self.is(Role::Client))
    }

    /// The zone of a node or member.
    #[must_use]
    pub fn zone(self) -> Option<&'a str> {
        self.project_or_zone.filter(|_| self.is_server())
    }

    /// The holder's own name or number, without its role, project and zone.
    #[must_use]
    pub const fn holder(self) -> Option<&'a str> {
        self.last
    }

    /// The holder as a process of its zone: `node-7` for `node/a/7`. `None` for a name with only two parts.
    #[must_use]
    pub fn process(self) -> Option<String> {
        self.project_or_zone?;
        Some(format!("{}-{}", self.role?, self.last?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_released_names_and_groups_keep_their_parts() {
        use Role::{Admin, Client, Member, Node, Operator, Viewer};
        for (text, role, project, zone, holder) in [
            ("viewer/eve", Some(Viewer), None, None, Some("eve")),
            ("operator/bob", Some(Operator), None, None, Some("bob")),
            ("admin/a/b", Some(Admin), None, None, Some("b")),
            ("client/web", Some(Client), None, None, Some("web")),
            ("client/shop/web", Some(Client), Some("shop"), None, Some("web")),
            ("client/shop/", Some(Client), Some("shop"), None, Some("")),
            ("node/a/7", Some(Node), None, Some("a"), Some("7")),
            ("member/a/", Some(Member), None, Some("a"), Some("")),
            ("member/", Some(Member), None, None, Some("")),
            ("member", None, None, None, None),
            ("nodes/a/7", None, None, None, Some("7")),
        ] {
            let name = CertificateName::decode(text);
            assert_eq!((name.role(), name.project(), name.zone()), (role, project, zone), "{text}");
            assert_eq!((name.holder(), name.is_group()), (holder, text.ends_with('/')), "{text}");
        }
        assert_eq!([Client.group(), Node.group_in("a")], ["client/", "node/a/"]);
        let process = |name| CertificateName::decode(name).process();
        assert_eq!((process("node/a/7").as_deref(), process("admin/ada")), (Some("node-7"), None));
    }
}

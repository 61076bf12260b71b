//! Names, roles, and what each role may do.

use crate::CertificateTerms;
use ashlar_types::certificate::{CertificateName, Role};
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

/// What a caller must be allowed to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permission {
    /// Nothing: the call proves its right by a token.
    Enrol,
    /// Find zones and members, and keep its own certificate.
    Locate,
    /// See volumes and snapshots.
    List,
    /// See the state of the zone.
    View,
    /// Read or write the content of volumes.
    Attach,
    /// Create, change and delete volumes and snapshots.
    Provision,
    /// Change nodes and limits, or give up data.
    Operate,
    /// Change members and access, and get the zone's keys.
    Administer,
    /// Speak as a member.
    Member,
}

/// Whom a certificate names: `ROLE/NAME`, `client/PROJECT/NAME`, `node/ZONE/NUMBER` or `member/ZONE/NUMBER`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subject {
    role: Role,
    name: String,
}

impl Subject {
    /// A storage node.
    pub fn node(zone: impl fmt::Display, number: u32) -> Self {
        Self { role: Role::Node, name: format!("{}{number}", Role::Node.group_in(zone)) }
    }

    /// A member of a control plane.
    pub fn member(zone: impl fmt::Display, number: u64) -> Self {
        Self { role: Role::Member, name: format!("{}{number}", Role::Member.group_in(zone)) }
    }

    /// Its role.
    #[must_use]
    pub const fn role(&self) -> Role {
        self.role
    }

    /// The whole name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The project that it is confined to.
    #[must_use]
    pub fn project(&self) -> Option<&str> {
        CertificateName::decode(&self.name).project()
    }

    fn has(&self, permission: Permission) -> bool {
        use Role::{Admin, Client, Member, Node, Operator};
        match permission {
            Permission::Enrol | Permission::Locate => true,
            Permission::List => self.role != Node,
            Permission::View => self.role != Node && self.project().is_none(),
            Permission::Attach | Permission::Provision => {
                matches!(self.role, Client | Operator | Admin | Member)
            }
            Permission::Operate => matches!(self.role, Operator | Admin | Member),
            Permission::Administer => matches!(self.role, Admin | Member),
            Permission::Member => self.role == Member,
        }
    }
}

impl FromStr for Subject {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let is_word = |word: &str, others: &[u8]| {
            (1..=64).contains(&word.len())
                && word.bytes().all(|byte| byte.is_ascii_alphanumeric() || others.contains(&byte))
        };
        let is_process = |zone: &str, number: &str| {
            zone.parse::<ashlar_types::ZoneId>().is_ok()
                && number.parse::<u64>().is_ok_and(|read| read.to_string() == number)
        };
        let parts: Vec<&str> = name.splitn(4, '/').collect();
        let role = CertificateName::decode(name).role().filter(|role| match (role, &parts[..]) {
            (Role::Viewer | Role::Client | Role::Operator | Role::Admin, [_, _]) => true,
            // The dot ends a project's name in those of its volumes.
            (Role::Client, [_, project, _]) => is_word(project, b"_-"),
            (Role::Node | Role::Member, [_, zone, number]) => is_process(zone, number),
            _ => false,
        });
        let role = role.filter(|_| parts.iter().all(|part| is_word(part, b"._-@"))).ok_or(
            "write viewer/NAME, client/NAME, client/PROJECT/NAME, operator/NAME, admin/NAME, node/ZONE/NUMBER or \
             member/ZONE/NUMBER. A NAME has up to 64 of a-z A-Z 0-9 . _ - @; a PROJECT has no . or @",
        )?;
        Ok(Self { role, name: name.to_owned() })
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

/// Who is at the other end of a connection.
#[derive(Clone, Debug)]
pub enum Principal {
    /// Whoever reaches a process that does not require TLS.
    Anybody,
    /// The holder of a valid certificate.
    Certified(Arc<CertificateTerms>),
    /// Nobody who is trusted, for this reason. With its certificate, if that has merely expired.
    Stranger(Arc<str>, Option<Arc<CertificateTerms>>),
}

impl Principal {
    /// Whom its certificate names.
    #[must_use]
    pub fn subject(&self) -> Option<&Subject> {
        if let Self::Certified(terms) = self { Some(&terms.subject) } else { None }
    }

    /// The project that it is confined to.
    #[must_use]
    pub fn project(&self) -> Option<&str> {
        self.subject()?.project()
    }

    /// Whether the volume with this name is within its project, if it has one.
    #[must_use]
    pub fn owns(&self, name: &str) -> bool {
        self.project()
            .is_none_or(|project| ashlar_types::project::project_of(name) == Some(project))
    }

    /// Checks a permission.
    ///
    /// # Errors
    /// Why it is denied.
    pub fn may(&self, permission: Permission) -> Result<(), String> {
        self.check(
            permission == Permission::Enrol,
            |subject| subject.has(permission),
            "may not do this",
        )
    }

    /// Checks that it is who it claims to be.
    ///
    /// # Errors
    /// Why it is not believed.
    pub fn is(&self, claimed: &Subject) -> Result<(), String> {
        self.check(false, |subject| subject == claimed, format_args!("is not {claimed}"))
    }

    fn check(
        &self,
        is_open: bool,
        holds: impl Fn(&Subject) -> bool,
        otherwise: impl fmt::Display,
    ) -> Result<(), String> {
        match self {
            Self::Stranger(why, _) if !is_open => Err(why.to_string()),
            Self::Certified(terms) if !holds(&terms.subject) => {
                Err(format!("{} {otherwise}", terms.subject))
            }
            _ => Ok(()),
        }
    }
}

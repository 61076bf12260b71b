//! The content of `ca.crt`, and how it changes while an authority is replaced.
//!
//! The step and the former authorities are comment lines, which other programs and earlier releases skip.

use crate::certificate::common_name;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use std::fmt;

const STEP: &str = "# step ";
const REPLACES: &str = "# replaces ";

/// How far the replacement of an authority is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RotationStage {
    /// There is one authority.
    Done,
    /// Both are trusted, and the old one signs.
    Trusting,
    /// Both are trusted, and the new one signs.
    Signing,
}

impl RotationStage {
    /// Each replacement takes three steps.
    #[must_use]
    pub const fn of(step: u64) -> Self {
        match step % 3 {
            0 => Self::Done,
            1 => Self::Trusting,
            _ => Self::Signing,
        }
    }
}

/// The authorities that are trusted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuthorityList {
    /// It only rises, so a restored zone cannot bring an old authority back.
    pub step: u64,
    /// The names of those that no longer sign.
    replaced: Vec<String>,
    /// Name and PEM of each.
    trusted: Vec<(String, String)>,
}

impl AuthorityList {
    /// Skips what is no certificate.
    #[must_use]
    pub fn read(text: &str) -> Self {
        let comments = |word| text.lines().filter_map(move |line| line.strip_prefix(word));
        let certificate = |part: &str| {
            let pem = part.get(part.find("-----BEGIN CERTIFICATE-----")?..)?;
            let der = CertificateDer::from_pem_slice(pem.as_bytes()).ok()?;
            let (_, parsed) = x509_parser::parse_x509_certificate(&der).ok()?;
            Some((common_name(parsed.subject()), pem.to_owned()))
        };
        Self {
            step: comments(STEP).find_map(|step| step.parse().ok()).unwrap_or(0),
            replaced: comments(REPLACES).map(str::to_owned).collect(),
            trusted: text
                .split_inclusive("-----END CERTIFICATE-----")
                .filter_map(certificate)
                .collect(),
        }
    }

    /// Whether the certificates of this authority must be renewed.
    #[must_use]
    pub fn has_replaced(&self, name: &str) -> bool {
        self.replaced.iter().any(|known| known == name)
    }

    /// The same for the text of a list, without the cost of reading its certificates.
    #[must_use]
    pub fn replaces(text: &str, name: &str) -> bool {
        text.lines().any(|line| line.strip_prefix(REPLACES) == Some(name))
    }

    fn knows(&self, name: &str) -> bool {
        self.has_replaced(name) || self.trusted.iter().any(|(known, _)| known == name)
    }

    /// Whether `earlier` is of the same installation.
    #[must_use]
    pub fn follows(&self, earlier: &Self) -> bool {
        earlier.trusted.iter().any(|(name, _)| self.knows(name))
    }

    /// Adds the authorities that an operator has put into `own`.
    pub(crate) fn with_others_of(mut self, mut own: Self) -> Self {
        own.trusted.retain(|(name, _)| !self.knows(name));
        self.trusted.extend(own.trusted);
        self
    }

    /// Ends a replacement after its first step, with the old authority.
    #[must_use]
    pub fn abandoned(mut self) -> Self {
        self.replaced.extend(self.trusted.get(1).map(|(name, _)| name.clone()));
        self.trusted.truncate(1);
        Self { step: self.step + 2, ..self }
    }

    /// The list of the next step. Only the first step of a replacement uses `new`, the next authority's certificate.
    #[must_use]
    pub fn advanced(mut self, new: &str) -> Self {
        self.step += 1;
        match RotationStage::of(self.step) {
            RotationStage::Trusting => {
                self.trusted.truncate(1);
                self.trusted.extend(Self::read(new).trusted);
            }
            RotationStage::Signing => {
                self.replaced.extend(self.trusted.first().map(|(name, _)| name.clone()));
                self.trusted.reverse();
            }
            RotationStage::Done => self.trusted.truncate(1),
        }
        self
    }
}

impl fmt::Display for AuthorityList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.trusted.iter().try_for_each(|(_, pem)| writeln!(f, "{pem}"))?;
        self.replaced.iter().try_for_each(|name| writeln!(f, "{REPLACES}{name}"))?;
        writeln!(f, "{STEP}{}", self.step)
    }
}

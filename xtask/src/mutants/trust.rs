//! Mutants of the checks of TLS, tokens and revocations.

use super::Mutant;
use super::check::MutantCheck;

const TLS: &[MutantCheck] = &[MutantCheck::Unit { folder: "tls", name: "tests::" }];
const ZONE: &[MutantCheck] =
    &[MutantCheck::Cores { folder: "controlplane/core", name: "controlplane::shared" }];

pub(super) const MUTANTS: &[Mutant] = &[
    Mutant {
        rule: "no nonce of TLS is used twice",
        changes: &[("tls/src/session/records.rs", "&self.iv, «self.records - 1»", "0")],
        noticed_by: TLS,
    },
    Mutant {
        rule: "a key of TLS is replaced before it wears out",
        changes: &[(
            "tls/src/session/records.rs",
            "self.sending.records >= RECORDS_PER_KEY",
            "false",
        )],
        noticed_by: TLS,
    },
    Mutant {
        rule: "a revoked certificate is refused",
        changes: &[(
            "tls/src/handshake.rs",
            "let is_revoked = «policy.revokes(terms.subject.name(), terms.since_millis)»",
            "false",
        )],
        noticed_by: TLS,
    },
    Mutant {
        rule: "a client's certificate is checked against the authorities",
        changes: &[(
            "tls/src/handshake.rs",
            "keys.clients.verify_client_cert(first, others, at).map(drop)",
            "Ok(())",
        )],
        noticed_by: TLS,
    },
    Mutant {
        rule: "a server's certificate is checked against the authorities",
        changes: &[("tls/src/handshake.rs", "verify_server(first, others, &roots, at)", "Ok(())")],
        noticed_by: TLS,
    },
    Mutant {
        rule: "only a member is believed to be one",
        changes: &[("tls/src/handshake.rs", "expect(&peer).map_err(invalid)?", "()")],
        noticed_by: TLS,
    },
    Mutant {
        rule: "plain TCP is refused unless the zone allows it",
        changes: &[("tls/src/handshake.rs", "let peer = if «policy.allows_plain»", "true")],
        noticed_by: TLS,
    },
    Mutant {
        rule: "a revocation ends open connections",
        changes: &[(
            "tls/src/standing.rs",
            "!self.credentials.policy().revokes(terms.subject.name(), terms.since_millis)",
            "true",
        )],
        noticed_by: TLS,
    },
    Mutant {
        rule: "a replaced certificate ends the connections that showed it",
        changes: &[("tls/src/standing.rs", "proof.is_dialled && is_replaced", "false")],
        noticed_by: TLS,
    },
    Mutant {
        rule: "a dropped authority ends its connections",
        changes: &[("tls/src/standing.rs", "then.authorities == now.authorities", "true")],
        noticed_by: TLS,
    },
    Mutant {
        rule: "a token ends with its maker",
        changes: &[("tls/src/token.rs", "|| «may_be_maker(name)»", "false")],
        noticed_by: TLS,
    },
    Mutant {
        rule: "an old authority does not come back",
        changes: &[("tls/src/credentials.rs", "new.step <= own.step", "false")],
        noticed_by: TLS,
    },
    Mutant {
        rule: "a token for one use serves one host",
        changes: &[(
            "controlplane/core/src/state/trust.rs",
            "earlier.token_secret != new.token_secret",
            "false",
        )],
        noticed_by: ZONE,
    },
    Mutant {
        rule: "a token ends with a certificate that it has got",
        changes: &[("controlplane/core/src/state/trust.rs", "self.revokes(earlier)", "false")],
        noticed_by: ZONE,
    },
    Mutant {
        rule: "a zone keeps the first authorities of a step",
        changes: &[("controlplane/core/src/state/trust.rs", "own.step < new.step", "true")],
        noticed_by: ZONE,
    },
];

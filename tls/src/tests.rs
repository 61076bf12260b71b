//! Handshakes between two ends on loopback.

mod openssl;
mod records;

use crate::handshake::Securable;
use crate::*;
use std::io;
use std::time::Duration;
use tempfile::TempDir;
use tokio::net::{TcpListener, TcpStream};

const HOUR: Duration = Duration::from_secs(3_600);

struct Party(TempDir, Credentials);

impl Party {
    fn plain() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let credentials = Credentials::open(folder.path().into(), false);
        Self(folder, credentials)
    }

    fn named(authority: &CertificateAuthority, name: &str) -> Self {
        let party = Self::plain();
        party.equip(authority, name, false);
        party
    }

    fn folder(&self) -> TlsFolder {
        TlsFolder(self.0.path().into())
    }

    fn equip(&self, authority: &CertificateAuthority, name: &str, allows_plain: bool) {
        let terms = CertificateTerms::new(
            name.parse().unwrap(),
            vec!["127.0.0.1".into(), "host.example".into()],
        );
        authority
            .equip(&self.folder(), terms, &TrustPolicy { allows_plain, ..Default::default() })
            .unwrap();
        self.1.reload();
    }
}

/// Both ends of a connection to a member: the caller's, and the member's.
async fn meet(
    client: &Credentials,
    server: &Credentials,
) -> io::Result<(SecuredStream, SecuredStream)> {
    meet_as(client, server).await
}

type PolledLink = (TcpStream, LinkProtection);

async fn link(client: &Credentials, server: &Credentials) -> (PolledLink, PolledLink) {
    meet_as(client, server).await.unwrap()
}

async fn meet_as<C: Securable, S: Securable>(
    client: &Credentials,
    server: &Credentials,
) -> io::Result<(C, S)> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let dial = async || {
        let tcp = TcpStream::connect(listener.local_addr()?).await?;
        if client.is_plain() {
            tcp.writable().await?;
            tcp.try_write(b"plain")?;
        }
        Ok(tcp)
    };
    let accept = async { server.accept_as(listener.accept().await?.0, None).await };
    tokio::try_join!(client.connect_as(|peer| peer.may(Permission::Member), dial), accept)
}

async fn refusal(client: &Credentials, server: &Credentials) -> String {
    meet(client, server).await.map_or_else(
        |error| error.to_string(),
        |(_, near)| near.peer().may(Permission::Locate).unwrap_err(),
    )
}

#[tokio::test]
async fn each_side_knows_the_other_or_says_why_not() {
    let [ours, foreign] = [(); 2].map(|()| CertificateAuthority::generate().unwrap());
    let (member, client) =
        (Party::named(&ours, "member/a/1"), Party::named(&ours, "client/shop/web"));
    let (_far, near) = meet(&client.1, &member.1).await.unwrap();
    assert_eq!(near.peer().project(), Some("shop"));
    assert!(
        near.peer().owns("shop.db")
            && !near.peer().owns("shopping.db")
            && !near.peer().owns("shop")
    );
    assert_eq!(refusal(&Credentials::default(), &member.1).await, "TLS is required");
    assert!(
        refusal(&member.1, &client.1).await.contains("client/shop/web may not"),
        "only members serve"
    );
    let impostor = Party::named(&foreign, "member/a/1");
    assert!(refusal(&client.1, &impostor.1).await.contains("unknown authority"));
    impostor.folder().write(TlsFile::Authorities, &ours.certificates).unwrap();
    assert!(refusal(&impostor.1, &member.1).await.contains("unknown authority"));
}

#[tokio::test]
async fn a_token_trusts_only_a_member_of_its_own_authority() {
    let [ours, foreign] = [(); 2].map(|()| CertificateAuthority::generate().unwrap());
    let pinned = Credentials::pinned(
        &JoinToken::read(&ours.sign_token(JoinToken::new(String::new(), vec![], HOUR))).unwrap(),
    );
    let [member, impostor] =
        [&ours, &foreign].map(|authority| Party::named(authority, "member/a/1"));
    ours.save(&member.folder()).unwrap();
    assert_eq!(refusal(&pinned, &member.1).await, "no certificate was shown");
    let own = impostor.folder().read(TlsFile::Certificate).unwrap().unwrap();
    impostor.folder().write(TlsFile::Certificate, &(own + &ours.certificates)).unwrap();
    assert!(
        refusal(&pinned, &impostor.1).await.contains("unknown authority"),
        "it can show our authority, but not use it"
    );
}

#[test]
fn a_token_cannot_be_changed_and_ends() {
    let (authority, mut policy) =
        (CertificateAuthority::generate().unwrap(), TrustPolicy::default());
    let text =
        authority.sign_token(JoinToken::new("client/shop/".into(), vec!["a:1".into()], HOUR));
    let token = authority.check_token(&text, &policy).unwrap();
    let covers = |name: &str| token.covers(&name.parse().unwrap());
    assert!(covers("client/shop/x") && !covers("client/shop") && !covers("admin/x"));
    for at in 0..text.len() {
        let changed = format!(
            "{}{}{}",
            &text[..at],
            if &text[at..=at] == "A" { "B" } else { "A" },
            &text[at + 1..]
        );
        assert!(
            authority.check_token(&changed, &policy).is_err()
                && authority.check_token(&text[..at], &policy).is_err()
        );
    }
    let over = authority.sign_token(JoinToken::new(String::new(), vec![], Duration::ZERO));
    assert_eq!(authority.check_token(&over, &policy).unwrap_err(), "the token has expired");
    policy.revoke([(JoinToken::REVOKED_AS.to_owned(), now_millis())]);
    assert_eq!(authority.check_token(&text, &policy).unwrap_err(), "the token is revoked");
}

#[tokio::test]
async fn a_revocation_ends_connections_and_covers_renewals_but_not_a_new_enrolment() {
    let authority = CertificateAuthority::generate().unwrap();
    let (member, client) =
        (Party::named(&authority, "member/a/1"), Party::named(&authority, "client/shop/web"));
    let (_, mut near) = link(&client.1, &member.1).await.1;
    let terms = client.1.own().unwrap().unwrap();
    assert_eq!((terms.life, terms.hosts.len(), terms.is_due()), (CERTIFICATE_LIFE, 2, false));
    let revoked = [("client/shop/".to_owned(), terms.since_millis)].into();
    member.1.adopt(|policy| policy.revoked = revoked).unwrap();
    assert!(!near.holds());
    client.folder().write(TlsFile::Certificate, &authority.sign(&terms).unwrap()).unwrap();
    let restarted = Credentials::open(member.0.path().into(), true);
    assert!(refusal(&client.1, &restarted).await.contains("is revoked"));
    let anew = CertificateTerms { since_millis: terms.since_millis + 1, ..terms };
    client.folder().write(TlsFile::Certificate, &authority.sign(&anew).unwrap()).unwrap();
    assert!(meet(&client.1, &restarted).await.unwrap().1.peer().subject().is_some());
}

#[tokio::test]
async fn a_plain_connection_ends_at_each_step_to_tls_and_there_is_no_way_back() {
    let (authority, member) = (CertificateAuthority::generate().unwrap(), Party::plain());
    let connect = async || link(&Credentials::default(), &member.1).await.1.1;
    let mut first = connect().await;
    member.equip(&authority, "member/a/1", true);
    let mut second = connect().await;
    assert!(!first.holds() && second.holds() && member.1.plain_peers().len() == 1);
    member.1.adopt(|policy| policy.allows_plain = false).unwrap();
    assert!(!second.holds());
    drop(second);
    assert!(member.1.plain_peers().is_empty());
    member.folder().write(TlsFile::Key, "half").unwrap();
    assert!(member.1.own().unwrap().is_some());
    assert!(Credentials::open(member.0.path().into(), false).own().is_err());
    std::fs::remove_dir_all(member.0.path()).unwrap();
    assert!(
        !member.1.allows_plain() && !Credentials::open(member.0.path().into(), true).allows_plain()
    );
}

#[test]
fn names_have_one_spelling() {
    for name in [
        "admin",
        "admin/",
        "admin/a/b",
        "root/a",
        "node/a/01",
        "node/a",
        "client/a.b/c",
        "client/a/b/c",
        "admin/a?renews",
        "viewer/a b",
    ] {
        assert!(name.parse::<Subject>().is_err(), "{name}");
    }
    assert_eq!("node/a/1".parse(), Ok(Subject::node("a", 1)));
}

#[test]
fn a_renewal_does_not_replace_the_certificate_of_a_newer_key() {
    let authority = CertificateAuthority::generate().unwrap();
    let party = Party::named(&authority, "client/a");
    let late = authority.sign(&party.1.own().unwrap().unwrap()).unwrap();
    party.equip(&authority, "client/a", false);
    party.1.take_renewal(&late).unwrap();
    Credentials::open(party.folder().0, true).own().unwrap();
}

#[test]
fn a_token_ends_with_whoever_may_have_made_it() {
    let authority = CertificateAuthority::generate().unwrap();
    let holds = |scope: &str, bound_to: &str, revoked: &str| {
        let token =
            JoinToken { bound_to: bound_to.into(), ..JoinToken::new(scope.into(), vec![], HOUR) };
        let policy = TrustPolicy {
            revoked: [(revoked.into(), token.since_millis)].into(),
            ..Default::default()
        };
        authority.check_token(&authority.sign_token(token), &policy).is_ok()
    };
    assert!(holds("console", "viewer/ada", "viewer/ad") && holds("", "", "viewer/ada"));
    assert!(
        !holds("console", "viewer/ada", "viewer/ada") && !holds("console", "viewer/ada", "viewer/")
    );
    assert!(!holds("client/", "", "admin/ada") && !holds("", "a", "member/a/2"));
}

#[tokio::test]
async fn a_connection_outlives_a_renewal_but_not_a_new_certificate() {
    let authority = CertificateAuthority::generate().unwrap();
    let [member, client] = ["member/a/1", "client/a"].map(|name| Party::named(&authority, name));
    let mut far = link(&client.1, &member.1).await.0.1;
    let own = client.1.own().unwrap().unwrap();
    // As a member would sign it whose clock is far behind.
    let short = authority.sign(&CertificateTerms { life: HOUR, ..own.clone() }).unwrap();
    client.1.take_renewal(&short).unwrap();
    assert_eq!(client.1.own().unwrap().unwrap().expires_millis, own.expires_millis);
    let foreign = CertificateAuthority::generate().unwrap().sign(&own).unwrap();
    assert!(client.1.take_renewal(&foreign).is_err() && far.holds());
    client.equip(&authority, "client/a", false);
    assert!(!far.holds());
}

#[tokio::test]
async fn an_authority_is_replaced_step_by_step_and_never_comes_back() {
    let [old, new, company] = [(); 3].map(|()| CertificateAuthority::generate().unwrap());
    let [member, client] = ["member/a/1", "client/a"].map(|name| Party::named(&old, name));
    member
        .folder()
        .write(TlsFile::Authorities, &(old.certificates.clone() + &company.certificates))
        .unwrap();
    let mut near = link(&client.1, &member.1).await.1.1;
    let trusting = AuthorityList::read(&old.certificates).advanced(&new.certificates);
    let signing = trusting.clone().advanced("");
    let [trusting, done, signing] =
        [trusting, signing.clone().advanced(""), signing].map(|list| list.to_string());
    for party in [&member, &client] {
        party.1.take_authorities(&trusting, None).unwrap();
    }
    member.1.take_authorities(&signing, Some(&new.key)).unwrap();
    assert!(member.1.take_authorities(&done, None).is_err(), "it would lock itself out");
    let renewed = member.1.authority().unwrap().sign(&member.1.own().unwrap().unwrap());
    member.1.take_renewal(&renewed.unwrap()).unwrap();
    assert!(near.holds());
    member.1.take_authorities(&done, None).unwrap();
    assert!(!near.holds());
    member.1.take_authorities(&signing, None).unwrap();
    assert!(refusal(&client.1, &member.1).await.contains("unknown authority"));
    assert!(member.1.authorities().to_string().contains(&company.certificates));
}

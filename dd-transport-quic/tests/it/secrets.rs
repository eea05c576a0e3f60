//! Tests that errors and `Debug` output never reveal keys, tokens or secrets.

use std::error::Error;

use dd_transport_quic::{
    Authority, Enrolment, EnrolmentOptions, Identity, IdentityFolder, JoinToken, TokenOptions,
};

use crate::node::{Node, cluster, config, id, soon};

/// Extracts the private scalar from a PKCS#8 P-256 key. The surrounding data also appears in the
/// certificate.
fn secret_part(key: &str) -> String {
    let lines = key.lines().filter(|line| !line.starts_with('-'));
    lines.collect::<String>()[48..90].to_owned()
}

/// Returns `true` if `text` contains 8 consecutive bytes of `secret` as text, decimal or hex.
fn shows(text: &str, secret: &str) -> bool {
    secret.as_bytes().windows(8).any(|piece| {
        let numbers: Vec<_> = piece.iter().map(u8::to_string).collect();
        let hex: String = piece.iter().map(|byte| format!("{byte:02x}")).collect();
        text.contains(std::str::from_utf8(piece).unwrap())
            || text.contains(&numbers.join(", "))
            || text.to_lowercase().contains(&hex)
    })
}

fn said(error: &dyn Error) -> String {
    let source = error.source().map(said).unwrap_or_default();
    format!("{error} {error:?} {source}")
}

#[test]
fn parse_errors_do_not_echo_their_input() {
    let authority = Authority::new(&cluster()).unwrap();
    let issued = authority.issue(&id("a")).unwrap();
    let (ca, certificate, key) = (
        authority.certificate_pem(),
        issued.certificate_pem(),
        issued.key_pem(),
    );
    let secret = secret_part(key);
    assert!(shows(key, &secret) && shows(&format!("{:?}", key.as_bytes()), &secret));
    let damaged = [
        key[..key.len() - 20].to_owned(),
        key[..key.len() - 20].replace('\n', " "),
        key[5..].to_owned(),
        key.replace("-----\n", "----\n"),
        key.replace("-----\n", "-----"),
        key.replace("PRIVATE", "ENCRYPTED PRIVATE"),
        key.replace('M', "!"),
        key.replacen('\n', "\nx: ", 2),
        key.lines().nth(1).unwrap().to_owned(),
        key.to_owned(),
    ];
    for text in &damaged {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("identity.key"), text).unwrap();
        let kept = IdentityFolder::new(folder.path()).identity();
        let file = folder.path().join("identity.key");
        let errors: [Option<Box<dyn Error>>; 8] = [
            Identity::from_pem(ca, certificate, text)
                .err()
                .map(Into::into),
            Identity::from_pem(ca, text, key).err().map(Into::into),
            Identity::from_pem(text, certificate, key)
                .err()
                .map(Into::into),
            Authority::from_pem(ca, text).err().map(Into::into),
            Authority::from_pem(text, text).err().map(Into::into),
            text.parse::<JoinToken>().err().map(Into::into),
            JoinToken::from_file(&file).err().map(Into::into),
            kept.err().map(Into::into),
        ];
        let errors: Vec<_> = errors.into_iter().flatten().collect();
        assert!(errors.len() >= 5, "{}", errors.len());
        for error in errors {
            let said = said(error.as_ref());
            assert!(!shows(&said, &secret), "{said}");
        }
    }
}

#[tokio::test]
async fn debug_output_omits_secrets() {
    let authority = Authority::new(&cluster()).unwrap();
    let issued = authority.issue(&id("a")).unwrap();
    let token = authority.token(TokenOptions::new("*".parse().unwrap()));
    let token = token.unwrap();
    let identity = Identity::from_pem(
        authority.certificate_pem(),
        issued.certificate_pem(),
        issued.key_pem(),
    );
    let identity = identity.unwrap();
    let shown = format!("{authority:?} {issued:?} {token:?} {identity:?}");
    let node = Node::with(identity, config());
    let shown = format!(
        "{shown} {:?} {:?}",
        node.transport,
        node.transport.renewal()
    );
    let (_, authority_key) = authority.to_pem();
    let listen = "127.0.0.1:0".parse().unwrap();
    let service = Enrolment::serve(authority, listen, EnrolmentOptions::default());
    let shown = format!("{shown} {:?}", service.unwrap());
    // Pass the token in place of the address.
    let swapped = soon(Identity::enrol(token.as_str(), &token, None)).await;
    let dev = Identity::dev(&cluster(), &id("a"), "an old secret").unwrap();
    let shown = format!("{shown} {} {dev:?}", said(&swapped.unwrap_err()));
    let keys = [issued.key_pem(), &authority_key].map(secret_part);
    // Only the MAC at the end of a token is secret.
    let mac = &token.as_str()[token.as_str().len() - 40..];
    for secret in [&keys[0], &keys[1], mac] {
        assert!(!shows(&shown, secret), "{shown}");
    }
    assert!(!shown.contains("an old secret"), "{shown}");
}

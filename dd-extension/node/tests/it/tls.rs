//! Certificates for Redis clients.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use dd_extension::Authority;

use crate::commands::{as_json, ask};
use crate::import::{FIXTURE, import, start_node};
use crate::program::{ALONE, run, wait_until};

fn paths<const N: usize>(folder: &Path, names: [&str; N]) -> [String; N] {
    names.map(|name| folder.join(name).to_str().unwrap().to_owned())
}

/// Checks `server.pem` in `folder` as strictly as Python's TLS does, if OpenSSL is installed.
fn verify_with_openssl(folder: &Path) {
    let version = Command::new("openssl").arg("version").output();
    if !version.is_ok_and(|output| output.stdout.starts_with(b"OpenSSL")) {
        assert!(std::env::var_os("CI").is_none(), "CI needs OpenSSL");
        return eprintln!("SKIPPED: a check that needs OpenSSL");
    }
    let output = Command::new("openssl")
        .args(["verify", "-x509_strict", "-CAfile", "ca.pem", "server.pem"])
        .current_dir(folder)
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
}

/// Imports into the node at `address`, trusting the file `trusted`. Returns all output.
fn import_trusting(address: &str, trusted: &str, more: &[&str]) -> String {
    let options = [FIXTURE, "--to", address, "--tls-ca", trusted];
    import(&[&options, more].concat(), Stdio::null()).1
}

fn check(certificate: &str, key: &str) -> (bool, String) {
    let redis = [
        "--redis=127.0.0.1:0",
        "--redis-cert",
        certificate,
        "--redis-key",
        key,
    ];
    run(&[&["check"], &ALONE[..], &redis].concat())
}

#[test]
fn the_status_and_check_report_an_expired_redis_certificate() {
    let folder = tempfile::tempdir().unwrap();
    let [data, certificate, key] = paths(folder.path(), ["data", "redis.pem", "redis.key"]);
    let authority = Authority::new(&"shop".parse().unwrap()).unwrap();
    // Certificates are backdated by an hour, which counts towards their lifetime.
    let install = |seconds| {
        let issued = authority.issue_for(&"a".parse().unwrap(), Duration::from_secs(seconds));
        let issued = issued.unwrap();
        fs::write(&certificate, issued.certificate_pem()).unwrap();
        fs::write(&key, issued.key_pem()).unwrap();
    };
    install(0);
    let (mut node, _) = start_node(&[
        "--data",
        &data,
        "--redis-cert",
        &certificate,
        "--redis-key",
        &key,
    ]);
    wait_until("check fails", || {
        check(&certificate, &key).1.contains("has expired")
    });
    for (seconds, state, line) in [
        (
            0,
            "over",
            "CRITICAL: the Redis certificate of a has expired",
        ),
        (
            600,
            "ends soon",
            "WARNING: the Redis certificate of a expires",
        ),
        (86_400, "valid", "OK: "),
    ] {
        install(seconds);
        assert!(node.ask("renew").starts_with("ok "));
        let status = as_json(Path::new(&data), &["status"]);
        assert_eq!(status["redis_certificate"], state);
        assert_ne!(
            status["redis_certificate_until_ms"],
            status["certificate_until_ms"]
        );
        let printed = ask(Path::new(&data), &["status", "--check"]).stdout;
        let printed = String::from_utf8(printed).unwrap();
        assert!(printed.starts_with(line), "{printed}");
    }
    assert!(check(&certificate, &key).0);
}

#[test]
fn certs_issues_and_renews_a_redis_certificate_which_may_have_byte_order_marks() {
    let folder = tempfile::tempdir().unwrap();
    let out = folder.path().to_str().unwrap();
    let certs = |more: &[&str]| run(&[&["certs", "--out", out, "--redis"], more].concat());
    assert!(certs(&["localhost:6379"]).1.contains("not a host name"));
    assert!(certs(&["localhost"]).0);
    assert!(certs(&["127.0.0.1"]).1.contains("--replace"));
    let redis = folder.path().join("redis");
    let files = paths(&redis, ["ca.pem", "server.pem", "server.key"]);
    let [ca, certificate, key] = &files;
    let authority = fs::read(ca).unwrap();
    assert!(certs(&["localhost", "127.0.0.1", "--replace"]).0);
    assert_eq!(fs::read(ca).unwrap(), authority);
    verify_with_openssl(&redis);
    for file in &files {
        let text = fs::read_to_string(file).unwrap();
        fs::write(file, format!("\u{feff}{text}")).unwrap();
    }
    let (_node, address) = start_node(&["--redis-cert", certificate, "--redis-key", key]);
    let printed = import_trusting(&format!("rediss://{address}"), ca, &[]);
    assert!(printed.contains("imported: "), "{printed}");
    let printed = import_trusting(&address, ca, &["--tls-name", "other"]);
    assert!(printed.contains("Give --tls-name"), "{printed}");
}

#[test]
fn import_trusts_only_the_self_signed_certificate_that_it_is_given() {
    let folder = tempfile::tempdir().unwrap();
    for name in ["own", "other"] {
        // Like `openssl req -x509`, which marks the certificate as a CA and gives it no DNS name.
        let mut params = rcgen::CertificateParams::default();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        params
            .distinguished_name
            .push(rcgen::DnType::CommonName, "localhost");
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let path = folder.path().join(name);
        let certificate = params.self_signed(&key).unwrap();
        fs::write(path.with_extension("pem"), certificate.pem()).unwrap();
        fs::write(path.with_extension("key"), key.serialize_pem()).unwrap();
    }
    let [own, key, other] = paths(folder.path(), ["own.pem", "own.key", "other.pem"]);
    let (_node, address) = start_node(&["--redis-cert", &own, "--redis-key", &key]);
    let printed = import_trusting(&address, &own, &[]);
    assert!(printed.contains("imported: "), "{printed}");
    let printed = import_trusting(&address, &other, &[]);
    assert!(printed.contains("if it is self-signed"), "{printed}");
}

#[test]
fn a_version_1_certificate_is_explained() {
    let folder = tempfile::tempdir().unwrap();
    let [certificate, key] = paths(folder.path(), ["redis.pem", "redis.key"]);
    fs::write(&certificate, VERSION_1).unwrap();
    let authority = Authority::new(&"shop".parse().unwrap()).unwrap();
    fs::write(&key, authority.to_pem().1).unwrap();
    let (success, errors) = check(&certificate, &key);
    assert!(!success && errors.contains("X.509 version 1"), "{errors}");
}

/// From `openssl x509 -req` without extensions, which OpenSSL before 3.2 signs as version 1.
const VERSION_1: &str = "\
-----BEGIN CERTIFICATE-----
MIIBIjCByQIUAaQCF1G8UyEw5FddZsvI8aiQFdEwCgYIKoZIzj0EAwIwFDESMBAG
A1UEAwwJbG9jYWxob3N0MB4XDTI2MTIyOTIwMzIyOVoXDTI3MDEyODIwMzIyOVow
FDESMBAGA1UEAwwJbG9jYWxob3N0MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAE
jjpKr7pNGFPycG9hgoAAsu2/LX3EVSBUTyEus5EGRZPl4Pg0ascHl7hQ4GGn20Bu
WhLKsrR1noZMLIScPa234jAKBggqhkjOPQQDAgNIADBFAiEAx/gqkyjpB6wprX94
d6No4osdOBEMnhtZWxhB7wXKyNMCICqFHACoIJW+0xafxR6LRpuumY3OxCVHOLuM
L2A0a4xE
-----END CERTIFICATE-----
";

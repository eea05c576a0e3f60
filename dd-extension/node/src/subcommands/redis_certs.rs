//! Issues the TLS certificate for Redis clients. This is `dd-node certs --redis`.
//!
//! Its authority is separate from the cluster's, so that no choice of host names can produce the
//! certificate of a node, and so that it also works for a cluster with a shared secret.

use std::fs;
use std::io::{self, Write};
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, date_time_ymd,
};
use rustls::pki_types::ServerName;

use crate::error::Failure;

/// Lifetimes in days, the same as for the cluster's certificates.
const AUTHORITY_DAYS: u64 = 3652;
const SERVER_DAYS: u64 = 365;
/// How far certificates are backdated, to tolerate clients with slow clocks.
const BACKDATE: Duration = Duration::from_secs(60 * 60);
/// Permissions of keys and of other files.
const PRIVATE: u32 = 0o600;
const PUBLIC: u32 = 0o644;

/// Writes `server.pem` and `server.key` for `hosts` to `folder`. Creates the authority there, as
/// `ca.pem` and `ca.key`, unless it exists.
pub(super) fn issue(folder: &Path, hosts: &[String], replace: bool) -> Result<(), Failure> {
    let is_valid = |host: &str| ServerName::try_from(host.trim_start_matches("*.")).is_ok();
    if let Some(host) = hosts.iter().find(|host| !is_valid(host)) {
        let why = "is not a host name or IP address: leave out any scheme, port and brackets";
        return Err(format!("{host:?} {why}").into());
    }
    let [certificate, key] = ["server.pem", "server.key"].map(|name| folder.join(name));
    if !replace && (certificate.exists() || key.exists()) {
        let folder = folder.display();
        return Err(
            format!("{folder} already has a certificate: overwrite it with --replace").into(),
        );
    }
    fs::create_dir_all(folder).map_err(|error| format!("{}: {error}", folder.display()))?;
    write(&folder.join(".gitignore"), "*\n", PUBLIC)?;
    let authority = authority(folder)?;
    let mut params = params("dd Redis server", hosts, SERVER_DAYS)?;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    params.use_authority_key_identifier_extension = true;
    let pair = generate_key()?;
    let signed = params.signed_by(&pair, &authority)?;
    write(&key, &pair.serialize_pem(), PRIVATE)?;
    write(&certificate, &signed.pem(), PUBLIC)?;
    eprintln!(
        "Start the nodes with --redis-cert {} --redis-key {}, and give clients {}. Keep ca.key \
         secret: you need it to renew the certificate within a year.",
        certificate.display(),
        key.display(),
        folder.join("ca.pem").display()
    );
    Ok(())
}

/// Loads or creates the authority in `folder`.
fn authority(folder: &Path) -> Result<Issuer<'static, KeyPair>, Failure> {
    let [certificate, key] = ["ca.pem", "ca.key"].map(|name| folder.join(name));
    if !key.exists() && !certificate.exists() {
        write(&key, &generate_key()?.serialize_pem(), PRIVATE)?;
    }
    let unusable = |error: &dyn std::error::Error| {
        let key = key.display();
        format!("{key}: {error}. Restore it, or create a new authority with another --out")
    };
    let pem = fs::read_to_string(&key).map_err(|error| unusable(&error))?;
    // Discard the error, which may quote the key.
    let pair =
        KeyPair::from_pem(&pem).map_err(|_| unusable(&rcgen::Error::CouldNotParseKeyPair))?;
    let mut params = params("dd Redis authority", &[], AUTHORITY_DAYS)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    if !certificate.exists() {
        write(&certificate, &params.self_signed(&pair)?.pem(), PUBLIC)?;
    }
    Ok(Issuer::new(params, pair))
}

/// Generates a P-256 key, like those of the nodes. The default of `rcgen` depends on its version.
fn generate_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
}

fn params(subject: &str, hosts: &[String], days: u64) -> Result<CertificateParams, Failure> {
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, subject);
    let seconds = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
    let now = date_time_ymd(1970, 1, 1) + Duration::from_secs(seconds);
    params.not_before = now - BACKDATE;
    params.not_after = now + Duration::from_secs(days * 24 * 60 * 60);
    Ok(params)
}

/// Replaces the file at `path` atomically, because a running node may be watching it.
fn write(path: &Path, text: &str, mode: u32) -> Result<(), Failure> {
    let replace = || -> io::Result<()> {
        let mut file = tempfile::NamedTempFile::new_in(path.parent().unwrap_or(path))?;
        #[cfg(unix)]
        file.as_file()
            .set_permissions(std::os::unix::fs::PermissionsExt::from_mode(mode))?;
        #[cfg(not(unix))]
        let _ = mode;
        file.write_all(text.as_bytes())?;
        file.as_file().sync_all()?;
        file.persist(path)?;
        Ok(())
    };
    replace().map_err(|error| format!("{}: {error}", path.display()).into())
}

//! Lenient parsing of PEM and token files.
//!
//! Editors, shells and environment variables often mangle these. We accept line breaks replaced by
//! spaces or a literal `\n`, byte-order marks, UTF-16, indentation, and text around the blocks.
//! Errors never quote the contents, which may be a private key.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

/// Maximum file size in bytes, far more than a key and its certificates need.
const MAX_FILE: u64 = 1024 * 1024;
/// Maximum number of certificates per input. Enough for a CA rotation or a short chain.
const MAX_CERTIFICATES: usize = 16;
/// Maximum length of a block label, such as `ENCRYPTED PRIVATE KEY`.
const MAX_LABEL: usize = 40;

/// Label of a PKCS#8 key block. Older key formats prefix it with another word.
pub(crate) const KEY: &str = "PRIVATE KEY";
/// Label of a certificate block.
pub(crate) const CERTIFICATE: &str = "CERTIFICATE";
const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";
const DASHES: &str = "-----";
const BYTE_ORDER_MARK: char = '\u{feff}';

const NOT_TEXT: &str = "it is not text; if it is DER, convert a certificate with `openssl x509 -inform der -in FILE \
     -out FILE.pem`, or a key with `openssl pkey -inform der -in FILE -out FILE.pem`";
const ENCRYPTED: &str = "it is encrypted with a passphrase; decrypt it with `openssl pkey -in FILE -out DECRYPTED`, \
     and make sure that only you can read the new file";
const OPENSSH: &str = "it is an SSH key; provide the key that was issued with the certificate";

/// Reads and decodes the text file at `path`.
pub(crate) fn read(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    let mut file = File::open(path)?.take(MAX_FILE + 1);
    file.read_to_end(&mut bytes)?;
    let invalid = |why: &str| io::Error::new(io::ErrorKind::InvalidData, why);
    if bytes.len() as u64 > MAX_FILE {
        return Err(invalid("it is larger than 1 MiB; is it the right file?"));
    }
    decode(&bytes).ok_or_else(|| invalid(NOT_TEXT))
}

/// Decodes UTF-8 or UTF-16, and strips any byte-order mark and surrounding whitespace.
fn decode(bytes: &[u8]) -> Option<String> {
    let utf16 = |of: fn([u8; 2]) -> u16| {
        let pairs = bytes.as_chunks().0.iter().copied().map(of);
        String::from_utf16(&pairs.collect::<Vec<_>>()).ok()
    };
    // The content is ASCII, so zero bytes identify UTF-16 even without a byte-order mark.
    let text = match bytes {
        [0xff, 0xfe, ..] | [1..=0xff, 0, ..] => utf16(u16::from_le_bytes),
        [0xfe, 0xff, ..] | [0, 1..=0xff, ..] => utf16(u16::from_be_bytes),
        _ => String::from_utf8(bytes.to_vec()).ok(),
    }?;
    Some(trim(&text).to_owned())
}

/// Strips byte-order marks, control characters and whitespace from both ends of `text`.
pub(crate) fn trim(text: &str) -> &str {
    text.trim_matches(|c: char| c == BYTE_ORDER_MARK || c.is_whitespace() || c.is_control())
}

/// Parses all certificates in `text`. Fails if there are none.
pub(crate) fn certificates(text: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    let blocks = blocks(text)?;
    let found: Vec<_> = blocks.iter().filter(|b| b.label == CERTIFICATE).collect();
    if found.is_empty() {
        return Err(match blocks.first() {
            Some(block) if block.label.ends_with(KEY) => {
                "it is a private key, but a certificate is expected; check whether the two were \
                 swapped"
                    .to_owned()
            }
            Some(block) => format!("it contains no certificate, but a {}", block.label),
            None => no_block(text, "certificate"),
        });
    }
    if found.len() > MAX_CERTIFICATES {
        return Err(format!("it has more than {MAX_CERTIFICATES} certificates"));
    }
    found.into_iter().map(Block::read).collect()
}

/// Parses the first private key in `text`.
pub(crate) fn private_key(text: &str) -> Result<PrivateKeyDer<'static>, String> {
    let blocks = blocks(text)?;
    let Some(key) = blocks.iter().find(|block| block.label.ends_with(KEY)) else {
        return Err(match blocks.first() {
            Some(block) if block.label == CERTIFICATE => {
                "it is a certificate, but a private key is expected; check whether the two were \
                 swapped"
                    .to_owned()
            }
            Some(block) => format!("it contains no private key, but a {}", block.label),
            None => no_block(text, "private key"),
        });
    };
    if key.encrypted || key.label.starts_with("ENCRYPTED") {
        return Err(ENCRYPTED.to_owned());
    }
    if key.label.starts_with("OPENSSH") {
        return Err(OPENSSH.to_owned());
    }
    key.read()
}

fn no_block(text: &str, what: &str) -> String {
    if trim(text).is_empty() {
        "it is empty".to_owned()
    } else if crate::identity::join_token::is_token(text) {
        format!("it is a token; provide the {what} instead")
    } else {
        format!("it contains no {what}: expected a line that begins with {BEGIN}")
    }
}

/// Encodes `der` as a PEM block with the given `label`.
pub(crate) fn encode(label: &str, der: &[u8]) -> String {
    Block {
        label,
        body: STANDARD.encode(der),
        encrypted: false,
    }
    .text()
}

/// A PEM block. Does not implement `Debug`, because it may contain a key.
struct Block<'t> {
    label: &'t str,
    /// The base64 content, with whitespace removed.
    body: String,
    /// Whether the block uses legacy (pre-PKCS#8) encryption.
    encrypted: bool,
}

impl Block<'_> {
    /// Formats the block as canonical PEM.
    fn text(&self) -> String {
        let Self { label, body, .. } = self;
        let mut text = format!("{BEGIN}{label}{DASHES}\n");
        for (at, character) in body.char_indices() {
            if at > 0 && at % 64 == 0 {
                text.push('\n');
            }
            text.push(character);
        }
        text + &format!("\n{END}{label}{DASHES}\n")
    }

    fn read<T: PemObject>(&self) -> Result<T, String> {
        // Discard the parser's error, which could quote the contents.
        T::from_pem_slice(self.text().as_bytes())
            .map_err(|_| "its contents are corrupt; copy the whole file again".to_owned())
    }
}

fn blocks(text: &str) -> Result<Vec<Block<'_>>, String> {
    let mut blocks = Vec::new();
    let mut rest = text;
    while let Some((_, begun)) = rest.split_once(BEGIN) {
        let truncated =
            || "it has a BEGIN line but no END line; copy the whole file again".to_owned();
        let (label, begun) = begun.split_once(DASHES).ok_or_else(truncated)?;
        let is_label = |c: char| c.is_ascii_uppercase() || c.is_ascii_digit() || c == ' ';
        if label.len() > MAX_LABEL || !label.chars().all(is_label) {
            return Err(format!("a line that begins with {BEGIN} is malformed"));
        }
        let (body, ended) = begun.split_once(END).ok_or_else(truncated)?;
        let ended = ended.strip_prefix(label).ok_or_else(truncated)?;
        rest = ended.strip_prefix(DASHES).ok_or_else(truncated)?;
        // Treat escaped line breaks as whitespace. Base64 never contains a backslash, so this
        // cannot corrupt the body.
        let body = body.replace("\\r", " ").replace("\\n", " ");
        blocks.push(Block {
            label,
            encrypted: body.contains(",ENCRYPTED"),
            body: body.split_whitespace().collect(),
        });
    }
    Ok(blocks)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Authority;

    fn pair() -> (String, String) {
        let authority = Authority::new(&"shop".parse().unwrap()).unwrap();
        let issued = authority.issue(&"a".parse().unwrap()).unwrap();
        (
            issued.certificate_pem().to_owned(),
            issued.key_pem().to_owned(),
        )
    }

    /// Returns variants of `text`, mangled in the ways that we accept.
    fn forms(text: &str) -> Vec<(&'static str, Vec<u8>)> {
        let utf16 = |of: fn(u16) -> [u8; 2], mark: &str| -> Vec<u8> {
            let text = format!("{mark}{text}");
            text.encode_utf16().flat_map(of).collect()
        };
        let indented: String = text.lines().map(|l| format!("    {l}\n\n")).collect();
        vec![
            ("as it is", text.into()),
            ("spaces", text.replace('\n', " ").into()),
            ("literal", text.replace('\n', "\\n").into()),
            ("literal CRLF", text.replace('\n', "\\r\\n").into()),
            ("no line breaks", text.replace('\n', "").into()),
            (
                "quoted",
                format!("\"{}\"", text.replace('\n', "\\n")).into(),
            ),
            ("CRLF", text.replace('\n', "\r\n").into()),
            ("mark", format!("\u{feff}{text}").into()),
            ("indented", indented.into()),
            (
                "text before",
                format!("Bag Attributes\n  x: 1\n{text}").into(),
            ),
            ("text after", format!("{text}\n\n\nthe end").into()),
            ("UTF-16", utf16(u16::to_le_bytes, "\u{feff}")),
            ("UTF-16 BE", utf16(u16::to_be_bytes, "\u{feff}")),
            ("UTF-16, no mark", utf16(u16::to_le_bytes, "")),
        ]
    }

    #[test]
    fn mangled_pem_is_accepted() {
        let (certificate, key) = pair();
        let read = PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap();
        for (form, bytes) in forms(&key) {
            let again = private_key(&decode(&bytes).unwrap());
            assert!(again.as_ref() == Ok(&read), "{form}: {:?}", again.err());
        }
        let read = CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap();
        for (form, bytes) in forms(&certificate.repeat(2)) {
            let again = certificates(&decode(&bytes).unwrap());
            assert_eq!(again, Ok(vec![read.clone(), read.clone()]), "{form}");
        }
        assert_eq!(encode(CERTIFICATE, &read), certificate.replace('\r', ""));
    }

    #[test]
    fn errors_say_what_was_found_instead() {
        let (certificate, key) = pair();
        let as_label = |label: &str| key.replace(KEY, label);
        let old = key.replacen('\n', "\nProc-Type: 4,ENCRYPTED\nDEK-Info: x,1\n\n", 1);
        let cases = [
            (certificate.clone(), "it is a certificate"),
            (as_label("ENCRYPTED PRIVATE KEY"), "openssl pkey"),
            (old, "openssl pkey"),
            (as_label("OPENSSH PRIVATE KEY"), "SSH"),
            (as_label("PUBLIC KEY"), "but a PUBLIC KEY"),
            (String::new(), "empty"),
            ("ddjoin_AAAA".to_owned(), "it is a token"),
            ("hello".to_owned(), "begins with -----BEGIN"),
            (key[..key.len() / 2].to_owned(), "no END line"),
            (
                key.replace("-----BEGIN PRIVATE KEY-----", "-----BEGIN "),
                "malformed",
            ),
            (key.replacen("M", "?", 1), "corrupt"),
        ];
        for (text, why) in cases {
            let error = private_key(&text).unwrap_err();
            assert!(error.contains(why), "{why}: {error}");
        }
        let error = certificates(&key).unwrap_err();
        assert!(error.contains("it is a private key"), "{error}");
        let error = certificates(&certificate.repeat(17)).unwrap_err();
        assert!(error.contains("more than 16"), "{error}");
    }

    #[test]
    fn errors_for_binary_and_oversized_files_are_specific() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("a.der");
        std::fs::write(&path, [0x30, 0x82, 0xff, 0xff]).unwrap();
        let error = read(&path).unwrap_err().to_string();
        assert!(error.contains("openssl x509 -inform der"), "{error}");
        std::fs::write(&path, vec![b' '; 2 * 1024 * 1024]).unwrap();
        let error = read(&path).unwrap_err().to_string();
        assert!(error.contains("larger than 1 MiB"), "{error}");
    }

    #[test]
    fn a_stray_control_character_after_a_token_is_ignored() {
        assert_eq!(decode(b"ddjoin_abc\r\n\x1a").as_deref(), Some("ddjoin_abc"));
    }
}

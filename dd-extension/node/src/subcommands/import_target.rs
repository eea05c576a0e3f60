//! Parses the `--to` option of `import`. Errors never quote it, because it may contain a password.

const DEFAULT_PORT: u16 = 6379;
const EXPECTED: &str = "\
    --to must be HOST:PORT, or a URL such as redis://user:password@host:6379 without parameters";

/// The node to import into.
pub(super) struct Target {
    /// The host and port, without credentials.
    pub(super) address: String,
    pub(super) user: Option<Vec<u8>>,
    pub(super) password: Option<Vec<u8>>,
    pub(super) needs_tls: bool,
}

impl Target {
    /// Parses `HOST:PORT` or `redis[s]://[[USER:]PASSWORD@]HOST[:PORT][/0]`, as `redis-cli` does.
    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        let (scheme, rest) = text.split_once("://").unwrap_or(("", text));
        let needs_tls = match &*scheme.to_ascii_lowercase() {
            "" | "redis" | "valkey" => false,
            "rediss" | "valkeys" => true,
            _ => return Err(EXPECTED),
        };
        if rest
            .rsplit('/')
            .next()
            .is_some_and(|end| end.contains("?password="))
        {
            return Err(EXPECTED);
        }
        let (credentials, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        let (user, password) = credentials.split_once(':').unwrap_or(("", credentials));
        let (address, database) = rest.split_once('/').unwrap_or((rest, ""));
        match database {
            "" | "0" => {}
            _ if database.parse::<u64>().is_ok() => {
                return Err(
                    "each key is imported into its own database: remove the number from --to",
                );
            }
            _ => return Err(EXPECTED),
        }
        let port = address.rsplit_once(':').filter(|_| !address.ends_with(']'));
        let address = match port {
            _ if address.is_empty() || address.contains(['?', '#']) => return Err(EXPECTED),
            Some((host, port)) if !host.is_empty() && port.parse::<u16>().is_ok() => {
                address.to_owned()
            }
            None if !scheme.is_empty() => format!("{address}:{DEFAULT_PORT}"),
            _ => return Err(EXPECTED),
        };
        let decoded = |text: &str| (!text.is_empty()).then(|| percent_decode(text));
        Ok(Self {
            address,
            user: decoded(user),
            password: decoded(password),
            needs_tls,
        })
    }

    /// Returns the host name or IP address, without brackets.
    pub(super) fn host(&self) -> &str {
        let host = self.address.rsplit_once(':').map_or("", |(host, _)| host);
        host.trim_matches(['[', ']'])
    }
}

/// Decodes `%XX` escapes, and keeps any other `%`.
fn percent_decode(text: &str) -> Vec<u8> {
    let mut parts = text.split('%');
    let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        let escape = part
            .split_at_checked(2)
            .filter(|(digits, _)| !digits.starts_with('+'))
            .and_then(|(digits, rest)| Some((u8::from_str_radix(digits, 16).ok()?, rest)));
        let (byte, rest) = escape.unwrap_or((b'%', part));
        bytes.push(byte);
        bytes.extend_from_slice(rest.as_bytes());
    }
    bytes
}

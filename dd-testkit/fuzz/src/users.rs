//! The users file.

use std::fs;

use dd_redis::RedisConfig;
use tempfile::NamedTempFile;

/// Users with every kind of rule. We have no encoder for this file, which people write.
const LINES: &[&str] = &[
    "# Comment\r\nuser default off\r\n",
    "user app on >secret >old <old ~app:* %R~a %W~b %RW~c &news:* +@all -@dangerous -get\n",
    "user probe on nopass resetpass allkeys resetkeys allchannels resetchannels +client|id\n",
    "user other reset db=0,15 alldbs resetdbs allcommands nocommands sanitize-payload (+get)\n",
];

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let hashed = format!("user hashed #{0} !{0}\n", "0f".repeat(32));
    let mut seeds = Vec::new();
    for line in LINES.iter().copied().chain([hashed.as_str()]) {
        let marked = format!("\u{feff}{line}");
        seeds.push(marked.encode_utf16().flat_map(u16::to_le_bytes).collect());
        seeds.push(marked.encode_utf16().flat_map(u16::to_be_bytes).collect());
        seeds.extend([marked.into_bytes(), line.into()]);
    }
    seeds
}

pub(crate) fn run(input: &[u8]) {
    let file = NamedTempFile::new().expect("a temporary file can be created");
    fs::write(&file, input).expect("the temporary file can be written");
    if let Err(error) = RedisConfig::default().users_file(file.path()) {
        let message = error.to_string();
        assert!(!message.contains("secret"), "quotes the file: {message}");
    }
}

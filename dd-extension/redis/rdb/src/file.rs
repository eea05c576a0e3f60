//! Reads the records of a snapshot file, such as `dump.rdb`, from start to end.

use std::io::{self, BufReader, Read};

use dd_redis_types::number::integer;

use crate::decode::{Sink, decode, skip_key_metadata, skip_module_data};
use crate::input::Input;
use crate::{CHECKSUM_LEN, Dialect, FormatError, Refusal, checksum, kind};

/// The opcodes that introduce the records of an RDB file other than keys.
pub(crate) mod opcode {
    pub(crate) const ENTERPRISE_IDLE_TIME: u8 = 107;
    pub(crate) const ENTERPRISE_SLOT: u8 = 121;
    pub(crate) const DRAGONFLY_FLAGS: u8 = 220;
    pub(crate) const SLOT_SIZES: u8 = 244;
    pub(crate) const FUNCTIONS: u8 = 245;
    pub(crate) const MODULE_STATE: u8 = 247;
    pub(crate) const IDLE_TIME: u8 = 248;
    pub(crate) const FREQUENCY: u8 = 249;
    pub(crate) const PROPERTY: u8 = 250;
    pub(crate) const DATABASE_SIZES: u8 = 251;
    pub(crate) const DEADLINE_MILLIS: u8 = 252;
    pub(crate) const DEADLINE_SECONDS: u8 = 253;
    pub(crate) const DATABASE: u8 = 254;
    pub(crate) const END: u8 = 255;
}

/// The first RDB version that ends with a checksum.
const FIRST_VERSION_WITH_CHECKSUM: u16 = 5;
/// Size in bytes of the marker that ends a snapshot which `redis-cli --rdb` wrote to a pipe.
const TRANSFER_MARKER_LEN: usize = 40;
/// Dragonfly pads its files with arbitrary bytes to a multiple of this size.
const PADDED_SIZE: u64 = 4096;
/// The flag with which Dragonfly announces four more bytes, the flags of a memcached client.
const HAS_MEMCACHED_FLAGS: u32 = 2;
/// Maximum length in bytes of the names and values of the properties that we read.
const MAX_PROPERTY_LEN: u64 = 32;

/// What a snapshot says about itself, before its first key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Origin {
    /// When the snapshot was taken, in seconds since the Unix epoch.
    pub taken: Option<u64>,
    /// Whether it is the base of an append-only file, whose later writes are stored as commands.
    pub is_aof_base: bool,
}

/// A key read from the snapshot. Its value comes next in the file.
#[derive(Debug)]
pub struct Key {
    /// The number of the key's database.
    pub database: u64,
    /// The name of the key.
    pub name: Vec<u8>,
    /// The expiry time in milliseconds since the Unix epoch.
    pub deadline: Option<i64>,
    type_byte: u8,
}

/// A reader that counts the bytes that it reads and computes their checksum.
struct Checked<R> {
    source: BufReader<R>,
    offset: u64,
    sum: u64,
}

impl<R: Read> Read for Checked<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.source.read(buffer)?;
        self.offset += len as u64;
        self.sum = checksum(self.sum, &buffer[..len]);
        Ok(len)
    }
}

/// A snapshot file that is being read. Calls of [`next_key`](Self::next_key) and
/// [`value`](Self::value) must alternate.
pub struct Snapshot<R> {
    input: Input<Checked<R>>,
    dialect: Dialect,
    version: u16,
    database: u64,
    /// When and why the snapshot was taken. Known after the first call of `next_key`.
    pub origin: Origin,
    /// Whether the key before the latest call of `next_key` has members with their own TTLs. KeyDB
    /// writes those after the value.
    pub previous_has_member_ttls: bool,
    /// The number of function libraries that were skipped so far.
    pub function_libraries: u64,
    /// Whether the file ended with a checksum. Only known once the end is reached.
    pub has_checksum: bool,
}

impl<R: Read> Snapshot<R> {
    /// Reads the file's header.
    pub fn open(source: R) -> Result<Self, FormatError> {
        let mut input = Input(Checked {
            source: BufReader::new(source),
            offset: 0,
            sum: 0,
        });
        let header = input.array::<9>()?;
        let (dialect, digits) = match &header {
            [b'R', b'E', b'D', b'I', b'S', digits @ ..] => (Dialect::Redis, &digits[..]),
            [b'V', b'A', b'L', b'K', b'E', b'Y', digits @ ..] => (Dialect::Valkey, &digits[..]),
            [b'*', b'1'..=b'9', ..] => return Err(FormatError::AppendOnly),
            _ => return Err(FormatError::NotRdb),
        };
        let version = String::from_utf8_lossy(digits).parse();
        Ok(Self {
            input,
            dialect,
            version: version.map_err(|_| FormatError::NotRdb)?,
            database: 0,
            origin: Origin::default(),
            previous_has_member_ttls: false,
            function_libraries: 0,
            has_checksum: false,
        })
    }

    /// Returns the number of bytes that were read.
    pub fn offset(&self) -> u64 {
        self.input.0.offset
    }

    /// Reads up to the next value. At the end, verifies the checksum and returns `None`.
    pub fn next_key(&mut self) -> Result<Option<Key>, FormatError> {
        self.previous_has_member_ttls = false;
        let (input, mut deadline) = (&mut self.input, None);
        let type_byte = loop {
            match input.byte()? {
                opcode::END => return self.finish().map(|()| None),
                opcode::DATABASE => self.database = input.number()?,
                opcode::DEADLINE_MILLIS => deadline = Some(input.millis()?),
                opcode::DEADLINE_SECONDS => {
                    deadline = Some(i64::from(i32::from_le_bytes(input.array()?)) * 1000);
                }
                opcode::DATABASE_SIZES => input.skip_numbers(2)?,
                opcode::SLOT_SIZES => input.skip_numbers(3)?,
                opcode::IDLE_TIME | opcode::ENTERPRISE_IDLE_TIME | opcode::ENTERPRISE_SLOT => {
                    input.skip_numbers(1)?;
                }
                opcode::DRAGONFLY_FLAGS => {
                    if u32::from_le_bytes(input.array()?) & HAS_MEMCACHED_FLAGS != 0 {
                        input.array::<4>()?;
                    }
                }
                opcode::FREQUENCY => _ = input.byte()?,
                opcode::PROPERTY => {
                    let name = input.short_string(MAX_PROPERTY_LEN)?;
                    let value = integer(&input.short_string(MAX_PROPERTY_LEN)?);
                    match &name[..] {
                        b"ctime" => self.origin.taken = value.and_then(|at| at.try_into().ok()),
                        b"aof-base" | b"aof-preamble" => self.origin.is_aof_base = value == Some(1),
                        b"keydb-subexpire-key" => self.previous_has_member_ttls = true,
                        _ => {}
                    }
                }
                opcode::FUNCTIONS => {
                    input.skip_string()?;
                    self.function_libraries += 1;
                }
                opcode::MODULE_STATE => {
                    input.skip_numbers(1)?;
                    skip_module_data(input)?;
                }
                kind::KEY_METADATA if self.dialect == Dialect::Redis => skip_key_metadata(input)?,
                type_byte @ (..=kind::ARRAY | kind::KEYDB_CRON_JOB) => break type_byte,
                unknown => return Err(FormatError::UnknownType(unknown)),
            }
        };
        let header = input.string_header()?;
        if header.is_too_long() {
            return Err(FormatError::Damaged("a key is longer than 64 MiB"));
        }
        Ok(Some(Key {
            database: self.database,
            name: input.string_body(header)?,
            deadline,
            type_byte,
        }))
    }

    /// Passes the value of `key` to `sink`. If the value can't be stored, skips the rest of it and
    /// returns the reason.
    pub fn value<S: Sink>(&mut self, key: &Key, sink: &mut S) -> Result<Option<Refusal>, S::Error> {
        decode(&mut self.input, self.dialect, key.type_byte, sink)
    }

    fn finish(&mut self) -> Result<(), FormatError> {
        if self.version >= FIRST_VERSION_WITH_CHECKSUM {
            let expected = self.input.0.sum;
            let stored = u64::from_le_bytes(self.input.array::<CHECKSUM_LEN>()?);
            // With `rdbchecksum no`, Redis writes zeros.
            self.has_checksum = stored != 0;
            if self.has_checksum && stored != expected {
                return Err(FormatError::Damaged("wrong checksum"));
            }
        }
        let mut rest = Vec::new();
        let source = &mut self.input.0.source;
        source.take(PADDED_SIZE).read_to_end(&mut rest)?;
        let is_marker = rest.len() == TRANSFER_MARKER_LEN && rest.iter().all(u8::is_ascii_hexdigit);
        let padded_len = self.offset().next_multiple_of(PADDED_SIZE);
        let is_padding = self.offset() + rest.len() as u64 == padded_len;
        match &rest[..] {
            [] => Ok(()),
            _ if self.origin.is_aof_base => Err(FormatError::AppendOnly),
            _ if is_marker || is_padding => Ok(()),
            [b'*', ..] => Err(FormatError::AppendOnly),
            _ => Err(FormatError::Damaged("data follows the snapshot")),
        }
    }
}

//! The JSON parser behind `cjson.decode`.

use mlua::{IntoLua, Lua, Value};

use crate::fault::{MAX_DEPTH, fault};
use crate::watchdog::Watchdog;

/// `cjson` settings, which scripts can change through the library's functions.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    /// Whether to encode excessively sparse arrays as objects instead of failing. The next two
    /// fields are the thresholds.
    pub(crate) sparse_becomes_object: bool,
    pub(crate) sparse_ratio: f64,
    pub(crate) sparse_safe: f64,
    pub(crate) write_depth: usize,
    pub(crate) read_depth: usize,
    pub(crate) digits: usize,
    pub(crate) writes_invalid: bool,
    pub(crate) reads_invalid: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            sparse_becomes_object: false,
            sparse_ratio: 2.0,
            sparse_safe: 10.0,
            write_depth: MAX_DEPTH,
            read_depth: MAX_DEPTH,
            digits: 14,
            writes_invalid: false,
            reads_invalid: true,
        }
    }
}

/// Number of values to parse between time limit checks.
const CHECK_INTERVAL: usize = 1024;

/// A JSON token.
#[derive(Debug)]
enum Token {
    Punctuation(u8),
    Text(Vec<u8>),
    Number(f64),
    Flag(bool),
    Null,
    End,
    Invalid(&'static str),
}

impl Token {
    fn name(&self) -> &'static str {
        match self {
            Self::Punctuation(b'{') => "T_OBJ_BEGIN",
            Self::Punctuation(b'}') => "T_OBJ_END",
            Self::Punctuation(b'[') => "T_ARR_BEGIN",
            Self::Punctuation(b']') => "T_ARR_END",
            Self::Punctuation(b':') => "T_COLON",
            Self::Punctuation(_) => "T_COMMA",
            Self::Text(_) => "T_STRING",
            Self::Number(_) => "T_NUMBER",
            Self::Flag(_) => "T_BOOLEAN",
            Self::Null => "T_NULL",
            Self::End => "T_END",
            Self::Invalid(why) => why,
        }
    }
}

struct Reader<'a> {
    lua: &'a Lua,
    watchdog: &'a Watchdog,
    settings: Settings,
    text: &'a [u8],
    at: usize,
    /// Offset of the most recent token, for error messages.
    token_start: usize,
    read: usize,
}

pub(crate) fn decode(
    lua: &Lua,
    watchdog: &Watchdog,
    settings: Settings,
    text: &[u8],
) -> mlua::Result<Value> {
    if text.len() >= 2 && text[..2].contains(&0) {
        return Err(fault(lua, "JSON parser does not support UTF-16 or UTF-32"));
    }
    let mut reader = Reader {
        lua,
        watchdog,
        settings,
        text,
        at: 0,
        token_start: 0,
        read: 0,
    };
    let first = reader.next();
    let value = reader.value(first, 0)?;
    match reader.next() {
        Token::End => Ok(value),
        other => Err(reader.unexpected("the end", &other)),
    }
}

impl Reader<'_> {
    fn unexpected(&self, expected: &str, found: &Token) -> mlua::Error {
        let (found, at) = (found.name(), self.token_start + 1);
        let text = format!("Expected {expected} but found {found} at character {at}");
        fault(self.lua, text)
    }

    fn next(&mut self) -> Token {
        let is_space = |byte: &&u8| matches!(byte, b' ' | b'\t' | b'\n' | b'\r');
        self.at += self.text[self.at..].iter().take_while(is_space).count();
        self.token_start = self.at;
        let rest = &self.text[self.at..];
        let (token, len) = match rest {
            [] => (Token::End, 0),
            [mark @ (b'{' | b'}' | b'[' | b']' | b':' | b','), ..] => {
                (Token::Punctuation(*mark), 1)
            }
            [b'"', ..] => return self.string(),
            [b't', b'r', b'u', b'e', ..] => (Token::Flag(true), 4),
            [b'f', b'a', b'l', b's', b'e', ..] => (Token::Flag(false), 5),
            [b'n', b'u', b'l', b'l', ..] => (Token::Null, 4),
            rest => match number(rest, self.settings.reads_invalid) {
                Some((number, len)) => (Token::Number(number), len),
                None if rest[0] == b'-' || rest[0].is_ascii_digit() => {
                    (Token::Invalid("invalid number"), 0)
                }
                None => (Token::Invalid("invalid token"), 0),
            },
        };
        self.at += len;
        token
    }

    fn string(&mut self) -> Token {
        let mut out = Vec::new();
        self.at += 1;
        loop {
            let rest = &self.text[self.at..];
            let plain = rest.iter().position(|byte| matches!(byte, b'"' | b'\\'));
            let Some(plain) = plain else {
                self.token_start = self.text.len();
                return Token::Invalid("unexpected end of string");
            };
            out.extend_from_slice(&rest[..plain]);
            self.at += plain + 1;
            if rest[plain] == b'"' {
                return Token::Text(out);
            }
            let escaped = self.text.get(self.at).copied();
            self.at += 1;
            out.push(match escaped {
                Some(same @ (b'"' | b'\\' | b'/')) => same,
                Some(b'b') => 8,
                Some(b'f') => 12,
                Some(b'n') => b'\n',
                Some(b'r') => b'\r',
                Some(b't') => b'\t',
                Some(b'u') => {
                    let Some(code) = self.code() else {
                        self.token_start = self.at - 2;
                        return Token::Invalid("invalid unicode escape code");
                    };
                    let mut bytes = [0; 4];
                    out.extend_from_slice(code.encode_utf8(&mut bytes).as_bytes());
                    continue;
                }
                _ => {
                    self.token_start = self.at - 2;
                    return Token::Invalid("invalid escape code");
                }
            });
        }
    }

    /// Parses a `\u` escape, or a surrogate pair for a character above U+FFFF.
    fn code(&mut self) -> Option<char> {
        let digits = |from: usize| {
            let digits = self.text.get(from..from + 4)?;
            let is_hex = digits.iter().all(u8::is_ascii_hexdigit);
            let digits = std::str::from_utf8(digits).ok().filter(|_| is_hex)?;
            u32::from_str_radix(digits, 16).ok()
        };
        let first = digits(self.at)?;
        if !(0xd800..0xdc00).contains(&first) {
            self.at += 4;
            return char::from_u32(first);
        }
        if self.text.get(self.at + 4..self.at + 6) != Some(b"\\u") {
            return None;
        }
        let second = digits(self.at + 6).filter(|second| (0xdc00..0xe000).contains(second))?;
        self.at += 10;
        char::from_u32(0x10000 + ((first - 0xd800) << 10) + (second - 0xdc00))
    }

    fn value(&mut self, token: Token, depth: usize) -> mlua::Result<Value> {
        self.read += 1;
        if self.read.is_multiple_of(CHECK_INTERVAL) {
            self.watchdog.check()?;
        }
        match token {
            Token::Text(text) => self.lua.create_string(text)?.into_lua(self.lua),
            Token::Number(number) => Ok(Value::Number(number)),
            Token::Flag(is_true) => Ok(Value::Boolean(is_true)),
            Token::Null => Ok(Value::NULL),
            Token::Punctuation(open @ (b'{' | b'[')) => {
                let depth = depth + 1;
                if depth > self.settings.read_depth.min(MAX_DEPTH) {
                    let at = self.token_start + 1;
                    let text = format!(
                        "Found too many nested data structures ({depth}) at character {at}"
                    );
                    return Err(fault(self.lua, text));
                }
                if open == b'{' {
                    self.object(depth)
                } else {
                    self.list(depth)
                }
            }
            other => Err(self.unexpected("value", &other)),
        }
    }

    fn object(&mut self, depth: usize) -> mlua::Result<Value> {
        let table = self.lua.create_table()?;
        let mut token = self.next();
        if matches!(token, Token::Punctuation(b'}')) {
            return Ok(Value::Table(table));
        }
        loop {
            let Token::Text(name) = token else {
                return Err(self.unexpected("object key string", &token));
            };
            match self.next() {
                Token::Punctuation(b':') => {}
                other => return Err(self.unexpected("colon", &other)),
            }
            let first = self.next();
            let value = self.value(first, depth)?;
            table.raw_set(self.lua.create_string(name)?, value)?;
            match self.next() {
                Token::Punctuation(b'}') => return Ok(Value::Table(table)),
                Token::Punctuation(b',') => token = self.next(),
                other => return Err(self.unexpected("comma or object end", &other)),
            }
        }
    }

    fn list(&mut self, depth: usize) -> mlua::Result<Value> {
        let table = self.lua.create_table()?;
        let mut token = self.next();
        if matches!(token, Token::Punctuation(b']')) {
            return Ok(Value::Table(table));
        }
        for at in 1.. {
            table.raw_set(at, self.value(token, depth)?)?;
            match self.next() {
                Token::Punctuation(b']') => break,
                Token::Punctuation(b',') => token = self.next(),
                other => return Err(self.unexpected("comma or array end", &other)),
            }
        }
        Ok(Value::Table(table))
    }
}

/// Parses a number at the start of `text` and returns it with its length in bytes. If `is_lenient`
/// is set, also accepts forms that are valid in C but not in JSON.
fn number(text: &[u8], is_lenient: bool) -> Option<(f64, usize)> {
    let sign = usize::from(matches!(text, [b'-', ..]));
    let digits = |from: usize| {
        let rest = text.get(from..).unwrap_or_default();
        rest.iter().take_while(|byte| byte.is_ascii_digit()).count()
    };
    let of_sign = |number: f64| if sign == 1 { -number } else { number };
    let rest = lowercase_prefix(&text[sign..]);
    if is_lenient {
        for (word, number) in [
            (&b"infinity"[..], f64::INFINITY),
            (b"inf", f64::INFINITY),
            (b"nan", f64::NAN),
        ] {
            if rest.starts_with(word) {
                return Some((of_sign(number), sign + word.len()));
            }
        }
        if rest.starts_with(b"0x") {
            let hex = text[sign + 2..].iter();
            let hex = hex.take_while(|byte| byte.is_ascii_hexdigit()).count();
            let digits = std::str::from_utf8(&text[sign + 2..sign + 2 + hex]).ok()?;
            let number = u64::from_str_radix(digits, 16).ok()?;
            return Some((of_sign(number as f64), sign + 2 + hex));
        }
    }
    let whole = digits(sign);
    let has_leading_zero = whole > 1 && text[sign] == b'0';
    if whole == 0 || has_leading_zero && !is_lenient {
        return None;
    }
    let mut end = sign + whole;
    if text.get(end) == Some(&b'.') {
        end += 1 + digits(end + 1);
    }
    if matches!(text.get(end), Some(b'e' | b'E')) {
        let signed = end + 1 + usize::from(matches!(text.get(end + 1), Some(b'+' | b'-')));
        let exponent = digits(signed);
        if exponent > 0 {
            end = signed + exponent;
        }
    }
    let number = std::str::from_utf8(&text[..end]).ok()?.parse().ok()?;
    Some((number, end))
}

/// Returns the first 8 bytes of `text` in lowercase, which is enough for any keyword.
fn lowercase_prefix(text: &[u8]) -> [u8; 8] {
    let mut lowercase_prefix = [0; 8];
    for (to, from) in lowercase_prefix.iter_mut().zip(text) {
        *to = from.to_ascii_lowercase();
    }
    lowercase_prefix
}

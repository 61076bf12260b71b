//! Reads hand-written TOML files as editors save them: UTF-8 with or without a byte-order mark, UTF-16 (offered by
//! Windows editors), and any line endings.
//!
//! Comments may be in any single-byte encoding; the encoding of quoted strings is never guessed. Machine-written files
//! need none of this.

use std::io::{Error, ErrorKind, Result};
use std::path::Path;

/// Over ten times a system's bundle of authorities.
const TEXT_BYTES_MAX: u64 = 4 << 20;

/// Reads a file as text.
///
/// # Errors
/// If the file cannot be read, has over 4 MiB, or is not text; the error then names the offending line.
pub fn read(path: &Path) -> Result<String> {
    decode(&crate::file::read_at_most(path, TEXT_BYTES_MAX)?).map(|text| plain(&text))
}

/// Replaces lone CRs, and no-break spaces pasted from web pages, with line endings and spaces that TOML allows.
fn plain(text: &str) -> String {
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let mut place = TomlContext::Outside;
    let letters = text.chars().map(|letter| {
        place = place.after(letter);
        if letter == '\u{a0}' && place == TomlContext::Outside { ' ' } else { letter }
    });
    letters.collect()
}

/// The lexical context of a character in TOML.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TomlContext {
    Outside,
    /// In a string that this quote ends.
    Quoted(char),
    /// After a backslash in a string.
    Escaped,
    Comment,
}

impl TomlContext {
    /// A triple quote opens a string like a single one, and strings continue across lines.
    fn after(self, letter: char) -> Self {
        match (self, letter) {
            (Self::Outside, '"' | '\'') => Self::Quoted(letter),
            (Self::Outside, '#') => Self::Comment,
            (Self::Quoted('"'), '\\') => Self::Escaped,
            (Self::Quoted(quote), _) if quote == letter => Self::Outside,
            (Self::Escaped, _) => Self::Quoted('"'),
            (Self::Comment, '\n' | '\r') => Self::Outside,
            (Self::Outside | Self::Quoted(_) | Self::Comment, _) => self,
        }
    }
}

fn decode(bytes: &[u8]) -> Result<String> {
    match bytes {
        [0xEF, 0xBB, 0xBF, rest @ ..] => from_utf8(rest),
        [0xFF, 0xFE, rest @ ..] => from_utf16(rest, u16::from_le_bytes),
        [0xFE, 0xFF, rest @ ..] => from_utf16(rest, u16::from_be_bytes),
        // No byte-order mark: a file starts with an ASCII character, whose other byte is 0.
        [1..=u8::MAX, 0, ..] => from_utf16(bytes, u16::from_le_bytes),
        [0, 1..=u8::MAX, ..] => from_utf16(bytes, u16::from_be_bytes),
        _ => from_utf8(bytes),
    }
}

fn from_utf8(bytes: &[u8]) -> Result<String> {
    let (mut text, mut place) = (String::new(), TomlContext::Outside);
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        place = chunk.valid().chars().fold(place, TomlContext::after);
        if !chunk.invalid().is_empty() && place != TomlContext::Comment {
            let line = text.matches('\n').count() + 1;
            let why =
                format!("line {line} has characters that are not UTF-8; save the file as UTF-8");
            return Err(Error::new(ErrorKind::InvalidData, why));
        }
    }
    Ok(text)
}

fn from_utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String> {
    let (pairs, rest) = bytes.as_chunks::<2>();
    let characters = char::decode_utf16(pairs.iter().map(|pair| unit(*pair)));
    let text: Option<String> = characters.map(std::result::Result::ok).collect();
    text.filter(|_| rest.is_empty()).ok_or_else(|| {
        Error::new(ErrorKind::InvalidData, "it is neither UTF-8 nor UTF-16; save it as UTF-8")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "zone = \"a\"\r\n# Größe\r\n";

    #[test]
    fn a_file_is_read_however_the_editor_saved_it() {
        let units: Vec<u16> = TEXT.encode_utf16().collect();
        let little: Vec<u8> = units.iter().flat_map(|unit| unit.to_le_bytes()).collect();
        let big: Vec<u8> = units.iter().flat_map(|unit| unit.to_be_bytes()).collect();
        for bytes in [
            TEXT.as_bytes().to_vec(),
            ["\u{feff}".as_bytes(), TEXT.as_bytes()].concat(),
            [&[0xFF, 0xFE][..], &little[..]].concat(),
            [&[0xFE, 0xFF][..], &big[..]].concat(),
            little,
            big,
        ] {
            assert_eq!(decode(&bytes).unwrap(), TEXT, "{bytes:?}");
        }
        assert_eq!(decode(b"").unwrap(), "");
    }

    #[test]
    fn what_is_no_text_is_refused_with_its_line() {
        let latin = decode(b"# a\ndata_dir = \"/#\\\"#Gr\xf6\xdfe\"\n").unwrap_err().to_string();
        assert!(latin.starts_with("line 2 has characters that are not UTF-8"), "{latin}");
        assert!(decode(b"\xFF\xFEa").is_err() && decode(b"\xFF\xFE\x00\xD8").is_err());
        assert!(read(Path::new("/no/such/file")).is_err());
    }

    #[test]
    fn comments_may_be_in_the_code_page_of_windows() {
        let read = decode(b"# Gr\xf6\xdfe, it's\r\nzone = \"a\" # \x96 Z\xfcrich\r\n").unwrap();
        assert_eq!(read, "# Gre, it's\r\nzone = \"a\" #  Zrich\r\n");
    }

    #[test]
    fn line_ends_and_blanks_become_those_of_toml_and_values_stay() {
        assert_eq!(plain("a = 1\rb = 2\r\nc = 3\n"), "a = 1\nb = 2\nc = 3\n");
        assert_eq!(plain("a\u{a0}=\u{a0}'b\u{a0}c'\u{a0}"), "a = 'b\u{a0}c' ");
    }
}

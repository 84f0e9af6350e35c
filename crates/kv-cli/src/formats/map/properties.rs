//! A `.properties` file of Java. Names keep their dots, because `a` and `a.b` are unrelated properties.

use java_properties::{Line, LineContent, PropertiesIter};

use super::keys::{Keys, Value};
use crate::formats::sink::{Invalid, Place, Stop};

/// Reads text whose lines end with `\n`.
pub(super) fn read(text: &str, keys: &mut Keys<'_, '_>) -> Result<(), Stop> {
    // Without a final line break, the parser would drop a last line that ends with a backslash.
    let source = std::io::Read::chain(text.as_bytes(), &b"\n"[..]);
    let mut lines = (1..).zip(text.split('\n'));
    for parsed in PropertiesIter::new_with_encoding(source, encoding_rs::UTF_8) {
        let number =
            parsed.as_ref().map_or_else(|it| it.line_number().unwrap_or(1), Line::line_number)
                as u64;
        let written = lines.find(|(it, _)| *it == number).map_or("", |(_, line)| line);
        match parsed.map(Line::consume_content) {
            Ok(LineContent::KVPair(name, value)) => {
                keys.value(number, &name, Value::Text(value.into()))?
            }
            // This is how Spring separates profiles.
            _ if matches!(written, "#---" | "!---") => keys.start_document(number)?,
            // The parser also decodes the escapes in comments, which Java ignores.
            Err(_) if !written.trim_ascii_start().starts_with(['#', '!']) => {
                let fix = r"write the character itself, or \\ for a backslash";
                let invalid =
                    Invalid::new(r"\u is not followed by the code of a whole character", fix);
                keys.sink.entry(Place::line(number), Err(invalid))?;
            }
            Ok(LineContent::Comment(_)) | Err(_) => {}
        }
    }
    Ok(())
}

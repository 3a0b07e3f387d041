//! Limits the number of values in a JSON body before it is parsed. A parsed object takes up to a hundred times its size
//! on the wire, so the size limit of a body does not bound the parser's memory.

use http::StatusCode;

use crate::response::Refusal;

/// The maximum number of array elements and object fields in a body.
const MAX_VALUES: usize = 131_072;

/// The maximum number of objects in a body.
const MAX_OBJECTS: usize = 16_384;

/// Counts the values of a JSON text without allocating. Syntax errors are left to the parser.
///
/// # Errors
/// Fails with status 413 as soon as the text has too many values or objects.
pub fn check_json_limits(json: &[u8]) -> Result<(), Refusal> {
    if json.len() <= MAX_OBJECTS {
        return Ok(());
    }
    let mut values = 0;
    let mut objects = 0;
    let mut is_in_string = false;
    let mut bytes = json.iter();
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => is_in_string = !is_in_string,
            b'\\' => _ = bytes.next(),
            b',' | b'[' | b'{' if !is_in_string => {
                values += 1;
                objects += usize::from(*byte == b'{');
                if values > MAX_VALUES || objects > MAX_OBJECTS {
                    let text = format!(
                        "the JSON has more than {MAX_VALUES} values or more than {MAX_OBJECTS} objects: split the \
                         request into smaller ones"
                    );
                    return Err(Refusal::new(StatusCode::PAYLOAD_TOO_LARGE, text));
                }
            }
            _ => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_counted_outside_of_strings() {
        let fits =
            |item: &str, count| check_json_limits(format!("[{}]", vec![item; count].join(",")).as_bytes()).is_ok();
        assert!(fits("0", MAX_VALUES) && !fits("0", MAX_VALUES + 1));
        assert!(fits("{}", MAX_OBJECTS) && !fits("{}", MAX_OBJECTS + 1));
        assert!(fits(r#""{\",[{\\""#, MAX_VALUES) && !fits(r#""\\""#, MAX_VALUES + 1));
    }
}

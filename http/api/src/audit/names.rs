//! Derives the names of errors and server tasks in audit records from their enum variants.

use lictor_core::api::Error;

/// Returns the name of an error without its data, which may quote the request.
pub(super) fn error_name(error: &Error) -> String {
    match error {
        Error::BadSessionId(cause) => format!("bad_session_id.{}", snake_case(&format!("{cause:?}"))),
        Error::Enrollment(cause) => format!("enrollment.{}", snake_case(&format!("{cause:?}"))),
        _ => snake_case(&format!("{error:?}")),
    }
}

/// Converts the identifier at the start of `text` from `CamelCase` to `snake_case`.
pub(super) fn snake_case(text: &str) -> String {
    let mut name = String::new();
    for letter in text.chars().take_while(char::is_ascii_alphanumeric) {
        if letter.is_ascii_uppercase() && !name.is_empty() {
            name.push('_');
        }
        name.push(letter.to_ascii_lowercase());
    }
    name
}

#[cfg(test)]
mod tests {
    use lictor_core::id::UuidError;

    use super::*;

    #[test]
    fn names_have_no_data() {
        assert_eq!(error_name(&Error::InvalidSession("id".into())), "invalid_session");
        assert_eq!(error_name(&Error::KeyTooLarge { limit: 1 }), "key_too_large");
        assert_eq!(error_name(&Error::BadSessionId(UuidError::Digit(b'x'))), "bad_session_id.digit");
    }
}

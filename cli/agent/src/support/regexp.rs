//! Compiles user-supplied regular expressions. Syntax errors use Go's wording, so that they match Consul's messages.

use regex::Regex;
use regex_syntax::ast;
use regex_syntax::ast::parse::Parser;

/// The size limit of a compiled expression, in bytes. Expressions come from a local user, so the limit only guards
/// against mistakes.
const SIZE: usize = 10 << 20;

/// Compiles an expression.
pub fn compile(text: &str) -> Result<Regex, String> {
    if let Err(error) = Parser::new().parse(text) {
        return Err(format!("error parsing regexp: {}", go_message(&error)));
    }
    let compiled = regex::RegexBuilder::new(text).size_limit(SIZE).build();
    compiled.map_err(|error| format!("error parsing regexp: {error}"))
}

fn go_message(error: &ast::Error) -> String {
    let (from, to) = (error.span().start.offset, error.span().end.offset);
    let whole = error.pattern();
    let part = whole.get(from..to).unwrap_or_default();
    match error.kind() {
        ast::ErrorKind::GroupUnclosed => format!("missing closing ): `{whole}`"),
        ast::ErrorKind::GroupUnopened => format!("unexpected ): `{whole}`"),
        ast::ErrorKind::ClassUnclosed => format!("missing closing ]: `{}`", whole.get(from..).unwrap_or_default()),
        ast::ErrorKind::RepetitionMissing => {
            // The parser reports an empty span just before the operator, so take the character after that span.
            let operator = whole.get(from..).and_then(|rest| rest.chars().next()).unwrap_or_default();
            format!("missing argument to repetition operator: `{operator}`")
        }
        ast::ErrorKind::EscapeUnexpectedEof => "trailing backslash at end of expression: ``".to_owned(),
        ast::ErrorKind::EscapeUnrecognized => format!("invalid escape sequence: `{part}`"),
        other => format!("{other}: `{part}`"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn syntax_errors_use_go_wording() {
        let error = |text| compile(text).unwrap_err();
        assert_eq!(error("("), "error parsing regexp: missing closing ): `(`");
        assert_eq!(error("a)"), "error parsing regexp: unexpected ): `a)`");
        assert_eq!(error("x[a"), "error parsing regexp: missing closing ]: `[a`");
        assert_eq!(error("*"), "error parsing regexp: missing argument to repetition operator: `*`");
        assert_eq!(error("\\"), "error parsing regexp: trailing backslash at end of expression: ``");
        assert!(compile("^al").unwrap().is_match("alive"));
    }
}

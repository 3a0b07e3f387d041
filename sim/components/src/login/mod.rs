//! Tests of logins with JSON Web Tokens (JWTs).

mod bindings;
mod claims;
mod fetches;
mod fixtures;
mod formats;
mod rates;
mod records;
mod secondary;

tests! {
    bindings: run;
    claims: run;
    fetches: run;
    formats: key_sizes * 4, edge_cases;
    rates: run;
    records: run;
    secondary: run;
}

//! Tests of logins with JSON Web Tokens (JWTs).

mod bindings;
mod claims;
mod fetches;
mod formats;
mod provider;
mod rates;
mod records;
mod rig;
mod secondary;

tests! {
    bindings: run;
    claims: run;
    fetches: run;
    formats: run;
    rates: run;
    records: run;
    secondary: run;
}

//! Enums whose documentation is available at run time. The simulator lists the values of a fault's fields with it.

/// An enum that was declared with [`described_enum`].
pub trait Described: Sized {
    /// The name of the enum.
    const NAME: &str;

    /// Returns a value of each variant, with the first line of the variant's documentation.
    fn variants() -> Vec<(Self, &'static str)>;
}

/// Declares an enum, and implements [`Described`] for it. A variant with a field ends with `= example`.
#[macro_export]
macro_rules! described_enum {
    (
        $(#[$attribute:meta])*
        $visibility:vis enum $name:ident {
            $(#[doc = $summary:literal] $(#[doc = $detail:literal])* $variant:ident $(($field:ty) = $example:expr)?,)*
        }
    ) => {
        $(#[$attribute])*
        $visibility enum $name {
            $(#[doc = $summary] $(#[doc = $detail])* $variant $(($field))?,)*
        }

        impl $crate::described::Described for $name {
            const NAME: &str = stringify!($name);

            fn variants() -> Vec<(Self, &'static str)> {
                vec![$((Self::$variant $(($example))?, $summary.trim())),*]
            }
        }
    };
}
pub use described_enum;

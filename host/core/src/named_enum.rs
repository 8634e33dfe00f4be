//! Enums whose variants have fixed names in stores, on the wire or in the configuration.

/// Declares an enum with `ALL`, `NAMES`, `name` and `from_name`.
macro_rules! named_enum {
    (
        $(#[$attribute:meta])*
        pub enum $kind:ident {
            $($(#[$variant_attribute:meta])* $variant:ident = $name:literal,)+
        }
    ) => {
        $(#[$attribute])*
        pub enum $kind {
            $($(#[$variant_attribute])* $variant,)+
        }

        impl $kind {
            pub const ALL: [Self; [$($name),+].len()] = [$(Self::$variant),+];
            pub const NAMES: &[&str] = &[$($name),+];

            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)+
                }
            }

            pub fn from_name(name: &str) -> Option<Self> {
                Self::ALL.into_iter().find(|variant| variant.name() == name)
            }
        }
    };
}
pub(crate) use named_enum;

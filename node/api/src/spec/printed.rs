//! Which values of a spec the CLI may print in diffs and messages. Many people can read the logs of CI.

use std::collections::BTreeMap;

use crate::FunctionSpec;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub enum Printing {
    Shown,
    /// It may be a secret.
    Hidden,
    /// It is no setting of this release.
    Unknown,
}

impl FunctionSpec {
    /// For the value at a path such as `schedules[0].body.token`. A schedule's name may stand for its index.
    pub fn printing(path: &str) -> Printing {
        FunctionSpec::at(&path.split(['.', '[']).collect::<Vec<_>>())
    }
}

/// The default is for types without fields.
pub(crate) trait Printed {
    fn at(_path: &[&str]) -> Printing {
        Printing::Shown
    }
}

/// Implements [`Printed`] for a struct, and does not compile unless it names every field. In a shown field, its type decides.
macro_rules! printed {
    ($type:ident; shown: $($shown:ident $(as $key:literal)?),+ $(; hidden: $($hidden:ident),+)?) => {
        impl Printed for $type {
            fn at(path: &[&str]) -> $crate::Printing {
                let _every_field = |of: $type| $type { $($shown: of.$shown),+ $($(, $hidden: of.$hidden)+)? };
                match path {
                    [] => $crate::Printing::Shown,
                    $([stringify!($shown) $(| $key)?, rest @ ..] => $crate::spec::printed::within(|of: &$type| &of.$shown, rest),)+
                    $($([stringify!($hidden), ..] => $crate::Printing::Hidden,)+)?
                    _ => $crate::Printing::Unknown,
                }
            }
        }
    };
}
pub(crate) use printed;

pub(crate) fn within<S, F: Printed>(_field: fn(&S) -> &F, path: &[&str]) -> Printing {
    F::at(path)
}

impl Printed for bool {}
impl Printed for u16 {}
impl Printed for u32 {}
impl Printed for u64 {}
impl Printed for f64 {}
impl Printed for String {}
impl Printed for BTreeMap<String, String> {}

impl<T: Printed> Printed for Option<T> {
    fn at(path: &[&str]) -> Printing {
        T::at(path)
    }
}

impl<T: Printed> Printed for Vec<T> {
    fn at(path: &[&str]) -> Printing {
        T::at(path.get(1..).unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::Printing::*;
    use super::*;

    #[test]
    fn each_struct_decides_for_its_own_fields() {
        for (path, printing) in [
            ("scaling.max", Shown),
            ("labels.env", Shown),
            ("events[0].type", Shown),
            ("schedules.body.cron", Shown),
            ("env.A", Hidden),
            ("container.args[1]", Hidden),
            ("schedules[0].body.token", Hidden),
            ("schedules.labels.body", Hidden),
            ("scaling.novel", Unknown),
        ] {
            assert_eq!(FunctionSpec::printing(path), printing, "{path}");
        }
    }
}

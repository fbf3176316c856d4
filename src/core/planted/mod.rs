//! Planted bugs for mutation testing, which show that the test suite catches them (`tests/planted-bugs`). Only debug builds have them: in
//! a release build, [`is`] is the constant `false`.
//!
//! Each bug is one condition at the place that enforces the rule it breaks. The environment variable `PONTOON_PLANTED`
//! selects one bug for the lifetime of a process, by the name of its variant: `lane-ignored` for `LaneIgnored`.

/// Defines [`Bug`], and the list of all its variants.
macro_rules! bugs {
    ($($(#[$doc:meta])+ $bug:ident,)+) => {
        /// A deliberate violation of one rule.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Bug {
            $($(#[$doc])+ $bug,)+
        }

        #[cfg(debug_assertions)]
        pub(super) const ALL: &[Bug] = &[$(Bug::$bug,)+];
    };
}

#[macro_use]
mod control;
mod list;

pub use self::list::Bug;

/// Whether this bug is active. Always `false` in a release build.
#[cfg(not(debug_assertions))]
#[inline(always)]
pub const fn is(_: Bug) -> bool {
    false
}

/// Whether this bug is active.
///
/// # Panics
/// If the variable names an unknown bug, because a passing test would then prove nothing.
#[cfg(debug_assertions)]
pub fn is(bug: Bug) -> bool {
    use std::sync::LazyLock;

    use self::list::ALL;
    static CHOSEN: LazyLock<Option<Bug>> = LazyLock::new(|| {
        let name = std::env::var("PONTOON_PLANTED").ok()?;
        let found = ALL.iter().find(|bug| format!("{bug:?}").eq_ignore_ascii_case(&name.replace('-', "")));
        Some(*found.unwrap_or_else(|| panic!("no bug is called `{name}`; there are {ALL:?}")))
    });
    *CHOSEN == Some(bug)
}

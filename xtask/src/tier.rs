//! The three tiers of tests. Each contains the one before it.

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Tier {
    /// `cargo xtask test`: the `dev` build, with debug assertions.
    Dev,
    /// `--full`: the release build.
    Full,
    /// `--nightly`: the release build, with all seeds and external clients.
    Nightly,
}

impl Tier {
    /// The flag that selects the tier's Cargo profile.
    pub fn profile_flag(self) -> &'static str {
        match self {
            Tier::Dev => "--profile=dev",
            Tier::Full | Tier::Nightly => "--profile=release",
        }
    }

    /// The flags that select the tier in `tests/run.py`.
    pub fn pytest_flags(self) -> &'static [&'static str] {
        match self {
            Tier::Dev => &[],
            Tier::Full => &["--full"],
            Tier::Nightly => &["--nightly"],
        }
    }
}

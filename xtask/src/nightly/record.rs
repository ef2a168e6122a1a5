//! Which nightly parts passed on which commit: one JSON object a line, appended as each part ends.

use crate::output;
use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use std::fs;
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::process::Command;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct PartOutcome {
    pub commit: String,
    pub part: String,
    pub passed: bool,
    pub seconds: u64,
}

pub(super) struct NightlyRecord {
    file: PathBuf,
    outcomes: Vec<PartOutcome>,
}

impl NightlyRecord {
    /// A line that was cut short is left out, so its part runs again.
    pub fn open(file: PathBuf) -> Result<NightlyRecord> {
        let text = match fs::read_to_string(&file) {
            Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
            text => text.with_context(|| format!("cannot read {}", file.display()))?,
        };
        Ok(NightlyRecord {
            file,
            outcomes: text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect(),
        })
    }

    pub fn add(&mut self, outcome: PartOutcome) -> Result<()> {
        let mut file = fs::File::options().create(true).append(true).open(&self.file)?;
        // The line break comes first, and so ends a line that was cut short.
        file.write_all(format!("\n{}", serde_json::to_string(&outcome)?).as_bytes())?;
        self.outcomes.push(outcome);
        Ok(())
    }

    /// The last outcome of a part on this commit, or else on any other.
    pub fn last(&self, part: &str, commit: Option<&str>) -> Option<&PartOutcome> {
        let mut outcomes = self.outcomes.iter().rev().filter(|outcome| outcome.part == part);
        outcomes
            .clone()
            .find(|outcome| Some(outcome.commit.as_str()) == commit)
            .or_else(|| outcomes.next())
    }

    pub fn has_passed(&self, part: &str, commit: Option<&str>) -> bool {
        self.last(part, commit)
            .is_some_and(|outcome| outcome.passed && Some(outcome.commit.as_str()) == commit)
    }
}

/// The commit that the files are, or `None` if they differ from it or there is no repository.
pub(super) fn clean_commit(root: &Path) -> Option<String> {
    let git =
        |arguments: &[&str]| output(Command::new("git").args(arguments).current_dir(root)).ok();
    let is_clean = root.join(".git").exists()
        && git(&["status", "--porcelain", "--untracked-files=normal"])?.is_empty();
    is_clean.then(|| Some(git(&["rev-parse", "HEAD"])?.trim().to_owned()))?
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TestRepository;

    fn outcome(commit: &str, part: &str, passed: bool) -> PartOutcome {
        PartOutcome { commit: commit.into(), part: part.into(), passed, seconds: 1 }
    }

    #[test]
    fn a_pass_counts_only_on_its_commit_and_until_a_failure() {
        let folder = tempfile::tempdir().unwrap();
        let open = || NightlyRecord::open(folder.path().join("record")).unwrap();
        open().add(outcome("1", "a", true)).unwrap();
        fs::File::options()
            .append(true)
            .open(folder.path().join("record"))
            .unwrap()
            .write_all(b"\n{\"commit\":\"1\",\"pa")
            .unwrap();
        for added in [
            outcome("1", "b", true),
            outcome("2", "a", false),
            outcome("1", "c", true),
            outcome("1", "c", false),
        ] {
            open().add(added).unwrap();
        }
        let record = open();
        let passed = |commit| ["a", "b", "c", "d"].map(|part| record.has_passed(part, commit));
        assert_eq!(passed(Some("1")), [true, true, false, false]);
        assert_eq!(passed(Some("2")), [false; 4]);
        assert_eq!(passed(None), [false; 4]);
        assert_eq!(record.last("b", Some("2")), Some(&outcome("1", "b", true)));
    }

    #[test]
    fn changed_and_new_files_belong_to_no_commit() {
        let repository = TestRepository::new();
        repository.commit(&[("a", "1")], "Start");
        let first = clean_commit(repository.path()).unwrap();
        for file in ["a", "new"] {
            repository.write(file, "2");
            assert_eq!(clean_commit(repository.path()), None);
            repository.commit(&[], "Change");
            assert!(clean_commit(repository.path()).is_some_and(|commit| commit != first));
        }
    }
}

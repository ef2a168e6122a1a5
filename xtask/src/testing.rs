//! A Git repository for unit tests.

use std::path::Path;
use std::process::Command;

pub(crate) struct TestRepository(tempfile::TempDir);

impl TestRepository {
    pub fn new() -> TestRepository {
        let repository = TestRepository(tempfile::tempdir().unwrap());
        repository.git(&["init", "--quiet"]);
        repository
    }

    pub fn path(&self) -> &Path {
        self.0.path()
    }

    pub fn write(&self, file: &str, text: &str) {
        let path = self.path().join(file);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }

    /// Writes the files, and commits every change.
    pub fn commit(&self, files: &[(&str, &str)], message: &str) {
        files.iter().for_each(|(file, text)| self.write(file, text));
        self.git(&["add", "--all"]);
        self.git(&[
            "-c",
            "user.name=test",
            "-c",
            "user.email=test@example.com",
            "commit",
            "--quiet",
            "--message",
            message,
        ]);
    }

    fn git(&self, arguments: &[&str]) {
        crate::output(
            Command::new("git")
                .args(arguments)
                .env("GIT_CONFIG_GLOBAL", "/dev/null")
                .current_dir(self.path()),
        )
        .unwrap();
    }
}

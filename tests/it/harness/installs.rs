//! Installs third-party programs on first use.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// A Python environment with these packages, made once beside the build's files.
pub fn python(name: &str, packages: &[&str]) -> PathBuf {
    install(
        name,
        &packages.join("\n"),
        "python3 with venv (Debian: python3-venv) and access to PyPI",
        |home| {
            succeeds(Command::new("python3").args(["-m", "venv"]).arg(home))
                && succeeds(
                    Command::new(home.join("bin/pip"))
                        .args(["install", "-q", "--no-compile"])
                        .args(packages),
                )
        },
    )
}

pub fn succeeds(command: &mut Command) -> bool {
    command.stdout(Stdio::null()).status().is_ok_and(|s| s.success())
}

/// The folder that `attempt` fills, once for all test processes, and again when its `contents`
/// change.
pub fn install(
    name: &str,
    contents: &str,
    needs: &str,
    attempt: impl Fn(&Path) -> bool,
) -> PathBuf {
    install_in(Path::new(env!("CARGO_TARGET_TMPDIR")), name, contents, needs, attempt)
}

/// Like `install`, in another parent directory than the build's.
pub fn install_in(
    parent: &Path,
    name: &str,
    contents: &str,
    needs: &str,
    attempt: impl Fn(&Path) -> bool,
) -> PathBuf {
    let home = parent.join(name);
    let lock = std::fs::File::create(home.with_file_name(format!("{name}.lock")))
        .expect("a file can be written");
    lock.lock().expect("a lock");
    let complete = home.join("complete");
    if !std::fs::read_to_string(&complete).is_ok_and(|installed| installed == contents) {
        assert!((0..3).any(|_| attempt(&home)), "cannot install {name}: this test needs {needs}");
        std::fs::write(&complete, contents).expect("a file can be written");
    }
    home
}

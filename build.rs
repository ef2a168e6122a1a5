//! Records the commit that `eddyline --version` names, and whether the build is optimised.

use std::path::Path;
use std::process::Command;

fn git(arguments: &[&str]) -> Option<String> {
    // An unpacked source archive may lie inside another repository.
    if !Path::new(".git").exists() {
        return None;
    }
    let output = Command::new("git")
        .args(arguments)
        .output()
        .ok()
        .filter(|output| output.status.success())?;
    Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let branch = git(&["symbolic-ref", "--quiet", "HEAD"]);
    // The reflog covers a packed branch, which has no file of its own. Watching a missing file
    // would rebuild every time.
    for name in ["HEAD", "logs/HEAD"].into_iter().chain(branch.as_deref()) {
        if let Some(file) =
            git(&["rev-parse", "--git-path", name]).filter(|file| Path::new(file).exists())
        {
            println!("cargo::rerun-if-changed={file}");
        }
    }
    let commit =
        git(&["rev-parse", "--short=7", "HEAD"]).unwrap_or_else(|| "unknown commit".into());
    println!("cargo::rustc-env=BUILD_COMMIT={commit}");
    println!("cargo::rustc-check-cfg=cfg(unoptimised)");
    if std::env::var("OPT_LEVEL").as_deref() == Ok("0")
        && std::env::var("PROFILE").as_deref() == Ok("debug")
    {
        println!("cargo::rustc-cfg=unoptimised");
    }
}

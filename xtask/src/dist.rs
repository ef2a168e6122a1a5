//! `cargo xtask dist`: a tarball, a Debian package and a Python wheel of the stripped binary, with
//! checksums.
//!
//! The binary links the build machine's glibc, OpenSSL and zlib, so the packages run on that
//! distribution and newer ones.

use crate::{deps, output};
use anyhow::{Context, Result};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use sha2::{Digest, Sha256};
use std::env::consts::ARCH;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

const SUMMARY: &str = "Streaming database with incrementally maintained SQL views";
const PLAIN: u32 = 0o644;
const EXECUTABLE: u32 = 0o755;

/// Shell, and where Debian keeps its completion script.
const COMPLETIONS: [(&str, &str); 3] = [
    ("bash", "bash-completion/completions/eddyline"),
    ("zsh", "zsh/vendor-completions/_eddyline"),
    ("fish", "fish/vendor_completions.d/eddyline.fish"),
];

struct Release {
    root: PathBuf,
    /// Where the packages go.
    out: PathBuf,
    /// Where their contents are laid out.
    stage: PathBuf,
    binary: PathBuf,
    version: String,
    licenses: [(&'static str, Vec<u8>); 2],
}

/// Packages `built` into `out`, replacing what is there.
pub(crate) fn run(root: &Path, built: &Path, out: &Path) -> Result<()> {
    if out.exists() {
        fs::remove_dir_all(out)?;
    }
    let stage = out.join("stage");
    fs::create_dir_all(&stage)?;
    let binary = stage.join("eddyline");
    output(Command::new("strip").arg("-o").arg(&binary).arg(built))?;
    let version = output(Command::new(&binary).arg("--version"))?
        .split_whitespace()
        .nth(1)
        .context("no version")?
        .to_owned();
    let licenses = [
        ("LICENSE", fs::read(root.join("LICENSE"))?),
        ("THIRD-PARTY-LICENSES", deps::notices(root)?.into_bytes()),
    ];
    let release =
        Release { root: root.to_owned(), out: out.to_owned(), stage, binary, version, licenses };

    let mut packages = vec![release.tarball()?, release.wheel()?];
    match output(Command::new("dpkg-shlibdeps").arg("--version")) {
        Ok(_) => packages.push(release.deb()?),
        Err(_) => println!("skipped: the Debian package needs dpkg-dev"),
    }
    fs::write(
        out.join("SHA256SUMS"),
        output(Command::new("sha256sum").args(&packages).current_dir(out))?,
    )?;
    fs::remove_dir_all(&release.stage)?;
    for package in packages.iter().map(|name| out.join(name)) {
        println!("{} ({} MB)", package.display(), fs::metadata(&package)?.len() / 1_000_000);
    }
    Ok(())
}

fn put(file: &Path, content: impl AsRef<[u8]>, mode: u32) -> Result<()> {
    fs::create_dir_all(file.parent().context("a file lies in a directory")?)?;
    fs::write(file, content).with_context(|| file.display().to_string())?;
    Ok(fs::set_permissions(file, fs::Permissions::from_mode(mode))?)
}

impl Release {
    /// Fills an installation prefix: `bin` and `share`.
    fn install(&self, prefix: &Path) -> Result<()> {
        put(&prefix.join("bin/eddyline"), fs::read(&self.binary)?, EXECUTABLE)?;
        for (shell, file) in COMPLETIONS {
            put(
                &prefix.join("share").join(file),
                output(Command::new(&self.binary).args(["completions", shell]))?,
                PLAIN,
            )?;
        }
        let docs = prefix.join("share/doc/eddyline");
        for (name, text) in &self.licenses {
            put(&docs.join(name), text, PLAIN)?;
        }
        output(
            Command::new("cp")
                .args(["-r", "README.md", "CHANGELOG.md", "docs", "config"])
                .arg(docs)
                .current_dir(&self.root),
        )?;
        Ok(())
    }

    fn tarball(&self) -> Result<String> {
        let folder = format!("eddyline-{}-{ARCH}-linux", self.version);
        self.install(&self.stage.join(&folder))?;
        let name = format!("{folder}.tar.gz");
        let options = ["--sort=name", "--owner=0", "--group=0", "--mode=go=rX", "-czf"];
        output(
            Command::new("tar")
                .args(options)
                .arg(self.out.join(&name))
                .arg(folder)
                .current_dir(&self.stage),
        )?;
        Ok(name)
    }

    fn deb(&self) -> Result<String> {
        let (tree, sources) = (self.stage.join("deb"), self.root.join("config/debian"));
        self.install(&tree.join("usr"))?;
        let unit = fs::read_to_string(self.root.join("config/systemd/eddyline@.service"))?;
        put(
            &tree.join("lib/systemd/system/eddyline@.service"),
            unit.replace("/usr/local/bin/", "/usr/bin/"),
            PLAIN,
        )?;
        put(
            &tree.join("etc/eddyline/standalone.toml"),
            fs::read(sources.join("standalone.toml"))?,
            PLAIN,
        )?;
        put(&tree.join("DEBIAN/conffiles"), "/etc/eddyline/standalone.toml\n", PLAIN)?;
        for script in ["postinst", "prerm"] {
            put(&tree.join("DEBIAN").join(script), fs::read(sources.join(script))?, EXECUTABLE)?;
        }
        // dpkg-shlibdeps only runs inside a source package.
        put(&self.stage.join("debian/control"), "Source: eddyline\n", PLAIN)?;
        let libraries = output(
            Command::new("dpkg-shlibdeps").arg("-O").arg(&self.binary).current_dir(&self.stage),
        )?;
        let libraries = libraries
            .trim()
            .strip_prefix("shlibs:Depends=")
            .context("dpkg-shlibdeps lists no libraries")?;
        let architecture =
            output(Command::new("dpkg").arg("--print-architecture"))?.trim().to_owned();
        let control = format!(
            "Package: eddyline\nVersion: {}\nArchitecture: {architecture}\nMaintainer: The \
             Eddyline project\nSection: database\nPriority: optional\nDepends: {libraries}, \
             ca-certificates, passwd\nDescription: {SUMMARY}\n",
            self.version
        );
        put(&tree.join("DEBIAN/control"), control, PLAIN)?;
        output(Command::new("chmod").args(["-R", "go=rX"]).arg(&tree))?;
        let name = format!("eddyline_{}_{architecture}.deb", self.version);
        output(
            Command::new("dpkg-deb")
                .args(["--root-owner-group", "-Zgzip", "-z6", "--build"])
                .arg(tree)
                .arg(self.out.join(&name)),
        )?;
        Ok(name)
    }

    /// pip copies `*.data/scripts` into the environment's `bin`. The tag is not manylinux, which
    /// forbids linking the system's OpenSSL.
    fn wheel(&self) -> Result<String> {
        let (tree, version, tag) =
            (self.stage.join("wheel"), &self.version, format!("py3-none-linux_{ARCH}"));
        let (data, info) =
            (format!("eddyline-{version}.data"), format!("eddyline-{version}.dist-info"));
        let mut record = String::new();
        let mut add = |name: String, content: &[u8], mode: u32| {
            record += &format!(
                "{name},sha256={},{}\n",
                URL_SAFE_NO_PAD.encode(Sha256::digest(content)),
                content.len()
            );
            put(&tree.join(name), content, mode)
        };
        add(format!("{data}/scripts/eddyline"), &fs::read(&self.binary)?, EXECUTABLE)?;
        let metadata = format!(
            "Metadata-Version: 2.1\nName: eddyline\nVersion: {version}\nSummary: \
             {SUMMARY}\nLicense: Apache-2.0\n"
        );
        add(format!("{info}/METADATA"), metadata.as_bytes(), PLAIN)?;
        let wheel =
            format!("Wheel-Version: 1.0\nGenerator: xtask\nRoot-Is-Purelib: false\nTag: {tag}\n");
        add(format!("{info}/WHEEL"), wheel.as_bytes(), PLAIN)?;
        for (name, text) in &self.licenses {
            add(format!("{info}/{name}"), text, PLAIN)?;
        }
        put(&tree.join(&info).join("RECORD"), format!("{record}{info}/RECORD,,\n"), PLAIN)?;
        let name = format!("eddyline-{version}-{tag}.whl");
        output(
            Command::new("python3")
                .args(["-m", "zipfile", "-c"])
                .arg(self.out.join(&name))
                .args([data, info])
                .current_dir(tree),
        )?;
        Ok(name)
    }
}

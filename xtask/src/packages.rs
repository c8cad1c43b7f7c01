//! Installs missing Debian packages whose programs the tests need.
//!
//! It installs one package at a time, as root or by `sudo`, and prints each command on stderr. Without apt-get the
//! error names the package to install by hand.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};

/// A program that has the name of its Debian package.
pub(crate) fn program(name: &str) -> Result<PathBuf> {
    program_of(name, name)
}

/// A program from a Debian package.
pub(crate) fn program_of(package: &str, name: &str) -> Result<PathBuf> {
    // Debian installs some servers outside the PATH of ordinary users.
    let find = || on_path(name).or_else(|| existing(&format!("/usr/sbin/{name}")));
    find_or_install(
        find,
        package,
        &format!("install `{name}`; docs/development/testing.md lists the versions"),
    )
}

/// The program `redis-server`, with `redis-cli` on the PATH.
pub(crate) fn redis() -> Result<PathBuf> {
    let manually = "install Redis 7.0 or newer so that redis-server and redis-cli are on the PATH";
    find_or_install(|| on_path("redis-cli").and_then(|_| on_path("redis-server")), "redis-server", manually)
}

/// The shared library of libfaketime.
pub(crate) fn faketime() -> Result<PathBuf> {
    find_or_install(faketime_library, "libfaketime", "install libfaketime below /usr/lib")
}

/// The program `go`, with `golang.org/x/mod` below `/usr/share/gocode`.
pub(crate) fn go() -> Result<PathBuf> {
    let library = || existing("/usr/share/gocode/src/golang.org/x/mod/sumdb/note/note.go");
    find_or_install(
        library,
        "golang-golang-x-mod-dev",
        "install golang.org/x/mod below /usr/share/gocode/src",
    )?;
    program_of("golang-go", "go")
}

/// The program `chromium`.
pub(crate) fn chromium() -> Result<PathBuf> {
    // The full browser renders its own interface even when it is headless.
    program("chromium-headless-shell").or_else(|_| {
        find_or_install(|| on_path("chromium"), "chromium", "install Chromium 137 or newer as `chromium`")
    })
}

/// Looks for a program or file, and installs its package if it is missing.
pub(crate) fn find_or_install(
    find: impl Fn() -> Option<PathBuf>,
    package: &str,
    manually: &str,
) -> Result<PathBuf> {
    if let Some(found) = find() {
        return Ok(found);
    }
    install(package, manually)?;
    find().with_context(|| {
        format!("{package} was installed but its files are missing; read `apt-get`'s output above")
    })
}

/// Where the shell would find a program.
pub(crate) fn on_path(program: &str) -> Option<PathBuf> {
    let folders = std::env::var_os("PATH")?;
    std::env::split_paths(&folders).map(|folder| folder.join(program)).find(|path| path.is_file())
}

fn existing(path: &str) -> Option<PathBuf> {
    Some(PathBuf::from(path)).filter(|path| path.is_file())
}

/// The variant for programs with threads, in Debian's folder for this machine or in others' plain one.
fn faketime_library() -> Option<PathBuf> {
    let plain = Path::new("/usr/lib");
    let folders = std::fs::read_dir(plain).ok()?.filter_map(|entry| Some(entry.ok()?.path()));
    let candidates =
        folders.chain([plain.to_owned()]).map(|folder| folder.join("faketime/libfaketimeMT.so.1"));
    candidates.into_iter().find(|path| path.is_file())
}

/// Installs a package; `manually` is the advice where that is impossible.
pub(crate) fn install(package: &str, manually: &str) -> Result<()> {
    if let Err(obstacle) = check_installer() {
        bail!("{package} is missing, and {obstacle}; {manually}");
    }
    update_lists(package)?;
    apt_get(package, &format!("install -y -q --no-install-recommends {package}"))
}

/// Fails if no package can be installed on this machine.
pub(crate) fn check_installer() -> Result<()> {
    ensure!(on_path("apt-get").is_some(), "there is no apt-get");
    let has_root = as_root("true")?.output().is_ok_and(|output| output.status.success());
    ensure!(has_root, "apt-get needs root or passwordless `sudo`");
    Ok(())
}

/// The version of a package that apt-get would install.
pub(crate) fn candidate_version(package: &str) -> Result<String> {
    update_lists(package)?;
    let output = Command::new("apt-cache").args(["show", "--no-all-versions", package]).output()?;
    let description = String::from_utf8_lossy(&output.stdout);
    let version = description.lines().find_map(|line| line.strip_prefix("Version: "));
    Ok(version.with_context(|| format!("apt-get has no package {package}"))?.to_owned())
}

/// A command that runs as root, and fails instead of asking for a password.
pub(crate) fn as_root(program: &str) -> Result<Command> {
    if is_root()? {
        return Ok(Command::new(program));
    }
    let mut sudo = Command::new("sudo");
    sudo.args(["-n", program]);
    Ok(sudo)
}

/// Without apt-get a missing package can't be installed.
pub(crate) fn demand_apt_get(package: &str, manually: &str) -> Result<()> {
    if Command::new("apt-get").arg("--version").output().is_err() {
        bail!("{package} is missing and there is no apt-get; {manually}");
    }
    Ok(())
}

/// Updates apt-get's package lists, on a machine whose lists are empty or old.
pub(crate) fn update_lists(package: &str) -> Result<()> {
    apt_get(package, "update -q")
}

fn apt_get(package: &str, arguments: &str) -> Result<()> {
    eprintln!("{package} is missing: apt-get {arguments}");
    let mut command = as_root("env")?;
    let status =
        command.args(["DEBIAN_FRONTEND=noninteractive", "apt-get"]).args(arguments.split(' ')).status();
    if !status.is_ok_and(|status| status.success()) {
        bail!("{package} could not be had; run as root: apt-get {arguments}");
    }
    Ok(())
}

pub(crate) fn is_root() -> Result<bool> {
    Ok(id(&["-u"])? == 0)
}

/// The number that the program `id` prints for these arguments.
pub(crate) fn id(arguments: &[&str]) -> Result<u32> {
    let output = Command::new("id").args(arguments).output().context("cannot run id")?;
    let text = String::from_utf8_lossy(&output.stdout);
    text.trim().parse().with_context(|| format!("`id` answered `{}` instead of a number", text.trim()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn programs_are_found_where_the_shell_finds_them() {
        assert!(on_path("sh").is_some_and(|path| path.is_absolute()));
        assert_eq!(on_path("no-such-program-anywhere"), None);
        assert!(id(&["-u"]).is_ok());
    }
}

//! Installs missing Debian packages whose programs the tests need.
//!
//! It installs one package at a time, as root or by `sudo`, and prints each command on stderr. Without apt-get the
//! error names the package to install by hand.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};

/// The tests' programs besides PostgreSQL, each with the variable that tells its path.
pub(crate) struct Tools {
    strace: PathBuf,
    faketime: PathBuf,
    /// A program; tests that need a Redis start one each. Its client `redis-cli` comes with it.
    redis: PathBuf,
    /// A program; the tests of the store put one before their database.
    pgbouncer: PathBuf,
    /// A program; the tests of the console are its user.
    chromium: PathBuf,
    /// A program; the tests of deliveries publish to one.
    nats: PathBuf,
}

impl Tools {
    /// Installs the missing programs.
    pub(crate) fn find_or_install() -> Result<Tools> {
        let strace = || on_path("strace");
        let manually = "install strace 5.0 or newer";
        let strace = find_or_install(strace, "strace", manually)?;
        let manually = "install libfaketime, which is looked for in /usr/lib";
        let faketime = find_or_install(faketime_library, "libfaketime", manually)?;
        let redis = || on_path("redis-cli").and_then(|_| on_path("redis-server"));
        let manually = "install Redis 7.0 or newer so that redis-server and redis-cli are on the PATH";
        let redis = find_or_install(redis, "redis-server", manually)?;
        // Debian keeps it where only root's shell looks.
        let pgbouncer = || on_path("pgbouncer").or_else(|| existing("/usr/sbin/pgbouncer"));
        let manually = "install PgBouncer 1.18 or newer";
        let pgbouncer = find_or_install(pgbouncer, "pgbouncer", manually)?;
        // Runbooks pipe answers into it.
        find_or_install(|| on_path("jq"), "jq", "install jq 1.6 or newer")?;
        // They also ask with curl, and certificates are made with OpenSSL.
        for program in ["curl", "openssl"] {
            find_or_install(|| on_path(program), program, &format!("install {program}"))?;
        }
        let chromium = chromium()?;
        let nats = || on_path("nats-server").or_else(|| existing("/usr/sbin/nats-server"));
        let nats = find_or_install(nats, "nats-server", "install NATS 2.2 or newer as `nats-server`")?;
        Ok(Tools { strace, faketime, redis, pgbouncer, chromium, nats })
    }

    /// The program `redis-server`.
    pub(crate) fn redis(&self) -> &Path {
        &self.redis
    }

    /// The program `nats-server`.
    pub(crate) fn nats(&self) -> &Path {
        &self.nats
    }

    pub(crate) fn variables(&self) -> [(&'static str, &Path); 6] {
        [
            ("BOWLINE_TEST_STRACE", &self.strace),
            ("BOWLINE_TEST_FAKETIME", &self.faketime),
            ("BOWLINE_TEST_REDIS", &self.redis),
            ("BOWLINE_TEST_PGBOUNCER", &self.pgbouncer),
            ("BOWLINE_TEST_CHROMIUM", &self.chromium),
            ("BOWLINE_TEST_NATS", &self.nats),
        ]
    }
}

/// The program `chromium`.
pub(crate) fn chromium() -> Result<PathBuf> {
    find_or_install(|| on_path("chromium"), "chromium", "install Chromium 137 or newer as `chromium`")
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
    demand_apt_get(package, manually)?;
    update_lists(package)?;
    apt_get(package, &format!("install -y -q --no-install-recommends {package}"))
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
    let mut words: Vec<&str> = if is_root()? { Vec::new() } else { vec!["sudo", "-n"] };
    words.extend(["env", "DEBIAN_FRONTEND=noninteractive", "apt-get"]);
    words.extend(arguments.split(' '));
    eprintln!("{package} is missing: {}", words.join(" "));
    let status = Command::new(words[0]).args(&words[1..]).status();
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

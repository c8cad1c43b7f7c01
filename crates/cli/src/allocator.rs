//! Has a node give memory back: what glibc's allocator has free, and the pages of code that only the start needs. The first
//! needs glibc and the second Linux; elsewhere nothing is done.
//!
//! By itself glibc raises both thresholds to the largest block that was ever freed, up to 32 MiB, and from then on each thread's arena
//! keeps such blocks: a node then holds twice what it uses. See mallopt(3).

#![allow(unsafe_code, reason = "the C library has no other interface for this")]

/// Fixes the thresholds, unless the operator has set the allocator up. To be called before there is a second thread.
pub(crate) fn configure() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    {
        /// Blocks from this size on are mapped by themselves, and go back to the system when they are freed.
        const MAPPED_BYTES_MIN: libc::c_int = 1 << 20;
        /// Free bytes that an arena keeps at its end.
        const KEPT_BYTES_MAX: libc::c_int = 4 << 20;

        let names = ["GLIBC_TUNABLES", "MALLOC_MMAP_THRESHOLD_", "MALLOC_TRIM_THRESHOLD_"];
        if names.iter().all(|name| std::env::var_os(name).is_none()) {
            // SAFETY: both calls take numbers only, and no other thread allocates.
            unsafe {
                libc::mallopt(libc::M_MMAP_THRESHOLD, MAPPED_BYTES_MIN);
                libc::mallopt(libc::M_TRIM_THRESHOLD, KEPT_BYTES_MAX);
            }
        }
    }
}

/// Gives the pages back that are free now; takes a few milliseconds.
pub(crate) fn release_free_memory() {
    // SAFETY: the call takes a number, and locks each arena itself.
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    unsafe {
        libc::malloc_trim(0);
    }
}

/// Unmaps the pages of the program and its libraries that the start has touched, of which an idle node needs less than half. They stay
/// in the system's cache, which can now give them away like any other file's, and come back at their next use.
pub(crate) fn release_program_pages() {
    #[cfg(target_os = "linux")]
    if let (Ok(mappings), Ok(program)) =
        (std::fs::read_to_string("/proc/self/smaps"), std::env::current_exe())
    {
        let program = program.to_string_lossy();
        let files = libraries(&mappings).chain([&*program]);
        for addresses in files.flat_map(|file| unchanged_mappings(&mappings, file)) {
            // SAFETY: these files stay mapped as they are. Nothing writes to this mapping and nothing has, so its next use finds the
            // same bytes in the file.
            unsafe {
                libc::madvise(addresses.start as *mut libc::c_void, addresses.len(), libc::MADV_DONTNEED)
            };
        }
    }
}

/// The paths of the libraries that were loaded with the program. Others, such as a resolver's, may be coming or going just now.
#[cfg(target_os = "linux")]
fn libraries(smaps: &str) -> impl Iterator<Item = &str> {
    const LINKED: [&str; 4] = ["ld-linux", "libc.so.", "libm.so.", "libgcc_s.so."];
    let code = smaps.lines().filter(|line| line.split_whitespace().nth(1) == Some("r-xp"));
    let paths = code.filter_map(|line| line.get(line.find('/')?..));
    paths.filter(|path| {
        path.rsplit('/').next().is_some_and(|name| LINKED.iter().any(|linked| name.starts_with(linked)))
    })
}

/// The addresses of a program's code and of the constants before it, unless they have pages of the process's own, such as a debugger's
/// breakpoints make. What the loader relocates lies behind the code, and an emulator does not report it. See proc_pid_smaps(5).
#[cfg(target_os = "linux")]
fn unchanged_mappings(smaps: &str, program: &str) -> Vec<std::ops::Range<usize>> {
    let address = |hex| usize::from_str_radix(hex, 16).ok();
    let (mut found, mut current, mut is_code) = (Vec::new(), None, false);
    for line in smaps.lines() {
        let mut words = line.split_whitespace();
        match (words.next(), words.next()) {
            (Some("Anonymous:" | "Swap:"), Some("0")) => {}
            (Some("Anonymous:" | "Swap:"), _) => current = None,
            (Some("VmFlags:"), _) if is_code => return found.into_iter().chain(current).collect(),
            (Some("VmFlags:"), _) => found.extend(current.take()),
            (Some(range), Some(rights @ ("r--p" | "r-xp"))) if line.ends_with(&format!(" {program}")) => {
                is_code = rights == "r-xp";
                current = range.split_once('-').and_then(|(start, end)| Some(address(start)?..address(end)?));
            }
            _ => {}
        }
    }
    Vec::new()
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn libraries_are_known_by_their_code_and_their_names() {
        let smaps = "1000-2000 r-xp 00000000 fe:00 7     /opt/libc.so.d/libnss_dns.so.2\n\
                     2000-3000 r--p 00000000 fe:00 8     /usr/a b/libm.so.6\n\
                     3000-4000 r-xp 00001000 fe:00 8     /usr/a b/libm.so.6\n\
                     4000-5000 r-xp 00000000 00:00 0     [vdso]\n";
        assert_eq!(libraries(smaps).collect::<Vec<_>>(), ["/usr/a b/libm.so.6"]);
    }

    #[test]
    fn only_what_the_file_can_give_back_is_unmapped() {
        let mapping = |range: &str, rights: &str, file: &str, (anonymous, swapped): (u32, u32)| {
            let figures = format!("Rss:   64 kB\nAnonymous:   {anonymous} kB\nSwap:   {swapped} kB");
            format!("{range} {rights} 00000000 fe:00 7     {file}\n{figures}\nVmFlags: rd mr\n")
        };
        let program = "/opt/a b/bowline";
        let unmapped = |code_rights: &str, own_code: (u32, u32)| {
            let smaps = [
                mapping("1000-2000", "r-xp", "/usr/opt/a b/bowline", (0, 0)),
                mapping("2000-3000", "r--p", program, (0, 0)),
                mapping("3000-5000", code_rights, program, own_code),
                mapping("5000-6000", "r--p", program, (0, 0)),
                mapping("6000-7000", "rw-p", program, (0, 0)),
            ];
            unchanged_mappings(&smaps.concat(), program)
                .iter()
                .map(|found| (found.start, found.end))
                .collect::<Vec<_>>()
        };
        assert_eq!(unmapped("r-xp", (0, 0)), [(0x2000, 0x3000), (0x3000, 0x5000)]);
        assert_eq!(unmapped("r-xp", (4, 0)), [(0x2000, 0x3000)]);
        assert_eq!(unmapped("r-xp", (0, 4)), [(0x2000, 0x3000)]);
        assert_eq!(
            unmapped("r--p", (0, 0)),
            [],
            "without code there is no telling where the relocations begin"
        );
    }
}

//! What the operating system knows of this process and of its disk, as metrics under the names that Prometheus'
//! own client libraries give them.
//!
//! It reads `/proc` and asks for the data folder's file system; a figure that can't be read keeps its last value: a
//! node must not fail because its metrics do.

use std::fs;
use std::path::PathBuf;
use std::time::UNIX_EPOCH;

use metrics::{Unit, describe_gauge, gauge};
use rustix::time::{ClockId, clock_gettime};

const RESIDENT: &str = "process_resident_memory_bytes";
const VIRTUAL: &str = "process_virtual_memory_bytes";
const CPU: &str = "process_cpu_seconds_total";
const OPEN_FILES: &str = "process_open_fds";
const OPEN_FILES_MAX: &str = "process_max_fds";
const THREADS: &str = "process_threads";
const STARTED: &str = "process_start_time_seconds";
const DISK_TOTAL: &str = "bowline_disk_total_bytes";

/// Looks at this process and at the disk of its data folder.
#[derive(Debug)]
pub(crate) struct ProcessMetrics {
    data: PathBuf,
}

impl ProcessMetrics {
    /// Describes the metrics and looks for the first time.
    pub(crate) fn start(data: PathBuf) -> Self {
        describe_gauge!(RESIDENT, Unit::Bytes, "Memory of this process that is in RAM");
        describe_gauge!(VIRTUAL, Unit::Bytes, "Address space of this process");
        describe_gauge!(CPU, Unit::Seconds, "Time that processors worked for this process");
        describe_gauge!(OPEN_FILES, Unit::Count, "Open files and connections of this process");
        describe_gauge!(OPEN_FILES_MAX, Unit::Count, "Files and connections that this process may open");
        describe_gauge!(THREADS, Unit::Count, "Threads of this process");
        describe_gauge!(STARTED, Unit::Seconds, "When this process started, in seconds since 1970");
        describe_gauge!(DISK_TOTAL, Unit::Bytes, "Size of the data folder's file system");
        gauge!(STARTED).set(UNIX_EPOCH.elapsed().map_or(0.0, |since| since.as_secs_f64()));
        let metrics = Self { data };
        metrics.look();
        metrics
    }

    /// Sets every gauge to what is so now.
    pub(crate) fn look(&self) {
        let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
        let kibibytes = |name: &str| field(&status, name)?.strip_suffix(" kB")?.trim().parse::<f64>().ok();
        set(RESIDENT, kibibytes("VmRSS").map(|kibibytes| kibibytes * 1_024.0));
        set(VIRTUAL, kibibytes("VmSize").map(|kibibytes| kibibytes * 1_024.0));
        gauge!(CPU).set(cpu_secs());
        set(THREADS, field(&status, "Threads").and_then(|count| count.parse().ok()));
        // The folder that is read is open itself while it is.
        let open = fs::read_dir("/proc/self/fd").map(|files| files.count().saturating_sub(1) as f64);
        set(OPEN_FILES, open.ok());
        set(OPEN_FILES_MAX, open_files_max(&fs::read_to_string("/proc/self/limits").unwrap_or_default()));
        if let Ok(disk) = rustix::fs::statvfs(&self.data) {
            gauge!(DISK_TOTAL).set((disk.f_blocks.saturating_mul(disk.f_frsize)) as f64);
        }
    }
}

/// Raises the soft limit on open files, often 1,024, to the hard one. Connections and compiled modules each hold one.
pub(crate) fn raise_open_files_limit() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    /// Linux's default ceiling.
    const OPEN_FILES_MAX: u64 = 1 << 20;

    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let wanted = maximum.unwrap_or(OPEN_FILES_MAX).min(OPEN_FILES_MAX);
    if current.is_some_and(|current| current < wanted)
        && let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum })
    {
        tracing::warn!(component = "node", %error, "Cannot raise the limit on open files");
    }
}

fn set(name: &'static str, value: Option<f64>) {
    if let Some(value) = value {
        gauge!(name).set(value);
    }
}

/// The value of a line `Name:   value`.
fn field<'a>(status: &'a str, name: &str) -> Option<&'a str> {
    let line = status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
    Some(line.trim())
}

/// The seconds that processors worked for this process. `/proc/self/stat` has them in hundredths, rounded down, which is 0 for a
/// process that has just started.
fn cpu_secs() -> f64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

/// The soft limit of `Max open files`; none if there is no limit.
fn open_files_max(limits: &str) -> Option<f64> {
    let line = limits.lines().find_map(|line| line.strip_prefix("Max open files"))?;
    line.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_the_kernel_prints_is_read() {
        let status = "Name:\tbowline\nVmRSS:\t   12345 kB\nThreads:\t9\n";
        assert_eq!((field(status, "VmRSS"), field(status, "Threads")), (Some("12345 kB"), Some("9")));
        assert_eq!(field(status, "Vm"), None);
        let limits = "Limit                     Soft Limit           Hard Limit           Units\n\
                      Max open files            1024                 524288               files\n";
        assert_eq!(open_files_max(limits), Some(1024.0));
        assert_eq!(open_files_max("Max open files  unlimited  unlimited  files"), None);
    }

    #[test]
    fn the_time_of_processors_is_finer_than_hundredths() {
        let grows_finely = |_| {
            let before = cpu_secs();
            let growth = cpu_secs() - before;
            growth > 0.0 && growth < 0.005
        };
        // Other threads may work between the two looks.
        assert!((0..1_000).any(grows_finely), "{}", cpu_secs());
    }
}

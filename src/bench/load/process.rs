//! The cost of a process: its CPU time and its memory, as the kernel counts them.

use super::{Address, LoadError, LoadPlan, LoadProtocol, question};
use ringcached_os::{ResidentMemory, live_threads_cpu_ns};
use rustix::time::{ClockId, clock_gettime};

/// A process of this machine.
#[derive(Clone, Debug)]
pub(super) struct Process {
    pid: u32,
}

impl Process {
    fn from_pid(pid: u32) -> Self {
        Self { pid }
    }

    /// CPU time of all running threads in nanoseconds; ended threads are not included.
    pub(super) fn cpu_ns(&self) -> Option<u64> {
        live_threads_cpu_ns(self.pid)
    }

    /// Resident memory in bytes: all of it, and the anonymous part.
    pub(super) fn memory_bytes(&self) -> Option<(u64, u64)> {
        let memory = ResidentMemory::of(self.pid);
        memory.bytes().zip(memory.anonymous_bytes())
    }
}

/// CPU time of this process in nanoseconds, including threads that have ended.
pub(super) fn own_cpu_ns() -> u64 {
    let spent = clock_gettime(ClockId::ProcessCPUTime);
    spent.tv_sec as u64 * 1_000_000_000 + spent.tv_nsec as u64
}

/// The processes of all servers of a run.
#[derive(Clone, Debug)]
pub(super) struct Processes(Vec<Process>);

impl Processes {
    /// Finds the processes by the load's pids, or else by asking the servers. `None` if one of the
    /// servers is remote or does not report its pid.
    pub(super) fn of(load: &LoadPlan, servers: &[Address]) -> Result<Option<Self>, LoadError> {
        let named = load.pids.iter().map(|&pid| {
            let process = Process::from_pid(pid);
            let unknown =
                || LoadError::Refused(format!("cannot read the CPU time of process {pid}"));
            process.cpu_ns().map(|_| process).ok_or_else(unknown)
        });
        if !load.pids.is_empty() {
            return Ok(Some(Self(named.collect::<Result<_, _>>()?)));
        }
        let found = servers.iter().map(|server| request_process(server, load));
        let processes: Option<Vec<Process>> = found.collect::<Result<_, _>>()?;
        Ok(processes.map(Self))
    }

    pub(super) fn pids(&self) -> Vec<u32> {
        self.0.iter().map(|process| process.pid).collect()
    }

    /// The sum of [`Process::cpu_ns`] over all processes.
    pub(super) fn cpu_ns(&self) -> Option<u64> {
        self.0.iter().map(Process::cpu_ns).sum()
    }

    /// The sum of [`Process::memory_bytes`] over all processes.
    pub(super) fn memory_bytes(&self) -> Option<(u64, u64)> {
        let each: Option<Vec<(u64, u64)>> = self.0.iter().map(Process::memory_bytes).collect();
        Some(each?.into_iter().fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1)))
    }
}

/// Maximum size of a statistics answer; longer ones are cut.
const STATISTICS_BYTES_MAX: usize = 64 << 10;

/// Asks a local server for its process id.
fn request_process(server: &Address, load: &LoadPlan) -> Result<Option<Process>, LoadError> {
    if !server.is_local() {
        return Ok(None);
    }
    let (command, name, is_complete): (_, _, fn(&str) -> bool) = match load.protocol {
        LoadProtocol::Text | LoadProtocol::Meta => {
            ("stats\r\n", "STAT pid ", question::is_statistics)
        }
        LoadProtocol::Redis => ("INFO server\r\n", "process_id:", question::is_bulk),
    };
    let answer = question::send_request(server, load, command, STATISTICS_BYTES_MAX, is_complete)?;
    let pid = answer.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
    Ok(pid.map(Process::from_pid).filter(|process| process.cpu_ns().is_some()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
    fn own_costs_are_known_on_linux() {
        let own = Process::from_pid(std::process::id());
        let before = own.cpu_ns().unwrap();
        let mut sum = 0_u64;
        // The kernel counts CPU time in ticks, so the loop works until a tick has passed.
        while own.cpu_ns().unwrap() < before + 1_000_000 {
            sum = std::hint::black_box(sum + 1);
        }
        let (all, anonymous) = own.memory_bytes().unwrap();
        assert!(anonymous > 0 && all >= anonymous, "{all} {anonymous}");
    }

    #[test]
    fn ended_threads_cost_still() {
        let before = own_cpu_ns();
        let work = || {
            let started = clock_gettime(ClockId::ThreadCPUTime);
            let mut sum = 0_u64;
            while clock_gettime(ClockId::ThreadCPUTime).tv_nsec < started.tv_nsec + 1_000_000 {
                sum = std::hint::black_box(sum + 1);
            }
        };
        std::thread::spawn(work).join().unwrap();
        assert!(own_cpu_ns() >= before + 1_000_000);
    }
}

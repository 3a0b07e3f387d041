//! Finds the memory that this process may use, from which the engine derives the default quota for stored data.

use std::fs;
use std::path::Path;

use rustix::process::{Resource, getrlimit};

/// Returns the smallest of the process's resource limits, its cgroups' limits and the physical memory, in bytes.
pub(crate) fn detect() -> Option<u64> {
    let read = |path: &Path| fs::read_to_string(path).ok();
    let resources = [Resource::Data, Resource::As].map(|resource| getrlimit(resource).current);
    resources.into_iter().chain([of_cgroups(&read), physical(&read)]).flatten().min()
}

type ReadFile<'a> = &'a dyn Fn(&Path) -> Option<String>;

fn physical(read: ReadFile<'_>) -> Option<u64> {
    let table = read(Path::new("/proc/meminfo"))?;
    let total = table.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    total.trim().strip_suffix(" kB")?.parse::<u64>().ok()?.checked_mul(1024)
}

/// Returns the smallest limit of the process's cgroups and of their parents, for cgroup versions 1 and 2.
fn of_cgroups(read: ReadFile<'_>) -> Option<u64> {
    let groups = read(Path::new("/proc/self/cgroup"))?;
    let limit_of = |line: &str| {
        let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
        let (mount, file) = match controllers {
            "" => ("/sys/fs/cgroup", "memory.max"),
            _ if controllers.split(',').any(|name| name == "memory") => {
                ("/sys/fs/cgroup/memory", "memory.limit_in_bytes")
            }
            _ => return None,
        };
        // A container may see the host's path, but have its own group mounted at the root. The walk ends there.
        let parents = Path::new(group.trim_start_matches('/')).ancestors();
        parents.filter_map(|group| read(&Path::new(mount).join(group).join(file))?.trim().parse::<u64>().ok()).min()
    };
    groups.lines().filter_map(limit_of).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reader(files: &'static [(&str, &str)]) -> impl Fn(&Path) -> Option<String> {
        move |path| files.iter().find(|(name, _)| Path::new(name) == path).map(|(_, text)| (*text).to_owned())
    }

    #[test]
    fn smallest_limit_of_a_cgroup_and_its_parents_applies() {
        let unified = reader(&[
            ("/proc/self/cgroup", "0::/a/b/c\n"),
            ("/sys/fs/cgroup/a/b/c/memory.max", "max\n"),
            ("/sys/fs/cgroup/a/b/memory.max", "900\n"),
            ("/sys/fs/cgroup/a/memory.max", "700\n"),
        ]);
        assert_eq!(of_cgroups(&unified), Some(700));

        let container = reader(&[
            ("/proc/self/cgroup", "5:cpu,cpuacct:/docker/x\n4:memory:/docker/x\n0::/\n"),
            ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "500\n"),
        ]);
        assert_eq!(of_cgroups(&container), Some(500));
        assert_eq!(of_cgroups(&reader(&[("/proc/self/cgroup", "0::/\n")])), None);
    }

    #[test]
    fn physical_memory_is_read_in_kibibytes() {
        assert_eq!(physical(&reader(&[("/proc/meminfo", "MemTotal:       2 kB\nMemFree: 1 kB\n")])), Some(2048));
        assert_eq!(physical(&reader(&[])), None);
    }
}

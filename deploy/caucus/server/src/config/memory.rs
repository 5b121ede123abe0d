//! The memory available to the process, and the cache sizes derived from it.

use std::path::{Path, PathBuf};

use super::{Config, Storage};

const MIB: u64 = 1 << 20;
/// The smallest memory that the caches are sized for.
pub(super) const BYTES_MIN: u64 = 16 * MIB;
/// The assumed memory if neither the system nor the configuration gives a figure.
const FALLBACK_BYTES: u64 = 512 * MIB;
/// Larger memtables would need a longer write-ahead log, and so a longer recovery, and more free disk space for a flush.
const WRITE_BUFFERS_BYTES_MAX: u64 = 64 * MIB;
/// The block cache holds the records that do not fit, in less space.
const READ_CACHE_BYTES_MAX: u64 = 32 * MIB;

/// The memory of a node, and the effective values of the `[storage]` settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MemoryPlan {
    /// The memory that the sizes are derived from.
    pub(crate) memory_bytes: u64,
    /// The capacity of the block cache.
    pub(crate) block_cache_bytes: usize,
    /// The capacity of the cache of decoded records.
    pub(crate) read_cache_bytes: usize,
    /// The size of a memtable.
    pub(crate) write_buffer_bytes: usize,
    /// The memory for all memtables.
    pub(crate) write_buffers_bytes: usize,
}

impl Config {
    /// Returns the memory plan for this machine.
    pub(crate) fn memory_plan(&self) -> MemoryPlan {
        plan(&self.storage, self.node.memory_bytes, detect(&read_file))
    }
}

/// The value of `node.memory_bytes` for each of `nodes` processes that share this process's memory.
pub(crate) fn memory_share(nodes: u32) -> u64 {
    let total = detect(&read_file).unwrap_or(FALLBACK_BYTES);
    (total / u64::from(nodes) / MIB * MIB).max(BYTES_MIN)
}

/// Computes the plan. `cap` is `node.memory_bytes`. Explicit sizes are used unchanged.
fn plan(storage: &Storage, cap: u64, detected: Option<u64>) -> MemoryPlan {
    let limits = detected.into_iter().chain((cap > 0).then_some(cap));
    let memory_bytes = limits.min().unwrap_or(FALLBACK_BYTES).max(BYTES_MIN);
    let size = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
    let or_derived = |explicit, derived| if explicit > 0 { explicit } else { derived };
    let buffers = size((memory_bytes / 8).min(WRITE_BUFFERS_BYTES_MAX));
    let write_buffers_bytes = or_derived(
        storage.write_buffers_bytes,
        buffers.max(storage.write_buffer_bytes),
    );
    MemoryPlan {
        memory_bytes,
        block_cache_bytes: or_derived(storage.block_cache_bytes, size(memory_bytes / 4)),
        read_cache_bytes: or_derived(
            storage.read_cache_bytes,
            size((memory_bytes / 32).min(READ_CACHE_BYTES_MAX)),
        ),
        write_buffer_bytes: or_derived(
            storage.write_buffer_bytes,
            (buffers / 2).min(write_buffers_bytes),
        ),
        write_buffers_bytes,
    }
}

type ReadFile<'a> = &'a dyn Fn(&Path) -> Option<String>;

fn read_file(path: &Path) -> Option<String> {
    let bytes = std::fs::read(path).ok()?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

/// The lowest of the physical memory and the limits of the process's cgroup and its ancestors.
fn detect(read: ReadFile<'_>) -> Option<u64> {
    let text = |path: &Path| read(path).unwrap_or_default();
    let physical = number_after(&text(Path::new("/proc/meminfo")), "MemTotal:");
    let mut limits = Vec::from_iter(physical.map(|kib| kib.saturating_mul(1024)));
    let cgroups = text(Path::new("/proc/self/cgroup"));
    for mount in text(Path::new("/proc/self/mountinfo")).lines() {
        for directory in cgroup_directories(mount, &cgroups).unwrap_or_default() {
            // Without a limit, v2 has the word `max`, and v1 a number above any physical memory.
            for file in ["memory.max", "memory.high", "memory.limit_in_bytes"] {
                limits.extend(text(&directory.join(file)).trim().parse::<u64>().ok());
            }
            // In v1 this figure includes ancestors that a container cannot see.
            let stat = text(&directory.join("memory.stat"));
            limits.extend(number_after(&stat, "hierarchical_memory_limit "));
        }
    }
    limits.into_iter().min()
}

/// The first number on the line that starts with `name`.
pub(crate) fn number_after(text: &str, name: &str) -> Option<u64> {
    let rest = text.lines().find_map(|line| line.strip_prefix(name))?;
    rest.split_whitespace().next()?.parse().ok()
}

/// The directories of the process's memory cgroup and its ancestors, if this line of `mountinfo` mounts them.
fn cgroup_directories(mount: &str, cgroups: &str) -> Option<Vec<PathBuf>> {
    let (location, file_system) = mount.split_once(" - ")?;
    let mut location = location.split(' ').skip(3);
    let (root, mount_point) = (location.next()?, Path::new(location.next()?));
    let has = |list: &str, name: &str| list.split(',').any(|item| item == name);
    let mut file_system = file_system.split(' ');
    // The line of v2 in `/proc/self/cgroup` names no controller.
    let controller = match (file_system.next()?, file_system.nth(1)?) {
        ("cgroup2", _) => "",
        ("cgroup", options) if has(options, "memory") => "memory",
        _ => return None,
    };
    let path = cgroups.lines().find_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        has(controllers, controller).then_some(path)
    })?;
    // `mountinfo` writes a space and a backslash in octal; systemd's unit names can contain the latter.
    let root = root.replace("\\040", " ").replace("\\134", "\\");
    let relative = Path::new(path).strip_prefix(root).ok()?;
    let ancestors = relative.ancestors();
    Some(ancestors.map(|path| mount_point.join(path)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;
    const V2: &str = "30 24 0:26 / /cg rw shared:4 - cgroup2 cgroup2 rw,nsdelegate";

    /// The detected memory of a machine with 8 GiB.
    fn detected(mounts: &str, cgroups: &str, files: &[(&str, &str)]) -> Option<u64> {
        let system = [
            ("/proc/meminfo", "MemTotal:  8388608 kB\nMemFree: 1 kB\n"),
            ("/proc/self/mountinfo", mounts),
            ("/proc/self/cgroup", cgroups),
        ];
        detect(&|path| {
            let mut all = system.iter().chain(files);
            let file = all.find(|(name, _)| Path::new(name) == path);
            file.map(|(_, text)| (*text).to_owned())
        })
    }

    #[test]
    fn the_lowest_cgroup_v2_limit_applies() {
        let limit = |files: &[(&str, &str)]| detected(V2, "0::/a/b\n", files);
        let unlimited = ("/cg/a/b/memory.max", "max\n");
        assert_eq!(limit(&[unlimited]), Some(8 * GIB));
        assert_eq!(limit(&[unlimited, ("/cg/a/memory.max", "7\n")]), Some(7));
        assert_eq!(limit(&[("/cg/a/b/memory.high", "5\n")]), Some(5));
        assert_eq!(limit(&[("/cg/a/c/memory.max", "5\n")]), Some(8 * GIB));
        let in_namespace = detected(V2, "0::/\n", &[("/cg/memory.max", "9\n")]);
        assert_eq!(in_namespace, Some(9));
    }

    #[test]
    fn cgroup_v1_limits_apply_in_a_container() {
        let mounts = "40 36 0:36 /docker/a\\134x2db /cg/memory ro - cgroup cgroup rw,memory";
        let cgroups = "5:cpu:/other\n4:memory:/docker/a\\x2db\n0::/\n";
        let limit = |file, text| detected(mounts, cgroups, &[(file, text)]);
        let own = "/cg/memory/memory.limit_in_bytes";
        assert_eq!(limit(own, "9223372036854771712\n"), Some(8 * GIB));
        assert_eq!(limit(own, "1073741824\n"), Some(GIB));
        let stat = "cache 0\nhierarchical_memory_limit 6\n";
        assert_eq!(limit("/cg/memory/memory.stat", stat), Some(6));
        assert_eq!(detect(&|_| None), None);
    }

    /// Block cache, memtable and all memtables, in MiB.
    fn sizes(explicit: [usize; 3], cap: u64, detected: Option<u64>) -> [usize; 3] {
        let storage = Storage {
            block_cache_bytes: explicit[0] << 20,
            write_buffer_bytes: explicit[1] << 20,
            write_buffers_bytes: explicit[2] << 20,
            ..Config::default().storage
        };
        let plan = plan(&storage, cap, detected);
        let (one, all) = (plan.write_buffer_bytes, plan.write_buffers_bytes);
        [plan.block_cache_bytes, one, all].map(|bytes| bytes >> 20)
    }

    #[test]
    fn caches_follow_the_lower_of_the_memory_and_the_cap() {
        assert_eq!(sizes([0; 3], 0, Some(16 * GIB)), [4096, 32, 64]);
        assert_eq!(sizes([0; 3], GIB, Some(16 * GIB)), [256, 32, 64]);
        assert_eq!(sizes([0; 3], GIB, Some(128 * MIB)), [32, 8, 16]);
        assert_eq!(sizes([0; 3], 0, Some(1)), [4, 1, 2]);
        assert_eq!(sizes([0; 3], 4 * GIB, None), [1024, 32, 64]);
        assert_eq!(sizes([0; 3], 0, None), [128, 32, 64]);
    }

    #[test]
    fn read_cache_follows_the_memory_unless_it_is_set() {
        let mut storage = Config::default().storage;
        let mib = |storage: &Storage, cap| plan(storage, cap, None).read_cache_bytes >> 20;
        assert_eq!([mib(&storage, 128 * MIB), mib(&storage, 16 * GIB)], [4, 32]);
        storage.read_cache_bytes = 200 << 20;
        assert_eq!(mib(&storage, GIB), 200);
    }

    #[test]
    fn explicit_sizes_take_precedence() {
        assert_eq!(sizes([512, 32, 64], 64 * MIB, Some(GIB)), [512, 32, 64]);
        assert_eq!(sizes([0, 128, 0], 0, Some(GIB)), [256, 128, 128]);
        assert_eq!(sizes([0, 0, 4], 0, Some(GIB)), [256, 4, 4]);
    }
}

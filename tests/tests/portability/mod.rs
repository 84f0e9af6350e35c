//! Keeps calls that only Linux has inside the `platform` modules. CI builds for Linux alone, and would not notice them.

use std::fs;

use crate::{layers::paths, rust_files, shown};

/// The items of rustix that macOS has too, by module. Check the documentation for that target before adding one.
const PORTABLE: [(&str, &str); 7] = [
    ("event", "PollFd PollFlags Timespec poll"),
    ("fs", "Access Mode access statvfs"),
    ("io", "Errno retry_on_intr"),
    (
        "process",
        "Pid Resource Rlimit Signal WaitId WaitIdOptions WaitOptions geteuid getpgrp getpid getrlimit \
         kill_current_process_group kill_process kill_process_group setpgid setrlimit \
         test_kill_process test_kill_process_group umask waitid waitpgid",
    ),
    ("system", "uname"),
    ("termios", "tcgetpgrp tcgetwinsize tcsetpgrp"),
    ("time", "ClockId clock_gettime"),
];

/// Other signs of a dependency on one system: conditions, files, clocks and socket options.
const SPECIFIC: &str = "target_os target_vendor os::linux \"/proc/ \"/proc\" \"/sys/ ClockId::Boottime \
                        tcp_user_timeout quickack set_tcp_cork bind_device set_freebind";

/// Returns what is specific to one system in a file. Comments and unit tests are skipped.
fn unportable(source: &str) -> Vec<String> {
    let is_portable = |path: &str| {
        let mut parts = path.split("::").skip(1);
        let (module, item) = (parts.next(), parts.next());
        let mut modules = PORTABLE.iter().filter(|(name, _)| Some(*name) == module);
        modules.any(|(_, items)| items.split(' ').any(|it| Some(it) == item))
    };
    let mut found = paths(source);
    found.retain(|path| path.starts_with("rustix::") && !is_portable(path));
    let lines = source.split("#[cfg(test)]\nmod tests {").next().unwrap().lines();
    let code: String = lines.filter(|line| !line.trim_start().starts_with("//")).collect();
    found.extend(SPECIFIC.split(' ').filter(|sign| code.contains(sign)).map(str::to_owned));
    found
}

#[test]
fn linux_only_calls_stay_in_platform_modules() {
    let (mut checked, mut wrong) = (0, Vec::new());
    for path in rust_files() {
        let name = shown(&path);
        if name.contains("/src/") && !name.starts_with("tests/") && !name.contains("/platform") {
            checked += 1;
            let found = unportable(&fs::read_to_string(&path).unwrap());
            wrong.extend(found.iter().map(|item| format!("{name}: {item}")));
        }
    }
    assert!(checked > 100, "only {checked} files found");
    assert!(
        wrong.is_empty(),
        "move these to the crate's `platform` module, or add them to `PORTABLE`: {wrong:#?}"
    );
}

#[test]
fn portability_check_finds_calls_files_and_conditions() {
    let source = r#"
        use rustix::{fs::{fadvise, statvfs}, rand};
        // Not read from "/sys/kernel".
        #[cfg(target_os = "linux")]
        fn status() { read("/proc/self/status"); rustix::process::Signal::TERM }
    "#;
    assert_eq!(
        unportable(source),
        ["rustix::fs::fadvise", "rustix::rand", "target_os", "\"/proc/"]
    );
}

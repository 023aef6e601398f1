//! The system calls that a function may make: roughly those of Docker's default profile, without `ptrace` and `sync`.
//!
//! The kernel needs milliseconds for the long list. So all sandboxes inherit it, and it still allows the
//! calls that build the sandbox. A short second filter takes these away before the function starts.

use anyhow::Context;
use nix::libc;
use seccompiler::{BpfProgram, TargetArch};
use serde_json::{Value, json};

/// All other calls fail with ENOSYS, so that libraries fall back to older ones, as from `clone3` to `clone`.
const ALLOWED: &str = "accept accept4 adjtimex bind brk capget capset chdir chroot clock_getres clock_gettime clock_nanosleep clone close \
    close_range connect copy_file_range dup dup3 epoll_create1 epoll_ctl epoll_pwait epoll_pwait2 eventfd2 \
    execve execveat exit exit_group faccessat faccessat2 fadvise64 fallocate fchdir fchmod fchmodat fchown \
    fchownat fcntl fdatasync fgetxattr flistxattr flock fremovexattr fsetxattr fstat fstatfs fsync ftruncate \
    futex get_robust_list getcpu getcwd getdents64 getegid geteuid getgid getgroups getitimer getpeername \
    getpgid getpid getppid getpriority getrandom getresgid getresuid getrlimit getrusage getsid getsockname \
    getsockopt gettid gettimeofday getuid getxattr inotify_add_watch inotify_init1 inotify_rm_watch ioctl \
    ioprio_get ioprio_set kill lgetxattr linkat listen listxattr llistxattr lremovexattr lseek lsetxattr madvise \
    membarrier memfd_create mincore mkdirat mknodat mlock mlock2 mlockall mmap mprotect mq_getsetattr mq_notify \
    mq_open mq_timedreceive mq_timedsend mq_unlink mremap msgctl msgget msgrcv msgsnd msync munlock munlockall \
    munmap nanosleep newfstatat openat openat2 pidfd_open pidfd_send_signal pipe2 pkey_alloc pkey_free \
    pkey_mprotect ppoll prctl pread64 preadv preadv2 prlimit64 pselect6 pwrite64 pwritev pwritev2 read readahead \
    readlinkat readv recvfrom recvmmsg recvmsg removexattr renameat renameat2 restart_syscall rseq rt_sigaction \
    rt_sigpending rt_sigprocmask rt_sigqueueinfo rt_sigreturn rt_sigsuspend rt_sigtimedwait rt_tgsigqueueinfo \
    sched_get_priority_max sched_get_priority_min sched_getaffinity sched_getattr sched_getparam \
    sched_getscheduler sched_rr_get_interval sched_setaffinity sched_setattr sched_setparam sched_setscheduler \
    sched_yield seccomp semctl semget semop semtimedop sendfile sendmmsg sendmsg sendto set_robust_list \
    set_tid_address setfsgid setfsuid setgid setgroups setitimer setpgid setpriority setregid setresgid \
    setresuid setreuid setrlimit setsid setsockopt setuid setxattr shmat shmctl shmdt shmget shutdown \
    sigaltstack signalfd4 socket socketpair splice statfs statx symlinkat sysinfo tee tgkill timer_create \
    timer_delete timer_getoverrun timer_gettime timer_settime timerfd_create timerfd_gettime timerfd_settime \
    sync_file_range times tkill truncate umask uname unlinkat utimensat wait4 waitid write writev";
/// Older forms of them, which arm64 does not have.
const ALLOWED_ON_X86: &str = "access alarm arch_prctl chmod chown creat dup2 epoll_create epoll_wait eventfd fork futimesat getdents \
    getpgrp inotify_init lchown link lstat mkdir mknod open pause pipe poll readlink rename rmdir select \
    signalfd stat symlink time unlink utime utimes vfork";
const FOR_BUILDING: &str =
    "mount mount_setattr move_mount open_tree pivot_root sethostname setns umount2 unshare";
/// These fail with EPERM instead, which is a clearer error for users.
const REFUSED: &str = "acct add_key bpf clock_settime delete_module finit_module fsopen init_module io_uring_setup \
    kexec_load keyctl open_by_handle_at perf_event_open ptrace reboot request_key \
    settimeofday swapon syslog userfaultfd";

/// Installs all filters but the last, and returns that. It also sets `no_new_privs`.
pub(crate) fn prepare() -> anyhow::Result<BpfProgram> {
    let [audit, first, second] = filters(std::env::consts::ARCH.try_into()?)?;
    seccompiler::apply_filter(&audit)?;
    seccompiler::apply_filter(&first)?;
    Ok(second)
}

fn filters(architecture: TargetArch) -> anyhow::Result<[BpfProgram; 3]> {
    let calls = |lists: &[&str]| -> Vec<Value> {
        lists.iter().flat_map(|list| list.split_whitespace()).map(|name| json!({ "syscall": name })).collect()
    };
    let allowed =
        calls(&[ALLOWED, FOR_BUILDING, if architecture == TargetArch::x86_64 { ALLOWED_ON_X86 } else { "" }]);
    let mut refused = calls(&[FOR_BUILDING, REFUSED]);
    let argument =
        |index: u8, op: Value, val: i32| json!({ "index": index, "type": "dword", "op": op, "val": val });
    // Other namespaces need a capability, which only a new user namespace could give.
    let new_user = argument(0, json!({ "masked_eq": libc::CLONE_NEWUSER }), libc::CLONE_NEWUSER);
    let other_family = [libc::AF_UNIX, libc::AF_INET, libc::AF_INET6, libc::AF_NETLINK]
        .map(|it| argument(0, json!("ne"), it));
    let is_netlink = argument(0, json!("eq"), libc::AF_NETLINK);
    // `su` and `useradd` go on without the audit log only if the kernel seems to have none.
    let audit = [is_netlink.clone(), argument(2, json!("eq"), libc::NETLINK_AUDIT)];
    let mut other_netlink = vec![is_netlink];
    other_netlink.extend([libc::NETLINK_ROUTE, libc::NETLINK_AUDIT].map(|it| argument(2, json!("ne"), it)));
    let mut other_protocol = vec![argument(0, json!("ne"), libc::AF_NETLINK)];
    other_protocol.extend(
        [0, libc::IPPROTO_TCP, libc::IPPROTO_UDP, libc::IPPROTO_ICMP, libc::IPPROTO_ICMPV6]
            .map(|it| argument(2, json!("ne"), it)),
    );
    refused.extend([
        json!({ "syscall": "clone", "args": [new_user] }),
        json!({ "syscall": "socket", "args": other_family }),
        json!({ "syscall": "socket", "args": other_netlink }),
        // Only TCP, UDP and ICMP: rare protocols such as SCTP and MPTCP have had many vulnerabilities.
        json!({ "syscall": "socket", "args": other_protocol }),
        json!({ "syscall": "socketpair", "args": [argument(0, json!("ne"), libc::AF_UNIX)] }),
    ]);
    // With the protocol 0, these types select SCTP and DCCP. The higher bits are flags.
    refused.extend([libc::SOCK_SEQPACKET, libc::SOCK_DCCP].map(|kind| {
        let args = [argument(0, json!("ne"), libc::AF_UNIX), argument(1, json!({ "masked_eq": 0xf }), kind)];
        json!({ "syscall": "socket", "args": args })
    }));
    let audit = [json!({ "syscall": "socket", "args": audit })];
    let all = json!({
        "audit": { "match_action": { "errno": libc::EPROTONOSUPPORT }, "mismatch_action": "allow", "filter": audit },
        "first": { "match_action": "allow", "mismatch_action": { "errno": libc::ENOSYS }, "filter": allowed },
        "second": { "match_action": { "errno": libc::EPERM }, "mismatch_action": "allow", "filter": refused },
    });
    let mut compiled = seccompiler::compile_from_json(all.to_string().as_bytes(), architecture)?;
    let [audit, first, second] =
        ["audit", "first", "second"].map(|name| compiled.remove(name).context("a filter is missing"));
    Ok([audit?, first?, second?])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_filters_compile_for_both_architectures() {
        for architecture in [TargetArch::x86_64, TargetArch::aarch64] {
            filters(architecture).unwrap();
        }
    }
}

"""Ask the Linux kernel to confine this process before it imports a policy.

    Landlock   denies reading anything but libraries, modules and a policy's data, and all writing
    seccomp    denies every system call that computing does not need: sockets, new processes,
               signals to other processes, and changes to files or their metadata

Both work without privileges, also bind root, and cannot be undone. The seccomp filter is compiled
by the system's libseccomp. Where it is missing, an empty network namespace is the fallback.

The calls go through ctypes. The Python bindings of both features search for their libraries by
starting `ldconfig`, which would slow down every start of a policy.
"""

import ctypes
import errno
import os
import resource
import stat
import struct
import sys
from collections.abc import Iterable
from functools import cache

import msgspec

from policies.sandbox.readable import readable

_CREATE_RULESET, _ADD_RULE, _RESTRICT_SELF = 444, 445, 446
"""Numbers of Landlock's system calls."""
_QUERY_VERSION, _RULE_PATH_BENEATH = 1, 1
_READ_FILE, _READ_DIR = 1 << 2, 1 << 3
_F_SETFL, _F_DUPFD_CLOEXEC = 4, 1030
_FILE_RIGHTS = {1: 13, 2: 14, 3: 15, 4: 15}
"""Number of file system rights by Landlock version. Later versions have at least 16."""
_PR_SET_NO_NEW_PRIVS = 38
_CLONE_THREAD, _CLONE_NEWUSER, _CLONE_NEWNET = 0x10000, 0x10000000, 0x40000000
_ALLOW, _ERRNO = 0x7FFF0000, 0x00050000
_LESS_OR_EQUAL, _EQUAL, _MASKED_EQUAL = 3, 4, 7
"""Actions and comparisons of libseccomp."""
_ALLOWED = (
    # Descriptors that are already open, and the metadata that imports look at.
    "read readv pread64 write writev lseek _llseek close dup dup2 dup3 poll ppoll select pselect6"
    " stat lstat fstat newfstatat stat64 lstat64 fstat64 fstatat64 statx getdents getdents64"
    " access faccessat faccessat2 readlink readlinkat getcwd"
    # Memory and threads.
    " brk mmap mmap2 munmap mremap mprotect madvise mbind futex futex_time64 set_robust_list rseq"
    " sched_yield sched_getaffinity"
    # Clocks, this process's own signals, its identity and its end.
    " clock_gettime clock_gettime64 clock_getres clock_nanosleep nanosleep gettimeofday time times"
    " setitimer getitimer alarm rt_sigaction rt_sigprocmask rt_sigreturn sigreturn sigaltstack"
    " restart_syscall getpid gettid getppid getuid geteuid getgid getegid getrandom getrlimit"
    " getrusage uname sysinfo exit exit_group"
)


class Isolation(msgspec.Struct, frozen=True):
    """The kernel features that confine a policy.

    Args:
        landlock: the version of Landlock, or 0 without it.
        seccomp: whether the system call filter is loaded.
        namespace: whether an empty network namespace replaces the filter.
        memory_limit: whether the system accepted a limit of the address space.
        landlock_blocked: whether a filter around the keeper refuses Landlock's system calls.
    """

    landlock: int = 0
    seccomp: bool = False
    namespace: bool = False
    memory_limit: bool = True
    landlock_blocked: bool = False

    @property
    def complete(self) -> bool:
        """Whether the kernel denies files, the network and other processes, and limits memory."""
        return bool(self.landlock) and self.seccomp and self.memory_limit

    def __str__(self) -> str:
        text = self._access()
        if self.landlock_blocked:
            text += (
                "; the service or container blocks Landlock"
                " (under systemd, run `keeper service install` again)"
            )
        if not self.memory_limit:
            text += "; the system refuses a memory limit, so a policy can use all memory"
        return text

    def _access(self) -> str:
        if self.landlock and self.seccomp:
            return "Landlock and seccomp: the kernel denies files, network and other processes"
        if self.seccomp:
            return "seccomp without Landlock: a malicious policy can read this user's files"
        parts = ["Landlock"] * bool(self.landlock) + ["a network namespace"] * self.namespace
        if not parts:
            return "none: a malicious policy can do everything that this user can"
        files = "change file permissions" if self.landlock else "read and change files"
        sockets = "local sockets" if self.namespace else "the network"
        return (
            f"{' and '.join(parts)} without seccomp: a malicious policy can {files},"
            f" use {sockets} and signal other processes"
        )


class FileRules:
    """Landlock's rules for one policy. Building them confines nothing, so a fork can inherit them.

    Args:
        search_path: the directories that the policy imports modules from.
        paths: the files and folders that it may read.

    Raises:
        OSError: the kernel offers Landlock, but refuses a rule.
    """

    def __init__(self, search_path: Iterable[str], paths: Iterable[str]) -> None:
        self.version, self.is_blocked, self._ruleset = 0, False, -1
        if sys.platform != "linux":
            return
        self.version = max(0, _system_call(_CREATE_RULESET, None, 0, _QUERY_VERSION))
        if not self.version:
            self.is_blocked = ctypes.get_errno() == errno.EPERM  # an old kernel gives ENOSYS
            return
        handled = struct.pack("=Q", (1 << _FILE_RIGHTS.get(self.version, 16)) - 1)
        created = _system_call(_CREATE_RULESET, handled, len(handled), 0)
        self._ruleset = _checked(created, "landlock_create_ruleset")
        for path in search_path:
            self._allow(path, _READ_DIR)  # the import system lists these directories
        for path in paths:
            self._allow(path, _READ_FILE | _READ_DIR)

    def apply(self) -> None:
        """Restrict this process to the rules."""
        if self.version:
            _checked(_system_call(_RESTRICT_SELF, self._ruleset, 0), "landlock_restrict_self")
        self.close()

    def close(self) -> None:
        """Give up the rules. A policy that held those of a later one could add to them."""
        if self._ruleset >= 0:
            os.close(self._ruleset)
        self._ruleset = -1

    def _allow(self, path: str, rights: int) -> None:
        try:
            descriptor = os.open(path, os.O_PATH)
        except OSError:  # this system does not have the path
            return
        if not stat.S_ISDIR(os.fstat(descriptor).st_mode):
            rights &= _READ_FILE
        if rights:
            rule = struct.pack("=Qi", rights, descriptor)
            added = _system_call(_ADD_RULE, self._ruleset, _RULE_PATH_BENEATH, rule, 0)
            _checked(added, f"landlock_add_rule for {path}")
        os.close(descriptor)


def confine(search_path: Iterable[str], files: FileRules | None = None) -> Isolation:
    """Confine this process, which must have one thread, as far as the platform allows.

    Args:
        search_path: the directories that the policy imports modules from.
        files: what it may read; by default, only the modules and libraries.

    Raises:
        OSError: a feature is available but could not be applied. No policy may run then.
    """
    if sys.platform != "linux":
        return Isolation()
    libc = _libc()
    _checked(libc.prctl(*map(ctypes.c_ulong, (_PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0))), "prctl")
    library = _libseccomp()
    search_path = list(search_path)
    files = files or FileRules(search_path, readable(search_path))
    files.apply()
    seccomp = library is not None and _restrict_calls(library)
    namespace = not seccomp and libc.unshare(_CLONE_NEWUSER | _CLONE_NEWNET) == 0
    return Isolation(files.version, seccomp, namespace, landlock_blocked=files.is_blocked)


def _checked(result: int, call_name: str) -> int:
    if result < 0:
        raise OSError(ctypes.get_errno(), f"cannot set up the policy sandbox: {call_name} failed")
    return result


@cache
def _libc() -> ctypes.CDLL:
    libc = ctypes.CDLL(None, use_errno=True)
    libc.syscall.restype = ctypes.c_long
    return libc


def _system_call(*arguments: int | bytes | None) -> int:
    typed = (ctypes.c_long(one) if isinstance(one, int) else one for one in arguments)
    return int(_libc().syscall(*typed))


def _libseccomp() -> ctypes.CDLL | None:
    try:
        return ctypes.CDLL("libseccomp.so.2")
    except OSError:
        return None


def _restrict_calls(library: ctypes.CDLL) -> bool:
    """Load the system call filter, and return whether the kernel accepted it."""
    library.seccomp_init.restype = ctypes.c_void_p
    context = ctypes.c_void_p(library.seccomp_init(_ERRNO | errno.EPERM))

    def rule(name: str, *conditions: tuple[int, int, int, int], action: int = _ALLOW) -> None:
        """Add a rule. A condition is (argument, comparison, value or mask, masked value)."""
        number = library.seccomp_syscall_resolve_name(name.encode())
        if number < 0:  # this architecture does not have the call
            return
        packed = b"".join(struct.pack("=IIQQ", *condition) for condition in conditions)
        if code := library.seccomp_rule_add_array(context, action, number, len(conditions), packed):
            raise OSError(-code, f"cannot set up the policy sandbox: the rule for {name} failed")

    for name in _ALLOWED.split():
        rule(name)
    writing = os.O_WRONLY | os.O_RDWR | os.O_CREAT | os.O_TRUNC
    rule("open", (1, _MASKED_EQUAL, writing, 0))
    rule("openat", (2, _MASKED_EQUAL, writing, 0))
    for name in ("fcntl", "fcntl64"):  # flags and duplicates; no locks, no signals to an owner
        rule(name, (1, _LESS_OR_EQUAL, _F_SETFL, 0))
        rule(name, (1, _EQUAL, _F_DUPFD_CLOEXEC, 0))
    rule("clone", (0, _MASKED_EQUAL, _CLONE_THREAD, _CLONE_THREAD))
    rule("prlimit64", (0, _EQUAL, 0, 0), (2, _EQUAL, 0, 0))  # read its own limits
    rule("prlimit64", (0, _EQUAL, 0, 0), (1, _EQUAL, resource.RLIMIT_DATA, 0))  # see limits.py
    for name in ("kill", "tgkill"):
        rule(name, (0, _EQUAL, os.getpid(), 0))
    # These errors make the C library and Python fall back to clone and fcntl.
    rule("clone3", action=_ERRNO | errno.ENOSYS)
    rule("ioctl", action=_ERRNO | errno.ENOTTY)
    loaded = library.seccomp_load(context) == 0
    library.seccomp_release(context)
    return bool(loaded)

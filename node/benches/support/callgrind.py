"""Runs a program under callgrind, and counts its work by call stack."""

import os
import re
import subprocess
from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from pathlib import Path

from .scope import Scope, kill

# The counts of each call stack, without those of its callees. A stack begins with the innermost function.
Profile = dict[tuple[str, ...], Counter[str]]

INSTRUCTIONS, ALLOCATIONS, COPIED, SYSTEM_CALLS = "instructions", "allocations", "bytes copied", "system calls"
CLOCK_READS, ATOMICS = "clock reads", "atomic operations"
OPTIONS = [
    "--tool=callgrind",
    "--instr-atstart=no",
    "--separate-threads=yes",
    "--separate-callers=16",
    "--separate-recs=1",
    "--collect-systime=yes",
    "--collect-bus=yes",
    "--compress-strings=no",
    "--fair-sched=yes",
]
# Valgrind counts `rep movsb` and `rep stosb` once for each byte.
TUNABLES = "glibc.cpu.x86_rep_movsb_threshold=0x1000000:glibc.cpu.x86_rep_stosb_threshold=0x1000000"
LIBRARY = "count_copies.so"
ALLOCATOR = re.compile(r"(.*::)?__rust_(alloc|alloc_zeroed|realloc)$|(mi_\w*|[mc]|re)alloc\w*$|posix_memalign$")


class Counted:
    """A running program."""

    def __init__(self, scope: Scope, name: str, command: Sequence[object], cwd: Path) -> None:
        library, source = scope.dir / LIBRARY, Path(__file__).with_name("count_copies.c")
        if not library.exists():
            subprocess.run(["gcc", "-shared", "-fPIC", "-O0", "-fno-builtin", source, "-o", library], check=True)
        self.output, self.pipes = scope.dir / f"{name}.counts", f"--vgdb-prefix={scope.dir}/vgdb"
        valgrind = ["valgrind", *OPTIONS, self.pipes, f"--callgrind-out-file={self.output}"]
        with Path(str(command[0])).open("rb") as program:
            # Unpacked servers are started by a script.
            if program.read(2) == b"#!":
                valgrind.append("--trace-children=yes")
        environment = {**os.environ, "LD_PRELOAD": str(library), "GLIBC_TUNABLES": TUNABLES}
        self.process = scope.start(name, [*valgrind, *command], cwd=cwd, env=environment)
        scope.callback(kill, self.process)

    def profile(self, work: Callable[[], None], function: str = "") -> Profile:
        """What one thread does during `work`: the one whose stacks name `function` most often."""
        self._tell("instrumentation on")
        # Valgrind translates the code again, which is slow.
        work()
        # The command `zero` would keep the counts of system calls.
        self._dump()
        work()
        return parse(max(self._dump(), key=lambda text: text.count(function)))

    def _dump(self) -> list[str]:
        """The counts of each thread since the last dump."""
        self._tell("dump")
        files = list(self.output.parent.glob(f"{self.output.name}.*"))
        texts = [file.read_text() for file in files]
        for file in files:
            file.unlink()
        return texts

    def _tell(self, command: str) -> None:
        vgdb = ["vgdb", self.pipes, f"--pid={self.process.pid}", *command.split()]
        subprocess.run(vgdb, check=True, capture_output=True, timeout=300)


def parse(text: str) -> Profile:
    profile: Profile = defaultdict(Counter)
    stack: tuple[str, ...] = ()
    events: list[str] = []
    binary = callee = ""
    lines = iter(text.splitlines())
    for line in lines:
        key, _, value = line.partition("=")
        if line.startswith("events:"):
            events = line.split()[1:]
        elif key == "ob":
            binary = value
        elif key == "fn":
            stack = tuple(value.split("'"))
        elif key == "cfn":
            callee = value.partition("'")[0]
        elif key == "calls":
            calls = int(value.split()[0])
            if callee.startswith("copied_bit_"):
                profile[stack][COPIED] += calls << int(callee.removeprefix("copied_bit_"))
            elif ALLOCATOR.match(callee) and not any(map(ALLOCATOR.match, stack)):
                profile[stack][ALLOCATIONS] += calls
            # The next line has the costs of the callee.
            next(lines)
        elif re.match(r"[-+*\d]", line) and not binary.endswith(LIBRARY):
            costs = Counter(dict(zip(events, map(int, line.split()[1:]), strict=False)))
            # Reading a clock is a system call only under valgrind.
            kind = CLOCK_READS if re.search("clock_gettime|gettimeofday|^time", stack[0]) else SYSTEM_CALLS
            profile[stack].update({INSTRUCTIONS: costs["Ir"], ATOMICS: costs["Ge"], kind: costs["sysCount"]})
    return profile

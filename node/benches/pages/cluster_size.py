"""The measured costs on the page about cluster size, and what follows from them."""

from .benchmarks import Json
from .markdown import between_marks, number, paragraph, size, table

# The limits of the replicated state, and the ledger of 1,000 functions that are used in every hour for 35 days.
LARGE_STATE = {"function": 100_000, "account": 100_000, "ledger row": 1_000 * 24 * 35}
HOSTS = (10, 30, 100)
# A host that serves requests ships its usage every 100 ms.
ENTRIES_PER_HOST_SECOND = 10


def with_costs(page: str, record: Json) -> str:
    return between_marks(page, costs(record))


def costs(record: Json) -> str:
    results = record["results"]
    host = results["host"]
    method = """The [benchmarks](benchmarks.md) add 6 learners to 3 voters, and {functions:,} functions, {accounts:,}
        accounts or {rows:,} ledger rows to a single node:""".format(**record["parameters"])
    units = [
        (unit, size(results[unit]["memory_bytes"]), size(results[unit]["snapshot_bytes"]))
        for unit in ("host", *LARGE_STATE)
    ]
    planning_cores = LARGE_STATE["function"] * results["function"]["idle_cores"]
    total = {
        measure: sum(count * results[unit][measure] for unit, count in LARGE_STATE.items())
        for measure in ("memory_bytes", "snapshot_bytes")
    }
    state = f"""So {LARGE_STATE["function"]:,} functions, {LARGE_STATE["account"]:,} accounts and
        {LARGE_STATE["ledger row"]:,} ledger rows take {size(total["memory_bytes"])} on every node, and
        {size(total["snapshot_bytes"])} in a snapshot. The idle functions cost the leader
        {number(planning_cores, 2)} cores."""
    log = f"""The leader sends each host {size(host["idle_bytes_per_second"])}/s while idle. Each log entry adds
        {size(host["entry_bytes"])} per host. Extrapolated, with {ENTRIES_PER_HOST_SECOND} entries a second from each busy host:"""
    parts = [
        paragraph(method),
        table(("One more", "Memory", "Snapshot"), units),
        paragraph(state),
        paragraph(log),
        table(("Hosts, all busy", "Leader's traffic"), [leader(host, n) for n in HOSTS]),
    ]
    return "\n\n".join(parts)


def leader(host: Json, hosts: int) -> tuple[str, str]:
    """What the leader sends to the other hosts."""
    others, entries = hosts - 1, hosts * ENTRIES_PER_HOST_SECOND
    traffic = others * (host["idle_bytes_per_second"] + entries * host["entry_bytes"])
    return str(hosts), f"{size(traffic)}/s"

"""The sections of the benchmark page, and the commands that measure them."""

from dataclasses import dataclass

from . import rows


@dataclass(frozen=True)
class Benchmark:
    command: str
    # Options that replace those of the command in a run that only shows that everything works.
    smoke: str
    # Binaries in `PATH`, or one of the other names that `is_available` in run.py knows.
    needs: tuple[str, ...]
    rows: rows.Rows
    # The chart leaves out comparisons of Muster with itself.
    is_charted: bool = True


@dataclass(frozen=True)
class Question:
    title: str
    method: str
    benchmarks: list[Benchmark]


POSTGRES = ("sandbox", "pg_ctlcluster")
QUICK = "--rounds 1 --seconds 1"
PROXIES = ("nginx", "haproxy", "wrk", "curl")
HANDLERS = ("sandbox", "nginx", "wrk", "node")
WEIGHTS = "runtime/examples/models/weights"
SLEEP = ("sandbox", "node", "java", "swapon", "alpha")
BROKERS = {"mqtt": ("mosquitto",), "nats": ("nats-server",), "redis": ("redis-server",), "amqp": ("rabbitmq-server",), "kafka": ()}
COSTS = Benchmark("costs.py --seconds 15", "--functions 5000 --accounts 5000 --rows 20000 --seconds 1", ("ss",), rows.idle_memory)
EVERYDAY = Benchmark("everyday.py", f"{QUICK} --jobs 100", ("sandbox", "nginx", "wrk", "redis-server", "etcd"), rows.everyday)
BROWSERS = Benchmark("browsers.py --seconds 3", QUICK, ("nginx", "traefik", "caddy", "wrk", "h2load"), rows.browsers)
COLD_SANDBOX = Benchmark("cold_start.py --engine sandbox --trials 15", "--trials 1", ("sandbox",), rows.cold_start)
FAILOVER = Benchmark(
    "failover.py --trials 9 --planned-trials 3 --etcd-trials 3", "--trials 1 --planned-trials 1 --etcd-trials 1", ("etcd",), rows.failover
)

QUESTIONS = (
    Question(
        "How fast is everyday work?",
        """The nodes have their default settings, and functions run in sandboxes. The Python template is unchanged, so it may scale
        out. uvicorn serves the same handler in one process, with uvloop and httptools. The GETs go to one instance of a stock nginx
        with `concurrency = 1000`. Requests enter at the node of the first instance. In both comparisons, nginx is a plain proxy that
        keeps its connections open, logs nothing and adds no headers.

        A round of jobs has 3,000 of 200 bytes for the same handler, and lasts from the first send until the last result is kept.
        Eight threads share one Python client, or one call of `map(jobs=True)` sends the jobs and also fetches their results. Dramatiq
        1.18 has eight sending threads in both rows and its default workers, which are busy until a round begins.
        It keeps jobs and results in one Redis server with
        `appendfsync always`, so that they survive a power failure, as in Muster. By default Redis does not sync each write, and is
        faster. Every result is checked. The [writes](#how-fast-are-writes) go to the leader.""",
        [EVERYDAY],
    ),
    Question(
        "How fast is a warm request?",
        """The function is a stock nginx with 32 connections, and the nodes have their default settings. The download comes from a
        Rust function. The comparison is the better of nginx and HAProxy as a proxy that adds the same headers in front of the
        same instance, with a worker for each core, persistent connections to the instance and no access log.
        Muster also authenticates, authorizes, limits concurrency and records usage.""",
        [
            Benchmark(
                "warm_path.py --rounds 5 --seconds 3 --large-mib 256 --only get post public latency large",
                "--rounds 1 --seconds 1 --large-mib 8",
                PROXIES,
                rows.warm_path("process"),
            )
        ],
    ),
    Question(
        "How does it compare with Traefik and Caddy, and for browsers?",
        """One node and the three proxies stand before the same instance, and only Muster authenticates and bills. nginx adds the
        same headers as Muster, and the other two their own. HTTP/2 has 32 connections with one request at a time and 1.3 kB of
        headers. The upload includes its TLS handshake, and passes a relay that delays it without limiting its rate. The script has
        20 kB and a precompressed copy; Caddy serves it as a file, and Muster's CPU time includes the site's instances.""",
        [BROWSERS],
    ),
    Question(
        "How fast is a warm request in a sandbox?",
        "The method is the same, with the `sandbox` engine.",
        [
            Benchmark(
                "warm_path.py --engine sandbox --rounds 5 --seconds 3 --only get post public",
                QUICK,
                ("sandbox", *PROXIES),
                rows.warm_path("sandbox"),
            )
        ],
    ),
    Question(
        "How fast is a request through another node?",
        """The function is a stock nginx with 32 connections. It has 512 slots, so that some are always free, or 8, so that they are
        full. The comparison is nginx through a second nginx over mutual TLS, which does not limit concurrency.""",
        [Benchmark("forwarding.py --rounds 5 --seconds 3", QUICK, ("nginx", "wrk", "openssl"), rows.forwarding)],
    ),
    Question(
        "What do credit, budgets and rate limits cost?",
        "Requests enter at the host of a stock nginx, and reach no limit. The top-ups are those of one account, one after the other.",
        [Benchmark("limits.py --rounds 5 --seconds 3", QUICK, ("nginx", "wrk"), rows.limits)],
    ),
    Question(
        "How fast are Python and Node handlers?",
        """One instance of a template of `muster new` runs in a sandbox. Rounds last 2 s. Rates have 32 connections, first with the
        template's `concurrency` of 1. The comparison is the same handler file in an ordinary server behind a plain nginx: one process
        outside of a sandbox, without an access log. uvicorn has uvloop and httptools.""",
        [Benchmark("handlers.py --rounds 5 --trials 0 --only python node", "--only node --rounds 1", HANDLERS, rows.handlers)],
    ),
    Question(
        "How much work is a warm request?",
        """Callgrind counts the work of the thread that serves a request, without the kernel. The counts depend on the kind of CPU, but
        hardly on its speed or load, so [a test](testing.md#the-work-of-a-request) watches them. nginx is a plain proxy in front of a
        stock nginx, and its allocations from its own pools do not count.""",
        [Benchmark("counts.py", "", ("valgrind", "gcc", "nginx"), rows.counts, is_charted=False)],
    ),
    Question(
        "What do many instances and many cores cost?",
        """Two cores cannot show contention, so valgrind counts its cause. Two connections on two threads send requests in turn to one
        instance, and each write to a cache line that the other thread wrote last counts. The instructions are those of the thread that
        serves a GET with a key, while the function has 32 instances on the node, or one.""",
        [Benchmark("cores.py", "", ("valgrind", "pkg-config", "gcc", "nginx"), rows.cores, is_charted=False)],
    ),
    Question(
        "How long does a cold start take?",
        """The function is a small Rust server, and the time runs from the request to the complete response. For the rate of launches,
        500 functions are invoked once each and scale to zero, which saturates the machine. The bare process and Docker alone are polled
        every millisecond. Docker alone is used through its API and, as in Muster, joins a prepared network namespace.""",
        [
            Benchmark("cold_start.py --engine process --trials 15", "--trials 1", (), rows.cold_start),
            COLD_SANDBOX,
            Benchmark("cold_start.py --engine docker --trials 7", "--trials 1", ("docker",), rows.cold_start),
            Benchmark("launch_rate.py", "--functions 24 --rounds 1", ("sandbox",), rows.launch_rate),
        ],
    ),
    Question(
        "How long do Python and Node take to start?",
        """Two templates and two examples start in sandboxes. The comparison runs the same files by hand with the same interpreter:
        a template then only loads its file and exits, and an example serves a request.""",
        [
            Benchmark("handlers.py --rounds 0 --trials 5 --only python node", "--only node --trials 1", HANDLERS, rows.handlers),
            Benchmark("handlers.py --rounds 0 --trials 5 --only fastapi pandas", "--only fastapi --trials 1", HANDLERS, rows.handlers),
        ],
    ),
    Question(
        "What does sleep save?",
        """The functions run in sandboxes, and the time runs from the request to the complete response. They start more slowly than
        those of the previous section: here `fastapi` also imports pandas, and `node` builds 200,000 objects. `alpha` is a Rust function
        that waits 4 s when it starts. Memory is anonymous memory, with its share of the swap cache and of zram. The CPU of the host is
        measured with 2,000 sleepers, and includes the kernel's threads, such as `kdamond` where DAMON is on.""",
        [
            Benchmark(
                "sleep.py --storage file --sleepers 2000",
                "--only node --cold-trials 1 --trials 2 --sleepers 5",
                SLEEP,
                rows.sleep("a swap file"),
            ),
            Benchmark("sleep.py --sleepers 0", "--only node --cold-trials 1 --trials 2", (*SLEEP, "zram"), rows.sleep("zram")),
        ],
    ),
    Question(
        "What does a volume without replication cost?",
        """The volumes have `durability = "snapshot"`, and the apps run in sandboxes. SQLite commits single rows with a write-ahead log and `synchronous = full`, in a volume and in a
        directory of the same disk. A volume is an ext4 image, so each commit is synced through two file systems. The log grows with
        each commit, and the image has been [filled](../guides/volumes.md#what-a-host-needs). Before each snapshot,
        the uploads grow by 1 MB. The databases have one row updated every 10 ms, also during the snapshot. The loss of a host is
        measured once, from killing its node until a response.""",
        [Benchmark("volumes.py", "--trials 1", ("sandbox",), rows.volumes, is_charted=False)],
    ),
    Question(
        "What does a tenant cost?",
        """Each [tenant](../guides/tenants.md) runs in a sandbox, and has a volume of 16 MiB. Twelve clients create the many tenants, in
        which `sqlite3` stores one row. Their state is what a snapshot of the cluster's state has grown by once they have stopped, including
        their usage. The other function is measured before and after, so these rounds do not alternate.

        A start is timed from the request until the complete response, one at a time. The small server is written in Rust, and the one in
        Python opens an SQLite file. A restarted tenant had left its host, and is restored from its snapshot. A woken one was frozen, with its
        volume closed. JupyterHub starts the same Python server for an existing user, with its default proxy and `SimpleLocalProcessSpawner`.
        That is a plain process in a plain directory, without isolation or snapshots.""",
        [
            Benchmark("tenants.py many", f"{QUICK} --tenants 20 --idle-seconds 1", ("sandbox", "sqlite3", "wrk", "ss"), rows.many_tenants, is_charted=False),
            Benchmark("tenants.py starts --trials 40", "--trials 2", ("sandbox",), rows.tenant_starts),
            Benchmark("tenants.py starts --server python --jupyterhub --trials 40", "--trials 2", ("sandbox", "jupyterhub"), rows.tenant_starts),
        ],
    ),
    Question(
        "What does a replicated volume cost?",
        """The apps run in sandboxes with [replicated volumes](../guides/volumes.md#replicate-each-write), and all three nodes sync to one
        disk. PostgreSQL has its default settings, and pgbench runs on its host at scale 10. The Python server keeps its connection to
        SQLite open, with a write-ahead log, beside 1,000 other files. Its requests enter at its host. For the distance, a proxy holds
        back what one node sends to another, and not the answers.

        The large database loses its host once, which is also the leader. For the small app, four clients write while its node is killed.
        Both are timed until a later write is acknowledged. The memory is the sum over three hosts, with 4 MB written to each volume.""",
        [
            Benchmark("durability.py postgres", QUICK, POSTGRES, rows.durability, is_charted=False),
            Benchmark("durability.py sqlite", f"{QUICK} --sqlite-mb 50", ("sandbox",), rows.durability, is_charted=False),
            Benchmark("durability.py distant", f"{QUICK} --sqlite-mb 500", POSTGRES, rows.durability, is_charted=False),
            Benchmark("durability.py memory", "", ("sandbox",), rows.durability, is_charted=False),
            Benchmark("durability.py failover", "--seconds 1 --scale 2", POSTGRES, rows.durability, is_charted=False),
            Benchmark("tenants.py failover --trials 3", "--trials 1", ("sandbox",), rows.replicated_failover),
        ],
    ),
    Question(
        "How fast is a database?",
        """Debian's PostgreSQL has its default settings, and runs as a [TCP service](../guides/services.md) with a volume. pgbench has
        eight clients at scale 10, and runs in another sandbox. Both may use all cores. The comparison is the same server in a plain
        directory, behind HAProxy in TCP mode. From another node, the bytes pass through two nodes and TLS, and through one proxy in the
        comparison. The first query comes from another node, after the database has been frozen and its volume closed.""",
        [Benchmark("database.py", QUICK, ("sandbox", "haproxy", "pg_ctlcluster"), rows.database)],
    ),
    Question(
        "What does a large model cost?",
        """The [example with two models](../guides/models.md) runs in a sandbox on one node without swap. Its first deployment installs the
        dependencies and is measured once, with the wheels and weights on the local disk. The other figures are medians of three trials.""",
        [Benchmark("models.py", "--trials 1", ("sandbox", WEIGHTS), rows.models, is_charted=False)],
    ),
    Question(
        "How fast do jobs run?",
        """Their throughput is [above](#how-fast-is-everyday-work). Here the jobs have 200 bytes and do nothing. They run with the
        Python template's settings, a longer timeout and the `process` engine. Dramatiq 1.18 and Celery 5.5 have their default
        concurrency, acknowledge after the job and keep no results, each on one Redis server with `appendfsync always`. The time to the
        start is measured at up to 50 jobs a second, where Dramatiq's workers poll. The jobs with an ordering key are a backlog of
        1,000, whose sending is not timed. The writes are the mean over the three nodes.""",
        [
            Benchmark("jobs.py --only start --rounds 5", "--rounds 1", ("redis-server",), rows.jobs),
            Benchmark("jobs.py --only ordered --rounds 3", "--rounds 1 --jobs 100", (), rows.jobs, is_charted=False),
        ],
    ),
    Question(
        "How fast are connectors?",
        """A broker has a backlog of messages of 200 bytes, and the time runs until a function with the Python template's settings has
        finished them. The time to the start is measured with one message at a time. Kafka is librdkafka's mock cluster, so its rows
        do not show the speed of a real broker.""",
        [
            Benchmark(f"connectors.py --only {kind}", "--messages 200 --samples 5", needs, rows.connectors)
            for kind, needs in BROKERS.items()
        ],
    ),
    Question(
        "How fast are writes?",
        """Each client sets an account's limits in a closed loop, over its own HTTP/1.1 connection and with a key. etcd has three members
        with default settings, without authentication or TLS. Its clients put values of about the same size over gRPC, and share one or
        four connections per member, as one or four programs with etcd's own client would. The
        clients write to the leader or to all nodes, and each system's fastest layout counts. Revocations are slower, because they wait
        for every node.""",
        [Benchmark("writes.py --rounds 5 --seconds 3 --clients 256", QUICK, ("etcd",), rows.writes)],
    ),
    Question(
        "How long does it take to recover from a failure?",
        """Failover is the longest gap between acknowledged writes when the leader stops. Tuned etcd has timers like Muster's, and does
        not wait for a leader lease first. A write starts every 5 ms at a surviving node, so no client's timeout or reconnection counts.
        etcd gets these writes through its JSON gateway. A replacement lasts from killing a node until the function has all its instances again.
        After a reboot, one host loads instances that each need 3 s of CPU time. Their sum, divided by the cores, is the least possible.""",
        [
            FAILOVER,
            Benchmark("replacement.py --trials 3", "--trials 1", (), rows.replacement),
            Benchmark("mass_start.py", "--functions 3 --cpu-seconds 0.2", ("sandbox",), rows.mass_start, is_charted=False),
        ],
    ),
    Question(
        "What do many hosts cost?",
        """One cluster grows from five voters, with all hosts on one machine. Each size is measured once, for 5 s. The cores
        limit the sizes: if the hosts saturate them, connections to the voters time out, and the benchmark fails.""",
        [Benchmark("hosts.py --hosts 60,120", "--hosts 7 --seconds 1", (), rows.hosts, is_charted=False)],
    ),
    Question(
        "What do nodes, sandboxes and many functions cost?",
        """The memory of a sandbox includes the kernel's. The invocations belong to 2,000 accounts, and their memory is the growth of
        a restarted node's RSS. A follower is asked for the scheduled runs. `costs.py` also measures the costs in
        [Cluster size](cluster-size.md).""",
        [
            COSTS,
            Benchmark("density.py --instances 500", "--instances 20", ("sandbox",), rows.density),
            Benchmark("size.py", "--functions 50 --invocations 500 --accounts 20 --schedules 40 --rounds 1", (), rows.size),
        ],
    ),
)
BENCHMARKS = [benchmark for question in QUESTIONS for benchmark in question.benchmarks]

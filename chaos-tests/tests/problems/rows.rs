//! The table: how each problem is caused and cured. In each part, the rows that take longest come first.
//!
//! Where a cluster has several nodes, node 1 leads at first, and the last node has the fault.

use std::convert::identity;
use std::time::Duration;

use muster_chaos::Settings;
use muster_chaos::cluster::network::Impairment::{Delay, RefuseConnects};
use muster_faultdisk::Command::{Freeze, Heal, Slow, Thaw};

use super::steps::Step::{
    self, BreakService, Configure, Connect, Deploy, Disk, Impair, Kill, Rebuild, RepairLinks, RepairService,
    ReturnToOldCopies, Run, ShiftClock, ShiftClocks, Start, Traffic, Until,
};

pub(super) struct Row {
    pub(super) code: &'static str,
    pub(super) nodes: u64,
    /// What differs from the shipped settings.
    pub(super) settings: fn(Settings) -> Settings,
    /// After it, the cluster must have no problem.
    pub(super) setup: &'static [Step],
    pub(super) cause: &'static [Step],
    pub(super) cure: &'static [Step],
    pub(super) audience: Audience,
    pub(super) sent: Sent,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Audience {
    Admins,
    /// Admins see the problem, and `ann` is notified.
    Owner,
    /// Only `ann` sees it, so `doctor` and the metrics must lack it.
    OnlyOwner,
}

#[derive(Clone, Copy)]
pub(super) enum Sent {
    BeginningAndEnd,
    /// One event of this kind, in place of the problem.
    Event(&'static str),
    Nothing,
}

/// The codes that cannot be caused here, each with the reason.
pub(super) const WITHOUT_A_ROW: &[(&str, &str)] = &[
    ("copy_unconfirmed", "only a node that waits to be admitted lists it, and that node cannot notify"),
    (
        "disk_read_only",
        "a disk with open files cannot be made read-only, and the node would exit at its next sync",
    ),
    ("files_set_aside", "it comes only beside `files_outside_volumes`, as in the tests of volumes"),
    ("jobs_stalled", "it needs a hang inside the leader"),
    ("list_incomplete", "an election ends it within seconds"),
    ("month_unclosed", "it needs a hang inside the leader, for an hour"),
    ("no_failure_tolerated", "it takes 15 minutes of the monotonic clock"),
    ("not_ready", "only the node that cannot serve clients lists it, beside the problem that is its cause"),
    ("peer_certificate_overdue", "it needs a hang inside the node"),
    ("rebuilds_exhausted", "the pauses between five rebuilds take 400 s"),
    ("replica_behind", "it takes five minutes of the monotonic clock"),
    ("replica_diverged", "it needs a fault in the memory of a node"),
    ("replica_stuck", "it needs a hang inside the node"),
    ("upgrade_unfinished", "it takes a week, and a cluster with an earlier version cannot step its clock"),
    ("usage_unrecorded", "it needs a hang inside the node"),
    ("volume_not_replaced", "it needs a disk with room for just one copy, as in the tests of volumes"),
    (
        "voters_disconnected",
        "the voters may be unable to keep a leader, which the places and notifications need",
    ),
    ("writes_stalled", "reads and notifications wait for the stalled writes"),
    ("wrong_data", "the node rebuilds itself within seconds"),
];

const OF_ADMINS: Row = Row {
    code: "",
    nodes: 1,
    settings: identity,
    setup: &[],
    cause: &[],
    cure: &[],
    audience: Audience::Admins,
    sent: Sent::BeginningAndEnd,
};
const OF_THREE: Row = Row { nodes: 3, ..OF_ADMINS };
const OF_OWNER: Row = Row { audience: Audience::Owner, ..OF_ADMINS };

/// In minutes.
const HOUR: i64 = 60;
const DAY: i64 = 24 * HOUR;
const CONFIRM_DATE: Step = Run("confirm_date");

/// It returns 500 while the file `broken` exists.
const APP: Step = Deploy(
    "command = ['sh', '-c', 'test ! -e $PWD/broken']\nprotocol = 'stdio'\nretry.attempts = 1",
    "--wait",
);
/// It exits when it gets a request, and does not start while the file `broken` exists.
const FRAGILE_APP: Step = Deploy(
    "command = ['sh', '-c', 'test ! -e $PWD/broken && exec $(command -v faulty)']\n\
     env.MODE = 'exit-mid-request'\nscaling.min = 1",
    "--wait",
);
/// It runs the body of each request as a script.
const APP_WITH_VOLUME: Step = Deploy(
    "command = ['sh']\nprotocol = 'stdio'\nscaling.min = 1\nvolumes = [{ name = 'data', path = 'data', size_mb = 16 }]",
    "--wait",
);
const APP_WITH_SNAPSHOTS: Step = Deploy(
    "command = ['sh']\nprotocol = 'stdio'\nscaling.min = 1\nvolumes = [{ name = 'data', path = 'data', size_mb = 16, durability = 'snapshot' }]",
    "--wait",
);
/// The tenant `a` does not start while the file `broken-a` exists.
const APP_WITH_TENANTS: Step = Deploy(
    "command = ['sh', '-c', 'test ! -e $PWD/broken-\\$MUSTER_TENANT && exec $(command -v faulty)']\n\
     env.MODE = 'echo'\ntenants = { from = 'header', max = 2 }",
    "--wait",
);
const PACKAGED_APP: Step = Deploy("command = ['sh', 'app.sh']\nprotocol = 'stdio'", "--package app.tar");
const NEEDS_GPU: &str = "command = ['cat']\nprotocol = 'stdio'\nscaling.min = 1\nplacement.gpu = 'yes'";
const HAS_GPU: &str = "labels.gpu = 'yes'";
/// All hosts get a Python that no real one has, and the app a module that was compiled for it.
const PYTHON_APP: &[Step] = &[
    Run("for bin in node*.bin; do install_python 3.28.0 $bin; done"),
    Run("touch _fast.cpython-328-x86_64-linux-gnu.so; tar -cf app.tar _fast*"),
    Deploy("command = ['python3']\nprotocol = 'stdio'", "--package app.tar"),
];
/// It allows ten invocations.
const BUDGET: &[Step] = &[
    Run("muster plans set - <<END\nname = 'flat'\nmodel = 'per_invocation'\ncurrency = 'EUR'\n\
         prices.million_invocations = '1000000'\nEND"),
    Run("muster plans assign ann flat; muster limit ann --budget 10 --at-end warn"),
    APP,
];

pub(super) const FUNCTIONS_AND_ACCOUNTS: &[Row] = &[
    Row {
        code: "requests_failing",
        setup: &[APP, Traffic],
        cause: &[Run("touch broken")],
        cure: &[Run("rm broken")],
        ..OF_OWNER
    },
    Row {
        code: "dead_letters",
        setup: &[APP, Run("ann result $(ann invoke app --async) --wait")],
        cause: &[Run("touch broken; ann invoke app --async")],
        cure: &[Run("rm broken; ann redrive app")],
        sent: Sent::Event("dead_letter"),
        ..OF_OWNER
    },
    Row {
        code: "units_unreported",
        setup: &[Deploy("command = ['cat']\nprotocol = 'stdio'\nunits = ['words']", "--wait")],
        cause: &[Run("ann invoke app --path /free -d text")],
        cure: &[Deploy(
            "command = ['cat']\nprotocol = 'stdio'\nunits = ['words']\nallowed_paths = ['/paid']",
            "--wait",
        )],
        ..OF_OWNER
    },
    Row {
        code: "key_expiring",
        settings: Settings::faulty_clocks,
        setup: &[
            Run(
                "muster keys create ann --expires 8d >short.key; MUSTER_KEY=$(cat short.key) muster functions",
            ),
            Until("! muster keys list ann -o json | grep -q '\"last_used_at\": null'"),
        ],
        cause: &[ShiftClocks(7 * DAY + 12 * HOUR), CONFIRM_DATE],
        cure: &[Run("muster keys rotate ann $(cut -d_ -f2 short.key)")],
        ..OF_OWNER
    },
    Row { code: "not_running", cause: &[Deploy(NEEDS_GPU, "")], cure: &[Configure(1, HAS_GPU)], ..OF_OWNER },
    Row {
        code: "package_lost",
        setup: &[Run("touch app.sh; tar -cf app.tar app.sh"), PACKAGED_APP],
        cause: &[Kill(1), Run("for file in node1/packages/*.package; do echo damage >$file; done"), Start],
        cure: &[PACKAGED_APP],
        ..OF_ADMINS
    },
    Row {
        code: "body_lost",
        setup: &[APP, Run("seq 20000 | ann invoke app --async --delay 1h -d -")],
        cause: &[
            Kill(1),
            Run("cp -r node1/calls intact; for file in node1/calls/*.package; do echo damage >$file; done"),
            Start,
        ],
        cure: &[Run("cp intact/*.package node1/calls")],
        ..OF_ADMINS
    },
    Row {
        code: "volume_unsaved",
        setup: &[APP_WITH_SNAPSHOTS],
        // A snapshot takes paths of at most 100 levels.
        cause: &[Run("ann invoke app -d \"mkdir -p data/$(seq -s / 101)\"; ! ann volume snapshot app")],
        cure: &[Run("ann invoke app -d 'rm -r data/1'; ann volume snapshot app")],
        ..OF_OWNER
    },
    Row {
        code: "volume_stranded",
        setup: &[APP_WITH_SNAPSHOTS],
        cause: &[Kill(1), Run("mv node1/volumes unmounted"), Start],
        cure: &[Run("ann volume restore app --accept-loss")],
        ..OF_OWNER
    },
    Row {
        code: "interpreter_last_host",
        nodes: 2,
        settings: own_programs,
        setup: PYTHON_APP,
        cause: &[Run("install_python 3.29.0 node2.bin")],
        cure: &[Run("install_python 3.28.1 node2.bin")],
        ..OF_OWNER
    },
    Row {
        code: "interpreter_missing",
        settings: own_programs,
        setup: PYTHON_APP,
        cause: &[Run("install_python 3.29.0 node1.bin")],
        cure: &[Run("install_python 3.28.1 node1.bin")],
        ..OF_OWNER
    },
    Row {
        code: "jobs_failing",
        setup: &[APP],
        cause: &[Run("touch broken; ann invoke app --async")],
        cure: &[Run("rm broken; ann redrive app")],
        ..OF_OWNER
    },
    Row {
        code: "jobs_overdue",
        settings: Settings::faulty_clocks,
        setup: &[
            Deploy(
                "command = ['sleep', '3600']\nprotocol = 'stdio'\ntimeout_ms = '24h'\nbackground.concurrency = 1",
                "--wait",
            ),
            Run("for _ in 1 2 3; do ann invoke app --async; done"),
        ],
        cause: &[ShiftClocks(19 * HOUR), CONFIRM_DATE],
        cure: &[Run("ann cancel app --yes")],
        ..OF_OWNER
    },
    Row {
        code: "limit_near",
        setup: &[APP, Run("muster limit ann --secrets 10")],
        cause: &[Run("for n in {1..9}; do printf value | ann secret set s$n; done")],
        cure: &[Run("muster limit ann --secrets 20")],
        ..OF_OWNER
    },
    Row {
        code: "notifications_failing",
        setup: &[Run("ann notify set http://$SERVICE/; ann notify test")],
        cause: &[BreakService, Run("! ann notify test")],
        cure: &[RepairService, Until("ann notify test")],
        ..OF_ADMINS
    },
    Row {
        code: "crash_loop",
        setup: &[FRAGILE_APP],
        cause: &[Run("touch broken; ! ann invoke app")],
        cure: &[Run("rm broken")],
        ..OF_OWNER
    },
    Row {
        code: "deployment_failed",
        setup: &[APP],
        cause: &[Deploy("command = ['false']\nscaling.min = 1", "")],
        cure: &[APP],
        ..OF_OWNER
    },
    Row {
        code: "volume_full",
        setup: &[APP_WITH_VOLUME],
        cause: &[Run("ann invoke app -d 'yes | head -c 15M >data/filler'; ann volume snapshot app")],
        cure: &[Run("ann invoke app -d 'rm data/filler'; ann volume snapshot app")],
        ..OF_OWNER
    },
    Row {
        code: "files_outside_volumes",
        setup: &[APP_WITH_VOLUME],
        cause: &[Run("ann invoke app -d 'mkdir media; echo a >media/photo'")],
        cure: &[
            Until("ann logs app 2>&1 | grep 'outside of volumes (media/)'"),
            Deploy("command = ['sh']\nprotocol = 'stdio'\nvolumes = []", "--allow erase --wait"),
        ],
        ..OF_OWNER
    },
    Row {
        code: "tenants_failing",
        setup: &[APP_WITH_TENANTS],
        cause: &[
            Run("touch broken-a"),
            Until(
                "ann invoke app --tenant a --timeout 5s || true; ann status | grep -q 'for 1 of 1 tenants'",
            ),
        ],
        cure: &[Run("ann tenants app --tenant a --delete --yes")],
        ..OF_OWNER
    },
    Row {
        code: "tenants_near_max",
        setup: &[APP_WITH_TENANTS],
        cause: &[Run("for id in a b; do ann tenants app --tenant $id --create; done")],
        cure: &[Run("ann tenants app --tenant a --delete --yes")],
        ..OF_OWNER
    },
    Row {
        code: "budget_low",
        setup: BUDGET,
        cause: &[Run("for _ in {1..8}; do ann invoke app; done")],
        cure: &[Run("muster limit ann --budget 100")],
        audience: Audience::OnlyOwner,
        ..OF_ADMINS
    },
    Row {
        code: "budget_used_up",
        setup: BUDGET,
        cause: &[Run("for _ in {1..10}; do ann invoke app; done")],
        cure: &[Run("muster limit ann --budget 100")],
        audience: Audience::OnlyOwner,
        ..OF_ADMINS
    },
    Row {
        code: "credit_low",
        setup: BUDGET,
        cause: &[Run("muster limit ann --budget none; muster credit add ann 1.1; ann invoke app")],
        cure: &[Run("muster credit add ann 100")],
        audience: Audience::OnlyOwner,
        ..OF_ADMINS
    },
    Row {
        code: "credit_used_up",
        setup: BUDGET,
        cause: &[Run("muster limit ann --budget none; muster credit add ann 1; ann invoke app")],
        cure: &[Run("muster credit add ann 100")],
        audience: Audience::OnlyOwner,
        ..OF_ADMINS
    },
];

const TLS: &str = "http.tls = { certificate_file = 'cert.pem', key_file = 'key.pem' }";
const HTTPS: &[Step] = &[Run("certify_for_days 60"), Configure(1, TLS)];

pub(super) const NODES: &[Row] = &[
    Row {
        code: "usage_webhook_failing",
        setup: &[APP, Run("muster usage webhook http://$SERVICE/ --interval 1s"), Traffic],
        cause: &[BreakService],
        cure: &[RepairService],
        ..OF_ADMINS
    },
    Row {
        code: "oidc_failing",
        // A node that has the keys fetches them again only after an hour.
        cause: &[
            BreakService,
            Configure(
                1,
                "[[oidc]]\nissuer = 'http://$SERVICE'\naudiences = ['muster']\n\
                 rules = [{ claims.sub = 'ann', account = 'ann' }]",
            ),
        ],
        cure: &[RepairService],
        ..OF_ADMINS
    },
    Row {
        code: "telemetry_failing",
        setup: &[Configure(1, "telemetry.traces.url = 'http://$SERVICE/v1/traces'"), APP, Traffic],
        cause: &[BreakService],
        cure: &[RepairService],
        ..OF_ADMINS
    },
    Row {
        code: "open_files",
        settings: |settings| settings.set("http.connection_idle_ms", 600_000),
        setup: &[Connect(300), Until("test $(ls /proc/$PID/fd | wc -l) -gt 300")],
        cause: &[Run("prlimit --pid $PID --nofile=$(($(ls /proc/$PID/fd | wc -l) + 22)):")],
        cure: &[Run("prlimit --pid $PID --nofile=1024:")],
        ..OF_ADMINS
    },
    Row {
        code: "backup_failing",
        settings: |settings| settings.set("backup.dir", "backups"),
        setup: &[Until("ls backups/*.backup")],
        cause: &[Run("mv backups elsewhere; touch backups")],
        cure: &[Run("rm backups")],
        ..OF_ADMINS
    },
    Row {
        code: "volumes_failing",
        cause: &[Kill(1), Run("rm -rf node1/volumes; touch node1/volumes"), Start],
        cure: &[Run("rm node1/volumes")],
        ..OF_ADMINS
    },
    Row {
        code: "shared_volumes_failing",
        setup: &[Run("mkdir shared"), Configure(1, "volumes.shared_dir = 'shared'")],
        cause: &[Kill(1), Run("mv shared unmounted"), Start],
        cure: &[Run("mv unmounted shared")],
        ..OF_ADMINS
    },
    Row {
        code: "not_isolated",
        nodes: 3,
        cause: &[Configure(3, "engine.trusted = false")],
        cure: &[Configure(3, "engine.trusted = true")],
        ..OF_ADMINS
    },
    Row {
        code: "engine_down",
        cause: &[Kill(1), Run("rm -rf node1/instances; touch node1/instances"), Start],
        cure: &[Run("rm node1/instances")],
        ..OF_ADMINS
    },
    Row {
        code: "paused",
        setup: &[Run("muster cluster backup all.backup")],
        cause: &[
            Kill(1),
            Run("mv node1 lost; muster-node restore --paused --archive all.backup --config node1.toml"),
            Start,
        ],
        cure: &[Run("muster cluster resume")],
        // A restored copy must not speak for the original.
        sent: Sent::Nothing,
        ..OF_ADMINS
    },
    Row {
        code: "certificate_unusable",
        setup: HTTPS,
        cause: &[Run("echo damage >cert.pem")],
        cure: &[Run("cp trusted.pem cert.pem")],
        ..OF_ADMINS
    },
    Row {
        code: "certificate_expiring",
        setup: HTTPS,
        cause: &[Run("certify_for_days 1")],
        cure: &[Run("certify_for_days 60")],
        ..OF_ADMINS
    },
    Row {
        code: "certificate_failing",
        // The service speaks no TLS, so each order fails.
        setup: &[
            Run("certify_for_days 60"),
            Configure(1, TLS),
            Configure(1, "acme = { directory = 'https://$SERVICE/', listen = '127.0.0.1:0' }"),
        ],
        cause: &[Run(
            "muster deploy - <<END\nname = 'shop'\ncommand = ['false']\nroutes = [{ host = 'shop.localhost' }]\nEND",
        )],
        cure: &[Run("muster delete shop --force --yes")],
        ..OF_ADMINS
    },
    Row {
        code: "secrets_key_missing",
        // The node could derive its first key from the peer secret.
        setup: &[Run("muster cluster rotate secrets-key; printf value | muster secret set db")],
        cause: &[Kill(1), Run("mv secrets.key saved.key"), Start],
        cure: &[Kill(1), Run("mv saved.key secrets.key"), Start],
        ..OF_ADMINS
    },
    Row {
        code: "key_rotation",
        setup: &[Run("muster cluster rotate secrets-key")],
        cause: &[Run(
            "mv secrets.key saved.key; mkdir secrets.key; api /v1/cluster/rotation/secrets-key -X POST",
        )],
        cure: &[Run("rmdir secrets.key; mv saved.key secrets.key")],
        ..OF_ADMINS
    },
    Row {
        code: "clock_behind",
        settings: Settings::faulty_clocks,
        cause: &[ShiftClocks(3 * DAY)],
        cure: &[CONFIRM_DATE],
        ..OF_ADMINS
    },
    Row {
        code: "clock_ahead",
        settings: Settings::faulty_clocks,
        cause: &[ShiftClocks(-HOUR)],
        cure: &[ShiftClocks(0)],
        ..OF_ADMINS
    },
    Row {
        code: "no_healthy_host",
        cause: &[Run("muster nodes drain 1")],
        cure: &[Run("muster nodes undrain 1")],
        ..OF_ADMINS
    },
    Row {
        code: "drain_forgotten",
        settings: Settings::faulty_clocks,
        cause: &[Run("muster nodes drain 1"), ShiftClocks(8 * DAY), CONFIRM_DATE],
        cure: &[Run("muster nodes undrain 1")],
        ..OF_ADMINS
    },
];

pub(super) const CLUSTERS: &[Row] = &[
    Row {
        code: "rebuilds_repeated",
        settings: Settings::faulty_clocks,
        cause: &[Rebuild(3), Rebuild(3), Rebuild(3)],
        cure: &[ShiftClocks(2 * HOUR), CONFIRM_DATE],
        ..OF_THREE
    },
    Row {
        code: "elections_frequent",
        // A node looks at its term once a second.
        cause: &[Run("for _ in {1..9}; do until muster cluster transfer; do sleep 1; done; sleep 2; done")],
        // It would end by itself only after ten minutes.
        cure: &[Kill(1), Kill(2), Kill(3), Start],
        ..OF_THREE
    },
    Row {
        code: "no_quorum",
        cause: &[Kill(1), Kill(3)],
        cure: &[Start],
        // Only a leader sends notifications.
        sent: Sent::Nothing,
        ..OF_THREE
    },
    Row {
        code: "data_reverted",
        cause: &[ReturnToOldCopies],
        cure: &[Run("muster cluster dismiss")],
        ..OF_THREE
    },
    Row {
        code: "clock_skewed",
        settings: Settings::faulty_clocks,
        cause: &[ShiftClock(3, 10)],
        cure: &[ShiftClock(3, 0)],
        ..OF_THREE
    },
    Row { code: "node_down", cause: &[Kill(3)], cure: &[Start], ..OF_THREE },
    Row {
        code: "node_silent",
        // By default, a silent node is down a second later.
        settings: |settings| settings.set("controller.down_after_ms", 600_000),
        cause: &[Kill(3)],
        cure: &[Start],
        ..OF_THREE
    },
    Row {
        code: "membership_stuck",
        nodes: 2,
        settings: Settings::faulty_clocks,
        // The removal waits for an instance that cannot move.
        setup: &[Configure(2, HAS_GPU), Deploy(NEEDS_GPU, "--wait")],
        cause: &[Run("muster cluster remove 2 --no-wait --yes"), ShiftClocks(2 * DAY), CONFIRM_DATE],
        cure: &[Run("ann delete app --force --yes")],
        ..OF_ADMINS
    },
];

pub(super) const DISKS: &[Row] = &[
    Row {
        code: "disk_slow",
        settings: Settings::faulty_disks,
        setup: &[APP, Traffic],
        cause: &[Disk(1, Slow { sync_ms: 300, jitter_ms: 0 })],
        cure: &[Disk(1, Heal)],
        ..OF_ADMINS
    },
    Row {
        code: "disk_frozen",
        settings: Settings::faulty_disks,
        cause: &[Disk(3, Freeze)],
        cure: &[Disk(3, Thaw)],
        ..OF_THREE
    },
    Row {
        code: "disk_filling",
        settings: small_disk,
        cause: &[Run("fallocate -l $((216 - $(du -sm --exclude volumes node1 | cut -f1)))M node1/filler")],
        cure: &[Run("rm node1/filler")],
        ..OF_ADMINS
    },
    Row {
        code: "disk_full",
        settings: small_disk,
        cause: &[Until(
            "fallocate -l $((238 - $(du -sm --exclude volumes --exclude filler node1 | cut -f1)))M node1/filler",
        )],
        cure: &[Run("rm node1/filler")],
        ..OF_ADMINS
    },
    Row {
        code: "no_inodes",
        settings: small_disk,
        cause: &[Run("mkdir node1/filler; touch node1/filler/{1..1850}")],
        cure: &[Run("rm -r node1/filler")],
        ..OF_ADMINS
    },
    Row {
        code: "disk_noexec",
        settings: small_disk,
        cause: &[Run("mount -o remount,noexec node1")],
        cure: &[Run("mount -o remount,exec node1")],
        ..OF_ADMINS
    },
    Row {
        code: "sleep_storage_failing",
        settings: without_zram,
        cause: &[Configure(1, "sleep.storage = 'zram'")],
        cure: &[Configure(1, "sleep.storage = 'swap'")],
        ..OF_ADMINS
    },
];

const NETWORKED: Row = Row { settings: Settings::networked, cure: &[RepairLinks], ..OF_THREE };
const ONE_WAY: Duration = Duration::from_millis(95);

pub(super) const LINKS: &[Row] = &[
    Row {
        code: "link_slow",
        cause: &[Impair(Delay { least: ONE_WAY, most: ONE_WAY }, &[(1, 3), (3, 1), (2, 3), (3, 2)])],
        ..NETWORKED
    },
    Row { code: "unreachable", cause: &[Impair(RefuseConnects, &[(1, 3), (2, 3)])], ..NETWORKED },
    Row { code: "cut_off", cause: &[Impair(RefuseConnects, &[(3, 1), (3, 2)])], ..NETWORKED },
    Row { code: "partly_unreachable", cause: &[Impair(RefuseConnects, &[(2, 3)])], ..NETWORKED },
    Row { code: "link_broken", cause: &[Impair(RefuseConnects, &[(2, 3)])], ..NETWORKED },
];

/// The directory `nodeN.bin` comes first in the `PATH` of node N.
fn own_programs(settings: Settings) -> Settings {
    before_each_start(settings, "mkdir -p $DATA.bin; PATH=$DATA.bin:$PATH")
}

/// A disk of 256 MiB and 2,000 inodes. The reserve is a tenth of each, and the warning comes at a fifth.
fn small_disk(settings: Settings) -> Settings {
    before_each_start(settings, "mkdir $DATA; mount -t tmpfs -o size=256m,nr_inodes=2000,mode=700 none $DATA")
}

/// The node sees a host without the module, so it cannot add swap to this machine.
fn without_zram(settings: Settings) -> Settings {
    let hide = "[ ! -d /sys/class/zram-control ] || mount -t tmpfs none /sys/class/zram-control";
    before_each_start(settings.wrapper(&["unshare", "--mount"]), hide)
}

/// The commands get the node's data directory as `$DATA`.
fn before_each_start(settings: Settings, commands: &str) -> Settings {
    // The arguments are `muster-node --config DIRECTORY/nodeN.toml`.
    settings.wrapper(&["sh", "-ec", &format!("DATA=${{3%.toml}}; {commands}; exec \"$@\""), "sh"])
}

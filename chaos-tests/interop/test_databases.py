"""The real PostgreSQL and Redis as accessories. Both open their ports seconds before they take queries."""

import json

from support import Cluster, lacks, tool

PROGRAMS = 'export PATH="$(echo /usr/lib/postgresql/*/bin | tr " " :):$PATH"\n'
POSTGRES = """
initdb --username postgres --auth trust --no-sync /tmp/cluster
echo 'host all all all trust' >>/tmp/cluster/pg_hba.conf
touch /tmp/cluster/recovery.signal
exec postgres -D /tmp/cluster -c listen_addresses='*' -c unix_socket_directories= -c hot_standby=off -c restore_command='sleep 1; false'
"""
REDIS = """
cd {directory}
{server} --port 0 --unixsocket ./socket --enable-debug-command yes &
until {cli} -s ./socket debug populate 500; do sleep 0.1; done
{cli} -s ./socket shutdown save
wait
exec {server} --port "$PORT" --key-load-delay 10000 --loading-process-events-interval-bytes 1024
"""


def deploy(cluster, directory, server, release):
    """The app's release asks once, so `muster up` fails if the server is not ready."""
    directory.mkdir()
    (directory / "function.toml").write_text(f"""
name = "shop"
command = ["cat"]
protocol = "stdio"
release = {json.dumps(release)}

[accessories.db]
command = {json.dumps(["sh", "-ec", server])}
port = 5432
""")
    cluster.cli("up", directory)
    assert cluster.invoke("shop", "served") == (200, "served")


def test_a_release_waits_until_postgres_has_recovered(tmp_path):
    tool("pg_ctlcluster")
    with Cluster(tmp_path, nodes=1, empty=True) as cluster:
        if cluster.engine != "sandbox":
            lacks("sandbox", "PostgreSQL does not run as root")
        deploy(cluster, tmp_path / "shop", PROGRAMS + POSTGRES, PROGRAMS + "psql -h db -U postgres -c 'select 1'")


def test_a_release_waits_until_redis_has_loaded(tmp_path):
    cli = tool("redis-cli")
    server = REDIS.format(directory=tmp_path, server=tool("redis-server"), cli=cli)
    with Cluster(tmp_path, nodes=1, engine="process", empty=True) as cluster:
        deploy(cluster, tmp_path / "shop", server, f'test "$({cli} -u "redis://$MUSTER_SERVICE_DB" get key:499)" = value:499')

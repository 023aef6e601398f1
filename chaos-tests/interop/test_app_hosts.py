"""What gunicorn and uvicorn take for the scheme, host and client of a request."""

import http.client
import json

import pytest
from support import Cluster, lacks, need_docker

CLIENT, PROXY = "127.0.0.7", "127.0.0.8"
APP = """
import json
def wsgi(request, respond):
    respond("200 OK", [])
    return [json.dumps([request.get(key) for key in ("wsgi.url_scheme", "HTTP_HOST", "HTTP_X_FORWARDED_FOR", "PATH_INFO")]).encode()]
async def asgi(scope, receive, send):
    seen = [scope["scheme"], dict(scope["headers"])[b"host"].decode(), scope["client"][0], scope["path"]]
    await send({"type": "http.response.start", "status": 200})
    await send({"type": "http.response.body", "body": json.dumps(seen).encode()})
"""
SERVERS = {"gunicorn": "app:wsgi --bind $MUSTER_BIND_ADDRESS:$PORT", "uvicorn": "app:asgi --host $MUSTER_BIND_ADDRESS --port $PORT"}


@pytest.fixture(scope="module", params=["sandbox", pytest.param("docker", marks=pytest.mark.slow)])
def cluster(request, tmp_path_factory):
    engine = None
    if request.param == "docker":
        need_docker()
        engine = "docker"
    with Cluster(tmp_path_factory.mktemp("hosts"), f"gateway.trusted_proxies = ['{PROXY}']", nodes=2, engine=engine, empty=True) as started:
        if started.engine != request.param:
            lacks("sandbox", "this host allows none")
        yield started


@pytest.mark.parametrize("server", SERVERS)
def test_only_a_trusted_proxy_is_believed(cluster, server, tmp_path):
    def seen(node, source, host, path):
        claims = {"X-Forwarded-Proto": "https", "X-Forwarded-For": "192.0.2.1, 192.0.2.2", "SCRIPT_NAME": "/a"}
        connection = http.client.HTTPConnection("127.0.0.1", cluster.base + node, timeout=60, source_address=(source, 0))
        connection.request("GET", path, headers={"Host": host, "Connection": "close", **claims})
        return json.load(connection.getresponse())

    (tmp_path / "app.py").write_text(APP)
    (tmp_path / "requirements.txt").write_text(server)
    (tmp_path / "function.toml").write_text(f"name = '{server}'\ncommand = {[server, *SERVERS[server].split()]}\nscaling.max = 1")
    cluster.cli("up", tmp_path, "--public")
    host = f"{server}.localhost:8443"
    # One of the nodes forwards to the other.
    for node in (1, 2):
        assert seen(node, CLIENT, host, "/a/b") == ["http", host, CLIENT, "/a/b"]
        assert seen(node, PROXY, host, "/a/b") == ["https", host, "192.0.2.2", "/a/b"]
        scheme, _, client, _ = seen(node, CLIENT, "localhost", f"/function/{server}/a/b")
        assert (scheme, client) == ("http", CLIENT if server == "uvicorn" else f"192.0.2.1, 192.0.2.2, {CLIENT}")

"""Routes, and certificates from Pebble, the ACME server for tests of Let's Encrypt."""

import contextlib
import json
import socket
import ssl

import requests

from support import BIN, background, free_port, run, tool, until

ECHO = {"command": [str(BIN / "faulty")], "env": {"MODE": "echo"}, "public": True}


def test_routes(cluster):
    get = lambda host, path: cluster.http("GET", path, key="", headers={"Host": host})
    route = lambda host, path: [{"host": host, "path": path}]
    cluster.script("site", "echo site", public=True, routes=route("Shop.example", "/"))
    cluster.api("PUT", "/v1/functions/api", {**ECHO, "routes": route("shop.example", "/api/") + route("api.example", "/v1")})
    assert [get("SHOP.example.:80", path).text for path in ("/", "/apix", "/v1/functions", "/function/api")] == ["site\n"] * 4
    seen = get("shop.example", "/api/a?b").json()
    assert (seen["path"], seen["headers"]["x-forwarded-prefix"]) == ("/a", ["/api"])
    assert get("api.example", "/function/site").status_code == 404, "no other function answers under this name"

    key = cluster.account("tenant", "developer")["key"]
    claim = lambda name, host, path, key=key: cluster.script(name, "true", key=key, routes=route(host, path)).status_code
    assert [claim("t", "shop.example", "/"), claim("t", "shop.example", "/pay"), claim("t", "new.example", "/")] == [409, 403, 403]
    assert [claim("t", host, "/", None) for host in ("127.0.0.1", "localhost", "*.example", "a.example:80")] == [400] * 4
    cluster.script("t", "true", key=key)
    assert claim("t", "shop.example", "/t", None) == 409, "an admin has replaced another account's function unasked"
    routed = {"command": ["sh", "-c", "true"], "protocol": "stdio", **cluster.resources, "routes": route("shop.example", "/t")}
    assert [cluster.http("PUT", "/v1/functions/t?allow=replace", routed).status_code, claim("u", "shop.example", "/t/u")] == [200, 201]
    assert get("shop.example", "/t").status_code == 401, "a route does not make a function public"
    assert cluster.api("GET", "/v1/domains", key=key)[0]["routes"] == {"/t": "t", "/t/u": "u"}
    cluster.script("t", "true", key=key)
    assert cluster.http("POST", "/v1/functions/t/rollback", {"to": 2}, key=key).status_code == 403
    assert get("shop.example", "/t").text == "site\n"


def test_all_nodes_show_a_certificate_and_a_new_leader_renews_it(tmp_path):
    base = free_port(range(7))
    acme, management, dns, dns_management, plain, public, peer = range(base, base + 7)
    run(*f"openssl req -x509 -newkey rsa:2048 -nodes -keyout key.pem -out own.pem -subj /CN=test -addext basicConstraints=CA:FALSE "
         f"-addext subjectAltName=IP:127.0.0.1,IP:127.0.0.2,IP:127.0.0.3".split(), cwd=tmp_path)
    own, key = str(tmp_path / "own.pem"), str(tmp_path / "key.pem")
    (tmp_path / "pebble.json").write_text(json.dumps({"pebble": {
        "listenAddress": f"127.0.0.1:{acme}", "managementListenAddress": f"127.0.0.1:{management}", "httpPort": plain,
        "certificate": own, "privateKey": key, "certificateValidityPeriod": 15}}))
    (tmp_path / "secret").write_text("s" * 32)
    hosts = {n: f"127.0.0.{n}" for n in (1, 2, 3)}
    with contextlib.ExitStack() as stack:
        start = lambda *words, **options: stack.enter_context(background(*words, **options))
        start(tool("pebble-challtestsrv"), f"-dns01=127.0.0.1:{dns}", f"-management=127.0.0.1:{dns_management}", "-http01=",
              "-https01=", "-tlsalpn01=", "-defaultIPv6=", "-defaultIPv4=127.0.0.9")
        start(tool("pebble"), "-config", tmp_path / "pebble.json", "-dnsserver", f"127.0.0.1:{dns}",
              env={"PEBBLE_VA_NOSLEEP": "1", "PEBBLE_AUTHZREUSE": "0"})
        root = until(lambda: requests.get(f"https://127.0.0.1:{management}/roots/0", verify=own).text)
        nodes = {}
        for n, host in hosts.items():
            config = run(BIN / "muster-node", "install", "--print", "--engine=process", "--address", host, "--secret-file=secret",
                         "--plain-http", "--members", ",".join(hosts.values()), "--http-port", public, "--peer-port", peer)
            (tmp_path / f"{n}.toml").write_text(config.replace("0.0.0.0", host).replace("/var/lib/muster/", f"{n}-") + f"""
                [http.tls]
                certificate_file = "own.pem"
                key_file = "key.pem"
                [acme]
                directory = "https://127.0.0.1:{acme}/dir"
                ca_file = "own.pem"
                listen = "{host}:{plain}" """)
            nodes[n] = start(BIN / "muster-node", "--config", tmp_path / f"{n}.toml")
        token = until((tmp_path / "1-root.key").read_text).strip()
        api = lambda method, path, body=None: requests.request(
            method, f"https://127.0.0.1:{public}/v1/{path}", json=body, verify=own, auth=("", token)).json()

        def serial(n):
            connection = socket.create_connection((hosts[n], public), 10)
            with ssl.create_default_context(cadata=root).wrap_socket(connection, server_hostname="shop.example") as tls:
                return tls.getpeercert()["serialNumber"]

        # The authority asks another node than the one that orders.
        leader = until(lambda: api("GET", "cluster").get("leader"))
        follower = leader % 3 + 1
        requests.post(f"http://127.0.0.1:{dns_management}/add-a", json={"host": "shop.example", "addresses": [hosts[follower]]})
        until(lambda: "name" in api("PUT", "functions/shop", {**ECHO, "routes": [{"host": "shop.example"}, {"host": "typo.example"}]}))
        until(lambda: len({serial(n) for n in hosts}) == 1)
        assert "port 80" in until(lambda: api("GET", "domains")[1]["problem"])
        redirect = requests.get(f"http://127.0.0.1:{plain}/a?b", headers={"Host": "shop.example"}, allow_redirects=False)
        assert redirect.headers["Location"] == "https://shop.example/a?b"
        nodes[leader].kill()
        first = until(lambda: serial(follower))
        until(lambda: serial(follower) != first)

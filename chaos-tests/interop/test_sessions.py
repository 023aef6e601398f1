"""Session tokens."""

import time
from datetime import datetime

from support import until


def test_a_session_has_the_rights_of_its_key_until_either_ends(cluster):
    path = "/v1/accounts/visitor"
    key = cluster.account("visitor", "developer")
    begin = lambda key: cluster.api("POST", "/v1/sessions", key=key["key"], node=2)
    status = lambda method, path, key, body=None: cluster.http(method, path, body, key=key).status_code
    everywhere = lambda token: {cluster.http("GET", "/v1/functions", key=token, node=node).status_code for node in (1, 2, 3)}
    left = lambda session: datetime.fromisoformat(session["expires_at"]).timestamp() - time.time()

    session = begin(key)
    token = session["token"]
    assert session["account"] == "visitor" and 11 * 3600 < left(session) <= 12 * 3600
    assert everywhere(token) == {200}
    assert cluster.script("of-visitor", "echo hello", key=token).status_code == 201
    assert cluster.http("GET", "/function/of-visitor", key=token, node=3).text == "hello\n"
    assert [status("GET", "/v1/nodes", token), status("POST", "/v1/sessions", token)] == [403, 403]
    assert status("POST", f"{path}/keys/{session['id']}/rotate", None) == 404
    assert status("POST", f"{path}/keys", None, {"name": f"session of key {key['id']}"}) == 400
    assert [(one["id"], one["key_id"]) for one in cluster.api("GET", f"{path}/sessions", key=token)] == [(session["id"], key["id"])]
    assert [one["id"] for one in cluster.api("GET", f"{path}/keys")] == [key["id"]]

    # Neither route revokes a key.
    assert [status("DELETE", "/v1/sessions/current", key["key"]), status("DELETE", f"{path}/sessions/{key['id']}", None)] == [404, 404]
    assert status("DELETE", "/v1/sessions/current", token) == 204
    assert (everywhere(token), everywhere(key["key"])) == ({401}, {200})
    session = begin(key)
    other = cluster.account("not-visitor")["key"]
    assert [status("DELETE", f"/v1/accounts/{name}/sessions/{session['id']}", other) for name in ("visitor", "not-visitor")] == [403, 404]
    assert status("GET", f"{path}/sessions", other) == 403
    assert session["id"] in cluster.cli("sessions", "list", "visitor")
    cluster.cli("sessions", "delete", "visitor", session["id"])
    assert everywhere(session["token"]) == {401}

    sessions = [begin(key) for _ in range(33)]
    assert [one["id"] for one in cluster.api("GET", f"{path}/sessions")] == sorted(one["id"] for one in sessions[1:])
    successor = cluster.api("POST", f"{path}/keys/{key['id']}/rotate", {"overlap_ms": 0})
    until(lambda: everywhere(sessions[-1]["token"]) == {401})
    session = begin(successor)
    assert status("DELETE", f"{path}/keys/{successor['id']}", session["token"]) == 204
    assert everywhere(session["token"]) == {401} and cluster.api("GET", f"{path}/sessions") == []
    assert left(begin(cluster.api("POST", f"{path}/keys", {"expires_in_ms": 600_000}))) <= 600
    cluster.api("DELETE", "/v1/functions/of-visitor?force=true")

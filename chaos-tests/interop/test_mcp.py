"""`muster mcp` with the official Python client, and a limited key."""

import asyncio

from mcp import Client, StdioServerParameters
from support import BIN, until

APP = """
import http.server, os
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.answer(%s)
    def do_POST(self):
        self.answer(self.rfile.read(int(self.headers["Content-Length"])).decode())
    def answer(self, text):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(text.encode())
http.server.ThreadingHTTPServer(("", int(os.environ["PORT"])), Handler).serve_forever()
"""
FILE = 'name = "agent-shop"\ncommand = ["python3", "app.py"]\ncpu_millis = 100\n'


def test_an_agent_deploys_a_broken_version_finds_the_cause_and_rolls_back(cluster, tmp_path):
    project = tmp_path / "shop"
    project.mkdir()
    (project / "function.toml").write_text(FILE + 'allowed_paths = ["/cart", "/echo"]\n')
    (project / "app.py").write_text(APP % '"three apples"')
    (tmp_path / "key").write_text(cluster.cli("keys", "create", "root", "--only", "agent-shop"))
    assert cluster.script("agent-other", "echo private").ok
    server = StdioServerParameters(command=str(BIN / "muster"), args=["mcp", "--url", cluster.url(), "--key-file", str(tmp_path / "key")])
    shop = {"function": "agent-shop"}

    async def work():
        async with Client(server) as client:

            async def use(tool, arguments, fails=False):
                result = await client.call_tool(tool, arguments)
                text = "".join(part.text for part in result.content)
                assert bool(result.is_error) == fails, text
                return text

            tools = {tool.name for tool in (await client.list_tools()).tools}
            assert tools == {"plan", "deploy", "rollback", "status", "logs", "requests", "invoke"}
            assert "would be created" in await use("plan", {"directory": str(project)})
            assert cluster.http("GET", "/v1/functions/agent-shop").status_code == 404
            await use("deploy", {"directory": str(project)})
            assert "three apples" in await use("invoke", shop | {"path": "/cart"})
            assert "@/etc/hostname" in await use("invoke", shop | {"path": "/echo", "body": "@/etc/hostname"})

            (project / "app.py").write_text(APP % '{}["basket"] if self.path == "/cart" else ""')
            await use("deploy", {"directory": str(project)})
            await use("invoke", shop | {"path": "/cart"}, fails=True)
            until(lambda: "KeyError" in cluster.cli("logs", "agent-shop") and "/cart" in cluster.cli("requests", "agent-shop", "--failed"))
            assert "/cart" in await use("requests", shop | {"failed": True})
            assert "KeyError: 'basket'" in await use("logs", shop)
            await use("rollback", shop)
            assert "three apples" in await use("invoke", shop | {"path": "/cart"})

            listed = await use("status", {})
            assert "agent-shop" in listed and "agent-other" not in listed
            assert "limited" in await use("invoke", {"function": "agent-other"}, fails=True)
            (project / "function.toml").write_text(FILE)
            assert "--allow open" in await use("deploy", {"directory": str(project)}, fails=True)
            await use("deploy", {"directory": "--allow=open"}, fails=True)
            await use("invoke", shop | {"method": "DELETE", "path": "/../../v1/functions/agent-shop?force=true"}, fails=True)
            assert cluster.api("GET", "/v1/functions/agent-shop")["spec"]["allowed_paths"]

    asyncio.run(work())

"""Tokens of a FastAPI server are sold through the real `openai` client."""

import contextlib
from collections import Counter
from decimal import Decimal

import openai
import pytest
from support import Cluster, until

SERVER = '''
import asyncio, json
from fastapi import FastAPI, Request, Response
from fastapi.middleware.gzip import GZipMiddleware
from fastapi.responses import StreamingResponse

app = FastAPI()
app.add_middleware(GZipMiddleware, minimum_size=1)

@app.post("/v1/chat/completions")
async def chat(request: Request):
    asked = await request.json()
    prompt, count = asked["messages"][0]["content"], asked["max_tokens"]
    usage = {"prompt_tokens": len(prompt.split()), "completion_tokens": count}
    if prompt == "hang":
        print("began to hang", flush=True)
        while not await request.is_disconnected():
            await asyncio.sleep(0.05)
        print("the caller has left", flush=True)
    if not asked.get("stream"):
        return {"choices": [{"message": {"content": "a " * count}}], "usage": usage}
    async def events():
        for _ in range(count):
            yield "data: " + json.dumps({"choices": [{"delta": {"content": "a "}}]}) + "\\n\\n"
            await asyncio.sleep(0.002)
        if asked.get("stream_options", {}).get("include_usage"):
            yield "data: " + json.dumps({"choices": [], "usage": usage}) + "\\n\\n"
        yield "data: [DONE]\\n\\n"
    return StreamingResponse(events(), media_type="text/event-stream")

@app.post("/bad")
def bad():
    return Response(headers={"Muster-Usage": "completion_tokens=-5"})
'''
SPEC = """name = "llm"
command = ["uvicorn", "main:app", "--host", "$MUSTER_BIND_ADDRESS", "--port", "$PORT"]
memory_mb = 256
concurrency = 4
timeout_ms = 5000
scaling.min = 2
units = ["prompt_tokens", "completion_tokens"]
cancel_on_disconnect = true
"""
PLAN = """name = "tokens"
model = "per_invocation"
currency = "EUR"
functions.llm.million_units = { prompt_tokens = "0.15", completion_tokens = "0.60" }
"""


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    folder = tmp_path_factory.mktemp("llm")
    for name, text in {"main.py": SERVER, "function.toml": SPEC, "requirements.txt": "fastapi\nuvicorn\n"}.items():
        (folder / name).write_text(text)
    with Cluster(tmp_path_factory.mktemp("cluster")) as cluster:
        cluster.cli("up", folder)
        cluster.cli("plans", "set", "-", input=PLAN)
        yield cluster


def customer(cluster, name):
    key = cluster.account(name)["key"]
    cluster.cli("grant", name, "llm")
    cluster.cli("plans", "assign", name, "tokens")
    return key


def chat(cluster, key, prompt, count, node=1, **options):
    client = openai.OpenAI(base_url=f"{cluster.url(node)}/function/llm/v1", api_key=key)
    return client.chat.completions.create(model="m", messages=[{"role": "user", "content": prompt}], max_tokens=count, **options)


def billed(cluster, name, node=1):
    return {line["unit"]: int(line["quantity"]) for line in cluster.api("GET", f"/v1/statements/{name}", node=node)["lines"]}


def test_the_client_shows_why_and_runs_nothing_twice(shop):
    key = customer(shop, "carol")
    with pytest.raises(openai.InternalServerError, match="did not respond before its deadline") as raised:
        chat(shop, key, "hang", 0)
    assert raised.value.code == "deadline_exceeded"
    until(lambda: "the caller has left" in shop.cli("logs", "llm"))
    assert shop.cli("logs", "llm").count("began to hang") == 1
    with pytest.raises(openai.PermissionDeniedError, match="no grant"):
        chat(shop, shop.account("stranger")["key"], "hi", 1)


def test_a_bad_report_is_in_the_log_and_its_response_is_refused(shop):
    assert shop.http("POST", "/function/llm/bad", key=customer(shop, "dave")).status_code == 403
    until(lambda: "bad usage report" in shop.cli("logs", "llm", "-o", "json"))
    assert billed(shop, "dave") == {}


def test_leaving_early_costs_at_least_what_was_received(shop):
    with contextlib.closing(chat(shop, customer(shop, "erin"), "hi", 2000, stream=True)) as stream:
        assert len([next(stream) for _ in range(20)]) == 20
    assert 20 <= until(lambda: billed(shop, "erin").get("completion_tokens")) < 2000


def test_tokens_use_up_a_budget(shop):
    key = customer(shop, "frank")
    shop.cli("limit", "frank", "--budget", "0.001", "--at-end", "stop")
    chat(shop, key, "hi", 2000)
    request = {"messages": [{"content": "hi"}], "max_tokens": 0}
    until(lambda: shop.http("POST", "/function/llm/v1/chat/completions", request, key=key).status_code == 429)


def test_statements_have_the_tokens_that_were_received_although_a_node_dies(shop):
    keys = {name: customer(shop, name) for name in ("alice", "bob")}
    received = {name: Counter() for name in keys}

    def talk(nodes):
        for count, node in enumerate(nodes * 2, start=3):
            for name, key in keys.items():
                # Bob does not ask for the usage, so each of his events must have a choice.
                options = {"stream_options": {"include_usage": True}} if name == "alice" else {}
                chunks = chat(shop, key, f"hi {name}", count, node, stream=True, **options)
                text = "".join(chunk.choices[0].delta.content for chunk in chunks if name == "bob" or chunk.choices)
                text += chat(shop, key, "hi", count, node).choices[0].message.content
                received[name].update(prompt_tokens=3, completion_tokens=len(text.split()))

    talk([1, 2, 3])
    leader = shop.api("GET", "/v1/cluster")["leader"]
    others = [node for node in (1, 2, 3) if node != leader]
    shop.dev("kill", leader)
    for node in others:
        until(lambda node=node: shop.api("GET", "/v1/cluster", node=node)["leader"] not in (leader, None))
        until(lambda node=node: shop.http("POST", "/function/llm/bad", node=node).status_code == 200)
    talk(others)
    shop.dev("restart", leader)
    for name, tokens in received.items():
        assert billed(shop, name, others[0]) == tokens
        total = (tokens["prompt_tokens"] * Decimal("0.15") + tokens["completion_tokens"] * Decimal("0.60")) / 10**6
        assert Decimal(shop.api("GET", f"/v1/statements/{name}", node=others[0])["total"]) == total
        assert shop.api("GET", f"/v1/usage?account={name}&by=total", node=others[0])[0]["units"] == tokens

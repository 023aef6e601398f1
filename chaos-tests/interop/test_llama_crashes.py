"""Prepaid customers stream from a real llama.cpp, while entry nodes, hosts and the leader are killed."""

import itertools
import json
import random
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field
from decimal import Decimal

import pytest
import requests
from support import until
from test_llama import PRICES, shop  # noqa: F401

pytestmark = [pytest.mark.slow, pytest.mark.llama]

NODES = (1, 2, 3)
TOKENS = 150
# So much of a broken stream may be free.
LAST_S = 5
# The first two run out of credit.
CREDITS = ["0.0001", "0.0003", "1", "1"]
STREAMS_OF_EACH = 2


@dataclass
class Stream:
    node: int
    # The server's running totals, with the time at which each has arrived.
    arrivals: list = field(default_factory=list)
    error: str | None = None
    is_whole: bool = False
    is_open: bool = True

    def received(self):
        return self.arrivals[-1][1] if self.arrivals else Counter()

    def owed(self):
        early = [totals for at, totals in self.arrivals if self.is_whole or at < self.arrivals[-1][0] - LAST_S]
        return early[-1] if early else Counter()


def cost(units):
    return sum(count * Decimal(PRICES[unit]) for unit, count in units.items()) / 10**6


def buy(cluster, key, streams, seed, is_over):
    """Streams through one node after the other."""
    rng = random.Random(seed)
    while not is_over.wait(0.2):
        stream = Stream(rng.choice(NODES))
        streams.append(stream)
        body = {"messages": [{"role": "user", "content": f"Tell story {rng.random()}."}], "max_tokens": rng.choice([10, TOKENS])}
        # With these, each event says what the client has got.
        body |= {"stream": True, "ignore_eos": True, "timings_per_token": True, "return_progress": True}
        path = "/function/llm/v1/chat/completions"
        with suppress(requests.RequestException), cluster.http("POST", path, body, key=key, node=stream.node, stream=True) as response:
            stream.error = response.headers.get("Muster-Error-Code")
            for line in response.iter_lines(chunk_size=None):
                stream.is_whole |= line == b"data: [DONE]"
                if line.startswith(b"data: {") and (timings := json.loads(line[6:]).get("timings")):
                    totals = Counter(prompt_tokens=timings["prompt_n"], cached_tokens=timings["cache_n"], completion_tokens=timings["predicted_n"])
                    stream.arrivals.append((time.monotonic(), +totals))
        stream.is_open = False


def test_statements_are_what_was_received(shop):  # noqa: F811
    streams = {f"prepaid-{number}": [] for number in range(len(CREDITS))}
    keys = {}
    for name, credit in zip(streams, CREDITS, strict=True):
        keys[name] = shop.account(name)["key"]
        shop.cli("grant", name, "llm")
        shop.cli("plans", "assign", name, "tokens")
        shop.cli("credit", "add", name, credit)

    def victim(role):
        """A node with this role, on which a stream depends that has run for a while."""
        hosts = [instance["node"] for instance in shop.api("GET", "/v1/instances?function=llm") if instance["phase"] == "ready"]
        entries = [s.node for s in itertools.chain(*streams.values()) if s.is_open and TOKENS // 3 < len(s.arrivals) < TOKENS - 20]
        nodes = {"host": hosts, "entry": [node for node in entries if node not in hosts], "leader": [shop.api("GET", "/v1/cluster")["leader"]]}
        return entries and nodes[role] and nodes[role][0]

    def refused():
        return [name for name, own in streams.items() if any(stream.error == "budget_exhausted" for stream in own)]

    is_over = threading.Event()
    with ThreadPoolExecutor(len(streams) * STREAMS_OF_EACH) as pool:
        buyers = [pool.submit(buy, shop, keys[name], streams[name], f"{name} {n}", is_over) for name in streams for n in range(STREAMS_OF_EACH)]
        try:
            for role in ["entry", "host", "leader"] * 3:
                node = until(lambda role=role: victim(role), f"a stream depends on the {role}", seconds=180)
                shop.dev("kill", node)
                shop.dev("restart", node)
            until(lambda: victim("host"), "customers are served again", seconds=180)
            until(lambda: refused() == list(streams)[:2], "two customers have used up their credit", seconds=300)
        finally:
            is_over.set()
    assert not any(buyer.exception() for buyer in buyers)
    assert sum(bool(s.arrivals) and not s.is_whole for s in itertools.chain(*streams.values())) >= 6, "the kills have broken streams"

    one_request = max(cost(stream.received()) for stream in itertools.chain(*streams.values()))
    for (name, own), credit in zip(streams.items(), CREDITS, strict=True):
        owed, received = sum((s.owed() for s in own), Counter()), sum((s.received() for s in own), Counter())

        def billed(name=name):
            return Counter({line["unit"]: int(line["quantity"]) for line in shop.api("GET", f"/v1/statements/{name}")["lines"]})

        until(lambda owed=owed: billed() >= owed, f"{name} is charged at least {owed}")
        assert billed() <= received, name
        assert Decimal(credit) - cost(billed()) >= -one_request, name

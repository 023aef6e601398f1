"""Sells the tokens of a real llama.cpp, and compares statements with its counters. `run.sh -m llama` downloads what it needs."""

import os
import re
import shutil
import uuid
from collections import Counter
from decimal import Decimal
from pathlib import Path

import anthropic
import openai
import pytest
from offline import offline
from support import ROOT, Cluster, lacks, until

pytestmark = [pytest.mark.slow, pytest.mark.llama]

PRICES = {"prompt_tokens": "0.15", "cached_tokens": "0.02", "completion_tokens": "0.60"}
# The guide leaves these out, because neither client has them.
OTHER_PATHS = ["/chat/completions", "/completion", "/completions", "/infill", "/responses"]
TOKENS = 6


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    """A cluster with the function of the guide."""
    prefix = Path(os.environ["MUSTER_LLAMA"]).resolve()
    if not (prefix / "bin/llama-server").exists():
        lacks("llama.cpp", "it is not installed")
    spec = re.search(r"^```toml\n(.*?)^```$", (ROOT / "docs/guides/models.md").read_text(), re.MULTILINE | re.DOTALL)[1]
    spec = spec.replace('"llama-server"', f'"{prefix}/bin/llama-server", "--metrics", "--threads", "1"')
    spec = spec.replace("allowed_paths = [", "allowed_paths = [" + "".join(f'"{path}", ' for path in OTHER_PATHS))
    folder = tmp_path_factory.mktemp("llm")
    # The counters are those of one process.
    (folder / "function.toml").write_text(spec + "scaling = { min = 1, max = 1 }\n")
    shutil.copy(os.environ["MUSTER_GGUF"], folder / "model.gguf")
    plan = 'name = "tokens"\nmodel = "per_invocation"\ncurrency = "EUR"\n[functions.llm.million_units]\n'
    plan += "".join(f'{unit} = "{price}"\n' for unit, price in PRICES.items())
    with offline(), Cluster(tmp_path_factory.mktemp("cluster"), f'engine.host_paths = ["{prefix}"]', empty=True) as cluster:
        cluster.cli("up", folder)
        cluster.cli("plans", "set", "-", input=plan)
        yield cluster
    shutil.rmtree(folder)


def counters(shop):
    """The server's totals, once it is idle. None of them comes from a response to a customer."""

    def idle_log():
        log = shop.cli("logs", "llm", "--search", "processing")
        return log.count("processing task") == log.count("stop processing") and [log]

    [log] = until(idle_log, "the server is idle")
    metrics = dict(re.findall(r"^llamacpp:(\w+) (\S+)$", shop.http("GET", "/function/llm/metrics").text, re.MULTILINE))
    return Counter(
        evaluated=int(metrics["prompt_tokens_total"]),
        generated=int(metrics["tokens_predicted_total"]),
        # The log has the length of each finished context, cached or not, without its last token.
        total=sum(int(length) + 1 for length in re.findall(r"stop processing: n_tokens = (\d+)", log)),
    )


class Customer:
    def __init__(self, shop):
        self.shop = shop
        self.name = f"c{uuid.uuid4().hex[:8]}"
        self.key = shop.account(self.name)["key"]
        shop.cli("grant", self.name, "llm")
        shop.cli("plans", "assign", self.name, "tokens")
        # At least one of the two nodes does not have the instance.
        self.openai = openai.OpenAI(base_url=f"{shop.url(1)}/function/llm/v1", api_key=self.key, max_retries=0)
        self.anthropic = anthropic.Anthropic(base_url=f"{shop.url(2)}/function/llm", api_key=self.key, max_retries=0)
        self.before = counters(shop)

    def served(self):
        return until(lambda: (counted := counters(self.shop) - self.before)["total"] and counted, "the server has logged the request")

    def billed(self, requests):
        usage = f"/v1/usage?account={self.name}&by=total"
        until(lambda: sum(row["invocations"] for row in self.shop.api("GET", usage)) == requests, "the requests are recorded")
        statement = self.shop.api("GET", f"/v1/statements/{self.name}")
        units = Counter({line["unit"]: int(line["quantity"]) for line in statement["lines"]})
        assert Decimal(statement["total"]) == sum(count * Decimal(PRICES[unit]) for unit, count in units.items()) / 10**6
        return units

    def check_statement(self, requests=1):
        billed, served = self.billed(requests), self.served()
        cached = served["total"] - served["evaluated"] - served["generated"]
        assert billed == Counter(prompt_tokens=served["evaluated"], cached_tokens=cached, completion_tokens=served["generated"])
        return billed


@pytest.fixture
def customer(shop):
    return Customer(shop)


def chat(customer, prompt, stream, limit=TOKENS, **more):
    messages = [{"role": "user", "content": prompt}]
    return customer.openai.chat.completions.create(model="m", messages=messages, max_completion_tokens=limit, stream=stream, extra_body=more)


def completions(customer, prompt, stream, limit=TOKENS, **more):
    return customer.openai.completions.create(model="m", prompt=prompt, max_tokens=limit, stream=stream, extra_body=more)


def responses(customer, prompt, stream, limit=TOKENS, **more):
    return customer.openai.responses.create(model="m", input=prompt, max_output_tokens=limit, stream=stream, extra_body=more)


def messages(customer, prompt, stream, limit=TOKENS, **more):
    asked = [{"role": "user", "content": prompt}]
    return customer.anthropic.messages.create(model="m", messages=asked, max_tokens=limit, stream=stream, extra_body=more)


def other(path):
    """A route for which the clients have no method. Each takes the fields that it knows."""

    def call(customer, prompt, stream, limit=TOKENS, **more):
        body = {"prompt": prompt, "input": prompt, "messages": [{"role": "user", "content": prompt}], "input_prefix": "a", "input_suffix": "b"}
        body |= {"n_predict": limit, "stream": stream, **more}
        url = f"{customer.shop.url(3)}/function/llm{path}"
        return customer.openai.post(url, body=body, cast_to=object, stream=stream, stream_cls=openai.Stream[object])

    return call


ROUTES = {"/v1/chat/completions": chat, "/v1/completions": completions, "/v1/responses": responses, "/v1/messages": messages}
ROUTES |= {path: other(path) for path in OTHER_PATHS}
plain_and_streamed = pytest.mark.parametrize("stream", [False, True], ids=["plain", "streamed"])


def ask(customer, path, prompt, stream, **more):
    response = ROUTES[path](customer, prompt, stream, **more)
    assert list(response) if stream else response


def story(customer):
    """A prompt that the server has not seen, and whose answer is long."""
    return f"I am {customer.name}. Write a long story about a fox. Once upon a time"


@plain_and_streamed
@pytest.mark.parametrize("path", ROUTES)
def test_each_route_is_billed_with_a_new_and_a_cached_prompt(customer, path, stream):
    ask(customer, path, story(customer), stream)
    first = customer.check_statement()
    assert first["prompt_tokens"] > 1 and first["completion_tokens"] > 0
    ask(customer, path, story(customer), stream)
    second = customer.check_statement(requests=2) - first
    assert second["cached_tokens"] > second["prompt_tokens"]


@plain_and_streamed
@pytest.mark.parametrize("path", ["/v1/chat/completions", "/v1/completions", "/v1/responses", "/completion"])
def test_each_choice_is_billed_or_the_request_is_refused(customer, path, stream):
    if not stream and path.endswith("/completions"):
        with pytest.raises(openai.BadRequestError, match="only the first"):
            ask(customer, path, story(customer), stream, n=2, ignore_eos=True)
        assert not customer.shop.api("GET", f"/v1/statements/{customer.name}")["lines"]
        return
    ask(customer, path, story(customer), stream, n=2, ignore_eos=True)
    assert customer.check_statement()["completion_tokens"] == 2 * TOKENS


@pytest.mark.parametrize(("path", "stream"), [("/v1/completions", True), ("/completion", True), ("/completion", False)])
def test_each_prompt_is_billed(customer, path, stream):
    ask(customer, path, [customer.name, story(customer)], stream, ignore_eos=True)
    assert customer.check_statement()["completion_tokens"] == 2 * TOKENS


@plain_and_streamed
def test_a_customer_cannot_leave_the_counts_out(customer, stream):
    ask(customer, "/completion", story(customer), stream, response_fields=["content"])
    customer.check_statement()


# A stream of `/v1/responses` has no counts before its end.
@pytest.mark.parametrize("path", ["/v1/chat/completions", "/v1/completions", "/v1/messages", "/completion"])
def test_a_cancelled_stream_pays_for_its_prompt(shop, path):
    # Muster learns from a response which server this is.
    earlier = Customer(shop)
    chat(earlier, "Hello", stream=False)
    earlier.served()
    customer = Customer(shop)
    with ROUTES[path](customer, story(customer) + " the quick brown fox jumps." * 40, True, limit=1000, ignore_eos=True) as events:
        assert len([next(events) for _ in range(10)]) == 10
    billed, served = customer.billed(requests=1), customer.served()
    assert served["generated"] == 0, "the server counts generated tokens only if it was not stopped"
    assert billed["prompt_tokens"] == served["evaluated"] > 240
    # Up to two events have no text.
    assert billed["completion_tokens"] >= 8
    assert billed.total() <= served["total"]


@pytest.mark.parametrize(("method", "path"), [("GET", "/slots"), ("GET", "/metrics"), ("POST", "/lora-adapters")])
def test_other_routes_are_only_for_the_owner(shop, customer, method, path):
    body = [] if method == "POST" else None
    assert shop.http(method, f"/function/llm{path}", body).status_code == 200
    assert shop.http(method, f"/function/llm{path}", body, key=customer.key).status_code == 403

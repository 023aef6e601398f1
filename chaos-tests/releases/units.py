"""A function that sells words to a customer, who buys some more at each check, for rolling_upgrade.py."""

from decimal import Decimal

from nodes import Node, check

SPEC = {
    "command": ["sh", "-c", 'echo "Muster-Usage: words=$(wc -w)" >"$MUSTER_HEADERS"'],
    "protocol": "stdio",
    "memory_mb": 16,
    "cpu_millis": 100,
    "units": ["words"],
    # The statement has the units as soon as the response arrives.
    "usage_durability": "replicated",
}
WORD_PRICE = Decimal("0.25")
PLAN = {"model": "per_invocation", "currency": "EUR", "functions": {"count": {"million_units": {"words": str(WORD_PRICE * 10**6)}}}}


class Units:
    def __init__(self, node: Node) -> None:
        self.node = node
        self.key = ""
        self.words = 0
        # A run may cross the end of a month.
        self.first_month = ""

    def create(self) -> None:
        self.node.call("PUT", "/v1/functions/count", SPEC)
        self.node.call("PUT", "/v1/plans/by-word", PLAN)
        self.key = self.node.create_account("nina")
        self.node.call("PUT", "/v1/accounts/nina/grants/count", {"actions": ["invoke"]})
        self.node.call("PUT", "/v1/accounts/nina/plan", {"plan": "by-word"})
        self.first_month = self.node.get("/v1/statements/nina")["period"]

    def verify(self) -> None:
        """Buys more words than in all earlier purchases, so that a lost and a repeated one cannot cancel out."""
        words = self.words + 1
        self.node.call("POST", "/function/count", b"a " * words, self.key)
        self.words += words
        months = {self.first_month, self.node.get("/v1/statements/nina")["period"]}
        statements = [self.node.get(f"/v1/statements/nina?period={month}") for month in months]
        lines = [line for statement in statements for line in statement["lines"] if line["unit"] == "words"]
        check(sum(int(line["quantity"]) for line in lines) == self.words, f"{self.words} words are billed as {lines}")
        check(sum(Decimal(line["amount"]) for line in lines) == self.words * WORD_PRICE, f"{self.words} words are priced as {lines}")

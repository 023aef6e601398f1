"""Numbers as the pages show them."""

import pytest
from pages.markdown import number


@pytest.mark.parametrize(
    ("value", "shown"),
    [(0, "0"), (0.8123, "0.812"), (9.994, "9.99"), (9.996, "10.0"), (0.99996, "1.00"), (-99.96, "-100"), (27_249, "27,200")],
)
def test_a_number_has_three_significant_digits(value, shown):
    assert number(value) == shown

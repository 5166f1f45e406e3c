"""What counts as levelling off, and how it is drawn."""

import random
from xml.etree import ElementTree

import pytest

from tests.soak.judge import MEMORY, MIB, Series, growth
from tests.soak.plot import GROWING, plot


def series(mib, samples=360, process="api"):
    return Series(MEMORY, process, [(10.0 * n, int(mib(n) * MIB)) for n in range(samples)])


LEVEL = {
    "flat": lambda n: 60,
    "noise": lambda n: 60 + random.Random(n).uniform(-5, 5),
    "warm-up": lambda n: min(n, 110),
    "sawtooth": lambda n: 60 + n % 37,
    "one spike": lambda n: 200 if n == 300 else 60,
}
GROWS = {
    "slow leak": lambda n: 60 + n / 25,
    "leak under a sawtooth": lambda n: 60 + n % 37 + n / 4,
    "late leak": lambda n: 60 + max(n - 240, 0),
    "rising peaks": lambda n: 10 + (n if n % 5 == 0 else 0),
}


@pytest.mark.parametrize("shape", LEVEL)
def test_these_level_off(shape):
    assert growth(series(LEVEL[shape])) == ""


@pytest.mark.parametrize("shape", GROWS)
def test_these_do_not(shape):
    assert "still growing" in growth(series(GROWS[shape]))


def test_too_few_samples_prove_nothing():
    assert "too few" in growth(series(LEVEL["flat"], samples=5))


def test_the_plot_has_a_line_for_each_series_and_marks_the_one_that_grows():
    drawn = plot([series(LEVEL["flat"]), series(GROWS["slow leak"], process="a<b")], "title", "&")
    lines = ElementTree.fromstring(drawn).findall("{*}polyline")
    assert [line.get("stroke") == GROWING for line in lines] == [True, False]

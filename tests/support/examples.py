"""Property tests that draw a few examples in CI, and many in ``make test-long``."""

import inspect

import pytest
from hypothesis import settings

from tests.harness.sets import long


def examples(few, many):
    """Use this above ``@given``, in place of ``@settings(max_examples=many)``."""

    def decorate(test):
        @pytest.mark.parametrize("max_examples", [few, long(many)])
        def run(max_examples, **fixtures):
            # Hypothesis has no public way to give one test two settings.
            test._hypothesis_internal_use_settings = settings(
                test._hypothesis_internal_use_settings, max_examples=max_examples
            )
            test(**fixtures)

        count = inspect.Parameter("max_examples", inspect.Parameter.KEYWORD_ONLY)
        run.__signature__ = inspect.Signature([*inspect.signature(test).parameters.values(), count])
        return run

    return decorate

"""The checks live in helper modules, whose failed assertions would otherwise show no values."""

import pytest

pytest.register_assert_rewrite(
    "tests.faults.doubts.procedure", "tests.faults.doubts.starts", "tests.faults.doubts.uses"
)

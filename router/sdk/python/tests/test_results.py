"""Tests of transactions whose results are gone."""

import pytest

import caucus
from caucus.txn import read_result


def test_a_forgotten_result_is_not_an_empty_one() -> None:
    done = read_result({"succeeded": True, "results": [{}], "results_forgotten": True}, 5)
    assert done.succeeded
    assert "forgotten)" in repr(done)
    for name in ("records", "deleted"):
        with pytest.raises(caucus.ResultsForgottenError, match="committed"):
            getattr(done.results[0], name)
